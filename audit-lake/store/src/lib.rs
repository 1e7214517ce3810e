//! The audit lake's storage: ingest, the Delta table, signed checkpoints, retention and offline
//! verification. This crate does not depend on a query engine.

pub mod bucket;
pub mod checkpoints;
pub mod derived;
pub mod disk_space;
pub mod erasure;
pub mod error;
pub mod ingest;
pub mod atomic_file;
pub mod lake_state;
pub mod layout;
pub mod retention;
pub mod verify;
pub mod views;
pub mod lake_view;
pub mod records;
pub mod delta;

