//! Classifies the columns of a table together. In a table with personal data, uncertain columns
//! fail closed.

use writ_model::ColumnRef;

use crate::column::{
    ColumnAssessment, assess_column, base_type_name, build_finding, find_other_tags,
    is_text_or_document, non_empty_values, percent_matching, person_name_or_id_hint,
};
use crate::detectors::{dates, person_names};
use crate::table_context::TableContext;
use crate::tags::DataCategory;
use crate::{ColumnFinding, ColumnSample, name_hints, search_vectors, table_context};

/// The minimum number of values for a sample to be representative.
const REPRESENTATIVE_VALUES_MIN: usize = 100;
/// The maximum confidence, in percent, for a small sample. It is below the threshold at which
/// screening stops.
const SMALL_SAMPLE_CONFIDENCE_MAX: u8 = 60;

/// Classifies each column of a table. An uncertain column is `unclassified` if the table has
/// personal data, and harmless otherwise.
#[must_use]
pub fn classify_table(samples: &[ColumnSample]) -> Vec<ColumnFinding> {
    let assessments: Vec<ColumnAssessment> = samples.iter().map(assess_column).collect();
    let categories = assessments.iter().filter_map(|assessment| match assessment {
        ColumnAssessment::Is(kind, ..) => Some(*kind),
        _ => None,
    });
    let is_personal = categories.clone().any(|kind| kind.marks_table_as_personal())
        || samples.iter().any(is_person_name_column);
    let table = TableContext {
        is_personal,
        has_personal_keys: samples.iter().any(table_context::has_personal_field_name_values),
        kinds: categories.collect(),
    };

    let mut findings = Vec::new();
    for (sample, assessment) in samples.iter().zip(assessments) {
        let mut finding = assessment_to_finding(sample, assessment, is_personal);
        let tag = finding.tag.as_ref();
        let is_undecided =
            tag.is_none_or(|tag| tag.as_str() == DataCategory::Unclassified.as_str());
        if is_undecided
            && let Some((kind, reason)) = table_context::category_from_context(sample, &table)
        {
            finding = build_finding(&sample.column, Some(kind), 70, reason.to_owned());
        }
        findings.push(finding);
    }
    search_vectors::untag_harmless_tsvectors(samples, &mut findings);

    for (finding, sample) in findings.iter_mut().zip(samples) {
        if let Some(tag) = &finding.tag {
            finding.other_tags = find_other_tags(sample, tag);
        }
    }
    findings
}

fn assessment_to_finding(
    sample: &ColumnSample,
    judged: ColumnAssessment,
    personal: bool,
) -> ColumnFinding {
    let column = &sample.column;
    let few =
        is_text_or_document(sample) && non_empty_values(sample).len() < REPRESENTATIVE_VALUES_MIN;
    let name_says = if few { person_name_or_id_hint(sample) } else { None };

    match judged {
        ColumnAssessment::Is(DataCategory::Location, ..)
            if !personal && has_few_distinct_locations(sample) =>
        {
            let reason =
                "locations shared by many rows, in a table without personal data".to_owned();
            build_finding(column, None, 70, reason)
        }
        ColumnAssessment::Is(kind, confidence, reason) => {
            build_finding(column, Some(kind), confidence, reason)
        }
        ColumnAssessment::Harmless(..) | ColumnAssessment::Unsure(_)
            if is_person_name_column(sample) =>
        {
            let reason = "a name in a table of people".to_owned();
            build_finding(column, Some(DataCategory::Name), 75, reason)
        }
        ColumnAssessment::Harmless(..) | ColumnAssessment::Unsure(_) if name_says.is_some() => {
            let reason =
                "suggested by the column name, with too few values to rule it out".to_owned();
            build_finding(column, name_says, SMALL_SAMPLE_CONFIDENCE_MAX, reason)
        }
        ColumnAssessment::Harmless(..) if is_payroll_amount(sample) => {
            let reason = "an amount in a payroll table".to_owned();
            build_finding(column, Some(DataCategory::Salary), 70, reason)
        }
        ColumnAssessment::Harmless(..) if personal && has_likely_birth_dates(sample) => {
            let reason =
                "dates distributed like birth dates, and the table has personal data".to_owned();
            build_finding(column, Some(DataCategory::BirthDate), 65, reason)
        }
        ColumnAssessment::Harmless(confidence, reason) if few => {
            let confidence = confidence.min(SMALL_SAMPLE_CONFIDENCE_MAX);
            build_finding(column, None, confidence, format!("{reason} (small sample)"))
        }
        ColumnAssessment::Harmless(confidence, reason) => {
            build_finding(column, None, confidence, reason.to_owned())
        }
        ColumnAssessment::Unsure(_)
            if personal && name_hints::split_words(&column.column).iter().any(|w| w == "city") =>
        {
            let reason = "a city, and the table has personal data".to_owned();
            build_finding(column, Some(DataCategory::Address), 60, reason)
        }
        ColumnAssessment::Unsure(_) if is_migration_metadata(sample) => {
            let reason = "metadata of a migration tool".to_owned();
            build_finding(column, None, SMALL_SAMPLE_CONFIDENCE_MAX, reason)
        }
        ColumnAssessment::Unsure(_) if is_job_title_or_company_column(column) => build_finding(
            column,
            None,
            SMALL_SAMPLE_CONFIDENCE_MAX,
            "a job title or a company's name".to_owned(),
        ),
        ColumnAssessment::Unsure(reason) if personal => {
            let reason = format!("{reason}, and the table has personal data");
            build_finding(column, Some(DataCategory::Unclassified), 50, reason)
        }
        ColumnAssessment::Unsure(reason) => build_finding(column, None, 30, reason.to_owned()),
    }
}

fn is_job_title_or_company_column(column: &ColumnRef) -> bool {
    let name = name_hints::split_words(&column.column);
    match name.iter().map(String::as_str).collect::<Vec<_>>().as_slice() {
        ["title" | "position"] => name_hints::suggests_people_table(&column.relation),
        ["job" | "contact" | "position", "title"]
        | ["company" | "organization" | "organisation" | "employer"]
        | ["company" | "organization" | "organisation" | "employer", "name"] => true,
        _ => false,
    }
}

/// Returns true if many rows share few locations, which suggests warehouses rather than people.
fn has_few_distinct_locations(sample: &ColumnSample) -> bool {
    const SHARED_ROWS_MIN: usize = 4;
    let values = non_empty_values(sample);
    let distinct = values.iter().collect::<std::collections::BTreeSet<_>>().len();
    values.len() >= REPRESENTATIVE_VALUES_MIN && distinct * SHARED_ROWS_MIN <= values.len()
}

/// Translations of `name`. They can also refer to things.
const NAME_TRANSLATIONS: [&str; 12] = [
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

/// Returns true if this is the `name` column of a table of people, unless a large sample
/// contradicts it.
fn is_person_name_column(sample: &ColumnSample) -> bool {
    let words = name_hints::split_words(&sample.column.column);
    let plain = matches!(words.as_slice(), [only] if matches!(only.as_str(), "name" | "first" | "last") || NAME_TRANSLATIONS.contains(&only.as_str()));
    let values = non_empty_values(sample);
    plain
        && matches!(sample.type_category, 'S' | 'U')
        && name_hints::suggests_people_table(&sample.column.relation)
        && (values.len() < REPRESENTATIVE_VALUES_MIN
            || percent_matching(&values, |v| {
                person_names::has_full_name_format(v) || person_names::has_single_name_format(v)
            }) >= 50)
}

/// Returns true if this is an amount in a payroll table. Integers could be years or keys, so they
/// count only if over 90% exceed any year and the column name does not suggest a key.
fn is_payroll_amount(sample: &ColumnSample) -> bool {
    const YEARS_END: u64 = 2_100;
    let amounts = || {
        let values = non_empty_values(sample);
        let large = |value: &str| value.parse::<u64>().is_ok_and(|value| value > YEARS_END);
        !values.is_empty()
            && !name_hints::suggests_harmless(&sample.column.column)
            && percent_matching(&values, large) > 90
    };
    let is_amount = match base_type_name(sample).as_str() {
        "numeric" | "money" | "real" | "double precision" | "float4" | "float8" => true,
        "integer" | "bigint" | "int4" | "int8" => amounts(),
        _ => false,
    };
    is_amount && name_hints::suggests_payroll(&sample.column.relation)
}

/// Returns true if the column is migration metadata. The migration tool looks up its rows by these
/// values.
fn is_migration_metadata(sample: &ColumnSample) -> bool {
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

fn has_likely_birth_dates(sample: &ColumnSample) -> bool {
    let timed = sample.type_name.starts_with("time");
    !timed
        && matches!(sample.type_category, 'D' | 'S')
        && dates::has_birth_date_distribution(&non_empty_values(sample))
}
