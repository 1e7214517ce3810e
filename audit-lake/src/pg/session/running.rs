//! What ends a statement before its last row: a request to cancel, the time that its client gives it, and the lake's own
//! bound of time. Whoever runs it drops it then, and with it all that the engine does for it.

use std::panic::AssertUnwindSafe;
use std::time::Duration;

use datafusion::error::{DataFusionError, Result};
use futures::FutureExt;
use pgwire::api::ConnectionHandle;
use tokio_util::sync::CancellationToken;

use crate::dialect::fault::{ENDED, INTERNAL, fault};
use crate::table::MERGED_KEPT;

/// How long one statement may run, with the time that its client takes to read the answer.
pub const STATEMENT_MAX: Duration = Duration::from_secs(480);
// The files that it reads are there until it ends, whatever is merged meanwhile.
const _: () = assert!(STATEMENT_MAX.as_millis() < MERGED_KEPT.0 as u128);

/// A statement begins now, which its client gives so much time. What comes back returns when it has to end, with what its client is told.
pub(super) async fn end_of_statement(
    cancel: &ConnectionHandle,
    given: Option<Duration>,
    gone: CancellationToken,
) -> impl Future<Output = DataFusionError> + Send + use<> {
    let (given, cancelled) =
        (given.filter(|given| *given < STATEMENT_MAX), cancel.start_query().await);
    async move {
        let cancelled = async {
            // An error says only that nobody can ask any more.
            if cancelled.await.is_err() {
                std::future::pending::<()>().await;
            }
        };
        tokio::select! {
            () = gone.cancelled() => ended("canceling statement: its client has gone".to_owned()),
            () = cancelled => ended("canceling statement due to user request".to_owned()),
            () = tokio::time::sleep(given.unwrap_or(STATEMENT_MAX)) => ended(match given {
                Some(_) => "canceling statement due to statement timeout".to_owned(),
                None => format!(
                    "canceling statement: it ran for {} seconds, the most that the lake gives one; ask for a shorter time, or in parts",
                    STATEMENT_MAX.as_secs()
                ),
            }),
        }
    }
}

/// Runs a statement. Where the engine panics over it, which it does when some joins run out of memory, that is this statement's
/// error, and its session goes on.
pub(super) async fn survive<T>(run: impl Future<Output = Result<T>>) -> Result<T> {
    AssertUnwindSafe(run).catch_unwind().await.unwrap_or_else(|_| {
        let text = "the engine gave up this statement; it may need more memory than there is, so ask for less at once";
        Err(fault(INTERNAL, text))
    })
}

fn ended(text: String) -> DataFusionError {
    fault(ENDED, text)
}
