//! The files, processes and waits that `writ dev` shares with each engine's sample database.

pub(crate) mod env;
pub(crate) mod process;
pub(crate) mod server_user;
pub(crate) mod state_files;

use std::path::Path;
use std::time::{Duration, Instant};

use writ_node::peer::PeerRole;

use crate::failure::{Failure, Result};
use crate::pg_client::{self, PgTarget};

/// How long a plane may take to become ready.
const READY_TIMEOUT: Duration = Duration::from_secs(60);
/// The polling interval.
const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// Prints a progress line on standard error.
pub(crate) fn print_progress(text: &str) {
    eprintln!("  · {text}");
}

/// Returns the error for a directory in which `writ dev` is not running.
pub(crate) fn not_running_error(dir: &Path) -> Failure {
    Failure::other(format!(
        "nothing is running in {}; start it with `writ dev --data-dir {}`",
        dir.display(),
        dir.display()
    ))
}

/// Polls `ask` until it succeeds. Fails as soon as `alive` fails, or with the last error from `ask`
/// after the timeout.
pub(crate) async fn poll_until<T, F>(
    what: &str,
    mut alive: impl FnMut() -> Result<()>,
    mut ask: impl FnMut() -> F,
) -> Result<T>
where
    F: Future<Output = Result<T>>,
{
    let deadline = Instant::now() + READY_TIMEOUT;
    loop {
        alive()?;
        match ask().await {
            Ok(answer) => return Ok(answer),
            Err(failure) if Instant::now() >= deadline => {
                let seconds = READY_TIMEOUT.as_secs();
                return Err(Failure::other(format!(
                    "{what} is not ready after {seconds} s: {failure}"
                )));
            }
            Err(_) => tokio::time::sleep(POLL_INTERVAL).await,
        }
    }
}

/// Succeeds if `target` executes a statement.
pub(crate) async fn check_accepts_queries(target: &PgTarget, role: PeerRole) -> Result<()> {
    let client = pg_client::connect(target, role).await?;
    client
        .simple_query("SELECT 1")
        .await
        .map_err(|e| Failure::other(pg_client::format_error(&e)))?;
    Ok(())
}
