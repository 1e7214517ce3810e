//! Tests the guesses about renamed columns, on an engine that identifies them only by name.

use writ_decision::successors::{ObjectIds, guess_successors};
use writ_model::{Catalog, Column, Relation, RelationKind};

/// Returns a catalog with one table, whose columns are numbered from 1.
fn catalog(oid: u32, names: &str) -> Catalog {
    let column = |(name, number): (&str, i16)| Column {
        number,
        name: name.into(),
        type_name: "int".into(),
        type_category: 'N',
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
        (SAME_TABLE, "id added salary floor", vec![]),
        (SAME_TABLE, "id floor", vec![]),
        (NEW_TABLE, "id salary floor", vec![2]),
        (NEW_TABLE, "id added floor salary", vec![4]),
        (NEW_TABLE, "id amount floor", vec![2]),
        (NEW_TABLE, "id total weight", vec![]),
    ] {
        let successors = guess_successors(&before, &catalog(oid, columns), ObjectIds::ByName);
        let of_salary = successors.iter().filter(|it| it.from.column == SALARY);
        assert_eq!(Vec::from_iter(of_salary.map(|it| it.column.column)), expected, "{columns}");
    }
}
