//! The commands' code for MySQL and MariaDB.

mod agent;
mod connect;
#[cfg(feature = "server")]
mod dev;
mod doctor;
mod packets;
mod queries;

use super::EngineCommands;

struct MysqlEngine;

pub(super) static COMMANDS: EngineCommands = EngineCommands {
    agent: &MysqlEngine,
    connect: &MysqlEngine,
    #[cfg(feature = "server")]
    dev: &MysqlEngine,
    doctor: &MysqlEngine,
    queries: &MysqlEngine,
};
