//! Propagates classifications along foreign keys, whose two ends hold the same values. Foreign keys
//! also show which tables are about employees.

use std::collections::{BTreeMap, HashMap, HashSet};

use writ_model::config::ColumnClassification;
use writ_model::implicit_code::{RelationConstraint, RelationConstraintKind};
use writ_model::{Catalog, ColumnRef, Relation, Tag};

use crate::employment::{self, EmployeeLink};
use crate::name_hints;
use crate::tags::DataCategory;

/// The confidence, in percent, at or above which a harmless column is not screened.
const CONCLUSIVE_PERCENT_MIN: u8 = 70;

/// Copies sensitivity tags along foreign keys, in both directions, because both ends of a key hold
/// the same values.
///
/// Only a column that was confidently classified as harmless receives a tag. An uncertain column is
/// already protected, by a mask or by a scan of query results, and creating a foreign key must not
/// change that.
pub fn propagate_tags(findings: &mut [ColumnClassification], catalog: &Catalog) {
    let mut column_pairs = Vec::new();
    for key in catalog.implicit_code().keys.iter() {
        column_pairs.extend(key_column_pairs(key, catalog));
    }

    let mut finding_indexes = HashMap::new();
    for (index, finding) in findings.iter().enumerate() {
        finding_indexes.insert(finding.column.clone(), index);
    }

    // Foreign keys also show which tables are about employees.
    tag_pay_and_appraisal_columns(findings, &finding_indexes, catalog);

    // Repeat until nothing changes, so that tags follow chains of foreign keys. The loop ends,
    // because no column is tagged twice.
    let mut has_changed = true;
    while has_changed {
        has_changed = false;
        for (referencing, referenced) in &column_pairs {
            let Some(&child) = finding_indexes.get(referencing) else { continue };
            let Some(&parent) = finding_indexes.get(referenced) else { continue };
            has_changed |=
                copy_tag_to_harmless_column(findings, child, parent, "it is referenced by");
            has_changed |= copy_tag_to_harmless_column(findings, parent, child, "it references");
        }
    }
}

/// Tags the columns that hold pay or performance assessments, in tables that belong to employees.
///
/// A column such as `bonus` is sensitive only if its table is about employees. This infers that
/// from foreign keys: all of the table's keys must reference tables of people with a salary.
/// `finding_indexes` has the position of each column in `findings`.
fn tag_pay_and_appraisal_columns(
    findings: &mut [ColumnClassification],
    finding_indexes: &HashMap<ColumnRef, usize>,
    catalog: &Catalog,
) {
    // Find out, for each table with foreign keys, whether all of them reference employees.
    let employee_tables = find_employee_tables(findings, catalog);
    let mut references_only_employees = BTreeMap::new();
    for key in catalog.implicit_code().keys.iter() {
        if key.kind == RelationConstraintKind::Foreign {
            let is_about_employees = references_only_employees.entry(key.relation).or_insert(true);
            *is_about_employees &= employee_tables.contains(&key.referenced);
        }
    }

    for (oid, is_about_employees) in references_only_employees {
        if !is_about_employees {
            continue;
        }
        let Some(table) = catalog.relation_by_oid(oid) else { continue };

        for column in &table.columns {
            let name = column_ref(table, &column.name);
            let link = EmployeeLink::ForeignKey;
            let category = employment::employment_category(&name, column.type_category, link);
            let Some((kind, reason)) = category else { continue };

            // A column that already has a tag keeps it.
            if let Some(&index) = finding_indexes.get(&name)
                && let Some(finding) = findings.get_mut(index)
                && finding.tag.is_none()
            {
                finding.tag = kind.as_str().parse().ok();
                finding.confidence_percent = CONCLUSIVE_PERCENT_MIN;
                reason.clone_into(&mut finding.reason);
            }
        }
    }
}

/// Returns the OIDs of the tables of people that have a salary column.
fn find_employee_tables(findings: &[ColumnClassification], catalog: &Catalog) -> HashSet<u32> {
    let mut employee_tables = HashSet::new();
    for finding in findings {
        let column = &finding.column;
        if let Some(tag) = &finding.tag
            && tag.as_str() == DataCategory::Salary.as_str()
            && name_hints::suggests_people_table(&column.relation)
            && let Some(table) = catalog.relation(&column.schema, &column.relation)
        {
            employee_tables.insert(table.oid);
        }
    }
    employee_tables
}

fn column_ref(relation: &Relation, column: &str) -> ColumnRef {
    let schema = relation.schema.clone();
    let relation = relation.name.clone();
    ColumnRef { schema, relation, column: column.to_owned() }
}

/// Returns the pairs of referencing and referenced columns of a foreign key.
fn key_column_pairs(key: &RelationConstraint, catalog: &Catalog) -> Vec<(ColumnRef, ColumnRef)> {
    let tables = (catalog.relation_by_oid(key.relation), catalog.relation_by_oid(key.referenced));
    let (RelationConstraintKind::Foreign, (Some(from), Some(to))) = (key.kind, tables) else {
        return Vec::new();
    };
    let named = |relation: &Relation, number: i16| {
        let column = relation.columns.iter().find(|column| column.number == number)?;
        Some(column_ref(relation, &column.name))
    };
    let numbers = key.columns.iter().zip(&key.referenced_columns);
    numbers.filter_map(|(a, b)| Some((named(from, *a)?, named(to, *b)?))).collect()
}

/// Copies the tag at `from` to the column at `to` if that column is harmless with high confidence.
/// Returns true if it did.
fn copy_tag_to_harmless_column(
    findings: &mut [ColumnClassification],
    from: usize,
    to: usize,
    how: &str,
) -> bool {
    let certain = |tag: &Tag| tag.as_str() != DataCategory::Unclassified.as_str();
    let Some(source) = findings.get(from).filter(|f| f.tag.as_ref().is_some_and(certain)).cloned()
    else {
        return false;
    };

    match findings.get_mut(to) {
        Some(target)
            if target.tag.is_none() && target.confidence_percent >= CONCLUSIVE_PERCENT_MIN =>
        {
            target.tag = source.tag;
            target.confidence_percent = source.confidence_percent;
            target.reason = format!("{how} {}", source.column);
            true
        }
        _ => false,
    }
}
