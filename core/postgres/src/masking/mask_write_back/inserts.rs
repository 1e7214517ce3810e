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
use crate::mask_sql::mask::{always_true_where, quote_ident};
use crate::mask_sql::mask_expressions::{self, quote_literal};
use crate::masking::client_values::{as_select_from_values, fill_placeholders, placeholder_number};
use crate::syntax_tree::nodes::assigned_columns;
use crate::syntax_tree::parse;

impl MaskRewriter<'_> {
    /// Rewrites an INSERT so that it fails on a row that consists of masks, unless the table is
    /// empty. `masked` holds the masks of `relation`.
    pub(crate) fn guard_against_inserting_masks(
        &mut self,
        insert: &mut pb::InsertStmt,
        relation: &Relation,
        masked: &BTreeMap<String, ColumnMask>,
    ) {
        if masked.is_empty() {
            return;
        }

        let mut columns: Vec<String> = assigned_columns(&insert.cols);
        if columns.is_empty() {
            columns = relation.columns.iter().map(|column| column.name.clone()).collect();
        }

        let keys = match insert.on_conflict_clause.as_deref() {
            None => Some(Vec::new()),
            Some(conflict) => conflict_keys(conflict),
        };
        let Some(keys) = keys else { return };
        let source = insert.select_stmt.as_deref_mut().and_then(|source| source.node.as_mut());
        let Some(NodeEnum::SelectStmt(select)) = source else { return };

        let mut guard_row = |cells: &[Node]| {
            let (at, text, values) =
                build_mask_row_insert_guard(relation, masked, &columns, &keys, cells)?;
            let expression = fill_placeholders(&text, &values.iter().collect::<Vec<_>>())?;
            self.is_changed = true;
            Some((at, expression))
        };

        if let Some(cells) = select_list_over_values(select) {
            let Some((at, expression)) = guard_row(&cells) else { return };
            let output = select.target_list.get_mut(at).and_then(|output| output.node.as_mut());
            if let Some(NodeEnum::ResTarget(target)) = output {
                target.val = Some(Box::new(expression));
            }
            return;
        }

        for row in &mut select.values_lists {
            let Some(NodeEnum::List(row)) = row.node.as_mut() else { continue };
            if let Some((at, expression)) = guard_row(&row.items)
                && let Some(cell) = row.items.get_mut(at)
            {
                *cell = expression;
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
    mask_expressions::trim_padding(text) == mask
        || (is_date && (text.contains("1900") || text.contains("1899")))
}

/// Builds the check for a row that may consist of masks. Returns the index of the cell to replace,
/// the SQL that replaces it, and the values of its placeholders.
fn build_mask_row_insert_guard(
    relation: &Relation,
    masked: &BTreeMap<String, ColumnMask>,
    columns: &[String],
    keys: &[String],
    cells: &[Node],
) -> Option<(usize, String, Vec<Node>)> {
    let mut values = Vec::new();
    let mut mask_tests = Vec::new();
    let mut guarded_cell = None;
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
        if mask.kind != MaskKind::Redact || assignment.could_mask_be_real_value() {
            continue;
        }

        let Some(mask_text) = mask_expressions::redacted_text(column, mask) else { continue };
        let may_be_mask = match strip_casts(cell) {
            Some(NodeEnum::ParamRef(_) | NodeEnum::ColumnRef(_)) => true,
            _ => constant_text(cell).is_some_and(|text| may_equal_mask(&text, &mask_text)),
        };
        if !may_be_mask {
            continue;
        }

        let as_text = comparison_cast(&column.type_name);
        let type_name = strip_type_modifier(&column.type_name);
        let constant = format!("({}::{type_name}){as_text}", quote_literal(&mask_text));
        let placeholder = format!("${}", placeholder_number(values.len()));
        let value = assignment.cast_to_column_type(&placeholder);
        mask_tests.push(format!("(({value}){as_text} IS NOT DISTINCT FROM {constant})"));
        values.push(cell.clone());
        if guarded_cell.is_none() {
            guarded_cell = Some((index, value));
        }
    }

    let (index, value) = guarded_cell?;
    let mut conditions = vec![format!("({})", mask_tests.join(" OR "))];

    // A subquery on a view would not be masked.
    if relation.definition.is_none() {
        // A constant mask does not read its column, so every row counts as real.
        let target = aliased_target_sql(relation);
        conditions.push(format!("EXISTS (SELECT FROM {target}{})", always_true_where(relation)));
        if !keys.is_empty() && !keys.iter().any(|key| masked.contains_key(key)) {
            let is_new_row = is_new_row_sql(relation, keys, columns, cells, &mut values)?;
            conditions.push(is_new_row);
        }
    }

    let guard = raise_if_sql(&conditions.join(" AND "), MASK_INSERT_ERROR, &value);
    Some((index, guard, values))
}

fn aliased_target_sql(relation: &Relation) -> String {
    format!("{}.{} AS writ_kept", quote_ident(&relation.schema), quote_ident(&relation.name))
}

/// Returns the condition that no row has the `keys` of an upsert's row, and adds the values of its placeholders to `values`.
fn is_new_row_sql(
    relation: &Relation,
    keys: &[String],
    columns: &[String],
    cells: &[Node],
    values: &mut Vec<Node>,
) -> Option<String> {
    let mut new_values = Vec::new();
    let mut equalities = Vec::new();
    for key in keys {
        let position = columns.iter().position(|column| column == key)?;
        let cell = cells.get(position)?;
        let column = relation.column(key)?;

        let type_name = strip_type_modifier(&column.type_name);
        let name = quote_ident(key);
        new_values.push(format!("(${})::{type_name} AS {name}", placeholder_number(values.len())));
        equalities.push(format!("writ_kept.{name} = {NEW_VALUES_ALIAS}.{name}"));
        values.push(cell.clone());
    }

    // The client's expressions go into a subquery without LATERAL, which cannot see the table beside it (E7).
    Some(format!(
        "NOT EXISTS (SELECT FROM (SELECT {}) AS {NEW_VALUES_ALIAS}, {} WHERE {})",
        new_values.join(", "),
        aliased_target_sql(relation),
        equalities.join(" AND ")
    ))
}
