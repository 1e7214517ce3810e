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

/// Propagates tags along foreign keys, in both directions, to columns that were classified as
/// harmless with high confidence.
///
/// Uncertain columns are unchanged: `unclassified` columns stay masked, and low-confidence columns
/// stay screened. Creating a foreign key must not remove either protection.
pub fn propagate_tags(findings: &mut [ColumnClassification], catalog: &Catalog) {
    let pairs: Vec<(ColumnRef, ColumnRef)> = catalog
        .implicit_code()
        .keys
        .iter()
        .flat_map(|key| key_column_pairs(key, catalog))
        .collect();
    let places: HashMap<ColumnRef, usize> =
        findings.iter().enumerate().map(|(at, finding)| (finding.column.clone(), at)).collect();

    tag_pay_and_appraisal_columns(findings, &places, catalog);
    // Each round settles at least one column, and none twice.
    loop {
        let mut settled = false;
        for (here, there) in &pairs {
            let (Some(&here), Some(&there)) = (places.get(here), places.get(there)) else {
                continue;
            };
            settled |= copy_tag_to_harmless_column(findings, here, there, "it is referenced by");
            settled |= copy_tag_to_harmless_column(findings, there, here, "it references");
        }
        if !settled {
            return;
        }
    }
}

/// Tags pay and assessments in the tables that reference only tables of people with a salary.
fn tag_pay_and_appraisal_columns(
    findings: &mut [ColumnClassification],
    places: &HashMap<ColumnRef, usize>,
    catalog: &Catalog,
) {
    let is_salary = |it: &&ColumnClassification| {
        it.tag.as_ref().is_some_and(|tag| tag.as_str() == DataCategory::Salary.as_str())
            && name_hints::suggests_people_table(&it.column.relation)
    };
    let salaries = findings.iter().filter(is_salary);
    let tables = salaries.filter_map(|it| catalog.relation(&it.column.schema, &it.column.relation));
    let employees: HashSet<u32> = tables.map(|it| it.oid).collect();

    let mut is_about_employees = BTreeMap::new();
    for key in
        catalog.implicit_code().keys.iter().filter(|it| it.kind == RelationConstraintKind::Foreign)
    {
        *is_about_employees.entry(key.relation).or_insert(true) &=
            employees.contains(&key.referenced);
    }

    let tables = is_about_employees.into_iter().filter(|(_, is)| *is);
    for table in tables.filter_map(|(oid, _)| catalog.relation_by_oid(oid)) {
        for column in &table.columns {
            let name = column_ref(table, &column.name);
            let found = employment::employment_category(
                &name,
                column.type_category,
                EmployeeLink::ForeignKey,
            );
            let finding = places.get(&name).and_then(|at| findings.get_mut(*at));
            if let (Some((kind, reason)), Some(finding)) =
                (found, finding.filter(|it| it.tag.is_none()))
            {
                finding.tag = kind.as_str().parse().ok();
                finding.confidence_percent = CONCLUSIVE_PERCENT_MIN;
                reason.clone_into(&mut finding.reason);
            }
        }
    }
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
