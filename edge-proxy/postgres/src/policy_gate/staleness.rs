//! Refuses statements when the edge's information is stale: it has had no contact with the control
//! plane (E5), or could not read the database's catalog, for too long.

use writ_enforcement::STALE_CONFIGURATION_RULE;
use writ_model::config::StaleConfigAction;
use writ_model::{Decision, Denial, DurationMs, StatementFacts, StatementKind as Kind, Timestamp};

use super::PolicyGate;
use crate::gate::CatalogFreshness;
use crate::policy_gate::StatementEvaluator;

/// The rule id for refusals due to a stale catalog.
const CATALOG: &str = "stale-catalog";
/// The rule id for refusals because the transaction's snapshot has outdated definitions.
const TRANSACTION: &str = "stale-transaction";
/// The maximum age of the catalog used for decisions. The catalog is checked every second.
const CATALOG_AGE_MAX: DurationMs = writ_decision::REMEMBERED;

/// The decision inputs that are stale.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(super) struct StaleInputs {
    /// The environment's fallback behaviour, if the configuration is stale.
    configuration: Option<StaleConfigAction>,
    /// True if the catalog is stale.
    catalog: bool,
    /// True if DDL has run through this edge since the catalog was last read.
    unread: bool,
}

impl StaleInputs {
    /// Returns true if staleness affects decisions.
    pub(super) fn is_behind(self) -> bool {
        self.configuration.is_some() || self.catalog
    }

    /// Returns true if nothing is stale.
    pub(super) fn is_not(self) -> bool {
        self == Self::default()
    }

    pub(super) fn is_unread(self) -> bool {
        self.unread
    }

    /// Updates `unread` from `definitions`. If the catalog is stale, statements are refused and do
    /// not wait for a reload.
    pub(super) fn with(self, definitions: CatalogFreshness) -> Self {
        Self { unread: definitions == CatalogFreshness::Changed && !self.catalog, ..self }
    }
}

/// Returns true if the decision is a refusal due to staleness.
pub(super) fn made(decision: &Decision) -> bool {
    decision
        .rules
        .iter()
        .any(|rule| matches!(rule.as_str(), STALE_CONFIGURATION_RULE | CATALOG | TRANSACTION))
}

impl PolicyGate {
    /// Returns the inputs that are stale at `now`.
    pub(super) fn staleness(&self, now: Timestamp) -> StaleInputs {
        let configuration =
            self.evaluator.state.inputs().stale_action(|| now.since(self.current.last_heard(now)));
        let catalog = now.since(self.current.catalog_as_of()) > CATALOG_AGE_MAX;
        StaleInputs { configuration, catalog, unread: false }
    }
}

impl StatementEvaluator {
    /// Returns a refusal if the statement may not be decided on stale inputs.
    pub(super) fn stale_decision(&self, facts: &StatementFacts) -> Option<Decision> {
        if let Some(refusal) =
            self.stale.configuration.and_then(|it| self.state.inputs().stale_refusal(it, facts))
        {
            return Some(refusal);
        }
        let ends = |kind: &Kind| matches!(kind, Kind::Transaction | Kind::Empty);
        if self.stale.catalog && !facts.kinds.iter().all(ends) {
            let reason = "the database's catalog could not be read for 30 seconds";
            let next = "retry in a moment; if the problem persists, ask the database's owner to check the edge's log";
            return Some(self.stale_refusal(CATALOG, reason, next));
        }
        if self.own.as_ref().is_some_and(|own| own.cannot_be_told(&self.state))
            && self.hides_data()
            && !facts.kinds.iter().all(ends)
        {
            let reason =
                "another session changed the schema after this transaction took its snapshot";
            let next = "roll back and retry, or use READ COMMITTED for transactions that run DDL";
            return Some(self.stale_refusal(TRANSACTION, reason, next));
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
    fn who_is_refused_waits_for_no_reading() {
        let now = |catalog| {
            StaleInputs { catalog, ..StaleInputs::default() }.with(CatalogFreshness::Changed)
        };
        assert!(now(false).is_unread() && !now(true).is_unread());
    }
}
