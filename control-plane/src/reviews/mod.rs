//! Starts access reviews on schedule, and finds out when each membership under review was last needed.
//!
//! The findings are not logged until a reviewer decides. The leader computes them again when somebody looks at an
//! outdated set, so a membership that was needed yesterday does not appear as unused.

mod log_activity;
mod usage;

use std::sync::{Arc, OnceLock};
use std::time::Duration;

use tokio::sync::{Notify, watch};
use tokio::time::Instant;
use writ_control_core::reviews::ReviewCommand;
use writ_control_core::{ActorName, Command, ControlState};
use writ_decision::replay::traffic::TrafficReplayer;
use writ_decision::simulation::DatabaseProfile;
use writ_lake_client::traffic::TrafficScope;
use writ_lake_client::{LakeError, columns};
use writ_model::config::Database;
use writ_model::{DurationMs, Epoch, EventSeq, GroupName, PrincipalId, PrincipalKind, Timestamp};

use self::log_activity::LogActivity;
use self::usage::{UsageFinding, UsageFindings, UsageInputs};
use crate::lake_login::{self, LakeLogin};
use crate::leader::LeaderHandle;
use crate::raft::RaftStore;

/// The examined period, unless the interval between reviews is longer.
const PERIOD_MIN: DurationMs = DurationMs::from_seconds(90 * 24 * 60 * 60);
/// The longest pause before the schedule is checked again, and the pause after a review could not be started.
const SCHEDULE_CHECK_INTERVAL: Duration = Duration::from_secs(10 * 60);
/// The longest that a request waits for new findings.
const WAIT_MAX: Duration = Duration::from_secs(10);
/// The timeout of an examination. It is shorter than the lifetime of the token for the lake.
const EXAMINATION_TIMEOUT: Duration = Duration::from_secs(50 * 60);
/// Findings are reused for this multiple of the time that they took, which limits the load on the lake.
const REUSE_FACTOR: u32 = 10;

/// The findings on all open items at one time.
pub(crate) struct Examination {
    /// The time up to which the lake's records were read.
    pub(crate) at: Timestamp,
    /// The findings, or the reason why there are none.
    pub(crate) usage: Result<UsageFindings, String>,
    basis: ExaminationBasis,
    finished: Instant,
    duration: Duration,
}

/// The values that together determine the groups, the policy and the items. A later state compares as greater.
#[derive(Clone, Copy, PartialEq, PartialOrd)]
struct ExaminationBasis {
    epoch: Epoch,
    latest_review: Option<(u64, Timestamp)>,
}

fn basis_of(state: &ControlState) -> ExaminationBasis {
    ExaminationBasis { epoch: state.epoch, latest_review: state.log.reviews.latest }
}

impl Examination {
    pub(crate) fn find(&self, id: &PrincipalId, group: &GroupName) -> Option<&UsageFinding> {
        self.usage.as_ref().ok()?.get(id)?.get(group)
    }
}

/// The part of access reviews that needs a clock or the lake.
pub(crate) struct ReviewService {
    leader: Arc<LeaderHandle>,
    store: Arc<RaftStore>,
    lake: Option<LakeLogin>,
    created_at: OnceLock<Timestamp>,
    latest: watch::Sender<Option<Arc<Examination>>>,
    is_wanted: Notify,
}

impl ReviewService {
    pub(crate) fn new(
        leader: Arc<LeaderHandle>,
        store: Arc<RaftStore>,
        lake: Option<LakeLogin>,
    ) -> Self {
        Self {
            leader,
            store,
            lake,
            created_at: Default::default(),
            latest: watch::Sender::new(None),
            is_wanted: Default::default(),
        }
    }

    /// Returns the time of the next scheduled review.
    pub(crate) fn next_start(&self, state: &ControlState) -> Option<Timestamp> {
        let created_at = self.created_at.get().copied().or_else(|| {
            let first = self.store.read_events(EventSeq(1), 1).ok()?.pop()?;
            Some(*self.created_at.get_or_init(|| first.at))
        });
        state.log.reviews.next_start(created_at?)
    }

    /// Returns the latest findings, however old they are.
    pub(crate) fn latest(&self) -> Option<Arc<Examination>> {
        self.latest.borrow().clone()
    }

    /// Returns current findings. If those take long, returns the previous ones while they are computed.
    pub(crate) async fn examine(&self) -> Option<Arc<Examination>> {
        let basis = basis_of(&self.leader.state());
        let now = Instant::now();
        let is_current = |it: &Option<Arc<Examination>>| {
            it.as_ref().is_some_and(|it| {
                it.basis >= basis && now <= it.finished + it.duration.saturating_mul(REUSE_FACTOR)
            })
        };
        let mut latest = self.latest.subscribe();
        let known = latest.borrow().clone();
        if !is_current(&known) {
            self.is_wanted.notify_one();
            if known.is_none_or(|it| it.duration < WAIT_MAX) {
                let _ = tokio::time::timeout(WAIT_MAX, latest.wait_for(is_current)).await;
            }
        }
        self.latest()
    }

    /// Runs the schedule and the examinations whenever this node is the leader.
    pub(crate) async fn run(self: Arc<Self>) {
        loop {
            self.leader.wait_until_leader().await;
            tokio::select! {
                () = self.leader.wait_until_not_leader() => {}
                () = self.examine_on_demand() => {}
                () = self.start_reviews_when_due() => return,
            }
            self.latest.send_replace(None);
        }
    }

    /// Background task that starts each scheduled access review when it is due. Returns when the
    /// channel that publishes the state is closed.
    async fn start_reviews_when_due(&self) {
        let mut changes = self.leader.watch_state();
        loop {
            let state = Arc::clone(&changes.borrow_and_update());
            let now = self.leader.log_time();
            let next_start = self.next_start(&state);

            // The extra millisecond makes the pause end after the start, despite rounding.
            let until_start = match next_start {
                Some(start) => Duration::from_millis(start.since(now).0 + 1),
                None => Duration::MAX,
            };

            let is_due = next_start.is_some_and(|start| start <= now);
            let pause = if is_due {
                let command = Command::Review(ReviewCommand::Start);
                match self.leader.submit(ActorName::System, command).await {
                    Ok(_) => until_start,
                    Err(error) => {
                        tracing::warn!(%error, "could not start the access review that is due");
                        SCHEDULE_CHECK_INTERVAL
                    }
                }
            } else {
                until_start
            };

            // Wait until the pause ends or the schedule changes. The inner error means that the
            // channel has closed.
            let timeout = pause.min(SCHEDULE_CHECK_INTERVAL);
            let schedule_change = changes.wait_for(|state| self.next_start(state) != next_start);
            let has_stopped =
                matches!(tokio::time::timeout(timeout, schedule_change).await, Ok(Err(_)));
            if has_stopped {
                return;
            }
        }
    }

    /// Examines the memberships under review whenever a request wants new findings, and publishes
    /// the result. Never returns.
    async fn examine_on_demand(&self) {
        // This is kept between examinations, so that each one reads only the new events.
        let mut activity = Arc::default();
        loop {
            self.is_wanted.notified().await;

            let state = self.leader.state();
            let now = self.leader.now();
            let started = Instant::now();
            let basis = basis_of(&state);

            let replay = self.find_usage(state, now, &mut activity);
            let usage = match tokio::time::timeout(EXAMINATION_TIMEOUT, replay).await {
                Ok(usage) => usage,
                Err(_) => Err("the replay did not finish in time".to_owned()),
            };

            let finished = Instant::now();
            let duration = started.elapsed();
            let examination = Examination { at: now, usage, basis, finished, duration };
            self.latest.send_replace(Some(Arc::new(examination)));
        }
    }

    /// Finds out, for an access review, when each member last needed each of their groups.
    ///
    /// The inputs are the members' administrative actions from the event log, and their SQL
    /// statements from the lake (the audit store), which are evaluated again without each group.
    /// `activity` caches what earlier calls have read from the event log, and is updated.
    async fn find_usage(
        &self,
        state: Arc<ControlState>,
        now: Timestamp,
        activity: &mut Arc<LogActivity>,
    ) -> Result<UsageFindings, String> {
        let unreadable = |error: LakeError| format!("the lake cannot be queried: {error}");
        let login = self.lake.as_ref().ok_or(lake_login::UNKNOWN_ADDRESS)?;
        let connection = login.connect("writ reviews").await.map_err(unreadable)?;

        // The cache is moved out, so that new events can be added to it without a copy.
        let period_start = Self::examined_period_start(&state, now);
        let cached_log = std::mem::take(activity);
        let (log, replayer) = self.prepare_replay(&state, cached_log, period_start).await?;
        *activity = Arc::clone(&log);

        // Read the traffic of all people, and of only those services that the review lists.
        let services = Self::services_under_review(&state);
        let scope = TrafficScope::PeopleAnd(&services);
        let lake = &connection.reader;
        let traffic = lake
            .read_traffic(period_start, scope, replayer.context_columns())
            .await
            .map_err(unreadable)?;
        let lake_queries = lake.read_last_queries(period_start).await.map_err(unreadable)?;

        // The lake deletes old records, so the findings may cover only a part of the period.
        let oldest_query = "SELECT min(received_at) AS oldest FROM records";
        let mut rows = lake.query_rows(oldest_query).await.map_err(unreadable)?;
        let oldest_record_at =
            rows.pop().and_then(|row| columns::parse_timestamp(&row, "oldest").ok());
        let since = oldest_record_at.unwrap_or(now).max(period_start);

        let inputs = UsageInputs { state, log, traffic, lake_queries, since };
        run_blocking(move || Ok(inputs.examine(replayer))).await
    }

    /// Returns the time one review interval before `now`, but at least `PERIOD_MIN` before it.
    fn examined_period_start(state: &ControlState, now: Timestamp) -> Timestamp {
        let interval = state.log.reviews.settings.interval.unwrap_or(PERIOD_MIN);
        let period_micros = interval.max(PERIOD_MIN).0.saturating_mul(1_000);
        Timestamp(now.0.saturating_sub_unsigned(period_micros))
    }

    /// Adds the new events to `log`, and compiles the policies for replaying the period's traffic.
    async fn prepare_replay(
        &self,
        state: &Arc<ControlState>,
        mut log: Arc<LogActivity>,
        period_start: Timestamp,
    ) -> Result<(Arc<LogActivity>, TrafficReplayer), String> {
        let store = Arc::clone(&self.store);
        let last_event = state.last;
        let databases =
            state.databases.values().map(|database| profile_of(state, database)).collect();

        // Reading and compiling both block, so they run on another thread.
        let preparation = run_blocking(move || {
            Arc::make_mut(&mut log)
                .read_up_to(&store, last_event)
                .map_err(|error| error.to_string())?;
            let proposed_policy = None;
            let replayer = TrafficReplayer::new(
                log.history.clone(),
                period_start,
                databases,
                proposed_policy,
                writ_engines::server_activity,
            )
            .ok_or("the policy does not compile")?;
            Ok((log, replayer))
        });
        preparation.await
    }

    /// Returns the services that have a review item.
    fn services_under_review(state: &ControlState) -> Vec<PrincipalId> {
        let mut services = Vec::new();
        for (id, ..) in state.log.reviews.items() {
            if id.kind() == PrincipalKind::Service {
                services.push(id.clone());
            }
        }
        services.dedup();
        services
    }
}

async fn run_blocking<T: Send + 'static>(
    work: impl FnOnce() -> Result<T, String> + Send + 'static,
) -> Result<T, String> {
    tokio::task::spawn_blocking(work).await.map_err(|error| error.to_string())?
}

fn profile_of(state: &ControlState, database: &Database) -> DatabaseProfile {
    let Database { name, environment, engine, owner, tags, roles, .. } = database.clone();
    let protected = state.environments.get(&environment).is_none_or(|it| it.protected);
    DatabaseProfile { name, environment, engine, owner, tags, roles, protected }
}
