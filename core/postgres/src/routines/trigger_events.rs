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
            let relation = catalog.relation_by_oid(write.oid);
            let is_table = relation.is_some_and(|relation| relation.definition.is_none());
            if !is_table {
                return Self::ANY;
            }
            if catalog.relation_hooks(write.oid).any(|hook| hook.event == HookEvent::Rule) {
                return Self::ANY;
            }
        }

        // Each kind of statement adds the bits of the trigger events that it can cause.
        let mut kinds = 0;
        for kind in &facts.kinds {
            kinds |= match kind {
                K::Select | K::Notify | K::Transaction => 0,
                K::Insert | K::CopyIn if !facts.rows.upserts => INSERT,
                // ON CONFLICT can also update rows.
                K::Insert => INSERT | UPDATE,
                K::Update => UPDATE,
                K::Delete => DELETE,
                K::Truncate => TRUNCATE,
                _ => Self::ANY.kinds,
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

    /// Returns false if `hook` is a trigger that the write cannot fire. If the catalog lacks the
    /// details of the trigger, the write is assumed to fire it.
    pub(crate) fn can_fire(&self, hook: &RelationHook, catalog: &Catalog) -> bool {
        if hook.event != HookEvent::Trigger {
            return true;
        }
        let Some(table) = catalog.relation_by_oid(hook.relation) else { return true };
        let Some(table_triggers) = catalog.implicit_code().triggers.get(&hook.relation) else {
            return true;
        };

        let events = self.with_partition_moves(table);
        let mut is_listed = false;
        for trigger in table_triggers {
            if trigger.function != hook.function {
                continue;
            }
            if events.matches_trigger(trigger, table) {
                return true;
            }
            is_listed = true;
        }

        // A function in a trigger's condition is not listed, so it is assumed to run.
        !is_listed
    }

    /// Returns true if the write causes one of the events that `trigger` of `table` is defined for.
    fn matches_trigger(&self, trigger: &TriggerEvents, table: &Relation) -> bool {
        let write_kinds = self.kinds & (INSERT | DELETE | UPDATE | TRUNCATE);
        match trigger.kinds & write_kinds {
            0 => false,
            // A trigger with `UPDATE OF` fires only for the columns that it lists.
            UPDATE if !trigger.columns.is_empty() => {
                trigger.columns.iter().any(|number| self.may_update_column(table, *number))
            }
            _ => true,
        }
    }

    /// Returns true if the write may update the column of `table` that has this number.
    fn may_update_column(&self, table: &Relation, number: i16) -> bool {
        let Some(written) = &self.columns else { return true };
        let column = table.columns.iter().find(|column| column.number == number);
        column.is_none_or(|column| column.generated || written.contains(&column.name))
    }
}
