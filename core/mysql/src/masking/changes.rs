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
        let (tokens, Some(change)) = (analyzer.tokens, &analyzer.scan.change) else {
            return Ok(());
        };
        if change.verb == ChangeVerb::Replace {
            return Err(refusal(table, "REPLACE would overwrite them"));
        }
        // An assignment counts too: `Changed: 0` would confirm a guess. No qualifier and no alias is trusted here.
        let tables: BTreeSet<usize> =
            analyzer.tables.iter().flat_map(|it| it.reference.name.tokens.clone()).collect();
        let named = (0..tokens.len())
            .filter(|at| {
                !tables.contains(at) && analyzer.scan.place(*at).clause != Clause::InsertColumns
            })
            .filter_map(|at| analyzer.possible_column(at))
            .flat_map(|name| columns_named(table, name));
        if let Some(column) = named.chain(&used.columns).find(|it| masks.contains_key(*it)) {
            return Err(refusal(table, &format!("a change to its rows cannot use {column}")));
        }
        self.collect_insertable_masks(used, masks);

        let assigned = analyzer.columns_at(used, &change.assigned);
        self.approvable.extend(
            revealing_constraints(table, masks, &assigned, change.verb == ChangeVerb::Insert)
                .map(OpaqueReason::Oracle),
        );
        let hint = ignore_index_hint(table, masks);
        if hint.is_empty() || change.verb == ChangeVerb::Insert {
            return Ok(());
        }
        // Limits, variables, warnings and errors all show the order in which the rows are changed.
        if (0..tokens.len()).any(|at| tokens.keyword(at) == "limit" || tokens.is_symbol(at, b':'))
            && !analyzer.changes_one_row
        {
            return Err(refusal(
                table,
                "LIMIT or := in a change would reveal their order; select the rows by their key",
            ));
        }
        let reference = &used.reference;
        if change.verb == ChangeVerb::Update || !change.delete_targets.is_empty() {
            let kept = tokens.span(reference.tokens.start..reference.hints_start);
            self.edits.push(Edit {
                range: kept.end..tokens.span(reference.tokens.clone()).end,
                sql: format!("{hint} "),
            });
            return Ok(());
        }
        // A single-table DELETE takes no hint. It can only choose an index whose first column it may name.
        let is_usable = |it: &crate::catalog::TableIndex| {
            it.columns.iter().any(|it| masks.contains_key(it))
                && it.columns.first().is_some_and(|it| used.columns.contains(it))
        };
        if reference.hints_start < reference.tokens.end
            || (!analyzer.changes_one_row && table.indexes.iter().any(is_usable))
        {
            self.approvable
                .push(OpaqueReason::Comparison(format!("{}.{}", table.schema, table.name)));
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
        let (catalog, Some(change)) = (self.analyzer.catalog, &self.analyzer.scan.change) else {
            return;
        };

        let assigned = self.analyzer.columns_at(used, &change.assigned);
        let has = |names: &[String], test: &dyn Fn(&str) -> bool| names.iter().any(|it| test(it));
        let is_assigned = |name: &str| assigned.iter().any(|it| it.eq_ignore_ascii_case(name));
        let is_masked = |table: &MysqlTable, name: &str| {
            self.masks_of(table)
                .is_some_and(|masks| columns_named(table, name).any(|it| masks.contains_key(it)))
        };

        let inserts = matches!(change.verb, ChangeVerb::Insert | ChangeVerb::Replace);
        let deletes = matches!(change.verb, ChangeVerb::Delete | ChangeVerb::Replace);
        let own =
            used.table.foreign_keys.iter().filter(|key| inserts || has(&key.columns, &is_assigned));
        let own = own.filter_map(|key| {
            Some((used.table, key, catalog.table(&key.parent.0, &key.parent.1)?))
        });
        let incoming = catalog
            .references_to(used.table)
            .filter(|(_, key)| deletes || has(&key.parent_columns, &is_assigned));
        let keys = own.chain(incoming.map(|(child, key)| (child, key, used.table)));

        let revealing = keys.filter(|(child, key, parent)| {
            has(&key.columns, &|it| is_masked(child, it))
                || has(&key.parent_columns, &|it| is_masked(parent, it))
        });
        let reasons: Vec<_> =
            revealing.map(|(_, key, _)| OpaqueReason::Oracle(key.name.clone())).collect();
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

    let unique = table
        .indexes
        .iter()
        .filter(|it| it.is_unique)
        .map(move |it| (&it.name, it.columns.iter().collect::<Vec<_>>(), inserts));
    let checks = table.checks.iter().map(|(name, columns)| (name, columns.iter().collect(), false));
    let generated = table.columns.iter().map(|it| (&it.name, it.sources.iter().collect(), false));

    unique
        .chain(checks)
        .chain(generated)
        .filter(move |(_, columns, is_probed)| {
            columns.iter().any(|it| masks.contains_key(*it))
                && (*is_probed || columns.iter().any(|it| changed.contains(*it)))
        })
        .map(|(name, ..)| format!("{name} of {}.{}", table.schema, table.name))
}
