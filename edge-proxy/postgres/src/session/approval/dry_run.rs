//! The dry run of a held statement. The shell runs it on a separate connection and rolls it back.
//!
//! A dry run is an execution. It is decided on a freshly read catalog, and its intent record is durable
//! before it starts (E6).

use writ_audit::{ProtocolKind, StatementEffect};
use writ_enforcement::{Budgets, EngineDecision, IntentParts};
use writ_model::approval::impact::DryRunResult;
use writ_model::{JointDigest, Timestamp};

use crate::gate::approval_support::DryRunRequest;
use crate::gate::{Gate, PostgresDecision};
use crate::outbox::Effect;
use crate::session::approval::change_tracker::ChangeTracker;
use crate::session::freshness::StaleFlags;
use crate::session::protocol::ProtocolState;
use crate::session::protocol::replies::TransactionStatus;
use crate::session::{PostgresEnforcer, Session, StepContext};
use crate::wire::frame::{self, BindParameters};

/// The statement of a dry run, and the values that determine whether it may share another one's result.
#[derive(Debug, Clone, Copy)]
pub(crate) struct DryRunSubject<'a> {
    pub(crate) decision: &'a PostgresDecision,
    pub(crate) bind: Option<BindParameters<'a>>,
    /// See [`DryRunRequest::digest`].
    pub(crate) digest: JointDigest,
    /// See [`DryRunRequest::is_recheck`].
    pub(crate) is_recheck: bool,
}

/// The progress of a dry run.
#[derive(Debug)]
pub(crate) enum DryRunStep {
    /// The catalog is being read.
    Refreshing,
    /// The intent record `seq` is not durable yet.
    Recording {
        seq: u64,
        request: Box<DryRunRequest>,
    },
    Running {
        number: u64,
        started: Timestamp,
    },
    Done(DryRunResult),
}

impl<G: Gate> Session<G> {
    /// Delivers the result of [`Effect::DryRun`]. Call [`Session::on_client_bytes`] afterwards.
    pub fn on_dry_run(&mut self, of: u64, result: DryRunResult, cx: &mut StepContext<'_>) {
        if let Some(&DryRunStep::Running { number, started }) = self.changes.dry_run.as_deref()
            && number == of
        {
            let rows = result
                .counts()
                .map(|counts| counts.0.values().map(|it| it.total()).fold(0, u64::saturating_add));
            self.enforcer.recorder.write_dry_run_outcome(number, started, rows, cx.journal, cx.now);
            self.changes.dry_run = Some(Box::new(DryRunStep::Done(result)));
        }
    }
}

/// Advances the dry run of a statement that awaits approval. A dry run executes the statement on
/// another connection and rolls it back, to show approvers how many rows it would change.
///
/// The progress is kept in `changes.dry_run`. Returns `None` if this must be called again after the
/// next event, and the result once the run has finished or has turned out to be impossible.
pub(crate) fn advance_dry_run(
    changes: &mut ChangeTracker,
    subject: DryRunSubject<'_>,
    gate: &impl Gate,
    protocol: &ProtocolState,
    stale: &mut StaleFlags,
    enforcer: &mut PostgresEnforcer,
    cx: &mut StepContext<'_>,
) -> Option<DryRunResult> {
    let current_step = changes.dry_run.take().map(|step| *step);
    let next_step = match current_step {
        // The dry run uses another connection, which cannot see uncommitted work.
        None if has_open_transaction(changes, protocol) => {
            return Some(DryRunResult::not_measured("the client has an open transaction"));
        }
        // First, ask for a reload of the catalog, so that the run is checked against current
        // definitions.
        None => {
            stale.awaiting_reload = true;
            cx.out.effects.push(Effect::RefreshDatabase);
            DryRunStep::Refreshing
        }
        // Once the reload is done, check that the run is safe, and write its audit record.
        Some(DryRunStep::Refreshing) if !stale.awaiting_reload => {
            match record_dry_run_intent(changes, subject, gate, enforcer, cx) {
                Ok(step) => step,
                Err(reason) => return Some(DryRunResult::not_measured(reason)),
            }
        }
        // Nothing may run before its audit record is on disk (E6).
        Some(DryRunStep::Recording { seq, request }) if enforcer.recorder.is_durable(seq) => {
            let number = request.number;
            cx.out.effects.push(Effect::DryRun(request));
            DryRunStep::Running { number, started: cx.now }
        }
        // `Session::on_dry_run` sets this step when the result arrives.
        Some(DryRunStep::Done(result)) => return Some(result),
        Some(unfinished_step) => unfinished_step,
    };

    changes.dry_run = Some(Box::new(next_step));
    None
}

/// Returns true if the statement may follow work that no other connection can see.
fn has_open_transaction(changes: &ChangeTracker, protocol: &ProtocolState) -> bool {
    protocol.replies.transaction != TransactionStatus::Idle
        || changes.has_side_effects
        || protocol.prepared.portals.values().any(|portal| portal.grant.is_some())
}

/// Prepares a dry run, which executes a statement on another connection and rolls it back. Checks
/// that the run is allowed, and writes its "intent": the audit record that precedes any execution.
///
/// Returns the step that waits for that record to reach the disk, or the reason why the statement
/// gets no dry run.
fn record_dry_run_intent(
    changes: &ChangeTracker,
    subject: DryRunSubject<'_>,
    gate: &impl Gate,
    enforcer: &mut PostgresEnforcer,
    cx: &mut StepContext<'_>,
) -> Result<DryRunStep, String> {
    let DryRunSubject { decision, bind, digest, is_recheck } = subject;
    let plan = gate.check_dry_run(decision)?;

    if !is_recheck {
        charge_leaked_bits(decision, gate, cx.now)?;
    }

    // A dry run is recorded as a statement of its own.
    let number = enforcer.recorder.next_statement_number();
    let protocol = if bind.is_some() { ProtocolKind::Execute } else { ProtocolKind::Simple };
    let parts = IntentParts {
        number,
        protocol,
        effect: StatementEffect::DryRun,
        approval: None,
        values: bind,
        is_masked: decision.is_masked(),
    };
    let Ok(seq) = enforcer.recorder.write_intent(decision, &parts, cx.journal, cx.now) else {
        return Err("the edge's audit spool is full".to_owned());
    };
    // Ask for the audit log to be flushed up to this record.
    cx.out.effects.push(Effect::Sync(seq));

    // The request has everything that another connection needs to run the same statement.
    let parameters = bind.unwrap_or_default();
    let parameter_count = frame::for_each_bind_value(parameters.tail, |_, _| {}).unwrap_or(0);
    let request = DryRunRequest {
        sql: String::from_utf8_lossy(decision.sql_to_send()).into_owned(),
        bind: parameters.tail.to_vec(),
        types: (0..parameter_count).map(|index| parameters.type_at(index)).collect(),
        names: std::sync::Arc::clone(gate.names()),
        settings: changes.settings.plain_set_statements(),
        number,
        digest,
        is_recheck,
        plan,
    };
    Ok(DryRunStep::Recording { seq, request: Box::new(request) })
}

/// Charges what a dry run can tell about masked values, even if nobody approves it (E3). Its row count answers the
/// statement's `Match` filters, and each value that it writes to a masked column is a guess that is rolled back.
fn charge_leaked_bits(
    decision: &PostgresDecision,
    gate: &impl Gate,
    now: Timestamp,
) -> Result<(), String> {
    let guesses = u64::from(decision.guesses_per_row);
    let bits = decision.masking.matched_values.saturating_add(guesses);

    // The approved statement needs a bit too.
    let budget = gate.budgets().bits_left(&decision.policy.limits, now);
    if guesses > 0 && budget.is_some_and(|it| it.remaining <= bits) {
        return Err("the requester's budget for changes to masked columns is used up".to_owned());
    }

    if bits > 0 {
        gate.budgets().charge_bits(now, bits);
    }
    Ok(())
}

/// Returns the sequence number of a dry run's intent, unless it is durable.
pub(in crate::session) fn awaited_intent_seq(
    changes: &ChangeTracker,
    enforcer: &PostgresEnforcer,
) -> Option<u64> {
    match changes.dry_run.as_deref()? {
        DryRunStep::Recording { seq, .. } => {
            Some(*seq).filter(|seq| !enforcer.recorder.is_durable(*seq))
        }
        _ => None,
    }
}

/// Ends the dry run of a statement that is no longer held.
pub(in crate::session) fn abandon_dry_run(
    changes: &mut ChangeTracker,
    enforcer: &mut PostgresEnforcer,
    cx: &mut StepContext<'_>,
) {
    match changes.dry_run.take().map(|step| *step) {
        Some(DryRunStep::Recording { request, .. }) => enforcer.recorder.write_dry_run_outcome(
            request.number,
            cx.now,
            None,
            cx.journal,
            cx.now,
        ),
        Some(DryRunStep::Running { number, started }) => {
            enforcer.recorder.write_dry_run_outcome(number, started, None, cx.journal, cx.now)
        }
        _ => {}
    }
}
