//! Decides a held or refused statement again with what only its session knows: the relations that it has just
//! created, and the changes that are approved for it.

use std::collections::BTreeSet;
use std::sync::Arc;

use writ_model::facts::SessionEffect;
use writ_model::{Catalog, DurationMs, StatementFacts, Timestamp};
use writ_sql::StatementHints;

use super::PolicyGate;
use crate::gate::{Gate, StatementDecision};
use crate::pre_approval;

/// How long a committed relation counts as new. Other sessions can use it in the meantime.
const NEW_FOR: DurationMs = DurationMs::from_seconds(5 * 60);
/// The most relations that a session remembers. Further ones do not count as new.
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
}

/// The relations that a session has created within [`NEW_FOR`], oldest first.
#[derive(Default)]
pub(super) struct RecentlyCreated(Vec<CreatedName>);

impl RecentlyCreated {
    /// Forgets the names whose CREATE is not known to have succeeded.
    pub(super) fn forget_unseen(&mut self) {
        self.0.retain(|it| it.oid.is_some());
    }

    /// Forgets the relations that are no longer new. Returns true if there were any.
    pub(super) fn expire(&mut self, now: Timestamp) -> bool {
        let expired = self.0.iter().take_while(|it| it.at.plus(NEW_FOR) <= now).count();
        self.0.drain(..expired).count() > 0
    }

    fn resolve(&mut self, catalog: &Catalog) {
        for created in self.0.iter_mut().filter(|it| it.oid.is_none()) {
            let found = catalog.relation(&created.schema, &created.name);
            created.oid = found.map(|it| it.oid).filter(|oid| *oid > created.after_oid);
        }
    }
}

impl PolicyGate {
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
            if created.len() < REMEMBERED_MAX {
                created.push(CreatedName { schema, name, at, after_oid, oid: None });
            }
        }
    }

    fn new_relations(&mut self) -> BTreeSet<u32> {
        let mut all = self.own.as_ref().map(|own| own.created.clone()).unwrap_or_default();
        if let Some(earlier) = &mut self.earlier {
            earlier
                .created
                .resolve(self.own.as_ref().map_or(&self.state.catalog, |own| &own.catalog));
            all.extend(earlier.created.0.iter().filter_map(|it| it.oid));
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
        let hints = StatementHints {
            new_relations: if ruling.facts.may_write() {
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
