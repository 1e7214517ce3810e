//! The gate that decides by policy. It caches the decisions of `writ-postgres` together with their
//! audit records.

mod approvals;
mod basis;
mod catalog_export;
mod connection;
mod ddl_watch;
mod delegation;
mod evaluation;
mod execute_prepared;
mod local_catalog;
mod login_choice;
mod measurement;
mod recorded_inputs;
mod redaction_rules;
mod refresh;
mod retained_access;
mod rolled_back;
mod screening;
mod script;
mod staleness;
pub mod state;
mod state_source;
pub(crate) mod statement_profile;

use std::sync::Arc;

pub use approvals::are_template_objects_unchanged;
pub use basis::definitions_digest;
use local_catalog::SessionLocalCatalog;
use rolled_back::RolledBackStatements;
use state::{DatabaseState, DecisionScope, ScopeKey};
pub use state_source::DatabaseStateSource;
pub use writ_decision::VisibleColumn;
use writ_decision::flows::SessionFlowState;
use writ_decision::limited_roles::LimitedRole;
use writ_decision::simulation::CATALOG_SNAPSHOT_QUERY;
use writ_decision::{SensitiveColumns, opaque_facts};
pub use writ_decision::{override_bindings, sensitivity};
use writ_enforcement::staleness::Staleness;
use writ_enforcement::{
    AuthorizationError, Budgets, ConnectingClient, DecisionVersion, OwnSessionPredicate,
    RefreshInputs, SessionInputs, WriteReview,
};
use writ_model::approval::impact::RowCounts;
use writ_model::delegation::untrusted_text::UNTRUSTED_TEXT;
use writ_model::facts::OpaqueReason;
use writ_model::facts::measurement::WriteMeasurement;
use writ_model::label::LabelText;
use writ_model::sqlstate::SqlState;
use writ_model::{
    Actor, BasisDigest, Catalog, Decision, Denial, StatementFacts, StatementKind, Timestamp,
    Verdict,
};
use writ_postgres::decision::DecisionOutcome;
pub use writ_postgres::hardening;
use writ_postgres::{
    DefaultSearchPath, NameContext, ParameterValues, StatementHints, StatementShape,
};

use crate::gate::{
    Gate, LocalCatalogResult, PostgresDecision, RetainedColumn, SessionEvent, SessionNames,
};
use crate::message_redaction::RedactionRules;
use crate::policy_gate::evaluation::can_planner_estimate_rows;
use crate::screen::ValueDetector;

/// Details of the session's connection, supplied by the edge.
#[derive(Default)]
struct ConnectionDetails {
    label: Option<LabelText>,
    own_sessions: Option<OwnSessionPredicate>,
}

/// What the gate remembers of the session's earlier statements.
#[derive(Default)]
struct EarlierStatements {
    rolled_back: RolledBackStatements,
    used_columns: Option<Arc<writ_enforcement::deployment::UsedColumns>>,
    flows: SessionFlowState,
    /// The size of `has_read` in the decision on the last forwarded statement.
    tags_when_forwarded: usize,
}

/// The inputs under which a session decides its statements. The gate keeps them current.
struct StatementEvaluator {
    inputs: SessionInputs<DatabaseState>,
    names: Arc<SessionNames>,
    sql_names: NameContext,
    /// The role that the session connected with, or `None` for the main login.
    role: Option<Arc<LimitedRole>>,
    scope: Arc<DecisionScope>,
    local_catalog: Option<SessionLocalCatalog>,
    /// Most sessions never need it.
    earlier_statements: Option<Box<EarlierStatements>>,
    detector: Option<Arc<dyn ValueDetector>>,
    connection: ConnectionDetails,
}

/// Decides one session's statements by policy.
pub struct PolicyGate {
    evaluator: StatementEvaluator,
    /// The shape of the statement being decided.
    shape: StatementShape,
    /// The search path that the role's sessions begin with.
    default_path: Arc<DefaultSearchPath>,
}

impl PolicyGate {
    /// Checks that policy lets the client connect, and creates the gate that decides the statements
    /// of its session. `names` is the session's initial role and search path.
    pub fn connect(
        source: Arc<dyn DatabaseStateSource>,
        client: ConnectingClient,
        names: SessionNames,
        now: Timestamp,
    ) -> Result<Self, Denial> {
        let detector = source.detector();
        let inputs = SessionInputs::<DatabaseState>::connect(source, client, now)?;

        // The database role, the names and the cache scope can be computed only by a complete gate,
        // so they start as placeholders and are set below.
        let evaluator = StatementEvaluator {
            inputs,
            role: None,
            names: Arc::default(),
            sql_names: NameContext::default(),
            scope: DecisionScope::unshared(Ok(Arc::default())),
            local_catalog: None,
            earlier_statements: None,
            detector,
            connection: ConnectionDetails::default(),
        };
        let mut gate =
            Self { shape: StatementShape::default(), default_path: Arc::default(), evaluator };

        gate.evaluator.role = gate.evaluator.least_privileged_role();
        if let Some(columns) = gate.evaluator.inputs.authorization().accounts().run_columns() {
            gate.evaluator.earlier_statements.get_or_insert_default().flows.run = Some(columns);
        }
        gate.set_names(names);
        gate.evaluator.switch_decision_cache_scope(now);
        Ok(gate)
    }

    /// Returns the principal and its delegation chain.
    #[must_use]
    pub fn actor(&self) -> &Actor {
        self.evaluator.inputs.authorization().actor()
    }

    /// Returns true if the session is read-only. The caller must set this on the server at startup.
    #[must_use]
    pub fn is_read_only(&self) -> bool {
        self.evaluator.inputs.authorization().is_read_only()
    }

    /// Returns the catalog that this session's names are resolved in.
    #[must_use]
    pub fn catalog(&self) -> &Catalog {
        self.evaluator.catalog()
    }

    /// The state in use.
    #[must_use]
    pub fn state(&self) -> &Arc<DatabaseState> {
        self.evaluator.inputs.state()
    }

    /// Returns the decision on the SQL `text`, from the cache if possible, and caches a new one.
    ///
    /// The cache is keyed both by exact text and by "shape", which is the text without its
    /// literals.
    #[inline]
    fn decide_cached(&mut self, text: &[u8], now: Timestamp) -> Arc<PostgresDecision> {
        // A retry after a rollback depends on what its first run changed, so it bypasses the cache.
        let no_row_estimate = None;
        if self.evaluator.rolled_back_changes(text).is_some() {
            return Arc::new(self.evaluator.decide(text, no_row_estimate, now));
        }

        // Try the exact text first. `scan` then computes the shape into `self.shape`, and returns
        // false if the text has none.
        if let Some(decision) = self.evaluator.scope.get_by_text(text) {
            return decision;
        }
        let has_shape = self.shape.scan(text);
        if has_shape && let Some(decision) = self.evaluator.scope.get_by_shape(&self.shape, text) {
            return decision;
        }

        let decision = Arc::new(self.evaluator.decide(text, no_row_estimate, now));

        if self.evaluator.is_uncacheable(text, &decision) {
            return decision;
        }

        // Cache by shape too if the literals did not affect the decision. The template says how to
        // adapt the decision to other literals.
        self.evaluator.scope.cache_decision(&decision);
        if has_shape && self.evaluator.holds_for_other_literals(&decision) {
            self.evaluator.scope.cache_by_shape(&self.shape, &decision, || {
                self.evaluator.build_shape_cache_template(&decision, now)
            });
        }

        decision
    }
}

impl StatementEvaluator {
    fn scope_key(&self) -> ScopeKey {
        ScopeKey {
            client: self.inputs.authorization().client().clone(),
            chain_digest: Arc::clone(self.inputs.chain_digest()),
            names: Arc::clone(&self.names),
            read_only: self.inputs.authorization().is_read_only(),
            login: self.login_kind(),
            period: self.inputs.period(),
        }
    }

    /// Returns true if the decision on `text` must never be cached.
    #[inline]
    fn is_uncacheable(&self, text: &[u8], decision: &PostgresDecision) -> bool {
        // A rename depends on what the name recently referred to, and stopping a session depends on
        // whether it exists. A copy of the catalog is too large to keep, and a session's label must
        // not reach other sessions. Some flows depend on the session.
        let is_rename = !decision.facts.ddl.moves.is_empty();
        is_rename
            || decision.flows.as_ref().is_some_and(|flows| !flows.is_repeatable())
            || decision.stop_request.is_some()
            || text == CATALOG_SNAPSHOT_QUERY.as_bytes()
            || self.embeds_session_label(&decision.facts)
    }

    /// Returns true if a decision may be cached for SQL that differs only in its literals.
    #[inline]
    fn holds_for_other_literals(&self, decision: &PostgresDecision) -> bool {
        // Whether a lock timeout is lowered depends on its value. Opaque reasons quote the SQL, and
        // an estimate applies to one SQL string. A hash may be compared only with a literal that is a hash.
        !decision.facts.settings.contains(writ_postgres::LOCK_TIMEOUT)
            && decision.facts.opaque.is_empty()
            && decision.masking.computed_on.is_none()
            && decision.masking.temporary_copies.is_none()
            && !self.inputs.state().policies.needs_row_estimates()
    }

    /// Returns the catalog that this session's names are resolved in.
    #[must_use]
    fn catalog(&self) -> &Catalog {
        self.local_catalog.as_ref().map_or(&self.inputs.state().catalog, |own| &own.catalog)
    }

    fn flow_state(&self) -> &SessionFlowState {
        self.earlier_statements.as_ref().map_or(SessionFlowState::empty(), |earlier| &earlier.flows)
    }

    fn sensitive_columns(&self) -> &SensitiveColumns {
        self.local_catalog
            .as_ref()
            .map_or(self.inputs.state().sensitive_column_set(), |own| &own.sensitive)
    }
}

impl Gate for PolicyGate {
    fn refresh(&mut self, now: Timestamp) -> Result<(), AuthorizationError> {
        self.refresh_inputs(now)
    }

    fn version(&self) -> DecisionVersion {
        self.evaluator.inputs.version()
    }

    #[inline]
    fn staleness(&self) -> Staleness {
        self.evaluator.inputs.staleness()
    }

    fn take_access_change(&mut self) -> bool {
        self.evaluator.inputs.take_access_change()
    }

    fn decide(&mut self, text: &[u8], now: Timestamp) -> Arc<PostgresDecision> {
        self.decide_cached(text, now)
    }

    fn decide_with_hints(
        &mut self,
        text: &[u8],
        hints: StatementHints,
        now: Timestamp,
    ) -> Arc<PostgresDecision> {
        self.evaluator.sql_names.hints = hints;
        let mut decision = self.evaluator.decide(text, None, now);
        decision.parameters = std::mem::take(&mut self.evaluator.sql_names.hints).parameters;
        Arc::new(decision)
    }

    fn basis(&self, decision: &PostgresDecision, executes: &[&[u8]]) -> BasisDigest {
        let statement =
            self.evaluator.basis_inputs().digest(&decision.text, executes, &decision.facts);
        self.evaluator.inputs.basis(&statement)
    }

    fn dependency_digest(&self, decisions: &[&PostgresDecision]) -> BasisDigest {
        self.evaluator.dependency_digest(decisions)
    }

    fn submission_decision(
        &mut self,
        decision: &Arc<PostgresDecision>,
        policy: Decision,
    ) -> Arc<PostgresDecision> {
        let facts = StatementFacts {
            kinds: [StatementKind::Call].into(),
            statements: 1,
            ..StatementFacts::default()
        };
        Arc::new(self.evaluator.decision_without_relations(
            &decision.text,
            DecisionOutcome::new(facts, policy, decision.sqlstate),
        ))
    }

    fn locking_statements(&self, decision: &PostgresDecision) -> Option<Vec<String>> {
        Some(self.evaluator.basis_inputs().sql_to_lock_dependencies(decision))
    }

    /// Decides SQL that runs prepared statements with EXECUTE. `outer` is the decision on that SQL
    /// by itself. `prepared` has the decision on each statement that it runs, or `None` for one
    /// that this session does not know.
    fn decide_execute(
        &mut self,
        outer: &PostgresDecision,
        prepared: &[Option<Arc<PostgresDecision>>],
        now: Timestamp,
    ) -> Arc<PostgresDecision> {
        // Policy must judge what will really run, so the facts of those statements (what they read,
        // write and call) are added. An unknown statement is "opaque": its effects are
        // undetermined.
        let mut facts = StatementFacts::clone(&outer.facts);
        for statement in prepared {
            match statement {
                Some(statement) => execute_prepared::merge_facts(&mut facts, &statement.facts),
                None => {
                    let reason = "it was not prepared in this session: PREPARE it again";
                    facts.opaque.insert(OpaqueReason::Session(reason.into()));
                }
            }
        }

        // Some rules depend on the planner's estimate of the affected rows. Use the largest
        // estimate of any of the statements. If there is none, the planner counts as not having
        // been asked.
        let known_statements = prepared.iter().flatten();
        let largest_estimate =
            known_statements.filter_map(|statement| statement.row_estimate?).max();
        let planner_answer = largest_estimate.map(Some);

        let flows: Vec<_> =
            prepared.iter().flatten().filter_map(|it| it.flows.as_deref()).collect();
        let mut decision = self.evaluator.decide_execute(outer, facts, &flows, planner_answer, now);
        // The SQL to send is still that of `outer`. The prepared statements contribute what they
        // could reveal about masked values, and their SQL for the audit record.
        decision.qualified.clone_from(&outer.qualified);
        execute_prepared::inherit_leak_potential(&mut decision, prepared);
        execute_prepared::record_prepared_sql(&mut decision, prepared);
        Arc::new(decision)
    }

    fn function_call_text(&self, oid: u32, arguments: u32) -> Option<String> {
        writ_postgres::function_call_as_select(self.evaluator.catalog(), oid, arguments)
    }

    fn refuse(&mut self, sqlstate: SqlState, what: &str, next_step: &str) -> Arc<PostgresDecision> {
        let denial = Denial { reason: what.to_owned(), next_step: next_step.to_owned() };
        let decision = writ_decision::builtin_denial(
            "protocol",
            denial,
            self.evaluator.inputs.state().config.epoch,
        );
        let facts = opaque_facts(OpaqueReason::Limit(what.to_owned()));
        Arc::new(
            self.evaluator
                .decision_without_relations(b"", DecisionOutcome::new(facts, decision, sqlstate)),
        )
    }

    fn must_redact_rows(&self, schema: &str, relation: &str) -> bool {
        match &self.evaluator.scope.masks {
            Ok(masks) => {
                writ_postgres::row_may_hold_masked_value(
                    self.evaluator.catalog(),
                    masks,
                    schema,
                    relation,
                ) || self.evaluator.forbids_reading_all_columns(schema, relation, masks)
            }
            Err(_) => true,
        }
    }

    /// Decides the SQL of the earlier decision `before` again, as if the session's role, search
    /// path and temporary tables were `names`. The gate's own state is the same afterwards.
    fn decide_with_names(
        &mut self,
        before: &PostgresDecision,
        names: &Arc<SessionNames>,
        now: Timestamp,
    ) -> Arc<PostgresDecision> {
        // The gate switches to `names` only for this decision.
        let saved_names = Arc::clone(&self.evaluator.names);
        let saved_version = self.version();
        self.set_names(SessionNames::clone(names));

        // Use the same bind values or row estimate as `before` did, so that the two are comparable.
        let decision = if matches!(before.parameters, ParameterValues::Bound(_)) {
            let parameters = before.parameters.clone();
            let hints = StatementHints { parameters, ..StatementHints::default() };
            self.decide_with_hints(&before.text, hints, now)
        } else if let Some(rows) = before.row_estimate {
            self.decide_with_estimate(&before.text, rows, now)
        } else {
            self.decide(&before.text, now)
        };
        let decision =
            crate::omitted_masks::rewrite_for_bind_values(self, decision, &before.parameters, now);

        // Changing the names advances the gate's version, which would invalidate the session's
        // other decisions. The version is therefore restored along with the names.
        self.set_names(SessionNames::clone(&saved_names));
        self.evaluator.inputs.restore_version(saved_version);
        decision
    }

    fn may_run_user_code(&self, facts: &StatementFacts) -> bool {
        let masks = self.evaluator.scope.masks.as_ref();
        masks.is_ok_and(|masks| {
            writ_postgres::are_functions_still_safe(
                facts,
                self.evaluator.catalog(),
                &self.evaluator.sql_names,
                masks,
            )
        })
    }

    fn names(&self) -> &Arc<SessionNames> {
        &self.evaluator.names
    }

    fn set_names(&mut self, mut names: SessionNames) {
        self.evaluator.keep_writer_role_name(&mut names);
        let main_role =
            self.evaluator.role.as_ref().map(|_| self.state().database.username.as_str().into());
        let temporary_copies = std::mem::take(&mut self.evaluator.sql_names.temporary_copies);
        self.evaluator.sql_names = NameContext {
            temporary_copies,
            main_role,
            search_path: names.search_path.clone(),
            role: names.role.clone(),
            temp_relations: names.temp_relations.clone(),
            temp_with_code: names.temp_with_code.as_slice().into(),
            standard_conforming_strings: names.standard_conforming_strings,
            missing: names.missing_schemas.clone(),
            default_path: Arc::clone(&self.default_path),
            hints: StatementHints::default(),
        };
        if names != *self.evaluator.names {
            self.evaluator.names = Arc::new(names);
            self.evaluator.switch_decision_cache_scope(self.evaluator.inputs.refreshed_at());
        }
    }

    fn needs_estimate(&self, decision: &PostgresDecision) -> bool {
        decision.row_estimate.is_none()
            && self.evaluator.inputs.state().policies.needs_row_estimates()
            && !matches!(decision.policy.verdict, Verdict::Deny(_))
            && can_planner_estimate_rows(&decision.facts)
    }

    fn decide_with_estimate(
        &mut self,
        text: &[u8],
        rows: Option<u64>,
        now: Timestamp,
    ) -> Arc<PostgresDecision> {
        let decision = Arc::new(self.evaluator.decide(text, Some(rows), now));
        if !self.evaluator.is_uncacheable(text, &decision)
            && self.evaluator.rolled_back_changes(text).is_none()
        {
            self.evaluator.scope.cache_by_text(&decision);
        }
        decision
    }

    fn review_write(
        &self,
        decision: &PostgresDecision,
        changed: Option<&RowCounts>,
        now: Timestamp,
    ) -> WriteReview {
        self.evaluator.review_write(decision, changed, now)
    }

    fn note_rolled_back(&mut self, text: &[u8], changes: WriteMeasurement, now: Timestamp) -> bool {
        self.evaluator.earlier_statements.get_or_insert_default().rolled_back.record(text, changes);
        let waits = matches!(self.decide(text, now).policy.verdict, Verdict::Hold(_));
        if waits {
            // Force prepared statements with this SQL to be decided again.
            self.evaluator.inputs.note_change();
        } else {
            self.evaluator.earlier_statements.get_or_insert_default().rolled_back.forget(text);
        }
        waits
    }

    fn detector(&self) -> Option<&dyn ValueDetector> {
        self.evaluator.detector.as_deref()
    }

    fn redaction_rules(&self) -> Option<Arc<RedactionRules>> {
        self.evaluator
            .scope
            .redaction_rules
            .get_or_init(|| self.evaluator.redaction_rules())
            .clone()
    }

    fn may_raise_masked_value(&self, context: &str, statement: Option<&StatementFacts>) -> bool {
        let Ok(masks) = &self.evaluator.scope.masks else { return true };
        writ_postgres::may_raise_masked_value(context, statement, self.evaluator.catalog(), masks)
    }

    fn retained_columns(&self, facts: &StatementFacts) -> Vec<RetainedColumn> {
        self.evaluator.columns_read_with_masks(facts)
    }

    fn is_mask_stricter(&self, taken: &RetainedColumn) -> bool {
        self.evaluator.is_mask_stricter_than_when_read(taken)
    }

    fn counts_usage(&self) -> bool {
        self.evaluator.inputs.counts_usage()
    }

    #[inline]
    fn note_forwarded(&mut self, decision: &PostgresDecision, now: Timestamp) {
        if let Some(flows) = &decision.flows
            && self.evaluator.earlier_statements.get_or_insert_default().flows.note_forwarded(flows)
        {
            self.evaluator.switch_decision_cache_scope(now);
        }

        let facts = &*decision.facts;
        if let Some(delegated) = &self.evaluator.inputs.authorization().client().delegated {
            let earlier = self.evaluator.earlier_statements.get_or_insert_default();
            earlier.tags_when_forwarded = delegated.has_read.len();
            if let Some(used) = &earlier.used_columns {
                used.record_statement(crate::ENGINE, facts);
            }
            let accounts = self.evaluator.inputs.authorization().accounts();
            if let (Some(_), Ok(masks)) =
                (delegated.delegation.acts_for(), &self.evaluator.scope.masks)
            {
                let tags = writ_decision::tags_read_by_statement(
                    facts,
                    self.evaluator.sensitive_columns(),
                    masks,
                );
                accounts.note_tags_read(&tags, now);
            }
        }
    }

    #[inline]
    fn track_temporary_tables(&mut self, event: SessionEvent<'_>, now: Timestamp) {
        let tables = &mut self.evaluator.sql_names.temporary_copies;
        let has_changed = match event {
            SessionEvent::Forwarded(changed) => {
                tables.clone_from(changed);
                true
            }
            SessionEvent::Failed => tables.note_possible_rollback(),
            SessionEvent::Idle => tables.note_transaction_end(),
        };
        if has_changed {
            self.evaluator.switch_decision_cache_scope(now);
        }
    }

    fn note_row_quoted(&self, relation: (&str, &str), now: Timestamp) {
        if self.evaluator.sensitive_columns().has_untrusted_text_column(relation) {
            self.evaluator
                .inputs
                .authorization()
                .accounts()
                .note_tags_read(&UNTRUSTED_TEXT.parse().ok(), now);
        }
    }

    fn has_read_new_tags(&self, now: Timestamp) -> bool {
        self.evaluator.inputs.authorization().accounts().tags_read(now).len()
            > self.evaluator.earlier_statements.as_ref().map_or(0, |it| it.tags_when_forwarded)
    }

    fn budgets(&self) -> &impl Budgets {
        self.evaluator.inputs.authorization().accounts()
    }

    fn find_type_with_code(&self, types: &mut dyn Iterator<Item = u32>) -> Option<String> {
        let domains = &self.evaluator.catalog().implicit_code().domains;
        let of = |oid: u32| domains.iter().find(|domain| domain.types.contains(&oid));
        let domain = types.filter_map(of).next()?;
        if self.evaluator.inputs.authorization().deployment().is_some() {
            return None;
        }
        Some(domain.name.clone())
    }

    fn has_unclassified_tables(&self) -> bool {
        self.evaluator.local_catalog.as_ref().is_some_and(|own| own.has_new_tables)
    }

    fn is_local_catalog_stale(&self) -> bool {
        self.evaluator
            .local_catalog
            .as_ref()
            .is_some_and(|own| own.is_outdated(self.evaluator.inputs.state()))
    }

    fn set_local_catalog(&mut self, read: Option<LocalCatalogResult<'_>>) -> Result<(), String> {
        self.evaluator.local_catalog = read
            .map(|read| SessionLocalCatalog::parse(read, self.evaluator.inputs.state()))
            .transpose()?;
        self.evaluator.switch_decision_cache_scope(self.evaluator.inputs.refreshed_at());
        Ok(())
    }
}
