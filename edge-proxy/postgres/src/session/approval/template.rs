//! Proposes templates, and finds the approved template that covers a held statement.

use std::sync::Arc;

use writ_enforcement::{ApprovalPurpose, ApprovedTemplate, DiagnosticMessage, RequestContent};
use writ_model::approval::LATER_RUN_PERIOD;
use writ_model::approval::template::TemplateProposal;
use writ_model::facts::SessionEffect;
use writ_model::{
    HoldTerms, PrincipalKind, StatementFacts, StatementKind as Kind, Timestamp, Verdict, sqlstate,
};

use super::settings::reads_session_state;
use crate::approver_view::approver_view;
use crate::gate::{Gate, PostgresDecision};
use crate::session::PostgresEnforcer;
use crate::session::approval::change_tracker::ChangeTracker;
use crate::wire::frame::BindParameters;

/// The group that approves a template whose statement no rule holds for its proposer.
const DEFAULT_APPROVERS: &str = "dba";

/// The rule id that such a request names.
const DEFAULT_RULE: &str = "template-proposal";

/// Returns true for one query or row change whose meaning follows from its text.
fn can_be_template(facts: &StatementFacts) -> bool {
    let kinds = [Kind::Select, Kind::Insert, Kind::Update, Kind::Delete, Kind::Merge];
    facts.statements == 1
        && facts.kinds.iter().all(|kind| kinds.contains(kind))
        && facts.opaque.is_empty()
        && facts.settings.is_empty()
        && facts.session.iter().all(|effect| *effect == SessionEffect::RowLocks)
        && !reads_session_state(facts)
}

/// Returns the template under which a held statement may run. A statement that has just exceeded
/// its template's row limit gets none, so that people can approve it.
pub(crate) fn find_matching_template(
    changes: &ChangeTracker,
    decision: &PostgresDecision,
    bind: Option<BindParameters<'_>>,
    gate: &impl Gate,
    enforcer: &PostgresEnforcer,
) -> Option<Arc<ApprovedTemplate>> {
    let may_match = matches!(&decision.policy.verdict, Verdict::Hold(terms) if !terms.confirm_each_run)
        && can_be_template(&decision.facts)
        && changes
            .settings
            .preserves_statement_meaning(decision, bind, || gate.may_use_time_settings(decision))
        && !enforcer
            .admission
            .approved
            .was_last_to_exceed_limit(decision, bind.unwrap_or_default().tail);
    may_match.then(|| gate.matching_template(decision))?
}

/// Checks a proposal for a template, which is a statement with parameters that is approved once and
/// can then run without further approvals. `json` has its SQL and its terms.
///
/// Returns the content of the approval request, or the error for the client.
pub(crate) fn evaluate_proposed_template(
    gate: &mut impl Gate,
    json: &str,
    now: Timestamp,
    enforcer: &PostgresEnforcer,
) -> Result<RequestContent, DiagnosticMessage> {
    if enforcer.recorder.profile().principal.kind() == PrincipalKind::Agent {
        let reason = "an agent cannot propose a template";
        let hint = "ask the person you act for";
        return Err(DiagnosticMessage::error(sqlstate::REFUSED, reason, hint));
    }

    // The proposal must be well formed, and short enough for approvers to see all of it.
    let TemplateProposal { sql, mut template } =
        serde_json::from_str(json).map_err(invalid_template_error)?;
    let redacts_values = false;
    let view = approver_view(sql.as_bytes(), &[], BindParameters::default(), redacts_values);
    if let Some(refusal) = view.too_long_refusal() {
        return Err(refusal);
    }
    template.validate().map_err(invalid_template_error)?;

    // If policy would require approvers for the statement itself, the template needs the same ones.
    // Otherwise it gets the default approvers. `quorum` is the number of approvers required.
    let decision = gate.decide(sql.as_bytes(), now);
    let (terms, rules) = match &decision.policy.verdict {
        Verdict::Deny(denial) => {
            let reason = format!("the template's statement would be refused: {}", denial.reason);
            return Err(DiagnosticMessage::error(sqlstate::REFUSED, reason, &denial.next_step));
        }
        Verdict::Hold(terms) if terms.quorum > 0 => {
            let rules = decision.policy.rules.iter().map(ToString::to_string).collect();
            (terms.clone(), rules)
        }
        Verdict::Hold(_) | Verdict::Allow => {
            (default_template_terms(), vec![DEFAULT_RULE.to_owned()])
        }
    };

    // The meaning of the statement must follow from its text and its parameters alone.
    if !can_be_template(&decision.facts) {
        let problem = "its SQL must be one query or row change that Writ can fully analyze, and must not use session settings";
        return Err(invalid_template_error(problem));
    }
    writ_postgres::check_template(&sql, template.parameters.len())
        .map_err(invalid_template_error)?;
    // Tie the template to the current definitions of the objects that it uses.
    gate.bind_template(&sql, &mut template);

    Ok(RequestContent {
        purpose: ApprovalPurpose::ProposeTemplate(Box::new(template)),
        kinds: decision.facts.kinds.iter().map(|kind| kind.as_str()).collect(),
        columns: decision.touched_columns.to_vec(),
        objects: decision.facts.changed_objects().collect(),
        impact: gate.impact(&[&decision]),
        terms,
        rules,
        approver_view: view,
    })
}

/// Returns the refusal of a proposed template that has this problem.
fn invalid_template_error(problem: impl std::fmt::Display) -> DiagnosticMessage {
    let reason = format!("invalid template: {problem}");
    DiagnosticMessage::error(sqlstate::REFUSED, reason, "correct the file, and propose it again")
}

/// Returns the terms for a template whose statement needs no approver by itself.
fn default_template_terms() -> HoldTerms {
    HoldTerms {
        approvers: DEFAULT_APPROVERS.parse().into_iter().collect(),
        quorum: 1,
        expires: LATER_RUN_PERIOD,
        reason: "every template needs an approval".to_owned(),
        ..HoldTerms::default()
    }
}
