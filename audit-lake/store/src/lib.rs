//! The audit lake's storage: ingest, the Delta table, signed checkpoints, retention and offline
//! verification. This crate does not depend on a query engine.

pub mod bucket;
pub mod checkpoints;
pub mod delta;
pub mod derived;
pub mod disk_space;
pub mod error;
pub mod ingest;
pub mod lake_state;
pub mod lake_view;
pub mod layout;
pub mod records;
pub mod retention;
pub mod verify;
pub mod views;
pub mod witnessing;
