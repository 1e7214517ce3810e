//! A database's catalog together with the classification of its columns.

use std::collections::{HashMap, HashSet};

use writ_model::lineage::DerivedColumn;
use writ_model::{
    Catalog, Column, ColumnMasks, ColumnRef, MaskKind, Relation, StatementFacts, Tag,
};
use writ_policy::ColumnSensitivity;

use crate::recent_renames::RecentRenames;
use crate::sensitivity::{KnownColumns, column_ref, has_own_rows, needs_result_screening};

const FREE_TEXT_TAG: &str = "pii.free_text";

/// The committed state of a database, which all sessions share.
#[derive(Debug, Clone, Copy)]
pub struct ClassifiedCatalog<'a> {
    /// The catalog.
    pub catalog: &'a Catalog,
    /// The column classifications.
    pub known: &'a KnownColumns,
    /// The columns that hold, or may hold, sensitive data.
    pub sensitive: &'a SensitiveColumns,
    /// Recently renamed or dropped relations and columns.
    pub renames: &'a RecentRenames,
}

/// The sensitive columns of a database, as a list for policy evaluation and as a map for lookups.
#[derive(Debug, Clone, Default)]
pub struct SensitiveColumns {
    list: Vec<ColumnSensitivity>,
    tags: HashMap<ColumnRef, Vec<Tag>>,
    untrusted: HashSet<ColumnRef>,
}

impl SensitiveColumns {
    /// Builds the index from a list of columns.
    #[must_use]
    pub fn new(list: Vec<ColumnSensitivity>) -> Self {
        let mut tags: HashMap<ColumnRef, Vec<Tag>> = HashMap::with_capacity(list.len());
        for ColumnSensitivity { column, tag, .. } in &list {
            tags.entry(column.clone()).or_default().push(tag.clone());
        }
        Self { list, tags, untrusted: HashSet::new() }
    }

    /// Gives every stored column in `catalog` one tag, so that a trace finds all copies and not only those of sensitive data.
    #[must_use]
    pub fn of_every_column(catalog: &Catalog) -> Self {
        let mut columns = Vec::new();
        for table in catalog.relations().iter().filter(|it| has_own_rows(it.kind)) {
            columns.extend(table.columns.iter().map(|column| column_ref(table, &column.name)));
        }
        Self::of_columns(columns)
    }

    /// Gives each of `columns` one tag, so that a trace follows exactly those.
    #[must_use]
    pub fn of_columns(columns: Vec<ColumnRef>) -> Self {
        let Ok(tag) = "any".parse::<Tag>() else { return Self::new(Vec::new()) };
        Self::new(columns.into_iter().map(|it| ColumnSensitivity::new(it, tag.clone())).collect())
    }

    /// Adds the columns of `catalog` that outsiders write, and those that are derived from them. They are not masked
    /// for that reason.
    #[must_use]
    pub fn with_untrusted_text_columns(
        self,
        catalog: &Catalog,
        known: &KnownColumns,
        derived: &[DerivedColumn],
    ) -> Self {
        Self {
            untrusted: crate::untrusted::untrusted_text_columns(catalog, known, derived),
            ..self
        }
    }

    /// Returns true if outsiders write the column.
    #[must_use]
    pub fn holds_untrusted_text(&self, column: &ColumnRef) -> bool {
        self.untrusted.contains(column)
    }

    /// Returns true if outsiders write a column of this relation.
    #[must_use]
    pub fn has_untrusted_text_column(&self, relation: (&str, &str)) -> bool {
        self.untrusted.iter().any(|it| relation == (&it.schema, &it.relation))
    }

    /// Returns all entries in their original order.
    #[must_use]
    pub fn list(&self) -> &[ColumnSensitivity] {
        &self.list
    }

    /// Returns the tag that audit records use for a column.
    #[must_use]
    pub fn tag(&self, column: &ColumnRef) -> Option<&Tag> {
        self.tags(column).last()
    }

    /// Returns all tags of a column.
    #[must_use]
    pub fn tags(&self, column: &ColumnRef) -> &[Tag] {
        self.tags.get(column).map_or(&[], Vec::as_slice)
    }

    /// Returns the sensitive columns that a statement reads or writes.
    #[must_use]
    pub fn used_by_statement(&self, facts: &StatementFacts) -> Vec<ColumnSensitivity> {
        let mut used = Vec::new();
        for relation in facts.reads.iter().chain(&facts.writes) {
            for column in &relation.columns {
                let column = ColumnRef {
                    schema: relation.schema.clone(),
                    relation: relation.name.clone(),
                    column: column.clone(),
                };
                let tags = self.tags(&column).iter().cloned();
                used.extend(tags.map(|tag| ColumnSensitivity::new(column.clone(), tag)));
            }
        }
        used
    }
}

/// Returns true if a column's values must be screened in the results of a principal with these masks. Visible free text
/// and the harmless keys of a document can gain other data after they were classified.
#[must_use]
pub fn is_screened(
    relation: &Relation,
    column: &Column,
    sensitive: &SensitiveColumns,
    known: &KnownColumns,
    masks: &ColumnMasks,
) -> bool {
    let name = ColumnRef {
        schema: relation.schema.clone(),
        relation: relation.name.clone(),
        column: column.name.clone(),
    };
    let Some(tag) = sensitive.tag(&name) else {
        return needs_result_screening(relation, column, known);
    };

    let of_relation = masks.masks_of_relation(&name.schema, &name.relation);
    match of_relation.and_then(|it| it.get(&name.column)) {
        Some(mask) => matches!(mask.kind, MaskKind::HarmlessKeys { .. }),
        None if tag.as_str() == FREE_TEXT_TAG => true,
        // A flow says nothing about the other values in its target.
        None => {
            known.has_only_inherited_tags(&name) && needs_result_screening(relation, column, known)
        }
    }
}
