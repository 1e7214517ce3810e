//! Decides a held or refused statement again with what only its session knows: the relations that it has just
//! created, and the changes that are approved for it.

use std::collections::BTreeSet;
use std::sync::Arc;

use writ_model::config::LoginKind;
use writ_model::facts::SessionEffect;
use writ_model::{Catalog, DurationMs, StatementFacts, StatementKind, Timestamp};
use writ_sql::StatementHints;

use super::PolicyGate;
use crate::gate::{Gate, StatementDecision};
use crate::pre_approval;

/// How long a committed relation counts as new. Other sessions can use it in the meantime.
const NEW_FOR: DurationMs = DurationMs::from_seconds(5 * 60);
/// The most relations that a session remembers. The oldest are forgotten.
const REMEMBERED_MAX: usize = 1_000;

/// A relation that a forwarded statement creates.
struct CreatedName {
    schema: String,
    name: String,
    at: Timestamp,
    /// The highest OID before the CREATE. An older relation may be renamed to this name.
    after_oid: u32,
    /// The OID, once the catalog has the relation. Another relation may get the name later.
    oid: Option<u32>,
    /// False once [`NEW_FOR`] has passed.
    is_new: bool,
}

/// The relations that a session has created, oldest first.
#[derive(Default)]
pub(super) struct RecentlyCreated(Vec<CreatedName>);

impl RecentlyCreated {
    /// Forgets the names whose CREATE is not known to have succeeded.
    pub(super) fn forget_unseen(&mut self) {
        self.0.retain(|it| it.oid.is_some());
    }

    /// Marks the relations that are no longer new. Returns true if there were any.
    pub(super) fn expire(&mut self, now: Timestamp) -> bool {
        let new = self.0.iter_mut().rev().take_while(|it| it.is_new);
        new.filter(|it| it.at.plus(NEW_FOR) <= now).map(|it| it.is_new = false).count() > 0
    }

    /// Returns true if the relation `oid` has the name that the session last gave to another relation.
    pub(super) fn was_replaced(&self, (schema, name): (&str, &str), oid: u32) -> bool {
        let created = self.0.iter().rfind(|it| it.schema == schema && it.name == name);
        created.is_some_and(|it| it.oid.map_or(oid <= it.after_oid, |own| own != oid))
    }

    fn resolve(&mut self, catalog: &Catalog) {
        for created in self.0.iter_mut().filter(|it| it.oid.is_none()) {
            let found = catalog.relation(&created.schema, &created.name);
            created.oid = found.map(|it| it.oid).filter(|oid| *oid > created.after_oid);
        }
    }
}

impl PolicyGate {
    /// Returns the names that these statements created, but that refer to other relations now.
    pub(super) fn replaced_creations(&self, rulings: &[&StatementDecision]) -> BTreeSet<String> {
        let Some(earlier) = &self.earlier else { return BTreeSet::new() };
        let is_replaced = |(schema, name): &&(String, String)| {
            let found = self.catalog().relation(schema, name);
            found.is_some_and(|it| earlier.created.was_replaced((schema, name), it.oid))
        };
        let creations = rulings.iter().map(|it| &it.facts.defined).filter(|it| it.moves.is_empty());
        creations
            .flat_map(|it| &it.creates)
            .filter(is_replaced)
            .map(|(_, name)| name.clone())
            .collect()
    }

    /// Remembers the relations that a statement creates.
    #[cold]
    pub(super) fn note_created(&mut self, facts: &StatementFacts, at: Timestamp) {
        if facts.session.contains(&SessionEffect::Undo) {
            return self.note_failure();
        }
        // Look up the earlier names before this DDL can free one of them.
        if facts.session.contains(&SessionEffect::Definitions) {
            self.new_relations();
        }
        for (schema, name) in facts.defined.creates.iter().cloned() {
            let after_oid =
                self.state.catalog.relations().iter().map(|it| it.oid).max().unwrap_or(0);
            let created = &mut self.earlier.get_or_insert_default().created.0;
            if created.len() >= REMEMBERED_MAX {
                created.remove(0);
            }
            created.push(CreatedName { schema, name, at, after_oid, oid: None, is_new: true });
        }
    }

    fn new_relations(&mut self) -> BTreeSet<u32> {
        let mut all = self.own.as_ref().map(|own| own.created.clone()).unwrap_or_default();
        if let Some(earlier) = &mut self.earlier {
            earlier
                .created
                .resolve(self.own.as_ref().map_or(&self.state.catalog, |own| &own.catalog));
            all.extend(earlier.created.0.iter().filter(|it| it.is_new).filter_map(|it| it.oid));
        }
        all
    }

    /// Returns true if every DO block in `text` is in an approved change. The session checks the other
    /// statements, and their order.
    fn is_in_change(&self, text: &[u8]) -> bool {
        let changes = self.approved_changes();
        let text = std::str::from_utf8(text).ok().filter(|_| !changes.is_empty());
        let Some(statements) = text.and_then(|text| writ_sql::written(text).ok()) else {
            return false;
        };
        let blocks = statements
            .iter()
            .filter(|it| it.words.get(..2).is_some_and(|it| it.eq_ignore_ascii_case("do")));
        let mut digests = blocks.map(|it| pre_approval::statement(&it.words, &[], &[]));
        digests.all(|digest| changes.iter().any(|change| change.statements.contains(&digest)))
    }

    /// Returns the decision with this session's hints, or `ruling` if none applies.
    #[cold]
    pub(super) fn reconsider(
        &mut self,
        ruling: Arc<StatementDecision>,
        now: Timestamp,
    ) -> Arc<StatementDecision> {
        // The writer role cannot truncate, so the statement needs its approval to reach the main login.
        let needs_owner = self.key.login == LoginKind::Writer
            && ruling.facts.kinds.contains(&StatementKind::Truncate);
        let hints = StatementHints {
            new_relations: if ruling.facts.may_write() && !needs_owner {
                self.new_relations()
            } else {
                BTreeSet::new()
            },
            in_change: ruling.is_refused_block() && self.is_in_change(&ruling.text),
            ..StatementHints::default()
        };
        if hints == StatementHints::default() {
            ruling
        } else {
            self.rule_with(&ruling.text, hints, now)
        }
    }
}
