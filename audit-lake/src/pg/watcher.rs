//! Watches over one auditor's session: that they may still read, and that nobody hears an answer whose question is not recorded.

use std::net::SocketAddr;
use std::sync::atomic::Ordering;

use writ_audit::{Question, TextValue};
use writ_model::sqlstate::{AUTHENTICATION, LIMIT_REACHED, UNAVAILABLE};

use super::asked::Asked;
use super::relay::Watch;
use super::wire::Refusal;
use super::{Identity, PgPorts};

/// The watch over one session.
pub(super) struct Watcher<'a> {
    pub(super) ports: &'a PgPorts,
    pub(super) identity: &'a Identity,
    pub(super) peer: SocketAddr,
    /// The name that the client gave itself.
    pub(super) application: String,
}

impl Watcher<'_> {
    fn question(&self, asked: Asked) -> Question {
        let actor = self.identity.token.actor();
        Question {
            principal: actor.principal.id.clone(),
            on_behalf_of: actor.chain_ids().cloned().collect(),
            client_address: self.peer.to_string(),
            application_name: self.application.clone(),
            binds: asked.binds(),
            text: TextValue::Clear(asked.text()),
        }
    }
}

impl Watch for Watcher<'_> {
    fn may_go_on(&self) -> Result<(), Refusal> {
        let PgPorts { authenticator, clock, .. } = self.ports;
        let still_reads = authenticator.still_reads(self.identity, clock());
        still_reads.map_err(|error| Refusal::new(AUTHENTICATION, error.to_string()))
    }

    async fn asked(&self, question: &[u8]) -> Result<(), Refusal> {
        let refusal = |why: &str| {
            let text = format!(
                "what you ask cannot be recorded, so it is not answered: {why}; try again, and look at the lake's log if that goes on"
            );
            Refusal::new(UNAVAILABLE, text)
        };
        let asked = Asked::read(question).ok_or_else(|| refusal("it cannot be read"))?;
        let recorder = &self.ports.recorder;
        if !recorder.has_room(&self.identity.token.actor().principal.id, question.len()) {
            let text = "what you asked in the last hour takes too much room in the record; ask shorter questions, or go on in an hour";
            return Err(Refusal::new(LIMIT_REACHED, text.to_owned()));
        }
        recorder.write(self.question(asked)).await.map_err(|error| refusal(&error.to_string()))?;
        self.ports.usage.questions.fetch_add(1, Ordering::Relaxed);
        Ok(())
    }
}
