//! Rejects statements for which a row limit or a read-only session could not be enforced.

use std::collections::BTreeSet;

use writ_model::facts::SessionEffect;
use writ_model::{Denial, Limits, OpaqueReason, StatementFacts, StatementKind};

use super::SessionRules;

/// The rule ID reported for a denial in a read-only session.
const READ_ONLY_RULE: &str = "read-only-session";
/// The rule ID reported when a limit on affected rows cannot be enforced.
const BOUNDED_CHANGES_RULE: &str = "bounded-changes";

/// Returns the rule ID and denial if the statement must be rejected regardless of other policies.
pub(crate) fn session_limit_denial(
    facts: &StatementFacts,
    limits: &Limits,
    session: &SessionRules<'_>,
) -> Option<(&'static str, Denial)> {
    if session.read_only
        && let Some(denial) = read_only_refusal(facts)
    {
        return Some((READ_ONLY_RULE, denial));
    }
    if session.limits.read_only
        && let Some(denial) = owner_refusal(facts, &session.limits.owned_schemas)
    {
        return Some((READ_ONLY_RULE, denial));
    }

    let uncounted = limits.rows_affected_max.is_some() && facts.rows.is_unmeasurable;
    uncounted.then(|| {
        let denial = Denial {
            reason: "the number of rows that a statement may change is limited, but Writ cannot count this statement's changes before they commit, or cannot undo them".into(),
            next_step: "use INSERT, UPDATE or DELETE, or ask an administrator for a rule with @max_rows_affected(\"unlimited\")".into(),
        };
        (BOUNDED_CHANGES_RULE, denial)
    })
}

/// Returns the denial if a statement may not run in a session that is read-only outside the `owned` schemas. The server
/// session is not read-only, so this also refuses what the server would.
fn owner_refusal(facts: &StatementFacts, owned: &BTreeSet<String>) -> Option<Denial> {
    if owned.is_empty() {
        return None;
    }

    let changes_other_schema =
        facts.changed_schemas().iter().any(|schema| !owned.contains(*schema));
    let changes_sequence =
        facts.built_in_functions().any(|name| matches!(name, "nextval" | "setval"));
    let takes_locks = [SessionEffect::RowLocks, SessionEffect::TableLocks]
        .iter()
        .any(|it| facts.session.contains(it));
    let has_other_effect = facts.kinds.contains(&StatementKind::SetRole)
        || (facts.kinds.contains(&StatementKind::Transaction)
            && facts.session.contains(&SessionEffect::Definitions));
    if !(changes_other_schema || changes_sequence || takes_locks || has_other_effect) {
        return None;
    }

    let schemas = Vec::from_iter(owned.iter().map(String::as_str)).join(", ");
    Some(Denial {
        reason: format!(
            "this session is read-only by policy, except in {schemas}, and the statement can have an effect elsewhere"
        ),
        next_step: format!("change only tables and views in {schemas}, or ask an administrator"),
    })
}

/// Returns the denial if a statement may not run in a read-only session. The server session is
/// also read-only, and this check keeps the client from changing that.
fn read_only_refusal(facts: &StatementFacts) -> Option<Denial> {
    let denial =
        |reason: String, next_step: &str| Some(Denial { reason, next_step: next_step.to_owned() });

    if facts.session.contains(&SessionEffect::ReadWrite) {
        return denial(
            "this session is read-only by policy and cannot be made read-write".into(),
            "do not use READ WRITE or change the read-only transaction settings",
        );
    }

    if facts.session.contains(&SessionEffect::TableLocks) {
        return denial(
            "this session is read-only by policy, and the lock would block other sessions' writes"
                .into(),
            "read in one transaction instead; for mysqldump, add --single-transaction",
        );
    }

    // Code that could not be analyzed might change anything.
    if let Some(opaque_reason) = facts.opaque.first() {
        if let OpaqueReason::Comparison(table) = opaque_reason {
            return denial(
                format!("the statement would reveal how masked values of {table} compare"),
                "use a safe view, or request unmasked access; a read-only session cannot ask for an approval",
            );
        }
        let opaque_code = match opaque_reason {
            OpaqueReason::UntrustedFunction(name) => format!("function {name}"),
            other => other.detail().to_owned(),
        };
        return denial(
            format!(
                "this session is read-only by policy, and Writ cannot verify that {opaque_code} makes no changes"
            ),
            "remove it; this session runs only statements that are known to be read-only",
        );
    }

    for kind in &facts.kinds {
        if kind.is_modifying() || *kind == StatementKind::SetRole {
            return denial(
                format!("this session is read-only by policy: {} is not allowed", kind.as_str()),
                "connect as a principal that may write, or ask an administrator",
            );
        }
    }

    // COMMIT PREPARED writes no table itself, but it commits another session's changes.
    let finishes_prepared_transaction = facts.kinds.contains(&StatementKind::Transaction)
        && facts.session.contains(&SessionEffect::Definitions);
    if !facts.writes.is_empty() || finishes_prepared_transaction {
        return denial(
            "this session is read-only by policy, and the statement changes rows".into(),
            "connect as a principal that may write, or ask an administrator",
        );
    }

    None
}
