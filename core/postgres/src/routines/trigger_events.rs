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
        let bits = |kind: &K| match kind {
            K::Select | K::Notify | K::Transaction => 0,
            K::Insert | K::CopyIn if !facts.rows.upserts => INSERT,
            K::Insert => INSERT | UPDATE,
            K::Update => UPDATE,
            K::Delete => DELETE,
            K::Truncate => TRUNCATE,
            _ => u8::MAX,
        };

        // A view or a rule can turn one write into another.
        let is_table = |oid| {
            catalog.relation_by_oid(oid).is_some_and(|it| it.definition.is_none())
                && catalog.relation_hooks(oid).all(|it| it.event != HookEvent::Rule)
        };
        if !facts.writes.iter().all(|it| is_table(it.oid)) {
            return Self::ANY;
        }

        let columns = facts.writes.iter().flat_map(|it| &it.columns).cloned().collect();
        Self {
            kinds: facts.kinds.iter().map(bits).fold(0, |all, one| all | one),
            columns: Some(columns),
        }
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
        let (Some(table), HookEvent::Trigger) =
            (catalog.relation_by_oid(hook.relation), hook.event)
        else {
            return true;
        };

        let kinds = self.with_partition_moves(table).kinds;
        let is_written = |number: &i16| {
            let column = table.columns.iter().find(|it| it.number == *number);
            column
                .zip(self.columns.as_ref())
                .is_none_or(|(it, written)| it.generated || written.contains(&it.name))
        };
        let fires = |trigger: &TriggerEvents| match trigger.kinds
            & kinds
            & (INSERT | DELETE | UPDATE | TRUNCATE)
        {
            UPDATE => trigger.columns.is_empty() || trigger.columns.iter().any(is_written),
            common => common != 0,
        };

        let all = catalog.implicit_code().triggers.get(&hook.relation).into_iter().flatten();
        // A function in a trigger's condition is not listed.
        all.filter(|it| it.function == hook.function)
            .map(fires)
            .reduce(|any, one| any || one)
            .unwrap_or(true)
    }
}
