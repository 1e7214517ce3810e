//! Statements in flight, and their outcome records.

use std::sync::Arc;

use smol_str::SmolStr;
use writ_audit::OutcomeRef;
use writ_model::{Timestamp, sqlstate};

use super::{Session, StepContext};
use crate::gate::{Gate, StatementDecision};
use crate::outbox::{Effect, EndReason};
use crate::wire::frame;
use crate::wire::write::DiagnosticMessage;

/// One statement whose intent is written and whose outcome is not.
#[derive(Debug)]
pub(crate) struct RunningStatement {
    pub(crate) number: u64,
    pub(crate) started: Timestamp,
    pub(crate) decision: Arc<StatementDecision>,
    pub(crate) rows: u64,
    /// The row limit of its Execute, or 0 for no limit.
    pub(crate) row_limit: u32,
    pub(crate) sqlstate: Option<String>,
    pub(crate) tag: SmolStr,
    /// The error that the client sees in place of the server's.
    pub(crate) refusal: Option<Box<DiagnosticMessage>>,
    /// True if its intent was written, so that it needs an outcome.
    pub(crate) recorded: bool,
}

impl RunningStatement {
    pub(crate) fn note_error(&mut self, sqlstate: &[u8]) {
        if self.sqlstate.is_none() {
            self.sqlstate = Some(String::from_utf8_lossy(sqlstate).into_owned());
        }
    }

    pub(crate) fn note_tag(&mut self, tag: &[u8]) {
        self.rows = self.rows.saturating_add(frame::rows_of_tag(tag));
        self.tag = match std::str::from_utf8(tag) {
            Ok(tag) => SmolStr::new(tag),
            Err(_) => SmolStr::new(String::from_utf8_lossy(tag)),
        };
    }
}

impl<G: Gate> Session<G> {
    /// Writes the outcome of `run`.
    pub(crate) fn finish(
        &mut self,
        run: &RunningStatement,
        cancelled: bool,
        cx: &mut StepContext<'_>,
    ) {
        let bytes = self.usage.take_bytes();
        let sqlstate = match &run.refusal {
            Some(refusal) => Some(refusal.code.0),
            None => run.sqlstate.as_deref(),
        };
        let rows = self.usage.rows_of_cut(run.number).unwrap_or(run.rows);
        self.recorder.scratch.name(run.number);
        let outcome = OutcomeRef {
            statement: &self.recorder.scratch.id,
            sqlstate,
            rows,
            bytes_out: bytes,
            duration_us: u64::try_from(cx.now.0.saturating_sub(run.started.0)).unwrap_or(0),
            cancelled,
            command_tag: &run.tag,
        };
        if run.recorded {
            cx.journal.outcome(cx.now, &outcome);
        }
        if !cancelled && sqlstate.is_none() {
            self.note_deallocated(&run.decision.facts);
            cx.out.effects.extend(run.decision.stops.map(Effect::Stop));
        }
        if self.usage.counting {
            self.charge(cx);
        }
        self.usage.end_meter(run.number);
    }

    /// Records every statement still in flight as cancelled when the session ends.
    pub(crate) fn finish_abandoned(&mut self, cx: &mut StepContext<'_>) {
        // The error that ended the session is also the running statement's error.
        let put_out =
            matches!(self.ended, Some(EndReason::Killed | EndReason::Revoked | EndReason::Drained));
        self.finish_bound(cx);
        while let Some(pending) = self.replies.pending.pop_front() {
            if let Some(mut run) = pending.into_run() {
                if put_out {
                    run.note_error(sqlstate::ADMIN_SHUTDOWN.0.as_bytes());
                }
                self.finish(&run, true, cx);
            }
        }
    }
}
