//! Tests of overrides on renamed columns.

use writ_decision::override_bindings::OverrideBindings;
use writ_model::config::{ClassificationSource, ColumnClassification};
use writ_model::{Catalog, Column, ColumnRef, Relation, RelationKind, Tag};

fn catalog(oid: u32, columns: &[(i16, &str)]) -> Catalog {
    let column = |(number, name): &(i16, &str)| Column {
        number: *number,
        name: (*name).into(),
        type_name: "text".into(),
        type_category: 'S',
        not_null: false,
        generated: false,
    };
    let people = Relation {
        oid,
        schema: "public".into(),
        name: "people".into(),
        kind: RelationKind::Table,
        owner: "app".into(),
        columns: columns.iter().map(column).collect(),
        definition: None,
        parents: vec![],
        has_triggers: false,
        row_security: false,
        row_estimate: 1.0,
    };
    Catalog::new(150_000, vec![people], vec![])
}

fn column_override(column: &str, tag: Option<&str>) -> ColumnClassification {
    ColumnClassification {
        column: ColumnRef {
            schema: "public".into(),
            relation: "people".into(),
            column: column.into(),
        },
        tag: tag.map(|tag| tag.parse::<Tag>().expect("a tag")),
        other_tags: [].into(),
        filled_from: [].into(),
        definition: None,
        pseudonym_length: None,
        keys: Default::default(),
        confidence_percent: 100,
        reason: String::new(),
        source: ClassificationSource::Override,
    }
}

fn names(known: &[ColumnClassification]) -> Vec<(&str, bool)> {
    known.iter().map(|c| (c.column.column.as_str(), c.tag.is_some())).collect()
}

#[test]
fn an_override_follows_its_column_across_renames() {
    let mut meant = OverrideBindings::default();
    let known = [column_override("note", None), column_override("ssn", Some("pii.national_id"))];
    let before = catalog(20_000, &[(1, "note"), (2, "ssn")]);
    assert_eq!(names(&meant.follow_renames(&known, &before)), [("note", false), ("ssn", true)]);

    let swapped = catalog(20_000, &[(1, "old_note"), (2, "note")]);
    let found = meant.follow_renames(&known, &swapped);
    // Nothing is called `ssn` any more, and the name keeps its tag.
    assert_eq!(names(&found), [("old_note", false), ("ssn", true)]);

    assert_eq!(names(&meant.follow_renames(&known, &before)), [("note", false), ("ssn", true)]);
    // Dropped, and added again under the same name.
    let again = catalog(20_000, &[(3, "note"), (2, "ssn")]);
    assert_eq!(names(&meant.follow_renames(&known, &again)), [("ssn", true)]);
    let held = [
        column_override("note", Some("pii.email")),
        column_override("ssn", Some("pii.national_id")),
    ];
    assert_eq!(names(&meant.follow_renames(&held, &again)), [("note", true), ("ssn", true)]);
    assert_eq!(names(&meant.follow_renames(&known, &again)), [("note", false), ("ssn", true)]);
    // Made anew, by a load or a restored dump.
    let anew = catalog(30_000, &[(1, "ssn"), (2, "note")]);
    assert_eq!(names(&meant.follow_renames(&known, &anew)), [("note", false), ("ssn", true)]);
    let swapped = catalog(30_000, &[(1, "note"), (2, "ssn")]);
    assert_eq!(
        names(&meant.follow_renames(&known, &swapped)),
        [("ssn", false), ("ssn", true), ("note", true)]
    );
}
