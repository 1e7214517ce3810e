//! Tests of which columns are sensitive.

use std::collections::BTreeSet;

use writ_decision::sensitivity::KnownColumns;
use writ_model::config::{ClassificationSource, ColumnClassification};
use writ_model::implicit_code::{ColumnDependency, ImplicitCode};
use writ_model::{Catalog, Column, ColumnRef, Relation, RelationKind};
use writ_postgres::decision::sensitive_columns;

fn table(name: &str, columns: &[(&str, char)]) -> Relation {
    Relation {
        oid: 20_000,
        schema: "public".into(),
        name: name.into(),
        kind: RelationKind::Table,
        owner: "app".into(),
        columns: columns
            .iter()
            .enumerate()
            .map(|(at, (name, category))| Column {
                number: i16::try_from(at + 1).expect("small"),
                name: (*name).into(),
                type_name: "text".into(),
                type_category: *category,
                not_null: false,
                generated: false,
            })
            .collect(),
        definition: None,
        parents: vec![],
        has_triggers: false,
        row_security: false,
        row_estimate: 0.0,
    }
}

fn classification(
    column: &str,
    tag: Option<&str>,
    source: ClassificationSource,
) -> ColumnClassification {
    ColumnClassification {
        column: ColumnRef {
            schema: "public".into(),
            relation: "people".into(),
            column: column.into(),
        },
        tag: tag.map(|t| t.parse().expect("tag")),
        other_tags: [].into(),
        filled_from: [].into(),
        definition: None,
        pseudonym_length: None,
        keys: Default::default(),
        confidence_percent: 90,
        reason: String::new(),
        source,
    }
}

fn tags(catalog: &Catalog, known: &KnownColumns, own: bool) -> Vec<(String, String)> {
    sensitive_columns(catalog, known, |_| own)
        .into_iter()
        .filter(|s| s.column.schema == "public")
        .map(|s| (s.column.column, s.tag.to_string()))
        .collect()
}

#[test]
fn new_columns_next_to_personal_data_are_masked() {
    let catalog = Catalog::new(
        150_000,
        vec![table("people", &[("id", 'N'), ("ssn", 'S'), ("fresh", 'N')])],
        vec![],
    );
    let found = [
        classification("id", None, ClassificationSource::Detected),
        classification("ssn", Some("pii.national_id"), ClassificationSource::Detected),
    ];
    let known = KnownColumns::new(&[], &found);
    let expected = vec![
        ("ssn".to_owned(), "pii.national_id".to_owned()),
        ("fresh".to_owned(), "unclassified".to_owned()),
    ];
    assert_eq!(tags(&catalog, &known, false), expected);
}

#[test]
fn a_harmless_override_takes_precedence_over_a_detected_tag() {
    let catalog = Catalog::new(150_000, vec![table("people", &[("ssn", 'S')])], vec![]);
    let found = [classification("ssn", Some("pii.national_id"), ClassificationSource::Detected)];
    let overrides = [classification("ssn", None, ClassificationSource::Override)];
    assert_eq!(tags(&catalog, &KnownColumns::new(&overrides, &found), false), vec![]);
}

#[test]
fn a_harmless_override_on_a_partitioned_table_covers_its_partitions() {
    let columns = [("id", 'N'), ("note", 'S')];
    let part =
        |oid, name: &str, parent| Relation { oid, parents: vec![parent], ..table(name, &columns) };
    let of = |kind| {
        let people = Relation { kind, ..table("people", &columns) };
        let parts = [part(2, "of_may", people.oid), part(3, "of_june", people.oid)];
        Catalog::new(150_000, [vec![people], parts.into()].concat(), vec![])
    };
    let at = |relation: &str, tag, source| {
        let found = classification("note", tag, source);
        let column = ColumnRef { relation: relation.into(), ..found.column };
        ColumnClassification { column, ..found }
    };
    let found = [
        at("people", Some("pii.name"), ClassificationSource::Detected),
        at("of_may", Some("pii.name"), ClassificationSource::Detected),
    ];
    let tagged = |overrides: &[ColumnClassification], kind| {
        let catalog = of(kind);
        let known = KnownColumns::new(overrides, &found).extend_overrides_to_partitions(&catalog);
        let tagged = sensitive_columns(&catalog, &known, |_| false).into_iter();
        let notes = tagged.filter(|s| s.column.column == "note");
        notes.map(|s| format!("{} {}", s.column.relation, s.tag)).collect::<Vec<_>>()
    };
    // Nobody has looked at June yet: it says nothing of its other columns.
    let unseen = "of_june unclassified";
    let harmless = [at("people", None, ClassificationSource::Override)];
    assert_eq!(tagged(&harmless, RelationKind::PartitionedTable), [unseen]);
    let inherited = tagged(&harmless, RelationKind::Table);
    assert_eq!(inherited, ["of_may pii.name", unseen], "control: rows of its own");
    let but_may = at("of_may", Some("pii.email"), ClassificationSource::Override);
    let both = [harmless[0].clone(), but_may];
    let expected = ["of_may pii.email", unseen];
    assert_eq!(tagged(&both, RelationKind::PartitionedTable), expected);
}

#[test]
fn a_copy_of_a_sensitive_column_has_its_tag() {
    let pair = |column, source_column| ColumnDependency {
        relation: 20_000,
        column,
        source: 20_000,
        source_column,
    };
    let columns = [("id", 'N'), ("ssn", 'S'), ("hash", 'N'), ("again", 'N'), ("double", 'N')];
    let behind = ImplicitCode {
        dependencies: vec![pair(3, 2), pair(4, 3), pair(5, 1), pair(0, 2)],
        ..ImplicitCode::default()
    };
    let catalog =
        Catalog::new(150_000, vec![table("people", &columns)], vec![]).with_implicit_code(behind);
    let mut found: Vec<_> = columns
        .iter()
        .map(|(c, _)| classification(c, None, ClassificationSource::Detected))
        .collect();
    found[1].tag = "pii.national_id".parse().ok();
    let tagged = |known: &KnownColumns| {
        let tagged = tags(&catalog, known, false).into_iter();
        tagged.map(|(column, tag)| format!("{column} {tag}")).collect::<BTreeSet<_>>()
    };
    let expected = ["again", "hash", "ssn"].map(|c| format!("{c} pii.national_id"));
    assert_eq!(tagged(&KnownColumns::new(&[], &found)), expected.into());
    // An override clears the tag of the column and of the columns derived from it.
    let overrides = [classification("hash", None, ClassificationSource::Override)];
    let expected = ["ssn pii.national_id".to_owned()];
    assert_eq!(tagged(&KnownColumns::new(&overrides, &found)), expected.into());
}

#[test]
fn text_columns_of_a_new_table_are_masked_unless_the_session_created_it() {
    let catalog = Catalog::new(150_000, vec![table("fresh", &[("id", 'N'), ("t", 'S')])], vec![]);
    let known = KnownColumns::default();
    let expected = vec![("t".to_owned(), "unclassified".to_owned())];
    assert_eq!(tags(&catalog, &known, false), expected);
    assert_eq!(tags(&catalog, &known, true), vec![]);
}

#[test]
fn text_columns_of_a_new_foreign_table_are_masked_even_for_its_creator() {
    let foreign = Relation { kind: RelationKind::ForeignTable, ..table("far", &[("t", 'S')]) };
    let catalog = Catalog::new(150_000, vec![foreign], vec![]);
    let expected = vec![("t".to_owned(), "unclassified".to_owned())];
    assert_eq!(tags(&catalog, &KnownColumns::default(), true), expected);
}
