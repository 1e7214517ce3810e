//! Transaction pooling: tracks which upstream connection a session holds, and when it can be
//! released.
//!
//! A session keeps its connection during a transaction, an unfinished extended-query series, or a
//! pending reply. A statement that leaves session state behind (settings, temporary relations,
//! locks) *pins* the connection: the session keeps it until it ends, and it is never reused. Opaque
//! statements pin too (E2). Prepared statements do not pin. Each connection tracks its statements
//! by name, and missing ones are prepared again.

use std::collections::{BTreeSet, HashMap};
use std::sync::Arc;

use writ_audit::SessionProfile;
use writ_enforcement::{EndReason, PreparePermit};
use writ_model::sqlstate::SqlState;
use writ_model::{StatementFacts, StatementKind};

use super::pinning::pin_reason;
use crate::gate::{Gate, PostgresDecision, SessionNames};
use crate::outbox::Effect;
use crate::session::protocol::ProtocolState;
use crate::session::protocol::pending::{PendingReply, UndoRecord};
use crate::session::protocol::prepared_names::{PreparedNames, PreparedStatement};
use crate::session::protocol::replies::{CopyInState, ReplyTracker, TransactionStatus};
use crate::session::running::RunningStatement;
use crate::session::{PostgresEnforcer, Session, StepContext};
use crate::wire::write;

/// The maximum number of prepared statement names per connection. A connection with more is not
/// reused.
pub const BACKEND_STATEMENTS_MAX: usize = 1_024;
/// A statement name that is never prepared.
const UNUSED_STATEMENT_NAME: &[u8] = b"writ_nothing";

/// A prepared statement as it exists on a connection.
#[derive(Debug, Clone)]
struct BackendStatement {
    decision: Arc<PostgresDecision>,
    types: Arc<[u8]>,
}

/// The prepared statements on a pooled connection, from all sessions that have used it.
#[derive(Debug, Default)]
pub struct BackendStatements {
    /// Statements by name. `None` means that it is unknown whether a statement exists under the
    /// name, or which.
    statements: HashMap<Box<[u8]>, Option<BackendStatement>, ahash::RandomState>,
    /// True if SQL may have prepared or deallocated any statement.
    changed_by_sql: bool,
}

impl BackendStatements {
    /// Returns true if the connection has too many statements and should be replaced.
    #[must_use]
    pub fn has_too_many_statements(&self) -> bool {
        self.statements.len() > BACKEND_STATEMENTS_MAX
    }

    #[inline]
    fn has_statement(&self, name: &[u8], decision: &Arc<PostgresDecision>, types: &[u8]) -> bool {
        let Some(Some(known)) = self.statements.get(name) else { return false };
        let same = Arc::ptr_eq(&known.decision, decision)
            || known.decision.sql_to_send() == decision.sql_to_send();
        same && *known.types == *types
    }

    /// Returns true if the connection may have a statement under `name` other than the session's
    /// own.
    fn may_have_conflicting_statement(&self, name: &[u8], own: Option<&PreparedStatement>) -> bool {
        self.statements.contains_key(name)
            && !own.is_some_and(|own| self.has_statement(name, &own.decision, &own.types))
    }

    /// Returns true if the connection has this statement with the same SQL, facts and types, so
    /// that another Parse would give the same result.
    fn has_identical_statement(&self, name: &[u8], prepared: &PreparedStatement) -> bool {
        let Some(Some(known)) = self.statements.get(name) else { return false };
        let known_of = &known.decision;
        let own = &prepared.decision;
        let same = Arc::ptr_eq(known_of, own)
            || (known_of.sql_to_send() == own.sql_to_send() && known_of.facts == own.facts);
        same && known.types == prepared.types
    }

    /// Marks these names as unknown while a DEALLOCATE is in flight, because it may fail.
    fn mark_unknown(&mut self, names: &BTreeSet<Option<String>>) {
        for name in names {
            match name {
                Some(name) => drop(self.statements.insert(name.as_bytes().into(), None)),
                None => self.statements.values_mut().for_each(|known| *known = None),
            }
        }
    }

    /// Marks all names as unknown, because a statement in flight may prepare or deallocate any of
    /// them.
    pub(crate) fn mark_all_unknown(&mut self) {
        self.statements.values_mut().for_each(|known| *known = None);
        self.changed_by_sql = true;
    }
}

/// The upstream connection that a session holds.
#[derive(Debug)]
pub(crate) enum ConnectionLease {
    /// A dedicated connection for the whole session.
    Own,
    /// No connection. `is_requested` is true while the session waits for one. `abort_code` is the error for a
    /// waiting message whose wait was cancelled.
    None { is_requested: bool, abort_code: Option<SqlState> },
    /// A pooled connection.
    Shared { backend: BackendStatements, pin: Option<&'static str> },
    /// The session is moving to a connection of another login. The client's messages wait.
    Changing,
}

impl ConnectionLease {
    /// No connection is held or requested.
    const NOTHING: Self = Self::None { is_requested: false, abort_code: None };

    /// Returns a lease for a connection that no other session uses, but that may lack the session's statements.
    pub(crate) fn unshared(backend: BackendStatements) -> Self {
        Self::Shared { backend, pin: Some("session pooling") }
    }

    /// Takes the lease of a connection that is set aside. The session's statements may change in the
    /// meantime, so even a dedicated connection is tracked from now on.
    pub(crate) fn take_for_parked_connection(&mut self, prepared: &PreparedNames) -> Self {
        let lease = std::mem::replace(self, Self::Changing);
        let Self::Own = lease else { return lease };
        let known = |it: &PreparedStatement| BackendStatement {
            decision: Arc::clone(&it.decision),
            types: Arc::clone(&it.types),
        };
        let statements =
            prepared.statements.named_entries().map(|(name, it)| (name.into(), Some(known(it))));
        Self::unshared(BackendStatements {
            statements: statements.collect(),
            changed_by_sql: !prepared.by_sql.is_empty(),
        })
    }

    fn backend_statements(&mut self) -> Option<&mut BackendStatements> {
        match self {
            Self::Shared { backend, .. } => Some(backend),
            Self::Own | Self::None { .. } | Self::Changing => None,
        }
    }

    /// Returns true if the client's next message cannot be handled with a server connection yet.
    ///
    /// With pooling, a session holds no connection between transactions. This asks the pool for one
    /// when it is needed.
    #[inline]
    pub(crate) fn must_await_connection(
        &mut self,
        replies: &ReplyTracker,
        enforcer: &PostgresEnforcer,
        cx: &mut StepContext<'_>,
    ) -> bool {
        let ConnectionLease::None { is_requested, abort_code } = self else {
            // The session has a connection, which it can use unless it is moving to another login.
            return matches!(*self, ConnectionLease::Changing);
        };

        if replies.skipping_to_sync || abort_code.is_some() {
            // The wait for a connection was aborted. The caller answers the message with an error,
            // or skips it, so no connection is requested.
            return true;
        }

        // A statement that is held until people approve it needs no connection yet. If it took one,
        // held statements could exhaust the pool.
        if enforcer.admission.waits_for_votes() {
            return false;
        }

        if !*is_requested {
            *is_requested = true;
            cx.out.effects.push(Effect::Acquire);
        }
        true
    }

    /// Pins the connection if a forwarded statement leaves session state in it.
    #[inline]
    pub(crate) fn pin_if_stateful(&mut self, facts: &StatementFacts) {
        let ConnectionLease::Shared { backend, pin } = self else { return };
        backend.mark_unknown(&facts.deallocates);
        let Some(why) = pin_reason(facts) else { return };
        *pin = Some(why);
        let unnames = !facts.opaque.is_empty() || facts.kinds.contains(&StatementKind::Discard);
        if unnames || !facts.prepares.is_empty() {
            backend.mark_all_unknown();
        }
    }

    /// Pins the connection because the server reported a changed setting, which other sessions
    /// would not know about.
    pub(crate) fn pin_for_setting(&mut self) {
        if let ConnectionLease::Shared { pin, .. } = self {
            *pin = Some("a setting that changed");
        }
    }

    /// Returns true if a statement could read another session's state. `currval` and `lastval` are
    /// per connection.
    #[inline]
    pub(crate) fn may_read_other_sessions_state(
        &self,
        facts: &StatementFacts,
        replies: &ReplyTracker,
    ) -> bool {
        let remembers =
            |name: &String| matches!(name.as_str(), "pg_catalog.currval" | "pg_catalog.lastval");
        !matches!(*self, ConnectionLease::Own | ConnectionLease::Shared { pin: Some(_), .. })
            && replies.transaction == TransactionStatus::Idle
            && facts.functions.iter().any(remembers)
    }

    /// Marks a statement name as unknown, because the server skipped a message about it after an
    /// error.
    pub(crate) fn mark_statement_name_unknown(&mut self, name: &[u8]) {
        let known = self.backend_statements().and_then(|backend| backend.statements.get_mut(name));
        known.into_iter().for_each(|known| *known = None);
    }

    /// Returns true if the connection's statement under `name` is the one that this session
    /// prepared (E1).
    #[inline]
    pub(crate) fn backend_has_statement(&self, name: &[u8], prepared: &PreparedStatement) -> bool {
        match self {
            ConnectionLease::Own => true,
            ConnectionLease::None { .. } | ConnectionLease::Changing => false,
            ConnectionLease::Shared { backend, .. } => {
                backend.has_statement(name, &prepared.decision, &prepared.types)
            }
        }
    }

    fn backend_has_identical_statement(&self, name: &[u8], prepared: &PreparedStatement) -> bool {
        matches!(self, ConnectionLease::Shared { backend, .. } if backend.has_identical_statement(name, prepared))
    }

    /// Returns true if the session has a dedicated connection.
    pub(crate) fn is_dedicated(&self) -> bool {
        matches!(*self, ConnectionLease::Own)
    }

    /// Returns true if `EXECUTE name` could run a statement that another session prepared on this
    /// connection (E1).
    pub(crate) fn backend_may_have_name_conflict(
        &self,
        name: &[u8],
        prepared: &PreparedNames,
    ) -> bool {
        match self {
            ConnectionLease::Own => false,
            ConnectionLease::None { .. } | ConnectionLease::Changing => true,
            ConnectionLease::Shared { backend, .. } => {
                backend.may_have_conflicting_statement(name, prepared.statements.get(name))
            }
        }
    }

    /// Records that a forwarded Query drops the unnamed statement and the unnamed portal.
    #[inline]
    pub(crate) fn note_unnamed_dropped(&mut self, prepared: &mut PreparedNames) {
        prepared.portals.remove(b"");
        if !self.is_dedicated() {
            self.note_prepared(b"", None);
            // It must not be prepared again on any later connection.
            prepared.statements.remove(b"");
        }
    }

    /// Records that the connection's statement under `name` was replaced or closed.
    #[inline]
    pub(crate) fn note_prepared(&mut self, name: &[u8], prepared: Option<&PreparedStatement>) {
        let Some(backend) = self.backend_statements() else { return };
        match prepared {
            // The name stays unknown, because the Close has not been answered yet.
            None => backend.statements.insert(name.into(), None),
            Some(PreparedStatement { decision, types, .. }) => {
                let known =
                    BackendStatement { decision: Arc::clone(decision), types: Arc::clone(types) };
                backend.statements.insert(name.into(), Some(known))
            }
        };
    }

    /// Prepares the session's statement `name` again, on a server connection that lacks it. This is
    /// needed with pooling, where the client may have prepared it on another connection.
    ///
    /// If the server rejects the Parse, `undo` says what the session's name reverts to. With
    /// `UndoRecord::Nothing`, the session keeps its current statement.
    pub(crate) fn reprepare_on_backend(
        &mut self,
        name: &[u8],
        prepared: &PreparedStatement,
        undo: UndoRecord,
        protocol: &mut ProtocolState,
        cx: &mut StepContext<'_>,
    ) {
        // There is a permit only if the policy decision allows the server to parse this SQL.
        // Otherwise SQL that fails is sent, so that the server raises an error.
        let (text, out) = match PreparePermit::new(&prepared.decision) {
            Some(permit) => {
                (protocol.encoded_sql(&prepared.decision), cx.out.prepare_buffer(permit))
            }
            None => (write::FAILING_SUBSTITUTE_SQL, cx.out.control_buffer()),
        };

        // Close any statement (`S`) of that name first, because Parse does not replace one.
        write::close_frame(b'S', name, out);
        write::parse_frame(name, text, &prepared.types, out);

        let current_statement = protocol.prepared.statements.get(name).cloned().map(Box::new);
        let undo = match undo {
            UndoRecord::Nothing => UndoRecord::Statement(name.into(), current_statement),
            undo => undo,
        };

        // The client sent neither the Close nor the Parse, so their replies are queued as
        // `Renewal`, which is not forwarded.
        protocol.replies.pending.push_back(PendingReply::Renewal(UndoRecord::Nothing));
        protocol.replies.pending.push_back(PendingReply::Renewal(undo));
        protocol.replies.mark_series_open();
        self.note_prepared(name, Some(prepared));
    }

    /// Closes another session's statement under `name`, so that this session can use the name.
    #[inline]
    fn close_conflicting_statement(
        &mut self,
        name: &[u8],
        replies: &mut ReplyTracker,
        cx: &mut StepContext<'_>,
    ) {
        let Some(backend) = self.backend_statements() else { return };
        let taken = backend.statements.get_mut(name).map(|known| *known = None).is_some();
        if taken && !name.is_empty() {
            write::close_frame(b'S', name, cx.out.control_buffer());
            replies.pending.push_back(PendingReply::Renewal(UndoRecord::Nothing));
            replies.flushed = false;
        }
    }

    /// Prepares the connection for PREPARE and DEALLOCATE, so that each name is taken or free
    /// exactly as on a dedicated connection.
    #[inline]
    pub(crate) fn sync_statement_names(
        &mut self,
        facts: &StatementFacts,
        protocol: &mut ProtocolState,
        cx: &mut StepContext<'_>,
    ) {
        if facts.changes_prepared_statements() {
            self.sync_changed_statement_names(facts, protocol, cx);
        }
    }

    #[cold]
    fn sync_changed_statement_names(
        &mut self,
        facts: &StatementFacts,
        protocol: &mut ProtocolState,
        cx: &mut StepContext<'_>,
    ) {
        for name in prepared_names_in(facts) {
            let name = name.as_bytes();
            match protocol.prepared.statements.get(name).cloned() {
                None => self.close_conflicting_statement(name, &mut protocol.replies, cx),
                Some(own) if !self.backend_has_statement(name, &own) => {
                    self.reserve_statement_name(name, &mut protocol.replies, cx)
                }
                Some(_) => {}
            }
        }
    }

    /// Returns true if a name used by PREPARE or DEALLOCATE depends on pending replies.
    #[inline]
    pub(crate) fn are_statement_names_pending(
        &self,
        facts: &StatementFacts,
        replies: &mut ReplyTracker,
        cx: &mut StepContext<'_>,
    ) -> bool {
        !self.is_dedicated()
            && prepared_names_in(facts).any(|name| {
                let name = name.as_bytes();
                replies.is_statement_pending(name) || replies.awaits_deallocate(name, cx)
            })
    }

    /// Prepares an empty statement under a name that the session prepared on another connection, so
    /// that the server finds the name taken. Unlike the real statement, an empty one cannot fail to
    /// parse.
    fn reserve_statement_name(
        &mut self,
        name: &[u8],
        replies: &mut ReplyTracker,
        cx: &mut StepContext<'_>,
    ) {
        let out = cx.out.control_buffer();
        write::close_frame(b'S', name, out);
        write::parse_frame(name, b"", &[], out);
        replies.pending.push_back(PendingReply::Renewal(UndoRecord::Nothing));
        replies.pending.push_back(PendingReply::Renewal(UndoRecord::Nothing));
        self.note_prepared(name, None);
        replies.mark_series_open();
    }

    /// Handles a client's Parse of the statement `name` when the server connection is pooled.
    ///
    /// Such a connection may lack this session's prepared statements, or have those of other
    /// sessions. The client must still see the behavior of a connection of its own. Returns true if
    /// the Parse needs no forwarding, and false if the caller must forward it.
    #[inline]
    pub(crate) fn handle_pooled_parse(
        &mut self,
        name: &[u8],
        prepared: &PreparedStatement,
        protocol: &mut ProtocolState,
        cx: &mut StepContext<'_>,
    ) -> bool {
        if self.is_dedicated() {
            return false;
        }

        // Case 1: the session has already prepared this name, so the Parse must fail. That is
        // certain only if no SQL has prepared or deallocated statements on the connection.
        let is_named = !name.is_empty();
        if is_named
            && let ConnectionLease::Shared {
                backend: BackendStatements { changed_by_sql: false, .. },
                ..
            } = *self
            && let Some(existing) = protocol.prepared.statements.get(name).cloned()
        {
            // The server raises its duplicate statement error only if it knows the name.
            if !self.backend_has_statement(name, &existing) {
                self.reserve_statement_name(name, &mut protocol.replies, cx);
            }
            return false;
        }

        // Case 2: the connection already has the same statement, so it is not parsed again.
        if is_named
            && self.backend_has_identical_statement(name, prepared)
            && !protocol.replies.may_be_in_failed_transaction()
        {
            // The client's reply must keep its place among the others. So a Close that does nothing
            // is sent, and its reply stands in for that of the Parse.
            write::close_frame(b'S', UNUSED_STATEMENT_NAME, cx.out.control_buffer());
            protocol.replies.mark_series_open();
            let undo = protocol.prepared.set_statement(name, Some(prepared.clone()));
            protocol.replies.pending.push_back(PendingReply::Known(undo));
            return true;
        }

        // Case 3: the Parse is forwarded, so another session's statement must not occupy its name.
        self.close_conflicting_statement(name, &mut protocol.replies, cx);
        self.note_prepared(name, Some(prepared));
        false
    }
}

/// Returns the names of the prepared statements that the SQL creates or deallocates.
#[inline]
fn prepared_names_in(facts: &StatementFacts) -> impl Iterator<Item = &String> {
    facts.prepares.iter().chain(facts.deallocates.iter().flatten())
}

impl<G: Gate> Session<G> {
    /// Creates a session that takes a connection from a pool when it needs one.
    #[must_use]
    pub fn pooled(gate: G, profile: SessionProfile, client_encoding: &str) -> Self {
        Self { lease: ConnectionLease::NOTHING, ..Self::new(gate, profile, client_encoding) }
    }

    /// Attaches a connection after [`Effect::Acquire`]. `names` is its name resolution state. Call
    /// [`Session::on_client_bytes`] afterwards.
    pub fn attach_pooled_connection(
        &mut self,
        backend: BackendStatements,
        names: &SessionNames,
        client_encoding: &str,
    ) {
        self.protocol.set_client_encoding(client_encoding);
        if **self.gate.names() != *names {
            self.gate.set_names(names.clone());
        }
        self.lease = ConnectionLease::Shared { backend, pin: None };
    }

    /// Returns the reason that the connection is pinned to this session, if it is.
    #[must_use]
    pub fn pin_reason(&self) -> Option<&'static str> {
        match &self.lease {
            ConnectionLease::Own => Some("session pooling"),
            ConnectionLease::Shared { pin, .. } => *pin,
            ConnectionLease::None { .. } | ConnectionLease::Changing => None,
        }
    }

    /// Releases the connection if it holds no state of this session.
    pub fn detach_pooled_connection(&mut self) -> Option<BackendStatements> {
        if !self.can_detach() {
            return None;
        }
        match std::mem::replace(&mut self.lease, ConnectionLease::NOTHING) {
            ConnectionLease::Shared { backend, .. } => Some(backend),
            ConnectionLease::Own | ConnectionLease::None { .. } | ConnectionLease::Changing => None,
        }
    }

    /// Returns true if the session has a pooled connection that can be released.
    #[must_use]
    pub fn can_detach(&self) -> bool {
        let waits_on_it =
            self.enforcer.admission.is_pending() && !self.enforcer.admission.waits_for_votes();
        // After an abrupt end, the next session would receive the replies still in flight.
        matches!(self.end_reason, None | Some(EndReason::Terminated))
            && matches!(self.lease, ConnectionLease::Shared { pin: None, .. })
            && self.protocol.replies.is_idle()
            && !self.protocol.replies.skipping_to_sync
            && self.protocol.replies.copy_in == CopyInState::No
            && !self.enforcer.usage.must_run_alone()
            && self.freshness.probe.is_none()
            && !self.freshness.stale.names
            && self.protocol.frames.is_at_boundary()
            && !waits_on_it
    }
}

impl ReplyTracker {
    /// Returns true if a DEALLOCATE in flight may drop the statement `name`, so that the caller
    /// must wait for its reply.
    #[inline]
    pub(crate) fn awaits_deallocate(&mut self, name: &[u8], cx: &mut StepContext<'_>) -> bool {
        let drops = |run: &RunningStatement| {
            let names = &run.decision.facts.deallocates;
            names.iter().any(|dropped| dropped.as_ref().is_none_or(|n| n.as_bytes() == name))
        };
        let awaits = !name.is_empty()
            && self.pending.iter().any(|p| p.running_statement().is_some_and(drops));
        if awaits {
            self.flush(cx);
        }
        awaits
    }

    /// Returns true if the connection is pooled and the statement under `name` depends on pending
    /// replies, which determine what to send.
    pub(crate) fn is_pooled_statement_pending(&self, name: &[u8], lease: &ConnectionLease) -> bool {
        !lease.is_dedicated() && self.is_statement_pending(name)
    }
}
