//! What ends a statement before its last row: a request to cancel, the time that its client gives it, and the lake's own
//! bounds of time and memory. Whoever runs it drops it then, and with it all that the engine does for it.

use std::panic::AssertUnwindSafe;
use std::sync::Arc;
use std::time::Duration;

use datafusion_postgres::pgwire::api::{ClientInfo, ConnectionHandle};
use datafusion_postgres::pgwire::error::{ErrorInfo, PgWireError, PgWireResult};
use futures::FutureExt;
use writ_model::sqlstate::SqlState;

use super::sql_states::OUT_OF_MEMORY;
use super::timeout;
use crate::resident::{RESIDENT_BYTES_MAX, Resident, outgrown};
use crate::table::MERGED_KEPT;

/// How long one statement may run, with the time that its client takes to read the answer.
pub const STATEMENT_MAX: Duration = Duration::from_secs(480);
// The files that it reads are there until it ends, whatever is merged meanwhile.
const _: () = assert!(STATEMENT_MAX.as_millis() < MERGED_KEPT.0 as u128);

/// A statement that was ended, as PostgreSQL says it.
const ENDED: SqlState = SqlState("57014");

/// An error of the engine's own.
const GIVEN_UP: SqlState = SqlState("XX000");

/// Through this a session is asked to cancel what it runs.
pub(super) struct Cancellable(pub(super) Arc<ConnectionHandle>);

/// A request begins now, with its `text` where it may have several statements. What comes back returns when it has to end, with what its client is told.
pub(super) async fn end_of_statement<C: ClientInfo + Sync>(
    client: &C,
    text: &str,
    resident: Resident,
) -> impl Future<Output = PgWireError> + Send + use<C> {
    let given = timeout::of(text, client.metadata()).filter(|given| *given < STATEMENT_MAX);
    let session = client.session_extensions().get::<Cancellable>();
    let cancelled = match session {
        Some(session) => Some(session.0.start_query().await),
        None => None,
    };
    async move {
        let cancelled = async {
            let asked = match cancelled {
                // An error says only that nobody can ask any more.
                Some(cancelled) => cancelled.await.is_ok(),
                None => false,
            };
            if !asked {
                std::future::pending::<()>().await;
            }
        };
        tokio::select! {
            () = outgrown(resident) => error(OUT_OF_MEMORY, format!(
                "canceling statement: while it ran, the lake's SQL grew beyond the {} MiB of memory that it has; ask for a shorter period, \
                 for fewer columns or for smaller windows, or again when others are done",
                RESIDENT_BYTES_MAX / (1024 * 1024)
            )),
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
pub(super) async fn survive<T>(run: impl Future<Output = PgWireResult<T>>) -> PgWireResult<T> {
    AssertUnwindSafe(run).catch_unwind().await.unwrap_or_else(|_| {
        let text = "the engine gave up this statement; it may need more memory than there is, so ask for less at once";
        Err(error(GIVEN_UP, text.to_owned()))
    })
}

fn ended(text: String) -> PgWireError {
    error(ENDED, text)
}

fn error(state: SqlState, text: String) -> PgWireError {
    PgWireError::UserError(Box::new(ErrorInfo::new("ERROR".into(), state.0.into(), text)))
}
