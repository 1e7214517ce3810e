//! Test helpers that several crates share.

mod postgres;

pub use postgres::PostgresServer;
