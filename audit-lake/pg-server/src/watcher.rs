//! Supervises an auditor's session. It checks that the auditor is still authorized, and that no
//! result is sent before its query is recorded.

use std::net::SocketAddr;
use std::sync::atomic::Ordering;
use std::time::Duration;

use tokio::sync::{Mutex, broadcast};
use writ_audit::record::{LakeQuery, TextValue};
use writ_model::ids::PrincipalId;
use writ_model::sqlstate::{ADMIN_SHUTDOWN, AUTHENTICATION, LIMIT_REACHED, UNAVAILABLE};

use super::query_report::QueryReport;
use super::refused_logins::NAME_BYTES_MAX;
use super::relay::RelayHooks;
use super::wire::FatalError;
use super::{AuditorIdentity, PgPorts};

/// The interval at which an idle session's authorization is checked. Authorization also expires
/// with time, without any notification.
const AUTHORIZATION_CHECK_INTERVAL: Duration = Duration::from_millis(250);
/// The bytes charged for the rest of a query's record: names, address and hashes.
const QUERY_RECORD_OVERHEAD_BYTES: usize = 512;

/// The authorization and audit checks for one session.
pub(super) struct SessionWatcher<'a> {
    pub(super) ports: &'a PgPorts,
    pub(super) identity: &'a AuditorIdentity,
    pub(super) peer: SocketAddr,
    /// The client's `application_name`.
    pub(super) application: String,
    /// Receives the principals whose sessions an administrator has ended since the login.
    pub(super) logouts: Mutex<broadcast::Receiver<PrincipalId>>,
}

impl SessionWatcher<'_> {
    /// Completes when the logged-in principal, or one that it acts for, is logged out.
    async fn wait_for_logout(&self) {
        let mut logouts = self.logouts.lock().await;
        loop {
            match logouts.recv().await {
                Ok(id) if self.identity.principal_chain().any(|involved| *involved == id) => return,
                Ok(_) => {}
                // Some logouts were missed, and one of them may apply to this session.
                Err(broadcast::error::RecvError::Lagged(_)) => return,
                Err(broadcast::error::RecvError::Closed) => std::future::pending().await,
            }
        }
    }

    fn build_query_audit_record(&self, report: &QueryReport) -> LakeQuery {
        let actor = self.identity.token.actor();
        LakeQuery {
            principal: actor.principal.id.clone(),
            on_behalf_of: actor.chain_ids().cloned().collect(),
            client_address: self.peer.to_string(),
            application_name: self.application
                [..self.application.floor_char_boundary(NAME_BYTES_MAX)]
                .to_owned(),
            binds: report.bind_values(),
            text: TextValue::Clear(report.sql_with_set_statements()),
        }
    }
}

impl RelayHooks for SessionWatcher<'_> {
    fn check_authorized(&self) -> Result<(), FatalError> {
        let PgPorts { authenticator, clock, .. } = self.ports;
        let still_reads = authenticator.check_read_access(self.identity, clock());
        still_reads.map_err(|error| FatalError::new(AUTHENTICATION, error.to_string()))
    }

    async fn wait_for_end(&self) -> FatalError {
        loop {
            let why = tokio::select! {
                () = self.ports.stop.cancelled() => Some("the lake is shutting down; connect again when it is back"),
                () = self.wait_for_logout() => Some("an administrator has ended your sessions"),
                () = tokio::time::sleep(AUTHORIZATION_CHECK_INTERVAL) => None,
            };
            // C6: no session outlives its token.
            if let Some(refusal) = self
                .check_authorized()
                .err()
                .or(why.map(|why| FatalError::new(ADMIN_SHUTDOWN, why)))
            {
                return refusal;
            }
        }
    }

    async fn on_query(&self, question: &[u8]) -> Result<(), FatalError> {
        let refusal = |why: &str| {
            let text = format!(
                "the query cannot be recorded, so its result is withheld: {why}; try again, and check the lake's log if the problem persists"
            );
            FatalError::new(UNAVAILABLE, text)
        };

        let Some(report) = QueryReport::decode(question) else {
            return Err(refusal("the query could not be decoded"));
        };

        let recorder = &self.ports.recorder;
        let record_bytes = question.len() + QUERY_RECORD_OVERHEAD_BYTES;
        if !recorder.try_charge_quota(&self.identity.token.actor().principal.id, record_bytes) {
            let text = "your queries in the last hour exceed the size limit for the audit log; send shorter queries, or try again in an hour";
            return Err(FatalError::new(LIMIT_REACHED, text.to_owned()));
        }

        let record = self.build_query_audit_record(&report);
        recorder.record_query(record).await.map_err(|error| refusal(&error.to_string()))?;
        self.ports.usage.queries.fetch_add(1, Ordering::Relaxed);
        Ok(())
    }
}
