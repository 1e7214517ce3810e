//! Ends a statement early: on a cancel request, on the client's `statement_timeout`, or at the
//! lake's own time limit. The caller then drops the statement, which stops all DataFusion work for
//! it.

use std::panic::AssertUnwindSafe;
use std::time::Duration;

use datafusion::error::{DataFusionError, Result};
use futures::FutureExt;
use pgwire::api::ConnectionHandle;
use tokio_util::sync::CancellationToken;
use writ_lake_pg_dialect::error::{INTERNAL_ERROR, QUERY_CANCELED, pg_error};
use writ_lake_store::delta::table::REPLACED_FILE_TTL;

/// The time limit for one statement, including the time that the client takes to read the result.
pub const STATEMENT_TIME_MAX: Duration = Duration::from_secs(480);
// The files that a statement reads must outlive it, even if they are compacted in the meantime.
const _: () = assert!(STATEMENT_TIME_MAX.as_millis() < REPLACED_FILE_TTL.0 as u128);

/// Starts watching a statement. The returned future completes with the error for the client when
/// the statement is cancelled, times out, or loses its client.
pub(super) async fn watch_for_cancel_or_timeout(
    cancel: &ConnectionHandle,
    statement_timeout: Option<Duration>,
    disconnected: CancellationToken,
) -> impl Future<Output = DataFusionError> + Send + use<> {
    // The client's timeout applies only if it is shorter than the lake's own limit.
    let client_timeout = statement_timeout.filter(|timeout| *timeout < STATEMENT_TIME_MAX);
    let cancel_request = cancel.start_query().await;

    async move {
        let cancelled = async {
            // An error only means that no cancel request can arrive any more.
            if cancel_request.await.is_err() {
                std::future::pending::<()>().await;
            }
        };
        let time_limit = client_timeout.unwrap_or(STATEMENT_TIME_MAX);

        let message = tokio::select! {
            () = disconnected.cancelled() => {
                "canceling statement: the client has disconnected".to_owned()
            }
            () = cancelled => "canceling statement due to user request".to_owned(),
            () = tokio::time::sleep(time_limit) => timeout_message(client_timeout.is_some()),
        };
        cancelled_error(message)
    }
}

/// Runs a statement and turns a panic into an error, so that the session continues. DataFusion
/// panics when some joins run out of memory.
pub(super) async fn catch_panic<T>(run: impl Future<Output = Result<T>>) -> Result<T> {
    AssertUnwindSafe(run).catch_unwind().await.unwrap_or_else(|_| {
        let text = "the query engine aborted this statement, possibly because it ran out of memory; query less data at a time";
        Err(pg_error(INTERNAL_ERROR, text))
    })
}

fn cancelled_error(text: String) -> DataFusionError {
    pg_error(QUERY_CANCELED, text)
}

/// Returns the message for a statement that reached the client's timeout or the lake's own limit.
fn timeout_message(is_client_timeout: bool) -> String {
    if is_client_timeout {
        return "canceling statement due to statement timeout".to_owned();
    }
    format!(
        "canceling statement: it reached the lake's time limit of {} seconds; query a shorter period, or split it into smaller statements",
        STATEMENT_TIME_MAX.as_secs()
    )
}
