//! Tests that findings propagate across foreign keys.

use writ_classify::propagate_tags;
use writ_model::config::{ClassificationSource, ColumnClassification};
use writ_model::implicit_code::{ImplicitCode, RelationConstraint, RelationConstraintKind};
use writ_model::{Catalog, Column, ColumnRef, Relation, RelationKind};

fn table(oid: u32, name: &str, columns: &[&str]) -> Relation {
    let column = |(at, name): (usize, &&str)| Column {
        number: i16::try_from(at).expect("few") + 1,
        name: (*name).to_owned(),
        type_name: "text".into(),
        type_category: 'S',
        not_null: false,
        generated: false,
    };
    Relation {
        oid,
        schema: "public".into(),
        name: name.into(),
        kind: RelationKind::Table,
        owner: "owner".into(),
        columns: columns.iter().enumerate().map(column).collect(),
        definition: None,
        parents: vec![],
        has_triggers: false,
        row_security: false,
        row_estimate: 0.0,
    }
}

fn key(from: (u32, i16), to: (u32, i16), kind: RelationConstraintKind) -> RelationConstraint {
    RelationConstraint {
        relation: from.0,
        name: "k".into(),
        kind,
        columns: vec![from.1],
        referenced: to.0,
        referenced_columns: vec![to.1],
        has_action: false,
    }
}

fn propagated_tags(keys: Vec<RelationConstraint>, tagged: &[(&str, &str)]) -> Vec<String> {
    let tables = [
        table(1, "people", &["id", "code"]),
        table(2, "visits", &["who", "at"]),
        table(3, "bills", &["visitor"]),
    ];
    propagated_tags_for(&tables, keys, tagged)
}

fn propagated_tags_for(
    tables: &[Relation],
    keys: Vec<RelationConstraint>,
    tagged: &[(&str, &str)],
) -> Vec<String> {
    let catalog = Catalog::new(150_000, tables.to_vec(), vec![]);
    let catalog = catalog.with_implicit_code(ImplicitCode { keys, ..ImplicitCode::default() });
    let columns = tables.iter().flat_map(|t| t.columns.iter().map(move |c| (t, c)));
    let mut findings: Vec<ColumnClassification> = columns
        .map(|(t, c)| {
            let name = format!("{}.{}", t.name, c.name);
            let tag = tagged.iter().find(|(column, _)| *column == name);
            ColumnClassification {
                column: ColumnRef {
                    schema: t.schema.clone(),
                    relation: t.name.clone(),
                    column: c.name.clone(),
                },
                tag: tag.map(|(_, tag)| tag.parse().expect("a tag")),
                other_tags: [].into(),
                filled_from: [].into(),
                definition: None,
                pseudonym_length: None,
                keys: Default::default(),
                confidence_percent: 90,
                reason: "found".into(),
                source: ClassificationSource::Detected,
            }
        })
        .collect();
    propagate_tags(&mut findings, &catalog);
    let shown = |f: &ColumnClassification| {
        let tag = f.tag.as_ref()?;
        Some(format!("{}.{} {tag}: {}", f.column.relation, f.column.column, f.reason))
    };
    findings.iter().filter_map(shown).collect()
}

#[test]
fn tags_propagate_along_foreign_keys_transitively_in_both_directions() {
    let keys = || {
        vec![
            key((3, 1), (2, 1), RelationConstraintKind::Foreign),
            key((2, 1), (1, 2), RelationConstraintKind::Foreign),
        ]
    };
    assert_eq!(
        propagated_tags(keys(), &[("people.code", "pii.national_id")]),
        [
            "people.code pii.national_id: found",
            "visits.who pii.national_id: it references public.people.code",
            "bills.visitor pii.national_id: it references public.visits.who",
        ]
    );
    assert_eq!(
        propagated_tags(keys(), &[("bills.visitor", "pii.email")]),
        [
            "people.code pii.email: it is referenced by public.visits.who",
            "visits.who pii.email: it is referenced by public.bills.visitor",
            "bills.visitor pii.email: found",
        ]
    );
}

#[test]
fn tag_propagation_skips_tagged_columns_unclassified_tags_and_non_foreign_keys() {
    // What was found is not replaced, doubt is not spread, and other constraints say nothing about other columns.
    let both = [("people.code", "pii.name"), ("visits.who", "pii.email")];
    let foreign = || vec![key((2, 1), (1, 2), RelationConstraintKind::Foreign)];
    assert_eq!(propagated_tags(foreign(), &both).len(), 2);
    assert_eq!(propagated_tags(foreign(), &[("people.code", "unclassified")]).len(), 1);
    let doubted = [("people.code", "unclassified"), ("visits.who", "pii.email")];
    assert!(propagated_tags(foreign(), &doubted)[0].starts_with("people.code unclassified: found"));
    assert_eq!(
        propagated_tags(vec![key((2, 1), (1, 2), RelationConstraintKind::Unique)], &both[..1])
            .len(),
        1
    );
    assert_eq!(
        propagated_tags(vec![key((9, 1), (1, 2), RelationConstraintKind::Foreign)], &both[..1])
            .len(),
        1
    );
}

#[test]
fn amounts_and_ratings_of_a_table_that_only_references_employees_are_personal() {
    let numbers = |oid, name, columns| {
        let mut table = table(oid, name, columns);
        table.columns.iter_mut().for_each(|column| column.type_category = 'N');
        table
    };
    let tables = [
        numbers(1, "workforce_members", &["id", "salary"]),
        numbers(2, "adjustments", &["who", "new_amount", "rating", "step"]),
        numbers(3, "expenses", &["who", "amount"]),
        numbers(4, "refunds", &["who", "expense", "amount"]),
    ];
    let keys = [((2, 1), (1, 1)), ((3, 1), (1, 1)), ((4, 1), (1, 1)), ((4, 2), (3, 1))];
    let keys = || keys.map(|(from, to)| key(from, to, RelationConstraintKind::Foreign)).to_vec();
    assert_eq!(
        propagated_tags_for(&tables, keys(), &[("workforce_members.salary", "pii.salary")]),
        [
            "workforce_members.salary pii.salary: found",
            "adjustments.new_amount pii.salary: compensation in a table about employees",
            "adjustments.rating pii.employment: an assessment in a table about employees",
        ]
    );
    assert!(propagated_tags_for(&tables, keys(), &[]).is_empty(), "control: nobody has a salary");
}
