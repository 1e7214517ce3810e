//! The enforcement state of one session.

use std::sync::Arc;

use writ_audit::SessionProfile;
use writ_model::config::DatabaseEngine;
use writ_model::facts::SessionEffect;
use writ_model::{Delegation, PrincipalKind, StatementKind, Timestamp, Verdict};
use writ_policy::session::BUDGET_EXHAUSTED_RULE;

use crate::admission::{Admission, CoveringApproval};
use crate::decision::{EngineDecision, StatementDecision};
use crate::disclosure::{DisclosureCollector, DisclosurePlan};
use crate::metering::meter::MeterPlan;
use crate::metering::session_usage::SessionUsage;
use crate::recording::{Journal, OutcomeParts, RunningStatement, StatementRecorder};
use crate::throttle::StatementThrottle;
use crate::usage::Budgets;

/// Owns a session's admissions, records, meters and rate limit. `D` is [`crate::Engine::Decision`], and `S` is
/// [`crate::Engine::MeterState`].
#[derive(Debug)]
pub struct Enforcer<D, S> {
    /// The statement that waits, and the limits of the approved ones.
    pub admission: Admission<D>,
    /// The session's audit records.
    pub recorder: StatementRecorder,
    /// The rows and bytes that the client has received.
    pub usage: SessionUsage<S>,
    /// The statement rate limit.
    pub throttle: StatementThrottle,
    /// `None` until a statement that can reveal an indexed value is admitted.
    pub disclosures: Option<Box<DisclosureCollector>>,
}

impl<D: EngineDecision, S: Default> Enforcer<D, S> {
    /// Creates the state of a new session. `deployment` is [`crate::Authorization::deployment`].
    #[must_use]
    pub fn new(profile: SessionProfile, deployment: Option<&Delegation>) -> Self {
        let deployment = deployment.and_then(|it| it.id.as_str().parse().ok());

        let application = profile.application_name.as_str();
        let is_dump_tool =
            DatabaseEngine::all_properties().any(|engine| engine.dump_tools.contains(&application));
        let mut usage = SessionUsage::default();
        usage.is_dump = is_dump_tool && profile.principal.kind() == PrincipalKind::User;

        Self {
            admission: Admission {
                pending: None,
                approved: Box::default(),
                covering: deployment.map(|id| Box::new(CoveringApproval::Deployment(id))),
                publications: None,
            },
            recorder: StatementRecorder::new(profile),
            usage,
            throttle: StatementThrottle::default(),
            disclosures: None,
        }
    }

    /// Returns true if an approval limits the rows of this statement.
    #[inline]
    #[must_use]
    pub fn has_approved_row_limit(&self, decision: &StatementDecision) -> bool {
        self.admission.approved.row_limit_for(decision).is_some()
    }

    /// Returns true if the session runs approved work or a user's dump, which have longer time limits.
    #[must_use]
    pub fn is_doing_long_work(&self, running: Option<&StatementDecision>) -> bool {
        let Some(decision) = running else { return self.usage.is_dump };
        let is_user = self.recorder.profile().principal.kind() == PrincipalKind::User;
        let exports = is_user && decision.facts.kinds.contains(&StatementKind::CopyOut);

        matches!(decision.policy.verdict, Verdict::Hold(_))
            || ((self.usage.is_dump || exports) && blocks_no_writes(&decision.facts))
    }

    /// Starts the meter of a statement that is about to be forwarded, if it needs one. Admission calls this.
    #[inline(always)]
    pub fn start_meter(
        &mut self,
        run: &RunningStatement<D>,
        plan: MeterPlan<'_>,
        budgets: &impl Budgets,
        now: Timestamp,
    ) {
        let MeterPlan::Start { cursor, is_required } = plan else { return };
        let decision: &StatementDecision = &run.decision;
        let approved = self.admission.approved.row_limit_for(decision);

        if is_required
            || decision.is_measured
            || approved.is_some()
            || self.usage.needs_meter(&decision.facts, &decision.policy.limits, cursor)
        {
            self.usage.start_meter(run, approved, cursor, budgets, now);
        }
    }

    /// Returns the collector for the reply to statement `number`, or `None` if `plan` finds nothing to watch.
    pub fn disclosure_collector(
        &mut self,
        number: u64,
        plan: impl FnOnce() -> Option<Arc<DisclosurePlan>>,
        journal: &mut dyn Journal,
        now: Timestamp,
    ) -> Option<&mut DisclosureCollector> {
        let collector = self.disclosures.as_deref_mut()?;
        if collector.plan_of(number).is_none() {
            let plan = plan()?;
            collector.write_records(&mut self.recorder, journal, now);
            collector.start_statement(number, plan);
        }
        Some(collector)
    }

    /// Writes the disclosures collected so far. An engine calls this before its output goes to the client, so that a killed
    /// edge has recorded every value that it has sent.
    #[inline]
    pub fn record_disclosures(&mut self, journal: &mut dyn Journal, now: Timestamp) {
        if let Some(collector) = &mut self.disclosures {
            collector.write_records(&mut self.recorder, journal, now);
        }
    }

    /// Finishes the statement `run`: writes its outcome to the audit log, charges the rows and
    /// bytes that it returned to the user's budgets, and stops metering it.
    #[inline]
    pub fn record_outcome_and_charge(
        &mut self,
        run: &RunningStatement<D>,
        cancelled: bool,
        budgets: &impl Budgets,
        journal: &mut dyn Journal,
        now: Timestamp,
    ) {
        // If a limit has cut the result off, only the forwarded rows count.
        let rows = self.usage.rows_before_cutoff(run.number).unwrap_or(run.rows);
        let bytes_out = self.usage.take_sent_byte_count();
        // Write the pending records of sensitive values that the client has received.
        self.record_disclosures(journal, now);

        // The statement's first audit record, its intent, already shows it as allowed. If a budget
        // ran out midway, the outcome reports that in place of the server's command tag.
        let command_tag = if self.usage.has_exhausted_budget(run.number) {
            BUDGET_EXHAUSTED_RULE
        } else {
            &run.tag
        };
        let rows_changed = self.usage.recorded_counts(run.number);
        let parts = OutcomeParts {
            rows,
            bytes_out,
            cancelled,
            command_tag,
            rows_changed: rows_changed.as_deref().unwrap_or_default(),
        };
        self.recorder.write_outcome(run, &parts, journal, now);

        // The session of a dump tool gets longer time limits. It loses them once it writes or
        // blocks the writes of others.
        if self.usage.is_dump {
            self.usage.is_dump = blocks_no_writes(&run.decision.facts);
        }

        // Usage is counted only if some policy rule depends on it.
        if self.usage.is_counting {
            self.usage.charge(budgets, now);
        }
        self.usage.end_meter(run.number);
    }
}

fn blocks_no_writes(facts: &writ_model::StatementFacts) -> bool {
    let locks = [SessionEffect::RowLocks, SessionEffect::TableLocks];
    !facts.may_write() && !locks.iter().any(|it| facts.session.contains(it))
}
