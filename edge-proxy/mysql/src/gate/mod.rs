//! Decides the statements of one session, under the latest configuration and catalog.

pub mod decision;
mod login_choice;
mod script;
pub mod state;

use std::collections::{BTreeSet, HashMap};
use std::sync::{Arc, OnceLock};

use writ_decision::missing_features::MISSING_FEATURE_HINT;
use writ_decision::{
    OLD_NAME_RETENTION, VisibleColumn, builtin_denial, tags_read_by_statement, visible_columns,
};
use writ_enforcement::disclosure::DisclosureScope;
use writ_enforcement::profile::encode_decision_inputs;
use writ_enforcement::{
    Authorization, ConnectingClient, DecisionVersion, EngineDecision, TouchedColumn, WriteReview,
};
use writ_model::config::{LoginKind, StaleConfigAction, policy_digest};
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
use writ_mysql::{NameScope, StatementAnalysis};
use writ_policy::RequestContext;
use writ_policy::session::PolicyContext;

use self::decision::{FactDetails, MysqlDecision, screening_of};
use self::state::{MysqlDatabaseState, MysqlStateSource};

/// The most decisions that a session keeps, by their facts.
const CACHED_DECISIONS_MAX: usize = 256;
/// The maximum age of a cached decision if rules depend on time or recent usage, in microseconds.
const DECISION_CACHE_TTL_US: i64 = 10_000_000;

/// The inputs to decisions that change with time alone.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
struct TimedInputs {
    /// The number of the cache period, if rules depend on time.
    period: i64,
    stale_config: Option<StaleConfigAction>,
    is_catalog_stale: bool,
}

/// The authorization, the masks and the cached decisions of one session.
pub struct MysqlGate {
    pub(crate) source: Arc<dyn MysqlStateSource>,
    state: Arc<MysqlDatabaseState>,
    authorization: Authorization,
    masks: ColumnMasks,
    /// The indexed columns under these masks, if the principal's results are indexed.
    disclosures: OnceLock<Option<Box<DisclosureScope>>>,
    /// The account that the session connects with (E9).
    login: LoginKind,
    /// The limit on the wait for a lock, as of the login.
    pub(crate) lock_timeout: Option<DurationMs>,
    timed: TimedInputs,
    /// Increases whenever an input to decisions changes.
    version: u64,
    by_facts: HashMap<StatementFacts, (Arc<Decision>, FactDetails), ahash::RandomState>,
}

fn evaluate_masks(
    state: &MysqlDatabaseState,
    authorization: &Authorization,
    now: Timestamp,
) -> Result<ColumnMasks, Denial> {
    let subject = state.policy_inputs().subject(authorization.actor());
    state.policies.masks(
        &subject,
        &authorization.request_context(now),
        state.tables.sensitive.list(),
    )
}

fn database_removed_denial() -> Denial {
    Denial {
        reason: "this edge no longer serves the database".into(),
        next_step: "run `writ databases list` to see the available databases".into(),
    }
}

impl MysqlGate {
    /// Checks that the client may connect. Returns the gate, and the time limits of the session.
    pub fn connect(
        source: Arc<dyn MysqlStateSource>,
        client: ConnectingClient,
        now: Timestamp,
    ) -> Result<(Self, SessionTerms), Denial> {
        let state = source.latest_state().ok_or_else(database_removed_denial)?;
        let authorization =
            Authorization::connect(state.policy_inputs(), client, source.usage_ledger(), now)?;

        let terms = state.policies.session_terms(
            &state.policy_inputs().subject(authorization.actor()),
            &authorization.request_context(now),
        );
        if !terms.notices.is_empty() {
            let reason =
                "a rule requires a notice at login, and the MySQL protocol cannot show one";
            return Err(Denial { reason: reason.into(), next_step: MISSING_FEATURE_HINT.into() });
        }

        let masks = evaluate_masks(&state, &authorization, now)?;
        let mut gate = Self {
            source,
            state,
            authorization,
            masks,
            disclosures: OnceLock::new(),
            login: LoginKind::Main,
            lock_timeout: terms.lock_timeout,
            timed: TimedInputs::default(),
            version: 0,
            by_facts: HashMap::default(),
        };

        gate.timed = gate.timed_inputs(&gate.state, now);
        gate.login = gate.least_privileged_login(now);
        Ok((gate, terms))
    }

    /// Returns the proof that the client may connect.
    #[must_use]
    pub fn authorization(&self) -> &Authorization {
        &self.authorization
    }

    /// Returns the state under which statements are decided.
    #[must_use]
    pub fn state(&self) -> &Arc<MysqlDatabaseState> {
        &self.state
    }

    pub(crate) fn version(&self) -> DecisionVersion {
        DecisionVersion(self.version)
    }

    /// Reports a change of the session's names. Decisions by facts stay valid.
    pub(crate) fn note_names_changed(&mut self) {
        self.version += 1;
    }

    pub(crate) fn has_masked_data(&self) -> bool {
        writ_mysql::masks_user_data(&self.masks)
    }

    pub(crate) fn counts_usage(&self) -> bool {
        self.state.policies.needs_usage_counters()
            || self.authorization.client().delegating_person().is_some()
    }

    fn timed_inputs(&self, state: &MysqlDatabaseState, now: Timestamp) -> TimedInputs {
        let is_timed = state.policies.depends_on_time() || state.policies.needs_usage_counters();
        TimedInputs {
            period: if is_timed { now.0.div_euclid(DECISION_CACHE_TTL_US) } else { 0 },
            stale_config: state
                .policy_inputs()
                .stale_config_action(|| now.since(self.source.control_plane_heard_at(now))),
            is_catalog_stale: now.since(self.source.catalog_confirmed_at()) > OLD_NAME_RETENTION,
        }
    }

    /// Switches to the latest inputs. An error ends the session.
    pub(crate) fn refresh(&mut self, now: Timestamp) -> Result<(), String> {
        let has_new_tags =
            self.authorization.refresh_delegation_tags(now).map_err(|error| error.to_string())?;
        let state = self.source.latest_state().ok_or_else(|| database_removed_denial().reason)?;
        let timed = self.timed_inputs(&state, now);
        if !has_new_tags
            && Arc::ptr_eq(&state, &self.state)
            && timed == self.timed
            && !self.authorization.actor().has_expired_membership(now)
        {
            return Ok(());
        }

        // E5: never go back to an older epoch.
        if state.config.epoch >= self.state.config.epoch {
            self.state = state;
        }
        self.authorization
            .reauthorize(self.state.policy_inputs(), now)
            .map_err(|error| error.to_string())?;
        self.masks =
            evaluate_masks(&self.state, &self.authorization, now).map_err(|it| it.reason)?;

        self.timed = timed;
        self.version += 1;
        self.by_facts.clear();
        self.disclosures.take();

        self.check_login(now)
    }

    fn request<'a>(
        &'a self,
        context: &'a RequestContext,
        names: &'a NameScope,
    ) -> MysqlRequest<'a> {
        let policy = self.authorization.policy_context(self.state.policy_inputs(), context, None);
        MysqlRequest { policy, database: &self.state.tables, names, masks: &self.masks }
    }

    /// Decides a statement. `undone` is what it changed in a run that was rolled back.
    pub(crate) fn decide(
        &mut self,
        text: &[u8],
        names: &NameScope,
        undone: Option<&WriteMeasurement>,
        now: Timestamp,
    ) -> Arc<MysqlDecision> {
        let rows_undone = undone.map(|it| it.rows);
        let context = RequestContext { rows_undone, ..self.authorization.request_context(now) };
        let request = self.request(&context, names);

        let is_cacheable = rows_undone.is_none();
        let mut details = FactDetails::default();
        let mut added = None;
        let mut outcome = request.decide(text, |facts| {
            let corrected = undone.and_then(|it| it.correct_facts(facts));
            let facts = corrected.as_ref().unwrap_or(facts);
            let known = if is_cacheable { self.by_facts.get(facts).cloned() } else { None };
            let entry =
                known.unwrap_or_else(|| added.insert(self.evaluate(&request, facts)).clone());
            details = entry.1;
            entry.0
        });
        if self.stale_refusal(&outcome.analysis.facts).is_some() {
            outcome.sqlstate = sqlstate::UNAVAILABLE;
        }

        let actor = self.authorization.actor();
        let sensitive = self.state.tables.sensitive.list();
        let scope = || DisclosureScope::new(&self.state.config, actor, sensitive, &self.masks);
        let indexed = self.disclosures.get_or_init(|| scope().map(Box::new)).as_deref();
        let decision = Arc::new(MysqlDecision::new(text, outcome, details, &request, indexed));

        if is_cacheable && let Some(entry) = added {
            if self.by_facts.len() == CACHED_DECISIONS_MAX {
                self.by_facts.clear();
            }
            self.by_facts.insert(StatementFacts::clone(&decision.facts), entry);
        }

        decision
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
            let context = RequestContext { rows_undone, ..self.authorization.request_context(now) };
            self.request(&context, &NameScope::default()).evaluate_policy(facts)
        })
    }

    fn evaluate(
        &self,
        request: &MysqlRequest<'_>,
        facts: &StatementFacts,
    ) -> (Arc<Decision>, FactDetails) {
        if let Some(refusal) = self.stale_refusal(facts) {
            return (Arc::new(refusal), FactDetails::default());
        }

        let detect = self.source.value_detector();
        let sensitive = &self.state.tables.sensitive;
        let replaces = facts.rows.upserts || facts.kinds.contains(&StatementKind::Update);
        let details = FactDetails {
            inputs: Some(encode_decision_inputs(
                facts,
                &|it| sensitive.tags(it),
                &self.state.policies,
                request.policy.context,
                str::to_owned,
            )),
            screening: screening_of(&facts.reads, request, detect),
            replaces_screened: replaces && screening_of(&facts.writes, request, detect).is_some(),
            may_quote_forbidden_key: self.may_quote_forbidden_key(&request.policy, facts),
        };

        (Arc::new(request.evaluate_policy(facts)), details)
    }

    fn stale_refusal(&self, facts: &StatementFacts) -> Option<Decision> {
        let of_config = self
            .timed
            .stale_config
            .and_then(|it| self.state.policy_inputs().stale_config_refusal(it, facts));
        of_config.or_else(|| {
            (self.timed.is_catalog_stale && !facts.kinds.contains(&StatementKind::Transaction)).then(|| {
                let reason = "the database's catalog could not be read for 30 seconds".into();
                let next_step = "retry in a moment; if the problem persists, ask the database's owner to check the edge's log".into();
                builtin_denial("stale-catalog", Denial { reason, next_step }, self.state.config.epoch)
            })
        })
    }

    /// Returns the refusal of a command that is not a statement. `description` stands for its SQL in the record.
    pub(crate) fn refuse_command(
        &self,
        description: &str,
        sqlstate: SqlState,
        denial: Denial,
        now: Timestamp,
    ) -> Arc<MysqlDecision> {
        let facts = StatementFacts {
            kinds: [StatementKind::Unknown].into(),
            statements: 1,
            ..StatementFacts::default()
        };
        let mut analysis = StatementAnalysis::default();
        analysis.facts = facts;

        let decision = Arc::new(builtin_denial("protocol", denial, self.state.config.epoch));
        let context = self.authorization.request_context(now);
        let names = NameScope::default();
        let outcome = MysqlOutcome { analysis, decision, sqlstate, data_check: None };
        Arc::new(MysqlDecision::new(
            format!("/* {description} */").as_bytes(),
            outcome,
            FactDetails::default(),
            &self.request(&context, &names),
            None,
        ))
    }

    /// Tells the delegation, if there is one, which tags a statement reads.
    pub(crate) fn note_tags_read(&self, facts: &StatementFacts, now: Timestamp) {
        if self.authorization.client().delegated.is_some()
            && self.authorization.deployment().is_none()
        {
            self.authorization.accounts().note_tags_read(
                &tags_read_by_statement(facts, &self.state.tables.sensitive, &self.masks),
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
        let context = self.authorization.request_context(now);
        let policy = self.authorization.policy_context(self.state.policy_inputs(), &context, None);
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
        let used = self.state.tables.sensitive.used_by_statement(&query);
        policy.evaluate(&query, &used).verdict == Verdict::Allow
    }

    /// Returns true if a rule forbids reading a column of a written table. The error for a duplicate key can quote it.
    fn may_quote_forbidden_key(&self, policy: &PolicyContext<'_>, facts: &StatementFacts) -> bool {
        let with_all_columns = |written: &RelationUse| {
            let table = self.state.tables.catalog.shared.relation_by_oid(written.oid)?;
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
        let context = self.authorization.request_context(now);
        let policy = self.authorization.policy_context(self.state.policy_inputs(), &context, None);
        let masks = self.masks.masks_of_relation(&table.schema, &table.name);
        visible_columns(&policy, &self.state.tables.sensitive, table, |name| {
            Some(masks?.get(name)?.tag.clone())
        })
    }

    /// Returns true if the client is inside the edge: its MCP server, or a query from the console.
    pub(crate) fn has_local_client(&self) -> bool {
        self.authorization.client().channel != SessionChannel::Native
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
        parts.insert(
            DigestBuilder::new("policies").field(&policy_digest(&self.state.config.policies)),
        );

        let actor = self.authorization.actor();
        for (position, principal) in
            (0_u32..).zip(std::iter::once(&actor.principal).chain(&actor.chain))
        {
            let mut part = DigestBuilder::new("principal");
            part.field(&position).field(&principal.id).field(&principal.groups);
            parts.insert(&part);
        }

        // The facts list tables by ids that are local to one edge.
        let used = decision.facts.reads.iter().chain(&decision.facts.writes);
        for table in used.filter_map(|it| self.state.tables.catalog.table(&it.schema, &it.name)) {
            parts.insert(DigestBuilder::new("table").field(table));
        }
        for TouchedColumn { schema, relation, column, tag, written: _ } in
            &*decision.touched_columns
        {
            let mut part = DigestBuilder::new("classification");
            part.field(schema).field(relation).field(column).field(tag);
            parts.insert(&part);
        }

        BasisDigest(parts.finish("writ mysql basis v1"))
    }
}
