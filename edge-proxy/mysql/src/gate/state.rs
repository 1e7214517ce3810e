//! The inputs to decisions that all sessions of a database share.

use std::sync::Arc;

use writ_decision::sensitivity::KnownColumns;
use writ_enforcement::screening::ValueDetector;
use writ_enforcement::{ConnectCache, EngineState, InputSource, PolicyInputs};
use writ_model::config::{Database, EdgeConfig};
use writ_mysql::catalog::MysqlCatalog;
use writ_mysql::decision::ClassifiedMysqlCatalog;
use writ_policy::Policies;

use crate::wire::handshake::Greeting;

/// A server's definitions, and the greeting that the edge repeats to its own clients.
#[derive(Debug, Clone)]
pub struct ServerDescription {
    /// The catalog.
    pub catalog: Arc<MysqlCatalog>,
    /// The server's greeting.
    pub greeting: Arc<Greeting>,
}

/// The policies, catalog and classifications of one database, under one epoch (E5).
pub struct MysqlDatabaseState {
    /// The epoch's configuration.
    pub config: Arc<EdgeConfig>,
    /// Its policies, compiled.
    pub policies: Arc<Policies>,
    /// The database.
    pub database: Database,
    /// The database's tables.
    pub tables: ClassifiedMysqlCatalog,
    /// The server's greeting.
    pub greeting: Arc<Greeting>,
    connect_cache: ConnectCache,
}

impl MysqlDatabaseState {
    /// Creates a state.
    #[must_use]
    pub fn new(
        config: Arc<EdgeConfig>,
        policies: Arc<Policies>,
        database: Database,
        server: ServerDescription,
        known: KnownColumns,
    ) -> Self {
        let tables = ClassifiedMysqlCatalog::new(server.catalog, known);
        Self {
            config,
            policies,
            database,
            tables,
            greeting: server.greeting,
            connect_cache: ConnectCache::default(),
        }
    }
}

impl EngineState for MysqlDatabaseState {
    type Source = dyn MysqlStateSource;

    fn latest(source: &Self::Source) -> Option<Arc<Self>> {
        source.latest_state()
    }

    fn is_latest(state: &Arc<Self>, source: &Self::Source) -> bool {
        source.latest_state().is_some_and(|latest| Arc::ptr_eq(&latest, state))
    }

    fn keeps_decisions_of(&self, _: &Self) -> bool {
        false
    }

    fn policy_inputs(&self) -> PolicyInputs<'_> {
        let Self { config, policies, database, connect_cache, .. } = self;
        PolicyInputs { config, policies, database, connect_cache }
    }
}

/// The relation of the latest catalog to the DDL that sessions of this edge have sent.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum DdlProgress {
    /// The catalog reflects all of it.
    Loaded,
    /// Some is still running.
    Running,
    /// Some has finished since the catalog was read.
    Unread,
}

/// A source of the latest state of one database. No method has a default (C9).
pub trait MysqlStateSource: InputSource {
    /// Returns the latest state, or `None` if the database was removed.
    fn latest_state(&self) -> Option<Arc<MysqlDatabaseState>>;
    /// Returns the relation of the catalog to this edge's DDL.
    fn ddl_progress(&self) -> DdlProgress;
    /// Returns true if the edge has not tried to update a limited account's grants since the state changed.
    fn has_outdated_grants(&self, account: &str) -> bool;
    /// Returns true if a limited account can read a masked column of the table with this ID.
    fn exposes_table(&self, account: &str, oid: u32) -> bool;
    /// Returns the detector for sensitive values in results.
    fn value_detector(&self) -> &dyn ValueDetector;
}
