//! Records the inputs to policy evaluation, so that a decision can be replayed.

use std::sync::Arc;

use writ_audit::EncodedInputs;
use writ_decision::SensitiveColumns;
use writ_enforcement::profile::encode_decision_inputs;
use writ_model::StatementFacts;
use writ_policy::{Policies, RequestContext};

use super::statement_profile::redact_quoted_values;

pub(super) fn encode_inputs(
    facts: &StatementFacts,
    sensitive: &SensitiveColumns,
    context: &RequestContext,
    policies: &Policies,
) -> Arc<EncodedInputs> {
    let redact = |detail: &str| redact_quoted_values(detail, facts);
    encode_decision_inputs(facts, &|column| sensitive.tags(column), policies, context, redact)
}
