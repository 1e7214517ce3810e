//! Samples a database's tables in the background, on a separate connection. New or locked tables
//! therefore never delay the catalog.

use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::watch;
use tokio::task::JoinHandle;
use tokio::time::{Instant, MissedTickBehavior};
use writ_decision::kept_tags::ColumnEvidence;
use writ_model::Catalog;
use writ_model::config::{ColumnClassification, Database};
use writ_model::lineage::SourceColumn;

use super::ColumnClassifierFn;
use super::sample::{DatabaseFindings, SampleConnection, sample_due_tables};
use crate::upstream::{ConnectTarget, CredentialSources};

/// The interval at which empty tables are sampled again.
const EMPTY_TABLE_RESAMPLE_INTERVAL: Duration = Duration::from_secs(60);
/// The interval at which the server's statistics are checked for tables that have grown.
const GROWTH_CHECK_INTERVAL: Duration = Duration::from_secs(1);

type SampledCatalog = Option<Arc<Catalog>>;

/// A handle to the sampling task and its findings. Dropping it aborts the task.
#[derive(Debug)]
pub(crate) struct TableSamplerHandle {
    findings: Arc<Mutex<DatabaseFindings>>,
    catalogs: watch::Sender<SampledCatalog>,
    /// The latest catalog whose tables have all been sampled. Also signalled whenever tables that
    /// have grown are sampled again.
    done: watch::Receiver<SampledCatalog>,
    task: JoinHandle<()>,
}

impl Drop for TableSamplerHandle {
    fn drop(&mut self) {
        self.task.abort();
    }
}

impl TableSamplerHandle {
    pub(crate) fn start<C: SampleConnection>(
        database: Database,
        credentials: Arc<CredentialSources>,
        classifier: ColumnClassifierFn,
    ) -> Self {
        let findings: Arc<Mutex<DatabaseFindings>> = Arc::default();
        let (catalogs, wanted) = watch::channel(None);
        let (tell, done) = watch::channel(None);
        let examiner = TableSamplerTask::<C> {
            database,
            credentials,
            classifier,
            connection: None,
            findings: Arc::clone(&findings),
            catalogs: wanted,
            done: tell,
            empty_sampled_at: Instant::now(),
        };
        Self { findings, catalogs, done, task: tokio::spawn(examiner.run()) }
    }

    /// Starts sampling the tables of a new catalog, and waits up to `wait` for it to finish.
    /// Sampling continues after the timeout.
    pub(super) async fn sample_catalog(&mut self, catalog: &Arc<Catalog>, wait: Duration) {
        self.catalogs.send_replace(Some(Arc::clone(catalog)));
        let is_it =
            |done: &SampledCatalog| done.as_ref().is_some_and(|done| Arc::ptr_eq(done, catalog));
        // Tables that have not been sampled by then stay unclassified.
        let _ = tokio::time::timeout(wait, self.done.wait_for(is_it)).await;
    }

    /// Closes the connection. The next catalog opens it again.
    pub(super) fn disconnect(&self) {
        self.catalogs.send_replace(None);
    }

    /// Returns true if a catalog has been sampled since the task last disconnected.
    pub(super) fn has_sampled_catalog(&self) -> bool {
        self.done.borrow().is_some()
    }

    /// Waits until there are new findings. Never returns if the task has ended.
    pub(super) async fn wait_for_findings(&mut self) {
        if self.done.changed().await.is_err() {
            std::future::pending().await
        }
    }

    /// Returns a counter that increases whenever the findings may have changed.
    pub(super) fn revision(&self) -> u64 {
        self.findings.lock().revision()
    }

    /// Returns what the latest sample has shown of a column of `catalog`.
    pub(super) fn evidence(
        &self,
        catalog: &Catalog,
        column: SourceColumn,
    ) -> Option<ColumnEvidence> {
        self.findings.lock().evidence(catalog, column)
    }

    /// Returns the findings for a catalog's tables, and whether all of them have been sampled.
    pub(super) fn findings_for(&self, catalog: &Catalog) -> (Vec<ColumnClassification>, bool) {
        self.findings.lock().findings_for_catalog(catalog)
    }
}

/// The background task that samples tables.
struct TableSamplerTask<C> {
    database: Database,
    credentials: Arc<CredentialSources>,
    classifier: ColumnClassifierFn,
    connection: Option<C>,
    findings: Arc<Mutex<DatabaseFindings>>,
    catalogs: watch::Receiver<SampledCatalog>,
    done: watch::Sender<SampledCatalog>,
    empty_sampled_at: Instant,
}

impl<C: SampleConnection> TableSamplerTask<C> {
    /// Samples the tables of the latest catalog, at regular intervals and whenever the catalog
    /// changes. Ends when the task's handle is dropped.
    async fn run(mut self) {
        let mut ticks = tokio::time::interval(GROWTH_CHECK_INTERVAL);
        ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
        let mut was_failing = false;

        loop {
            let is_tick = tokio::select! {
                _ = ticks.tick() => true,
                changed = self.catalogs.changed() => match changed {
                    Ok(()) => false,
                    Err(_) => return,
                },
            };

            // The owner publishes `None` to make this task disconnect from the database.
            let wanted_catalog = self.catalogs.borrow_and_update().clone();
            let Some(catalog) = wanted_catalog else {
                self.close_connection().await;
                continue;
            };

            // Tables are checked for growth at each tick, and in the first round after connecting.
            // `done` has the last catalog that was fully sampled, and is `None` until that round
            // ends.
            let checks_growth = is_tick || self.done.borrow().is_none();
            let round = self.run_round_with_reconnect(&catalog, checks_growth).await;

            // Only the first of several consecutive failures is logged.
            if let Err(error) = &round
                && !was_failing
            {
                let database = self.database.name.as_str();
                tracing::warn!(database, %error, "could not sample tables; new columns stay unclassified");
            }
            was_failing = round.is_err();
        }
    }

    /// Closes the connection, and forgets which catalog was sampled.
    async fn close_connection(&mut self) {
        self.done.send_if_modified(|done| done.take().is_some());
        if let Some(upstream) = self.connection.take() {
            self.findings.lock().schedule_empty_table_resampling();
            upstream.close().await;
        }
    }

    /// Runs a sampling round. A connection may have been lost while idle, so a round that fails on
    /// an existing connection is repeated once on a new one.
    async fn run_round_with_reconnect(
        &mut self,
        catalog: &Arc<Catalog>,
        checks_growth: bool,
    ) -> Result<(), C::Error> {
        let was_open = self.connection.is_some();
        let round = self.run_sampling_round(catalog, checks_growth).await;
        if round.is_err() && was_open {
            return self.run_sampling_round(catalog, checks_growth).await;
        }
        round
    }

    /// Samples the tables of `catalog` that are due, to find their sensitive columns, and then
    /// publishes the catalog in `self.done` as fully sampled.
    ///
    /// If `checks_growth` is true, tables that have grown since their last sample become due too.
    async fn run_sampling_round(
        &mut self,
        catalog: &Arc<Catalog>,
        checks_growth: bool,
    ) -> Result<(), C::Error> {
        let mut upstream = match self.connection.take() {
            Some(upstream) => upstream,
            None => {
                let target = ConnectTarget::new(&self.database, &self.credentials);
                C::open(target).await?
            }
        };

        // The revision increases whenever the findings change, which is checked at the end.
        let revision_before = self.findings.lock().revision();
        if checks_growth {
            let counts = upstream.row_counts(catalog).await?;
            // `done` is empty if no round has finished since the task was last disconnected.
            let was_away = self.done.borrow().is_none();
            self.findings.lock().schedule_grown_table_resampling(&counts, catalog, was_away);
        }

        // A table that was empty showed nothing about its columns, so it is retried regularly.
        if self.empty_sampled_at.elapsed() >= EMPTY_TABLE_RESAMPLE_INTERVAL {
            self.empty_sampled_at = Instant::now();
            self.findings.lock().schedule_empty_table_resampling();
        }

        let catalogs = &self.catalogs;
        let is_outdated = || catalogs.has_changed().unwrap_or(true);
        sample_due_tables(&self.findings, &mut upstream, catalog, &self.classifier, is_outdated)
            .await?;
        // Reuse the connection only after success: an error leaves it in an unknown state.
        self.connection = Some(upstream);

        // Unless a newer catalog has interrupted the round, mark this one as sampled. Waiters are
        // woken only if the catalog or the findings have changed.
        let is_superseded = self.catalogs.has_changed().unwrap_or(true);
        if !is_superseded {
            let revision = self.findings.lock().revision();
            self.done.send_if_modified(|done| {
                let is_new_catalog =
                    !done.as_ref().is_some_and(|previous| Arc::ptr_eq(previous, catalog));
                *done = Some(Arc::clone(catalog));
                is_new_catalog || revision != revision_before
            });
        }
        Ok(())
    }
}
