//! Reads and classifies a database once, as an edge would, without a control plane.

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use writ_decision::sensitivity::{KnownColumns, add_sensitive_user_columns};
use writ_model::Catalog;
use writ_model::config::{ColumnClassification, Database};
use writ_node::Clock;
use writ_policy::ColumnSensitivity;

use super::select_engine;
use crate::database::classifier::column_classifier;
use crate::database::tag_keeper::ClassificationInputs;
use crate::upstream::CredentialSources;

/// The interval at which the scan reports its progress, and looks for an error.
const PROGRESS_INTERVAL: Duration = Duration::from_millis(200);

/// The result of [`scan_database`].
#[derive(Debug)]
pub struct DatabaseScan {
    /// The database's catalog.
    pub catalog: Arc<Catalog>,
    /// The classification of each sampled column.
    pub findings: Arc<Vec<ColumnClassification>>,
    /// The columns that the default policy masks, once for each of their tags.
    pub sensitive: Vec<ColumnSensitivity>,
}

/// Reads the catalog of `database`, and samples its tables. It only reads.
///
/// The password's file must be in `credentials_dir`. `report` gets the number of columns that are classified so far.
/// The error says why the database could not be read.
pub async fn scan_database(
    database: Database,
    credentials_dir: PathBuf,
    clock: Clock,
    report: impl Fn(usize),
) -> Result<DatabaseScan, String> {
    let engine = select_engine(database.engine);
    let credentials = Arc::new(CredentialSources::in_directory(credentials_dir));
    let inputs =
        ClassificationInputs { classifier: column_classifier(), configured: Box::new(Vec::new) };
    let watch = engine.start_reading(database, credentials, inputs, clock);

    let views = watch.subscribe_to_catalog_view();
    let view = loop {
        let latest = views.borrow().clone();
        match (latest, watch.last_error()) {
            (Some(view), _) if view.is_classified => break view,
            (_, Some(error)) => return Err(error),
            (view, None) => report(view.map_or(0, |view| view.findings.len())),
        }
        tokio::time::sleep(PROGRESS_INTERVAL).await;
    };

    let known = KnownColumns::new(&[], &view.findings);
    let derived = engine.derived_columns(&view.catalog);
    let sensitive =
        add_sensitive_user_columns(&view.catalog, &known, &derived, |_| false, Vec::new());
    Ok(DatabaseScan {
        catalog: Arc::clone(&view.catalog),
        findings: Arc::clone(&view.findings),
        sensitive,
    })
}
