//! Page 1 of the report: identification, conclusion and summary of results.

use super::formatting::{format_count_with_noun, format_name_list, format_thousands};
use super::{RichText, SummaryField, TextStyle, plain_text, styled_span, styled_test_result};
use crate::checks::TestKind;
use crate::evidence::{ConnectionTotals, Evidence, TestResult, TestStatus};

/// Maximum number of out-of-scope controls named on page 1.
const CONTROLS_SHOWN_MAX: usize = 9;

pub(super) const INTRODUCTION: &str = "This report tests the controls over access to the databases in scope. It was generated from the audit log of Writ, a gateway that authorizes and records each database statement. It is evidence for an audit, not an auditor's opinion.";

/// Returns the fields that identify the report.
pub(super) fn report_identification_fields(evidence: &Evidence) -> Vec<SummaryField> {
    let options = &evidence.options;
    let organization = options.organization.as_deref().unwrap_or("Not stated");
    let system = options.system.as_deref().unwrap_or("Databases accessed through Writ");
    let preparer = options.preparer.as_deref().unwrap_or("Not stated");

    let start = options.settings.period_start.short();
    let end = options.settings.period_end.short();
    let export_day = options.exported_at.start_of_day().short();

    // A database is in scope if a client used it, or if its server reported session counts.
    let tables = &evidence.tables;
    let client_databases = tables.sessions.iter().map(|row| &row.database);
    let server_databases = tables.server_sessions.iter().map(|row| &row.database);
    let scope = format!(
        "Databases: {}. Activity: {}, {}, {}.",
        format_name_list(client_databases.chain(server_databases)),
        format_count_with_noun(tables.accounts.len(), "account", "accounts"),
        format_count_with_noun(tables.sessions.len(), "client session", "client sessions"),
        format_count_with_noun(tables.statements.len(), "SQL statement", "SQL statements"),
    );

    vec![
        ("Organization", plain_text(organization)),
        ("System", plain_text(system)),
        ("Period", plain_text(format!("{start} to {end} (UTC, end exclusive)"))),
        ("Scope", plain_text(scope)),
        ("Prepared by", plain_text(format!("{preparer}, on {export_day}"))),
    ]
}

/// Returns the overall conclusion: a verdict, then the reason for it.
pub(super) fn overall_conclusion(evidence: &Evidence) -> RichText {
    // No test result is reliable if the audit log failed verification.
    if !evidence.integrity_errors.is_empty() {
        let reason = " The audit log does not match its signed checkpoints.";
        return vec![
            styled_span(TextStyle::Bad, "No conclusion."),
            styled_span(TextStyle::Plain, reason),
        ];
    }

    // A test with an empty population does not count as tested.
    let control_tests = || evidence.results_of_kind(TestKind::Exception);
    let tested = control_tests().filter(|test| test.findings.cases > 0).count();
    let passed = control_tests().filter(|test| test.status == TestStatus::NoExceptions).count();
    let failed = control_tests().filter(|test| test.status == TestStatus::ExceptionsNoted).count();
    let is_log_complete = evidence.completeness_gaps().is_empty();

    // A failure stands even if the log has gaps. A pass requires a complete log.
    let (style, verdict) = if failed > 0 {
        (TextStyle::Bad, "Exceptions noted.")
    } else if tested == 0 {
        (TextStyle::Look, "No conclusion.")
    } else if is_log_complete {
        (TextStyle::Good, "No exceptions noted.")
    } else {
        (TextStyle::Look, "Qualified: the evidence is incomplete.")
    };

    let tests_sentence = summarize_test_counts(tested, passed, failed, evidence.exception_count());
    let log_sentence = if is_log_complete {
        " No gaps were found in the audit log."
    } else {
        " The audit log may not cover all database activity; see Completeness below."
    };
    let reason = format!("{tests_sentence}{log_sentence}");

    vec![styled_span(style, verdict), styled_span(TextStyle::Plain, reason)]
}

/// Returns the sentence that says how many control tests passed and failed.
fn summarize_test_counts(tested: usize, passed: usize, failed: usize, exceptions: usize) -> String {
    let total = format_count_with_noun(tested, "control test", "control tests");
    match exceptions {
        0 if tested == 0 => " No control test had occurrences to test.".to_owned(),
        0 => format!(" {passed} of {total} passed."),
        count => {
            let exceptions = format_count_with_noun(count, "exception", "exceptions");
            format!(" {passed} of {total} passed, and {failed} failed with {exceptions}.")
        }
    }
}

/// Returns the fields that support the conclusion. Fields with nothing to report are omitted.
pub(super) fn result_summary_fields(evidence: &Evidence) -> Vec<SummaryField> {
    let fields = [
        ("Exceptions", describe_exceptions(evidence)),
        ("Completeness", describe_completeness(evidence)),
        ("Direct access", describe_gateway_bypass(evidence)),
        ("Manual review", describe_manual_review(evidence)),
        ("Not tested", describe_untested(evidence)),
        ("Out of scope", describe_out_of_scope(evidence)),
        ("Unverified", describe_redacted_records(evidence)),
        ("Erased", describe_erased_sql(evidence)),
    ];
    fields.into_iter().filter(|(_, line)| !line.is_empty()).collect()
}

fn describe_exceptions(evidence: &Evidence) -> RichText {
    let failed = evidence
        .results_of_kind(TestKind::Exception)
        .filter(|test| !test.findings.items.is_empty());
    let entry = |test: &TestResult| format!("{} ({})", test.finding, test.findings.items.len());
    let list = failed.map(entry).collect::<Vec<_>>().join("; ");
    if list.is_empty() {
        return plain_text("None.");
    }
    let details = evidence.results_of_kind(TestKind::Exception).flat_map(|test| &test.details);
    let answered = details.filter(|it| it.response.is_some()).count() as u64;
    plain_text(format!(
        "{list}. Section 1 has the details. Management has responded to {} of {}.",
        format_thousands(answered),
        format_thousands(evidence.exception_count() as u64)
    ))
}

fn describe_completeness(evidence: &Evidence) -> RichText {
    if !evidence.integrity_errors.is_empty() {
        return vec![styled_span(TextStyle::Bad, "Unknown: the audit log failed verification.")];
    }
    let records =
        format_thousands(evidence.checkpoints.end_index() - evidence.checkpoints.start_index());
    let sources = format_count_with_noun(evidence.tables.streams.len(), "source", "sources");
    let signed = format!(". Signed checkpoints cover {records} audit records from {sources}.");
    let gaps = evidence.completeness_gaps().join("; ");
    if gaps.is_empty() {
        return vec![
            styled_span(TextStyle::Good, "Complete"),
            styled_span(TextStyle::Plain, signed),
        ];
    }
    vec![
        styled_span(TextStyle::Bad, "Incomplete"),
        styled_span(TextStyle::Plain, format!(": {gaps}{signed}")),
    ]
}

/// Compares the databases' own connection counts with Writ's.
fn describe_gateway_bypass(evidence: &Evidence) -> RichText {
    let counts = match evidence.connection_totals() {
        Some(ConnectionTotals { counted_by_server, opened_by_edges, .. }) => {
            format!(
                " in the test for connections that bypassed Writ. On reconciled days, the databases counted {} connections and Writ opened {}.",
                format_thousands(counted_by_server),
                format_thousands(opened_by_edges)
            )
        }
        None => " in the test for connections that bypassed Writ. No day could be reconciled."
            .to_owned(),
    };
    let result = evidence.result("nobody-went-around").map(styled_test_result);
    result.into_iter().chain(plain_text(counts)).collect()
}

fn describe_manual_review(evidence: &Evidence) -> RichText {
    let items =
        evidence.results_of_kind(TestKind::Review).map(|test| test.findings.items.len()).sum();
    let items = format_count_with_noun(items, "item needs", "items need");
    plain_text(format!("{items} a reviewer's judgment (section 4). These are not exceptions."))
}

fn describe_untested(evidence: &Evidence) -> RichText {
    let empty = evidence
        .results_of_kind(TestKind::Exception)
        .filter(|test| test.findings.cases == 0)
        .count();
    let empty = (empty > 0).then(|| {
        let tests = format_count_with_noun(empty, "control test", "control tests");
        format!("{tests} had no occurrences to test in the period.")
    });
    let leavers = (!evidence.skipped_tests.is_empty())
        .then(|| "Access removal was not tested: no termination list was provided.".to_owned());
    let text = empty.into_iter().chain(leavers).collect::<Vec<_>>().join(" ");
    if text.is_empty() { Vec::new() } else { plain_text(text) }
}

fn describe_out_of_scope(evidence: &Evidence) -> RichText {
    let controls = &evidence.options.framework.controls().not_shown;
    let ids: Vec<&str> =
        controls.iter().take(CONTROLS_SHOWN_MAX).map(|control| control.id.as_str()).collect();
    let more = controls.len().saturating_sub(CONTROLS_SHOWN_MAX);
    let more = if more > 0 { format!(" and {more} more") } else { String::new() };
    plain_text(format!(
        "Controls {}{more} need evidence from other systems (section 6).",
        ids.join(", ")
    ))
}

/// Lists the redacted records, whose content the signed checkpoints do not prove.
fn describe_redacted_records(evidence: &Evidence) -> RichText {
    let records = evidence.describe_redactions().join("; ");
    if records.is_empty() {
        return Vec::new();
    }
    let text = format!(
        ": {records}. Sensitive fields were removed from these records on export. Their existence is verified; their type and content rely on the preparer."
    );
    vec![styled_span(TextStyle::Look, "Redacted records"), styled_span(TextStyle::Plain, text)]
}

/// Counts the records that lack their SQL text although the export asked for it.
fn describe_erased_sql(evidence: &Evidence) -> RichText {
    if !evidence.options.with_text || evidence.counts.stripped == 0 {
        return Vec::new();
    }
    let records = format!(
        "Records without SQL text and values: {}",
        format_thousands(evidence.counts.stripped)
    );
    let advice = ". Compare this number with the erasure orders in the audit log (table `erasures`); this report does not verify it.";
    vec![styled_span(TextStyle::Look, records), styled_span(TextStyle::Plain, advice)]
}
