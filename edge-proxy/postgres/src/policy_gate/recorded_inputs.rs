//! Records the inputs to policy evaluation, so that a decision can be replayed.

use std::sync::Arc;

use writ_audit::{DecisionInputs, EncodedInputs, RecordedFacts};
use writ_decision::SensitiveColumns;
use writ_model::{RelationUse, StatementFacts};
use writ_policy::{Policies, RequestContext};

use super::statement_profile::{column_ref, redact_quoted_values};

/// Encodes the facts and the other inputs that rules read. Inputs that no rule reads are omitted,
/// because they would differ for every execution.
pub(super) fn encode_inputs(
    facts: &StatementFacts,
    sensitive: &SensitiveColumns,
    context: &RequestContext,
    policies: &Policies,
) -> Arc<EncodedInputs> {
    let tags = |relation: &RelationUse, column: &String| {
        sensitive.tags(&column_ref(relation, column)).to_vec()
    };
    let mut recorded = RecordedFacts::new(facts, tags);
    for part in &mut recorded.opaque {
        // Facts are shared by statements with different values, so they must contain none.
        part.detail = redact_quoted_values(&part.detail, facts);
    }
    let usage = policies.needs_usage_counters().then_some(context.usage);
    Arc::new(EncodedInputs::new(&recorded, |facts| DecisionInputs {
        facts,
        at: policies.depends_on_time().then_some(context.now),
        rows_expected: context.rows_expected,
        rows_undone: context.rows_undone,
        rows_last_hour: usage.map(|usage| usage.rows),
        bytes_last_hour: usage.map(|usage| usage.bytes),
    }))
}
