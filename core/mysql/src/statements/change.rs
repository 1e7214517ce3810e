//! Determines the targets and the extent of `INSERT`, `REPLACE`, `UPDATE` and `DELETE`.

use std::collections::BTreeSet;

use writ_model::facts::{ValueRetention, WriteExtent};
use writ_model::{RelationUse, StatementKind};

use super::triggers::{TriggerChange, TriggerEffects};
use crate::analyzer::{
    IndirectUse, ResolvedName, StatementAnalyzer, UsedTable, merge_use, relation_use,
};
use crate::catalog::{ForeignKey, MysqlCatalog, MysqlTable};
use crate::column_uses::{columns_named, qualifier};
use crate::extent::ConditionReader;
use crate::syntax::lexer::syntax_error;
use crate::syntax::scan::{
    CHANGE_QUERY, ChangeParts, ChangeVerb, Clause, QueryScan, TableReference,
};

/// The deepest chain of foreign key actions that InnoDB follows.
const CASCADE_DEPTH_MAX: usize = 15;

impl<'a> StatementAnalyzer<'a> {
    /// Records the facts that policy needs about an INSERT, REPLACE, UPDATE or DELETE: its kinds,
    /// the tables that it writes (its targets), and how many rows it can affect (its extent).
    pub(super) fn read_change(&mut self, change: &ChangeParts) {
        let tokens = self.tokens;
        let is_replace = change.verb == ChangeVerb::Replace;
        let has_returning =
            tokens.top_level(0..tokens.len()).any(|at| tokens.keyword(at) == "returning");

        self.facts.kinds.extend(kinds_of_change(change));
        self.facts.rows.upserts = change.is_upsert || is_replace;
        self.facts.rows.has_returning = has_returning;
        // For REPLACE with RETURNING, the server reports neither the replaced rows nor their
        // number.
        if is_replace && has_returning {
            self.facts.uncounted_changes = true;
        }
        // A statement that reads a temporary table can store values that an earlier one has read.
        if self.session.reads_earlier_values {
            self.facts.rows.retention = ValueRetention::Kept;
        }

        self.write_targets(change);

        // Every change writes some table. A server table, a temporary table or an earlier failure
        // of the analysis can explain why no write was recorded. Otherwise the statement was
        // misread, so it is marked as opaque (not understood).
        let has_no_target = self.facts.writes.is_empty()
            && self.facts.opaque.is_empty()
            && !self.facts.kinds.contains(&StatementKind::Server)
            && !self.lists_temporary_table();
        if has_no_target {
            let reason = syntax_error("the table or the column to change was not found");
            self.facts.opaque.insert(reason);
        }

        // A table that is only written needs no permission to read, so its read is removed.
        self.forget_unread_targets(change);
        self.facts.extent = self.find_extent(change);
    }

    /// Marks the table references that the change may write through, and records those writes.
    fn write_targets(&mut self, change: &ChangeParts) {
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
    }

    /// Returns true if the change's own list of tables has a temporary table.
    fn lists_temporary_table(&self) -> bool {
        own_references(&self.scan)
            .any(|reference| matches!(self.resolve(&reference.name), ResolvedName::Temporary))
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

    /// Returns true if the change may write through `reference`. A name that is not certain counts
    /// for every table. `table` is `None` for a table of the server itself.
    fn is_target(
        &self,
        change: &ChangeParts,
        reference: &TableReference,
        table: Option<&MysqlTable>,
    ) -> bool {
        // The tables of a subquery are only read.
        if reference.query != CHANGE_QUERY {
            return false;
        }
        let is_only_table = own_references(&self.scan).count() == 1;
        if is_only_table {
            return true;
        }

        match change.verb {
            ChangeVerb::Insert | ChangeVerb::Replace => true,
            // An UPDATE of several tables writes those whose columns it assigns.
            ChangeVerb::Update => {
                change.assigned.iter().any(|at| self.may_assign_through(*at, reference, table))
            }
            // A DELETE of several tables names its targets. Without such a list, all count.
            ChangeVerb::Delete => {
                let targets = &change.delete_targets;
                targets.is_empty()
                    || targets
                        .iter()
                        .any(|target| may_be_alias_of(&self.scan, &target.name, reference))
            }
        }
    }

    /// Returns true if the assigned column at `at` may belong to `reference`.
    fn may_assign_through(
        &self,
        at: usize,
        reference: &TableReference,
        table: Option<&MysqlTable>,
    ) -> bool {
        match (qualifier(self.tokens, at), table) {
            (Some(alias), _) => may_be_alias_of(&self.scan, alias, reference),
            (None, Some(table)) => {
                let name = self.tokens.identifier(at).unwrap_or_default();
                columns_named(table, name).next().is_some()
            }
            // The columns of the server's tables are not known, so any other name may be one.
            (None, None) => self.tables.is_empty() || !self.is_column_of_own_table(at),
        }
    }

    fn is_column_of_own_table(&self, at: usize) -> bool {
        let name = self.tokens.identifier(at).unwrap_or_default();
        self.tables
            .iter()
            .any(|it| it.reference.query == CHANGE_QUERY && it.table.column(name).is_some())
    }

    /// Returns the columns of a target that are named at these positions.
    pub(crate) fn columns_at(&self, used: &UsedTable<'_>, positions: &[usize]) -> BTreeSet<String> {
        let own = positions.iter().filter(|at| self.owners_of(**at)(used));
        own.filter_map(|at| self.tokens.identifier(*at))
            .flat_map(|name| columns_named(used.table, name))
            .cloned()
            .collect()
    }

    /// Records a write to `target`, with its effects through views, triggers and foreign keys.
    fn write_table(&mut self, change: &ChangeParts, target: &UsedTable<'a>) {
        let assigned = self.columns_at(target, &change.assigned);
        let written_columns = self.written_columns(change, target, &assigned);
        merge_use(&mut self.facts.writes, relation_use(target.table, written_columns));

        let is_view = target.table.definition.is_some();
        let written_tables =
            if is_view { self.write_tables_of_views() } else { vec![target.table] };

        self.facts.uncounted_changes |= !can_measure_changes(&written_tables);

        for table in written_tables {
            self.add_trigger_effects(table);

            // A view can give any name to a column, so an assignment may change any of them.
            let may_change_any = is_view && !assigned.is_empty();
            let changed = if may_change_any { &table.column_names() } else { &assigned };
            let deletes = self.facts.kinds.contains(&StatementKind::Delete);
            let cascade_rows = self.start_cascades(table, deletes, changed);
            self.facts.cascade_rows = self.facts.cascade_rows.max(cascade_rows);
        }
    }

    /// Returns the columns of `target` that the change writes. An UPDATE, or an INSERT with a
    /// column list, writes only the columns that it names.
    fn written_columns(
        &self,
        change: &ChangeParts,
        target: &UsedTable<'_>,
        assigned: &BTreeSet<String>,
    ) -> BTreeSet<String> {
        match (change.verb, &change.inserted) {
            (ChangeVerb::Update, _) => assigned.clone(),
            (ChangeVerb::Insert, Some(positions)) => {
                self.columns_at(target, positions).union(assigned).cloned().collect()
            }
            (ChangeVerb::Insert, None) | (ChangeVerb::Replace | ChangeVerb::Delete, _) => {
                target.table.column_names()
            }
        }
    }

    /// Records a write to each table that the statement reads through a view, and returns them.
    /// Any table that a view reads may be the one that it writes.
    fn write_tables_of_views(&mut self) -> Vec<&'a MysqlTable> {
        let catalog = self.catalog;
        let mut tables = Vec::new();
        for read in &self.facts.reads {
            if let Some(table) = catalog.table(&read.schema, &read.name)
                && is_read_by_view(&self.indirect, table)
            {
                tables.push(table);
            }
        }

        for &table in &tables {
            let write = relation_use(table, table.column_names());
            merge_use(&mut self.facts.writes, RelationUse { through_view: true, ..write });
            self.indirect.push(IndirectUse::Whole("it is changed through a view", table));
        }
        tables
    }

    /// Records the writes of the triggers that the change fires on `table`, and their cascades.
    fn add_trigger_effects(&mut self, table: &'a MysqlTable) {
        let mut triggers = TriggerEffects::default();
        triggers.collect(table, &self.facts.kinds, self.catalog);
        triggers.add_to_facts(&mut self.facts);
        self.fired_triggers.extend(triggers.fired_names());
        self.trigger_inserts.extend(triggers.inserts);
        for TriggerChange { table, deletes, assigned } in triggers.changes {
            self.start_cascades(table, deletes, &assigned);
        }
    }

    /// Records the tables that foreign key actions change when rows of `table` are deleted, or its
    /// `assigned` columns are set. Returns their estimated rows for each row of `table`.
    fn start_cascades(
        &mut self,
        table: &'a MysqlTable,
        deletes: bool,
        assigned: &BTreeSet<String>,
    ) -> u32 {
        let mut search = CascadeSearch {
            catalog: self.catalog,
            writes: &mut self.facts.writes,
            followed: BTreeSet::new(),
        };
        search.follow_keys_to(table, deletes, assigned, &[])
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

    /// Returns the extent of the existing rows that the change can affect.
    fn find_extent(&mut self, change: &ChangeParts) -> WriteExtent {
        let tokens = self.tokens;
        let has_source_query =
            (0..tokens.len()).any(|at| matches!(tokens.keyword(at), "select" | "table"));

        // Only the session's own temporary tables are changed.
        let is_temporary = self.facts.writes.is_empty() && self.facts.opaque.is_empty();

        let extent = match change.verb {
            _ if is_temporary => WriteExtent::Bounded,
            // An upsert can change one existing row for each row of its query.
            ChangeVerb::Insert | ChangeVerb::Replace
                if self.facts.rows.upserts && has_source_query =>
            {
                WriteExtent::Filtered
            }
            ChangeVerb::Insert | ChangeVerb::Replace => WriteExtent::Bounded,
            ChangeVerb::Update | ChangeVerb::Delete => self.find_extent_of_condition(),
        };

        // The rows of a cascade count towards the limits of changes that are not bounded.
        if self.facts.cascade_rows > 0 { extent.min(WriteExtent::Filtered) } else { extent }
    }

    /// Returns the extent of an UPDATE or a DELETE, and notes whether it changes only one row.
    fn find_extent_of_condition(&mut self) -> WriteExtent {
        let tokens = self.tokens;
        let is_where = |at: &usize| tokens.keyword(*at) == "where";
        let Some(where_at) = tokens.top_level(0..tokens.len()).find(is_where) else {
            return WriteExtent::Everything;
        };
        let ends_condition = |at: &usize| match tokens.keyword(*at) {
            "order" | "limit" => true,
            "returning" => self.catalog.version.is_mariadb,
            _ => false,
        };
        let next_clause = tokens.top_level(where_at..tokens.len()).find(ends_condition);
        let condition = where_at + 1..next_clause.unwrap_or(tokens.len());

        let tables = self.tables.iter().filter(|used| used.reference.query == CHANGE_QUERY);
        let reader = ConditionReader { tokens, tables: tables.collect() };

        // The columns of a derived table could pass for the table's key.
        let is_in_table_list = |at| self.scan.place(at).clause == Clause::TableList;
        let has_derived_table = tokens.top_level(0..where_at).any(is_in_table_list);
        let is_single_table = own_references(&self.scan).count() == 1 && !has_derived_table;

        let (extent, rows) = reader.extent(condition, is_single_table);
        self.changes_one_row = rows == 1;
        extent
    }
}

/// A search for the tables that foreign key actions change.
struct CascadeSearch<'a, 'w> {
    catalog: &'a MysqlCatalog,
    writes: &'w mut BTreeSet<RelationUse>,
    /// Each key already followed: its table, its name, and whether it deleted rows.
    followed: BTreeSet<(u32, &'a str, bool)>,
}

impl<'a> CascadeSearch<'a, '_> {
    /// Adds the tables whose foreign keys act on a change to `parent`. Returns their estimated
    /// rows for each row of `parent`.
    ///
    /// The change deletes rows if `deletes` is true, and sets the `assigned` columns. `ancestors`
    /// has the tables that led to `parent`.
    fn follow_keys_to(
        &mut self,
        parent: &'a MysqlTable,
        deletes: bool,
        assigned: &BTreeSet<String>,
        ancestors: &[u32],
    ) -> u32 {
        let path = [ancestors, &[parent.oid]].concat();
        let mut total_rows = 0_u32;
        for (child, key) in self.catalog.references_to(parent) {
            // The child changes only if the key has an ON DELETE or ON UPDATE action that applies.
            let changes_key =
                key.parent_columns.iter().any(|column| may_change(parent, column, assigned));
            let has_action = (deletes && key.acts_on_delete) || (changes_key && key.acts_on_update);
            if has_action {
                let rows = self.follow_key(parent, (child, key), deletes, &path);
                total_rows = total_rows.saturating_add(rows);
            }
        }
        total_rows
    }

    /// Follows one foreign key whose action, such as ON DELETE CASCADE, changes `child` when
    /// `parent` changes. Records that write, and the further cascades that it causes.
    ///
    /// Returns the estimated number of rows that they change for each changed row of `parent`.
    /// `deletes` is true if the rows of `parent` are deleted. `path` has the OIDs of the tables
    /// that the cascade has passed through, and ends with `parent`.
    fn follow_key(
        &mut self,
        parent: &MysqlTable,
        (child, key): (&'a MysqlTable, &'a ForeignKey),
        deletes: bool,
        path: &[u32],
    ) -> u32 {
        // An update writes the key's columns, and a delete is recorded without columns.
        // `through_view` marks the write as one that the statement does not make directly.
        let key_columns: BTreeSet<String> = key.columns.iter().cloned().collect();
        let written_columns = if deletes { BTreeSet::new() } else { key_columns.clone() };
        let write = RelationUse { through_view: true, ..relation_use(child, written_columns) };
        merge_use(self.writes, write);

        // A delete that cascades back to a table on its path, as in a tree of rows, can remove that
        // whole table. An average would hide this, so all of the table's rows are counted.
        let deletes_children = deletes && key.deletes_rows;
        if deletes_children && path.contains(&child.oid) {
            return clamp_row_count(child.row_estimate);
        }

        // Follow each key once, and no deeper than the server does.
        let mut rows_below = 0_u32;
        if path.len() <= CASCADE_DEPTH_MAX {
            let is_first_visit = self.followed.insert((child.oid, &key.name, deletes_children));
            if is_first_visit {
                rows_below = self.follow_keys_to(child, deletes_children, &key_columns, path);
            }
        }

        // Assume that the child's rows are spread evenly over the parent's. Each one counts once
        // for itself, and once for each row below it.
        let average_children = child.row_estimate.div_ceil(parent.row_estimate.max(1));
        clamp_row_count(average_children).saturating_mul(rows_below.saturating_add(1))
    }
}

/// Returns true if `name` may stand for `reference`. The server's case folding outside ASCII is
/// not known, and neither is an alias after a period clause.
fn may_be_alias_of(scan: &QueryScan, name: &str, reference: &TableReference) -> bool {
    !name.is_ascii()
        || !reference.alias.is_ascii()
        || scan.has_period_clause
        || reference.alias.eq_ignore_ascii_case(name)
}

fn own_references(scan: &QueryScan) -> impl Iterator<Item = &TableReference> {
    scan.tables.iter().filter(|it| it.query == CHANGE_QUERY)
}

fn is_read_by_view(indirect: &[IndirectUse<'_>], table: &MysqlTable) -> bool {
    indirect.iter().any(|it| matches!(it, IndirectUse::View(_, read, _) if read.oid == table.oid))
}

/// Returns the kinds of statement that a change counts as.
fn kinds_of_change(change: &ChangeParts) -> &'static [StatementKind] {
    match change.verb {
        ChangeVerb::Insert if change.is_upsert => &[StatementKind::Insert, StatementKind::Update],
        ChangeVerb::Insert => &[StatementKind::Insert],
        ChangeVerb::Replace => &[StatementKind::Insert, StatementKind::Delete],
        ChangeVerb::Update => &[StatementKind::Update],
        ChangeVerb::Delete => &[StatementKind::Delete],
    }
}

/// Returns true if the written `tables` include a real table, and all real ones can roll back.
fn can_measure_changes(tables: &[&MysqlTable]) -> bool {
    let has_only_views = tables.iter().all(|table| table.definition.is_some());
    let has_nontransactional_table =
        tables.iter().any(|table| table.definition.is_none() && !table.is_transactional);
    !has_only_views && !has_nontransactional_table
}

/// Limits an estimated number of rows to the range from 1 to `u32::MAX`.
fn clamp_row_count(rows: u64) -> u32 {
    u32::try_from(rows).unwrap_or(u32::MAX).max(1)
}

/// Returns true if `column` is among the assigned ones, or is generated and could therefore follow them.
fn may_change(table: &MysqlTable, column: &str, assigned: &BTreeSet<String>) -> bool {
    let is_generated = table.column(column).is_some_and(|it| !it.sources.is_empty());
    assigned.iter().any(|name| is_generated || name.eq_ignore_ascii_case(column))
}
