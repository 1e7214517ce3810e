//! Tests the guesses about renamed columns on an engine that identifies them only by name, and the end of a kept tag.

use writ_decision::kept_tags::{ColumnEvidence, KeptTags};
use writ_decision::successors::{ObjectIds, Succession, guess_successors};
use writ_model::config::{ClassificationSource, ColumnClassification};
use writ_model::{Catalog, Column, ColumnRef, Relation, RelationKind};

/// Returns a catalog with one table, whose columns are numbered from 1.
fn catalog(oid: u32, names: &str) -> Catalog {
    let column = |(name, number): (&str, i16)| Column {
        number,
        name: name.into(),
        type_name: if name.ends_with("_text") { "text" } else { "int" }.into(),
        type_category: if name.ends_with("_text") { 'S' } else { 'N' },
        not_null: false,
        generated: false,
    };
    let table = Relation {
        oid,
        schema: "app".into(),
        name: format!("table_{oid}"),
        kind: RelationKind::Table,
        owner: "app".into(),
        columns: names.split(' ').zip(1..).map(column).collect(),
        definition: None,
        parents: vec![],
        has_triggers: false,
        row_security: false,
        row_estimate: 1.0,
    };
    Catalog::new(0, vec![table], vec![])
}

#[test]
fn the_successors_of_a_renamed_column_are_guessed() {
    const SAME_TABLE: u32 = 20_000;
    const NEW_TABLE: u32 = 20_001;
    const SALARY: i16 = 2;
    let before = catalog(SAME_TABLE, "id salary floor");

    for (oid, columns, expected) in [
        (SAME_TABLE, "id amount level", vec![2]),
        (SAME_TABLE, "id floor salary", vec![]),
        (SAME_TABLE, "amount id floor", vec![1]),
        (SAME_TABLE, "id floor added", vec![3]),
        (SAME_TABLE, "id added amount floor", vec![2, 3]),
        (SAME_TABLE, "id former floor salary", vec![2]),
        (SAME_TABLE, "id salary added floor", vec![]),
        (SAME_TABLE, "id amount_text floor", vec![2]),
        (SAME_TABLE, "id floor added_text", vec![]),
        (SAME_TABLE, "id floor", vec![]),
        (NEW_TABLE, "id salary floor", vec![2]),
        (NEW_TABLE, "id floor added salary", vec![4]),
        (NEW_TABLE, "id former floor salary", vec![4, 2]),
        (NEW_TABLE, "id amount floor", vec![2]),
        (NEW_TABLE, "id total weight", vec![]),
    ] {
        let successors = guess_successors(&before, &catalog(oid, columns), ObjectIds::ByName);
        let of_salary = successors.iter().filter(|it| {
            it.from.column == SALARY && it.succession != Succession::PerhapsOverwritten
        });
        assert_eq!(Vec::from_iter(of_salary.map(|it| it.column.column)), expected, "{columns}");
    }
}

#[test]
fn a_table_may_have_been_renamed_although_its_name_remains() {
    let before = catalog(20_000, "id salary floor");
    let archive = catalog(20_001, "id salary floor");
    let now = Catalog::new(0, [before.relations(), archive.relations()].concat(), vec![]);

    assert_eq!(guess_successors(&before, &now, ObjectIds::ByName).len(), 3);
    assert_eq!(guess_successors(&before, &now, ObjectIds::Stable), []);
}

#[test]
fn only_a_weak_tag_of_a_small_table_ends_at_a_restart() {
    let catalog = catalog(20_000, "id amount");
    let column =
        ColumnRef { schema: "app".into(), relation: "table_20000".into(), column: "amount".into() };
    let harmless = ColumnClassification {
        column,
        tag: None,
        other_tags: [].into(),
        filled_from: [].into(),
        definition: None,
        pseudonym_length: None,
        keys: Default::default(),
        confidence_percent: 90,
        reason: String::new(),
        source: ClassificationSource::Detected,
    };

    for (confidence_percent, has_few_rows, is_kept) in
        [(50, true, false), (50, false, true), (90, true, true)]
    {
        let tag = "pii.email".parse().ok();
        let reported = ColumnClassification { tag, confidence_percent, ..harmless.clone() };
        let mut kept = KeptTags::from_reports(&[reported], &catalog);
        let first = ColumnEvidence {
            has_pseudonyms: false,
            has_few_rows,
            is_table_empty: false,
            is_uniform: false,
            moved_from: vec![],
        };
        kept.forget_refuted(&catalog, |_| Some(first.clone()));

        // Emptying the table later changes nothing.
        let empty = ColumnEvidence { has_few_rows: true, is_table_empty: true, ..first };
        kept.forget_refuted(&catalog, |_| Some(empty.clone()));

        let mut findings = [harmless.clone()];
        kept.add_to_findings(&mut findings);
        assert_eq!(findings[0].tag.is_some(), is_kept, "{confidence_percent}, {has_few_rows}");
    }
}
