//! The interface through which the edge watches a deployment and reads its database for the report.

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use writ_enforcement::deployment::{DatabaseSnapshot, UsedColumns};

/// The time in which a cancelled statement must answer before its backend is terminated.
pub(crate) const OUTCOME_WAIT_MAX: Duration = Duration::from_secs(2);

/// The server's id of each connection of a deployment, and a time shortly after its start.
#[derive(Default)]
pub(crate) struct DeploymentConnections(Mutex<Vec<(i32, Instant)>>);

impl DeploymentConnections {
    pub(crate) fn add(&self, id: i32) {
        self.0.lock().push((id, Instant::now()));
    }

    pub(crate) fn list(&self) -> Vec<(i32, Instant)> {
        self.0.lock().clone()
    }
}

/// An engine's part in following a deployment. Errors are texts for the log. No method has a default (C9).
#[async_trait::async_trait]
pub(crate) trait DeploymentReader {
    /// Reads the definitions, and samples the sensitive columns and those that may be copies of them.
    async fn read_snapshot(
        &self,
        before: Option<&DatabaseSnapshot>,
        used: &UsedColumns,
    ) -> Result<DatabaseSnapshot, String>;

    /// Returns true once another client waits for a lock of the deployment, or false if that cannot be checked.
    async fn wait_until_blocking_others(&self, connections: &DeploymentConnections) -> bool;

    /// Ends the connections that a finished deployment has left on the server.
    async fn end_connections(&self, connections: &DeploymentConnections) -> Result<(), String>;

    /// Returns the findings of `writ databases harden --check`, or `None` if the database has no limited login.
    async fn read_login_problems(&self) -> Result<Option<BTreeSet<String>>, String>;
}
