//! The parts of a session that acquire and release pooled connections.

use std::sync::Arc;

use futures::FutureExt;
use writ_enforcement::{DiagnosticMessage, EndReason};

use super::greeting::{client_encoding, put_parameter_status};
use super::{AcquireResult, PooledLink, PostgresTask, UpstreamLink};
use crate::engines::postgres::database::session_connection::{connect, pool_acquire_refusal};
use crate::engines::postgres::upstream::pool::LeasedConnection;
use crate::refusal::ClientRefusal;

impl PostgresTask {
    /// Takes an idle connection, or starts to wait for one.
    pub(crate) fn acquire_connection(&mut self) {
        let UpstreamLink::Shared(sharing) = &mut self.link else { return };
        let Some(pool) = self.database.pool() else { return };
        if sharing.leased.is_some() || sharing.acquiring.is_some() {
            return;
        }
        if let Some(leased) = pool.try_acquire(&sharing.key) {
            return self.attach_connection(leased);
        }
        let pool = Arc::clone(pool);
        let key = sharing.key.clone();
        let served = Arc::clone(&self.database);
        // Box the connect future. It is much larger than the wait, and is rarely needed.
        let acquiring =
            async move { pool.acquire(&key, || connect(&served, key.parameters()).boxed()).await };
        sharing.acquiring = Some(acquiring.boxed());
    }

    /// Stops waiting for a connection.
    pub(crate) fn stop_waiting_for_connection(&mut self) {
        if let UpstreamLink::Shared(sharing) = &mut self.link {
            sharing.acquiring = None;
        }
    }

    /// Attaches the acquired connection, or ends the session if acquiring one failed.
    pub(crate) fn on_pool_acquire_result(&mut self, acquired: AcquireResult) {
        let UpstreamLink::Shared(sharing) = &mut self.link else { return };
        sharing.acquiring = None;
        match acquired {
            Ok(leased) => self.attach_connection(leased),
            Err(error) => {
                let ClientRefusal { code, reason, hint } =
                    pool_acquire_refusal(&self.database, error);
                let message = DiagnosticMessage::fatal(code, reason, hint);
                self.step(|session, cx| {
                    session.end_with_diagnostic(&message, EndReason::Unavailable, cx)
                });
            }
        }
    }

    /// Makes a connection from the pool the session's current server connection.
    fn attach_connection(&mut self, mut leased: LeasedConnection) {
        let UpstreamLink::Shared(pooled_link) = &mut self.link else { return };
        let greeting = &leased.pooled.greeting;

        // This connection's parameters may differ from those that the client was last told.
        // Send a ParameterStatus message for each value that differs.
        if !Arc::ptr_eq(&greeting.parameters, &pooled_link.reported_parameters) {
            for parameter in greeting.parameters.iter() {
                if !pooled_link.reported_parameters.contains(parameter) {
                    let (name, value) = parameter;
                    put_parameter_status(name, value, &mut self.outbox.to_client);
                }
            }
            pooled_link.reported_parameters = Arc::clone(&greeting.parameters);
        }

        if let Some(trace) = self.supervisor.journal.trace() {
            let server = &leased.pooled.cancel_key.server;
            trace.set_server(&self.database.database().dbname, server);
        }

        // The session takes over the server-side state that earlier sessions left behind.
        let backend = std::mem::take(&mut leased.pooled.backend);
        self.session.attach_pooled_connection(
            backend,
            &greeting.names,
            client_encoding(&greeting.parameters),
        );
        pooled_link.leased = Some(leased);
    }

    /// Releases the connection between transactions if other sessions are waiting, so that a
    /// pipelining client cannot starve them.
    pub(crate) fn release_if_contended(&mut self) {
        if self.database.pool().is_some_and(|pool| pool.is_contended()) {
            self.release_connection();
        }
    }

    /// Returns the connection to the pool if it holds no state or pending I/O of this session.
    pub(crate) fn release_connection(&mut self) {
        let UpstreamLink::Shared(PooledLink { key, leased, .. }) = &mut self.link else { return };
        let quiet = |leased: &mut LeasedConnection| {
            let side = &leased.pooled.peer;
            side.inbox.is_empty() && !side.eof && !side.unflushed
        };
        if !leased.as_mut().is_some_and(quiet) || !self.outbox.upstream_bytes_mut().is_empty() {
            return;
        }
        if let Some(pool) = self.database.pool()
            && let Some(backend) = self.session.detach_pooled_connection()
            && let Some(mut given) = leased.take()
        {
            given.pooled.backend = backend;
            given.pooled.peer.stop_read_batching();
            pool.release(key, given);
        }
    }
}
