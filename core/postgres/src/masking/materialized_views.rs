//! Checks materialized views over masked relations. They hold the unmasked data that was read at
//! their last refresh.

use std::collections::BTreeSet;

use writ_model::catalog::FIRST_USER_OID;
use writ_model::lineage::SourceColumn;
use writ_model::{Catalog, ColumnMasks, Relation, RelationKind, RelationUse, StatementFacts};

use crate::analyzer::{CodeTracker, NameResolver};
use crate::lineage::{self, ViewExpansion};
use crate::mask_sql::mask;

impl NameResolver<'_> {
    /// Returns true if reads of a materialized view must be refused, because they could reveal the
    /// real values of masked columns.
    ///
    /// The view stores real data from its last refresh, so masks on its base tables do not protect
    /// it. It is readable only if every column that derives from a masked column is masked itself,
    /// and its set of rows does not depend on masked columns. Anything unknown causes a refusal
    /// (E2).
    pub(crate) fn must_refuse_matview(
        &self,
        view: &Relation,
        masks: &ColumnMasks,
        code: &CodeTracker,
    ) -> bool {
        if masks.is_safe_view(view.oid) {
            return false;
        }

        // Two analyses of the definition must both be complete. `facts` lists everything that it
        // reads, and the lineage trace shows which base columns feed each output or select the
        // rows.
        let facts = self.view_definition_facts(view, code);
        let Some(definition) = view.definition.as_deref() else { return true };
        let traced = lineage::trace_view_definition(definition, self.catalog, ViewExpansion::All);
        let Some((outputs, trace)) = traced else { return true };
        if !facts.opaque.is_empty() || trace.partial || outputs.len() != view.columns.len() {
            return true;
        }

        // No masked column may filter, join, group or order the rows.
        let is_masked = |source: &SourceColumn| is_masked_or_unknown(self.catalog, masks, *source);
        if trace.uses.iter().any(|(_, source)| is_masked(source)) {
            return true;
        }

        // A column without a mask of its own must derive only from unmasked columns.
        let excludes_children = false;
        let view_masks = mask::effective_column_masks(self.catalog, masks, view, excludes_children);
        let mut traced_sources = BTreeSet::new();
        for (column, output) in view.columns.iter().zip(&outputs) {
            let is_unknown = output.value.derivation == writ_model::lineage::Derivation::Unknown;
            let may_be_secret = is_unknown || output.value.sources.iter().any(is_masked);
            if may_be_secret && !view_masks.contains_key(&column.name) {
                return true;
            }
            traced_sources.extend(output.value.sources.iter().copied());
        }

        // The trace does not look into function bodies. A masked column that is read, but feeds no
        // traced output, may therefore reach the view in an unknown way.
        let columns_read = self.base_columns_read(view, &facts);
        let mut untraced_reads = columns_read.difference(&traced_sources);
        untraced_reads.any(is_masked)
    }

    /// Returns the columns that the definition of `view` reads, according to its `facts`.
    fn base_columns_read(&self, view: &Relation, facts: &StatementFacts) -> BTreeSet<SourceColumn> {
        let mut columns = BTreeSet::new();
        for read in &facts.reads {
            let Some(relation) = self.catalog.relation_by_oid(read.oid) else { continue };
            // The base relations of a materialized view are followed instead of the view.
            if relation.kind == RelationKind::MaterializedView || relation.oid == view.oid {
                continue;
            }
            for column in &relation.columns {
                if read.columns.contains(&column.name) {
                    columns.insert(SourceColumn { relation: relation.oid, column: column.number });
                }
            }
        }
        columns
    }

    /// Returns the further relations that function bodies may have read when a materialized view
    /// was refreshed. The search path of that refresh is unknown.
    pub(crate) fn possible_refresh_reads(&self, facts: &StatementFacts) -> Vec<RelationUse> {
        let runs_text = |name: &String| {
            let mut named = self.catalog.functions_named(name.rsplit('.').next().unwrap_or(name));
            named.any(|f| f.oid >= FIRST_USER_OID && !self.is_search_path_independent(f.oid))
        };
        match facts.functions.iter().any(runs_text) {
            true => facts
                .reads
                .iter()
                .flat_map(|read| same_name_reads_in_other_schemas(self.catalog, read))
                .collect(),
            false => Vec::new(),
        }
    }
}

/// Returns the reads that result if the relation's name resolves to another schema. A whole-row
/// reference has other columns there, and a name from an outer scope may match one of them.
fn same_name_reads_in_other_schemas(catalog: &Catalog, read: &RelationUse) -> Vec<RelationUse> {
    let here = catalog.relation_by_oid(read.oid);
    let is_here = |name: &str| here.is_some_and(|here| here.column(name).is_some());
    let used = |other: &Relation| {
        let new = other.columns.iter().filter(|column| !is_here(&column.name));
        RelationUse {
            oid: other.oid,
            schema: other.schema.clone(),
            name: other.name.clone(),
            columns: new.map(|it| it.name.clone()).chain(read.columns.iter().cloned()).collect(),
            through_view: false,
        }
    };
    catalog.relations_named(&read.name).filter(|other| other.oid != read.oid).map(used).collect()
}

/// Returns true if `source` is masked, or if its relation is not in the snapshot.
fn is_masked_or_unknown(catalog: &Catalog, masks: &ColumnMasks, source: SourceColumn) -> bool {
    let Some(relation) = catalog.relation_by_oid(source.relation) else { return true };
    let masked = mask::effective_column_masks(catalog, masks, relation, false);
    let mut columns = relation.columns.iter();
    columns.any(|column| column.number == source.column && masked.contains_key(&column.name))
}
