//! Runs a held statement on a connection of its own, counts the rows that it changes, and rolls back.
//!
//! The connection is closed afterwards, so no lock is held while a person decides. A dry run waits only
//! briefly for a lock, so in a deadlock it gives way to real work.

use std::collections::{HashMap, VecDeque};
use std::sync::{Arc, Weak};
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use tokio::sync::OnceCell;
use writ_edge_postgres::gate::approval_support::{
    DryRunRequest, ROW_COUNTS_QUERY, RUN_DEFERRED_CONSTRAINTS_SQL, parse_row_counts,
};
use writ_model::approval::impact::{DryRunResult, RowCounts};
use writ_model::text::format_thousands;
use writ_model::{Catalog, JointDigest, PrincipalId};

use super::dry_run_sample::Sampler;
use super::estimate::{EstimateRequest, parse_explain_row_estimate, set_session_context_sql};
use super::{PostgresReadError, READER_CONNECT_LIMITS, open_internal_connection, run_query};
use crate::engines::postgres::upstream::{QueryError, QueryParameters, UpstreamConnection};
use crate::upstream::ConnectTarget;

/// The `statement_timeout` of a dry run.
const STATEMENT_TIME_MAX: Duration = Duration::from_secs(5);

/// The longest that a dry run may take with all its steps. Code in the database can ignore a timeout.
const TOTAL_TIME_MAX: Duration = Duration::from_secs(12);

/// The most rows that the planner may expect. Rolled-back rows take space until the next VACUUM.
const ROWS_MAX: u32 = 100_000;

/// The longest wait for other dry runs on the same database.
const QUEUE_WAIT_MAX: Duration = Duration::from_secs(6);

/// The time that one principal's dry runs may take in any [`BUDGET_WINDOW`].
const TIME_BUDGET_PER_PRINCIPAL: Duration = Duration::from_secs(20);
const BUDGET_WINDOW: Duration = Duration::from_secs(60);

/// The result of a dry run. Sessions that wait with the same statement share it while one of them keeps
/// it alive, so that they show approvers the same counts and can join one request.
pub(crate) type SharedDryRun = Arc<OnceCell<DryRunResult>>;

/// A statement's digest, and whether the dry run follows its approval.
type DryRunKey = (JointDigest, bool);

/// The principal, the end and the length of each recent dry run.
type RecentDryRuns = VecDeque<(PrincipalId, Instant, Duration)>;

/// The dry runs of one database. They run one at a time.
#[derive(Default)]
pub(crate) struct DryRuns {
    shared: Mutex<HashMap<DryRunKey, Weak<OnceCell<DryRunResult>>>>,
    recent: tokio::sync::Mutex<RecentDryRuns>,
}

impl DryRuns {
    /// Returns the place for a request's result. It may already have one.
    pub(crate) fn shared_result_slot(&self, request: &DryRunRequest) -> SharedDryRun {
        let mut shared = self.shared.lock();
        shared.retain(|_, result| result.strong_count() > 0);
        let known = shared.entry((request.digest, request.is_recheck)).or_default();
        let result = known
            .upgrade()
            .filter(|it| !(request.is_recheck && it.initialized()))
            .unwrap_or_default();
        *known = Arc::downgrade(&result);
        result
    }

    /// Performs a dry run for `principal`: executes a statement that awaits approval, counts the
    /// rows that it changes, and rolls it back. A failure is returned as "not measured", with a
    /// reason.
    ///
    /// `target` has the requester's login. `main_login` only stores the sample.
    pub(crate) async fn run(
        &self,
        target: ConnectTarget<'_>,
        main_login: ConnectTarget<'_>,
        principal: &PrincipalId,
        catalog: &Catalog,
        request: &DryRunRequest,
    ) -> DryRunResult {
        // The lock is held until the end, so that the dry runs of a database run one at a time.
        let Ok(mut recent_runs) = tokio::time::timeout(QUEUE_WAIT_MAX, self.recent.lock()).await
        else {
            return DryRunResult::not_measured("too many dry runs are waiting for this database");
        };

        // Each principal has a time budget within a sliding window. `recent_runs` has the
        // principal, end time and duration of each run.
        recent_runs.retain(|(_, ended, _)| ended.elapsed() < BUDGET_WINDOW);
        let time_used: Duration = recent_runs
            .iter()
            .filter(|(requester, ..)| requester == principal)
            .map(|(.., duration)| *duration)
            .sum();
        if time_used >= TIME_BUDGET_PER_PRINCIPAL {
            return DryRunResult::not_measured(
                "the requester's dry runs have used up their time for this minute",
            );
        }

        // Code in the database can ignore the statement timeout, so the whole run has a limit too.
        let began = Instant::now();
        let dry_run = async {
            let mut upstream =
                open_internal_connection(target, &READER_CONNECT_LIMITS, STATEMENT_TIME_MAX)
                    .await?;
            let mut sampler = Sampler::new(main_login, request);
            let tables =
                measure_impact(&mut upstream, &mut sampler, principal, catalog, request).await;
            // Closing would roll back too, but the locks must be gone before approvers are asked.
            let _ = run_query(&mut upstream, "ROLLBACK").await;
            upstream.close().await;

            Ok(match tables? {
                Ok(tables) => {
                    DryRunResult::Measured { tables, sample: sampler.store().await.map(Box::new) }
                }
                Err(reason) => DryRunResult::not_measured(reason),
            })
        };
        let result = tokio::time::timeout(TOTAL_TIME_MAX, dry_run)
            .await
            .unwrap_or(Err(PostgresReadError::Silent));

        // The time counts against the budget even if the run has failed.
        recent_runs.push_back((principal.clone(), Instant::now(), began.elapsed()));
        result.unwrap_or_else(|error| DryRunResult::not_measured(failure_reason(&error)))
    }
}

/// Describes a failure. The server's message is left out, because it can quote rows.
fn failure_reason(error: &PostgresReadError) -> String {
    let PostgresReadError::Query(QueryError::Server(server_error)) = error else {
        tracing::warn!(%error, "a dry run could not reach the database");
        return "the database did not answer".to_owned();
    };
    match server_error.sqlstate.as_str() {
        "55P03" | "40P01" => "another session holds a lock that the statement needs".to_owned(),
        "57014" => format!("the dry run took longer than {} seconds", STATEMENT_TIME_MAX.as_secs()),
        code if code.starts_with("23") => {
            format!("the dry run violated a constraint (SQLSTATE {code})")
        }
        code => format!("the dry run failed with SQLSTATE {code}"),
    }
}

/// Executes the statement of `request` in a transaction, and counts the rows that it changes in
/// each table, so that approvers can see its impact. The inner error is the reason why the
/// statement should not be run. The caller must roll the transaction back.
async fn measure_impact(
    upstream: &mut UpstreamConnection,
    sampler: &mut Sampler<'_>,
    principal: &PrincipalId,
    catalog: &Catalog,
    request: &DryRunRequest,
) -> Result<Result<RowCounts, String>, PostgresReadError> {
    let DryRunRequest { sql, bind, types, names, settings, plan, .. } = request;

    // An obstacle is a condition that rules out a dry run. Its query returns rows if it applies.
    for obstacle in &plan.obstacles {
        let rows = run_query(upstream, &obstacle.query).await?;
        if !rows.is_empty() {
            return Ok(Err(obstacle.reason.to_owned()));
        }
    }

    // Repeat the client's SET statements. Errors are ignored, because a statement may have failed
    // in the client's session too. An extended query cannot contain a second statement.
    for setting in settings {
        let _ = upstream.query_with_parameters(setting, QueryParameters::default()).await;
    }

    // Begin a transaction with the role and the search path of the client's session.
    let parameters = QueryParameters { types, bind_tail: bind };
    let session = EstimateRequest {
        search_path: &names.search_path,
        role: Some(&names.role),
        principal,
        sql,
        parameters,
    };
    let set_context = set_session_context_sql(session);
    let set_strings =
        format!("SET LOCAL standard_conforming_strings = {}", names.standard_conforming_strings);
    // The transaction must see the row with which the main login permits its sample.
    let begin = "BEGIN ISOLATION LEVEL READ COMMITTED, READ WRITE";
    run_query(upstream, &format!("{begin}; {set_context}; {set_strings}")).await?;

    // Rolled-back rows take space until the next VACUUM, so a large change is not executed.
    let explain = format!("EXPLAIN (FORMAT JSON) {sql}");
    let explained = upstream.query_with_parameters(&explain, parameters).await?;
    let estimated_rows = parse_explain_row_estimate(explained)?;
    if estimated_rows > f64::from(ROWS_MAX) {
        let reason =
            format!("the planner expects more than {} rows", format_thousands(ROWS_MAX.into()));
        return Ok(Err(reason));
    }

    // The impact is the difference between the row counts before and after the statement.
    let Some(before) = read_row_counts(upstream, catalog).await? else {
        let reason = "track_counts is off in the database, or it writes to a foreign table";
        return Ok(Err(reason.to_owned()));
    };

    sampler.start(upstream, estimated_rows).await;

    // EXPLAIN ANALYZE executes the statement, and discards the rows of RETURNING in the server.
    let execute = format!("EXPLAIN (ANALYZE, TIMING OFF) {sql}");
    upstream.query_with_parameters(&execute, parameters).await?;
    // Deferred constraints would run only at a commit, so they are run now.
    run_query(upstream, RUN_DEFERRED_CONSTRAINTS_SQL).await?;

    let after = read_row_counts(upstream, catalog).await?.ok_or(PostgresReadError::Shape)?;
    sampler.take(upstream).await;
    Ok(Ok(after.excess_over(&before)))
}

async fn read_row_counts(
    upstream: &mut UpstreamConnection,
    catalog: &Catalog,
) -> Result<Option<RowCounts>, PostgresReadError> {
    let rows = run_query(upstream, ROW_COUNTS_QUERY).await?;
    let row: Vec<Option<&[u8]>> = rows.iter().flatten().map(Option::as_deref).collect();
    Ok(parse_row_counts(&row, catalog))
}
