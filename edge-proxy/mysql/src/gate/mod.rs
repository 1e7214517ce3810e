//! Decides the statements of one session, under the latest configuration and catalog.

pub mod decision;
mod login_choice;
mod script;
pub mod state;

use std::collections::BTreeSet;
use std::sync::{Arc, OnceLock};

use writ_decision::flows::{ColumnBaseline, SessionFlowState};
use writ_decision::limited_roles::{ColumnAccess, LimitedRole, MaskEvaluator};
use writ_decision::missing_features::MISSING_FEATURE_HINT;
use writ_decision::{VisibleColumn, builtin_denial, tags_read_by_statement, visible_columns};
use writ_enforcement::cache::{DECISION_OVERHEAD_BYTES, DecisionCache};
use writ_enforcement::disclosure::DisclosureScope;
use writ_enforcement::profile::encode_decision_inputs;
use writ_enforcement::{
    Authorization, AuthorizationError, ConnectingClient, DecisionVersion, EngineDecision,
    EngineGate, SessionInputs, TouchedColumn, WriteReview,
};
use writ_model::digest::{DigestBuilder, UnorderedDigest};
use writ_model::facts::WriteExtent;
use writ_model::facts::measurement::WriteMeasurement;
use writ_model::limits::SessionTerms;
use writ_model::sqlstate::{self, SqlState};
use writ_model::{
    BasisDigest, ColumnMasks, ColumnRef, Decision, Denial, DurationMs, Relation, RelationUse,
    SessionChannel, StatementFacts, StatementKind, Timestamp, Verdict,
};
use writ_mysql::decision::{MysqlOutcome, MysqlRequest, reads_masked_column};
use writ_mysql::hardening::adapt_to_column_grants;
use writ_mysql::{NameScope, StatementAnalysis};
use writ_policy::RequestContext;
use writ_policy::session::PolicyContext;

use self::decision::{FactDetails, MysqlDecision, screening_of, screening_of_results};
use self::state::{MysqlDatabaseState, MysqlStateSource};

/// The size of a session's cache of decisions, in bytes.
const CACHE_BYTES_MAX: usize = 512 * 1024;

/// The authorization, the masks and the cached decisions of one session.
pub struct MysqlGate {
    inputs: SessionInputs<MysqlDatabaseState>,
    masks: ColumnMasks,
    /// The indexed columns under these masks, if the principal's results are indexed.
    disclosures: OnceLock<Option<Box<DisclosureScope>>>,
    /// The sensitive columns that a limited account must read for these masks.
    access: ColumnAccess,
    /// The account that the session connects with, or `None` for the main login (E9).
    role: Option<Arc<LimitedRole>>,
    /// The limit on the wait for a lock, as of the login.
    pub(crate) lock_timeout: Option<DurationMs>,
    flows: SessionFlowState,
    decisions: DecisionCache<(Arc<Decision>, FactDetails)>,
}

/// Returns the session's masks, and the sensitive columns that a limited account must read for them.
fn evaluate_masks(
    inputs: &SessionInputs<MysqlDatabaseState>,
    now: Timestamp,
) -> Result<(ColumnMasks, ColumnAccess), Denial> {
    let state = inputs.state();
    let evaluator = MaskEvaluator {
        policies: &state.policies,
        files: &state.config.policies,
        subject: inputs.subject(),
        context: &inputs.authorization().request_context(now),
        sensitive: state.tables.sensitive.list(),
    };
    let mut masks =
        state.policies.masks(&evaluator.subject, evaluator.context, evaluator.sensitive)?;

    let access = match state.database.limited_roles {
        Some(_) => evaluator.access_for_session(&masks)?,
        None => ColumnAccess::default(),
    };
    if inputs.authorization().prefers_null_masks() {
        writ_mysql::replace_plausible_constants(&mut masks, &state.tables.catalog);
    }
    Ok((masks, access))
}

impl EngineGate for MysqlGate {
    type State = MysqlDatabaseState;
    const REAUTHORIZES_ON_NEW_TAGS: bool = true;

    fn inputs(&self) -> &SessionInputs<MysqlDatabaseState> {
        &self.inputs
    }

    fn inputs_mut(&mut self) -> &mut SessionInputs<MysqlDatabaseState> {
        &mut self.inputs
    }

    /// A state does not have the privileges of the accounts, so nothing in it ends a session by itself.
    fn check_next_state(&self, _: &MysqlDatabaseState) -> Result<(), AuthorizationError> {
        Ok(())
    }

    fn reset_decisions(&mut self, now: Timestamp) -> Result<(), AuthorizationError> {
        (self.masks, self.access) = evaluate_masks(&self.inputs, now)
            .map_err(|denial| AuthorizationError::Denied(denial.reason))?;
        if self.role.is_some() {
            self.masks.mark_for_limited_role();
        }
        self.decisions.clear();
        self.disclosures.take();
        Ok(())
    }

    fn check_login(&self, now: Timestamp) -> Result<(), AuthorizationError> {
        let owned = self.authorization().owned_schemas();
        let reason = match &self.role {
            None if self.least_privileged_role(now).is_some() => {
                "your access has changed, and this session's database account has too many privileges for it"
            }
            Some(role) if role.access != self.access || !role.owned_schemas.keys().eq(owned) => {
                "your access has changed, so your sessions now use another database account"
            }
            None | Some(_) => return Ok(()),
        };
        Err(AuthorizationError::LoginChanged(reason.to_owned()))
    }
}

impl MysqlGate {
    /// Checks that policy lets the client connect. Returns the session's gate, which decides its
    /// statements, and the terms that policy sets for the session, such as its time limits.
    pub fn connect(
        source: Arc<dyn MysqlStateSource>,
        client: ConnectingClient,
        now: Timestamp,
    ) -> Result<(Self, SessionTerms), Denial> {
        let inputs = SessionInputs::<MysqlDatabaseState>::connect(source, client, now)?;

        let terms = inputs.session_terms();
        // A required notice must not be dropped silently, so the login is refused instead.
        if !terms.notices.is_empty() {
            let reason =
                "a rule requires a notice at login, and the MySQL protocol cannot show one";
            return Err(Denial { reason: reason.into(), next_step: MISSING_FEATURE_HINT.into() });
        }

        // Determine which columns are hidden from this user.
        let (masks, access) = evaluate_masks(&inputs, now)?;
        let mut gate = Self {
            inputs,
            masks,
            disclosures: OnceLock::new(),
            access,
            role: None,
            lock_timeout: terms.lock_timeout,
            flows: SessionFlowState::default(),
            decisions: DecisionCache::new(CACHE_BYTES_MAX, Arc::default()),
        };

        gate.flows.run = gate.authorization().accounts().run_columns();

        // Choosing the database account needs a complete gate, so the `None` above is only
        // provisional.
        gate.role = gate.least_privileged_role(now).map(Arc::new);
        if gate.role.is_some() {
            gate.masks.mark_for_limited_role();
        }
        Ok((gate, terms))
    }

    /// Returns the proof that the client may connect.
    #[must_use]
    pub fn authorization(&self) -> &Authorization {
        self.inputs.authorization()
    }

    /// Returns the state under which statements are decided.
    #[must_use]
    pub fn state(&self) -> &Arc<MysqlDatabaseState> {
        self.inputs.state()
    }

    pub(crate) fn source(&self) -> &dyn MysqlStateSource {
        self.inputs.source()
    }

    pub(crate) fn version(&self) -> DecisionVersion {
        self.inputs.version()
    }

    /// Reports a change of the session's names. Decisions by facts stay valid.
    pub(crate) fn note_names_changed(&mut self) {
        self.inputs.note_change();
    }

    /// Makes the columns that `baseline` lacks count as new, because the session's deployment has created them.
    pub fn join_deployment(&mut self, baseline: Option<Arc<ColumnBaseline>>) {
        self.flows.baseline = baseline;
    }

    /// Remembers the sensitive data that a statement leaves in temporary tables and variables.
    pub(crate) fn note_retained_values(&mut self, decision: &MysqlDecision) {
        if decision.flows.as_ref().is_some_and(|flows| self.flows.note_forwarded(flows)) {
            self.inputs.note_change();
        }
    }

    /// Forgets that data, because the server has reset the session.
    pub(crate) fn forget_retained_values(&mut self) {
        self.flows.reset();
    }

    pub(crate) fn has_masked_data(&self) -> bool {
        writ_mysql::masks_user_data(&self.masks)
    }

    fn request<'a>(
        &'a self,
        context: &'a RequestContext,
        names: &'a NameScope,
    ) -> MysqlRequest<'a> {
        let policy = self.inputs.policy_context(context, None);
        MysqlRequest {
            policy,
            database: &self.state().tables,
            names,
            masks: &self.masks,
            session: &self.flows,
        }
    }

    /// Analyzes the SQL `text`, and decides whether policy allows it, denies it or requires an
    /// approval.
    ///
    /// `undone` is set if the statement has already run once and was rolled back because of what it
    /// changed. Policy then judges those measured changes.
    pub(crate) fn decide(
        &mut self,
        text: &[u8],
        names: &NameScope,
        undone: Option<&WriteMeasurement>,
        now: Timestamp,
    ) -> Arc<MysqlDecision> {
        let rows_undone = undone.map(|measurement| measurement.rows);
        let context = RequestContext { rows_undone, ..self.authorization().request_context(now) };
        let request = self.request(&context, names);

        // Analysis reduces the SQL to its "facts" (the tables, columns and functions that it uses),
        // and calls the closure for policy's verdict on them. Equal facts get equal verdicts, so
        // verdicts are cached, unless they depend on a measured run.
        //
        // The closure can return only the verdict. It passes its other results out through
        // `details` and, after a cache miss, `new_cache_entry`.
        let is_cacheable = rows_undone.is_none();
        let mut details = FactDetails::default();
        let mut new_cache_entry = None;
        let mut outcome = request.decide(text, |facts| {
            // The measured changes of a run that was rolled back replace the predicted ones.
            let corrected = undone.and_then(|measurement| measurement.correct_facts(facts));
            let facts = corrected.as_ref().unwrap_or(facts);
            if is_cacheable
                && let Some((policy, cached_details)) = self.decisions.get_by_facts(facts)
            {
                details = cached_details.clone();
                return Arc::clone(policy);
            }

            let (policy, new_details) = self.evaluate(&request, facts);
            details = new_details.clone();
            new_cache_entry = Some((Arc::clone(&policy), new_details));
            policy
        });

        // An edge whose configuration or catalog is too old refuses statements. That condition is
        // temporary, so the client gets a SQLSTATE that says so.
        if self.stale_refusal(&outcome.analysis.facts).is_some() {
            outcome.sqlstate = sqlstate::UNAVAILABLE;
        }

        if self.role.is_some() {
            let catalog = &self.state().tables.catalog;
            adapt_to_column_grants(&mut outcome.analysis, catalog, names, &self.masks);
        }

        let scope = self.disclosure_scope();
        let decision = Arc::new(MysqlDecision::new(text, outcome, details, &request, scope));

        if is_cacheable && let Some((policy, details)) = new_cache_entry {
            // The cache is limited by size. An entry holds the facts twice, as its key and encoded
            // for the audit log, so the encoded size is doubled as an estimate.
            let recorded_bytes = details.inputs.as_ref().map_or(0, |inputs| inputs.len_bytes());
            let bytes = 2 * recorded_bytes + DECISION_OVERHEAD_BYTES;
            self.decisions.insert_by_facts(Arc::clone(&decision.facts), (policy, details), bytes);
        }

        decision
    }

    /// Returns the scope of the disclosure index, if the principal's results are indexed. It is
    /// computed once for the current masks.
    fn disclosure_scope(&self) -> Option<&DisclosureScope> {
        let actor = self.authorization().actor();
        let sensitive = self.state().tables.sensitive.list();
        let scope = self.disclosures.get_or_init(|| {
            DisclosureScope::new(&self.state().config, actor, sensitive, &self.masks).map(Box::new)
        });
        scope.as_deref()
    }

    /// Decides a write again if it has changed more than its facts say.
    pub(crate) fn review_write(
        &self,
        decision: &MysqlDecision,
        measurement: WriteMeasurement,
        undone: Option<&WriteMeasurement>,
        now: Timestamp,
    ) -> WriteReview {
        WriteReview::new(decision, measurement, |facts| {
            let rows_undone = undone.map(|it| it.rows);
            let context =
                RequestContext { rows_undone, ..self.authorization().request_context(now) };
            self.request(&context, &NameScope::default()).evaluate_policy(facts)
        })
    }

    /// Returns policy's verdict on a statement's `facts` (the tables, columns and functions that it
    /// uses). Also returns the other results that depend only on the facts, so that the caller can
    /// cache both together.
    fn evaluate(
        &self,
        request: &MysqlRequest<'_>,
        facts: &StatementFacts,
    ) -> (Arc<Decision>, FactDetails) {
        // If the edge has been out of contact with the control plane for too long, its policy may
        // be out of date, and the statement may be refused for that reason alone.
        if let Some(refusal) = self.stale_refusal(facts) {
            return (Arc::new(refusal), FactDetails::default());
        }

        // The audit record gets the inputs that the rules read.
        let sensitive = &self.state().tables.sensitive;
        let inputs = encode_decision_inputs(
            facts,
            &|column| sensitive.tags(column),
            &self.state().policies,
            request.policy.context,
            str::to_owned,
        );

        // Screening hides sensitive-looking parts of the text that the client reads. If the
        // statement overwrites a screened column, it might store that altered text over the real
        // text, so the session must know.
        let detector = self.source().value_detector();
        let screening = screening_of_results(facts, request, detector);
        let overwrites_rows = facts.rows.upserts || facts.kinds.contains(&StatementKind::Update);
        let replaces_screened =
            overwrites_rows && screening_of(&facts.writes, request, detector).is_some();

        let details = FactDetails {
            inputs: Some(inputs),
            screening,
            replaces_screened,
            may_quote_forbidden_key: self.may_quote_forbidden_key(&request.policy, facts),
        };
        (Arc::new(request.evaluate_policy(facts)), details)
    }

    fn stale_refusal(&self, facts: &StatementFacts) -> Option<Decision> {
        self.inputs.staleness().refusal(facts, self.state().config.epoch)
    }

    /// Builds the decision that refuses a protocol command which has no SQL, so that the refusal
    /// can be recorded like that of a statement. The audit record shows `description` in place of
    /// the SQL.
    pub(crate) fn refuse_command(
        &self,
        description: &str,
        sqlstate: SqlState,
        denial: Denial,
        now: Timestamp,
    ) -> Arc<MysqlDecision> {
        // There is no SQL to analyze, so describe the command as one statement of an unknown kind.
        let facts = StatementFacts {
            kinds: [StatementKind::Unknown].into(),
            statements: 1,
            ..StatementFacts::default()
        };
        let mut analysis = StatementAnalysis::default();
        analysis.facts = facts;

        // The denial cites the built-in rule `protocol`, because no policy rule was evaluated.
        let decision = Arc::new(builtin_denial("protocol", denial, self.state().config.epoch));
        let context = self.authorization().request_context(now);
        let names = NameScope::default();
        let request = self.request(&context, &names);
        let outcome = MysqlOutcome { analysis, decision, sqlstate, data_check: None, flows: None };

        let text = format!("/* {description} */");
        let details = FactDetails::default();
        Arc::new(MysqlDecision::new(text.as_bytes(), outcome, details, &request, None))
    }

    /// Tells the delegation, if there is one, which tags a statement reads.
    pub(crate) fn note_tags_read(&self, decision: &MysqlDecision, now: Timestamp) {
        if self.authorization().client().delegating_person().is_some() {
            self.authorization().accounts().note_tags_read(
                &tags_read_by_statement(
                    &decision.facts,
                    &self.state().tables.sensitive,
                    &self.masks,
                ),
                now,
            );
        }
    }

    /// Returns the columns whose real values a statement reads.
    pub(crate) fn columns_read_unmasked(&self, facts: &StatementFacts) -> BTreeSet<ColumnRef> {
        let column = |it: &RelationUse, name: &String| ColumnRef {
            schema: it.schema.clone(),
            relation: it.name.clone(),
            column: name.clone(),
        };
        let all =
            facts.reads.iter().flat_map(|it| it.columns.iter().map(move |name| column(it, name)));
        all.filter(|it| !self.is_masked(it)).collect()
    }

    pub(crate) fn reads_masked_column(&self, facts: &StatementFacts) -> bool {
        reads_masked_column(facts, &self.masks)
    }

    /// Returns true if policy lets the principal select these columns at once.
    pub(crate) fn may_read_without_approval(
        &self,
        reads: &BTreeSet<RelationUse>,
        now: Timestamp,
    ) -> bool {
        let context = self.authorization().request_context(now);
        let policy = self.inputs.policy_context(&context, None);
        self.allows_select(&policy, reads.clone())
    }

    fn allows_select(&self, policy: &PolicyContext<'_>, reads: BTreeSet<RelationUse>) -> bool {
        let query = StatementFacts {
            kinds: [StatementKind::Select].into(),
            statements: 1,
            reads,
            extent: WriteExtent::Bounded,
            ..StatementFacts::default()
        };
        let used = self.state().tables.sensitive.used_by_statement(&query);
        policy.evaluate(&query, &used).verdict == Verdict::Allow
    }

    /// Returns true if a rule forbids reading a column of a written table. The error for a duplicate key can quote it.
    fn may_quote_forbidden_key(&self, policy: &PolicyContext<'_>, facts: &StatementFacts) -> bool {
        let with_all_columns = |written: &RelationUse| {
            let table = self.state().tables.catalog.shared.relation_by_oid(written.oid)?;
            let columns = table.columns.iter().map(|it| it.name.clone()).collect();
            // Such a read needs no rule that permits it.
            Some(RelationUse { columns, through_view: true, ..written.clone() })
        };

        let reads: BTreeSet<RelationUse> =
            facts.writes.iter().filter_map(with_all_columns).collect();
        !reads.is_empty() && !self.allows_select(policy, reads)
    }

    /// Returns the readable columns of a table, or `None` if policy does not let the principal read it.
    #[must_use]
    pub fn visible_columns<'a>(
        &self,
        table: &'a Relation,
        now: Timestamp,
    ) -> Option<Vec<VisibleColumn<'a>>> {
        let context = self.authorization().request_context(now);
        let policy = self.inputs.policy_context(&context, None);
        let masks = self.masks.masks_of_relation(&table.schema, &table.name);
        visible_columns(&policy, &self.state().tables.sensitive, table, |name| {
            Some(masks?.get(name)?.tag.clone())
        })
    }

    /// Returns true if the client is inside the edge: its MCP server, or a query from the console.
    pub(crate) fn has_local_client(&self) -> bool {
        self.authorization().client().channel != SessionChannel::Native
    }

    pub(crate) fn is_masked(&self, column: &ColumnRef) -> bool {
        self.masks
            .masks_of_relation(&column.schema, &column.relation)
            .is_some_and(|it| it.contains_key(&column.column))
    }

    /// Returns the digest of everything that a decision depends on (C4). Every edge computes the same value.
    pub(crate) fn basis(&self, decision: &MysqlDecision) -> BasisDigest {
        let mut parts = UnorderedDigest::default();
        parts.insert(DigestBuilder::new("text").field(decision.forwarded_text()));

        // The facts list tables by ids that are local to one edge.
        let used = decision.facts.reads.iter().chain(&decision.facts.writes);
        for table in used.filter_map(|it| self.state().tables.catalog.table(&it.schema, &it.name)) {
            parts.insert(DigestBuilder::new("table").field(table));
        }
        for TouchedColumn { schema, relation, column, tag, written: _ } in
            &*decision.touched_columns
        {
            let mut part = DigestBuilder::new("classification");
            part.field(schema).field(relation).field(column).field(tag);
            parts.insert(&part);
        }

        self.inputs.basis(&parts.finish("writ mysql statement v1"))
    }
}
