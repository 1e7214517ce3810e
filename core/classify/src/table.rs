//! Classifies the columns of a table together. In a table with personal data, uncertain columns
//! fail closed.

use writ_model::ColumnRef;

use crate::column::{
    ColumnAssessment, assess_column, base_type_name, build_finding, category_hint_from_name,
    find_other_tags, is_text_or_document, non_empty_values, percent_matching,
    person_name_or_id_hint,
};
use crate::detectors::{dates, person_names};
use crate::table_context::TableContext;
use crate::tags::DataCategory;
use crate::{
    ColumnFinding, ColumnSample, document_keys, health, name_hints, organizations, pseudonyms,
    search_vectors, subjects, table_context,
};

/// The minimum number of values for a sample to be representative.
const REPRESENTATIVE_VALUES_MIN: usize = 100;
/// The maximum confidence, in percent, for a small sample. It is below the threshold at which
/// screening stops.
const SMALL_SAMPLE_CONFIDENCE_MAX: u8 = 60;

/// Classifies each column of a table. An uncertain column is `unclassified` if the table has
/// personal data, and harmless otherwise.
#[must_use]
pub fn classify_table(samples: &[ColumnSample]) -> Vec<ColumnFinding> {
    let (mut findings, table) = classify_columns(samples, false);

    for (finding, sample) in findings.iter_mut().zip(samples) {
        let Some(tag) = &finding.tag else { continue };
        // A tagged column of text or documents may also contain data of other categories.
        finding.other_tags = find_other_tags(sample, tag);

        let is_sensitive_as_a_whole = category_hint_from_name(sample).is_some()
            || table_context::category_from_context(sample, &table).is_some();
        if !is_sensitive_as_a_whole {
            document_keys::classify_keys(sample, finding, |keys| {
                // The keys are classified as further columns of the table.
                let (mut all, _) = classify_columns(&[samples, keys].concat(), true);
                all.split_off(samples.len())
            });
        }
    }
    findings
}

/// Finds the main tag of each column. With `is_personal`, the table counts as personal whatever its columns are.
fn classify_columns(
    samples: &[ColumnSample],
    is_personal: bool,
) -> (Vec<ColumnFinding>, TableContext) {
    // Assess each column on its own. Together, the assessments show what the table is about.
    let assessments: Vec<ColumnAssessment> = samples.iter().map(assess_alone).collect();
    let mut table = summarize_table(samples, &assessments);
    table.is_personal |= is_personal;

    // A column that has no category of its own may get one from the rest of the table.
    let mut findings = Vec::new();
    for (sample, assessment) in samples.iter().zip(assessments) {
        let mut finding = assessment_to_finding(sample, assessment, table.is_personal);
        let is_undecided = match &finding.tag {
            Some(tag) => tag.as_str() == DataCategory::Unclassified.as_str(),
            None => true,
        };
        if is_undecided
            && let Some((kind, reason)) = table_context::category_from_context(sample, &table)
            && !pseudonyms::rule_out(sample, kind)
        {
            let confidence_percent = 70;
            finding =
                build_finding(&sample.column, Some(kind), confidence_percent, reason.to_owned());
        }
        findings.push(finding);
    }
    search_vectors::untag_harmless_tsvectors(samples, &mut findings);
    (findings, table)
}

fn assess_alone(sample: &ColumnSample) -> ColumnAssessment {
    match organizations::reassess_organization_names(sample, assess_column(sample)) {
        ColumnAssessment::Is(kind, ..) if pseudonyms::rule_out(sample, kind) => {
            // Real values can arrive later, so results are still screened.
            ColumnAssessment::Harmless(SMALL_SAMPLE_CONFIDENCE_MAX, pseudonyms::HARMLESS_REASON)
        }
        other => other,
    }
}

/// Summarizes the kinds of data in a table, given the assessment of each of its columns.
fn summarize_table(samples: &[ColumnSample], assessments: &[ColumnAssessment]) -> TableContext {
    let categories = assessments.iter().filter_map(|assessment| match assessment {
        ColumnAssessment::Is(kind, ..) => Some(*kind),
        _ => None,
    });
    let is_personal = categories.clone().any(|kind| kind.marks_table_as_personal())
        || samples.iter().any(is_person_name_column);

    TableContext {
        is_personal,
        subject: subjects::find_row_subject(samples, is_personal),
        clinical_scope: health::find_clinical_scope(samples),
        has_personal_keys: samples.iter().any(table_context::has_personal_field_name_values),
        kinds: categories.collect(),
    }
}

/// Converts the assessment of one column to its finding, taking its table into account.
fn assessment_to_finding(
    sample: &ColumnSample,
    assessment: ColumnAssessment,
    is_personal_table: bool,
) -> ColumnFinding {
    match assessment {
        // A few locations that many rows share are more likely warehouses than homes.
        ColumnAssessment::Is(DataCategory::Location, ..)
            if !is_personal_table && has_few_distinct_locations(sample) =>
        {
            let reason = "locations shared by many rows, in a table without personal data";
            build_finding(&sample.column, None, 70, reason.to_owned())
        }
        ColumnAssessment::Is(kind, confidence, reason) => {
            build_finding(&sample.column, Some(kind), confidence, reason)
        }

        // `legal_name` suggests a person, but not in a table of companies.
        ColumnAssessment::Harmless(confidence, reason @ organizations::HARMLESS_REASON) => {
            finding_for_harmless(sample, confidence, reason, is_personal_table)
        }

        // The values revealed nothing, but the names of the column and its table still can.
        ColumnAssessment::Harmless(confidence, reason) => finding_from_names(sample)
            .unwrap_or_else(|| finding_for_harmless(sample, confidence, reason, is_personal_table)),
        ColumnAssessment::Unsure(reason) => finding_from_names(sample)
            .unwrap_or_else(|| finding_for_unsure(sample, reason, is_personal_table)),
    }
}

/// Returns true if a column of text or documents has too few values to be representative.
fn is_small_sample(sample: &ColumnSample) -> bool {
    is_text_or_document(sample) && non_empty_values(sample).len() < REPRESENTATIVE_VALUES_MIN
}

/// Returns a finding if the names of a column and its table suggest a person's name or national ID.
fn finding_from_names(sample: &ColumnSample) -> Option<ColumnFinding> {
    if pseudonyms::rule_out(sample, DataCategory::Name) {
        return None;
    }
    if is_person_name_column(sample) {
        let reason = "a name in a table of people".to_owned();
        return Some(build_finding(&sample.column, Some(DataCategory::Name), 75, reason));
    }

    if !is_small_sample(sample) {
        return None;
    }
    let kind = person_name_or_id_hint(sample)?;
    let reason = "suggested by the column name, with too few values to rule it out".to_owned();
    Some(build_finding(&sample.column, Some(kind), SMALL_SAMPLE_CONFIDENCE_MAX, reason))
}

/// Returns the final classification of a column whose own name and values look harmless, with
/// `confidence` percent and for `reason`. `is_personal_table` is true if its table has personal
/// data. The numbers below are confidences too.
fn finding_for_harmless(
    sample: &ColumnSample,
    confidence: u8,
    reason: &str,
    is_personal_table: bool,
) -> ColumnFinding {
    let column = &sample.column;

    // Ordinary numbers and dates can be sensitive because of the table that they are in.
    if is_payroll_amount(sample) {
        let reason = "an amount in a payroll table".to_owned();
        return build_finding(column, Some(DataCategory::Salary), 70, reason);
    }
    if is_personal_table && has_likely_birth_dates(sample) {
        let reason = "dates distributed like birth dates, and the table has personal data";
        return build_finding(column, Some(DataCategory::BirthDate), 65, reason.to_owned());
    }

    // A small sample can miss sensitive values. The confidence is therefore capped, because query
    // results are still scanned for a column with low confidence.
    if is_small_sample(sample) {
        let confidence = confidence.min(SMALL_SAMPLE_CONFIDENCE_MAX);
        return build_finding(column, None, confidence, format!("{reason} (small sample)"));
    }

    build_finding(column, None, confidence, reason.to_owned())
}

/// Returns the finding for a column that is neither known to be sensitive nor known to be harmless.
fn finding_for_unsure(
    sample: &ColumnSample,
    reason: &str,
    is_personal_table: bool,
) -> ColumnFinding {
    let column = &sample.column;

    let is_city = name_hints::split_words(&column.column).iter().any(|word| word == "city");
    if is_personal_table && is_city {
        let reason = "a city, and the table has personal data".to_owned();
        return build_finding(column, Some(DataCategory::Address), 60, reason);
    }

    // These columns get no tag, even in a table with personal data.
    if is_migration_metadata(sample) {
        let reason = "metadata of a migration tool".to_owned();
        return build_finding(column, None, SMALL_SAMPLE_CONFIDENCE_MAX, reason);
    }
    if is_job_title_or_company_column(column) {
        let reason = "a job title or a company's name".to_owned();
        return build_finding(column, None, SMALL_SAMPLE_CONFIDENCE_MAX, reason);
    }

    // Next to personal data, any other uncertain column fails closed.
    if is_personal_table {
        let reason = format!("{reason}, and the table has personal data");
        return build_finding(column, Some(DataCategory::Unclassified), 50, reason);
    }

    build_finding(column, None, 30, reason.to_owned())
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

/// Returns true if this is the `name` column of a table of people, unless a large sample
/// contradicts it.
fn is_person_name_column(sample: &ColumnSample) -> bool {
    let words = name_hints::split_words(&sample.column.column);
    let plain = matches!(words.as_slice(), [only] if matches!(only.as_str(), "first" | "last") || name_hints::is_word_for_name(only));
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
