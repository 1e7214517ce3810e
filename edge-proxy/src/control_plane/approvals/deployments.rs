//! Reads a database before and after a deployment, and reports the difference.
//!
//! The earlier state is kept in a file until it is reported, so that an edge that restarts still reports.

use std::collections::HashMap;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use tokio::sync::OnceCell;
use tonic::Code;
use writ_edge_mysql::MysqlStateSource;
use writ_edge_postgres::deployment_report::{
    DatabaseSnapshot, OBJECTS_QUERY, role_hardening_problems, sample_query,
};
use writ_edge_postgres::policy_gate::DatabaseStateSource;
use writ_edge_postgres::used_columns::UsedColumns;
use writ_model::approval::deployment::DeploymentReport;
use writ_model::config::{DatabaseEngine, PrincipalLookup};
use writ_model::{Delegation, DelegationId};
use writ_node::Backoff;
use writ_node::atomic_file::{self, FileAccess};
use writ_proto::v1;

use super::mysql_deployments;
use super::{ApprovalClient, RETRY_BACKOFF, call_with_timeout};
use crate::database::APPLICATION_NAME;
use crate::database::registry::{DatabaseHandle, DatabaseRegistry};
use crate::database::session_connection::connect;
use crate::upstream::UpstreamConnection;

const POLL_INTERVAL: Duration = Duration::from_millis(250);
/// The time in which a cancelled statement must answer before its backend is terminated.
pub(crate) const OUTCOME_WAIT_MAX: Duration = Duration::from_secs(2);
/// The longest wait until new tables are classified.
const CLASSIFICATION_WAIT_MAX: Duration = Duration::from_secs(60);
/// The number of checks during which the edge may still be granting on new tables.
const GRANT_CHECKS_MAX: usize = 20;
/// The number of attempts to read the database after a deployment.
const ATTEMPTS_MAX: usize = 10;
/// The delays between attempts to send a report that the control plane has refused.
const REFUSAL_BACKOFF: Backoff = Backoff::new(Duration::from_secs(60), Duration::from_secs(86_400));
/// The settings of the connection. A locked table is skipped.
const CONNECTION_SETTINGS: [(&str, &str); 6] = [
    ("application_name", APPLICATION_NAME),
    ("search_path", "pg_catalog"),
    ("client_encoding", "UTF8"),
    ("default_transaction_read_only", "on"),
    ("lock_timeout", "2s"),
    ("statement_timeout", "60s"),
];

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
    database: Arc<DatabaseHandle>,
    /// Set once the database's earlier state is read.
    baseline_read: OnceCell<()>,
    /// The process id of each session's backend, and a time shortly after its start.
    backends: Mutex<Vec<(i32, Instant)>>,
    pub(crate) used_columns: Arc<UsedColumns>,
}

impl FollowedDeployment {
    pub(crate) fn add_backend_pid(&self, process_id: i32) {
        self.backends.lock().push((process_id, Instant::now()));
    }

    /// Returns a query for the process ids of the deployment's backends. A later backend may reuse an id.
    fn backend_pids_query(&self) -> String {
        let rows: String = self
            .backends
            .lock()
            .iter()
            .map(|(id, at)| format!(", ({id}, {})", at.elapsed().as_secs()))
            .collect();
        format!(
            "SELECT pid FROM pg_stat_activity JOIN (VALUES (0, 0){rows}) AS own (pid, age) USING (pid) \
             WHERE usename = session_user AND extract(epoch FROM now() - backend_start) BETWEEN age AND age + 120"
        )
    }

    /// Terminates the backends that are left, and waits until they are gone. Code can ignore a cancel request.
    async fn terminate_backends(&self, served: &DatabaseHandle) -> Result<(), String> {
        let mut connection = open_connection(served).await?;
        let started = Instant::now();
        loop {
            let action = if started.elapsed() < OUTCOME_WAIT_MAX {
                "pid"
            } else {
                "pg_terminate_backend(pid)"
            };
            let query = format!("SELECT {action} FROM ({}) AS own", self.backend_pids_query());
            if connection.query(&query).await.map_err(|error| error.to_string())?.is_empty() {
                connection.close().await;
                return Ok(());
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }

    /// Returns once another client waits for a lock of the deployment, or `None` if that cannot be checked.
    async fn wait_until_blocking_others(&self) -> Option<()> {
        self.database.database().engine.properties().has_lock_watch.then_some(())?;
        let mut connection = open_connection(&self.database).await.ok()?;
        loop {
            let query = format!(
                "SELECT pid FROM pg_locks JOIN pg_stat_activity USING (pid) WHERE NOT granted AND locktype <> 'advisory' \
                 AND application_name <> '{APPLICATION_NAME}' AND pg_blocking_pids(pid) && ARRAY({})",
                self.backend_pids_query()
            );
            if !connection.query(&query).await.ok()?.is_empty() {
                connection.close().await;
                return Some(());
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }
}

async fn open_connection(served: &DatabaseHandle) -> Result<UpstreamConnection, String> {
    let settings = CONNECTION_SETTINGS.map(|(name, value)| (name.to_owned(), value.to_owned()));
    Ok(Box::pin(connect(served, &settings)).await.map_err(|refusal| refusal.reason)?.0)
}

impl ApprovalClient {
    /// Reads the database if this is the deployment's first session here, and reports the changes after its end.
    pub(crate) async fn start_tracking_deployment(
        &self,
        deployment: &Delegation,
        served: &Arc<DatabaseHandle>,
        databases: &Arc<DatabaseRegistry>,
    ) -> Result<Arc<FollowedDeployment>, String> {
        let mut stored = None;
        let new = || {
            let (before, used) = load_deployment(self.deployments.state_path(&deployment.id))
                .map(|it| (it.1, it.2))
                .unzip();
            stored = before;
            Arc::new(FollowedDeployment {
                database: Arc::clone(served),
                baseline_read: OnceCell::new(),
                backends: Mutex::default(),
                used_columns: Arc::new(used.unwrap_or_default()),
            })
        };
        let followed = Arc::clone(
            self.deployments.running.lock().entry(deployment.id.clone()).or_insert_with(new),
        );

        let begin = || async {
            let before = match stored {
                Some(before) => before,
                None => {
                    Box::pin(read_definitions_and_samples(served, None, &followed.used_columns))
                        .await?
                }
            };
            self.deployments
                .save_deployment(deployment, &before, &followed.used_columns)
                .await
                .map_err(|error| error.to_string())?;
            self.runtime.spawn(self.clone().report_when_deployment_ends(
                deployment.clone(),
                before,
                Arc::clone(&followed),
                Arc::clone(databases),
            ));
            Ok::<(), String>(())
        };

        followed.baseline_read.get_or_try_init(begin).await?;
        Ok(followed)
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
                match served.filter(|it| {
                    it.state().is_some() || MysqlStateSource::latest_state(&**it).is_some()
                }) {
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
            Some(it) if it.wait_until_blocking_others().await.is_some() => {
                "its transaction was blocking other sessions"
            }
            _ => std::future::pending().await,
        }
    }

    async fn report_when_deployment_ends(
        self,
        deployment: Delegation,
        before: DatabaseSnapshot,
        followed: Arc<FollowedDeployment>,
        databases: Arc<DatabaseRegistry>,
    ) {
        let id = deployment.id.as_str();
        let mut stored_uses = 0;
        let mut is_running = true;
        while is_running {
            tokio::time::sleep(POLL_INTERVAL).await;
            is_running = (self.clock)() < deployment.expires_at
                && !databases.config().is_some_and(|it| it.is_revoked(id));

            let uses = followed.used_columns.use_count();
            if uses > stored_uses
                && self
                    .deployments
                    .save_deployment(&deployment, &before, &followed.used_columns)
                    .await
                    .is_ok()
            {
                stored_uses = uses;
            }
        }

        self.deployments.running.lock().remove(&deployment.id);
        let mut backoff = RETRY_BACKOFF;
        for _ in 0..ATTEMPTS_MAX {
            let Some(served) =
                deployment.deployment.as_ref().and_then(|it| databases.get(&it.database))
            else {
                return;
            };
            match build_report(&served, &before, &followed).await {
                Ok(report) => {
                    for part in report.split() {
                        self.send_report(id, &part).await;
                    }
                    // A file that stays only causes another report.
                    return drop(std::fs::remove_file(self.deployments.state_path(&deployment.id)));
                }
                Err(reason) => {
                    tracing::warn!(deployment = id, %reason, "could not read the database after a deployment")
                }
            }
            backoff.wait().await;
        }
    }

    /// Returns once the control plane has accepted the report. A refused report is sent again,
    /// because its copies stay unmasked until then.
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
            let Err(status) = call_with_timeout(client.report_deployment(request.clone())).await
            else {
                return;
            };

            if matches!(
                status.code(),
                Code::Unavailable | Code::DeadlineExceeded | Code::Unknown | Code::Cancelled
            ) {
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
    served: &DatabaseHandle,
    before: &DatabaseSnapshot,
    followed: &FollowedDeployment,
) -> Result<DeploymentReport, String> {
    if served.database().engine == DatabaseEngine::Mysql {
        let after =
            read_definitions_and_samples(served, Some(before), &followed.used_columns).await?;
        let problems = mysql_deployments::read_account_problems(served).await?;
        return Ok(after.report_changes(before, &followed.used_columns, problems));
    }

    followed.terminate_backends(served).await?;
    let after = read_definitions_and_samples(served, Some(before), &followed.used_columns).await?;

    let problems = || served.state().and_then(|state| role_hardening_problems(&state));
    for _ in 0..GRANT_CHECKS_MAX {
        if problems().is_none_or(|it| it.is_empty()) {
            break;
        }
        tokio::time::sleep(POLL_INTERVAL).await;
        served.refresh().await;
    }

    Ok(after.report_changes(before, &followed.used_columns, problems()))
}

/// Reads the definitions, and samples the sensitive columns and those that may be copies of them.
async fn read_definitions_and_samples(
    served: &DatabaseHandle,
    before: Option<&DatabaseSnapshot>,
    used: &UsedColumns,
) -> Result<DatabaseSnapshot, String> {
    if before.is_some() {
        served.refresh().await;
        let mut view = served.catalog_watcher().subscribe_to_catalog_view();
        let classified = async {
            view.wait_for(|it| it.as_ref().is_some_and(|it| it.is_classified)).await.is_ok()
        };
        // A column stays masked until it is classified, so the report need not wait longer.
        let _ = tokio::time::timeout(CLASSIFICATION_WAIT_MAX, classified).await;
    }

    if served.database().engine == DatabaseEngine::Mysql {
        return mysql_deployments::read_definitions_and_samples(served, before).await;
    }

    let state = served
        .refresh()
        .await
        .then(|| served.state())
        .flatten()
        .ok_or("its catalog is not available")?;

    let mut connection = open_connection(served).await?;
    let rows = connection.query(OBJECTS_QUERY).await.map_err(|error| error.to_string())?;
    let mut snapshot = DatabaseSnapshot::new(&state, &rows);
    for columns in snapshot.columns_to_sample(before, used) {
        // The main login may be unable to read a table, and then so is the deployment.
        if let Ok(rows) = connection.query(&sample_query(&columns)).await {
            snapshot.add_samples(&columns, &rows);
        }
    }

    for (columns, query) in snapshot.copy_source_search_queries(used) {
        if let Ok(rows) = connection.query(&query).await {
            snapshot.add_samples(&columns, &rows);
        }
    }

    connection.close().await;
    Ok(snapshot)
}
