//! Page 1 of the report: identification, conclusion and summary of results.

use super::formatting::{count, grouped, names};
use super::{RichText, SummaryField, TextStyle, piece, plain, result_span};
use crate::checks::TestKind;
use crate::evidence::{ConnectionTotals, Evidence, TestResult, TestStatus};

/// Maximum number of out-of-scope controls named on page 1.
const CONTROLS_SHOWN_MAX: usize = 9;

pub(super) const INTRODUCTION: &str = "This report tests the controls over access to the databases in scope. It was generated from the audit log of Writ, a gateway that authorizes and records each database statement. It is evidence for an audit, not an auditor's opinion.";

/// Returns the fields that identify the report.
pub(super) fn identification(evidence: &Evidence) -> Vec<SummaryField> {
    let (tables, setup) = (&evidence.tables, &evidence.setup);
    let (from, to) = (setup.settings.period_start.short(), setup.settings.period_end.short());
    let counted = tables.server_sessions.iter().map(|row| &row.database);
    let scope = format!(
        "Databases: {}. Activity: {}, {}, {}.",
        names(tables.sessions.iter().map(|row| &row.database).chain(counted)),
        count(tables.accounts.len(), "account", "accounts"),
        count(tables.sessions.len(), "client session", "client sessions"),
        count(tables.statements.len(), "SQL statement", "SQL statements"),
    );
    let system = setup.system.as_deref().unwrap_or("PostgreSQL databases accessed through Writ");
    let preparer = setup.preparer.as_deref().unwrap_or("Not stated");
    vec![
        ("Organization", plain(setup.organization.as_deref().unwrap_or("Not stated"))),
        ("System", plain(system)),
        ("Period", plain(format!("{from} to {to} (UTC, end exclusive)"))),
        ("Scope", plain(scope)),
        ("Prepared by", plain(format!("{preparer}, on {}", setup.made_at.day().short()))),
    ]
}

/// Returns the overall conclusion: a verdict, then the reason for it.
pub(super) fn conclusion(evidence: &Evidence) -> RichText {
    let tests = || evidence.of_kind(TestKind::Exception);
    let tested = tests().filter(|test| test.found.cases > 0).count();
    let failed = tests().filter(|test| test.status == TestStatus::ExceptionsNoted).count();
    let is_complete = evidence.incomplete().is_empty();
    let (tone, verdict) = match (failed, tested) {
        _ if !evidence.doubts.is_empty() => {
            let reason = " The audit log does not match its signed checkpoints.";
            return vec![piece(TextStyle::Bad, "No conclusion."), piece(TextStyle::Plain, reason)];
        }
        (1.., _) => (TextStyle::Bad, "Exceptions noted."),
        (0, 0) => (TextStyle::Look, "No conclusion."),
        (0, _) if is_complete => (TextStyle::Good, "No exceptions noted."),
        (0, _) => (TextStyle::Look, "Qualified: the evidence is incomplete."),
    };
    let tests = count(tested, "control test", "control tests");
    let mut reason = match evidence.exceptions() {
        0 => format!(" Testing found no exceptions in {tests}."),
        all => {
            let exceptions = count(all, "exception", "exceptions");
            format!(" Testing found {exceptions} in {failed} of {tests}.")
        }
    };
    reason.push_str(if is_complete {
        " No gaps were found in the audit log."
    } else {
        " The audit log may not cover all database activity; see Completeness below."
    });
    vec![piece(tone, verdict), piece(TextStyle::Plain, reason)]
}

/// Returns the fields that support the conclusion. Fields with nothing to report are omitted.
pub(super) fn results(evidence: &Evidence) -> Vec<SummaryField> {
    let fields = [
        ("Exceptions", exceptions(evidence)),
        ("Completeness", completeness(evidence)),
        ("Direct access", direct_access(evidence)),
        ("Manual review", manual_review(evidence)),
        ("Not tested", not_tested(evidence)),
        ("Out of scope", out_of_scope(evidence)),
        ("Unverified", unverified(evidence)),
        ("Erased", erased(evidence)),
    ];
    fields.into_iter().filter(|(_, line)| !line.is_empty()).collect()
}

fn exceptions(evidence: &Evidence) -> RichText {
    let failed = evidence.of_kind(TestKind::Exception).filter(|test| !test.found.items.is_empty());
    let entry = |test: &TestResult| format!("\"{}\" ({})", test.title, test.found.items.len());
    let list = failed.map(entry).collect::<Vec<_>>().join("; ");
    if list.is_empty() {
        return plain("None.");
    }
    plain(format!(
        "These tests failed: {list}. Section 1 gives the user, time and object of each exception."
    ))
}

fn completeness(evidence: &Evidence) -> RichText {
    if !evidence.doubts.is_empty() {
        return vec![piece(TextStyle::Bad, "Unknown: the audit log failed verification.")];
    }
    let records = grouped(evidence.seals.end() - evidence.seals.begin());
    let sources = count(evidence.tables.streams.len(), "source", "sources");
    let signed = format!(". Signed checkpoints cover {records} audit records from {sources}.");
    let gaps = evidence.incomplete().join("; ");
    if gaps.is_empty() {
        return vec![piece(TextStyle::Good, "Complete"), piece(TextStyle::Plain, signed)];
    }
    vec![piece(TextStyle::Bad, "Incomplete"), piece(TextStyle::Plain, format!(": {gaps}{signed}"))]
}

/// Compares the databases' own connection counts with Writ's.
fn direct_access(evidence: &Evidence) -> RichText {
    let counts = match evidence.around() {
        Some(ConnectionTotals { counted, through, .. }) => format!(
            " in the test for connections that bypassed Writ. On reconciled days, the databases counted {} connections and Writ opened {}.",
            grouped(counted),
            grouped(through)
        ),
        None => " in the test for connections that bypassed Writ. No day could be reconciled."
            .to_owned(),
    };
    let result = evidence.result("nobody-went-around").map(result_span);
    result.into_iter().chain(plain(counts)).collect()
}

fn manual_review(evidence: &Evidence) -> RichText {
    let items = evidence.of_kind(TestKind::Review).map(|test| test.found.items.len()).sum();
    let items = count(items, "item needs", "items need");
    plain(format!("{items} a reviewer's judgment (section 4). These are not exceptions."))
}

fn not_tested(evidence: &Evidence) -> RichText {
    let empty = evidence.of_kind(TestKind::Exception).filter(|test| test.found.cases == 0).count();
    let empty = (empty > 0).then(|| {
        let tests = count(empty, "control test", "control tests");
        format!("{tests} had no occurrences to test in the period.")
    });
    let leavers = (!evidence.not_shown.is_empty())
        .then(|| "Access removal was not tested: no termination list was provided.".to_owned());
    let text = empty.into_iter().chain(leavers).collect::<Vec<_>>().join(" ");
    if text.is_empty() { Vec::new() } else { plain(text) }
}

fn out_of_scope(evidence: &Evidence) -> RichText {
    let controls = &evidence.setup.framework.controls().not_shown;
    let ids: Vec<&str> =
        controls.iter().take(CONTROLS_SHOWN_MAX).map(|control| control.id.as_str()).collect();
    let more = controls.len().saturating_sub(CONTROLS_SHOWN_MAX);
    let more = if more > 0 { format!(" and {more} more") } else { String::new() };
    plain(format!(
        "Controls {}{more} need evidence from other systems (section 6).",
        ids.join(", ")
    ))
}

/// Lists the redacted records, whose content the signed checkpoints do not prove.
fn unverified(evidence: &Evidence) -> RichText {
    let records = evidence.not_proven().join("; ");
    if records.is_empty() {
        return Vec::new();
    }
    let text = format!(
        ": {records}. Sensitive fields were removed from these records on export. Their existence is verified; their type and content rely on the preparer."
    );
    vec![piece(TextStyle::Look, "Redacted records"), piece(TextStyle::Plain, text)]
}

/// Counts the records that lack their SQL text although the export asked for it.
fn erased(evidence: &Evidence) -> RichText {
    if !evidence.setup.with_text || evidence.counts.bare == 0 {
        return Vec::new();
    }
    let records = format!("Records without SQL text and values: {}", grouped(evidence.counts.bare));
    let advice = ". Compare this number with the erasure orders in the audit log (table `erasures`); this report does not verify it.";
    vec![piece(TextStyle::Look, records), piece(TextStyle::Plain, advice)]
}
