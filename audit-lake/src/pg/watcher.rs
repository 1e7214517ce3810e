//! Watches over one auditor's session: that they may still read, and that nobody hears an answer whose question is not recorded.

use std::net::SocketAddr;
use std::sync::atomic::Ordering;
use std::time::Duration;

use tokio::sync::{Mutex, broadcast};
use writ_audit::{Question, TextValue};
use writ_model::PrincipalId;
use writ_model::sqlstate::{ADMIN_SHUTDOWN, AUTHENTICATION, LIMIT_REACHED, UNAVAILABLE};

use super::asked::Asked;
use super::refusals::NAME_BYTES_MAX;
use super::relay::Watch;
use super::wire::Refusal;
use super::{Identity, PgPorts};

/// How often the right to read is asked for while nothing passes: it ends with time too, which nobody announces.
const LOOK_EVERY: Duration = Duration::from_millis(250);
/// What the rest of a question's record counts as, in bytes: names, address and hashes.
const BESIDE_QUESTION_BYTES: usize = 512;

/// The watch over one session.
pub(super) struct Watcher<'a> {
    pub(super) ports: &'a PgPorts,
    pub(super) identity: &'a Identity,
    pub(super) peer: SocketAddr,
    /// The name that the client gave itself.
    pub(super) application: String,
    /// Whose sessions an administrator has ended since the login.
    pub(super) logouts: Mutex<broadcast::Receiver<PrincipalId>>,
}

impl Watcher<'_> {
    /// Returns when the principal who has logged in, or one it acts for, is to be logged out.
    async fn logged_out(&self) {
        let mut logouts = self.logouts.lock().await;
        loop {
            match logouts.recv().await {
                Ok(id) if self.identity.involved().any(|involved| *involved == id) => return,
                Ok(_) => {}
                // Missed some: it may have been one of them.
                Err(broadcast::error::RecvError::Lagged(_)) => return,
                Err(broadcast::error::RecvError::Closed) => std::future::pending().await,
            }
        }
    }

    fn question(&self, asked: Asked) -> Question {
        let actor = self.identity.token.actor();
        Question {
            principal: actor.principal.id.clone(),
            on_behalf_of: actor.chain_ids().cloned().collect(),
            client_address: self.peer.to_string(),
            application_name: self.application
                [..self.application.floor_char_boundary(NAME_BYTES_MAX)]
                .to_owned(),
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

    async fn ended(&self) -> Refusal {
        loop {
            let why = tokio::select! {
                () = self.ports.stop.cancelled() => Some("the lake is shutting down; connect again when it is back"),
                () = self.logged_out() => Some("an administrator has ended your sessions"),
                () = tokio::time::sleep(LOOK_EVERY) => None,
            };
            // C6: no session outlives its token.
            if let Some(refusal) =
                self.may_go_on().err().or(why.map(|why| Refusal::new(ADMIN_SHUTDOWN, why)))
            {
                return refusal;
            }
        }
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
        if !recorder.has_room(
            &self.identity.token.actor().principal.id,
            question.len() + BESIDE_QUESTION_BYTES,
        ) {
            let text = "what you asked in the last hour takes too much room in the record; ask shorter questions, or go on in an hour";
            return Err(Refusal::new(LIMIT_REACHED, text.to_owned()));
        }
        recorder.write(self.question(asked)).await.map_err(|error| refusal(&error.to_string()))?;
        self.ports.usage.questions.fetch_add(1, Ordering::Relaxed);
        Ok(())
    }
}
