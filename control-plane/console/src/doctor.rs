//! Runs `writ doctor` for the System page, as a child process with the administrator's token.

use std::process::Stdio;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use serde::Deserialize;
use tokio::process::Command;
use tokio_util::task::AbortOnDropHandle;

use crate::user::SignedInUser;
use crate::view::time::MINUTE;

/// The time after which the command is stopped.
const RUN_TIMEOUT: Duration = Duration::from_secs(3 * 60);
/// The age at which opening the page starts a new run, in microseconds.
const RESULT_AGE_MAX: i64 = 30 * MINUTE;

/// The result of one check.
#[derive(Deserialize)]
pub(crate) struct Finding {
    /// `ok`, `warn` or `fail`.
    pub(crate) status: String,
    pub(crate) check: String,
    pub(crate) message: String,
    pub(crate) fix: String,
}

/// A run that has started. Dropping it stops the command.
pub(crate) struct DoctorRun {
    pub(crate) started_at: i64,
    /// Empty while the command runs.
    pub(crate) findings: Arc<OnceLock<Result<Vec<Finding>, String>>>,
    _task: AbortOnDropHandle<()>,
}

impl DoctorRun {
    /// Returns the session's run, and starts one if there is no recent one.
    pub(crate) fn current(user: &SignedInUser) -> Arc<Self> {
        let mut known = user.session.doctor.lock();
        let recent = known.take().filter(|it| user.now() - it.started_at < RESULT_AGE_MAX);
        Arc::clone(known.insert(recent.unwrap_or_else(|| Arc::new(Self::start(user)))))
    }

    fn start(user: &SignedInUser) -> Self {
        let console = Arc::clone(&user.console);
        let findings = Arc::new(OnceLock::new());
        let mut command = Command::new(&console.settings.program);
        command.env_clear().args(["doctor", "--json"]).stdin(Stdio::null()).kill_on_drop(true);
        command.env("WRIT_CONTROL_PLANE", &console.settings.control_plane_url);
        command.env("WRIT_CA", &console.settings.ca_file).env("WRIT_TOKEN", user.token());
        let result = Arc::clone(&findings);
        let task = tokio::spawn(async move {
            let _turn = console.doctor_runs.acquire().await;
            let _ = result.set(match tokio::time::timeout(RUN_TIMEOUT, command.output()).await {
                Ok(Ok(output)) => serde_json::from_slice(&output.stdout)
                    .map_err(|_| String::from_utf8_lossy(&output.stderr).into_owned()),
                Ok(Err(error)) => Err(error.to_string()),
                Err(_) => {
                    Err("the checks took too long; run `writ doctor` in a terminal".to_owned())
                }
            });
        });
        Self { started_at: user.now(), findings, _task: AbortOnDropHandle::new(task) }
    }
}
