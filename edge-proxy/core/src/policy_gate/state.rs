//! Everything that statements against one database are decided with, under one epoch (E5), and what was decided so far.

use std::collections::{BTreeSet, HashMap};
use std::net::IpAddr;
use std::sync::{Arc, Mutex, MutexGuard, OnceLock, PoisonError};

use writ_decision::restricted::{self, Grants};
use writ_decision::{Contents, FormerNames, Sensitive};
use writ_model::config::{Database, EdgeConfig, Environment};
use writ_model::{
    Actor, BasisDigest, Catalog, ColumnMasks, Denial, PrincipalId, StatementFacts, Timestamp, Usage,
};
use writ_policy::{ColumnSensitivity, Policies, RequestContext, Subject};
use writ_sql::{Shape, Template};

use super::room::{OfAll, Room};
use super::sensitivity::{KnownColumns, sensitive_columns};
use crate::gate::{Ruling, SessionNames};
use crate::messages::Hidden;
use crate::secrets;

/// The texts that one scope remembers, in bytes of text and record; more are decided again.
pub const CACHE_BYTES_MAX: usize = 8 * 1024 * 1024;
/// The longest text that is remembered, in bytes.
pub const CACHED_TEXT_BYTES_MAX: usize = 64 * 1024;
/// What one scope notes of texts whose facts are known, in bytes: they are ruled on without another look at them.
pub const NOTED_BYTES_MAX: usize = 16 * 1024 * 1024;
/// What one noted text takes beside itself, in bytes.
const NOTE_BYTES: usize = 96;
/// Scopes that one state remembers: principals × roles × search paths.
const SCOPES_MAX: usize = 4_096;

/// One database under one epoch and one catalog.
pub struct DatabaseState {
    /// The epoch's configuration.
    pub config: Arc<EdgeConfig>,
    /// Its policies, compiled.
    pub policies: Arc<Policies>,
    /// The database.
    pub database: Database,
    /// What it contains.
    pub catalog: Arc<Catalog>,
    /// What is known of its columns.
    pub known: Arc<KnownColumns>,
    /// What its restricted role may read.
    grants: Arc<Grants>,
    /// When its definitions were last found to be others.
    pub(super) defined_at: Timestamp,
    /// Names that meant something else until a moment ago.
    former: FormerNames,
    sensitive: Sensitive,
    decided: Arc<Decided>,
}

/// What was decided so far, for all states that rest on the same.
#[derive(Default)]
struct Decided {
    scopes: Mutex<HashMap<ScopeKey, Arc<Scope>>>,
    remembered: OfAll,
}

impl DatabaseState {
    /// Puts a state together.
    #[must_use]
    pub fn new(
        config: Arc<EdgeConfig>,
        policies: Arc<Policies>,
        database: Database,
        catalog: Arc<Catalog>,
        known: KnownColumns,
    ) -> Self {
        let known = known.over_partitions(&catalog);
        let sensitive = Sensitive::new(sensitive_columns(&catalog, &known, |_| false));
        Self {
            config,
            policies,
            database,
            catalog,
            known: Arc::new(known),
            grants: Arc::default(),
            defined_at: Timestamp(0),
            former: FormerNames::default(),
            sensitive,
            decided: Arc::default(),
        }
    }

    /// Returns the same state with the privileges of the database's restricted role.
    #[must_use]
    pub fn with_grants(self, grants: Arc<Grants>) -> Self {
        Self { grants, ..self }
    }

    /// The same, which came into force at `at` in the place of `before`. What was decided under `before` is used on where it
    /// rests on nothing that changed (E5).
    #[must_use]
    pub fn after(mut self, before: &Self, at: Timestamp) -> Self {
        self.former = FormerNames::after(before.contents(), &self.catalog, at);
        let is_same = Arc::ptr_eq(&self.catalog, &before.catalog);
        self.defined_at = if is_same { before.defined_at } else { at };
        if self.known == before.known {
            self.known = Arc::clone(&before.known);
        }
        if self.rests_on_the_same_as(before) {
            self.decided = Arc::clone(&before.decided);
        }
        self
    }

    /// Whether everything but principals is as it was, as far as decisions depend on it: principals are in [`ScopeKey`]. Each
    /// field is named, so that a new one is thought about.
    fn rests_on_the_same_as(&self, before: &Self) -> bool {
        let Self { config, policies, database, catalog, known, grants, .. } = before;
        let EdgeConfig {
            environment,
            // Only a new rename looks at these, and it is not remembered; the rest of a state is made of what is compared.
            epoch: _,
            principals: _,
            groups: _,
            owners: _,
            databases: _,
            classifications: _,
            policies: _,
            token_keys: _,
            revoked_tokens: _,
            passwords: _,
            mock_salts: _,
            nodes: _,
            departed: _,
            names_lakes: _,
        } = &**config;
        Arc::ptr_eq(&self.policies, policies)
            && Arc::ptr_eq(&self.catalog, catalog)
            && Arc::ptr_eq(&self.known, known)
            && self.grants == *grants
            && self.database == *database
            && self.config.environment == *environment
    }

    /// Whether what is decided under `other` is used here, and the other way round.
    pub(super) fn decides_as(&self, other: &Self) -> bool {
        Arc::ptr_eq(&self.decided, &other.decided)
    }

    /// The environment's rules.
    #[must_use]
    pub fn environment(&self) -> Option<&Environment> {
        self.config.environment.as_ref()
    }

    /// All sensitive columns, sorted as the catalog is.
    #[must_use]
    pub fn sensitive(&self) -> &[ColumnSensitivity] {
        self.sensitive.list()
    }

    pub(super) fn sensitive_set(&self) -> &Sensitive {
        &self.sensitive
    }

    /// How many scopes are remembered.
    #[must_use]
    pub fn scopes(&self) -> usize {
        lock(&self.decided.scopes).len()
    }

    pub(super) fn subject<'a>(&'a self, actor: &'a Actor) -> Subject<'a> {
        Subject { actor, database: &self.database, epoch: self.config.epoch }
    }

    /// All that is in it, as everybody sees it.
    pub(super) fn contents(&self) -> Contents<'_> {
        Contents {
            catalog: &self.catalog,
            known: &self.known,
            sensitive: &self.sensitive,
            former: &self.former,
        }
    }

    /// What `actor` sees masked.
    pub(super) fn masks(
        &self,
        key: &ScopeKey,
        actor: &Actor,
        (now, usage): (Timestamp, Usage),
        sensitive: &[ColumnSensitivity],
        catalog: &Catalog,
    ) -> Result<ColumnMasks, Denial> {
        let (subject, context) = (self.subject(actor), key.context(now, usage));
        let mut masks =
            writ_decision::masks(&self.policies, &subject, &context, sensitive, catalog)?;
        if key.restricted {
            restricted::restrict(&mut masks, catalog, &self.grants);
        }
        Ok(masks)
    }

    /// The scope for `key`, with its masks, made once.
    pub(super) fn scope(
        &self,
        key: ScopeKey,
        actor: &Actor,
        now: Timestamp,
        usage: Usage,
    ) -> Arc<Scope> {
        let mut scopes = lock(&self.decided.scopes);
        if let Some(scope) = scopes.get(&key) {
            return Arc::clone(scope);
        }
        // A period that is over is never asked for again, and a chain only when it changes back: what they remember goes with them.
        let is_over = |known: &ScopeKey| {
            known.period < key.period
                || (known.principal == key.principal && known.chain != key.chain)
        };
        scopes.retain(|known, _| !is_over(known));
        if scopes.len() >= SCOPES_MAX {
            scopes.clear();
        }
        let masks = self.masks(&key, actor, (now, usage), self.sensitive.list(), &self.catalog);
        let masks = masks.map(|masks| kept_once(scopes.values(), masks));
        let scope = Arc::new(Scope::new(masks, &self.decided.remembered));
        scopes.insert(key, Arc::clone(&scope));
        scope
    }
}

/// Those that another scope has already, where they are equal: a large database has many masked columns, and people of the
/// same groups see the same of them.
fn kept_once<'a>(
    mut scopes: impl Iterator<Item = &'a Arc<Scope>>,
    masks: ColumnMasks,
) -> Arc<ColumnMasks> {
    let known =
        scopes.find_map(|scope| scope.masks.as_ref().ok().filter(|known| ***known == masks));
    known.cloned().unwrap_or_else(|| Arc::new(masks))
}

/// Everything beside the state that a decision depends on, the text excepted.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub(super) struct ScopeKey {
    pub(super) principal: PrincipalId,
    /// What policy sees of it and of everyone it acts for: groups may change while other decisions last.
    pub(super) chain: Arc<BasisDigest>,
    pub(super) client_address: Option<IpAddr>,
    pub(super) application_name: String,
    pub(super) role: String,
    pub(super) search_path: Vec<String>,
    pub(super) missing: Vec<String>,
    pub(super) temp_relations: Vec<String>,
    pub(super) temp_active: Vec<String>,
    pub(super) standard_conforming_strings: bool,
    /// Whether the session was made read-only when it began: the server was told so, and it stays so.
    pub(super) read_only: bool,
    /// Whether the session is connected as the database's restricted role.
    pub(super) restricted: bool,
    /// Rules may look at the time: see `DECISION_AGE`.
    pub(super) period: i64,
}

impl ScopeKey {
    pub(super) fn context(&self, now: Timestamp, usage: Usage) -> RequestContext {
        RequestContext {
            now,
            client_address: self.client_address,
            application_name: self.application_name.clone(),
            usage,
            rows_expected: None,
            rows_undone: None,
        }
    }

    pub(super) fn set_names(&mut self, names: &SessionNames) {
        self.role.clone_from(&names.role);
        self.search_path.clone_from(&names.search_path);
        self.missing.clone_from(&names.missing);
        self.temp_relations.clone_from(&names.temp_relations);
        self.temp_active.clone_from(&names.temp_active);
        self.standard_conforming_strings = names.standard_conforming_strings;
    }
}

/// What was decided in one scope. The key is the exact text or the exact facts. A shape stands for facts only where the
/// tree shows that all texts of the shape have them (docs/adr/0004).
pub(super) struct Scope {
    pub(super) masks: Result<Arc<ColumnMasks>, Denial>,
    /// What is hidden in screened results, where that is the same for all columns.
    pub(super) hidden: OnceLock<BTreeSet<usize>>,
    /// What may not be read in messages of the database's own code.
    pub(super) hidden_in_messages: OnceLock<Option<Arc<Hidden>>>,
    rulings: Mutex<Rulings>,
}

/// Texts that one scope knows to have seen lately; a text is remembered when it comes again.
const SEEN_TEXTS: usize = 4_096;
/// What a ruling takes beside its texts, record and facts, in bytes.
const RULING_BYTES: usize = 1_024;

struct Rulings {
    /// Texts that came once, with the ruling on their facts. One that comes again is made whole, where there is room.
    noted: Noted,
    by_text: HashMap<Box<[u8]>, Arc<Ruling>, ahash::RandomState>,
    /// A decision depends on a text only through its facts: texts that differ in literals share one.
    by_facts: HashMap<Arc<StatementFacts>, Arc<Ruling>, ahash::RandomState>,
    /// The hashes of texts that were seen once, each in the place that it gives.
    seen: Vec<u64>,
    room: Room,
}

/// Texts whose facts are known, each with a ruling on another text of exactly the same facts.
struct Noted {
    /// Exact texts.
    texts: HashMap<Box<[u8]>, Arc<Ruling>, ahash::RandomState>,
    /// What is known of all texts of a shape; `None`: that their literals may make a difference.
    shapes: HashMap<Box<[u8]>, Option<Arc<Shaped>>, ahash::RandomState>,
    room: Room,
}

/// The ruling on one statement, and how to apply it to the others of its shape.
struct Shaped {
    ruling: Arc<Ruling>,
    template: Template,
}

impl Noted {
    fn new(of_all: &OfAll) -> Self {
        let room = Room::new(NOTED_BYTES_MAX, Arc::clone(of_all));
        Self { texts: HashMap::default(), shapes: HashMap::default(), room }
    }

    fn insert(&mut self, text: &[u8], base: &Arc<Ruling>) {
        self.make_room(text.len());
        if self.texts.insert(text.into(), Arc::clone(base)).is_none() {
            self.count(text.len());
        }
    }

    fn insert_shape(&mut self, shape: &[u8], base: Option<Arc<Shaped>>) {
        // The template is about as large as the ruling that it keeps alive.
        let bytes = shape.len() + base.as_ref().map_or(0, |base| 2 * size_of(&base.ruling));
        self.make_room(bytes);
        if self.shapes.insert(shape.into(), base).is_none() {
            self.count(bytes);
        }
    }

    fn make_room(&mut self, bytes: usize) {
        if !self.room.has(bytes + NOTE_BYTES) {
            self.clear();
        }
    }

    fn count(&mut self, bytes: usize) {
        self.room.take(bytes + NOTE_BYTES);
    }

    fn clear(&mut self) {
        self.texts.clear();
        self.shapes.clear();
        self.room.clear();
    }
}

impl Rulings {
    fn new(of_all: &OfAll) -> Self {
        Self {
            noted: Noted::new(of_all),
            by_text: HashMap::default(),
            by_facts: HashMap::default(),
            seen: Vec::new(),
            room: Room::new(CACHE_BYTES_MAX, Arc::clone(of_all)),
        }
    }

    /// Whether `text` was seen lately; notes it. Of ever new texts none is worth its memory.
    fn seen(&mut self, text: &[u8]) -> bool {
        if self.seen.is_empty() {
            self.seen = vec![0; SEEN_TEXTS];
        }
        let hash = self.by_text.hasher().hash_one(text);
        let place = usize::try_from(hash % SEEN_TEXTS as u64).unwrap_or_default();
        self.seen.get_mut(place).is_some_and(|seen| std::mem::replace(seen, hash) == hash)
    }

    fn make_room(&mut self, ruling: &Ruling) {
        let size = size_of(ruling);
        if !self.room.has(size) {
            // What is noted would keep the rulings on its facts alive.
            self.noted.clear();
            self.by_text.clear();
            self.by_facts.clear();
            self.room.clear();
        }
        self.room.take(size);
    }

    fn keep(&mut self, ruling: &Arc<Ruling>) {
        self.make_room(ruling);
        self.by_text.insert(ruling.text.clone(), Arc::clone(ruling));
    }
}

/// What a ruling takes with its texts, in bytes.
fn size_of(ruling: &Ruling) -> usize {
    let inputs = ruling.inputs.as_ref().map_or(0, |inputs| inputs.len_bytes());
    let sent = if ruling.is_sent_as_it_came() { 0 } else { ruling.sent().len() };
    3 * ruling.text.len() + sent + ruling.profile.len_bytes() + inputs + RULING_BYTES
}

impl Scope {
    fn new(masks: Result<Arc<ColumnMasks>, Denial>, of_all: &OfAll) -> Self {
        let rulings = Mutex::new(Rulings::new(of_all));
        Self { masks, hidden: OnceLock::new(), hidden_in_messages: OnceLock::new(), rulings }
    }

    pub(super) fn unshared(masks: Result<Arc<ColumnMasks>, Denial>) -> Arc<Self> {
        Arc::new(Self::new(masks, &OfAll::default()))
    }

    /// What was ruled on exactly this text, or on one with exactly the facts that this text was found to have.
    pub(super) fn known(&self, text: &[u8]) -> Option<Arc<Ruling>> {
        let rulings = lock(&self.rulings);
        if let Some(ruling) = rulings.by_text.get(text) {
            return Some(Arc::clone(ruling));
        }
        let base = Arc::clone(rulings.noted.texts.get(text)?);
        drop(rulings);
        let ruling = Arc::new(base.for_checked_text(std::str::from_utf8(text).ok()?)?);
        let mut rulings = lock(&self.rulings);
        // As much again stays free: those seen more often have it.
        if rulings.room.has(size_of(&ruling) + CACHE_BYTES_MAX / 2) {
            rulings.keep(&ruling);
        }
        Some(ruling)
    }

    /// What was ruled on a text of this shape, where it is known that all of them have its facts.
    pub(super) fn of_shape(&self, shape: &Shape, text: &[u8]) -> Option<Arc<Ruling>> {
        let mut rulings = lock(&self.rulings);
        let base = rulings.noted.shapes.get(shape.as_bytes())?.clone()?;
        let again = rulings.seen(text);
        drop(rulings);
        // A secret in a string changes what the record keeps.
        if shape.has_strings() && !base.ruling.redact_binds && secrets::may_hold_one(text) {
            return None;
        }
        let text = std::str::from_utf8(text).ok()?;
        let rewritten = base.template.apply(shape, text)?;
        let ruling = Arc::new(base.ruling.for_other_literals(text, rewritten)?);
        if again {
            lock(&self.rulings).keep(&ruling);
        }
        Some(ruling)
    }

    /// Notes what `ruling` says of all texts of its shape, once a second one came.
    pub(super) fn note_shape(
        &self,
        shape: &Shape,
        ruling: &Arc<Ruling>,
        template: impl FnOnce() -> Option<Template>,
    ) {
        let key = shape.as_bytes();
        let mut rulings = lock(&self.rulings);
        if rulings.noted.shapes.contains_key(key) || !rulings.seen(key) {
            return;
        }
        drop(rulings);
        let shaped = template().map(|template| Shaped { ruling: Arc::clone(ruling), template });
        lock(&self.rulings).noted.insert_shape(key, shaped.map(Arc::new));
    }

    /// Notes that `text` has the facts that `base` was ruled on.
    pub(super) fn note(&self, text: &[u8], base: &Arc<Ruling>) {
        if text.len() <= CACHED_TEXT_BYTES_MAX {
            lock(&self.rulings).noted.insert(text, base);
        }
    }

    /// What was ruled on a text with exactly these facts.
    pub(super) fn of_facts(&self, facts: &StatementFacts) -> Option<Arc<Ruling>> {
        lock(&self.rulings).by_facts.get(facts).cloned()
    }

    /// Remembers a ruling for its exact text alone.
    pub(super) fn remember_text(&self, ruling: &Arc<Ruling>) {
        if ruling.text.len() <= CACHED_TEXT_BYTES_MAX {
            lock(&self.rulings).keep(ruling);
        }
    }

    /// Remembers a ruling for its facts at once, and for its text when the text comes again.
    pub(super) fn remember(&self, ruling: &Arc<Ruling>) {
        if ruling.text.len() > CACHED_TEXT_BYTES_MAX {
            return;
        }
        let mut rulings = lock(&self.rulings);
        // The same facts with another estimate are another question.
        if !ruling.estimated && !rulings.by_facts.contains_key(&ruling.facts) {
            rulings.make_room(ruling);
            rulings.by_facts.insert(Arc::clone(&ruling.facts), Arc::clone(ruling));
        }
        if rulings.seen(&ruling.text) {
            rulings.keep(ruling);
        }
    }
}

/// A panic while a cache was locked leaves a cache: it is used on.
fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

#[cfg(test)]
mod tests;
