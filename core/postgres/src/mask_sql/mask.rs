//! Builds the subselect that replaces a masked relation, with a mask in place of each masked
//! column.

use std::collections::{BTreeMap, BTreeSet};

use pg_query::{Node, NodeEnum, protobuf as pb};
use writ_model::lineage::SourceColumn;
use writ_model::mask::{ColumnMask, MaskKind};
use writ_model::{
    Catalog, Column, ColumnMasks, ColumnRef, OpaqueReason, Relation, RelationUse, StatementFacts,
};

use crate::mask_sql::json_masks::{ComputedKeys, require_shown_values_sql};
use crate::mask_sql::mask_expressions::{
    computed_mask_sql, constant_mask_sql, has_plausible_constant, is_constant,
};
use crate::names::scope::relatives_sharing_rows;
use crate::syntax_tree::nodes::is_const_or_param;
use crate::syntax_tree::parse;
use crate::system_catalogs;

/// Returns the mask, meaning the rule for hiding a value, that applies to each masked column of
/// `relation`.
///
/// The same rows can be read through a table's parents, partitions and children, so their masks
/// apply too. `only` is SQL's ONLY, which leaves out partitions and children.
pub(crate) fn effective_column_masks(
    catalog: &Catalog,
    masks: &ColumnMasks,
    relation: &Relation,
    only: bool,
) -> BTreeMap<String, ColumnMask> {
    let mut column_masks: BTreeMap<String, ColumnMask> = BTreeMap::new();
    if masks.is_safe_view(relation.oid) {
        return column_masks;
    }

    for relative in relatives_sharing_rows(catalog, relation, only) {
        let Some(relative_masks) = masks.masks_of_relation(&relative.schema, &relative.name) else {
            continue;
        };
        for (name, mask) in relative_masks {
            // A child can have columns that this relation lacks.
            if relation.column(name).is_none() {
                continue;
            }
            // If several relatives mask the same column, their rules are merged into one.
            if let Some(earlier) = column_masks.get_mut(name) {
                earlier.kind = earlier.kind.clone().combine(mask.kind.clone());
            } else {
                column_masks.insert(name.clone(), mask.clone());
            }
        }
    }

    // A mask that does not support the column's type falls back to redaction.
    let prefers_null = masks.prefers_null() && !relation.is_system();
    for (name, mask) in &mut column_masks {
        if is_constant(mask) && !prefers_null {
            continue;
        }
        let Some(column) = relation.column(name) else { continue };
        if !is_constant(mask) && computed_mask_sql(column, mask, name).is_none() {
            mask.kind = MaskKind::Redact;
        }
        if prefers_null && mask.kind == MaskKind::Redact && has_plausible_constant(column) {
            mask.kind = MaskKind::Null;
        }
    }
    column_masks
}

/// Returns true if a masked column's real values may be compared for equality. Every parent or child that masks the
/// column must allow that too. `only` is SQL's ONLY.
pub(crate) fn may_match_column(
    catalog: &Catalog,
    masks: &ColumnMasks,
    relation: &Relation,
    column: &str,
    only: bool,
) -> bool {
    relatives_sharing_rows(catalog, relation, only).into_iter().all(|relative| {
        let relative_masks = masks.masks_of_relation(&relative.schema, &relative.name);
        let is_masked = relative_masks.is_some_and(|columns| columns.contains_key(column));
        let reference = ColumnRef {
            schema: relative.schema.clone(),
            relation: relative.name.clone(),
            column: column.to_owned(),
        };
        !is_masked || masks.may_match_real_values(&reference)
    })
}

/// Returns true if `facts` include a read of a masked column.
pub(crate) fn reads_masked_column(
    catalog: &Catalog,
    masks: &ColumnMasks,
    facts: &StatementFacts,
) -> bool {
    facts.reads.iter().any(|read| {
        let Some(masked) = masks.masks_of_relation(&read.schema, &read.name) else { return false };
        let known = catalog.relation(&read.schema, &read.name).is_some();
        // A masked column that the snapshot does not have may have another name now.
        masked.keys().any(|c| read.columns.contains(c) || (!known && read.columns.contains("*")))
    })
}

/// Returns whether the statement names a relation that the rewrite has to look at, whichever columns it uses.
pub(crate) fn references_masked_relation(
    catalog: &Catalog,
    masks: &ColumnMasks,
    facts: &StatementFacts,
) -> bool {
    let is_inlined = |used: &RelationUse| {
        let is_view = |r: &Relation| r.definition.is_some() && !r.is_system();
        masks.is_for_limited_role() && catalog.relation_by_oid(used.oid).is_some_and(is_view)
    };
    let mut used = facts.reads.iter().chain(&facts.writes);
    used.any(|used| masks.masks_of_relation(&used.schema, &used.name).is_some() || is_inlined(used))
        || (masks.is_for_limited_role() && facts.kinds.contains(&writ_model::StatementKind::Lock))
}

/// Returns true if a row of the relation, as quoted in an error, may contain a masked value. A
/// relation that is not in the snapshot may contain anything, unless it is temporary.
pub(crate) fn row_may_hold_masked_value(
    catalog: &Catalog,
    masks: &ColumnMasks,
    schema: &str,
    name: &str,
) -> bool {
    if masks.is_empty() || schema.starts_with("pg_temp") {
        return false;
    }
    catalog
        .relation(schema, name)
        .is_none_or(|found| !effective_column_masks(catalog, masks, found, false).is_empty())
}

/// A relation with masked columns, as one FROM item reads it.
pub(crate) struct MaskedSource<'a> {
    pub(crate) relation: &'a Relation,
    pub(crate) masked: &'a BTreeMap<String, ColumnMask>,
    /// The names of the columns to select, or `None` for all.
    pub(crate) selected: Option<&'a BTreeSet<String>>,
    /// True if inheritance children are excluded (`ONLY`).
    pub(crate) only: bool,
    /// The system columns to pass through.
    pub(crate) system_columns: &'a [&'static str],
    /// The masked columns whose masks are computed from their values. The others get constants, so the session's role
    /// needs no privilege on them.
    pub(crate) computed: BTreeSet<&'a String>,
    pub(crate) computed_keys: &'a ComputedKeys,
}

impl MaskedSource<'_> {
    /// Builds the subselect that replaces `written`. For a view, `inner` is its rewritten definition.
    pub(crate) fn build_subselect(
        &self,
        inner: Option<Box<pb::SelectStmt>>,
        written: &pb::RangeVar,
    ) -> Result<NodeEnum, OpaqueReason> {
        let query = match inner {
            Some(view) if self.masked.is_empty() => view,
            inner => {
                let mut query = parse::parse_query(&self.subselect_sql())?;
                if let (Some(view), Some(from)) = (inner, query.from_clause.first_mut()) {
                    from.node = Some(subquery_node(view, new_alias(&self.relation.name)));
                }
                query
            }
        };
        let alias = written.alias.clone().unwrap_or_else(|| new_alias(&written.relname));
        Ok(subquery_node(query, alias))
    }

    /// Returns the query that replaces a masked relation in the client's FROM clause. It has the
    /// relation's column names, but selects a mask expression in place of each masked column.
    fn subselect_sql(&self) -> String {
        let relation = self.relation;
        let table = qualified_name(relation);
        // The physical row order of a statistics catalog depends on the sampled values, so its rows
        // are sorted to hide that order. No other relation has sort keys.
        let sort_keys = system_catalogs::order_hiding_sort_keys(&relation.schema, &relation.name);
        let is_statistics = !sort_keys.is_empty();

        let mut select_list: Vec<String> = Vec::new();
        for column in &relation.columns {
            if self.selected.is_none_or(|names| names.contains(&column.name)) {
                select_list.push(self.output_column_sql(column, &table, is_statistics));
            }
        }
        select_list.extend(self.system_columns.iter().map(|name| (*name).to_owned()));

        // If every column gets a constant mask, the query names no column. PostgreSQL then requires
        // a privilege on some column, which the session's role may lack. An always-true condition
        // on a system column avoids that check.
        let reads_no_column = relation.columns.iter().all(|column| {
            self.masked.contains_key(&column.name) && !self.computed.contains(&column.name)
        });
        let condition = if reads_no_column { always_true_where(relation) } else { "" };

        let only = if self.only { "ONLY " } else { "" };
        let order_by = statistics_order_by(relation, sort_keys);
        format!("SELECT {} FROM {only}{table}{condition}{order_by}", select_list.join(", "))
    }

    /// Returns the select list item for a column of `table`: its name, or its mask under that name.
    fn output_column_sql(&self, column: &Column, table: &str, is_statistics: bool) -> String {
        let name = quote_ident(&column.name);
        let Some(mask) = self.masked.get(&column.name) else { return name };

        let value = if is_statistics && !column.not_null {
            // Even the presence of a statistic depends on the data, so show NULL.
            let null_mask = ColumnMask { kind: MaskKind::Null, ..mask.clone() };
            constant_mask_sql(column, &null_mask, table)
        } else if self.computed.contains(&column.name) {
            checked_mask_sql(self.relation, column, mask, &name, self.computed_keys)
        } else {
            constant_mask_sql(column, mask, table)
        };
        format!("{value} AS {name}")
    }
}

/// Moves a TABLESAMPLE clause into the masked subselect that it applies to. Returns `None` if the subselect does not read a
/// table, or if an argument is not a constant: client expressions stay out of a real table's scope.
pub(crate) fn push_down_tablesample(sample: &pb::RangeTableSample) -> Option<NodeEnum> {
    let mut subselect = sample.relation.as_deref()?.node.clone()?;
    let NodeEnum::RangeSubselect(range) = &mut subselect else { return None };
    let NodeEnum::SelectStmt(query) = range.subquery.as_deref_mut()?.node.as_mut()? else {
        return None;
    };
    let [table @ Node { node: Some(NodeEnum::RangeVar(_)) }] = query.from_clause.as_mut_slice()
    else {
        return None;
    };
    if !sample.args.iter().chain(sample.repeatable.as_deref()).all(is_const_or_param) {
        return None;
    }
    let inner = pb::RangeTableSample { relation: Some(Box::new(table.clone())), ..sample.clone() };
    table.node = Some(NodeEnum::RangeTableSample(Box::new(inner)));
    Some(subselect)
}

/// Keeps the client's conditions out of a view's definition, as `security_barrier` does. They could otherwise run on rows that
/// the view hides. PostgreSQL never moves a condition into a query that has an OFFSET.
pub(crate) fn add_security_barrier(mut definition: Box<pb::SelectStmt>) -> Box<pb::SelectStmt> {
    if definition.limit_offset.is_none() && definition.limit_count.is_none() {
        definition.limit_offset = Some(Box::new(Node { node: parse_expression("0") }));
        definition.set_limit_option(pb::LimitOption::Count);
    }
    definition
}

fn new_alias(name: &str) -> pb::Alias {
    pb::Alias { aliasname: name.to_owned(), colnames: Vec::new() }
}

fn subquery_node(query: Box<pb::SelectStmt>, alias: pb::Alias) -> NodeEnum {
    NodeEnum::RangeSubselect(Box::new(pb::RangeSubselect {
        lateral: false,
        subquery: Some(Box::new(Node { node: Some(NodeEnum::SelectStmt(query)) })),
        alias: Some(alias),
    }))
}

/// Returns the expression for an oid constant.
pub(crate) fn oid_constant(oid: u32) -> Option<NodeEnum> {
    parse_expression(&format!("{oid}::pg_catalog.oid"))
}

/// Returns the mask of a column of `relation`. A mask that is not constant refers to the column as `reference`.
pub(crate) fn mask_sql(
    relation: &Relation,
    column: &Column,
    mask: &ColumnMask,
    reference: &str,
) -> String {
    computed_mask_sql(column, mask, reference)
        .unwrap_or_else(|| constant_mask_sql(column, mask, &qualified_name(relation)))
}

/// Like [`mask_sql`], but the mask of a document fails if it hides the value of one of the `computed_keys`.
pub(crate) fn checked_mask_sql(
    relation: &Relation,
    column: &Column,
    mask: &ColumnMask,
    reference: &str,
    computed_keys: &ComputedKeys,
) -> String {
    let masked = mask_sql(relation, column, mask, reference);
    match computed_keys.get(&SourceColumn { relation: relation.oid, column: column.number }) {
        Some(paths) => require_shown_values_sql(&masked, &column.type_name, paths),
        None => masked,
    }
}

/// Returns the SQL of a column reference that has these parts.
pub(crate) fn quote_reference(parts: &[String]) -> String {
    let quoted: Vec<String> = parts.iter().map(|part| quote_ident(part)).collect();
    quoted.join(".")
}

pub(crate) fn qualified_name(relation: &Relation) -> String {
    format!("{}.{}", quote_ident(&relation.schema), quote_ident(&relation.name))
}

pub(crate) fn parse_expression(text: &str) -> Option<NodeEnum> {
    let query = parse::parse_query(&format!("SELECT {text}")).ok()?;
    match query.target_list.into_iter().next()?.node? {
        NodeEnum::ResTarget(target) => target.val?.node,
        _ => None,
    }
}

/// Quotes `name` as an SQL identifier.
pub(crate) fn quote_ident(name: &str) -> String {
    format!("\"{}\"", name.replace('"', "\"\""))
}

/// Returns whether the system columns of a relation may be shown. In the statistics catalogs they reveal the widths of samples.
pub(crate) fn may_show_system_columns(relation: &Relation) -> bool {
    use writ_model::RelationKind as K;
    matches!(relation.kind, K::Table | K::PartitionedTable | K::MaterializedView)
        && system_catalogs::order_hiding_sort_keys(&relation.schema, &relation.name).is_empty()
}

/// Returns a WHERE clause that holds for every row. A query that names no column needs a privilege on some user
/// column, which a limited role lacks if all of them are masked.
pub(crate) fn always_true_where(relation: &Relation) -> &'static str {
    if may_show_system_columns(relation) { " WHERE tableoid IS NOT NULL" } else { "" }
}

/// Returns an ORDER BY clause for a statistics catalog. The physical order of its rows depends on
/// the widths of sampled values.
fn statistics_order_by(relation: &Relation, keys: &[&str]) -> String {
    let here: Vec<String> = keys
        .iter()
        .filter(|key| relation.column(key).is_some())
        .map(|key| quote_ident(key))
        .collect();
    if here.is_empty() { String::new() } else { format!(" ORDER BY {}", here.join(", ")) }
}
