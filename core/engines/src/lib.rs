//! Selects the code of a database's engine, for the control plane, the console and the command line.
//!
//! The crate is pure. [`support_for`] is its only match on the engine, and no method of [`EngineSupport`] has a default,
//! so a new engine must answer each question (C9). Plain facts about an engine are in [`writ_model::engine`].

mod clients;
mod mysql;
mod postgres;
mod simulation;

use std::collections::BTreeMap;

use writ_decision::sensitivity::ServerColumn;
use writ_decision::simulation::CatalogSnapshot;
use writ_model::approval::deployment::RecordedQuery;
use writ_model::config::ColumnClassification;
use writ_model::engine::DatabaseEngine;
use writ_model::{Denial, Relation, StatementFacts};

pub use crate::clients::{ClientExample, ClientSettings, shell_word};
pub use crate::simulation::{EngineCatalog, SimulatedCatalog, SimulatedOutcome};

/// Returns the code of an engine.
#[must_use]
pub fn support_for(engine: DatabaseEngine) -> &'static dyn EngineSupport {
    match engine {
        DatabaseEngine::Postgresql => &postgres::PostgresSupport,
        DatabaseEngine::Mysql => &mysql::MysqlSupport,
    }
}

/// Returns the kinds of server activity that a statement may read. The replay of decisions takes this function.
#[must_use]
pub fn server_activity(engine: DatabaseEngine, facts: &StatementFacts) -> &'static [ServerColumn] {
    support_for(engine).server_activity(facts)
}

/// The behavior that depends on an engine's SQL, catalog or clients.
pub trait EngineSupport: Sync {
    /// Indexes a snapshot for decisions.
    fn index_catalog(
        &self,
        snapshot: CatalogSnapshot,
        classifications: &[ColumnClassification],
    ) -> Box<dyn EngineCatalog>;

    /// Returns the tag that declares a view of the snapshot safe, or the reason that it cannot be declared.
    fn safe_view_tag(&self, snapshot: CatalogSnapshot, view: &Relation) -> Result<String, Denial>;

    /// Returns the stored code that a rule can name, and that is not among a snapshot's functions.
    fn other_code_names(&self, snapshot: &CatalogSnapshot) -> Vec<CodeName>;

    /// Returns the kinds of server activity, such as statistics, that a statement may read.
    fn server_activity(&self, facts: &StatementFacts) -> &'static [ServerColumn];

    /// Returns a remark for each query that is known not to have committed, by its position. `queries` are in order.
    fn annotate_uncommitted_queries(
        &self,
        queries: &[RecordedQuery<'_>],
    ) -> BTreeMap<usize, &'static str>;

    /// Returns the byte offset of each statement in a recorded query, after the comments that precede it. The list is
    /// empty if the query cannot be read.
    fn statement_offsets(&self, query: &str) -> Vec<usize>;

    /// Returns the syntax of templates, or `None` if Writ has no templates for the engine.
    fn template_syntax(&self) -> Option<&'static dyn TemplateSyntax>;

    /// Returns true if a database of the engine can keep the old and new rows of changes.
    fn has_row_images(&self) -> bool;

    /// Returns the way to connect for each common client.
    fn client_examples(&self, settings: &ClientSettings<'_>) -> Vec<ClientExample>;
}

/// The name of a routine or a trigger, as a rule writes it.
#[derive(Debug, Clone)]
pub struct CodeName {
    /// Its schema.
    pub schema: String,
    /// Its own name.
    pub name: String,
}

/// Reads and writes the SQL of templates.
pub trait TemplateSyntax: Sync {
    /// Returns `template` with literals in place of its parameters. `None` among `values` is NULL.
    fn fill(&self, template: &str, values: &[Option<String>]) -> Option<String>;

    /// Returns a key that is equal for statements which differ only in their values, or `None` if no template can
    /// cover the statement.
    fn key(&self, statement: &str) -> Option<String>;

    /// Returns the narrowest template for statements with the same key, and a name for each parameter.
    fn suggest(&self, statements: &[&str]) -> Option<(String, Vec<String>)>;
}
