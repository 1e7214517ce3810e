//! Lists the columns that a limited role may read.

use std::collections::BTreeSet;

use writ_decision::sensitivity::{UNCLASSIFIED, has_own_rows};
use writ_model::{Catalog, ColumnMasks, Relation, RelationKind, RelationUse};

use super::quote_identifier;
use crate::NameContext;

/// The readable columns of a database's relations, sorted by schema and name. It contains only names.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ReadableColumns(pub(super) Vec<ReadableRelation>);

#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct ReadableRelation {
    pub(super) oid: u32,
    pub(super) schema: String,
    pub(super) name: String,
    pub(super) kind: RelationKind,
    /// The readable columns, with the system columns that the rewrite passes through.
    pub(super) readable: BTreeSet<String>,
    /// The other columns.
    pub(super) masked: BTreeSet<String>,
    pub(super) has_no_columns: bool,
    /// True for a view that reads no masked column. It does not matter who reads it.
    pub(super) is_harmless_view: bool,
    /// True for a view that is declared safe. The role reads it with the rights of its owner.
    pub(super) is_safe_view: bool,
    /// True if a column is unreadable for another reason than that it is not classified yet.
    pub(super) is_sensitive: bool,
    /// The indexes that order rows by a masked column, each with that column.
    ordering_indexes: BTreeSet<(String, String)>,
}

impl ReadableColumns {
    /// Lists the columns that sessions with `masks` see, match or compute a mask from.
    #[must_use]
    pub fn with_masks(catalog: &Catalog, masks: &ColumnMasks) -> Self {
        let is_granted = |it: &&Relation| {
            let is_other = matches!(it.kind, RelationKind::View | RelationKind::Sequence);
            !it.is_system() && (has_own_rows(it.kind) || is_other)
        };
        let relations = catalog.relations().iter().filter(is_granted);
        let mut all: Vec<_> =
            relations.map(|it| compute_readable_columns(catalog, masks, it)).collect();
        all.sort_by(|a, b| (&a.schema, &a.name).cmp(&(&b.schema, &b.name)));
        Self(all)
    }

    /// Returns the qualified name of each partial or multicolumn index that orders rows by a masked column, and that
    /// column's name. No privilege prevents a scan in that order.
    pub fn ordering_indexes(&self) -> impl Iterator<Item = (String, String)> {
        self.0.iter().flat_map(|table| {
            let ReadableRelation { schema, name, .. } = table;
            let indexes = table.ordering_indexes.iter();
            indexes.map(move |(index, column)| {
                (format!("{schema}.{index}"), format!("{name}.{column}"))
            })
        })
    }
}

/// Divides the columns of a relation into those that a limited role may read, and those that it may
/// not. Sessions with `masks` use such a role, so that PostgreSQL itself protects the columns.
///
/// The result also lists the indexes that involve a masked column.
fn compute_readable_columns(
    catalog: &Catalog,
    masks: &ColumnMasks,
    relation: &Relation,
) -> ReadableRelation {
    let all_columns = relation.columns.iter().map(|column| column.name.clone());

    // A sequence, and a view that is safe or reads no masked column, can be read in full.
    let is_harmless_view =
        relation.kind == RelationKind::View && !view_reads_masked_column(catalog, masks, relation);
    let is_safe_view = masks.is_safe_view(relation.oid);
    let readable: BTreeSet<String> = if is_harmless_view
        || (is_safe_view && relation.kind == RelationKind::View)
        || relation.kind == RelationKind::Sequence
    {
        all_columns.clone().collect()
    } else if relation.kind == RelationKind::View {
        crate::unmasked_view_columns(catalog, masks, relation).into_iter().collect()
    } else {
        crate::readable_columns(catalog, masks, relation).into_iter().collect()
    };
    let masked = all_columns.filter(|name| !readable.contains(name)).collect();

    // A new column is masked as a precaution until it has been classified. That alone does not make
    // the relation sensitive.
    let column_masks = crate::relation_masks(catalog, masks, relation);
    let is_sensitive = column_masks
        .iter()
        .any(|(name, mask)| !readable.contains(name) && mask.tag.as_str() != UNCLASSIFIED);

    let mut ordering_indexes = BTreeSet::new();
    for (index, column) in crate::indexes_ordered_by_masks(catalog, masks, relation) {
        ordering_indexes.insert((index.to_owned(), column.name.clone()));
    }

    ReadableRelation {
        ordering_indexes,
        oid: relation.oid,
        schema: relation.schema.clone(),
        name: relation.name.clone(),
        kind: relation.kind,
        masked,
        readable,
        is_harmless_view,
        is_safe_view,
        has_no_columns: relation.columns.is_empty(),
        is_sensitive,
    }
}

fn view_reads_masked_column(catalog: &Catalog, masks: &ColumnMasks, view: &Relation) -> bool {
    let all = format!("TABLE {}.{}", quote_identifier(&view.schema), quote_identifier(&view.name));
    let analysis = crate::analyze(&all, catalog, &NameContext::default());
    let is_masked = |read: &RelationUse| {
        let masked = masks.masks_of_relation(&read.schema, &read.name);
        masked.is_some_and(|masked| read.columns.iter().any(|c| masked.contains_key(c)))
    };
    !analysis.facts().opaque.is_empty() || analysis.facts().reads.iter().any(is_masked)
}
