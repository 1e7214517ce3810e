//! Refuses statements if the edge has had no contact with the control plane (E5), or could not read the database's catalog,
//! for too long.

use writ_model::config::{EdgeConfig, StaleConfigAction};
use writ_model::flow::RUN_CONTACT_AGE_MAX;
use writ_model::{Decision, Denial, DurationMs, Epoch, StatementFacts, StatementKind, Timestamp};
use writ_policy::session::builtin_denial;

use super::source::InputSource;
use crate::ConnectingClient;

/// The maximum age of the catalog that statements are decided against. The catalog is checked every second.
pub const CATALOG_AGE_MAX: DurationMs = DurationMs::from_seconds(30);

/// The refusal of a statement because of one stale input.
pub(crate) struct StaleRefusal {
    pub(crate) rule: &'static str,
    pub(crate) reason: &'static str,
    pub(crate) next_step: &'static str,
}

const STALE_CONFIGURATION: StaleRefusal = StaleRefusal {
    rule: "stale-configuration",
    reason: "this edge has not heard from its control plane for longer than the environment allows",
    next_step: "ask an operator to restore the control plane, then retry",
};

const STALE_CATALOG: StaleRefusal = StaleRefusal {
    rule: "stale-catalog",
    reason: "the database's catalog could not be read for 30 seconds",
    next_step: "retry in a moment; if the problem persists, ask the database's owner to check the edge's log",
};

const STALE_RUN: StaleRefusal = StaleRefusal {
    rule: "stale-run",
    reason: "this edge has lost its control plane, so it cannot know which sensitive data the run has read elsewhere",
    next_step: "retry when the control plane is reachable",
};

impl StaleRefusal {
    pub(crate) fn denial(&self) -> Denial {
        Denial { reason: self.reason.to_owned(), next_step: self.next_step.to_owned() }
    }
}

/// The inputs to decisions that are stale. The default is that none is.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Staleness {
    /// The environment's fallback, if the configuration is stale.
    configuration: Option<StaleConfigAction>,
    /// True if the catalog is stale.
    catalog: bool,
    /// True if the session belongs to a run, whose reads through other edges may be unknown (E12).
    run: bool,
    /// True if DDL has run through this edge since the catalog was last read.
    needs_reload: bool,
}

impl Staleness {
    /// Returns the inputs that are too old at `now`.
    #[inline]
    pub(super) fn at(
        now: Timestamp,
        config: &EdgeConfig,
        source: &(impl InputSource + ?Sized),
        client: &ConnectingClient,
    ) -> Self {
        let is_run = client.delegated.as_ref().is_some_and(|it| it.delegation.job.is_some());
        let expired = config.environment.as_ref().filter(|rules| {
            rules.when_stale != StaleConfigAction::GoOn
                && now.since(source.last_contact_at(now)) > rules.staleness_max
        });

        Self {
            configuration: expired.map(|rules| rules.when_stale),
            catalog: now.since(source.catalog_as_of()) > CATALOG_AGE_MAX,
            run: is_run && now.since(source.last_contact_at(now)) > RUN_CONTACT_AGE_MAX,
            needs_reload: false,
        }
    }

    /// Adds the answer of [`InputSource::has_unread_ddl`]. Under a stale catalog, statements are refused and do not wait.
    pub(super) fn with_unread_ddl(self, has_unread_ddl: bool) -> Self {
        Self { needs_reload: has_unread_ddl && !self.catalog, ..self }
    }

    #[inline]
    pub(super) fn is_fresh(self) -> bool {
        self == Self::default()
    }

    /// Returns true if some statements are refused. Such decisions must not share a cache with fresh ones.
    #[inline]
    #[must_use]
    pub fn affects_decisions(self) -> bool {
        self.configuration.is_some() || self.catalog || self.run
    }

    /// Returns true if the catalog is missing DDL that has run through this edge.
    #[inline]
    #[must_use]
    pub fn needs_reload(self) -> bool {
        self.needs_reload
    }

    /// Returns the denial of a statement that may not run on these inputs. Admission refuses such a statement in any case.
    #[must_use]
    pub fn refusal(self, facts: &StatementFacts, epoch: Epoch) -> Option<Decision> {
        self.find_refusal(facts).map(|it| builtin_denial(it.rule, it.denial(), epoch))
    }

    pub(crate) fn find_refusal(self, facts: &StatementFacts) -> Option<StaleRefusal> {
        let is_refused = match self.configuration {
            Some(StaleConfigAction::Refuse) => true,
            Some(StaleConfigAction::ReadOnly) => facts.needs_strict_audit(),
            Some(StaleConfigAction::GoOn) | None => false,
        };
        if is_refused {
            return Some(STALE_CONFIGURATION);
        }
        if self.run && facts.needs_strict_audit() {
            return Some(STALE_RUN);
        }

        (self.catalog && needs_catalog(facts)).then_some(STALE_CATALOG)
    }
}

/// Returns false for a statement that only controls its transaction. A client can always release its locks.
#[must_use]
pub fn needs_catalog(facts: &StatementFacts) -> bool {
    !facts
        .kinds
        .iter()
        .all(|kind| matches!(kind, StatementKind::Transaction | StatementKind::Empty))
}

/// Returns true if the decision comes from [`Staleness::refusal`].
#[must_use]
pub fn is_stale_refusal(decision: &Decision) -> bool {
    let rules = [STALE_CONFIGURATION.rule, STALE_CATALOG.rule, STALE_RUN.rule];
    decision.rules.iter().any(|rule| rules.contains(&rule.as_str()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn stale_catalog_does_not_make_statements_wait_for_a_reload() {
        let now = |catalog| Staleness { catalog, ..Staleness::default() }.with_unread_ddl(true);
        assert!(now(false).needs_reload() && !now(true).needs_reload());
    }
}
