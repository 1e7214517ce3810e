//! Refuses inserted rows that consist of masks, unless the table is empty.

use std::collections::BTreeMap;

use pg_query::{Node, NodeEnum, protobuf as pb};
use writ_model::mask::ColumnMask;
use writ_model::{MaskKind, Relation};

use super::{
    EvaluationSite, MASK_INSERT_ERROR, MaskedAssignment, NEW_VALUES_ALIAS, comparison_cast,
    constant_text, raise_if_sql, strip_casts, strip_type_modifier,
};
use crate::analyzer::MaskRewriter;
use crate::mask_sql::json_masks::contains_mask_sql;
use crate::mask_sql::mask::{always_true_where, quote_ident};
use crate::mask_sql::mask_expressions::{self, quote_literal};
use crate::masking::client_values::{as_select_from_values, fill_placeholders, placeholder_number};
use crate::syntax_tree::nodes::assigned_columns;
use crate::syntax_tree::parse;

impl MaskRewriter<'_> {
    /// Keeps an INSERT from storing a mask, such as `***`, that the client was shown in place of a
    /// real value. `masked` holds the masking rule of each masked column of `relation`.
    ///
    /// Parameter values are not known here, so PostgreSQL makes the check. One cell of each suspect
    /// row is wrapped in a guard, an expression that raises an error if the row holds a mask and
    /// the table is not empty.
    pub(crate) fn guard_against_inserting_masks(
        &mut self,
        insert: &mut pb::InsertStmt,
        relation: &Relation,
        masked: &BTreeMap<String, ColumnMask>,
    ) {
        if masked.is_empty() {
            return;
        }

        // Without a column list, an INSERT fills the table's columns in order.
        let mut columns: Vec<String> = assigned_columns(&insert.cols);
        if columns.is_empty() {
            columns = relation.columns.iter().map(|column| column.name.clone()).collect();
        }

        // An upsert may send a mask for an existing row, so only its new rows may fail. The guard
        // tells them apart by the conflict keys. If those are unknown, no guard is added.
        let mut keys = Vec::new();
        if let Some(conflict) = insert.on_conflict_clause.as_deref() {
            let Some(known_keys) = conflict_keys(conflict) else { return };
            keys = known_keys;
        }

        let source = insert.select_stmt.as_deref_mut().and_then(|source| source.node.as_mut());
        let Some(NodeEnum::SelectStmt(select)) = source else { return };
        Self::replace_one_cell_per_row(select, |cells| {
            // A row for which this closure returns `None` stays as it is.
            let (index, sql, values) =
                build_mask_row_insert_guard(relation, masked, &columns, &keys, cells)?;
            let value_refs: Vec<&Node> = values.iter().collect();
            let guard = fill_placeholders(&sql, &value_refs)?;
            self.is_changed = true;
            Some((index, guard))
        });
    }

    /// Calls `choose` with the cells of each row of an INSERT's query. If it returns an index and
    /// an expression, that expression replaces the cell at that index.
    fn replace_one_cell_per_row(
        select: &mut pb::SelectStmt,
        mut choose: impl FnMut(&[Node]) -> Option<(usize, Node)>,
    ) {
        // In `SELECT … FROM (VALUES …)`, one replacement in the select list covers every row.
        if let Some(cells) = select_list_over_values(select) {
            if let Some((index, replacement)) = choose(&cells)
                && let Some(output) = select.target_list.get_mut(index)
                && let Some(NodeEnum::ResTarget(target)) = output.node.as_mut()
            {
                target.val = Some(Box::new(replacement));
            }
            return;
        }

        // In a plain VALUES list, each row needs its own replacement.
        for row in &mut select.values_lists {
            let Some(NodeEnum::List(row)) = row.node.as_mut() else { continue };
            if let Some((index, replacement)) = choose(&row.items)
                && let Some(cell) = row.items.get_mut(index)
            {
                *cell = replacement;
            }
        }
    }
}

/// Returns the select list of a query that reads its rows from a VALUES subquery.
fn select_list_over_values(select: &pb::SelectStmt) -> Option<Vec<Node>> {
    as_select_from_values(select)?;
    let cell = |target: &Node| {
        let Some(NodeEnum::ResTarget(target)) = &target.node else { return None };
        let value = Node::clone(target.val.as_deref()?);
        let is_star = match &value.node {
            Some(NodeEnum::ColumnRef(column)) => {
                column.fields.last().and_then(parse::as_string).is_none()
            }
            _ => false,
        };
        (!is_star).then_some(value)
    };
    select.target_list.iter().map(cell).collect()
}

/// Returns the columns of the conflict target of ON CONFLICT, or `None` if they are unknown.
fn conflict_keys(conflict: &pb::OnConflictClause) -> Option<Vec<String>> {
    let infer = conflict.infer.as_deref()?;
    let name = |element: &Node| match &element.node {
        Some(NodeEnum::IndexElem(element)) if !element.name.is_empty() => {
            Some(element.name.clone())
        }
        _ => None,
    };
    let names: Option<Vec<String>> = infer.index_elems.iter().map(name).collect();
    names.filter(|names| !names.is_empty() && infer.where_clause.is_none())
}

/// Returns true if the literal `text` may have the same value as `mask`. The server compares the values.
fn may_equal_mask(text: &str, mask: &str) -> bool {
    // Drivers write a date in their own format, and may write it in a time zone where it is the day before.
    let is_date = mask.starts_with("1900-01-01");
    let is_json_string = mask.starts_with('"');
    mask_expressions::trim_padding(text) == mask
        || (is_json_string && text.contains(mask))
        || (is_date && (text.contains("1900") || text.contains("1899")))
}

/// Builds a guard for one inserted row: an SQL expression that raises an error if the row would
/// store a mask, such as `***`, as data. Otherwise it yields the value of the cell it replaces.
///
/// `cells` are the row's values for `columns`, and `keys` are the conflict keys of an upsert.
/// Returns the index of the cell to replace, the guard's SQL, and the expressions for the `$n`
/// placeholders in that SQL. Returns `None` if no cell can be a mask or the row lacks a key.
fn build_mask_row_insert_guard(
    relation: &Relation,
    masked: &BTreeMap<String, ColumnMask>,
    columns: &[String],
    keys: &[String],
    cells: &[Node],
) -> Option<(usize, String, Vec<Node>)> {
    // The guard fails if all `conditions` hold. The first is that some cell equals its mask. One
    // guard checks the whole row, so it replaces only the first tested cell.
    let mut placeholder_values = Vec::new();
    let tests = build_cell_mask_tests(relation, masked, columns, cells, &mut placeholder_values);
    let guarded_cell = tests.first()?;
    let comparisons: Vec<&str> = tests.iter().map(|test| test.equals_mask_sql.as_str()).collect();
    let mut conditions = vec![format!("({})", comparisons.join(" OR "))];

    // The other conditions query the relation. They are left out for a view, because that subquery
    // would read the view without masking.
    let is_table = relation.definition.is_none();
    if is_table {
        // A client cannot have read a mask from an empty table, so the table must have a row.
        let target = aliased_target_sql(relation);
        conditions.push(format!("EXISTS (SELECT FROM {target}{})", always_true_where(relation)));

        // An upsert fails only if it would add a new row. That test compares real key values, so it
        // is left out if a key is masked.
        let has_masked_key = keys.iter().any(|key| masked.contains_key(key));
        if !keys.is_empty() && !has_masked_key {
            let is_new = is_new_row_sql(relation, keys, columns, cells, &mut placeholder_values)?;
            conditions.push(is_new);
        }
    }

    let guard = raise_if_sql(&conditions.join(" AND "), MASK_INSERT_ERROR, &guarded_cell.value_sql);
    Some((guarded_cell.index, guard, placeholder_values))
}

/// The comparison of one cell of a new row with its column's mask.
struct CellMaskTest {
    /// The position of the cell in its row.
    index: usize,
    /// The placeholder for the cell, cast to the column's type.
    value_sql: String,
    equals_mask_sql: String,
}

/// Returns an SQL comparison for each cell of an inserted row that may hold its column's mask text,
/// such as `***`, instead of real data. `cells` are the row's values for `columns`, and `masked`
/// holds the masking rule of each masked column.
///
/// The SQL refers to a cell through a `$n` placeholder. The cell's expression is appended to
/// `placeholder_values`, from which the caller fills the placeholders in.
fn build_cell_mask_tests(
    relation: &Relation,
    masked: &BTreeMap<String, ColumnMask>,
    columns: &[String],
    cells: &[Node],
    placeholder_values: &mut Vec<Node>,
) -> Vec<CellMaskTest> {
    let mut tests = Vec::new();
    for (index, (name, cell)) in columns.iter().zip(cells).enumerate() {
        let Some(column) = relation.column(name) else { continue };
        let Some(mask) = masked.get(name) else { continue };
        let assignment = MaskedAssignment {
            index,
            column: column.clone(),
            mask,
            site: EvaluationSite::Anywhere,
            relation,
            keeps_on_null: false,
        };

        // A new row has no old value to compute a mask from, so only the fixed text of a redaction
        // can be recognized, also inside a document. A mask such as 0 is skipped, because the
        // client may mean that value.
        let is_document = mask_expressions::is_json(&column.type_name);
        let is_recognizable = mask.kind == MaskKind::Redact || is_document;
        if !is_recognizable || assignment.could_mask_be_real_value() {
            continue;
        }
        let Some(mask_text) = mask_expressions::redacted_text(column, mask) else { continue };
        if !may_cell_be_mask(cell, &mask_text) {
            continue;
        }

        let placeholder = format!("${}", placeholder_number(placeholder_values.len()));
        placeholder_values.push(cell.clone());

        let value_sql = assignment.cast_to_column_type(&placeholder);
        let equals_mask_sql = if is_document {
            contains_mask_sql(&value_sql)
        } else {
            equals_mask_text_sql(&value_sql, &mask_text, &column.type_name)
        };
        tests.push(CellMaskTest { index, value_sql, equals_mask_sql });
    }
    tests
}

/// Returns true if `cell` is a parameter, a column, or a literal that may equal the mask.
fn may_cell_be_mask(cell: &Node, mask_text: &str) -> bool {
    match strip_casts(cell) {
        Some(NodeEnum::ParamRef(_) | NodeEnum::ColumnRef(_)) => true,
        _ => constant_text(cell).is_some_and(|text| may_equal_mask(&text, mask_text)),
    }
}

/// Returns the condition that `value` equals the constant mask of a column of type `column_type`.
fn equals_mask_text_sql(value: &str, mask_text: &str, column_type: &str) -> String {
    let as_text = comparison_cast(column_type);
    let type_name = strip_type_modifier(column_type);
    let constant = format!("({}::{type_name}){as_text}", quote_literal(mask_text));
    format!("(({value}){as_text} IS NOT DISTINCT FROM {constant})")
}

fn aliased_target_sql(relation: &Relation) -> String {
    format!("{}.{} AS writ_kept", quote_ident(&relation.schema), quote_ident(&relation.name))
}

/// Returns an SQL condition that is true if an upsert would insert its row rather than update one,
/// because no existing row has the same conflict `keys`. Returns `None` if the row lacks a key.
///
/// `cells` are the row's values for `columns`. The SQL refers to them through `$n` placeholders,
/// whose expressions are appended to `placeholder_values`.
fn is_new_row_sql(
    relation: &Relation,
    keys: &[String],
    columns: &[String],
    cells: &[Node],
    placeholder_values: &mut Vec<Node>,
) -> Option<String> {
    let mut proposed_keys = Vec::new();
    let mut equalities = Vec::new();
    for key in keys {
        let position = columns.iter().position(|column| column == key)?;
        let cell = cells.get(position)?;
        let column = relation.column(key)?;

        let placeholder = placeholder_number(placeholder_values.len());
        placeholder_values.push(cell.clone());

        let type_name = strip_type_modifier(&column.type_name);
        let name = quote_ident(key);
        proposed_keys.push(format!("(${placeholder})::{type_name} AS {name}"));
        // `writ_kept` is the alias that `aliased_target_sql` gives to the existing rows.
        equalities.push(format!("writ_kept.{name} = {NEW_VALUES_ALIAS}.{name}"));
    }

    // The table is read without masks here, so the client's expressions must not be able to refer
    // to it (E7). They go into a subquery without LATERAL, which cannot see the table beside it.
    Some(format!(
        "NOT EXISTS (SELECT FROM (SELECT {}) AS {NEW_VALUES_ALIAS}, {} WHERE {})",
        proposed_keys.join(", "),
        aliased_target_sql(relation),
        equalities.join(" AND ")
    ))
}
