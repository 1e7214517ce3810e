//! The edge proxy. It accepts PostgreSQL clients, passes their traffic through the session core,
//! and forwards it to the databases. Audit records go to a local spool, which is shipped to the
//! lake.

pub mod app;
pub mod approvals;
mod bulk;
mod certificates;
pub mod classify;
pub mod client;
pub mod connection;
pub mod database;
pub mod drain;
mod estimates;
mod facts;
mod following;
mod health;
mod holding;
pub mod journal;
mod limited;
pub mod limits;
pub mod live;
pub mod login;
pub mod mailbox;
pub mod mask_key;
pub mod metrics;
mod parameters;
pub mod pool;
pub mod redefinitions;
pub mod sessions;
mod shared_usage;
mod sharing;
pub mod ship;
pub mod side;
mod spare;
pub mod spoken;
pub mod spool;
mod spool_shares;
pub mod spools;
pub mod startup;
pub mod states;
pub mod stream;
pub mod takeover;
pub mod telemetry;
mod threads;
pub mod tls;
pub mod upstream;
pub mod workers;
