//! Checks a change to a table with masked columns. A derived table cannot replace the target, so the statement must
//! not depend on those columns at all.

use std::collections::BTreeSet;

use writ_model::{ColumnMasks, OpaqueReason, StatementFacts, StatementKind};

use super::{Edit, StatementMasker, TableMasks, expressions, ignore_index_hint, refusal};
use crate::analyzer::UsedTable;
use crate::catalog::MysqlTable;
use crate::column_uses::columns_named;
use crate::syntax::scan::{ChangeVerb, Clause};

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
    pub(super) fn check_change(
        &mut self,
        used: &UsedTable<'_>,
        masks: &TableMasks,
    ) -> Result<(), OpaqueReason> {
        let analyzer = self.analyzer;
        let table = used.table;
        let tokens = analyzer.tokens;
        let Some(change) = &analyzer.scan.change else { return Ok(()) };
        if change.verb == ChangeVerb::Replace {
            return Err(refusal(table, "REPLACE would overwrite them"));
        }

        // An assignment counts too: `Changed: 0` would confirm a guess. No qualifier and no alias is trusted here.
        let table_name_tokens: BTreeSet<usize> =
            analyzer.tables.iter().flat_map(|other| other.reference.name.tokens.clone()).collect();
        let may_name_column = |at: &usize| {
            !table_name_tokens.contains(at)
                && analyzer.scan.place(*at).clause != Clause::InsertColumns
        };
        let names =
            (0..tokens.len()).filter(may_name_column).filter_map(|at| analyzer.possible_column(at));
        let named_columns = names.flat_map(|name| columns_named(table, name));
        if let Some(column) =
            named_columns.chain(&used.columns).find(|column| masks.contains_key(*column))
        {
            return Err(refusal(table, &format!("a change to its rows cannot use {column}")));
        }
        self.collect_insertable_masks(used, masks);

        let is_insert = change.verb == ChangeVerb::Insert;
        let assigned = analyzer.columns_at(used, &change.assigned);
        let constraints = revealing_constraints(table, masks, &assigned, is_insert);
        self.approvable.extend(constraints.map(OpaqueReason::Oracle));

        let hint = ignore_index_hint(table, masks);
        if hint.is_empty() || is_insert {
            return Ok(());
        }

        // Limits, variables, warnings and errors all show the order in which the rows are changed.
        let shows_order =
            (0..tokens.len()).any(|at| tokens.keyword(at) == "limit" || tokens.is_symbol(at, b':'));
        if shows_order && !analyzer.changes_one_row {
            return Err(refusal(
                table,
                "LIMIT or := in a change would reveal their order; select the rows by their key",
            ));
        }

        let reference = &used.reference;
        if change.verb == ChangeVerb::Update || !change.delete_targets.is_empty() {
            let hints_start = tokens.span(reference.tokens.start..reference.hints_start).end;
            let hints_end = tokens.span(reference.tokens.clone()).end;
            self.edits.push(Edit { range: hints_start..hints_end, sql: format!("{hint} ") });
            return Ok(());
        }

        // A single-table DELETE takes no hint. It can only choose an index whose first column it may name.
        let is_usable = |index: &crate::catalog::TableIndex| {
            index.columns.iter().any(|column| masks.contains_key(column))
                && index.columns.first().is_some_and(|column| used.columns.contains(column))
        };
        let has_hints = reference.hints_start < reference.tokens.end;
        if has_hints || (!analyzer.changes_one_row && table.indexes.iter().any(is_usable)) {
            let name = format!("{}.{}", table.schema, table.name);
            self.approvable.push(OpaqueReason::Comparison(name));
        }
        Ok(())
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

    /// Finds foreign keys whose check would reveal whether a masked value exists.
    pub(super) fn check_foreign_keys(&mut self, used: &UsedTable<'_>) {
        let catalog = self.analyzer.catalog;
        let Some(change) = &self.analyzer.scan.change else { return };
        let inserts = matches!(change.verb, ChangeVerb::Insert | ChangeVerb::Replace);
        let deletes = matches!(change.verb, ChangeVerb::Delete | ChangeVerb::Replace);

        let assigned = self.analyzer.columns_at(used, &change.assigned);
        let is_assigned =
            |name: &String| assigned.iter().any(|column| column.eq_ignore_ascii_case(name));
        let has_masked_column = |table: &MysqlTable, names: &[String]| {
            let Some(masks) = self.masks_of(table) else { return false };
            let mut columns = names.iter().flat_map(|name| columns_named(table, name));
            columns.any(|column| masks.contains_key(column))
        };

        // The server checks the table's own keys, and the keys that refer to the table.
        let mut reasons = Vec::new();
        for key in &used.table.foreign_keys {
            let is_checked = inserts || key.columns.iter().any(is_assigned);
            let (parent_schema, parent_name) = &key.parent;
            if is_checked
                && let Some(parent) = catalog.table(parent_schema, parent_name)
                && (has_masked_column(used.table, &key.columns)
                    || has_masked_column(parent, &key.parent_columns))
            {
                reasons.push(OpaqueReason::Oracle(key.name.clone()));
            }
        }
        for (child, key) in catalog.references_to(used.table) {
            let is_checked = deletes || key.parent_columns.iter().any(is_assigned);
            if is_checked
                && (has_masked_column(child, &key.columns)
                    || has_masked_column(used.table, &key.parent_columns))
            {
                reasons.push(OpaqueReason::Oracle(key.name.clone()));
            }
        }

        self.approvable.extend(reasons);
    }
}

/// Returns the constraints and generated columns that combine a written value with masked ones. Error 1062 quotes
/// the whole key of an existing row.
fn revealing_constraints<'t>(
    table: &'t MysqlTable,
    masks: &'t TableMasks,
    assigned: &BTreeSet<String>,
    inserts: bool,
) -> impl Iterator<Item = String> + use<'t> {
    let mut changed = assigned.clone();
    // A generated column can only depend on earlier ones.
    for column in &table.columns {
        if !column.sources.is_disjoint(&changed) {
            changed.insert(column.name.clone());
        }
    }

    let is_masked = |column: &String| masks.contains_key(column);
    let is_changed = |column: &String| changed.contains(column);
    let mut names = Vec::new();

    for index in table.indexes.iter().filter(|index| index.is_unique) {
        let is_probed = inserts || index.columns.iter().any(is_changed);
        if is_probed && index.columns.iter().any(is_masked) {
            names.push(&index.name);
        }
    }
    for (name, columns) in &table.checks {
        if columns.iter().any(is_masked) && columns.iter().any(is_changed) {
            names.push(name);
        }
    }
    for column in &table.columns {
        if column.sources.iter().any(is_masked) && column.sources.iter().any(is_changed) {
            names.push(&column.name);
        }
    }

    names.into_iter().map(|name| format!("{name} of {}.{}", table.schema, table.name))
}
