//! Refuses statements when the edge's information is stale: it has had no contact with the control
//! plane (E5), or could not read the database's catalog, for too long.

use writ_enforcement::STALE_CONFIGURATION_RULE;
use writ_model::config::StaleConfigAction;
use writ_model::{Decision, Denial, DurationMs, StatementFacts, StatementKind as Kind, Timestamp};

use super::PolicyGate;
use crate::gate::CatalogFreshness;
use crate::policy_gate::StatementEvaluator;

/// The rule id for refusals due to a stale catalog.
const STALE_CATALOG_RULE: &str = "stale-catalog";
/// The rule id for refusals because the transaction's snapshot has outdated definitions.
const STALE_TRANSACTION_RULE: &str = "stale-transaction";
/// The maximum age of the catalog used for decisions. The catalog is checked every second.
const CATALOG_AGE_MAX: DurationMs = writ_decision::OLD_NAME_RETENTION;

/// The decision inputs that are stale.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(super) struct StaleInputs {
    /// The environment's fallback behaviour, if the configuration is stale.
    configuration: Option<StaleConfigAction>,
    /// True if the catalog is stale.
    catalog: bool,
    /// True if DDL has run through this edge since the catalog was last read.
    needs_reload: bool,
}

impl StaleInputs {
    /// Returns true if staleness affects decisions.
    pub(super) fn affects_decisions(self) -> bool {
        self.configuration.is_some() || self.catalog
    }

    /// Returns true if nothing is stale.
    pub(super) fn is_fresh(self) -> bool {
        self == Self::default()
    }

    pub(super) fn needs_reload(self) -> bool {
        self.needs_reload
    }

    /// Updates `unread` from `definitions`. If the catalog is stale, statements are refused and do
    /// not wait for a reload.
    pub(super) fn with_freshness(self, definitions: CatalogFreshness) -> Self {
        Self { needs_reload: definitions == CatalogFreshness::Changed && !self.catalog, ..self }
    }
}

/// Returns true if the decision is a refusal due to staleness.
pub(super) fn is_stale_refusal(decision: &Decision) -> bool {
    decision.rules.iter().any(|rule| {
        matches!(
            rule.as_str(),
            STALE_CONFIGURATION_RULE | STALE_CATALOG_RULE | STALE_TRANSACTION_RULE
        )
    })
}

impl PolicyGate {
    /// Returns the inputs that are stale at `now`.
    pub(super) fn staleness(&self, now: Timestamp) -> StaleInputs {
        let configuration = self
            .evaluator
            .state
            .policy_inputs()
            .stale_config_action(|| now.since(self.source.last_contact_at(now)));
        let catalog = now.since(self.source.catalog_as_of()) > CATALOG_AGE_MAX;
        StaleInputs { configuration, catalog, needs_reload: false }
    }
}

impl StatementEvaluator {
    /// Returns a refusal if the statement may not be decided on stale inputs.
    pub(super) fn refuse_if_stale(&self, facts: &StatementFacts) -> Option<Decision> {
        if let Some(refusal) = self
            .stale
            .configuration
            .and_then(|it| self.state.policy_inputs().stale_config_refusal(it, facts))
        {
            return Some(refusal);
        }

        let ends = |kind: &Kind| matches!(kind, Kind::Transaction | Kind::Empty);
        if self.stale.catalog && !facts.kinds.iter().all(ends) {
            let reason = "the database's catalog could not be read for 30 seconds";
            let next = "retry in a moment; if the problem persists, ask the database's owner to check the edge's log";
            return Some(self.stale_refusal(STALE_CATALOG_RULE, reason, next));
        }

        if self.local_catalog.as_ref().is_some_and(|own| own.misses_committed_ddl(&self.state))
            && self.has_masked_data()
            && !facts.kinds.iter().all(ends)
        {
            let reason =
                "another session changed the schema after this transaction took its snapshot";
            let next = "roll back and retry, or use READ COMMITTED for transactions that run DDL";
            return Some(self.stale_refusal(STALE_TRANSACTION_RULE, reason, next));
        }

        None
    }

    fn stale_refusal(&self, rule: &str, reason: &str, next_step: &str) -> Decision {
        let denial = Denial { reason: reason.to_owned(), next_step: next_step.to_owned() };
        writ_decision::builtin_denial(rule, denial, self.state.config.epoch)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn stale_catalog_does_not_make_statements_wait_for_a_reload() {
        let now = |catalog| {
            StaleInputs { catalog, ..StaleInputs::default() }
                .with_freshness(CatalogFreshness::Changed)
        };
        assert!(now(false).needs_reload() && !now(true).needs_reload());
    }
}
