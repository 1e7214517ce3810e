//! Refuses statements on stale inputs. Besides those of every engine, a transaction's snapshot of the catalog can be stale.

use writ_enforcement::staleness::{self, CATALOG_AGE_MAX};
use writ_model::{Decision, Denial, StatementFacts};

use crate::policy_gate::StatementEvaluator;

/// The rule id for refusals because the transaction's snapshot has outdated definitions.
const STALE_TRANSACTION_RULE: &str = "stale-transaction";

// A rename is refused while any edge may still decide under the old name.
const _: () = assert!(CATALOG_AGE_MAX.0 <= writ_decision::OLD_NAME_RETENTION.0);

/// Returns true if the decision is a refusal due to staleness.
pub(super) fn is_stale_refusal(decision: &Decision) -> bool {
    staleness::is_stale_refusal(decision)
        || decision.rules.iter().any(|rule| rule.as_str() == STALE_TRANSACTION_RULE)
}

impl StatementEvaluator {
    /// Returns a refusal if the statement may not be decided on stale inputs.
    pub(super) fn refuse_if_stale(&self, facts: &StatementFacts) -> Option<Decision> {
        let state = self.inputs.state();
        if let Some(refusal) = self.inputs.staleness().refusal(facts, state.config.epoch) {
            return Some(refusal);
        }

        let misses_ddl =
            self.local_catalog.as_ref().is_some_and(|own| own.misses_committed_ddl(state));
        if !(misses_ddl && self.has_masked_data() && staleness::needs_catalog(facts)) {
            return None;
        }

        let reason = "another session changed the schema after this transaction took its snapshot";
        let next_step = "roll back and retry, or use READ COMMITTED for transactions that run DDL";
        let denial = Denial { reason: reason.to_owned(), next_step: next_step.to_owned() };
        Some(writ_decision::builtin_denial(STALE_TRANSACTION_RULE, denial, state.config.epoch))
    }
}
