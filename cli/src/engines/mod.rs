//! The parts of each command that depend on a database's engine.
//!
//! [`commands_for`] is the crate's only match on the engine, and no method of these traits has a default, so a new engine
//! must implement each part (C9). Plain facts about an engine are in [`writ_model::engine`].

pub(crate) mod agent;
pub(crate) mod connect;
#[cfg(feature = "server")]
pub(crate) mod dev;
pub(crate) mod doctor;
mod mysql;
mod postgres;
pub(crate) mod queries;

use writ_model::config::DatabaseEngine;

/// One engine's part of each command.
pub(crate) struct EngineCommands {
    pub(crate) agent: &'static dyn agent::AgentConfigurator,
    pub(crate) connect: &'static dyn connect::ClientConnector,
    #[cfg(feature = "server")]
    pub(crate) dev: &'static dyn dev::DevDatabase,
    pub(crate) doctor: &'static dyn doctor::DatabaseChecker,
    pub(crate) queries: &'static dyn queries::EdgeQueries,
}

/// Returns the code of an engine.
pub(crate) fn commands_for(engine: DatabaseEngine) -> &'static EngineCommands {
    match engine {
        DatabaseEngine::Postgresql => &postgres::COMMANDS,
        DatabaseEngine::Mysql => &mysql::COMMANDS,
    }
}
