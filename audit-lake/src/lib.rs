//! The audit lake. It ingests records, commits them as Parquet in a Delta table, seals them with
//! signed checkpoints, answers SQL queries over them, and verifies them offline.

pub mod app;
mod auth;
pub mod eraser;
mod grpc;
mod legal_hold;
mod metrics;
mod read_back;
pub mod standby;
pub mod storage;
mod tls;
pub mod verify;
pub mod worker;
mod worker_registry;

pub use auth::TokenAuthenticator;
pub use grpc::check_peer_enrolled;
pub use legal_hold::add_and_lift_holds;
pub use metrics::render_lake;
pub use writ_lake_pg_server::launch::SqlProgram;
pub use writ_lake_pg_server::sql_host::SqlHost;
pub use writ_lake_pg_server::{AuditorIdentity, AuthError, Authenticator};
pub use writ_lake_query::lake_error::LakeError;
pub use writ_lake_query::sql::SqlEngine;
pub use writ_lake_store::error::{IngestError, StoreError};
pub use writ_lake_store::ingest::{AckedSeq, CommitIntervals, IngestHandle, IngestPort};
pub use writ_lake_store::lake_state::{LakeState, LakeStatus};
pub use writ_lake_store::retention::retention_clock::Uptime;
