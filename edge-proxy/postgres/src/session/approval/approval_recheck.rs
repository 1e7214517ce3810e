//! The final check that an approved statement still means what was approved (C4).
//!
//! Another session can replace a view or a function at any time, and by holding a lock it can
//! control when the statement resolves its names. The edge therefore prepares the statement first,
//! which makes the server lock the relations that it uses, and then reads the catalog. If the
//! definitions match the approval, the statement runs in the same transaction.
//!
//! Functions cannot be locked. One that is replaced after this check may still run.

use writ_audit::ProtocolKind;
use writ_enforcement::{PreparePermit, RecheckState};
use writ_model::facts::ValueRetention;
use writ_model::{StatementFacts, StatementKind, sqlstate};

use crate::gate::{Gate, PostgresDecision};
use crate::session::freshness::probe::{DecisionReadiness, PROBE_STATEMENT_NAME, Probe};
use crate::session::freshness::{CatalogReload, CatalogReloadState, FreshnessTracker};
use crate::session::pipeline::LimitCheck;
use crate::session::protocol::ProtocolState;
use crate::session::protocol::pending::PendingReply;
use crate::session::protocol::prepared_names::PreparedNames;
use crate::session::protocol::replies::{ReplyTracker, TransactionStatus};
use crate::session::protocol::transaction_block::is_multi_statement_ending_tx;
use crate::session::{PostgresEnforcer, Session, StepContext};
use crate::wire::frame::{self, client_tag, target_kind};
use crate::wire::write;

/// Returns true if the server resolves the statement's names at Bind. Utility statements such as
/// TRUNCATE resolve them when they run.
fn resolves_names_at_bind(facts: &StatementFacts) -> bool {
    use StatementKind as K;
    let planned = |k: &K| matches!(k, K::Select | K::Insert | K::Update | K::Delete | K::Merge);
    facts.executes.is_empty() && facts.kinds.iter().all(planned)
}

impl<G: Gate> Session<G> {
    /// Reports that [`crate::Effect::RefreshDatabase`] failed. Call [`Session::on_client_bytes`]
    /// afterwards.
    ///
    /// The session fails closed. Unknown names stay opaque (E2), an approved statement does not run
    /// unchecked, and nothing is decided on a catalog that is missing the session's own DDL.
    pub fn on_catalog_reload_failed(&mut self) {
        self.freshness.stale.awaiting_reload = false;
        self.freshness.ddl_race.note_catalog_check_failed();
        if self.freshness.reload == CatalogReloadState::Own {
            self.freshness.reload = CatalogReloadState::Failed;
            self.freshness.stale.catalog = true;
        }
        if let Some(seal) = self.freshness.recheck_state(&mut self.enforcer)
            && *seal == RecheckState::Reading
        {
            *seal = RecheckState::Failed(
                "the definitions of the objects that it uses could not be read".to_owned(),
            );
        }
    }

    /// Advances the last check before an approved statement runs. Another session could have
    /// redefined the statement's objects since the approval, so the edge locks them and then
    /// reloads their definitions. `state` moves from `Open` through `Locking` and `Reading` to
    /// `Done`.
    ///
    /// Returns `None` if it must be called again after the next event, `Some(Ok(()))` once the
    /// objects are locked and their definitions are current, and `Some(Err(reason))` if the check
    /// has failed.
    pub(crate) fn advance_approval_recheck(
        &mut self,
        state: &mut RecheckState,
        decision: &PostgresDecision,
        sent_as: ProtocolKind,
        cx: &mut StepContext<'_>,
    ) -> Option<Result<(), String>> {
        let Session { gate, protocol, freshness, .. } = self;
        let lock_progress = match state {
            RecheckState::Open => freshness.start_locking(decision, sent_as, gate, protocol, cx),
            // A "probe" is a query of the edge's own. The locks are held once their probe has
            // finished.
            RecheckState::Locking if freshness.probe.is_some() => LockProgress::Waiting,
            RecheckState::Locking => LockProgress::Held,
            // Wait until the definitions have been read.
            RecheckState::Reading => {
                if self.freshness.stale.awaiting_reload || self.freshness.probe.is_some() {
                    return None;
                }
                // A catalog that is still stale must be read once more.
                if self.freshness.stale.catalog {
                    let readiness = self.refresh_names_and_catalog(None, cx);
                    if readiness == DecisionReadiness::Wait {
                        return None;
                    }
                }

                *state = RecheckState::Done;
                return Some(Ok(()));
            }
            RecheckState::Done => return Some(Ok(())),
            // A failure is reported once, and the next check starts from the beginning.
            RecheckState::Failed(reason) => {
                let reason = std::mem::take(reason);
                *state = RecheckState::Open;
                return Some(Err(reason));
            }
        };

        match lock_progress {
            LockProgress::NotNeeded => Some(Ok(())),
            LockProgress::Denied => Some(Err("policy now refuses the statement".to_owned())),
            LockProgress::Waiting => None,
            LockProgress::Requested => {
                *state = RecheckState::Locking;
                None
            }
            // The objects can no longer change, so reload their definitions. A session with
            // uncommitted DDL must read them with a probe on its own connection.
            LockProgress::Held => {
                *state = RecheckState::Reading;
                if self.freshness.reload_catalog(cx) == CatalogReload::NeedsProbe {
                    let _ = self.refresh_names_and_catalog(None, cx);
                }
                None
            }
        }
    }

    /// Protects a query string that stores what it reads and also commits, such as `INSERT ...
    /// SELECT ...; COMMIT`.
    ///
    /// Concurrent DDL could make a statement read data that should be masked. The edge normally
    /// rolls such a statement back, but cannot do so after a commit. It therefore locks the objects
    /// and reloads their definitions in advance, as it does for an approved statement.
    ///
    /// Returns `Kept` if the SQL may proceed, and `Wait` while the check is pending.
    pub(crate) fn recheck_self_committing_sql(
        &mut self,
        decision: &PostgresDecision,
        cx: &mut StepContext<'_>,
    ) -> LimitCheck {
        let Session { gate, protocol, freshness, .. } = self;
        let facts = &decision.facts;
        let needs_check = is_multi_statement_ending_tx(facts)
            && protocol.replies.may_need_ddl_race_rollback(facts, gate, freshness);
        if !needs_check {
            return LimitCheck::Kept;
        }

        // The locks last only until the transaction ends, so they cannot protect a statement that
        // stores data after the COMMIT or ROLLBACK.
        if facts.rows.retention == ValueRetention::KeptBehindEnd {
            return LimitCheck::Refused(gate.refuse(
                sqlstate::REFUSED,
                "the query string ends a transaction and then stores data that it reads",
                "send the COMMIT or ROLLBACK by itself, then the rest",
            ));
        }

        // The state is moved out during the check, which borrows the whole session.
        let rechecks = freshness.rechecks.get_or_insert_default();
        let mut state = std::mem::take(&mut rechecks.recheck);
        let outcome = self.advance_approval_recheck(&mut state, decision, ProtocolKind::Simple, cx);
        self.freshness.rechecks.get_or_insert_default().recheck = state;

        match outcome {
            None => LimitCheck::Wait,
            Some(Ok(())) => LimitCheck::Kept,
            Some(Err(reason)) => {
                let hint = "run it again, statement by statement";
                LimitCheck::Refused(self.gate.refuse(sqlstate::REFUSED, &reason, hint))
            }
        }
    }
}

impl PreparedNames {
    /// Returns the SQL of the prepared statements that a statement executes, ordered by name.
    pub(crate) fn prepared_sql_executed_by(&self, decision: &PostgresDecision) -> Vec<&[u8]> {
        let mut texts: Vec<&[u8]> = Vec::new();
        for name in &decision.facts.executes {
            let name = name.as_bytes();
            let by_sql = self.by_sql.get(name).into_iter().flatten();
            texts.extend(by_sql.map(|prepared| &*prepared.text));
            texts.extend(self.statements.get(name).map(|prepared| &*prepared.decision.text));
        }
        texts
    }
}

impl FreshnessTracker {
    /// Makes the server lock the objects that the SQL statements in `texts` reference, without
    /// running them. Preparing a statement takes its locks, and they last until the transaction
    /// ends even if the statement is closed at once.
    ///
    /// Returns true if messages were sent, so that the caller must wait for their replies.
    fn lock_objects_by_preparing(
        &mut self,
        permit: PreparePermit,
        texts: &[String],
        protocol: &mut ProtocolState,
        cx: &mut StepContext<'_>,
    ) -> bool {
        // A server that expects another encoding than UTF-8 can be sent only ASCII.
        let reads_utf8 = protocol.server_reads_utf8();
        let mut readable_texts = Vec::new();
        for text in texts {
            if reads_utf8 || text.is_ascii() {
                readable_texts.push(text.clone());
            } else if let Some(ascii) = writ_postgres::to_ascii_sql(text) {
                readable_texts.push(ascii);
            }
        }
        if readable_texts.is_empty() {
            return false;
        }

        let out = cx.out.prepare_buffer(permit);
        for text in &readable_texts {
            write::parse_frame(PROBE_STATEMENT_NAME, text.as_bytes(), &[], out);
            write::close_frame(target_kind::STATEMENT, PROBE_STATEMENT_NAME, out);
        }
        // Use Flush, because Sync would end an implicit transaction.
        write::empty_frame(client_tag::FLUSH, out);

        // Each Parse and each Close has a reply. Queue those as the edge's own, so that they are
        // not passed on to the client.
        let reply_count = 2 * readable_texts.len();
        for number in 1..=reply_count {
            protocol.replies.pending.push_back(PendingReply::Own { last: number == reply_count });
        }
        self.probe = Some(Probe::for_locks());
        true
    }

    /// Starts to lock the objects of an approved statement, which the client sent as `sent_as`.
    fn start_locking(
        &mut self,
        decision: &PostgresDecision,
        sent_as: ProtocolKind,
        gate: &impl Gate,
        protocol: &mut ProtocolState,
        cx: &mut StepContext<'_>,
    ) -> LockProgress {
        let Some(locking_sql) = gate.locking_statements(decision) else {
            return LockProgress::NotNeeded;
        };
        if !protocol.replies.check_all_answered_or_flush(cx) {
            return LockProgress::Waiting;
        }
        let Some(permit) = PreparePermit::new(decision) else { return LockProgress::Denied };

        // A query or DML statement in a portal holds its locks once its Bind is answered.
        if sent_as == ProtocolKind::Execute && resolves_names_at_bind(&decision.facts) {
            return LockProgress::Held;
        }

        let awaits_replies = self.lock_objects_by_preparing(permit, &locking_sql, protocol, cx);
        if awaits_replies { LockProgress::Requested } else { LockProgress::Held }
    }

    fn recheck_state<'s>(
        &'s mut self,
        enforcer: &'s mut PostgresEnforcer,
    ) -> Option<&'s mut RecheckState> {
        match enforcer.admission.held_mut() {
            Some(held) => Some(&mut held.recheck),
            _ => self.rechecks.as_deref_mut().map(|rechecks| &mut rechecks.recheck),
        }
    }

    /// Handles a server error while the locks are being taken.
    pub(crate) fn on_lock_error(
        &mut self,
        body: &[u8],
        replies: &mut ReplyTracker,
        enforcer: &mut PostgresEnforcer,
        cx: &mut StepContext<'_>,
    ) {
        let message = frame::error_field(body, b'M').unwrap_or_default();
        let reason = format!("the database reported: {}", String::from_utf8_lossy(message));
        if let Some(seal) = self.recheck_state(enforcer) {
            *seal = RecheckState::Failed(reason);
        }
        // The server skips the rest of the probe until Sync.
        replies.pending.retain(|pending| !matches!(pending, PendingReply::Own { .. }));
        replies.pending.push_back(PendingReply::OwnSync);
        write::empty_frame(b'S', cx.out.control_buffer());
        replies.end_series();
    }

    /// Returns true if the server is taking locks for a statement, and so may be blocked by other
    /// sessions.
    pub(crate) fn is_acquiring_locks(&self) -> bool {
        self.probe.as_ref().is_some_and(Probe::takes_locks)
    }

    /// Returns true if the locks are held in an implicit transaction, which a Sync from the edge
    /// would end.
    pub(crate) fn holds_locks_in_implicit_tx(
        &self,
        replies: &ReplyTracker,
        enforcer: &PostgresEnforcer,
    ) -> bool {
        let seal = match enforcer.admission.held() {
            Some(held) => Some(&held.recheck),
            _ => self.rechecks.as_deref().map(|rechecks| &rechecks.recheck),
        };
        seal.is_some_and(|seal| {
            matches!(seal, RecheckState::Locking | RecheckState::Reading | RecheckState::Done)
        }) && replies.transaction == TransactionStatus::Idle
    }
}

/// The progress of locking an approved statement's objects.
enum LockProgress {
    /// The statement references nothing that could change.
    NotNeeded,
    /// Policy now denies the statement.
    Denied,
    /// The server must first answer earlier messages.
    Waiting,
    /// The messages that take the locks have just been sent.
    Requested,
    /// No lock remains to be taken.
    Held,
}
