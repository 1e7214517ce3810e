//! Keeps the first rows of a dry run in the database, where approvers read them under their own masks (ADR 33).
//!
//! The rollback removes the dry run's images. The edge therefore reads some of them first, and stores them with the main
//! login afterwards. A failure here leaves the dry run's counts as they are.

use std::mem;
use std::time::Duration;

use writ_edge_postgres::gate::approval_support::{DryRunRequest, SamplePlan};
use writ_model::row_images::{ColumnsByTable, Sample, SampleOutcome, SampledTable};
use writ_model::text::format_thousands;
use writ_model::{BindingDigest, JointDigest};

use super::{
    PostgresReadError, READER_CONNECT_LIMITS, expect_single_text_value, open_internal_connection,
    run_query,
};
use crate::engines::postgres::upstream::{QueryError, QueryParameters, UpstreamConnection};
use crate::upstream::ConnectTarget;

/// The most rows that the planner may expect. The capture makes a dry run several times slower.
const ROWS_MAX: u32 = 30_000;
/// The `statement_timeout` of the main login's connection.
const STATEMENT_TIME_MAX: Duration = Duration::from_secs(2);

/// Takes the sample of one dry run. Call [`Self::start`], [`Self::take`] and [`Self::store`] in this order.
pub(super) struct Sampler<'a> {
    main_login: ConnectTarget<'a>,
    digest: JointDigest,
    step: Step<'a>,
}

enum Step<'a> {
    Planned(&'a SamplePlan),
    Capturing { store: UpstreamConnection, id: String, plan: &'a SamplePlan },
    Taken { store: UpstreamConnection, sample: Sample, images: Vec<u8> },
    Ended(Option<SampleOutcome>),
}

impl Step<'_> {
    /// The server's message is left out, because it can quote rows.
    fn failed(error: &PostgresReadError) -> Self {
        let sqlstate = match error {
            PostgresReadError::Query(QueryError::Server(error)) => error.sqlstate.as_str(),
            _ => "none",
        };
        tracing::warn!(sqlstate, "could not take the sample of a dry run");
        Self::Ended(Some(SampleOutcome::skipped("the database failed to take it")))
    }
}

impl<'a> Sampler<'a> {
    pub(super) fn new(main_login: ConnectTarget<'a>, request: &'a DryRunRequest) -> Self {
        let step = match &request.plan.sample {
            Some(plan) if !request.is_recheck => Step::Planned(plan),
            Some(_) | None => Step::Ended(None),
        };
        Self { main_login, digest: request.digest, step }
    }

    /// Turns on the capture in the transaction of `dry_run`.
    pub(super) async fn start(&mut self, dry_run: &mut UpstreamConnection, estimated_rows: f64) {
        let Step::Planned(plan) = self.step else { return };
        if estimated_rows > f64::from(ROWS_MAX) {
            let reason =
                format!("the planner expects more than {} rows", format_thousands(ROWS_MAX.into()));
            self.step = Step::Ended(Some(SampleOutcome::skipped(reason)));
            return;
        }

        self.step = match self.open_sample(dry_run).await {
            Ok((store, id)) => Step::Capturing { store, id, plan },
            Err(error) => Step::failed(&error),
        };
    }

    /// Returns the main login's connection and the ID of the sample.
    async fn open_sample(
        &self,
        dry_run: &mut UpstreamConnection,
    ) -> Result<(UpstreamConnection, String), PostgresReadError> {
        let rows = run_query(dry_run, "SELECT pg_catalog.txid_current()").await?;
        let transaction: i64 =
            expect_single_text_value(rows)?.parse().map_err(|_| PostgresReadError::Shape)?;

        let mut store =
            open_internal_connection(self.main_login, &READER_CONNECT_LIMITS, STATEMENT_TIME_MAX)
                .await?;
        run_query(&mut store, "SET default_transaction_read_only = off").await?;
        let open =
            format!("SELECT writ.open_sample('{}', {transaction})", BindingDigest(self.digest.0));
        let id = expect_single_text_value(run_query(&mut store, &open).await?)?;

        run_query(dry_run, "SET LOCAL writ.images = ''").await?;
        Ok((store, id))
    }

    /// Reads the sample, after the statement and before its rollback.
    pub(super) async fn take(&mut self, dry_run: &mut UpstreamConnection) {
        self.step = match mem::replace(&mut self.step, Step::Ended(None)) {
            Step::Capturing { mut store, id, plan } => {
                match read_sample(dry_run, &mut store, id, plan).await {
                    Ok((sample, _))
                        if sample.tables.is_empty() && sample.undo_obstacle.is_none() =>
                    {
                        Step::Ended(None)
                    }
                    Ok((sample, images)) => Step::Taken { store, sample, images },
                    Err(error) => Step::failed(&error),
                }
            }
            other => other,
        };
    }

    /// Stores the sample. Returns `None` if there is nothing to tell the approvers.
    pub(super) async fn store(self) -> Option<SampleOutcome> {
        let step = match self.step {
            Step::Taken { mut store, sample, images } => {
                let stored = store_images(&mut store, &sample, &images).await;
                store.close().await;
                match stored {
                    Ok(()) => return Some(SampleOutcome::Taken(sample)),
                    Err(error) => Step::failed(&error),
                }
            }
            other => other,
        };

        match step {
            Step::Ended(outcome) => outcome,
            Step::Planned(_) | Step::Capturing { .. } | Step::Taken { .. } => None,
        }
    }
}

/// Returns the description of the sample, and its images as JSON.
async fn read_sample(
    dry_run: &mut UpstreamConnection,
    store: &mut UpstreamConnection,
    id: String,
    plan: &SamplePlan,
) -> Result<(Sample, Vec<u8>), PostgresReadError> {
    // Another connection stores the images, and must read the same characters.
    run_query(dry_run, "SET LOCAL client_encoding = 'UTF8'").await?;
    let row = run_query(dry_run, "SELECT * FROM writ.take_sample()").await?.pop();
    let Some(Ok([Some(images), Some(tables), obstacle])) = row.map(<[_; 3]>::try_from) else {
        return Err(PostgresReadError::Shape);
    };

    let mut tables: Vec<SampledTable> =
        serde_json::from_slice(&tables).map_err(|_| PostgresReadError::Shape)?;
    for table in &mut tables {
        table.assigned_columns = plan.assigned.get(&table.change.name).cloned().unwrap_or_default();
    }

    let undo_obstacle = obstacle.map(|it| String::from_utf8_lossy(&it).into_owned());
    let sources = read_sources(store, plan).await?;
    Ok((Sample { id, tables, sources, undo_obstacle }, images))
}

/// Returns the planned sources of a sample, with the columns that the conditions of its triggers read.
async fn read_sources(
    store: &mut UpstreamConnection,
    plan: &SamplePlan,
) -> Result<ColumnsByTable, PostgresReadError> {
    let mut sources = plan.sources.clone();
    for row in run_query(store, &plan.condition_sources_query).await? {
        let [Some(table), Some(column)] = row.as_slice() else {
            return Err(PostgresReadError::Shape);
        };
        let columns = sources.entry(String::from_utf8_lossy(table).into_owned()).or_default();
        columns.insert(String::from_utf8_lossy(column).into_owned());
    }
    Ok(sources)
}

/// The images are a bind value, so that they appear neither in `pg_stat_activity` nor in the log of a failed statement.
async fn store_images(
    store: &mut UpstreamConnection,
    sample: &Sample,
    images: &[u8],
) -> Result<(), PostgresReadError> {
    let sources = serde_json::to_vec(&sample.sources).map_err(|_| PostgresReadError::Shape)?;

    // No format codes, three values, and no result formats.
    let mut bind_tail = vec![0, 0, 0, 3];
    for value in [images, &sources, sample.id.as_bytes()] {
        let length = u32::try_from(value.len()).map_err(|_| PostgresReadError::Shape)?;
        bind_tail.extend(length.to_be_bytes());
        bind_tail.extend(value);
    }
    bind_tail.extend([0, 0]);

    let parameters = QueryParameters { types: &[], bind_tail: &bind_tail };
    let sql = "UPDATE writ.samples SET images = $1, sources = $2 WHERE id = $3";
    store.query_with_parameters(sql, parameters).await?;
    Ok(())
}
