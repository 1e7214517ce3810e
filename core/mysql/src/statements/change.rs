//! Determines the targets and the extent of `INSERT`, `REPLACE`, `UPDATE` and `DELETE`.

use std::collections::BTreeSet;

use writ_model::facts::{ValueRetention, WriteExtent};
use writ_model::{RelationUse, StatementKind};

use super::triggers::{TriggerChange, TriggerEffects};
use crate::analyzer::{
    IndirectUse, ResolvedName, StatementAnalyzer, UsedTable, merge_use, relation_use,
};
use crate::catalog::MysqlTable;
use crate::column_uses::{columns_named, qualifier};
use crate::extent::ConditionReader;
use crate::syntax::lexer::syntax_error;
use crate::syntax::scan::{CHANGE_QUERY, ChangeParts, ChangeVerb, TableReference};

/// The deepest chain of foreign key actions that InnoDB follows.
const CASCADE_DEPTH_MAX: usize = 15;

impl<'a> StatementAnalyzer<'a> {
    pub(super) fn read_change(&mut self, change: &ChangeParts) {
        let kinds: &[_] = match change.verb {
            ChangeVerb::Insert if change.is_upsert => {
                &[StatementKind::Insert, StatementKind::Update]
            }
            ChangeVerb::Insert => &[StatementKind::Insert],
            ChangeVerb::Replace => &[StatementKind::Insert, StatementKind::Delete],
            ChangeVerb::Update => &[StatementKind::Update],
            ChangeVerb::Delete => &[StatementKind::Delete],
        };
        self.facts.kinds.extend(kinds);

        let tokens = self.tokens;
        self.facts.rows.upserts = change.is_upsert || change.verb == ChangeVerb::Replace;
        self.facts.rows.has_returning =
            tokens.top_level(0..tokens.len()).any(|at| tokens.keyword(at) == "returning");
        // The server then reports neither the replaced rows nor their number.
        self.facts.uncounted_changes |=
            change.verb == ChangeVerb::Replace && self.facts.rows.has_returning;
        if self.session.reads_earlier_values {
            self.facts.rows.retention = ValueRetention::Kept;
        }

        if self.system_tables.iter().any(|(reference, _)| self.is_target(change, reference, None)) {
            self.add_kind(StatementKind::Server);
        }

        let target_flags: Vec<bool> = self
            .tables
            .iter()
            .map(|used| self.is_target(change, &used.reference, Some(used.table)))
            .collect();
        for (used, is_target) in self.tables.iter_mut().zip(target_flags) {
            used.is_target = is_target;
        }
        let tables = self.tables.clone();
        for target in tables.iter().filter(|used| used.is_target) {
            self.write_table(change, target);
        }

        let is_temporary = |reference: &TableReference| {
            matches!(self.resolve(&reference.name), ResolvedName::Temporary)
        };
        let has_no_target = self.facts.writes.is_empty()
            && self.facts.opaque.is_empty()
            && !self.facts.kinds.contains(&StatementKind::Server)
            && !self.own_references().any(is_temporary);
        if has_no_target {
            let reason = syntax_error("the table or the column to change was not found");
            self.facts.opaque.insert(reason);
        }

        self.forget_unread_targets(change);
        self.facts.extent = self.find_extent(change);
    }

    /// Returns the variable that is off, if a table that the statement changes has a constraint which that disables.
    pub(crate) fn find_skipped_constraint_check(&self) -> Option<&'static str> {
        self.scan.change.as_ref()?;
        let mut written =
            self.facts.writes.iter().filter_map(|it| self.catalog.table(&it.schema, &it.name));

        written.find_map(|table| {
            let has_foreign_key = || {
                !table.foreign_keys.is_empty() || self.catalog.references_to(table).next().is_some()
            };
            let has_unique_key =
                || table.indexes.iter().any(|it| it.is_unique && it.name != "PRIMARY");
            if self.names.skips_foreign_keys && has_foreign_key() {
                Some("foreign_key_checks")
            } else if self.names.skips_unique_keys && has_unique_key() {
                Some("unique_checks")
            } else {
                None
            }
        })
    }

    /// Returns true if the change may write through this reference. A name that is not certain counts for every table.
    fn is_target(
        &self,
        change: &ChangeParts,
        reference: &TableReference,
        table: Option<&MysqlTable>,
    ) -> bool {
        if reference.query != CHANGE_QUERY {
            return false;
        }
        if self.own_references().count() == 1 {
            return true;
        }

        let is_alias = |name: &str| {
            !name.is_ascii()
                || !reference.alias.is_ascii()
                || self.scan.has_period_clause
                || reference.alias.eq_ignore_ascii_case(name)
        };
        let assigns = |at: &usize| match (qualifier(self.tokens, *at), table) {
            (Some(alias), _) => is_alias(alias),
            (None, Some(table)) => {
                let name = self.tokens.identifier(*at).unwrap_or_default();
                columns_named(table, name).next().is_some()
            }
            (None, None) => self.tables.is_empty() || !self.is_column_of_own_table(*at),
        };

        match change.verb {
            ChangeVerb::Insert | ChangeVerb::Replace => true,
            ChangeVerb::Update => change.assigned.iter().any(assigns),
            ChangeVerb::Delete => {
                change.delete_targets.is_empty()
                    || change.delete_targets.iter().any(|target| is_alias(&target.name))
            }
        }
    }

    fn is_column_of_own_table(&self, at: usize) -> bool {
        let name = self.tokens.identifier(at).unwrap_or_default();
        self.tables
            .iter()
            .any(|it| it.reference.query == CHANGE_QUERY && it.table.column(name).is_some())
    }

    fn own_references(&self) -> impl Iterator<Item = &TableReference> {
        self.scan.tables.iter().filter(|it| it.query == CHANGE_QUERY)
    }

    /// Returns the columns of a target that are named at these positions.
    pub(crate) fn columns_at(&self, used: &UsedTable<'_>, positions: &[usize]) -> BTreeSet<String> {
        let own = positions.iter().filter(|at| self.owners_of(**at)(used));
        own.filter_map(|at| self.tokens.identifier(*at))
            .flat_map(|name| columns_named(used.table, name))
            .cloned()
            .collect()
    }

    fn write_table(&mut self, change: &ChangeParts, used: &UsedTable<'a>) {
        let table = used.table;
        let assigned = self.columns_at(used, &change.assigned);
        let columns = match (change.verb, &change.inserted) {
            (ChangeVerb::Update, _) => assigned.clone(),
            (ChangeVerb::Insert, Some(inserted)) => &self.columns_at(used, inserted) | &assigned,
            (ChangeVerb::Insert, None) | (ChangeVerb::Replace | ChangeVerb::Delete, _) => {
                table.column_names()
            }
        };
        merge_use(&mut self.facts.writes, relation_use(table, columns));

        let is_view = table.definition.is_some();
        let mut written = vec![table];
        if is_view {
            // Any table that a view reads may be the one that it writes.
            let read_tables = self
                .facts
                .reads
                .iter()
                .filter_map(|read| self.catalog.table(&read.schema, &read.name));
            written = read_tables.filter(|table| self.is_read_by_view(table)).collect();
            for &table in &written {
                let write = relation_use(table, table.column_names());
                merge_use(&mut self.facts.writes, RelationUse { through_view: true, ..write });
                self.indirect.push(IndirectUse::Whole("it is changed through a view", table));
            }
        }

        let has_only_views = written.iter().all(|table| table.definition.is_some());
        let has_nontransactional_table =
            written.iter().any(|table| table.definition.is_none() && !table.is_transactional);
        self.facts.uncounted_changes |= has_only_views || has_nontransactional_table;

        for table in written {
            let mut triggers = TriggerEffects::default();
            triggers.collect(table, &self.facts.kinds, self.catalog);
            triggers.add_to_facts(&mut self.facts);
            self.trigger_inserts.extend(triggers.inserts);
            for TriggerChange { table, deletes, assigned } in triggers.changes {
                self.add_cascades(table, deletes, &assigned, &mut BTreeSet::new(), &[]);
            }

            // A view can give any name to a column.
            let assigned =
                if is_view && !assigned.is_empty() { &table.column_names() } else { &assigned };
            let deletes = self.facts.kinds.contains(&StatementKind::Delete);
            let rows = self.add_cascades(table, deletes, assigned, &mut BTreeSet::new(), &[]);
            self.facts.cascade_rows = self.facts.cascade_rows.max(rows);
        }
    }

    fn is_read_by_view(&self, table: &MysqlTable) -> bool {
        self.indirect
            .iter()
            .any(|it| matches!(it, IndirectUse::View(_, read, _) if read.oid == table.oid))
    }

    /// Adds the tables that foreign key actions change. Returns their estimated rows for each row of `parent`.
    /// `ancestors` has the tables through which the change has reached `parent`.
    fn add_cascades(
        &mut self,
        parent: &'a MysqlTable,
        deletes: bool,
        assigned: &BTreeSet<String>,
        seen: &mut BTreeSet<(u32, &'a str, bool)>,
        ancestors: &[u32],
    ) -> u32 {
        let path = [ancestors, &[parent.oid]].concat();
        let mut rows = 0_u32;
        for (child, key) in self.catalog.references_to(parent) {
            let is_assigned =
                key.parent_columns.iter().any(|column| may_change(parent, column, assigned));
            let has_action = (deletes && key.acts_on_delete) || (is_assigned && key.acts_on_update);
            if !has_action {
                continue;
            }

            let columns: BTreeSet<String> = key.columns.iter().cloned().collect();
            let changed = if deletes { BTreeSet::new() } else { columns.clone() };
            let write = RelationUse { through_view: true, ..relation_use(child, changed) };
            merge_use(&mut self.facts.writes, write);

            // In a tree, the average is one child for each row, but one row can have all others below it.
            let deletes_children = deletes && key.deletes_rows;
            if deletes_children && path.contains(&child.oid) {
                let table_rows = u32::try_from(child.row_estimate).unwrap_or(u32::MAX).max(1);
                rows = rows.saturating_add(table_rows);
                continue;
            }

            let is_new = path.len() <= CASCADE_DEPTH_MAX
                && seen.insert((child.oid, &key.name, deletes_children));
            let rows_below_child = if is_new {
                self.add_cascades(child, deletes_children, &columns, seen, &path)
            } else {
                0
            };

            let average_children = child.row_estimate.div_ceil(parent.row_estimate.max(1));
            let children = u32::try_from(average_children).unwrap_or(u32::MAX).max(1);
            let rows_per_child = rows_below_child.saturating_add(1);
            rows = rows.saturating_add(children.saturating_mul(rows_per_child));
        }
        rows
    }

    /// Removes the read of a table that the change only writes, so that it needs no permission to read.
    fn forget_unread_targets(&mut self, change: &ChangeParts) {
        let is_only_written = |read: &RelationUse| {
            let mut uses = self.tables.iter().filter(|it| it.table.oid == read.oid).peekable();
            let is_inserted = matches!(change.verb, ChangeVerb::Insert | ChangeVerb::Replace)
                && !change.is_upsert
                && !self.facts.rows.has_returning;
            let is_indirect = self.indirect.iter().any(|it| matches!(it, IndirectUse::View(_, table, _) | IndirectUse::Whole(_, table) if table.oid == read.oid));
            uses.peek().is_some()
                && !is_indirect
                && uses.all(|it| it.is_target && (is_inserted || it.columns.is_empty()))
        };
        self.facts.reads =
            self.facts.reads.iter().filter(|it| !is_only_written(it)).cloned().collect();
    }

    fn find_extent(&mut self, change: &ChangeParts) -> WriteExtent {
        let tokens = self.tokens;
        let has_source_query =
            (0..tokens.len()).any(|at| matches!(tokens.keyword(at), "select" | "table"));

        // Only the session's own temporary tables are changed.
        let is_temporary = self.facts.writes.is_empty() && self.facts.opaque.is_empty();

        let extent = match change.verb {
            _ if is_temporary => WriteExtent::Bounded,
            ChangeVerb::Insert | ChangeVerb::Replace
                if self.facts.rows.upserts && has_source_query =>
            {
                WriteExtent::Filtered
            }
            ChangeVerb::Insert | ChangeVerb::Replace => WriteExtent::Bounded,
            ChangeVerb::Update | ChangeVerb::Delete => {
                let Some(start) =
                    tokens.top_level(0..tokens.len()).find(|at| tokens.keyword(*at) == "where")
                else {
                    return WriteExtent::Everything;
                };
                let ends_condition = |at: &usize| match tokens.keyword(*at) {
                    "order" | "limit" => true,
                    "returning" => self.catalog.version.is_mariadb,
                    _ => false,
                };
                let end = tokens
                    .top_level(start..tokens.len())
                    .find(ends_condition)
                    .unwrap_or(tokens.len());

                let tables = self
                    .tables
                    .iter()
                    .filter(|used| used.reference.query == CHANGE_QUERY)
                    .collect();
                let is_single_table =
                    self.own_references().count() == 1 && !self.has_derived_table(start);
                let reader = ConditionReader { tokens, tables };
                let (extent, rows) = reader.extent(start + 1..end, is_single_table);
                self.changes_one_row = rows == 1;
                extent
            }
        };

        // The rows of a cascade count towards the limits of changes that are not bounded.
        if self.facts.cascade_rows > 0 { extent.min(WriteExtent::Filtered) } else { extent }
    }

    /// Returns true if the change joins something that is not a table. Its columns could pass for the table's key.
    fn has_derived_table(&self, end: usize) -> bool {
        use crate::syntax::scan::Clause;
        self.tokens.top_level(0..end).any(|at| self.scan.place(at).clause == Clause::TableList)
    }
}

/// Returns true if `column` is among the assigned ones, or is generated and could therefore follow them.
fn may_change(table: &MysqlTable, column: &str, assigned: &BTreeSet<String>) -> bool {
    let is_generated = table.column(column).is_some_and(|it| !it.sources.is_empty());
    assigned.iter().any(|name| is_generated || name.eq_ignore_ascii_case(column))
}
