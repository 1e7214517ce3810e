//! The commands' code for PostgreSQL.

mod agent;
mod connect;
#[cfg(feature = "server")]
mod dev;
mod doctor;
mod queries;

use super::EngineCommands;

struct PostgresEngine;

pub(super) static COMMANDS: EngineCommands = EngineCommands {
    agent: &PostgresEngine,
    connect: &PostgresEngine,
    #[cfg(feature = "server")]
    dev: &PostgresEngine,
    doctor: &PostgresEngine,
    queries: &PostgresEngine,
};
