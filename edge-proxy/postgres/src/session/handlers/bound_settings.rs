//! Decides `set_config($1, …)` on the name that Bind supplies (E1), as PostGraphile and PostgREST need.
//!
//! The SQL alone is refused. Parse gets a provisional decision, which is never admitted to run. Each Bind then
//! gets its own decision, which stays with its portal.

use std::sync::Arc;

use writ_model::{StatementFacts, StatementKind, Timestamp, Verdict};
use writ_postgres::{ParameterValues, StatementHints, UNBOUND_SETTING};

use crate::approver_view::approver_view;
use crate::gate::{Gate, PostgresDecision};
use crate::session::approval::change_tracker::ChangeTracker;
use crate::session::protocol::prepared_names::PreparedNames;
use crate::wire::frame::{self, BindParameters};

/// Returns true for a query that calls `set_config` and uses no relation. One that does might need a row estimate.
fn only_calls_set_config(facts: &StatementFacts) -> bool {
    facts.functions.contains("pg_catalog.set_config")
        && facts.kinds.iter().all(|kind| {
            !kind.is_modifying() && !matches!(kind, StatementKind::Prepare | StatementKind::Cursor)
        })
        && facts.reads.is_empty()
        && facts.writes.is_empty()
}

#[cold]
fn decide_set_config_with_values(
    gate: &mut impl Gate,
    decision: Arc<PostgresDecision>,
    parameters: ParameterValues,
    now: Timestamp,
) -> Arc<PostgresDecision> {
    match only_calls_set_config(&decision.facts) {
        true => gate.decide_with_hints(
            &decision.text,
            StatementHints { parameters, ..StatementHints::default() },
            now,
        ),
        false => decision,
    }
}

/// Returns the decision on preparing a statement.
#[inline]
pub(crate) fn decide_at_parse(
    gate: &mut impl Gate,
    decision: Arc<PostgresDecision>,
    now: Timestamp,
) -> Arc<PostgresDecision> {
    match decision.policy.verdict {
        Verdict::Deny(_) => {
            decide_set_config_with_values(gate, decision, ParameterValues::Unbound, now)
        }
        _ => decision,
    }
}

/// Decides a prepared call of `set_config($1, …)` again when its parameters are bound. Policy
/// depends on which setting is changed, and that is not known until `bind` supplies its name.
///
/// Returns the new decision, or `None` for any other statement, whose `decision` is already final.
#[inline]
pub(crate) fn decide_at_bind(
    gate: &mut impl Gate,
    decision: &Arc<PostgresDecision>,
    bind: &[u8],
    now: Timestamp,
) -> Option<Arc<PostgresDecision>> {
    let settings = &decision.facts.settings;
    if settings.is_empty() || !settings.contains(UNBOUND_SETTING) {
        return None;
    }

    // Any parameter could be the name, so each value is read as one.
    let mut names = Vec::new();
    frame::for_each_bind_value(bind, |_is_binary, value| {
        names.push(value.and_then(writ_postgres::setting_name_from_bind_value))
    });
    let parameters = ParameterValues::Bound(names);
    let hints = StatementHints { parameters, ..StatementHints::default() };
    let bound_decision = gate.decide_with_hints(&decision.text, hints, now);

    // The new decision may call for rewritten SQL, but the server has already prepared the old SQL.
    // The statement is then refused.
    let is_denied = matches!(bound_decision.policy.verdict, Verdict::Deny(_));
    if !is_denied && bound_decision.sql_to_send() != decision.sql_to_send() {
        let reason = "the statement must be rewritten for this setting, but is already prepared";
        let hint = "write the setting's name as a constant";
        return Some(gate.refuse(writ_model::sqlstate::REFUSED, reason, hint));
    }
    Some(bound_decision)
}

/// Keeps the bind values of a statement that changed a setting. Without them, an approver would see
/// neither the setting's name nor its value (C4).
#[cold]
pub(crate) fn note_setting_values(
    prepared: &PreparedNames,
    portal: &[u8],
    decision: &PostgresDecision,
    changes: &mut ChangeTracker,
) {
    let Some(portal) = prepared.portals.get(portal) else { return };
    let bind = BindParameters { tail: &portal.bind, types: &portal.types };
    let values = approver_view(b"", &[], bind, decision.redact_binds).values;
    changes.settings.note_bind_values(&decision.text, &values);
}
