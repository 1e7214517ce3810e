//! The judgement of a table's columns together: beside personal data, doubt closes.

use writ_model::ColumnRef;

use crate::column::{
    Judged, can_be_read, finding, judge, percent, suggests_a_person, type_name, values,
};
use crate::context::{self, Table};
use crate::tags::Kind;
use crate::{ColumnSample, Finding, dates, hints, people};

/// Fewer values than this say little of those to come.
const JUDGED_VALUES_MIN: usize = 100;
/// The most confidence in what so few values do not show, in percent: below what counts as sure.
const FEW_VALUES_PERCENT: u8 = 60;

/// What each of a table's columns holds. A column that cannot be judged is `unclassified` where the table has personal
/// data, and harmless elsewhere.
#[must_use]
pub fn classify_table(samples: &[ColumnSample]) -> Vec<Finding> {
    let judged: Vec<(&ColumnSample, Judged)> = samples.iter().map(|s| (s, judge(s))).collect();
    let personal = judged.iter().any(|(s, j)| {
        matches!(j, Judged::Is(kind, ..) if kind.is_about_people()) || names_a_person(s)
    });
    let kind = |(_, judged): &(_, Judged)| match judged {
        Judged::Is(kind, ..) => Some(*kind),
        _ => None,
    };
    let table = Table { is_personal: personal, kinds: judged.iter().filter_map(kind).collect() };
    let in_table = |(sample, judged): (&ColumnSample, Judged)| {
        let found = decide(sample, judged, personal);
        let is_open =
            found.tag.as_ref().is_none_or(|tag| tag.as_str() == Kind::Unclassified.as_str());
        match is_open.then(|| context::category(sample, &table)).flatten() {
            Some((kind, reason)) => finding(&sample.column, Some(kind), 70, reason.to_owned()),
            None => found,
        }
    };
    judged.into_iter().map(in_table).collect()
}

fn decide(sample: &ColumnSample, judged: Judged, personal: bool) -> Finding {
    let column = &sample.column;
    let few = can_be_read(sample) && values(sample).len() < JUDGED_VALUES_MIN;
    let name_says = if few { suggests_a_person(sample) } else { None };
    match judged {
        Judged::Is(Kind::Location, ..) if !personal && is_shared(sample) => {
            let reason = "places that many rows share, and nobody's".to_owned();
            finding(column, None, 70, reason)
        }
        Judged::Is(kind, confidence, reason) => finding(column, Some(kind), confidence, reason),
        Judged::Harmless(..) | Judged::Unsure(_) if names_a_person(sample) => {
            let reason = "a name in a table of people".to_owned();
            finding(column, Some(Kind::Name), 75, reason)
        }
        Judged::Harmless(..) | Judged::Unsure(_) if name_says.is_some() => {
            let reason = "the column's name says so, and few values say otherwise".to_owned();
            finding(column, name_says, FEW_VALUES_PERCENT, reason)
        }
        Judged::Harmless(..) if is_pay(sample) => {
            let reason = "an amount in a table of pay".to_owned();
            finding(column, Some(Kind::Salary), 70, reason)
        }
        Judged::Harmless(..) if personal && birthdays(sample) => {
            let reason = "dates spread like birthdays, beside personal data".to_owned();
            finding(column, Some(Kind::BirthDate), 65, reason)
        }
        Judged::Harmless(confidence, reason) if few => {
            let confidence = confidence.min(FEW_VALUES_PERCENT);
            finding(column, None, confidence, format!("{reason}, in few values"))
        }
        Judged::Harmless(confidence, reason) => {
            finding(column, None, confidence, reason.to_owned())
        }
        Judged::Unsure(_)
            if personal && hints::words(&column.column).iter().any(|w| w == "city") =>
        {
            finding(column, Some(Kind::Address), 60, "a city beside personal data".to_owned())
        }
        Judged::Unsure(_) if is_bookkeeping(sample) => {
            let reason = "what a migration tool notes for itself".to_owned();
            finding(column, None, FEW_VALUES_PERCENT, reason)
        }
        Judged::Unsure(reason) if personal => {
            let reason = format!("{reason}, and the table has personal data");
            finding(column, Some(Kind::Unclassified), 50, reason)
        }
        Judged::Unsure(reason) => finding(column, None, 30, reason.to_owned()),
    }
}

/// Whether few places stand in many rows: where goods lie, not where people are.
fn is_shared(sample: &ColumnSample) -> bool {
    const SHARED_ROWS_MIN: usize = 4;
    let values = values(sample);
    let distinct = values.iter().collect::<std::collections::BTreeSet<_>>().len();
    values.len() >= JUDGED_VALUES_MIN && distinct * SHARED_ROWS_MIN <= values.len()
}

/// `name` in other languages: that of things too.
const NAME_ABROAD: [&str; 12] = [
    "nom",
    "nombre",
    "nome",
    "naam",
    "navn",
    "namn",
    "nimi",
    "ad",
    "isim",
    "nama",
    "ten",
    "название",
];

/// Whether this is the plain `name` column of a table of people, and many values do not say otherwise.
fn names_a_person(sample: &ColumnSample) -> bool {
    let words = hints::words(&sample.column.column);
    let plain = matches!(words.as_slice(), [only] if matches!(only.as_str(), "name" | "first" | "last") || NAME_ABROAD.contains(&only.as_str()));
    let values = values(sample);
    plain
        && matches!(sample.type_category, 'S' | 'U')
        && hints::people(&sample.column.relation)
        && (values.len() < JUDGED_VALUES_MIN
            || percent(&values, |v| people::whole_name_form(v) || people::single_name_form(v))
                >= 50)
}

/// Whether this is an amount in a table that is named after what people earn. Whole numbers are years and keys there as well, unless all are
/// larger than years and the column is not called after a key.
fn is_pay(sample: &ColumnSample) -> bool {
    const YEARS_END: u64 = 2_100;
    let amounts = || {
        let values = values(sample);
        let large = |value: &str| value.parse::<u64>().is_ok_and(|value| value > YEARS_END);
        !values.is_empty()
            && !hints::harmless(&sample.column.column)
            && percent(&values, large) > 90
    };
    let is_amount = match type_name(sample).as_str() {
        "numeric" | "money" | "real" | "double precision" | "float4" | "float8" => true,
        "integer" | "bigint" | "int4" | "int8" => amounts(),
        _ => false,
    };
    is_amount && hints::pay(&sample.column.relation)
}

/// Whether a table is what a migration tool notes for itself. It looks its own rows up by these texts.
fn is_bookkeeping(sample: &ColumnSample) -> bool {
    const COLUMNS: [(&str, &[&str]); 5] = [
        ("projects", &["project", "uri"]),
        ("changes", &["change_id", "script_hash", "change", "project"]),
        ("tags", &["tag_id", "tag", "project", "change_id"]),
        ("dependencies", &["change_id", "type", "dependency", "dependency_id"]),
        ("events", &["event", "change_id", "change", "project"]),
    ];
    let ColumnRef { schema, relation, column } = &sample.column;
    let is_one = |(table, columns): &(&str, &[&str])| {
        table == relation && columns.contains(&column.as_str())
    };
    schema == "sqitch" && COLUMNS.iter().any(is_one)
}

fn birthdays(sample: &ColumnSample) -> bool {
    let timed = sample.type_name.starts_with("time");
    !timed
        && matches!(sample.type_category, 'D' | 'S')
        && dates::look_like_birthdays(&values(sample))
}
