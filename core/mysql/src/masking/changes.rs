//! Checks a change to a table with masked columns. A derived table cannot replace the target, so the statement must
//! not depend on those columns at all.

use std::collections::BTreeSet;

use writ_model::{ColumnMasks, OpaqueReason, StatementFacts, StatementKind};

use super::{Edit, StatementMasker, TableMasks, expressions, ignore_index_hint, refusal};
use crate::analyzer::UsedTable;
use crate::catalog::{ForeignKey, MysqlTable, TableIndex};
use crate::column_uses::{columns_named, possible_column};
use crate::syntax::scan::{ChangeParts, ChangeVerb, Clause};

/// Returns true if a statement changes or copies existing rows that have masked columns. The server then converts their
/// values, and evaluates their checks, generated columns and index expressions.
pub(super) fn changes_masked_rows(facts: &StatementFacts, masks: &ColumnMasks) -> bool {
    use StatementKind as K;
    let changes_rows = !facts.ddl.kinds.is_empty()
        || [K::Update, K::Delete, K::Maintenance].iter().any(|it| facts.kinds.contains(it));

    // A trigger can do so for an INSERT too.
    let mut changed = facts.writes.iter().filter(|it| changes_rows || it.through_view);
    changed.any(|it| masks.masks_of_relation(&it.schema, &it.name).is_some())
}

impl StatementMasker<'_, '_> {
    /// Checks an INSERT, REPLACE, UPDATE or DELETE on `target`, a table with masked columns.
    /// `masks` has those columns.
    ///
    /// The server changes the real rows, so the statement must not depend on the masked values.
    /// Fails if it would reveal them. Lesser leaks are added to `self.approvable`, for policy to
    /// approve.
    pub(super) fn check_change(
        &mut self,
        target: &UsedTable<'_>,
        masks: &TableMasks,
    ) -> Result<(), OpaqueReason> {
        let analyzer = self.analyzer;
        let Some(change) = &analyzer.scan.change else { return Ok(()) };
        if change.verb == ChangeVerb::Replace {
            return Err(refusal(target.table, "REPLACE would overwrite them"));
        }

        self.check_names_no_masked_column(target, masks)?;
        // A client could insert a mask that it read earlier, so record the masks of the filled
        // columns.
        self.collect_insertable_masks(target, masks);

        // Whether a constraint is violated can confirm a guess about a masked value. Each
        // constraint that could be used in this way (an oracle) needs an approval.
        let is_insert = change.verb == ChangeVerb::Insert;
        let assigned = analyzer.columns_at(target, &change.assigned);
        let constraints = revealing_constraints(target.table, masks, &assigned, is_insert);
        self.approvable.extend(constraints.map(OpaqueReason::Oracle));

        // UPDATE and DELETE scan the existing rows, and the order of that scan can reveal how the
        // masked values sort. An INSERT scans nothing.
        if is_insert {
            return Ok(());
        }
        self.hide_order_of_changed_rows(target, masks, change)
    }

    /// Fails if a statement that changes `target` could name one of its masked columns, which are
    /// the keys of `masks`. The server would use the real value there.
    ///
    /// Even an assignment is refused, because the reply `Changed: 0` would confirm a guessed value.
    fn check_names_no_masked_column(
        &self,
        target: &UsedTable<'_>,
        masks: &TableMasks,
    ) -> Result<(), OpaqueReason> {
        let analyzer = self.analyzer;
        // Two kinds of token read no column: the name of a table, and a name in the column list of
        // an INSERT.
        let table_name_tokens: BTreeSet<usize> =
            analyzer.tables.iter().flat_map(|used| used.reference.name.tokens.clone()).collect();
        let may_name_column = |at: &usize| {
            !table_name_tokens.contains(at)
                && analyzer.scan.place(*at).clause != Clause::InsertColumns
        };

        // To be safe, any other name counts as a column of `target`, whatever its qualifier is.
        // `target.columns` adds the columns that are read without being named, as by `*`.
        let positions = (0..analyzer.tokens.len()).filter(may_name_column);
        let names = positions.filter_map(|at| possible_column(analyzer.tokens, at));
        let named_columns = names.flat_map(|name| columns_named(target.table, name));
        for column in named_columns.chain(&target.columns) {
            if masks.contains_key(column) {
                let reason = format!("a change to its rows cannot use {column}");
                return Err(refusal(target.table, &reason));
            }
        }
        Ok(())
    }

    /// Keeps an UPDATE or a DELETE from changing rows in the order of an index on masked columns,
    /// because that order reveals how the real values sort.
    ///
    /// Adds an `IGNORE INDEX` hint where the syntax allows one, and otherwise asks for an approval.
    /// Fails if the statement could observe the order directly.
    fn hide_order_of_changed_rows(
        &mut self,
        target: &UsedTable<'_>,
        masks: &TableMasks,
        change: &ChangeParts,
    ) -> Result<(), OpaqueReason> {
        let analyzer = self.analyzer;
        let tokens = analyzer.tokens;
        let UsedTable { table, reference, .. } = target;

        // The hint is empty if no usable index has a masked column.
        let hint = ignore_index_hint(table, masks);
        if hint.is_empty() {
            return Ok(());
        }

        // LIMIT changes only the first rows, and `:=` can number the rows in a variable. Both show
        // the order directly, unless only one row is changed, or the statement fixes the order.
        let ordered_limit = self.find_limit_in_key_order(table);
        let is_unordered_limit =
            |at: usize| tokens.keyword(at) == "limit" && Some(at) != ordered_limit;
        let shows_order =
            (0..tokens.len()).any(|at| is_unordered_limit(at) || tokens.is_symbol(at, b':'));
        if shows_order && !analyzer.changes_one_row {
            let reason = "LIMIT or := in a change would reveal their order; select or order the rows by their primary key";
            return Err(refusal(table, reason));
        }

        // In an UPDATE or a multiple-table DELETE, the hint replaces the client's own hints.
        let accepts_hint = change.verb == ChangeVerb::Update || !change.delete_targets.is_empty();
        if accepts_hint {
            let hints_start = tokens.span(reference.tokens.start..reference.hints_start).end;
            let hints_end = tokens.span(reference.tokens.clone()).end;
            self.edits.push(Edit { range: hints_start..hints_end, sql: format!("{hint} ") });
            return Ok(());
        }

        // A single-table DELETE takes no hint, so it needs an approval if it may use such an index.
        let has_client_hints = reference.hints_start < reference.tokens.end;
        let may_scan_masked_index = !analyzer.changes_one_row
            && table.indexes.iter().any(|index| is_usable_masked_index(index, target, masks));
        if has_client_hints || may_scan_masked_index {
            let name = format!("{}.{}", table.schema, table.name);
            self.approvable.push(OpaqueReason::Comparison(name));
        }
        Ok(())
    }

    /// Returns the position of the statement's own `LIMIT`, if its `ORDER BY` has every column of the primary key of `table`.
    fn find_limit_in_key_order(&self, table: &MysqlTable) -> Option<usize> {
        let tokens = self.analyzer.tokens;
        let order_at = tokens.find_keyword(0..tokens.len(), &["order"]);
        let limit_at = tokens.find_keyword(order_at..tokens.len(), &["limit"]);
        // With another table, a name could be that table's column.
        if limit_at == tokens.len() || self.analyzer.scan.tables.len() != 1 {
            return None;
        }

        let mut sort_columns = Vec::new();
        for item in tokens.split_at_commas(order_at + 2..limit_at) {
            let name_at = tokens.skip_qualifiers(item.start);
            if tokens.skip_keywords(name_at + 1, &["asc", "desc"]) == item.end {
                sort_columns.extend(possible_column(tokens, name_at));
            }
        }

        let is_sorted =
            |column: &String| sort_columns.iter().any(|it| it.eq_ignore_ascii_case(column));
        table.primary_key()?.columns.iter().all(is_sorted).then_some(limit_at)
    }

    /// Records the masks of the columns that an `INSERT` fills.
    fn collect_insertable_masks(&mut self, used: &UsedTable<'_>, masks: &TableMasks) {
        let analyzer = self.analyzer;
        let Some(insert) = analyzer.scan.change.as_ref().filter(|it| it.verb == ChangeVerb::Insert)
        else {
            return;
        };
        let filled = match &insert.inserted {
            Some(listed) => analyzer.columns_at(used, listed),
            None => used.table.column_names(),
        };

        let columns = used.table.columns.iter().filter(|it| filled.contains(&it.name));
        self.insertable_masks.extend(
            columns.filter_map(|it| expressions::recognizable_mask(it, masks.get(&it.name)?)),
        );
    }

    /// Finds foreign keys whose check would reveal whether a masked value exists. A change to
    /// `target` that checks such a key needs an approval.
    pub(super) fn check_foreign_keys(&mut self, target: &UsedTable<'_>) {
        let analyzer = self.analyzer;
        let Some(change) = &analyzer.scan.change else { return };
        let inserts = matches!(change.verb, ChangeVerb::Insert | ChangeVerb::Replace);
        let deletes = matches!(change.verb, ChangeVerb::Delete | ChangeVerb::Replace);
        let assigned = analyzer.columns_at(target, &change.assigned);
        let is_assigned =
            |name: &String| assigned.iter().any(|column| column.eq_ignore_ascii_case(name));

        // The server checks the table's own keys for a new row, or if their columns are assigned.
        for key in &target.table.foreign_keys {
            let is_checked = inserts || key.columns.iter().any(is_assigned);
            let (parent_schema, parent_name) = &key.parent;
            if is_checked
                && let Some(parent) = analyzer.catalog.table(parent_schema, parent_name)
                && self.key_has_masked_column(key, target.table, parent)
            {
                self.approvable.push(OpaqueReason::Oracle(key.name.clone()));
            }
        }

        // It checks the keys that refer to the table for a deleted row, or if the columns that they
        // refer to are assigned.
        for (child, key) in analyzer.catalog.references_to(target.table) {
            let is_checked = deletes || key.parent_columns.iter().any(is_assigned);
            if is_checked && self.key_has_masked_column(key, child, target.table) {
                self.approvable.push(OpaqueReason::Oracle(key.name.clone()));
            }
        }
    }

    /// Returns true if a foreign key from `child` to `parent` has a masked column on either side.
    fn key_has_masked_column(
        &self,
        key: &ForeignKey,
        child: &MysqlTable,
        parent: &MysqlTable,
    ) -> bool {
        let has_masked_column = |table: &MysqlTable, names: &[String]| {
            let Some(masks) = self.masks_of(table) else { return false };
            let mut columns = names.iter().flat_map(|name| columns_named(table, name));
            columns.any(|column| masks.contains_key(column))
        };
        has_masked_column(child, &key.columns) || has_masked_column(parent, &key.parent_columns)
    }
}

/// Returns the constraints and generated columns through which a write could test masked values,
/// each as `name of schema.table`. They combine a written value with a masked one, so an error
/// tells the client something about the real value.
///
/// `assigned` has the columns whose values the statement replaces. `masks` has the masked columns.
pub(super) fn revealing_constraints<'t>(
    table: &'t MysqlTable,
    masks: &'t TableMasks,
    assigned: &BTreeSet<String>,
    is_insert: bool,
) -> impl Iterator<Item = String> + use<'t> {
    // A generated column changes with its sources. It can only depend on earlier columns, so one
    // pass finds all of them.
    let mut changed = assigned.clone();
    for column in &table.columns {
        if !column.sources.is_disjoint(&changed) {
            changed.insert(column.name.clone());
        }
    }

    let is_masked = |column: &String| masks.contains_key(column);
    let is_changed = |column: &String| changed.contains(column);
    let mut names = Vec::new();

    // The error for a duplicate key (1062) quotes the whole key of an existing row.
    for index in &table.indexes {
        let is_written = is_insert || index.columns.iter().any(is_changed);
        if index.is_unique && is_written && index.columns.iter().any(is_masked) {
            names.push(&index.name);
        }
    }

    // The server evaluates checks and generated columns on the real values, and they can fail.
    for (check_name, columns) in &table.checks {
        if columns.iter().any(is_masked) && columns.iter().any(is_changed) {
            names.push(check_name);
        }
    }
    for column in &table.columns {
        if column.sources.iter().any(is_masked) && column.sources.iter().any(is_changed) {
            names.push(&column.name);
        }
    }

    names.into_iter().map(|name| format!("{name} of {}.{}", table.schema, table.name))
}

/// Returns true if `index` has a masked column, and the optimizer can choose it for a change to
/// `target`. It can only choose an index whose first column the statement may name.
fn is_usable_masked_index(index: &TableIndex, target: &UsedTable<'_>, masks: &TableMasks) -> bool {
    index.columns.iter().any(|column| masks.contains_key(column))
        && index.columns.first().is_some_and(|column| target.columns.contains(column))
}
