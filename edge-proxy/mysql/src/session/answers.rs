//! Replies to the statements that the edge performs itself: `KILL` and edge calls.

use writ_enforcement::DiagnosticMessage;
use writ_model::sqlstate;

use super::{MysqlSession, SessionPhase};
use crate::outbox::MysqlStep;
use crate::wire::error::NOT_OWN_SESSION;
use crate::wire::reply::{document_packets, ok_packet};

impl MysqlSession {
    /// Answers a `KILL`. `was_found` is false if the id is not that of one of the principal's own sessions.
    pub fn on_kill_result(&mut self, was_found: bool, cx: &mut MysqlStep<'_>) {
        let not_found = || {
            let hint = "an operator can end any session with `writ edges kill`";
            DiagnosticMessage::error(
                NOT_OWN_SESSION,
                "you have no session with this id on this edge",
                hint,
            )
        };
        self.answer(
            was_found.then(|| vec![ok_packet(self.server.status)]).ok_or_else(not_found),
            cx,
        );
        // The statement's own record has policy's decision, which was made before the session was looked up.
        if !was_found {
            self.record_denial("KILL", &not_found(), cx);
        }
    }

    /// Answers an edge call with a JSON document, or with the reason why there is none.
    pub fn on_call_result(&mut self, document: Result<String, String>, cx: &mut MysqlStep<'_>) {
        let failed =
            |reason| DiagnosticMessage::error(sqlstate::UNAVAILABLE, reason, "retry in a moment");
        let packets = document
            .map(|it| document_packets(&it, self.server.status, self.has_extended_metadata));
        self.answer(packets.map_err(failed), cx);
    }

    fn answer(&mut self, packets: Result<Vec<Vec<u8>>, DiagnosticMessage>, cx: &mut MysqlStep<'_>) {
        let mut run = match std::mem::replace(&mut self.phase, SessionPhase::Idle) {
            SessionPhase::Answering(run) => run,
            other => return self.phase = other,
        };
        match packets {
            Ok(mut packets) => {
                if let Some(last) = packets.last_mut() {
                    self.queries.finish_reply(last);
                }
                packets.iter().for_each(|it| self.send_to_client(it, cx));
            }
            Err(error) => run.refusal = Some(Box::new(error)),
        }
        self.refuse(*run, None, cx);
    }
}
