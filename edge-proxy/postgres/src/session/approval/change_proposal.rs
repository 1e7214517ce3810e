//! Evaluates a proposed change, and builds its request for pre-approval (C4).

use std::collections::BTreeSet;
use std::sync::Arc;

use writ_enforcement::{ApprovalPurpose, ChangeSubmission, DiagnosticMessage, TouchedColumn};
use writ_model::facts::{SessionEffect, ValueRetention};
use writ_model::pre_approval::{DEPENDENCIES_MAX, DigestList, PreApproval, STATEMENTS_MAX};
use writ_model::{Decision, HoldTerms, StatementKind, Timestamp, Verdict, sqlstate};

use crate::approver_view::approver_view;
use crate::gate::{CatalogView, Gate, PostgresDecision};
use crate::pre_approval::{HalfDigest, statement_digest};
use crate::session::approval::change_progress::{
    hold_rule_digest_entries, runs_on_main_login_marker, unordered_statement_marker,
};
use crate::session::approval::change_statements::is_ordered_in_change;
use crate::session::approval::settings::{can_change_sql_meaning, reads_session_state};
use crate::wire::frame::BindParameters;

/// Evaluates a change without running it. Each statement is decided as if it ran now, assuming
/// that the objects created by earlier statements exist.
pub(crate) fn evaluate_proposed_change(
    gate: &mut impl Gate,
    file: &str,
    now: Timestamp,
    needs_main_login: bool,
) -> Result<ChangeSubmission, DiagnosticMessage> {
    let refused =
        |what: String, next: &str| DiagnosticMessage::error(sqlstate::REFUSED, what, next);
    let written = writ_sql::normalize_statements(file).map_err(|why| {
        let next = "send plain SQL; psql meta-commands are not supported";
        DiagnosticMessage::error(
            sqlstate::SYNTAX_ERROR,
            format!("could not parse the change: {why}"),
            next,
        )
    })?;
    let mut decisions: Vec<Arc<PostgresDecision>> = Vec::with_capacity(written.len());
    let mut terms: Option<HoldTerms> = None;
    let mut rules: Vec<String> = Vec::new();
    let (mut statements, mut held) = (Vec::new(), Vec::new());
    let mut defines = false;
    for (number, one) in written.iter().enumerate() {
        let text = file.get(one.range.clone()).unwrap_or_default();
        let decision = gate.decide(text.as_bytes(), now);
        let policy = match (&decision.policy.verdict, defines) {
            (Verdict::Deny(_), true) => gate.decide_as_if_defined(&decision),
            _ => Decision::clone(&decision.policy),
        };
        match &policy.verdict {
            Verdict::Allow => {}
            Verdict::Hold(of_one) => {
                merge_hold_terms(&mut terms, of_one.clone());
                rules.extend(policy.rules.iter().map(ToString::to_string));
            }
            Verdict::Deny(denial) => {
                let what = format!(
                    "statement {} of the change would be refused: {}",
                    number + 1,
                    denial.reason
                );
                return Err(refused(what, &denial.next_step));
            }
        }
        if let Some((why, next)) = why_not_pre_approvable(gate, &decision) {
            return Err(refused(format!("statement {} of the change {why}", number + 1), next));
        }
        defines |= decision.facts.session.contains(&SessionEffect::Definitions);
        let digest = statement_digest(&one.words, &[], &[]);
        held.extend(hold_rule_digest_entries(&[digest], &policy));
        if decision.facts.changes_rows() {
            // A tool may send the whole transaction as one query string, whose rows cannot be counted.
            let framed = gate.decide(format!("BEGIN; {text}; COMMIT").as_bytes(), now);
            held.extend(hold_rule_digest_entries(&[digest], &gate.decide_as_if_defined(&framed)));
        }
        match is_ordered_in_change(&decision.facts) {
            true => statements.push(digest),
            // A listed statement may run any number of times.
            false if policy.verdict != Verdict::Allow => {}
            false => held.push(unordered_statement_marker(&digest)),
        }
        decisions.push(decision);
    }
    let Some(terms) = terms else {
        let what = "nothing in the change needs an approval".to_owned();
        return Err(DiagnosticMessage::error(sqlstate::NO_DATA, what, "run it directly"));
    };
    held.extend(needs_main_login.then(runs_on_main_login_marker));
    build_change_submission(gate, file, (statements, held), &decisions, terms, rules)
}

/// Returns the reason and a hint if a statement cannot be pre-approved.
fn why_not_pre_approvable(
    gate: &impl Gate,
    decision: &PostgresDecision,
) -> Option<(&'static str, &'static str)> {
    let facts = &decision.facts;
    let changes = is_ordered_in_change(facts);
    // A view over masked columns stores no data, and ALTER is not rewritten with masks, so both
    // can be pre-approved.
    let alters = facts
        .kinds
        .iter()
        .all(|kind| matches!(kind, StatementKind::Alter | StatementKind::AlterNew));
    let defines = (facts.writes.is_empty() || alters) && facts.rows.retention == ValueRetention::No;
    if changes && !defines && gate.reads_masked(facts) {
        return Some((
            "reads columns that are masked for you, and would change data based on the masked values",
            "run it with `writ migrate`, whose sessions see the real values",
        ));
    }
    if !facts.executes.is_empty() || !facts.cursors.is_empty() {
        return Some((
            "refers to a prepared statement or cursor by name",
            "write out the SQL instead",
        ));
    }
    if facts.parameters > 0 && facts.ddl.code.is_empty() {
        return Some((
            "has parameters, whose values approvers cannot see",
            "replace them with literal values",
        ));
    }
    if facts.session.contains(&SessionEffect::Undo) {
        return Some((
            "rolls back earlier statements",
            "remove the ROLLBACK; only statements that take effect can be approved",
        ));
    }
    let runs_code = |kind| matches!(kind, &StatementKind::Do | &StatementKind::Call);
    if (facts.changes_rows() || facts.kinds.iter().any(runs_code)) && reads_session_state(facts) {
        return Some((
            "depends on settings of the session that runs it, which approvers cannot see",
            "replace the settings with literal values",
        ));
    }
    let means = facts.settings.iter().any(|name| can_change_sql_meaning(name));
    if means || (!changes && facts.session.contains(&SessionEffect::Names)) {
        return Some((
            "changes the meaning of later statements",
            "remove it, and use schema-qualified names and literal values instead",
        ));
    }
    None
}

/// Builds the pre-approval request for a change whose statements have been evaluated.
fn build_change_submission(
    gate: &impl Gate,
    file: &str,
    (statements, held): (Vec<[u8; 32]>, Vec<(HalfDigest, HalfDigest)>),
    decisions: &[Arc<PostgresDecision>],
    terms: HoldTerms,
    rules: Vec<String>,
) -> Result<ChangeSubmission, DiagnosticMessage> {
    let all: Vec<&PostgresDecision> = decisions.iter().map(|decision| &**decision).collect();
    let mut dependencies = gate.dependency_digests(&all, CatalogView::Everywhere);
    dependencies.definitions.extend(held);
    let dependencies = dependencies.to_digest_list();
    if statements.len() > STATEMENTS_MAX || dependencies.0.len() > DEPENDENCIES_MAX {
        let what = format!(
            "the change has {} statements and {} dependencies; the limits are {STATEMENTS_MAX} and {DEPENDENCIES_MAX}",
            statements.len(),
            dependencies.0.len()
        );
        return Err(DiagnosticMessage::error(
            sqlstate::TOO_LARGE,
            what,
            "split it into several requests",
        ));
    }
    let shown = approver_view(file.as_bytes(), &[], BindParameters::default(), false);
    if let Some(too_large) = shown.too_long_refusal() {
        return Err(too_large);
    }
    let kinds: BTreeSet<_> =
        all.iter().flat_map(|r| &r.facts.kinds).map(|kind| kind.as_str()).collect();
    let rules: BTreeSet<_> = rules.into_iter().collect();
    let mut columns: Vec<TouchedColumn> = Vec::new();
    for column in all.iter().flat_map(|r| r.touched_columns.iter()) {
        if !columns.contains(column) {
            columns.push(column.clone());
        }
    }
    Ok(ChangeSubmission {
        purpose: ApprovalPurpose::Ahead(Box::new(PreApproval {
            statements: DigestList(statements),
            dependencies,
        })),
        impact: gate.impact(&all),
        terms,
        rules: rules.into_iter().collect(),
        kinds: kinds.into_iter().collect(),
        columns,
        objects: all.iter().flat_map(|r| r.facts.changed_objects()).collect(),
        approver_view: shown,
    })
}

/// Merges the terms of several statements into those of one request.
fn merge_hold_terms(all: &mut Option<HoldTerms>, one: HoldTerms) {
    match all {
        Some(all) => all.merge(&one),
        None => *all = Some(one),
    }
}
