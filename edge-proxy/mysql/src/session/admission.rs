//! Admits a statement: applies the rate limit, decides it, and waits for its approval and its record.
//!
//! The protocol has no notice, so the edge cannot ask a client to wait. A held statement therefore waits only briefly, and its
//! approval is for one later run by the same principal (C4).

use std::sync::Arc;

use writ_audit::ProtocolKind;
use writ_decision::simulation::may_read_catalog;
use writ_enforcement::script::ScriptPlanner;
use writ_enforcement::{
    AdmissionEvent, AdmissionKind, AdmissionOutcome, ApprovalPurpose, ApprovalSubmission,
    ApprovalUpdate, ApproverView, Budgets, DiagnosticMessage, EndReason, Engine, EngineContext,
    EngineDecision, HeldStatement, HoldCheck, HoldPlan, MeterPlan, PreparePermit, ReadyRequest,
    RequestKind, RequestStart, SubmissionResult, abandon_pending_admission,
    record_unrunnable_statement, try_admit_statement,
};
use writ_model::approval::impact::{DryRunResult, Impact};
use writ_model::digest::DigestBuilder;
use writ_model::{
    BasisDigest, DurationMs, JointDigest, OpaqueReason, StatementKind, Timestamp, sqlstate,
};
use writ_mysql::{EdgeCall, quote_name};

use super::closing::lost_access_error;
use super::exchange::{Exchange, revoked_failure};
use super::measurement::can_undo;
use super::{MysqlSession, RequestForm, Run, ServerSideState, SessionPhase, StatementRequest};
use crate::estimate::{RowEstimate, RowEstimateQuery};
use crate::gate::MysqlGate;
use crate::gate::decision::MysqlDecision;
use crate::gate::state::DdlProgress;
use crate::outbox::{MysqlEffect, MysqlStep};
use crate::wire::error::NEEDS_PREPARE;
use crate::wire::parameters::BoundValues;
use crate::wire::reply::IN_TRANSACTION;

/// The time for which a held statement waits while its session may have locks.
const HOLD_TIMEOUT_WITH_LOCKS: DurationMs = DurationMs::from_seconds(30);

/// A session while it handles one statement.
pub(super) struct CurrentStatement<'s, 'c> {
    session: &'s mut MysqlSession,
    request: &'s StatementRequest,
    cx: &'s mut MysqlStep<'c>,
}

impl MysqlSession {
    pub(super) fn engine<'s, 'c>(
        &'s mut self,
        request: &'s StatementRequest,
        cx: &'s mut MysqlStep<'c>,
    ) -> CurrentStatement<'s, 'c> {
        CurrentStatement { session: self, request, cx }
    }

    /// Applies the rate limit and policy to a client's statement, and then starts or refuses it.
    ///
    /// Returns true if the session can continue at once. Returns false if the session has ended, or
    /// if the statement must wait. In that case `keep_admitting` stores the request, and this
    /// function is called with it again after the next event.
    pub(super) fn admit(
        &mut self,
        mut request: Box<StatementRequest>,
        cx: &mut MysqlStep<'_>,
    ) -> bool {
        // The rate limit may delay or refuse the request. A refusal is kept until the end of this
        // function, because its audit record needs policy's decision too.
        let kind = request_kind(&request.form);
        let start = self.enforcer.begin_request(&mut self.gate, kind, cx.now);
        let rate_limit_result = match start {
            RequestStart::Ready(ready) => Ok(ready),
            RequestStart::Refuse(error) => Err(*error),
            RequestStart::Wait => return self.keep_admitting(request),
            // The request waits, and the caller must set a timer for its turn.
            RequestStart::Wake { at, refused } => {
                cx.out.effects.push(MysqlEffect::Throttle { at, refused });
                return self.keep_admitting(request);
            }
            // The user is no longer allowed to be connected.
            RequestStart::End(error) => {
                let failure = revoked_failure(&error);
                self.end(&failure.error, failure.reason, cx);
                return false;
            }
        };
        // The session also ends if its variables or temporary tables may hold values that have
        // since been hidden from the user.
        if let Some(error) = lost_access_error(&self.server, &self.gate) {
            self.end(&error, EndReason::Revoked, cx);
            return false;
        }

        // The decision relies on the edge's copy of the table definitions. If that copy may be out
        // of date, reload it and decide again, but only once for each request.
        let decision = self.decide(&mut request, cx.now);
        if may_need_newer_catalog(&self.gate, &decision) && !request.has_reloaded {
            request.has_reloaded = true;
            self.reload_catalog(cx);
            return self.keep_admitting(request);
        }

        match rate_limit_result {
            Ok(ready) => self.admit_decided(request, &decision, ready, cx),
            Err(error) => self.refuse_unrunnable(&request, &decision, error, cx),
        }
    }

    /// Takes the next step for a statement that has passed the rate limit and has policy's
    /// `decision`. `ready` is the proof of the former.
    ///
    /// Returns true if the statement was refused or something was started for it. Returns false if
    /// it must wait for an approval or for its audit record.
    fn admit_decided(
        &mut self,
        mut request: Box<StatementRequest>,
        decision: &Arc<MysqlDecision>,
        ready: ReadyRequest,
        cx: &mut MysqlStep<'_>,
    ) -> bool {
        if let Some(obstacle) = self.find_obstacle(&request, decision) {
            return self.refuse_unrunnable(&request, decision, obstacle, cx);
        }

        // Preparing a statement runs nothing, so it needs neither an approval nor an audit record.
        if matches!(request.form, RequestForm::Prepare)
            && let Some(permit) = PreparePermit::new(decision)
        {
            self.enforcer.throttle.end_request();
            self.phase = Exchange::for_prepare(request, permit);
            return true;
        }

        // During a migration, a statement that would need an approval is exempt if it discards no
        // data. `decision.data_check` is a query that finds that out. Run it first, unless it has
        // already run or the statement is already waiting. The statement is admitted again after
        // it.
        if let Some(query) = &decision.data_check
            && request.data_check.as_ref().is_none_or(|(checked, _)| checked != query)
            && !self.enforcer.admission.is_pending()
        {
            // Until the query answers, assume that data would be lost.
            let drops_no_data = false;
            request.data_check = Some((query.clone(), drops_no_data));
            self.phase = Exchange::for_data_check(request);
            return true;
        }

        self.try_start(request, decision, ready, cx)
    }

    /// Records and refuses a statement that cannot run, whatever policy says.
    fn refuse_unrunnable(
        &mut self,
        request: &StatementRequest,
        decision: &Arc<MysqlDecision>,
        error: DiagnosticMessage,
        cx: &mut MysqlStep<'_>,
    ) -> bool {
        let mut engine = self.engine(request, cx);
        abandon_pending_admission(&mut engine, "the statement can no longer run");
        let run = record_unrunnable_statement(&mut engine, decision, error);
        self.refuse(run, Some(request), cx)
    }

    /// Starts a statement if it has its audit record and any approval that it needs, or refuses it
    /// if it cannot run. Returns true in both cases.
    ///
    /// Returns false if it must keep waiting. The request is then stored for another attempt.
    fn try_start(
        &mut self,
        request: Box<StatementRequest>,
        decision: &Arc<MysqlDecision>,
        ready: ReadyRequest,
        cx: &mut MysqlStep<'_>,
    ) -> bool {
        // KILL and calls of Writ's own functions are answered by the edge, and never reach the
        // server.
        let effects = &decision.session;
        let edge_action = match effects.kill {
            Some(kill) => Some(MysqlEffect::Kill(kill)),
            None => effects.call.map(MysqlEffect::Call),
        };
        // A meter counts the rows that a statement returns or changes on the server, so those
        // statements need none.
        let meter = match edge_action {
            Some(_) => MeterPlan::Skip,
            None => MeterPlan::Start { cursor: None, is_required: false },
        };

        // The record names the account that runs the statement.
        let uses_main_login = self.gate.moves_to_main_login(decision);
        if uses_main_login {
            self.enforcer.recorder.set_role(Some(&self.gate.state().database.username));
        }
        let outcome = try_admit_statement(&mut self.engine(&request, cx), decision, ready, meter);
        if uses_main_login {
            self.enforcer.recorder.set_role(None);
        }

        match outcome {
            AdmissionOutcome::Wait => self.keep_admitting(request),
            AdmissionOutcome::Refuse(run) => self.refuse(run, Some(&request), cx),
            AdmissionOutcome::Go(permit, run) => {
                match edge_action {
                    Some(effect) => {
                        cx.out.effects.push(effect);
                        self.phase = SessionPhase::Answering(Box::new(run));
                    }
                    None => self.start_statement(request, permit, run),
                }
                true
            }
        }
    }

    fn keep_admitting(&mut self, request: Box<StatementRequest>) -> bool {
        self.phase = SessionPhase::Admitting(request);
        false
    }

    pub(super) fn reload_catalog(&mut self, cx: &mut MysqlStep<'_>) {
        self.waits_for_shell = true;
        cx.out.effects.push(MysqlEffect::ReloadCatalog);
    }

    /// Checks for technical reasons why this session cannot safely run a statement that policy does
    /// not deny. Returns the error for the client, or `None` if there is no such reason.
    fn find_obstacle(
        &self,
        request: &StatementRequest,
        decision: &MysqlDecision,
    ) -> Option<DiagnosticMessage> {
        // A denied statement gets the error of its denial instead.
        if decision.is_denied() {
            return None;
        }
        // The statement must not store a mask as data, or show messages that the edge cannot check.
        if let Some(error) = self.server.find_masking_obstacle(request, decision) {
            return Some(error);
        }
        // It must not ask for a row count that one of the edge's own statements has overwritten.
        if let Some(error) = self.server.find_overwritten_count(request, decision) {
            return Some(error);
        }

        // The edge rewrites SQL to mask columns. If the rewritten SQL has changed since the
        // statement was prepared, the edge must prepare it again. That is unsafe if the default
        // database or the character set has changed too, because its names could then mean
        // something else.
        let names = &self.server.names;
        if let RequestForm::Execute(id, _) = &request.form
            && let Some(prepared) = self.prepared.get(id)
            && prepared.sent.forwarded_text() != decision.forwarded_text()
            && prepared.scope != (names.database.clone(), names.is_latin1)
        {
            let reason =
                "the statement's masks have changed since it was prepared in another database";
            return Some(DiagnosticMessage::error(NEEDS_PREPARE, reason, "prepare it again"));
        }

        if let RequestForm::Execute(id, _) = &request.form
            && self.prepared.get(id).is_some_and(|it| it.reads_differently_under(names))
        {
            let reason =
                "ANSI_QUOTES or the character set has changed since the statement was prepared";
            return Some(DiagnosticMessage::error(NEEDS_PREPARE, reason, "prepare it again"));
        }

        if let Some(error) = self.gate.exposed_table_refusal(decision) {
            return Some(error);
        }

        // Statements that do not run on the session's own connection have further restrictions.
        find_routing_obstacle(&self.server, &self.gate, request, decision)
    }

    pub(super) fn refuse(
        &mut self,
        mut run: Run,
        request: Option<&StatementRequest>,
        cx: &mut MysqlStep<'_>,
    ) -> bool {
        if let Some(error) = run.refusal.as_deref_mut() {
            super::retry::explain_retry(
                self.latest_request.as_deref(),
                request,
                error,
                &run.decision,
            );
            self.send_error(error, cx);
        }
        self.record_outcome(&run, false, cx);
        true
    }

    /// Determines how to tell approvers the number of rows that the current statement would change.
    /// `submission` is the approval request that is being made.
    ///
    /// Returns either an exact count, or a query that asks the server's optimizer for an estimate.
    /// Returns `None` if the request gets no number, for example because that query would be
    /// unsafe.
    #[must_use]
    pub fn row_estimate(
        &self,
        submission: &ApprovalSubmission,
        now: Timestamp,
    ) -> Option<RowEstimate> {
        // Only a request for the current statement has a count, not one for a script or a template.
        let SessionPhase::Admitting(request) = &self.phase else { return None };
        if !matches!(submission.purpose, ApprovalPurpose::Retry | ApprovalPurpose::Waits) {
            return None;
        }

        // A run that was rolled back has already counted the rows.
        if request.undone.is_some() {
            return Some(RowEstimate::Counted(request.own_rows_undone));
        }

        // The statement is not approved yet, but the optimizer may evaluate its subqueries and
        // function calls while planning. It must therefore be fully analyzed and free of side
        // effects.
        let decision = &request.decided.as_ref()?.decision;
        let facts = &decision.facts;
        let is_plain = facts.opaque.is_empty()
            && facts.ddl.kinds.is_empty()
            && !facts.affects_other_sessions();
        // NEXTVAL and SETVAL change a sequence.
        let may_advance_sequence = facts.functions.iter().any(|name| name.ends_with("val"));
        if !is_plain || may_advance_sequence || facts.kinds.contains(&StatementKind::Explain) {
            return None;
        }

        // An estimate can reveal whether a row has a given value, so the requester must be free to
        // read every column that the statement reads (E3).
        if self.gate.reads_masked_column(facts)
            || !self.gate.may_read_without_approval(&facts.reads, now)
        {
            return None;
        }

        let database =
            request.default_database(&self.prepared, &self.server.names).map_or("", String::as_str);
        let sql_mode = &self.server.settings.sql_mode;
        let query = RowEstimateQuery::new(
            database,
            sql_mode,
            decision.explainable_text(),
            request.values(),
        );
        Some(RowEstimate::Planned(query))
    }

    /// Delivers an update on the approval request of statement `number`.
    pub fn on_approval(&mut self, number: u64, update: ApprovalUpdate, cx: &mut MysqlStep<'_>) {
        let notice = self.enforcer.admission.on_approval(number, update);
        cx.out.effects.extend(notice.map(|it| MysqlEffect::Report(Box::new(it))));
    }
}

/// Checks the statements that do not run on the session's own connection to the server. The edge
/// answers some of those itself. Others need more privileges than the session's account has, and
/// run on a separate connection under the "main login".
///
/// Returns the error for the client if the statement cannot be handled that way.
fn find_routing_obstacle(
    server: &ServerSideState,
    gate: &MysqlGate,
    request: &StatementRequest,
    decision: &MysqlDecision,
) -> Option<DiagnosticMessage> {
    let effects = &decision.session;
    let uses_main_login = gate.moves_to_main_login(decision);

    // A prepared statement exists only on the session's own connection to the server.
    let is_prepared = matches!(request.form, RequestForm::Prepare | RequestForm::Execute(..));
    let is_answered_by_edge = effects.kill.is_some() || effects.call.is_some();
    if is_prepared && (uses_main_login || is_answered_by_edge) {
        let reason = "this statement cannot be prepared in this session";
        let hint = "send it as a plain query";
        return Some(DiagnosticMessage::error(sqlstate::NOT_SUPPORTED, reason, hint));
    }

    // The separate connection has none of this session's locks, variables or earlier results, so a
    // statement that depends on them would misbehave there. Showing definitions is exempt.
    let needs_session_state =
        server.has_table_locks || effects.uses_variables || effects.reads_earlier_values;
    if uses_main_login && !effects.describes_on_main_login && needs_session_state {
        let reason = "this statement runs on a separate connection, which lacks this session's table locks, variables and temporary tables";
        let hint =
            "run UNLOCK TABLES first, and write values into the statement; or use `writ migrate`";
        return Some(DiagnosticMessage::error(sqlstate::NOT_SUPPORTED, reason, hint));
    }

    // Some of the edge's own calls are restricted to administrators.
    if let Some(call) = effects.call
        && !may_make_call(gate.authorization().actor(), call)
    {
        let reason = "only a member of admins may make this call";
        let hint = "ask an administrator";
        return Some(DiagnosticMessage::error(sqlstate::REFUSED, reason, hint));
    }

    None
}

impl<'s> Engine for CurrentStatement<'s, '_> {
    type Decision = MysqlDecision;
    type Values = &'s BoundValues;
    type MeterState = ();

    fn context(&mut self) -> EngineContext<'_, Self, impl Budgets> {
        let MysqlSession { enforcer, gate, server, .. } = &mut *self.session;
        EngineContext {
            enforcer,
            budgets: gate.authorization().accounts(),
            journal: self.cx.journal,
            now: self.cx.now,
            version: gate.version(),
            role: &gate.state().database.username,
            search_path: server.names.database.as_slice(),
            protocol: match self.request.form {
                RequestForm::Query => ProtocolKind::Simple,
                RequestForm::Prepare => ProtocolKind::Parse,
                RequestForm::Execute(..) => ProtocolKind::Execute,
            },
            values: self.request.values(),
        }
    }

    fn emit(&mut self, event: AdmissionEvent) {
        self.cx.out.effects.push(match event {
            AdmissionEvent::Notice(notice) => MysqlEffect::Report(notice),
            other => MysqlEffect::Admission(other),
        });
    }

    /// A statement that would reveal something about masked values needs an approval, so there is no budget for it.
    fn check_leak_budget(&self, _: &MysqlDecision) -> Option<DiagnosticMessage> {
        None
    }

    fn reads_masked_columns(&self, decision: &MysqlDecision) -> bool {
        self.session.gate.reads_masked_column(&decision.facts)
    }

    fn proposed_template(
        &mut self,
        _: &Arc<MysqlDecision>,
    ) -> Option<SubmissionResult<MysqlDecision>> {
        None
    }

    /// Determines what to do with a statement for which policy requires an approval.
    ///
    /// Returns `Hold` if the approval can be requested, `DropsNoData` if the statement turns out to
    /// need none, and `Refuse` if approvers could not tell from its SQL what it would do.
    fn can_hold(&mut self, decision: &MysqlDecision) -> HoldCheck {
        // During a migration, the edge first runs a query that checks whether the statement would
        // discard data. The result counts only if that query is still the one that the decision
        // asks for.
        if let Some((checked_query, drops_no_data)) = &self.request.data_check
            && *drops_no_data
            && decision.data_check.as_ref() == Some(checked_query)
        {
            return HoldCheck::DropsNoData;
        }
        // The server may have parsed a prepared statement under other settings than those that
        // approvers would be shown.
        if let Some(error) = super::retry::find_changed_parser_settings(self.session, self.request)
        {
            return HoldCheck::Refuse(error.with_decision(decision, None));
        }

        // A deployment's statement waits for its approval. Any other client would have to repeat the whole query.
        if self.request.follows_other_statements
            && self.session.gate.authorization().deployment().is_none()
        {
            let reason = "the statement needs an approval, but it is not the first of its query; the earlier statements have run";
            let hint =
                "send it by itself, or request all of them with `writ approvals request --file`";
            let error = DiagnosticMessage::error(sqlstate::REFUSED, reason, hint);
            return HoldCheck::Refuse(error.with_decision(decision, None));
        }

        // An approval is for a later run of the same SQL. Approvers cannot see the session's
        // variables and temporary tables, and those could differ by then, so the statement must not
        // use them (C4). A script is exempt, because its approvers see everything that its session
        // runs.
        let effects = &decision.session;
        let uses_session_state =
            effects.uses_variables || effects.reads_earlier_values || effects.reads_session_values;
        if !uses_session_state || self.session.enforcer.admission.runs_script() {
            return HoldCheck::Hold;
        }

        let reason = "the statement needs an approval, but an approver cannot see the variables, temporary tables or earlier results that it uses";
        let hint = "write the values into the statement";
        let error = DiagnosticMessage::error(sqlstate::REFUSED, reason, hint);
        HoldCheck::Refuse(error.with_decision(decision, None))
    }

    /// Describes the approval request for a held statement.
    fn plan_hold(&mut self, decision: &MysqlDecision, _: bool) -> HoldPlan {
        // `writ migrate` and the MCP server tell their users about the request, so their statements
        // can wait. Any other statement fails, and can be run again after the approval.
        let gate = &self.session.gate;
        let waits = gate.authorization().deployment().is_some() || gate.has_local_client();
        let purpose = if waits { ApprovalPurpose::Waits } else { ApprovalPurpose::Retry };

        // A session that may hold locks blocks others while it waits, so its request expires soon.
        let server = &self.session.server;
        let is_in_transaction = server.status & IN_TRANSACTION != 0;
        let blocks_others = waits && (server.has_table_locks || is_in_transaction);

        let statement = self.statement_for_approvers(decision);
        let values = self.request.values().map(BoundValues::describe).unwrap_or_default();
        let settings: Vec<String> = server.settings.behavior_assignments().collect();
        HoldPlan {
            purpose,
            approver_view: ApproverView { statement, values },
            context: DigestBuilder::new("writ mysql hold context v1").field(&settings).finish(),
            expires_after: blocks_others.then_some(HOLD_TIMEOUT_WITH_LOCKS),
        }
    }

    fn basis(&self, decision: &MysqlDecision) -> BasisDigest {
        self.session.gate.basis(decision)
    }

    fn dry_run(
        &mut self,
        decision: &MysqlDecision,
        _: JointDigest,
        _: bool,
    ) -> Option<DryRunResult> {
        Some(match can_undo(&self.session.gate, decision) {
            // The limit is set once the estimate has arrived.
            true => DryRunResult::Estimated { rows_max: 0 },
            false => DryRunResult::not_measured("the statement may be impossible to roll back"),
        })
    }

    fn recheck(
        &mut self,
        _: &mut HeldStatement<MysqlDecision>,
        _: &MysqlDecision,
    ) -> Option<Result<(), String>> {
        Some(Ok(()))
    }

    fn impact(&self, decision: &MysqlDecision) -> Option<Impact> {
        self.session.gate.script_impact(&[decision])
    }

    /// Many statements commit implicitly, and some tables have no transactions.
    fn may_commit(&self, _: &MysqlDecision) -> bool {
        true
    }

    fn on_admitted(&mut self, decision: &MysqlDecision, _: AdmissionKind) {
        self.session.gate.note_tags_read(decision, self.cx.now);
        self.session.gate.note_retained_values(decision);
    }
}

impl CurrentStatement<'_, '_> {
    /// Returns the text that approvers see: the requester's comments, the session state that the
    /// statement depends on in the form of SQL, and the statement itself.
    fn statement_for_approvers(&self, decision: &MysqlDecision) -> String {
        let MysqlSession { gate, prepared, server, .. } = &*self.session;
        let mut lines = leading_comment_lines(&String::from_utf8_lossy(&decision.text));

        if let Some(database) = self.request.default_database(prepared, &server.names)
            && *database != gate.state().database.dbname
        {
            lines.push(format!("USE {};", quote_name(database)));
        }
        let changed_settings = server.settings.differences_from(&server.first_settings).join(", ");
        if !changed_settings.is_empty() {
            lines.push(format!("SET {changed_settings};"));
        }
        // An executable comment looks like an ordinary one, so approvers see the SQL without any.
        lines.push(String::from_utf8_lossy(&decision.sql).trim().to_owned());
        lines.join("\n")
    }
}

/// Returns the comments at the start of `sql`, which have the requester's reason and ticket. Each
/// becomes one line comment, so that it cannot pass for SQL.
fn leading_comment_lines(sql: &str) -> Vec<String> {
    let mut lines = Vec::new();
    for comment in writ_model::approval::leading_comments(sql) {
        // `/*!` and `/*M!` start executable comments, and `/*+` starts optimizer hints.
        let is_code_or_hint = comment.trim_start_matches('M').starts_with(['!', '+']);
        if !is_code_or_hint {
            let words: Vec<&str> = comment.split_whitespace().collect();
            lines.push(format!("-- {}", words.join(" ")));
        }
    }
    lines
}

fn request_kind(form: &RequestForm) -> RequestKind {
    match form {
        RequestForm::Query => RequestKind::Query,
        RequestForm::Prepare => RequestKind::Prepare,
        RequestForm::Execute(..) => RequestKind::Execute,
    }
}

/// Returns true if the statement names an unknown table, the catalog lacks recent DDL, or the account's grants lack
/// recent changes of the catalog. A reload also updates those grants.
fn may_need_newer_catalog(gate: &MysqlGate, decision: &MysqlDecision) -> bool {
    let mut reasons = decision.facts.opaque.iter();
    reasons.any(|reason| matches!(reason, OpaqueReason::UnknownRelation(_)))
        || gate.source().ddl_progress() == DdlProgress::Unread
        || gate.has_outdated_grants()
}

fn may_make_call(actor: &writ_model::Actor, call: EdgeCall) -> bool {
    match call {
        EdgeCall::SessionLogin => true,
        EdgeCall::CatalogSnapshot => may_read_catalog(actor),
    }
}
