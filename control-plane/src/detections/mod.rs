//! Runs the detection rules on the leader, one task for each.
//!
//! A rule advances by lake index and not by time, so a record that arrives late is still examined. Its position is logged
//! together with its alerts, so a new leader neither misses nor repeats one.

mod built_in;
mod lake;
mod rule_task;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tokio_util::task::AbortOnDropHandle;
use writ_control_core::monitoring::MonitoringCommand;
use writ_control_core::monitoring::alerts::AlertSource;
use writ_control_core::monitoring::rules::RuleProgress;
use writ_control_core::{ActorName, Command};
use writ_model::detection::{DetectionRule, Finding, Severity};

pub(crate) use self::built_in::all_rules;
pub(crate) use self::lake::LakeAccess;
use self::rule_task::RuleTask;
use crate::leader::LeaderHandle;

/// The interval at which the progress of all rules is logged, also if they have found nothing.
const PROGRESS_INTERVAL: Duration = Duration::from_secs(60 * 60);
/// The rule name of the alerts about the lake itself. No file can have this name.
const LAKE_ALERTS: &str = "(lake)";

/// The state of a rule on this leader.
#[derive(Debug, Clone, Default)]
pub(crate) struct RuleStatus {
    /// The position, and the runs that are not logged yet.
    pub(crate) progress: RuleProgress,
    /// The reason why the latest run failed. It can quote the lake's data, so it is not logged.
    pub(crate) problem: Option<String>,
}

/// Runs the rules, and reports their findings.
pub(crate) struct Detector {
    pub(crate) leader: Arc<LeaderHandle>,
    /// The lake, or the reason why this node runs no rules.
    pub(crate) lake: Result<LakeAccess, &'static str>,
    pub(crate) statuses: Mutex<BTreeMap<String, RuleStatus>>,
}

impl Detector {
    /// Returns the reason why no rule can run, if there is one.
    pub(crate) fn problem(&self) -> Option<String> {
        self.lake.as_ref().map_or_else(|why| Some((*why).to_owned()), LakeAccess::problem)
    }

    /// Runs the rules whenever this node is the leader.
    pub(crate) async fn run(self: Arc<Self>) {
        let Ok(lake) = &self.lake else { return };
        loop {
            self.leader.wait_until_leader().await;
            tokio::select! {
                () = self.leader.wait_until_not_leader() => {}
                () = self.log_progress_regularly() => {}
                () = self.supervise_rules() => return,
            }
            self.statuses.lock().clear();
            lake.reset().await;
        }
    }

    /// Keeps one task running for each enabled rule, and restarts it when the rule changes.
    async fn supervise_rules(self: &Arc<Self>) {
        let mut tasks: BTreeMap<String, (DetectionRule, AbortOnDropHandle<()>)> = BTreeMap::new();
        let mut changes = self.leader.watch_state();
        loop {
            let settings = changes.borrow_and_update().log.monitoring.detections.clone();
            let enabled = all_rules(&settings).into_iter().filter(|it| !it.is_disabled);
            let rules: Vec<_> = enabled.flat_map(|it| DetectionRule::parse(&it.file)).collect();
            tasks.retain(|_, (known, _)| rules.contains(known));
            self.statuses.lock().retain(|name, _| rules.iter().any(|it| it.name == *name));
            for rule in rules {
                tasks.entry(rule.name.clone()).or_insert_with(|| {
                    let task = RuleTask::new(Arc::clone(self), rule.clone());
                    (rule, AbortOnDropHandle::new(tokio::spawn(task.run())))
                });
            }
            if changes.wait_for(|it| it.log.monitoring.detections != settings).await.is_err() {
                return;
            }
        }
    }

    async fn log_progress_regularly(&self) {
        loop {
            tokio::time::sleep(PROGRESS_INTERVAL).await;
            self.log_progress(|_| true).await;
        }
    }

    /// Logs the progress of the selected rules.
    async fn log_progress(&self, is_selected: impl Fn(&str) -> bool) {
        let mut rules = BTreeMap::new();
        for (name, status) in self.statuses.lock().iter_mut().filter(|it| is_selected(it.0)) {
            rules.insert(name.clone(), status.progress.clone());
            status.progress.runs = 0;
            status.progress.failures = 0;
        }
        if !rules.is_empty() {
            let _logged = self.submit(MonitoringCommand::ReportProgress { rules }).await;
        }
    }

    /// Raises an alert about the detections themselves, or repeats it.
    async fn report_problem(&self, rule: &str, title: &str, summary: String) {
        let source = AlertSource {
            rule: rule.to_owned(),
            title: title.to_owned(),
            severity: Severity::High,
        };
        let key = vec![format!("({title})")];
        let at = self.leader.now();
        let findings = vec![Finding { key, summary, at, count: 1, ..Finding::default() }];
        let command = MonitoringCommand::ReportFindings { source, findings, progress: None };
        let _logged = self.submit(command).await;
    }

    async fn submit(&self, command: MonitoringCommand) -> Result<(), String> {
        let outcome = self.leader.submit(ActorName::System, Command::Monitoring(command)).await;
        outcome.map(drop).map_err(|error| {
            tracing::warn!(%error, "could not log the result of a detection rule");
            error.to_string()
        })
    }
}
