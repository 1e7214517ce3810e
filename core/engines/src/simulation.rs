//! Decides SQL as an edge would, from a snapshot of the database's catalog.

use writ_decision::builtin_denial;
use writ_decision::simulation::{CatalogSnapshot, SimulatedSession};
use writ_model::config::ColumnClassification;
use writ_model::engine::DatabaseEngine;
use writ_model::sqlstate::{self, SqlState};
use writ_model::{ColumnMasks, Decision, Denial, StatementFacts};

/// The outcome of deciding SQL that does not run.
#[derive(Debug, Clone)]
pub struct SimulatedOutcome {
    /// The facts on which policy was evaluated.
    pub facts: StatementFacts,
    /// The decision.
    pub decision: Decision,
    /// The SQLSTATE of a refusal.
    pub sqlstate: SqlState,
    /// The SQL that the server would get instead, with masks added.
    pub rewritten: Option<String>,
    /// True if the result would have masks in place of values.
    pub reads_masked_values: bool,
}

impl SimulatedOutcome {
    /// Returns the outcome of a refusal that comes before the analysis.
    #[must_use]
    pub fn refused(decision: Decision) -> Self {
        Self {
            facts: StatementFacts::default(),
            decision,
            sqlstate: sqlstate::REFUSED,
            rewritten: None,
            reads_masked_values: false,
        }
    }
}

/// One engine's part of a [`SimulatedCatalog`].
pub trait EngineCatalog: std::fmt::Debug + Send + Sync {
    /// Returns all of a session's masks.
    fn masks(&self, session: &SimulatedSession<'_>) -> Result<ColumnMasks, Denial>;

    /// Decides SQL as the first statement of a session.
    fn decide(
        &self,
        session: &SimulatedSession<'_>,
        masks: &ColumnMasks,
        sql: &str,
    ) -> SimulatedOutcome;
}

/// A catalog with its classification, indexed for decisions.
#[derive(Debug)]
pub struct SimulatedCatalog(Box<dyn EngineCatalog>);

impl SimulatedCatalog {
    /// Indexes the snapshot of a database with this engine.
    #[must_use]
    pub fn new(
        engine: DatabaseEngine,
        snapshot: CatalogSnapshot,
        classifications: &[ColumnClassification],
    ) -> Self {
        Self(crate::support_for(engine).index_catalog(snapshot, classifications))
    }

    /// Returns all of a session's masks, or the denial if policy cannot be evaluated.
    pub fn masks(&self, session: &SimulatedSession<'_>) -> Result<ColumnMasks, Denial> {
        self.0.masks(session)
    }

    /// Decides SQL as the first statement of a session. `masks` is the result of [`Self::masks`].
    #[must_use]
    pub fn decide(
        &self,
        session: &SimulatedSession<'_>,
        masks: &Result<ColumnMasks, Denial>,
        sql: &str,
    ) -> SimulatedOutcome {
        match masks {
            Ok(masks) => self.0.decide(session, masks, sql),
            Err(denial) => {
                let epoch = session.policy_context().subject.epoch;
                SimulatedOutcome::refused(builtin_denial("masks", denial.clone(), epoch))
            }
        }
    }
}
