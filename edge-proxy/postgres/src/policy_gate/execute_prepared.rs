//! Combines the facts and records of an EXECUTE with those of the prepared statements that it runs.

use std::sync::Arc;

use writ_model::facts::{DdlFacts, RowsUse};
use writ_model::{OpaqueReason, StatementFacts, StatementKind};

use crate::approver_view::PREPARED_SQL_SEPARATOR;
use crate::gate::PostgresDecision;

/// Adds the facts of a prepared statement (what it reads, writes and calls) to the `facts` of the
/// EXECUTE that runs it, so that policy judges the EXECUTE by what it really does.
pub(super) fn merge_facts(facts: &mut StatementFacts, prepared: &StatementFacts) {
    // Every field is named, so that a new field cannot be overlooked.
    let StatementFacts {
        kinds,
        reads,
        writes,
        defines,
        functions,
        extent,
        cascade_rows,
        opaque,
        session,
        cursors,
        compares,
        rows:
            RowsUse {
                upserts,
                is_unmeasurable,
                probes_index_order,
                has_returning,
                assumes_one_row,
                retention,
                sets_isolation: _,
            },
        uncounted_changes,
        ddl: DdlFacts { schemas, kinds: object_kinds, replaces, code, moves, creates: _ },
        settings,
        // These describe the outer SQL, or took effect when the statement was prepared.
        statements: _,
        parameters: _,
        executes: _,
        prepares: _,
        deallocates: _,
    } = prepared;

    // The effects of these two kinds of prepared statement cannot be analyzed. They make the
    // EXECUTE "opaque", which is refused unless policy permits it.
    if settings.contains(writ_postgres::UNBOUND_SETTING) {
        let reason = "EXECUTE of set_config with a parameter as the name";
        facts.opaque.insert(OpaqueReason::UnknownNode(reason.into()));
    }
    if !is_query_or_change(prepared) {
        let reason = "EXECUTE of a statement that PREPARE would not accept";
        facts.opaque.insert(OpaqueReason::UnknownNode(reason.into()));
    }

    // The EXECUTE uses and changes everything that either statement does.
    facts.kinds.extend(kinds.iter().copied());
    facts.reads.extend(reads.iter().cloned());
    facts.writes.extend(writes.iter().cloned());
    facts.defines.extend(defines.iter().cloned());
    facts.functions.extend(functions.iter().cloned());
    facts.opaque.extend(opaque.iter().cloned());
    facts.session.extend(session.iter().copied());
    facts.cursors.extend(cursors.iter().cloned());
    facts.compares.extend(compares.iter().cloned());

    facts.ddl.schemas.extend(schemas.iter().cloned());
    facts.ddl.kinds.extend(object_kinds.iter().cloned());
    facts.ddl.replaces.extend(replaces.iter().cloned());
    facts.ddl.code.extend(code.iter().cloned());
    facts.ddl.moves.extend(moves.iter().cloned());

    facts.rows.upserts |= upserts;
    facts.rows.is_unmeasurable |= is_unmeasurable;
    facts.rows.probes_index_order |= probes_index_order;
    facts.rows.has_returning |= has_returning;
    facts.rows.assumes_one_row |= assumes_one_row;
    facts.uncounted_changes |= uncounted_changes;

    // For these fields, the more dangerous value applies. `extent` (how much of a table is written)
    // sorts its widest value first, so it takes the minimum.
    facts.extent = facts.extent.min(*extent);
    facts.cascade_rows = facts.cascade_rows.max(*cascade_rows);
    facts.rows.retention = facts.rows.retention.max(*retention);
}

/// Returns true if a prepared statement has a form that SQL's PREPARE accepts. A Parse message can prepare any statement.
fn is_query_or_change(prepared: &StatementFacts) -> bool {
    use StatementKind as K;
    let is_accepted = |kind: &K| {
        matches!(kind, K::Select | K::Insert | K::Update | K::Delete | K::Merge | K::Empty)
    };
    !prepared.prepares.is_empty()
        || (prepared.ddl.kinds.is_empty() && prepared.kinds.iter().any(is_accepted))
}

/// Gives the EXECUTE the highest leak potential of any statement that it runs (E3).
pub(super) fn inherit_leak_potential(
    decision: &mut PostgresDecision,
    prepared: &[Option<Arc<PostgresDecision>>],
) {
    for before in prepared.iter().flatten() {
        decision.guesses_per_row = decision.guesses_per_row.max(before.guesses_per_row);
        decision.values_tested = decision.values_tested.max(before.values_tested);
        decision.leaks_after_commit |= before.leaks_after_commit;
        decision.masking.reads_real_values |= before.masking.reads_real_values;

        // Every statement of the query string may execute the same prepared statement.
        let executions = u64::from(decision.facts.statements);
        decision.masking.matched_values += before.masking.matched_values * executions;
    }
}

/// Appends the SQL of the prepared statements to the EXECUTE's record (E6). SQL prepared with a
/// Parse message appears in no other record.
pub(super) fn record_prepared_sql(
    decision: &mut PostgresDecision,
    prepared: &[Option<Arc<PostgresDecision>>],
) {
    let Some(mut text) = decision.profile.plaintext_sql().map(str::to_owned) else { return };
    for before in prepared.iter().flatten() {
        text.push_str(PREPARED_SQL_SEPARATOR);
        let Some(of_one) = before.profile.plaintext_sql() else {
            // If any of the statements is redacted, the whole record is.
            decision.profile =
                decision.profile.without_text().unwrap_or_else(|| decision.profile.clone());
            return;
        };
        text.push_str(of_one);
    }
    if let Some(with_all) = decision.profile.with_text(&text) {
        decision.profile = with_all;
    }
}
