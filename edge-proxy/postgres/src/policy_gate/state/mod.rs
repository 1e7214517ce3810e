//! The inputs to decisions for one database under one epoch (E5), and the cache of decisions made
//! with them.

use std::collections::{BTreeSet, HashMap};
use std::sync::{Arc, Mutex, MutexGuard, OnceLock, PoisonError};

use writ_decision::limited_roles::LimitedRole;
use writ_decision::{ClassifiedCatalog, RecentRenames, SensitiveColumns};
use writ_enforcement::cache::budget::{CacheBudget, SharedCacheUsage};
use writ_enforcement::cache::{DECISION_OVERHEAD_BYTES, DecisionCache};
use writ_enforcement::disclosure::DisclosureScope;
use writ_enforcement::{Authorization, ConnectCache, ConnectingClient, EngineState, PolicyInputs};
use writ_model::config::{Database, EdgeConfig, Environment, LoginKind};
use writ_model::lineage::DerivedColumn;
use writ_model::mask::DeclaredView;
use writ_model::{BasisDigest, Catalog, ColumnMasks, Denial, StatementFacts, Timestamp};
use writ_policy::{ColumnSensitivity, Policies};
use writ_postgres::decision::{declared_views, sensitive_columns};
use writ_postgres::hardening::LimitedRoles;
use writ_postgres::{ShapeTemplate, StatementShape, derived_columns};

use super::DatabaseStateSource;
use super::sensitivity::KnownColumns;
use crate::gate::{PostgresDecision, SessionNames};
use crate::message_redaction::RedactionRules;
use crate::secrets;

/// The size of one scope's decision cache, in bytes of SQL and record.
pub const CACHE_BYTES_MAX: usize = 8 * 1024 * 1024;
/// The maximum length of SQL to cache, in bytes.
pub const CACHED_TEXT_BYTES_MAX: usize = 64 * 1024;
/// The size in bytes of one scope's index of SQL with known facts. Indexed SQL is decided without
/// being analysed again.
pub const FACTS_INDEX_BYTES_MAX: usize = 16 * 1024 * 1024;
/// The overhead of one index entry, in bytes.
const INDEX_ENTRY_OVERHEAD_BYTES: usize = 96;
/// The maximum number of scopes per state: principals × roles × search paths.
const SCOPES_MAX: usize = 4_096;

/// The policies, catalog and classifications of one database, at one configuration version.
pub struct DatabaseState {
    /// The epoch's configuration.
    pub config: Arc<EdgeConfig>,
    /// Its policies, compiled.
    pub policies: Arc<Policies>,
    /// The database.
    pub database: Database,
    /// The database's catalog.
    pub catalog: Arc<Catalog>,
    /// The classifications of its columns.
    pub known_columns: Arc<KnownColumns>,
    /// The views that are declared safe.
    pub declared_views: Vec<Arc<DeclaredView>>,
    /// The privileges of its limited roles.
    pub roles: LimitedRoles,
    /// The time at which the catalog last changed.
    pub(super) catalog_changed_at: Timestamp,
    /// Names that recently referred to a different object.
    recent_renames: RecentRenames,
    sensitive: SensitiveColumns,
    /// The columns that are filled from others, sorted.
    pub(super) derived: Vec<DerivedColumn>,
    scope_cache: Arc<ScopeCache>,
    connect_cache: ConnectCache,
}

/// The decision cache, shared by all states with the same decision inputs.
#[derive(Default)]
struct ScopeCache {
    scopes: Mutex<HashMap<ScopeKey, Arc<DecisionScope>>>,
    cache_usage: SharedCacheUsage,
}

impl DatabaseState {
    /// Creates a state with an empty cache.
    #[must_use]
    pub fn new(
        config: Arc<EdgeConfig>,
        policies: Arc<Policies>,
        database: Database,
        catalog: Arc<Catalog>,
        known_columns: KnownColumns,
    ) -> Self {
        let known_columns = known_columns.extend_overrides_to_partitions(&catalog);

        // All sessions share this state, so no relation counts as a session's own.
        let tagged = sensitive_columns(&catalog, &known_columns, |_relation| false);
        let derived = derived_columns(&catalog);
        let sensitive = SensitiveColumns::new(tagged).with_untrusted_text_columns(
            &catalog,
            &known_columns,
            &derived,
        );

        Self {
            declared_views: declared_views(&known_columns, &catalog),
            config,
            policies,
            database,
            catalog,
            known_columns: Arc::new(known_columns),
            roles: LimitedRoles::default(),
            catalog_changed_at: Timestamp(0),
            recent_renames: RecentRenames::default(),
            sensitive,
            derived,
            scope_cache: Arc::default(),
            connect_cache: ConnectCache::default(),
        }
    }

    /// Marks this state as replacing `before` at time `at`. Keeps the cached decisions of `before`
    /// if none of their inputs changed (E5).
    #[must_use]
    pub fn with_cache_from_predecessor(mut self, before: &Self, at: Timestamp) -> Self {
        self.recent_renames =
            RecentRenames::from_catalog_change(before.classified_catalog(), &self.catalog, at);
        let is_same = Arc::ptr_eq(&self.catalog, &before.catalog);
        self.catalog_changed_at = if is_same { before.catalog_changed_at } else { at };
        if self.known_columns == before.known_columns {
            self.known_columns = Arc::clone(&before.known_columns);
        }
        if self.has_same_decision_inputs(before) {
            self.scope_cache = Arc::clone(&before.scope_cache);
        }
        self
    }

    /// Returns true if every statement gets the same decision under this state as under `before`,
    /// so that the cached decisions can be kept.
    ///
    /// Changes to principals need no comparison, because the cache key ([`ScopeKey`]) includes
    /// them.
    fn has_same_decision_inputs(&self, before: &Self) -> bool {
        // The other fields of a state derive from these. Every field of the configuration is named,
        // so that a new one cannot be overlooked.
        let Self { config, policies, database, catalog, known_columns, roles, .. } = before;
        let EdgeConfig {
            environment,
            disclosure_index,
            // These fields affect a decision only through the compared ones, or if the statement
            // renames an object. Decisions on renames are never cached.
            epoch: _,
            principals: _,
            groups: _,
            owners: _,
            databases: _,
            classifications: _,
            flows: _,
            policies: _,
            token_keys: _,
            revoked_tokens: _,
            clock_set_backs: _,
            passwords: _,
            mock_salts: _,
            nodes: _,
            departed_nodes: _,
        } = &**config;

        Arc::ptr_eq(&self.policies, policies)
            && Arc::ptr_eq(&self.catalog, catalog)
            && Arc::ptr_eq(&self.known_columns, known_columns)
            && self.roles == *roles
            && self.database == *database
            && self.config.environment == *environment
            && self.config.disclosure_index == *disclosure_index
    }

    /// Returns true if this state and `other` share a decision cache.
    #[must_use]
    pub fn shares_cache_with(&self, other: &Self) -> bool {
        Arc::ptr_eq(&self.scope_cache, &other.scope_cache)
    }

    /// The environment's rules.
    #[must_use]
    pub fn environment(&self) -> Option<&Environment> {
        self.config.environment.as_ref()
    }

    /// All sensitive columns, sorted as the catalog is.
    #[must_use]
    pub fn sensitive_columns(&self) -> &[ColumnSensitivity] {
        self.sensitive.list()
    }

    pub(super) fn sensitive_column_set(&self) -> &SensitiveColumns {
        &self.sensitive
    }

    /// Returns the number of cached scopes.
    #[must_use]
    pub fn cached_scope_count(&self) -> usize {
        lock(&self.scope_cache.scopes).len()
    }

    /// Returns the shared catalog with its classifications.
    pub(super) fn classified_catalog(&self) -> ClassifiedCatalog<'_> {
        ClassifiedCatalog {
            catalog: &self.catalog,
            known: &self.known_columns,
            sensitive: &self.sensitive,
            renames: &self.recent_renames,
        }
    }

    /// Returns the masks that apply to `actor`.
    pub(super) fn masks(
        &self,
        login: LoginKind,
        authorization: &Authorization,
        now: Timestamp,
        sensitive: &[ColumnSensitivity],
        catalog: &Catalog,
    ) -> Result<ColumnMasks, Denial> {
        let subject = self.policy_inputs().subject(authorization.actor());
        let context = authorization.request_context(now);
        let mut masks = writ_postgres::decision::masks_for_principal(
            &self.policies,
            &subject,
            &context,
            sensitive,
            catalog,
        )?;

        // A transaction's own DDL can end a declaration.
        if std::ptr::eq(catalog, Arc::as_ptr(&self.catalog)) {
            writ_postgres::apply_declared_views(catalog, &self.declared_views, &mut masks);
        } else {
            let views = declared_views(&self.known_columns, catalog);
            writ_postgres::apply_declared_views(catalog, &views, &mut masks);
        }

        masks.set_owned_schemas(authorization.owned_schemas());
        masks.set_stored_pseudonyms(self.known_columns.stored_pseudonyms());

        // Only a schema's owner can store pseudonyms with SQL.
        let schemas_with_owner = self.policies.schemas_with_owner();
        masks.mark_possible_pseudonyms(|column| {
            schemas_with_owner.contains(column.schema.as_str())
                && !self.known_columns.has_confirmed_tag(column)
        });

        if login != LoginKind::Main {
            masks.mark_for_limited_role();
        }
        if authorization.prefers_null_masks() {
            masks.prefer_null();
        }
        Ok(masks)
    }

    /// Returns the "scope" for `key`, and creates it on first use. A scope has the column masks and
    /// the cached decisions that are shared by all sessions with the same key, which includes the
    /// client, the role and the search path.
    pub(super) fn get_or_create_scope(
        &self,
        key: ScopeKey,
        authorization: &Authorization,
        now: Timestamp,
    ) -> Arc<DecisionScope> {
        let mut scopes = lock(&self.scope_cache.scopes);
        if let Some(scope) = scopes.get(&key) {
            return Arc::clone(scope);
        }

        // Make room first. Rules can depend on the time, so a key has a time period, and past
        // periods are never used again. A key also has a digest of the user's groups and
        // delegations (`chain_digest`), and the same user's scopes with another digest are rarely
        // used again.
        scopes.retain(|cached, _| {
            let is_expired = cached.period < key.period;
            let is_same_actor = cached.client.principal == key.client.principal
                && cached.client.delegating_person() == key.client.delegating_person();
            let is_outdated = is_same_actor && cached.chain_digest != key.chain_digest;
            !is_expired && !is_outdated
        });
        if scopes.len() >= SCOPES_MAX {
            scopes.clear();
        }

        // The masks of a large database take much memory, so reuse another scope's copy if it is
        // equal.
        let masks = self.masks(key.login, authorization, now, self.sensitive.list(), &self.catalog);
        let shared_masks = masks.map(|masks| intern_masks(scopes.values(), masks));
        let scope = Arc::new(DecisionScope::new(shared_masks, &self.scope_cache.cache_usage));
        scopes.insert(key, Arc::clone(&scope));
        scope
    }
}

impl EngineState for DatabaseState {
    type Source = dyn DatabaseStateSource;

    fn latest(source: &Self::Source) -> Option<Arc<Self>> {
        source.state()
    }

    #[inline]
    fn is_latest(state: &Arc<Self>, source: &Self::Source) -> bool {
        source.is_newest(state)
    }

    #[inline]
    fn policy_inputs(&self) -> PolicyInputs<'_> {
        let Self { config, policies, database, connect_cache, .. } = self;
        PolicyInputs { config, policies, database, connect_cache }
    }

    fn keeps_decisions_of(&self, before: &Self) -> bool {
        self.shares_cache_with(before)
    }
}

/// Reuses another scope's masks if they are equal. A large database has many masked columns, and
/// members of the same groups have the same masks.
fn intern_masks<'a>(
    mut scopes: impl Iterator<Item = &'a Arc<DecisionScope>>,
    masks: ColumnMasks,
) -> Arc<ColumnMasks> {
    let known =
        scopes.find_map(|scope| scope.masks.as_ref().ok().filter(|known| ***known == masks));
    known.cloned().unwrap_or_else(|| Arc::new(masks))
}

/// The inputs to a decision other than the SQL and the database state.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub(super) struct ScopeKey {
    pub(super) client: ConnectingClient,
    /// A digest of the principal and its delegation chain. Groups can change while the cache stays
    /// valid for other principals.
    pub(super) chain_digest: Arc<BasisDigest>,
    pub(super) names: Arc<SessionNames>,
    /// True if the session started read-only. This is set on the server and cannot change.
    pub(super) read_only: bool,
    /// The login that the session connected with.
    pub(super) login: LoginKind,
    /// The cache period, for rules that depend on time.
    pub(super) period: i64,
}

/// The masks and cached decisions for one `ScopeKey`.
///
/// Decisions are keyed by exact SQL or exact facts. A shape is used as a key only if the parse tree
/// shows that all SQL of that shape has the same facts (docs/adr/0004).
pub(super) struct DecisionScope {
    pub(super) masks: Result<Arc<ColumnMasks>, Denial>,
    /// The tags to hide in screened results, if they are the same for all columns.
    pub(super) masked_tags: OnceLock<BTreeSet<usize>>,
    /// The values to redact from messages sent by code in the database.
    pub(super) redaction_rules: OnceLock<Option<Arc<RedactionRules>>>,
    /// The role for new sessions, or `None` for the main login. Only the scope of the main login without names has it.
    pub(super) chosen_role: OnceLock<Option<Arc<LimitedRole>>>,
    /// The indexed columns, if the principal's results are indexed.
    pub(super) disclosures: OnceLock<Option<DisclosureScope>>,
    decisions: Mutex<ScopeDecisions>,
}

/// The size of the filter of recently seen SQL. SQL is cached the second time that it is seen.
const SEEN_SQL_FILTER_SIZE: usize = 4_096;

struct ScopeDecisions {
    /// SQL seen once, with the decision for its facts. It moves to `entries` when seen again, if
    /// there is room.
    facts_index: KnownFactsIndex,
    entries: DecisionCache<Arc<PostgresDecision>>,
    /// A direct-mapped table of the hashes of SQL that was seen once.
    seen_once: Vec<u64>,
}

/// An index from SQL to a cached decision on other SQL with identical facts.
struct KnownFactsIndex {
    /// Entries keyed by exact SQL.
    texts: HashMap<Box<[u8]>, TextDecision, ahash::RandomState>,
    /// Entries keyed by shape. `None` means that literals may affect the decision.
    shapes: HashMap<Box<[u8]>, Option<Arc<ShapeDecision>>, ahash::RandomState>,
    budget: CacheBudget,
}

/// The values from which the decision on a statement is derived.
#[derive(Clone)]
struct TextDecision {
    /// The decision on another statement with the same facts.
    base: Arc<PostgresDecision>,
    /// This statement's qualified SQL.
    qualified: Option<Box<[u8]>>,
}

/// The decision on one statement, and how to apply it to the others of its shape.
struct ShapeDecision {
    decision: Arc<PostgresDecision>,
    template: ShapeTemplate,
}

impl KnownFactsIndex {
    fn new(of_all: &SharedCacheUsage) -> Self {
        let budget = CacheBudget::new(FACTS_INDEX_BYTES_MAX, Arc::clone(of_all));
        Self { texts: HashMap::default(), shapes: HashMap::default(), budget }
    }

    fn insert(&mut self, decision: &PostgresDecision, base: &Arc<PostgresDecision>) {
        let bytes = decision.text.len() + decision.changed_sql().map_or(0, <[u8]>::len);
        self.make_room(bytes);
        let entry = TextDecision { base: Arc::clone(base), qualified: decision.qualified.clone() };
        if self.texts.insert(decision.text.clone(), entry).is_none() {
            self.charge_entry_to_cache_budget(bytes);
        }
    }

    fn insert_shape(&mut self, shape: &[u8], base: Option<Arc<ShapeDecision>>) {
        // The template is about as large as the decision that it keeps alive.
        let bytes =
            shape.len() + base.as_ref().map_or(0, |base| 2 * estimated_bytes(&base.decision));
        self.make_room(bytes);
        if self.shapes.insert(shape.into(), base).is_none() {
            self.charge_entry_to_cache_budget(bytes);
        }
    }

    fn make_room(&mut self, bytes: usize) {
        if !self.budget.has_room(bytes + INDEX_ENTRY_OVERHEAD_BYTES) {
            self.clear();
        }
    }

    fn charge_entry_to_cache_budget(&mut self, bytes: usize) {
        self.budget.charge(bytes + INDEX_ENTRY_OVERHEAD_BYTES);
    }

    fn clear(&mut self) {
        self.texts.clear();
        self.shapes.clear();
        self.budget.clear();
    }
}

impl ScopeDecisions {
    fn new(of_all: &SharedCacheUsage) -> Self {
        Self {
            facts_index: KnownFactsIndex::new(of_all),
            entries: DecisionCache::new(CACHE_BYTES_MAX, Arc::clone(of_all)),
            seen_once: Vec::new(),
        }
    }

    /// Returns true if `text` was seen recently, and marks it as seen. SQL that never repeats is
    /// not worth caching.
    fn check_and_mark_sql_seen(&mut self, text: &[u8]) -> bool {
        if self.seen_once.is_empty() {
            self.seen_once = vec![0; SEEN_SQL_FILTER_SIZE];
        }
        let hash = self.facts_index.texts.hasher().hash_one(text);
        let place = usize::try_from(hash % SEEN_SQL_FILTER_SIZE as u64).unwrap_or_default();
        self.seen_once.get_mut(place).is_some_and(|seen| std::mem::replace(seen, hash) == hash)
    }

    fn insert_by_text(&mut self, decision: &Arc<PostgresDecision>) {
        let bytes = estimated_bytes(decision);
        if self.entries.insert_by_text(decision.text.clone(), Arc::clone(decision), bytes) {
            // The index would keep the evicted decisions alive.
            self.facts_index.clear();
        }
    }

    fn insert_by_facts(&mut self, decision: &Arc<PostgresDecision>) {
        let bytes = estimated_bytes(decision);
        if self.entries.insert_by_facts(Arc::clone(&decision.facts), Arc::clone(decision), bytes) {
            self.facts_index.clear();
        }
    }
}

/// Estimates the memory that a `PostgresDecision` uses, in bytes.
fn estimated_bytes(decision: &PostgresDecision) -> usize {
    let inputs = decision.inputs.as_ref().map_or(0, |inputs| inputs.len_bytes());
    let sent = decision.changed_sql().map_or(0, <[u8]>::len);
    3 * decision.text.len() + sent + decision.profile.len_bytes() + inputs + DECISION_OVERHEAD_BYTES
}

impl DecisionScope {
    fn new(masks: Result<Arc<ColumnMasks>, Denial>, of_all: &SharedCacheUsage) -> Self {
        let decisions = Mutex::new(ScopeDecisions::new(of_all));
        Self {
            masks,
            masked_tags: Default::default(),
            redaction_rules: Default::default(),
            chosen_role: Default::default(),
            disclosures: Default::default(),
            decisions,
        }
    }

    pub(super) fn unshared(masks: Result<Arc<ColumnMasks>, Denial>) -> Arc<Self> {
        Arc::new(Self::new(masks, &SharedCacheUsage::default()))
    }

    /// Returns the cached decision for this exact SQL, or derives it from one with identical facts.
    pub(super) fn get_by_text(&self, text: &[u8]) -> Option<Arc<PostgresDecision>> {
        let decisions = lock(&self.decisions);
        if let Some(decision) = decisions.entries.get_by_text(text) {
            return Some(Arc::clone(decision));
        }
        let TextDecision { base, qualified } = decisions.facts_index.texts.get(text)?.clone();
        drop(decisions);
        let decision =
            Arc::new(base.reuse_for_secret_free_sql(std::str::from_utf8(text).ok()?, qualified)?);
        let mut decisions = lock(&self.decisions);
        // Keep half of the cache free for more frequent statements.
        if decisions.entries.has_room(estimated_bytes(&decision) + CACHE_BYTES_MAX / 2) {
            decisions.insert_by_text(&decision);
        }
        Some(decision)
    }

    /// Derives a decision from a cached statement of the same shape, if the shape has a template.
    pub(super) fn get_by_shape(
        &self,
        shape: &StatementShape,
        text: &[u8],
    ) -> Option<Arc<PostgresDecision>> {
        let mut decisions = lock(&self.decisions);
        let base = decisions.facts_index.shapes.get(shape.as_bytes())?.clone()?;
        let again = decisions.check_and_mark_sql_seen(text);
        drop(decisions);
        // A secret in a string literal changes what the record may contain.
        if shape.has_strings() && !base.decision.redact_binds && secrets::may_contain_secret(text) {
            return None;
        }
        let text = std::str::from_utf8(text).ok()?;
        let sent = base.template.apply(shape, text)?.map(super::evaluation::sql_bytes);
        let decision = Arc::new(base.decision.reuse_for_other_literals(text, sent)?);
        if again {
            lock(&self.decisions).insert_by_text(&decision);
        }
        Some(decision)
    }

    /// Caches `decision` for all statements of its shape, the second time that the shape is seen.
    pub(super) fn cache_by_shape(
        &self,
        shape: &StatementShape,
        decision: &Arc<PostgresDecision>,
        template: impl FnOnce() -> Option<ShapeTemplate>,
    ) {
        let key = shape.as_bytes();
        let mut decisions = lock(&self.decisions);
        if decisions.facts_index.shapes.contains_key(key) || !decisions.check_and_mark_sql_seen(key)
        {
            return;
        }
        drop(decisions);
        let shaped =
            template().map(|template| ShapeDecision { decision: Arc::clone(decision), template });
        lock(&self.decisions).facts_index.insert_shape(key, shaped.map(Arc::new));
    }

    /// Records that the statement of `decision` has the same facts as that of `base`.
    pub(super) fn index_sql_with_same_facts(
        &self,
        decision: &PostgresDecision,
        base: &Arc<PostgresDecision>,
    ) {
        if decision.text.len() <= CACHED_TEXT_BYTES_MAX {
            lock(&self.decisions).facts_index.insert(decision, base);
        }
    }

    /// Returns the cached decision for exactly these facts.
    pub(super) fn get_by_facts(&self, facts: &StatementFacts) -> Option<Arc<PostgresDecision>> {
        lock(&self.decisions).entries.get_by_facts(facts).cloned()
    }

    /// Caches a decision under its exact SQL only.
    pub(super) fn cache_by_text(&self, decision: &Arc<PostgresDecision>) {
        if decision.text.len() <= CACHED_TEXT_BYTES_MAX {
            lock(&self.decisions).insert_by_text(decision);
        }
    }

    /// Caches a decision under its facts immediately, and under its SQL the second time that the
    /// SQL is seen.
    pub(super) fn cache_decision(&self, decision: &Arc<PostgresDecision>) {
        if decision.text.len() > CACHED_TEXT_BYTES_MAX {
            return;
        }
        let mut decisions = lock(&self.decisions);
        // A different estimate can change the decision for the same facts.
        if decision.row_estimate.is_none()
            && decisions.entries.get_by_facts(&decision.facts).is_none()
        {
            decisions.insert_by_facts(decision);
        }
        if decisions.check_and_mark_sql_seen(&decision.text) {
            decisions.insert_by_text(decision);
        }
    }
}

/// Locks `mutex` and ignores poisoning. The cache remains usable after a panic.
fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

#[cfg(test)]
mod tests;
