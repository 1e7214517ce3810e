//! Decides whether a write can fire a trigger.

use std::collections::BTreeSet;

use writ_model::implicit_code::{HookEvent, RelationHook, TriggerEvents};
use writ_model::{Catalog, Relation, RelationKind, StatementFacts, StatementKind as K};

/// The bits of `pg_trigger.tgtype`.
const INSERT: u8 = 1 << 2;
const DELETE: u8 = 1 << 3;
const UPDATE: u8 = 1 << 4;
const TRUNCATE: u8 = 1 << 5;

/// The ways in which a table is written.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct WriteEvents {
    kinds: u8,
    /// The columns that may be updated. `None` stands for all.
    columns: Option<BTreeSet<String>>,
}

impl WriteEvents {
    pub(crate) const ANY: Self = Self { kinds: u8::MAX, columns: None };

    /// Returns the ways in which a statement itself writes its tables.
    pub(crate) fn from_facts(facts: &StatementFacts, catalog: &Catalog) -> Self {
        // A view or a rule can turn one write into another.
        for write in &facts.writes {
            let is_table = catalog
                .relation_by_oid(write.oid)
                .is_some_and(|relation| relation.definition.is_none());
            if !is_table
                || catalog.relation_hooks(write.oid).any(|hook| hook.event == HookEvent::Rule)
            {
                return Self::ANY;
            }
        }

        let mut kinds = 0;
        for kind in &facts.kinds {
            kinds |= match kind {
                K::Select | K::Notify | K::Transaction => 0,
                K::Insert | K::CopyIn if !facts.rows.upserts => INSERT,
                K::Insert => INSERT | UPDATE,
                K::Update => UPDATE,
                K::Delete => DELETE,
                K::Truncate => TRUNCATE,
                _ => u8::MAX,
            };
        }

        let columns = facts.writes.iter().flat_map(|write| &write.columns).cloned().collect();
        Self { kinds, columns: Some(columns) }
    }

    /// Returns true if the write changes existing rows, which foreign keys may refer to.
    pub(crate) fn can_cascade(&self) -> bool {
        self.kinds & !INSERT != 0
    }

    /// Returns the ways in which the write can reach the table `oid`, also through foreign key actions.
    pub(crate) fn events_reaching_table(
        &self,
        oid: u32,
        catalog: &Catalog,
        reached: &BTreeSet<u32>,
    ) -> Self {
        let acts = catalog
            .constraints(oid)
            .any(|key| key.relation == oid && key.has_action && reached.contains(&key.referenced));
        if acts && self.can_cascade() { self.cascade_events() } else { self.clone() }
    }

    /// Returns the ways in which a foreign key's action writes. `ON DELETE SET NULL` is an update.
    pub(crate) fn cascade_events(&self) -> Self {
        Self { kinds: self.kinds | UPDATE, columns: None }
    }

    /// Adds the delete and the insert with which PostgreSQL moves an updated row to another partition.
    pub(crate) fn with_partition_moves(&self, table: &Relation) -> Self {
        let may_move = self.kinds & UPDATE != 0
            && (table.kind == RelationKind::PartitionedTable || !table.parents.is_empty());
        Self {
            kinds: if may_move { self.kinds | INSERT | DELETE } else { self.kinds },
            ..self.clone()
        }
    }

    /// Returns false if `hook` is a trigger that the write cannot fire.
    pub(crate) fn can_fire(&self, hook: &RelationHook, catalog: &Catalog) -> bool {
        if hook.event != HookEvent::Trigger {
            return true;
        }
        let Some(table) = catalog.relation_by_oid(hook.relation) else { return true };

        let write_kinds =
            self.with_partition_moves(table).kinds & (INSERT | DELETE | UPDATE | TRUNCATE);
        let may_be_written = |number: &i16| {
            let Some(written) = &self.columns else { return true };
            let column = table.columns.iter().find(|column| column.number == *number);
            column.is_none_or(|column| column.generated || written.contains(&column.name))
        };
        let fires = |trigger: &TriggerEvents| match trigger.kinds & write_kinds {
            0 => false,
            UPDATE => trigger.columns.is_empty() || trigger.columns.iter().any(may_be_written),
            _ => true,
        };

        let Some(table_triggers) = catalog.implicit_code().triggers.get(&hook.relation) else {
            return true;
        };
        let mut triggers =
            table_triggers.iter().filter(|trigger| trigger.function == hook.function).peekable();
        // A function in a trigger's condition is not listed.
        let is_unlisted = triggers.peek().is_none();
        is_unlisted || triggers.any(fires)
    }
}
