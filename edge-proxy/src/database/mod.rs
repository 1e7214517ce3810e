//! Tracks each database's catalog and column classifications. An engine supplies the code that reads them.

mod activity;
pub(crate) mod census;
pub mod classifier;
pub mod ddl_tracker;
pub(crate) mod deployment;
pub mod override_bindings;
pub mod registry;
pub(crate) mod role_setup;
pub(crate) mod sample;
pub(crate) mod sampler_task;
pub(crate) mod table_growth;
pub(crate) mod tag_keeper;
pub(crate) mod view_publisher;
pub(crate) mod watch;

use std::any::Any;
use std::sync::Arc;
use std::time::Duration;

pub use activity::{DatabaseClient, WatchSettings};
pub use census::{AuditRecordSink, CensusPorts};
pub use watch::{DatabaseWatch, RefreshError};
use writ_model::Catalog;
use writ_model::config::ColumnClassification;

/// The time limit of the statements with which the edge reads a database.
pub(crate) const STATEMENT_TIMEOUT: Duration = Duration::from_secs(5);

/// A consistent snapshot of one database's catalog, grants and classifications.
#[derive(Debug, Clone)]
pub struct DatabaseView {
    /// The view's sequence number within this process, starting at 1.
    pub version: u64,
    /// The database's catalog.
    pub catalog: Arc<Catalog>,
    /// The part that only the database's engine understands.
    pub engine_details: Arc<dyn Any + Send + Sync>,
    /// The detected column classifications, ordered by relation OID.
    pub findings: Arc<Vec<ColumnClassification>>,
    /// True if all tables have been sampled. Until then, text columns of unsampled tables count as
    /// sensitive.
    pub is_classified: bool,
}

/// One column of a [`TableSample`].
#[derive(Clone, PartialEq, Eq)]
pub struct SampledColumn {
    /// The exact name.
    pub name: String,
    /// The type name, as printed by `format_type`.
    pub type_name: String,
    /// `pg_type.typcategory`.
    pub type_category: char,
    /// The non-NULL values as text, each truncated to 2,000 characters.
    pub values: Vec<String>,
}

impl std::fmt::Debug for SampledColumn {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        // Values are what the edge exists to protect: they stay out of every log.
        let Self { name, type_name, type_category: _, values } = self;
        write!(f, "SampledColumn({name} {type_name}, {} values)", values.len())
    }
}

/// The sample of one table that a classifier receives.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct TableSample {
    /// The schema's exact name.
    pub schema: String,
    /// The table's exact name.
    pub relation: String,
    /// All its columns.
    pub columns: Vec<SampledColumn>,
}

/// Classifies the columns of sampled tables. Must be pure. May be slow, because it runs on a
/// blocking thread.
pub type ColumnClassifierFn =
    Arc<dyn Fn(&[TableSample]) -> Vec<ColumnClassification> + Send + Sync>;
