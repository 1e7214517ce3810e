//! The detections' connections to the lake, and what they know about its newest records.

use std::collections::BTreeMap;
use std::ops::RangeInclusive;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::Semaphore;
use tokio::time::Instant;
use writ_lake_client::detections::RunError;
use writ_lake_client::{LakeConnection, LakeError, LakeReader, columns};
use writ_model::DurationMs;
use writ_model::detection::{DetectionRule, Finding};

use crate::lake_login::{LAKE_TIMEOUT, LakeLogin, timed_out};

/// The age at which a connection is replaced. A query that starts then still ends before the token does.
const CONNECTION_AGE_MAX: Duration = Duration::from_secs(30 * 60);
/// The age up to which rules share one answer about the newest records.
const POSITION_AGE_MAX: Duration = Duration::from_millis(900);
/// The timeout of a search for the start of a rule's history. A new leader's first one reads the times of all older records.
const HISTORY_SEARCH_TIMEOUT: Duration = Duration::from_secs(60);
/// The number of built-in rules that run at once.
const CONCURRENT_BUILT_IN_RULES_MAX: usize = 2;

/// The rules that wait for each other. One slow rule delays only those of its own queue.
#[derive(Debug, Clone, Copy)]
pub(super) enum RuleQueue {
    BuiltIn,
    Added,
    /// The rules whose last run failed.
    Failing,
}

/// The records that the lake has.
#[derive(Debug, Clone, Default)]
pub(super) struct LakePosition {
    /// The lake index after the newest record.
    pub(super) end: u64,
    /// The lake index from which the kinds of the records are known.
    kinds_known_from: u64,
    /// The lake index of the newest record of each kind.
    newest: BTreeMap<String, u64>,
}

impl LakePosition {
    /// Returns false if no record from index `first` on has one of `kinds`. No kinds stand for all.
    pub(super) fn may_have_records(&self, kinds: &[String], first: u64) -> bool {
        let is_new = |kind| self.newest.get(kind).is_some_and(|index| *index >= first);
        kinds.is_empty() || first < self.kinds_known_from || kinds.iter().any(is_new)
    }
}

/// The latest attempt to learn the position.
#[derive(Default)]
struct PositionCache {
    position: Option<LakePosition>,
    attempt: Option<(Instant, Result<(), LakeError>)>,
}

/// A run of failed attempts to reach the lake.
struct Outage {
    error: String,
    attempts: u32,
    is_reported: bool,
}

/// The lake, as the principal of the detections reads it.
pub(crate) struct LakeAccess {
    login: LakeLogin,
    idle: Mutex<Vec<(Instant, LakeConnection)>>,
    /// The places of each [`RuleQueue`].
    places: [Semaphore; 3],
    position: tokio::sync::Mutex<PositionCache>,
    outage: Mutex<Option<Outage>>,
}

impl LakeAccess {
    pub(crate) fn new(login: LakeLogin) -> Self {
        let places = [CONCURRENT_BUILT_IN_RULES_MAX, 1, 1].map(Semaphore::new);
        Self {
            login,
            idle: Default::default(),
            places,
            position: Default::default(),
            outage: Default::default(),
        }
    }

    /// Closes the connections, and forgets what another leader will find out again.
    pub(super) async fn reset(&self) {
        *self.position.lock().await = PositionCache::default();
        self.idle.lock().clear();
        self.outage.lock().take();
    }

    /// Returns the reason why the lake cannot be queried now, if it cannot.
    pub(super) fn problem(&self) -> Option<String> {
        self.outage.lock().as_ref().map(|it| format!("the lake cannot be queried: {}", it.error))
    }

    /// Returns true once for each outage, when it has lasted for this many attempts.
    pub(super) fn take_outage_to_report(&self, attempts: u32) -> bool {
        let mut outage = self.outage.lock();
        let long = outage.as_mut().filter(|it| it.attempts >= attempts);
        long.is_some_and(|it| !std::mem::replace(&mut it.is_reported, true))
    }

    /// Returns the position as of the last answer, without asking the lake.
    pub(super) async fn known_end(&self) -> Option<u64> {
        self.position.lock().await.position.as_ref().map(|it| it.end)
    }

    /// Returns the current position.
    pub(super) async fn position(&self) -> Result<LakePosition, LakeError> {
        let mut cache = self.position.lock().await;
        if cache.attempt.as_ref().is_none_or(|(at, _)| at.elapsed() > POSITION_AGE_MAX) {
            let known = cache.position.clone();
            let reply =
                self.with_connection(LAKE_TIMEOUT, async |it| read_position(it, known).await);
            let result = reply.await.and_then(|it| it.ok_or_else(timed_out));
            let result = result.map(|it| cache.position = Some(it));
            let mut outage = self.outage.lock();
            let (attempts, is_reported) =
                outage.take().map_or((0, false), |it| (it.attempts, it.is_reported));
            *outage = result.clone().err().map(|LakeError(error)| Outage {
                error,
                attempts: attempts.saturating_add(1),
                is_reported,
            });
            cache.attempt = Some((Instant::now(), result));
        }
        cache.attempt.iter().try_for_each(|(_, result)| result.clone())?;
        Ok(cache.position.clone().unwrap_or_default())
    }

    /// Fails if the lake does not answer now, even if it did a moment ago.
    pub(super) async fn check_reachable(&self) -> Result<(), LakeError> {
        self.position.lock().await.attempt.take_if(|(_, result)| result.is_ok());
        self.position().await.map(drop)
    }

    /// Returns the lake index of the first record of the last hour.
    pub(super) async fn first_recent_record(&self) -> Result<Option<u64>, LakeError> {
        let query =
            "SELECT min(lake_index) FROM records WHERE received_at > now() - INTERVAL '1 hour'";
        let reply = self.with_connection(LAKE_TIMEOUT, async |it| it.query_number(query).await);
        reply.await?.ok_or_else(timed_out)
    }

    /// See [`LakeReader::find_history_start`].
    ///
    /// [`LakeReader::find_history_start`]: writ_lake_client::LakeReader::find_history_start
    pub(super) async fn find_history_start(
        &self,
        first: u64,
        period: DurationMs,
        known: u64,
    ) -> Result<u64, LakeError> {
        let reply = self.with_connection(HISTORY_SEARCH_TIMEOUT, async |it| {
            it.find_history_start(first, period, known).await
        });
        reply.await?.ok_or_else(timed_out)
    }

    /// Runs a rule over some records, once its `queue` has a place.
    pub(super) async fn run_rule(
        &self,
        rule: &DetectionRule,
        records: &RangeInclusive<u64>,
        history_start: u64,
        queue: RuleQueue,
    ) -> Result<Vec<Finding>, RunError> {
        let [built_in, added, failing] = &self.places;
        let places = match queue {
            RuleQueue::BuiltIn => built_in,
            RuleQueue::Added => added,
            RuleQueue::Failing => failing,
        };
        let _place = places.acquire().await;

        let timeout = Duration::from_millis(rule.timeout.0);
        let now = self.login.leader.now();
        let ran = self.with_connection(timeout, async |it| {
            it.run_rule(rule, records, history_start, now).await
        });
        ran.await?.ok_or(RunError::TimedOut(rule.timeout))
    }

    /// Runs `work` on a connection. Returns `None` if it times out. Closing the connection then cancels its query.
    async fn with_connection<T, E: From<LakeError>>(
        &self,
        timeout: Duration,
        work: impl AsyncFnOnce(&LakeReader) -> Result<T, E>,
    ) -> Result<Option<T>, E> {
        let is_usable = |(since, it): &(Instant, LakeConnection)| {
            since.elapsed() < CONNECTION_AGE_MAX && !it.reader.is_closed()
        };
        let idle = std::iter::from_fn(|| self.idle.lock().pop()).find(is_usable);
        let (since, connection) = match idle {
            Some(known) => known,
            None => (Instant::now(), self.login.connect("writ detections").await?),
        };
        let Ok(result) = tokio::time::timeout(timeout, work(&connection.reader)).await else {
            return Ok(None);
        };
        let value = result?;
        self.idle.lock().push((since, connection));
        Ok(Some(value))
    }
}

/// Returns the current position of the lake (the audit store): the index after its last record, and
/// the index of the newest record of each kind.
///
/// To avoid scanning the whole lake, this updates the `previous` position from the newer records.
/// Without a usable one, it reads only the end, and the kinds are tracked from there on.
async fn read_position(
    lake: &LakeReader,
    previous: Option<LakePosition>,
) -> Result<LakePosition, LakeError> {
    if let Some(mut position) = previous {
        // The query includes the last known record, so it returns no rows only if the lake has lost
        // that record or is empty. `previous` is then discarded.
        let last = position.end.saturating_sub(1);
        let query = format!(
            "SELECT kind, max(lake_index) AS newest FROM records WHERE lake_index >= {last} GROUP BY kind"
        );
        let rows = lake.query_rows(&query).await?;

        for row in &rows {
            let newest = columns::parse_u64(row, "newest")?;
            let kind = columns::required_column_text(row, "kind")?;
            position.newest.insert(kind.to_owned(), newest);
            position.end = position.end.max(newest + 1);
        }
        if !rows.is_empty() {
            return Ok(position);
        }
    }

    // There is no usable previous position, so the kinds of the existing records are unknown.
    let end = lake.query_number("SELECT max(lake_index) + 1 FROM records").await?.unwrap_or(0);
    Ok(LakePosition { end, kinds_known_from: end, newest: BTreeMap::new() })
}
