//! Reads a database before and after a deployment, and reports the difference.
//!
//! The earlier state is kept in a file until it is reported, so that an edge that restarts still reports.

use std::collections::HashMap;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::OnceCell;
use tonic::Code;
use writ_decision::flows::ColumnBaseline;
use writ_enforcement::deployment::{DatabaseSnapshot, UsedColumns};
use writ_model::approval::deployment::DeploymentReport;
use writ_model::config::PrincipalLookup;
use writ_model::{Delegation, DelegationId};
use writ_node::Backoff;
use writ_node::atomic_file::{self, FileAccess};
use writ_proto::v1;

use super::{ApprovalClient, RETRY_BACKOFF, call_with_timeout};
use crate::database::deployment::DeploymentConnections;
use crate::database::registry::DatabaseRegistry;
use crate::database::registry::served::{ServedDatabase, refresh_database};

const POLL_INTERVAL: Duration = Duration::from_millis(250);
/// The longest wait until new tables are classified.
const CLASSIFICATION_WAIT_MAX: Duration = Duration::from_secs(60);
/// The number of attempts to read the database after a deployment.
const ATTEMPTS_MAX: usize = 10;
/// The delays between attempts to send a report that the control plane has refused.
const REFUSAL_BACKOFF: Backoff = Backoff::new(Duration::from_secs(60), Duration::from_secs(86_400));

/// The running deployments that have had a session at this edge.
pub(super) struct FollowedDeployments {
    pub(super) running: Mutex<HashMap<DelegationId, Arc<FollowedDeployment>>>,
    /// The directory with one file for each deployment that is not reported yet.
    pub(super) directory: PathBuf,
}

type StoredDeployment = (Delegation, DatabaseSnapshot, UsedColumns);

impl FollowedDeployments {
    fn state_path(&self, id: &DelegationId) -> PathBuf {
        self.directory.join(format!("{id}.json"))
    }

    async fn save_deployment(
        &self,
        deployment: &Delegation,
        before: &DatabaseSnapshot,
        used: &UsedColumns,
    ) -> std::io::Result<()> {
        let path = self.state_path(&deployment.id);
        let bytes = serde_json::to_vec(&(deployment, before, used))?;
        std::fs::create_dir_all(&self.directory)?;
        tokio::task::spawn_blocking(move || atomic_file::write(&path, &bytes, FileAccess::Private))
            .await?
    }
}

fn load_deployment(path: PathBuf) -> Option<StoredDeployment> {
    serde_json::from_slice(&std::fs::read(path).ok()?).ok()
}

/// The state that a deployment's sessions at this edge share.
pub(crate) struct FollowedDeployment {
    database: Arc<dyn ServedDatabase>,
    /// The columns from before the deployment, once the database's earlier state is read.
    baseline_columns: OnceCell<Arc<ColumnBaseline>>,
    pub(crate) connections: DeploymentConnections,
    pub(crate) used_columns: Arc<UsedColumns>,
}

impl FollowedDeployment {
    /// Returns the columns from before the deployment.
    pub(crate) fn baseline_columns(&self) -> Option<Arc<ColumnBaseline>> {
        self.baseline_columns.get().cloned()
    }
}

impl ApprovalClient {
    /// Returns the state that all sessions of a deployment share at this edge.
    ///
    /// A deployment is a temporary grant of access, whose changes to the database are reported to
    /// the control plane when it ends. Its first session therefore takes a snapshot of the database
    /// as a baseline, and starts the task that later reports the differences.
    pub(crate) async fn start_tracking_deployment(
        &self,
        deployment: &Delegation,
        served: &Arc<dyn ServedDatabase>,
        databases: &Arc<DatabaseRegistry>,
    ) -> Result<Arc<FollowedDeployment>, String> {
        // `saved_baseline` is the snapshot that was saved to disk before a restart, if any.
        let (followed, saved_baseline) = self.find_or_register_deployment(&deployment.id, served);

        // `get_or_try_init` below runs this until it has succeeded once for the deployment.
        // Concurrent sessions wait for it.
        let save_baseline_and_start_reporter = || async {
            let baseline = match saved_baseline {
                Some(baseline) => baseline,
                None => served.read_snapshot(None, &followed.used_columns).await?,
            };
            self.deployments
                .save_deployment(deployment, &baseline, &followed.used_columns)
                .await
                .map_err(|error| error.to_string())?;

            let columns = Arc::clone(&baseline.columns);
            let reporting = self.clone().report_when_deployment_ends(
                deployment.clone(),
                baseline,
                Arc::clone(&followed),
                Arc::clone(databases),
            );
            self.runtime.spawn(reporting);
            Ok::<_, String>(columns)
        };

        followed.baseline_columns.get_or_try_init(save_baseline_and_start_reporter).await?;
        Ok(followed)
    }

    /// Returns the shared state of a deployment, and creates it if there is none yet. A new state
    /// comes with the baseline that an earlier process has saved to disk, if there is one.
    fn find_or_register_deployment(
        &self,
        id: &DelegationId,
        served: &Arc<dyn ServedDatabase>,
    ) -> (Arc<FollowedDeployment>, Option<DatabaseSnapshot>) {
        let mut running = self.deployments.running.lock();
        if let Some(followed) = running.get(id) {
            return (Arc::clone(followed), None);
        }

        let (saved_baseline, used_columns) = match load_deployment(self.deployments.state_path(id))
        {
            Some((_, baseline, used_columns)) => (Some(baseline), used_columns),
            None => (None, UsedColumns::default()),
        };
        let followed = Arc::new(FollowedDeployment {
            database: Arc::clone(served),
            baseline_columns: OnceCell::new(),
            connections: DeploymentConnections::default(),
            used_columns: Arc::new(used_columns),
        });
        running.insert(id.clone(), Arc::clone(&followed));
        (followed, saved_baseline)
    }

    /// Follows the deployments that an earlier process has not reported, each once its database is served.
    pub(crate) async fn resume_unreported_deployments(self, databases: Arc<DatabaseRegistry>) {
        let files = std::fs::read_dir(&self.deployments.directory).into_iter().flatten().flatten();
        let mut waiting: Vec<Delegation> =
            files.filter_map(|it| Some(load_deployment(it.path())?.0)).collect();

        while !waiting.is_empty() {
            for deployment in std::mem::take(&mut waiting) {
                let served =
                    deployment.deployment.as_ref().and_then(|it| databases.get(&it.database));
                match served.filter(|it| it.is_ready()) {
                    // After a takeover, the earlier process may have reported it.
                    _ if !self.deployments.state_path(&deployment.id).exists() => {}
                    Some(it)
                        if self
                            .start_tracking_deployment(&deployment, &it, &databases)
                            .await
                            .is_ok() => {}
                    _ => waiting.push(deployment),
                }
            }

            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }

    /// Returns a reason once the deployment `id` blocks another client. Never returns for any other id.
    pub(super) async fn wait_until_deployment_blocks(&self, id: String) -> &'static str {
        let followed = id
            .parse::<DelegationId>()
            .ok()
            .and_then(|id| self.deployments.running.lock().get(&id).cloned());
        match followed {
            Some(it) if it.database.wait_until_blocking_others(&it.connections).await => {
                "its transaction was blocking other sessions"
            }
            _ => std::future::pending().await,
        }
    }

    /// Waits for a deployment (a temporary grant of access) to end, and then reports to the control
    /// plane how the database differs from `before`, the snapshot from its start.
    async fn report_when_deployment_ends(
        self,
        deployment: Delegation,
        before: DatabaseSnapshot,
        followed: Arc<FollowedDeployment>,
        databases: Arc<DatabaseRegistry>,
    ) {
        let id = deployment.id.as_str();
        self.wait_for_deployment_end(&deployment, &before, &followed.used_columns, &databases)
            .await;
        self.deployments.running.lock().remove(&deployment.id);

        // The report reads the database again, which may take several attempts.
        let mut backoff = RETRY_BACKOFF;
        for _ in 0..ATTEMPTS_MAX {
            let Some(target) = &deployment.deployment else { return };
            let Some(served) = databases.get(&target.database) else { return };
            match build_report(&*served, &before, &followed).await {
                Ok(report) => {
                    for part in report.split() {
                        self.send_report(id, &part).await;
                    }
                    // The state file exists so that a restarted edge still reports. If it cannot be
                    // removed, the report is merely sent again, so the error is ignored.
                    let _ = std::fs::remove_file(self.deployments.state_path(&deployment.id));
                    return;
                }
                Err(reason) => {
                    tracing::warn!(deployment = id, %reason, "could not read the database after a deployment")
                }
            }
            backoff.wait().await;
        }
    }

    /// Waits until a deployment expires or is revoked. Meanwhile, saves the columns that it has
    /// newly used, in case this process restarts.
    async fn wait_for_deployment_end(
        &self,
        deployment: &Delegation,
        before: &DatabaseSnapshot,
        used_columns: &UsedColumns,
        databases: &DatabaseRegistry,
    ) {
        let id = deployment.id.as_str();
        let mut saved_use_count = 0;
        loop {
            tokio::time::sleep(POLL_INTERVAL).await;
            let has_ended = (self.clock)() >= deployment.expires_at
                || databases.config().is_some_and(|config| config.is_revoked(id));

            let use_count = used_columns.use_count();
            if use_count > saved_use_count
                && self.deployments.save_deployment(deployment, before, used_columns).await.is_ok()
            {
                saved_use_count = use_count;
            }
            if has_ended {
                return;
            }
        }
    }

    /// Sends the report of the deployment `id`, and retries until the control plane accepts it.
    ///
    /// The report lists the columns into which the deployment copied sensitive data. Those stay
    /// unmasked until it is accepted, so even a refused report is sent again.
    async fn send_report(&self, id: &str, report: &DeploymentReport) {
        let report_json = serde_json::to_string(report).unwrap_or_default();
        let request = v1::ReportDeploymentRequest { id: id.to_owned(), report_json };
        let mut outage_backoff = RETRY_BACKOFF;
        let mut refusal_backoff = REFUSAL_BACKOFF;

        loop {
            let Ok(mut client) = self.client() else {
                outage_backoff.wait().await;
                continue;
            };
            let answer = call_with_timeout(client.report_deployment(request.clone())).await;
            let Err(status) = answer else { return };

            // An outage is retried soon. A refusal is logged, and retried after a longer delay.
            let is_outage = matches!(
                status.code(),
                Code::Unavailable | Code::DeadlineExceeded | Code::Unknown | Code::Cancelled
            );
            if is_outage {
                outage_backoff.wait().await;
                continue;
            }

            tracing::error!(
                deployment = id,
                reason = status.message(),
                "the control plane refused a deployment's report; the edge keeps it and will send it again"
            );
            refusal_backoff.wait().await;
        }
    }
}

async fn build_report(
    served: &dyn ServedDatabase,
    before: &DatabaseSnapshot,
    followed: &FollowedDeployment,
) -> Result<DeploymentReport, String> {
    served.end_connections(&followed.connections).await?;

    refresh_database(served).await;
    let mut view = served.catalog_watcher().subscribe_to_catalog_view();
    let classified =
        async { view.wait_for(|it| it.as_ref().is_some_and(|it| it.is_classified)).await.is_ok() };
    // A column stays masked until it is classified, so the report need not wait longer.
    let _ = tokio::time::timeout(CLASSIFICATION_WAIT_MAX, classified).await;

    let after = served.read_snapshot(Some(before), &followed.used_columns).await?;
    let problems = served.read_login_problems().await?;
    Ok(after.report_changes(before, problems))
}
