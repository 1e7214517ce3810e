//! Test helpers that several crates share.

pub mod config;
pub mod dirty_pages;
mod postgres;

pub use postgres::PostgresServer;
