//! Reports the classifications that an edge detects to the control plane.

use std::sync::Arc;
use std::time::Duration;

use tokio::sync::watch;
use tokio::time::Instant;
use writ_model::DatabaseName;
use writ_model::config::ColumnClassification;
use writ_proto::classification_reports;

use super::ReportPort;
use super::rebuilt_tables::RebuiltTables;
use crate::database::DatabaseView;

/// Delay before a failed classification report is retried.
const REPORT_RETRY_DELAY: Duration = Duration::from_secs(2);
/// Timeout of a classification report.
const REPORT_TIMEOUT: Duration = Duration::from_secs(10);

/// Tells the control plane which columns of `database` were detected as sensitive, whenever that
/// changes. Ends when `views` is closed.
///
/// Each view is a snapshot of the catalog with these findings. A view is skipped while some of its
/// tables are not yet classified.
pub(super) async fn report_classification_changes(
    database: DatabaseName,
    mut views: watch::Receiver<Option<Arc<DatabaseView>>>,
    report: ReportPort,
) {
    let mut last_reported: Option<Vec<ColumnClassification>> = None;
    let mut rebuilt = RebuiltTables::default();
    loop {
        let now = Instant::now();
        let latest_view = views.borrow_and_update().clone();
        let classified_view = latest_view.filter(|view| view.is_classified);
        let reported = last_reported.as_deref().unwrap_or_default();
        let findings =
            classified_view.map(|view| rebuilt.next_report(&view.findings, reported, now));
        if let Some(findings) = findings
            && last_reported.as_ref() != Some(&findings)
        {
            let request = send_report(&report, &database, last_reported.as_deref(), &findings);
            let answer = match tokio::time::timeout(REPORT_TIMEOUT, request).await {
                Ok(answer) => answer.map_err(|status| status.message().to_owned()),
                Err(_) => Err("the control plane did not answer in time".into()),
            };

            match answer {
                Ok(()) => last_reported = Some(findings),
                Err(reason) => {
                    tracing::warn!(%database, %reason, "the classification could not be reported yet");
                    // Retry after a delay, or as soon as there is a newer view.
                    tokio::select! {
                        () = tokio::time::sleep(REPORT_RETRY_DELAY) => {}
                        changed = views.changed() => if changed.is_err() { return },
                    }
                    continue;
                }
            }
        }

        // Wait for the next view. The channel closes when the database is no longer watched.
        let changed = match rebuilt.next_deadline(now) {
            Some(deadline) => {
                tokio::time::timeout_at(deadline, views.changed()).await.unwrap_or(Ok(()))
            }
            None => views.changed().await,
        };
        if changed.is_err() {
            return;
        }
    }
}

/// Sends the difference from the `previous` report, or all `findings` if the control plane cannot use that.
async fn send_report(
    report: &ReportPort,
    database: &DatabaseName,
    previous: Option<&[ColumnClassification]>,
    findings: &[ColumnClassification],
) -> Result<(), tonic::Status> {
    match report(classification_reports::build(database.as_str(), previous, findings)).await {
        Err(status) if previous.is_some() && status.code() == tonic::Code::FailedPrecondition => {
            tracing::info!(%database, "the control plane has another classification; reporting all columns");
            report(classification_reports::build(database.as_str(), None, findings)).await
        }
        answer => answer,
    }
}
