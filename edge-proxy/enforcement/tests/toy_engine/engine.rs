//! A complete engine for a language of three statements: `get N` returns N rows, `put N` changes N rows, and `wipe N`
//! deletes the table's N rows.

use std::ops::Deref;
use std::sync::Arc;

use writ_audit::record::{DecisionKind, TextValue};
use writ_audit::{ProtocolKind, StatementProfile};
use writ_enforcement::*;
use writ_model::approval::impact::{DryRunResult, Impact};
use writ_model::facts::WriteExtent;
use writ_model::{
    BasisDigest, JointDigest, RelationUse, StatementFacts, StatementKind, Timestamp, sqlstate,
};

use crate::gate::ToyGate;

pub(crate) struct ToyDecision(StatementDecision);

impl Deref for ToyDecision {
    type Target = StatementDecision;
    fn deref(&self) -> &StatementDecision {
        &self.0
    }
}

impl EngineDecision for ToyDecision {
    fn forwarded_text(&self) -> &[u8] {
        &self.text
    }
    fn is_masked(&self) -> bool {
        false
    }
}

pub(crate) struct ToySession<J> {
    pub(crate) gate: ToyGate,
    pub(crate) enforcer: Enforcer<ToyDecision, ()>,
    pub(crate) journal: J,
    pub(crate) events: Vec<AdmissionEvent>,
    pub(crate) now: Timestamp,
}

impl<J: Journal> ToySession<J> {
    /// Returns the number of rows or the error, or `None` while the statement waits.
    pub(crate) fn step(&mut self, text: &str) -> Option<Result<u64, String>> {
        let now = self.now;
        let request = match self.enforcer.begin_request(&mut self.gate, RequestKind::Query, now) {
            RequestStart::Ready(request) => Ok(request),
            RequestStart::Refuse(error) => Err(error),
            RequestStart::Wait | RequestStart::Wake { .. } => return None,
            RequestStart::End(reason) => return Some(Err(reason.to_string())),
        };

        let (verb, rows) = text.split_once(' ').expect("two words");
        let decision = Arc::new(self.decide(verb, text));
        let meter = MeterPlan::Start { cursor: None, is_required: false };
        let outcome = match request {
            Ok(request) => try_admit_statement(self, &decision, request, meter),
            Err(error) => {
                AdmissionOutcome::Refuse(record_unrunnable_statement(self, &decision, *error))
            }
        };

        let run = match outcome {
            AdmissionOutcome::Wait => return None,
            AdmissionOutcome::Refuse(run) => run,
            AdmissionOutcome::Go(permit, mut run) => {
                run.rows = rows.parse().expect("a number");
                run.refusal = self.execute(permit, &run).map(|it| it.message(&decision).into());
                run
            }
        };

        let budgets = self.gate.0.authorization().accounts();
        self.enforcer.record_outcome_and_charge(&run, false, budgets, &mut self.journal, now);
        Some(run.refusal.map_or(Ok(run.rows), |error| Err(error.message)))
    }

    fn decide(&self, verb: &str, text: &str) -> ToyDecision {
        let schema = "toy".into();
        let name = "items".into();
        let columns = ["value".into()].into();
        let table = RelationUse { oid: 20_000, schema, name, columns, through_view: false };
        let mut facts = StatementFacts::for_plain_select(table);
        if verb != "get" {
            facts.kinds = [StatementKind::Update].into();
            facts.writes = facts.reads.clone();
        }
        if verb == "wipe" {
            facts.extent = WriteExtent::default();
        }
        let context = self.gate.0.authorization().request_context(self.now);
        let rules = self.gate.0.policy_context(&context, None);
        let policy = rules.decide(&facts, &[], "");
        let is_measured = rules.measures_changes(&facts, &policy.limits);
        let mut profile = StatementProfile {
            text: TextValue::Clear(text.into()),
            kinds: facts.kinds.iter().copied().collect(),
            reads: vec![],
            writes: vec![],
            functions: vec![],
            opaque: vec![],
            decision: DecisionKind::Deny,
            rules: vec![],
            reason: String::new(),
            epoch: policy.epoch,
            masked_columns: vec![],
            rewritten: false,
        };
        set_recorded_decision(&policy, &mut profile);
        ToyDecision(StatementDecision {
            text: text.as_bytes().into(),
            facts: facts.into(),
            policy: policy.into(),
            sqlstate: sqlstate::REFUSED,
            profile: (&profile).into(),
            inputs: None,
            touched_columns: [].into(),
            redact_binds: false,
            recorded_keys: None,
            may_sync_at_commit: false,
            is_measured,
            disclosure: None,
            flows: None,
        })
    }

    fn execute(&mut self, _: Permit, run: &RunningStatement<ToyDecision>) -> Option<CutoffReason> {
        let budgets = self.gate.0.authorization().accounts();
        let facts = &run.decision.facts;
        let usage = &mut self.enforcer.usage;
        let meter = usage.meter.as_mut()?;
        if facts.changes_rows() {
            return meter.on_rows_changed(facts, run.rows, 0, budgets, self.now);
        }
        (0..run.rows).find_map(|_| {
            let excess = meter.on_row(1);
            usage.rows_seen += u64::from(excess.is_none());
            excess
        })
    }
}

impl<J: Journal> Engine for ToySession<J> {
    type Decision = ToyDecision;
    type Values = std::convert::Infallible;
    type MeterState = ();

    fn context(&mut self) -> EngineContext<'_, Self, impl Budgets> {
        EngineContext {
            enforcer: &mut self.enforcer,
            budgets: self.gate.0.authorization().accounts(),
            journal: &mut self.journal,
            now: self.now,
            version: self.gate.0.version(),
            role: "",
            search_path: &[],
            protocol: ProtocolKind::Simple,
            values: None,
        }
    }
    fn emit(&mut self, event: AdmissionEvent) {
        self.events.push(event);
    }
    fn check_leak_budget(&self, _: &ToyDecision) -> Option<DiagnosticMessage> {
        None
    }
    fn reads_masked_columns(&self, _: &ToyDecision) -> bool {
        false
    }
    fn proposed_template(&mut self, _: &Arc<ToyDecision>) -> Option<SubmissionResult<ToyDecision>> {
        None
    }
    fn can_hold(&mut self, _: &ToyDecision) -> HoldCheck {
        HoldCheck::Hold
    }
    fn plan_hold(&mut self, decision: &ToyDecision, _: bool) -> HoldPlan {
        let statement = String::from_utf8_lossy(&decision.text).into_owned();
        let approver_view = ApproverView { statement, values: String::new() };
        HoldPlan {
            purpose: ApprovalPurpose::Waits,
            approver_view,
            context: [0; 32],
            expires_after: None,
        }
    }
    fn basis(&self, _: &ToyDecision) -> BasisDigest {
        // The only table never changes.
        self.gate.0.basis(&[0; 32])
    }
    fn dry_run(&mut self, _: &ToyDecision, _: JointDigest, _: bool) -> Option<DryRunResult> {
        Some(DryRunResult::not_measured("this engine has no transactions"))
    }
    fn recheck(
        &mut self,
        _: &mut HeldStatement<ToyDecision>,
        _: &ToyDecision,
    ) -> Option<Result<(), String>> {
        Some(Ok(()))
    }
    fn impact(&self, _: &ToyDecision) -> Option<Impact> {
        None
    }
    fn may_commit(&self, _: &ToyDecision) -> bool {
        true
    }
    fn on_admitted(&mut self, _: &ToyDecision, _: AdmissionKind) {}
}
