//! The task that runs one rule at its interval.

use std::sync::Arc;
use std::time::{Duration, Instant};

use writ_control_core::monitoring::MonitoringCommand;
use writ_control_core::monitoring::alerts::AlertSource;
use writ_control_core::monitoring::rules::RuleProgress;
use writ_lake_client::LakeError;
use writ_lake_client::detections::RunError;
use writ_model::detection::{DetectionRule, Finding};

use super::built_in::drop_declared_access;
use super::lake::{LakeAccess, LakePosition, RuleQueue};
use super::{Detector, LAKE_ALERTS, RuleStatus};

/// The most records in one run. A rule that is far behind catches up in steps.
const RECORDS_PER_RUN_MAX: u64 = 1_000_000;
/// The factor by which a run shrinks after it has returned too many rows or has timed out.
const SHRINK_FACTOR: u64 = 8;
/// The number of failures in a row that raises an alert. A single one can come from a restart of the lake.
const FAILURES_BEFORE_ALERT: u32 = 2;
/// The longest pause between the runs of a failing rule, unless its interval is longer.
const FAILURE_PAUSE_MAX: Duration = Duration::from_secs(15 * 60);
/// The number of failed attempts to reach the lake that raises an alert: five minutes with the built-in rules.
const OUTAGE_ATTEMPTS_MAX: u32 = 10;

/// The interval at which the start of a rule's history moves forward.
const HISTORY_SEARCH_INTERVAL: Duration = Duration::from_secs(60 * 60);

pub(super) struct RuleTask {
    detector: Arc<Detector>,
    rule: DetectionRule,
    /// The rule's queue while it does not fail.
    queue: RuleQueue,
    records_per_run: u64,
    failures_in_a_row: u32,
    /// The lake index at which the rule's history starts.
    history_start: u64,
    history_searched_at: Option<Instant>,
}

impl RuleTask {
    pub(super) fn new(detector: Arc<Detector>, rule: DetectionRule) -> Self {
        let added = detector.leader.state().log.monitoring.detections.clone();
        let is_added = added.files.iter().any(|file| file.name == rule.name);
        let queue = if is_added { RuleQueue::Added } else { RuleQueue::BuiltIn };
        Self {
            detector,
            rule,
            queue,
            records_per_run: RECORDS_PER_RUN_MAX,
            failures_in_a_row: 0,
            history_start: 0,
            history_searched_at: None,
        }
    }

    pub(super) async fn run(mut self) {
        let detector = Arc::clone(&self.detector);
        let Ok(lake) = &detector.lake else { return };
        // The log forgets the position of a removed file, also if a built-in rule takes over from it.
        let name = &self.rule.name;
        if detector.leader.state().log.monitoring.progress.get(name).is_none() {
            detector.log_progress(|it| it == name).await;
        }
        // A new rule also examines what happens between now and its first run.
        let known_end = lake.known_end().await;
        loop {
            tokio::time::sleep(self.time_until_next_run()).await;
            let examined = self.examine_new_records(lake, known_end).await;
            if examined.is_err() && lake.take_outage_to_report(OUTAGE_ATTEMPTS_MAX) {
                let summary = "The lake does not answer, so no detection rule runs. The rules examine the missed records once it does.";
                detector
                    .report_problem(LAKE_ALERTS, "Detections stopped", summary.to_owned())
                    .await;
            }
        }
    }

    /// Runs start at multiples of the interval, so that rules share their question about the lake's position.
    fn time_until_next_run(&self) -> Duration {
        let now_ms = self.detector.leader.now().0.unsigned_abs() / 1_000;
        let interval = Duration::from_millis(self.rule.interval.0);
        let factor = 2_u32.saturating_pow(self.failures_in_a_row.saturating_sub(1)) - 1;
        interval - Duration::from_millis(now_ms % self.rule.interval.0)
            + interval.saturating_mul(factor).min(FAILURE_PAUSE_MAX)
    }

    fn update_status<T>(&self, change: impl FnOnce(&mut RuleStatus) -> T) -> T {
        change(self.detector.statuses.lock().entry(self.rule.name.clone()).or_default())
    }

    /// Runs this detection rule over the audit records in `lake` that it has not examined yet, and
    /// reports its findings. A rule that has never run starts at the record index `known_end`.
    ///
    /// The records are read in batches, whose size adapts to what the rule can handle. A failure of
    /// the rule is reported and ends this call with `Ok`. `Err` means that the lake is unreachable.
    async fn examine_new_records(
        &mut self,
        lake: &LakeAccess,
        known_end: Option<u64>,
    ) -> Result<(), LakeError> {
        let position = lake.position().await?;
        let mut batch_start = self.find_first_record(lake, &position, known_end).await?;

        while batch_start < position.end {
            // The remaining records are skipped if none has a kind that the rule reads. A rule that
            // has failed runs anyway.
            let is_retry = self.failures_in_a_row > 0;
            if !position.may_have_records(&self.rule.record_kinds, batch_start) && !is_retry {
                break;
            }

            // Run one batch. If it is too much for the rule, the next batch is smaller.
            let batch_end = position.end.min(batch_start.saturating_add(self.records_per_run));
            let records = batch_start..=batch_end - 1;
            let queue = if is_retry { RuleQueue::Failing } else { self.queue };
            self.advance_history(lake, batch_start).await;
            let outcome = lake.run_rule(&self.rule, &records, self.history_start, queue).await;
            if let Err(RunError::TooManyRows | RunError::TimedOut(_)) = outcome {
                self.records_per_run = ((batch_end - batch_start) / SHRINK_FACTOR).max(1);
            }

            let reported = match outcome {
                Ok(findings) => self.report_run(findings, batch_end).await,
                // Try the same records again in a smaller batch, if there can be one.
                Err(RunError::TooManyRows) if batch_end - batch_start > 1 => continue,
                Err(error) => {
                    // An outage of the lake must not be blamed on the rule, so check that first.
                    lake.check_reachable().await?;
                    self.report_failure(&error).await;
                    return Ok(());
                }
            };
            if let Err(problem) = reported {
                self.update_status(|status| {
                    status.problem = Some(format!("its alerts could not be logged: {problem}"))
                });
                return Ok(());
            }

            // The batch succeeded, so the next one may be larger.
            batch_start = batch_end;
            self.failures_in_a_row = 0;
            self.records_per_run = self.records_per_run.saturating_mul(2).min(RECORDS_PER_RUN_MAX);
        }

        // The rule has caught up with the lake.
        let now = self.detector.leader.now();
        self.update_status(|status| {
            status.progress.next_record = position.end;
            status.progress.checked_at = now;
        });
        Ok(())
    }

    /// Moves the start of the history towards the run that begins at `first`, so that a run's cost does not grow with the
    /// lake's age. If that fails, the rule only reads more.
    async fn advance_history(&mut self, lake: &LakeAccess, first: u64) {
        let Some(period) = self.rule.history else { return };
        if self.history_start > first {
            // The lake was rolled back.
            self.history_start = 0;
        } else if self.history_searched_at.is_some_and(|at| at.elapsed() < HISTORY_SEARCH_INTERVAL)
        {
            return;
        }

        self.history_searched_at = Some(Instant::now());
        match lake.find_history_start(first, period, self.history_start).await {
            Ok(start) => self.history_start = start,
            Err(error) => {
                tracing::warn!(rule = self.rule.name, %error, "could not find the start of a rule's history")
            }
        }
    }

    /// Returns the index of the first audit record that this detection rule has yet to examine, and
    /// stores it in the rule's status.
    ///
    /// `position.end` is the index after the last record in the lake (the audit store). If the rule
    /// has read beyond that, the lake has lost records. An alert is then raised, and the rule
    /// continues at the lake's end.
    async fn find_first_record(
        &self,
        lake: &LakeAccess,
        position: &LakePosition,
        known_end: Option<u64>,
    ) -> Result<u64, LakeError> {
        let name = &self.rule.name;
        let state = self.detector.leader.state();
        let logged_progress = &state.log.monitoring.progress;

        // The progress in memory is newer than that in the log.
        let progress_in_memory =
            self.detector.statuses.lock().get(name).map(|status| status.progress.clone());
        let earlier_progress = progress_in_memory.or_else(|| logged_progress.get(name).cloned());

        // A new rule starts at `known_end`, or else at the first record of the last hour.
        let is_new = earlier_progress.is_none();
        let mut progress = earlier_progress.unwrap_or_default();
        if is_new {
            progress.next_record = match known_end {
                Some(end) => end,
                None => lake.first_recent_record().await?.unwrap_or(position.end),
            };
        }

        let has_lost_records = !is_new && progress.next_record > position.end;
        if has_lost_records {
            let summary = "The lake has fewer records than the detection rules have already examined. It was restored from a copy, or records were removed.";
            self.detector.report_problem(LAKE_ALERTS, "Lake rolled back", summary.to_owned()).await;
        }

        // Only the position is copied, so that the runs and failures of a logged report are not
        // counted again.
        let first = progress.next_record.min(position.end);
        self.update_status(|status| {
            status.progress.next_record = first;
            status.progress.checked_at = progress.checked_at;
        });

        // A starting point that differs from the earlier progress is logged at once.
        if is_new || has_lost_records {
            self.detector.log_progress(|rule| rule == name).await;
        }

        Ok(first)
    }

    async fn report_run(&self, mut findings: Vec<Finding>, next_record: u64) -> Result<(), String> {
        drop_declared_access(&self.detector.leader.state(), &self.rule.name, &mut findings);

        let before = self.update_status(|it| it.progress.clone());
        let mut progress = RuleProgress { next_record, runs: before.runs + 1, ..before };
        if !findings.is_empty() {
            let DetectionRule { name, title, severity, .. } = self.rule.clone();
            let source = AlertSource { rule: name, title, severity };
            let logged = Some(progress.clone());
            let command = MonitoringCommand::ReportFindings { source, findings, progress: logged };
            self.detector.submit(command).await?;
            progress.runs = 0;
            progress.failures = 0;
        }
        self.update_status(|it| *it = RuleStatus { progress, problem: None });
        Ok(())
    }

    async fn report_failure(&mut self, error: &RunError) {
        let name = &self.rule.name;
        tracing::warn!(rule = name, problem = error.summary(), "a detection rule failed");
        self.failures_in_a_row = self.failures_in_a_row.saturating_add(1);
        self.update_status(|it| {
            it.progress.failures += 1;
            it.problem = Some(error.to_string());
        });
        if self.failures_in_a_row >= FAILURES_BEFORE_ALERT {
            let summary = format!(
                "The rule {name} {}. Run `writ detections list` for details. The rule continues where it stopped once it works.",
                error.summary()
            );
            self.detector
                .report_problem(name, writ_model::detection::RULE_FAILED_TITLE, summary)
                .await;
        }
    }
}
