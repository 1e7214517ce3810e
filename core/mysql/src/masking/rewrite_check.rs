//! Analyzes the SQL that the server will get, to check the rewrite that produced it (E11).
//!
//! The new SQL must name the same tables, except that a view can give way to its tables. A masked table that the statement does not change must be alone in a derived
//! table, whose select list has only unmasked columns and masks.

use std::collections::BTreeSet;
use std::ops::Range;

use writ_model::{ColumnMasks, OpaqueReason};

use super::{TableMasks, expressions};
use crate::analyzer::{IndirectUse, StatementAnalyzer, UsedTable, tables_behind};
use crate::column_uses::{columns_named, is_wildcard, possible_column};
use crate::syntax::lexer::{TokenKind, tokenize};
use crate::syntax::tokens::{before, quote_name};

/// The words of a locking clause, which is all that can follow the table.
const LOCK_WORDS: [&str; 10] =
    ["for", "update", "share", "lock", "in", "mode", "nowait", "wait", "skip", "locked"];

/// Analyzes `sql`, the masked rewrite of the statement in `original`, to verify that it leaks no
/// masked column.
///
/// `Err` describes a fault in the rewrite. `Ok` means that it is safe, and holds true if some mask
/// is computed from the real value instead of being a constant.
pub(crate) fn check_rewrite(
    original: &StatementAnalyzer<'_>,
    sql: &[u8],
    masks: &ColumnMasks,
) -> Result<bool, String> {
    const UNREADABLE: &str = "it cannot be analyzed";
    let Ok(tokens) = tokenize(sql, original.catalog.version, original.names.is_latin1) else {
        return Err(UNREADABLE.to_owned());
    };
    let mut rewritten = StatementAnalyzer::new(&tokens, original.catalog, original.names);
    crate::statements::analyze_statement(&mut rewritten);

    // `opaque` lists what an analysis did not understand, and the rewrite must add nothing to it.
    // An untrusted function is the exception, because a database can have a function of the same
    // name as one that a mask calls.
    for added_reason in rewritten.facts.opaque.difference(&original.facts.opaque) {
        if !matches!(added_reason, OpaqueReason::UntrustedFunction(_)) {
            return Err(UNREADABLE.to_owned());
        }
    }
    if !names_same_tables(&rewritten.tables, original) {
        return Err("it names other tables".to_owned());
    }

    check_masked_tables(&rewritten, masks)
}

/// Checks that a statement that was rewritten for masking reads masked columns only through their
/// masks.
///
/// `Err` names a table whose real values could leak. `Ok` means that none can, and holds true if
/// some mask is computed from the real value instead of being a constant.
fn check_masked_tables(
    rewritten: &StatementAnalyzer<'_>,
    masks: &ColumnMasks,
) -> Result<bool, String> {
    let mut reads_real_values = false;
    for used in &rewritten.tables {
        let table = used.table;
        let Some(table_masks) = masks.masks_of_relation(&table.schema, &table.name) else {
            continue;
        };
        let reference = MaskedReference { analyzer: rewritten, used, masks: table_masks };

        if used.is_target {
            // The statement changes this table, so the rewrite could not replace it with a
            // subquery. Its masked columns must therefore not be read at all.
            if !reference.names_no_masked_column() {
                return Err(unmasked_read(&table.schema, &table.name));
            }
        } else {
            // Any other reference must be alone in a derived table that computes its masks.
            let Some(mask_reads_column) = reference.check_derived_table() else {
                return Err(unmasked_read(&table.schema, &table.name));
            };
            reads_real_values |= mask_reads_column;
        }
    }

    // A `Whole` use, such as a table name that the analysis cannot explain, may read every real
    // column. A view that remains reads the real values of its columns.
    for indirect in &rewritten.indirect {
        let (table, columns) = match indirect {
            IndirectUse::Whole(_, table) => (table, None),
            IndirectUse::View(_, table, columns) => (table, Some(columns)),
            IndirectUse::Plan(_) | IndirectUse::Columns(..) => continue,
        };
        if let Some(masks) = masks.masks_of_relation(&table.schema, &table.name)
            && columns.is_none_or(|columns| columns.iter().any(|it| masks.contains_key(it)))
        {
            return Err(unmasked_read(&table.schema, &table.name));
        }
    }
    Ok(reads_real_values)
}

fn unmasked_read(schema: &str, table: &str) -> String {
    format!("{schema}.{table} is read without its masks")
}

/// Returns true if the rewrite has removed only views that the statement reads, and added only their tables.
fn names_same_tables(rewritten: &[UsedTable<'_>], original: &StatementAnalyzer<'_>) -> bool {
    let new_ids = table_ids(rewritten);
    let mut allowed = table_ids(&original.tables);

    for used in &original.tables {
        if new_ids.contains(&(used.table.oid, used.is_target)) {
            continue;
        }
        if used.is_target || used.table.definition.is_none() {
            return false;
        }
        allowed.extend(
            tables_behind(&original.indirect, used.table).map(|(table, _)| (table.oid, false)),
        );
    }
    new_ids.is_subset(&allowed)
}

/// Returns the tables that a statement lists, and whether it changes each.
fn table_ids(tables: &[UsedTable<'_>]) -> BTreeSet<(u32, bool)> {
    tables.iter().map(|it| (it.table.oid, it.is_target)).collect()
}

/// A reference to a table with masked columns, in the rewritten SQL.
struct MaskedReference<'r, 'a> {
    analyzer: &'r StatementAnalyzer<'a>,
    used: &'r UsedTable<'a>,
    masks: &'r TableMasks,
}

impl MaskedReference<'_, '_> {
    /// Returns true if a masked column of a change's target is named at most as a column to fill.
    fn names_no_masked_column(&self) -> bool {
        let Self { analyzer, used, masks } = self;
        (0..analyzer.tokens.len())
            .filter(|at| !self.is_column_of_inner_table(*at))
            .filter_map(|at| analyzer.column_token(at))
            .flat_map(|name| columns_named(used.table, name))
            .all(|column| !masks.contains_key(column))
    }

    /// Returns true if the token at `at` is a column of its own query's only table, so that it cannot mean an outer one.
    fn is_column_of_inner_table(&self, at: usize) -> bool {
        let analyzer = self.analyzer;
        let Some(name) = analyzer.tokens.identifier(at) else { return false };
        let query = analyzer.scan.place(at).query;
        let mut own = analyzer.tables.iter().filter(|it| it.reference.query == query);

        crate::column_uses::qualifier(analyzer.tokens, at).is_none()
            && matches!((own.next(), own.next()), (Some(only), None) if !only.is_target && only.table.column(name).is_some())
    }

    /// Returns `None` unless the reference has the form `(SELECT items FROM table [lock])`. Otherwise returns true if an
    /// item reads a masked column.
    fn check_derived_table(&self) -> Option<bool> {
        let Self { analyzer, used, .. } = self;
        let tokens = analyzer.tokens;
        let from = before(used.reference.tokens.start);
        let mut end = tokens.skip_keywords(used.reference.tokens.end, &LOCK_WORDS);
        end += usize::from(tokens.kind(end) == TokenKind::Number);
        if tokens.keyword(from) != "from" || !tokens.is_symbol(end, b')') {
            return None;
        }

        let open = (0..from)
            .rev()
            .find(|at| tokens.is_symbol(*at, b'(') && tokens.skip_group(*at) == end + 1)?;
        if tokens.keyword(open + 1) != "select" {
            return None;
        }

        let items = tokens.split_at_commas(open + 2..from).into_iter();
        items.map(|item| self.check_item(item)).try_fold(false, |any, reads| Some(any | reads?))
    }

    /// Checks one item in the select list of the subquery that masks a table.
    ///
    /// Returns `None` if the item could leak a masked column. Both other results mean that it is
    /// safe: `Some(true)` for a mask that is computed from the real value, and `Some(false)` for an
    /// item that reads no masked column.
    fn check_item(&self, item: Range<usize>) -> Option<bool> {
        let Self { analyzer, used, masks } = self;
        let tokens = analyzer.tokens;

        // A `*` would select the masked columns themselves.
        if item.clone().any(|at| is_wildcard(tokens, at)) {
            return None;
        }

        // An item is safe if none of its identifiers can name a masked column.
        let identifiers = item.clone().filter_map(|at| possible_column(tokens, at));
        let mut named_columns = identifiers.flat_map(|name| columns_named(used.table, name));
        let may_read_masked_column = named_columns.any(|name| masks.contains_key(name));
        if !may_read_masked_column {
            return Some(false);
        }

        // The item mentions a masked column, so it is accepted only if it is exactly the SQL that
        // the rewrite generates for some column: its mask, or its plain name if it has no mask.
        let item_sql = tokens.text(item);
        for column in &used.table.columns {
            let quoted_name = quote_name(&column.name);
            if let Some(mask) = masks.get(&column.name) {
                let expression = expressions::mask_sql(column, mask, analyzer.catalog.version);
                if item_sql == format!("{expression} AS {quoted_name}") {
                    let reads_real_value = !expressions::is_constant(column, mask);
                    return Some(reads_real_value);
                }
            } else if item_sql == quoted_name {
                return Some(false);
            }
        }
        None
    }
}
