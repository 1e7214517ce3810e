//! Describes a database's tables in an edge's report, and reads that description back.
//!
//! An edge that starts compares the last report with the catalog. It thereby follows the changes that no edge has seen.

use std::collections::{BTreeMap, BTreeSet, HashMap};

use writ_model::config::{ColumnClassification, ColumnDefinition, FILLED_FROM_MAX};
use writ_model::lineage::DerivedColumn;
use writ_model::{Catalog, Column, ColumnRef, Relation, RelationKind, Tag};

use crate::sensitivity::{has_own_rows, resolve_column_name, resolve_source_column};

/// Sets `filled_from` in the `findings` for `catalog`. If a column has too many sources, one for each tag comes first.
pub fn add_sources(
    findings: &mut [ColumnClassification],
    derived: &[DerivedColumn],
    catalog: &Catalog,
) {
    let mut sources: HashMap<ColumnRef, Vec<ColumnRef>> = HashMap::new();
    for derivation in derived {
        if let Some(column) = resolve_column_name(catalog, derivation.column) {
            sources
                .entry(column)
                .or_default()
                .extend(resolve_column_name(catalog, derivation.from));
        }
    }

    let tags: HashMap<ColumnRef, Tag> =
        findings.iter().filter_map(|it| Some((it.column.clone(), it.tag.clone()?))).collect();
    for finding in findings {
        let mut seen_tags = BTreeSet::new();
        let (first_of_tag, others): (Vec<_>, Vec<_>) = sources
            .remove(&finding.column)
            .unwrap_or_default()
            .into_iter()
            .partition(|source| tags.get(source).is_some_and(|tag| seen_tags.insert(tag)));
        finding.filled_from =
            first_of_tag.into_iter().chain(others).take(FILLED_FROM_MAX).collect();
    }
}

/// Sets `definition` in the `findings` for `catalog`.
pub fn add_definitions(findings: &mut [ColumnClassification], catalog: &Catalog) {
    for finding in findings {
        let ColumnRef { schema, relation, column } = &finding.column;
        let columns = catalog.relation(schema, relation).into_iter().flat_map(|it| &it.columns);
        let found = columns.zip(0..u16::MAX).find(|(it, _)| it.name == *column);
        finding.definition = found
            .map(|(it, position)| ColumnDefinition { position, type_category: it.type_category });
    }
}

/// Returns the tables of the last report, which `configured` has. A table or column that `now` still has under the same
/// name has its ID there, and every other one has an ID that `now` does not use. The names of types are unknown.
#[must_use]
pub fn reported_catalog(configured: &[ColumnClassification], now: &Catalog) -> Catalog {
    let mut tables: BTreeMap<(&str, &str), Vec<(&str, ColumnDefinition)>> = BTreeMap::new();
    for ColumnClassification { column, definition, .. } in configured {
        let table = (column.schema.as_str(), column.relation.as_str());
        if let Some(definition) = definition {
            tables.entry(table).or_default().push((&column.column, *definition));
        }
    }

    let mut unused_oids = (0..u32::MAX).rev().filter(|oid| now.relation_by_oid(*oid).is_none());
    let mut relations = Vec::new();
    for ((schema, name), columns) in tables {
        let current = now.relation(schema, name).filter(|it| has_own_rows(it.kind));
        relations.push(Relation {
            oid: current.map(|it| it.oid).or_else(|| unused_oids.next()).unwrap_or_default(),
            schema: schema.to_owned(),
            name: name.to_owned(),
            kind: RelationKind::Table,
            owner: String::new(),
            columns: reported_columns(columns, current),
            definition: None,
            parents: Vec::new(),
            has_triggers: false,
            row_security: false,
            row_estimate: 0.0,
        });
    }
    Catalog::new(now.server_version_num, relations, Vec::new())
}

fn reported_columns(
    mut reported: Vec<(&str, ColumnDefinition)>,
    current: Option<&Relation>,
) -> Vec<Column> {
    reported.sort_by_key(|(_, definition)| definition.position);
    let unused_numbers = (0..i16::MAX).rev();

    let mut columns = Vec::new();
    for ((name, definition), unused_number) in reported.into_iter().zip(unused_numbers) {
        columns.push(Column {
            number: current.and_then(|it| it.column(name)).map_or(unused_number, |it| it.number),
            name: name.to_owned(),
            type_name: String::new(),
            type_category: definition.type_category,
            not_null: false,
            generated: false,
        });
    }
    columns
}

/// Returns the derived columns that the `configured` classifications name, sorted, with the IDs of [`reported_catalog`].
#[must_use]
pub fn reported_derivations(
    configured: &[ColumnClassification],
    reported: &Catalog,
) -> Vec<DerivedColumn> {
    let mut derived = BTreeSet::new();
    for entry in configured {
        let Some(column) = resolve_source_column(reported, &entry.column) else { continue };
        let sources = entry.filled_from.iter().filter_map(|it| resolve_source_column(reported, it));
        derived.extend(sources.map(|from| DerivedColumn { column, from }));
    }
    derived.into_iter().collect()
}
