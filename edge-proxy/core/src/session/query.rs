//! The simple query protocol. A Query is forwarded only after all earlier messages are answered.

use std::sync::Arc;

use writ_audit::ProtocolKind;
use writ_model::{Verdict, sqlstate};

use super::admit::Admit;
use super::probe::Ready;
use super::running::Running;
use super::steps::{Bounds, Request};
use super::{Cx, Session};
use crate::gate::{Gate, Permit, Ruling};
use crate::write;

/// The SQL of a Query message.
pub(crate) struct Query<'m>(pub(crate) &'m [u8]);

/// The decision on a Query, and a flag for metering.
pub(crate) struct Counted {
    ruling: Arc<Ruling>,
    metered: bool,
}

impl<G: Gate> Request<G> for Query<'_> {
    const PROTOCOL: ProtocolKind = ProtocolKind::Simple;
    type Ruled = Counted;
    type Run = Running;

    fn is_settled(&self, session: &mut Session<G>, cx: &mut Cx<'_>) -> bool {
        session.replies.drained(cx)
    }

    fn is_fresh(&self, session: &mut Session<G>, cx: &mut Cx<'_>) -> bool {
        (session.knows_names() || session.ready_to_rule(Some(self.0), cx) == Ready::Yes)
            && session.fresh(cx)
    }

    fn ruled(
        &self,
        session: &mut Session<G>,
        cx: &mut Cx<'_>,
    ) -> Option<Result<Counted, Arc<Ruling>>> {
        session.rule(self.0, cx).map(|ruling| Ok(Counted { ruling, metered: false }))
    }

    fn bounds(&self, session: &mut Session<G>, ruled: &mut Counted, cx: &mut Cx<'_>) -> Bounds {
        let decision = &ruled.ruling.decision;
        let denied = matches!(decision.verdict, Verdict::Deny(_));
        ruled.metered = !denied && session.is_metered(&ruled.ruling.facts, &decision.limits, None);
        match ruled.metered.then(|| session.unwrappable(&ruled.ruling)).flatten() {
            Some(refused) => Bounds::Refused(refused),
            None if ruled.metered && matches!(decision.verdict, Verdict::Allow) => {
                session.seal_for(&ruled.ruling, cx)
            }
            None => Bounds::Kept,
        }
    }

    fn admitted(&self, session: &mut Session<G>, ruled: &Counted, cx: &mut Cx<'_>) -> Admit {
        session.admit(&ruled.ruling, ProtocolKind::Simple, None, cx)
    }

    fn send(
        self,
        session: &mut Session<G>,
        permit: Permit,
        (Counted { ruling, metered }, run): (Counted, Running),
        _: &[u8],
        cx: &mut Cx<'_>,
    ) {
        session.tell_written_back(&ruling, &[], cx);
        if metered {
            session.start_meter(&run, None, cx);
            if session.needs_wrap(&ruling.facts) {
                return session.begin_wrap(permit, run, cx);
            }
        }
        session.vacate_for(&ruling.facts, cx);
        session.note_unnamed_dropped();
        write::query(session.bytes_of(&ruling), cx.out.statement(permit));
        session.note_effects(&ruling, cx);
        session.replies.push_query(run);
    }
}

impl<G: Gate> Session<G> {
    /// Refuses a query whose limits cannot be enforced in this form.
    fn unwrappable(&mut self, ruling: &Ruling) -> Option<Arc<Ruling>> {
        let (what, next) = self.why_unwrappable(ruling)?;
        Some(self.gate.refuse(sqlstate::REFUSED, what, next))
    }

    fn why_unwrappable(&self, ruling: &Ruling) -> Option<(&'static str, &'static str)> {
        let facts = &ruling.facts;
        if let Some(why) = self.unboundable(facts, &ruling.decision.limits) {
            return Some(why);
        }
        if self.replies.series_open && self.needs_wrap(facts) {
            return Some((
                "changed rows cannot be counted in the middle of an extended-query series",
                "send Sync first",
            ));
        }
        // Another session's statement with the same name cannot be closed while a statement is
        // metered.
        (facts.names_statements() && !self.backend_is_own()).then_some((
            "limits cannot be enforced for PREPARE and DEALLOCATE on pooled connections",
            "use the driver's prepared statements instead",
        ))
    }

    pub(crate) fn send_refused_query(&mut self, run: Running, cx: &mut Cx<'_>) {
        self.note_unnamed_dropped();
        write::query(write::REFUSED_TEXT, cx.out.control());
        self.replies.push_query(run);
    }
}
