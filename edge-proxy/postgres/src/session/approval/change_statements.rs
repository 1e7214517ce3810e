//! Identifies the statements of a pre-approved change.

use writ_model::facts::SessionEffect;
use writ_model::{StatementFacts, StatementKind};

use super::change_progress::{ChangeProgress, runs_on_main_login_marker};
use crate::gate::{CatalogView, Gate, PostgresDecision};
use crate::pre_approval::statement_digest;
use crate::session::approval::pre_approval::ChangeTracker;
use crate::wire::frame::{self, BindParameters};

/// Returns true if a statement has a position in a change. Statements that change nothing may run
/// in between, in any order.
pub(in crate::session) fn is_ordered_in_change(facts: &StatementFacts) -> bool {
    // When a change is requested, the temporary table that it drops does not exist yet, so the DROP gets a position.
    let drops_temporary = facts.kinds.contains(&StatementKind::Discard)
        && facts.session.contains(&SessionEffect::Definitions);
    let is_unverified =
        facts.opaque.iter().any(|it| matches!(it, writ_model::OpaqueReason::UnverifiedCall(_)));
    drops_temporary || is_unverified || facts.kinds.iter().any(|kind| kind.is_modifying())
}

/// Returns true if a statement may leave row or relation locks that block other sessions.
pub(crate) fn may_hold_blocking_locks(facts: &StatementFacts) -> bool {
    use StatementKind as K;
    let stops = |kind: &K| {
        matches!(
            kind,
            K::Update
                | K::Delete
                | K::Merge
                | K::Truncate
                | K::Alter
                | K::Drop
                | K::AlterNew
                | K::Lock
                | K::Maintenance
                | K::Do
                | K::Call
                | K::Unknown
        )
    };
    // Creating an object that references existing relations, such as a foreign key, locks those
    // relations.
    let on_others = facts.kinds.contains(&K::Create)
        && !facts.kinds.contains(&K::Select)
        && !(facts.reads.is_empty() && facts.ddl.kinds.iter().all(|kind| kind == "table"));
    let advises = |name: &String| name.starts_with("pg_catalog.pg_advisory");
    let is_temporary = |name: &str| name.starts_with("pg_temp");
    let of_its_own =
        !facts.writes.is_empty() && facts.writes.iter().all(|write| is_temporary(&write.schema));
    let stops = facts.kinds.iter().any(stops) || on_others || facts.functions.iter().any(advises);
    facts.session.contains(&SessionEffect::RowLocks) || facts.rows.upserts || (stops && !of_its_own)
}

/// Returns the types and values of a Bind message, or empty slices if it has no values.
fn bind_types_and_values(bind: Option<BindParameters<'_>>) -> (&[u8], &[u8]) {
    let BindParameters { tail, types } = bind.unwrap_or_default();
    match frame::for_each_bind_value(tail, |_, _| {}) {
        Some(0) | None => (&[], &[]),
        Some(_) => (types, tail),
    }
}

/// Returns the digest of each statement in the SQL, or `None` if it refers to a prepared statement
/// or a cursor by name.
pub(in crate::session) fn statement_digests(
    decision: &PostgresDecision,
    bind: Option<BindParameters<'_>>,
) -> Option<Vec<[u8; 32]>> {
    if !decision.facts.executes.is_empty() || !decision.facts.cursors.is_empty() {
        return None;
    }
    let found = writ_sql::normalize_statements(std::str::from_utf8(&decision.text).ok()?).ok()?;
    let (types, values) = bind_types_and_values(bind);
    let of = |one: writ_sql::NormalizedStatement| statement_digest(&one.words, types, values);
    (!found.is_empty()).then(|| found.into_iter().map(of).collect())
}

/// Returns true if the session's settings leave a statement's meaning unchanged, or if the approvers saw them.
pub(crate) fn are_settings_harmless_or_approved(
    changes: &ChangeTracker,
    progress: &ChangeProgress,
    decision: &PostgresDecision,
    gate: &impl Gate,
) -> bool {
    let settings = &changes.settings;
    settings.preserves_statement_meaning(decision, None, || gate.may_use_time_settings(decision))
        || settings.digest().is_some_and(|it| progress.has_unordered_statement(&it))
}

pub(crate) fn runs_on_main_login(progress: &&ChangeProgress) -> bool {
    progress.change.dependencies.definitions.contains_key(&runs_on_main_login_marker().0)
}

/// Returns true if a statement comes next in an approved change that runs on the main login. A statement
/// that changes nothing may come anywhere in it.
pub(in crate::session) fn is_next_in_main_login_change(
    change_tracker: &mut ChangeTracker,
    decision: &PostgresDecision,
    gate: &impl Gate,
) -> bool {
    if !change_tracker.refresh_change_progress(gate) {
        return false;
    }
    let Some(statements) = statement_digests(decision, None) else { return false };
    // Otherwise another session has run the change.
    let is_own = |one: &&ChangeProgress| {
        one.change.used_positions.last().is_none_or(|last| (*last as usize) < one.current.next)
    };
    let mut changes = change_tracker
        .progress
        .iter()
        .filter(runs_on_main_login)
        .filter(is_own)
        .filter(|one| are_settings_harmless_or_approved(change_tracker, one, decision, gate));
    if !is_ordered_in_change(&decision.facts) {
        return changes.any(|one| statements.iter().all(|it| one.has_unordered_statement(it)));
    }
    changes.any(|one| {
        one.positions_if_next_in_change(&statements).is_some()
            && one.matches_definitions(&gate.dependency_digests(&[decision], CatalogView::Here))
    })
}

/// Returns true if the session has run some, but not all, of a change that runs on the main login.
pub(in crate::session) fn is_main_login_change_in_progress(
    change_tracker: &ChangeTracker,
    gate: &impl Gate,
) -> bool {
    let mut changes = change_tracker.progress.iter().filter(runs_on_main_login);
    changes.any(|one| (1..one.change.statements.len()).contains(&one.current.next))
        && !gate.pre_approved_changes().is_empty()
}
