//! Tests of a table's findings after each kind of sampling outcome.

use std::sync::Arc;

use super::*;

fn table(oid: u32, name: &str, columns: &[(&str, char)]) -> Relation {
    let column = |(at, (name, category)): (usize, &(&str, char))| Column {
        number: i16::try_from(at + 1).expect("few"),
        name: (*name).to_owned(),
        type_name: "any".to_owned(),
        type_category: *category,
        not_null: false,
        generated: false,
    };
    Relation {
        oid,
        schema: "public".to_owned(),
        name: name.to_owned(),
        kind: RelationKind::Table,
        owner: "dana".to_owned(),
        columns: columns.iter().enumerate().map(column).collect(),
        definition: None,
        parents: vec![],
        has_triggers: false,
        row_security: false,
        row_estimate: 0.0,
    }
}

fn examined(relation: &Relation, seen: SampleOutcome, tag: Option<&str>) -> TableFindings {
    let finding = |column| ColumnClassification {
        tag: tag.filter(|_| column == &relation.columns[0]).map(|t| t.parse().expect("a tag")),
        confidence_percent: 90,
        ..unseen(relation, column, false)
    };
    TableFindings {
        schema: relation.schema.clone(),
        name: relation.name.clone(),
        columns: relation.columns.clone(),
        seen,
        look: SampleSchedule::new(TableRowStats::default(), 200),
        findings: relation.columns.iter().map(finding).collect(),
    }
}

fn said(findings: &DatabaseFindings, relations: Vec<Relation>) -> (Vec<String>, bool) {
    let (found, whole) = findings.of(&Catalog::new(150_000, relations, vec![]));
    let line = |f: &ColumnClassification| {
        format!("{} {}", f.column, f.tag.as_ref().map_or("-", |tag| tag.as_str()))
    };
    (found.iter().map(line).collect(), whole)
}

#[test]
fn what_nobody_has_looked_at_is_not_known_by_its_name() {
    let people = table(20_000, "people", &[("ssn", 'S'), ("note", 'S')]);
    let old = table(20_001, "old", &[("t", 'S')]);
    let mut findings = DatabaseFindings::default();
    let first = Catalog::new(150_000, vec![people.clone(), old.clone()], vec![]);
    assert_eq!(findings.due(&first).len(), 2);
    findings.add(20_000, examined(&people, SampleOutcome::Rows, Some("pii.national_id")));
    // Tables that existed at startup keep their previously reported classifications.
    let lines = ["public.people.ssn pii.national_id", "public.people.note -"];
    assert_eq!(said(&findings, vec![people, old]), (lines.map(str::to_owned).into(), false));

    let swapped = table(20_000, "people", &[("note", 'S'), ("ssn", 'S'), ("n", 'N')]);
    let fresh = table(20_002, "old", &[("t", 'S'), ("n", 'N')]);
    let lines = [
        "public.people.note pii.national_id",
        "public.people.ssn -",
        "public.people.n unclassified",
        "public.old.t unclassified",
        "public.old.n -",
    ];
    assert_eq!(said(&findings, vec![swapped, fresh]), (lines.map(str::to_owned).into(), false));
}

#[test]
fn a_partition_keeps_what_its_table_holds() {
    let columns = [("ref", 'S')];
    let kind = RelationKind::PartitionedTable;
    let all = Relation { kind, ..table(20_000, "kyc", &columns) };
    let part = Relation { parents: vec![20_000], ..table(20_001, "kyc_2", &columns) };
    let alone = table(20_001, "kyc_2", &columns);
    let mut findings = DatabaseFindings::default();
    findings.add(20_000, examined(&all, SampleOutcome::Rows, Some("pii.national_id")));
    findings.add(20_001, examined(&part, SampleOutcome::Rows, None));
    let line = |what: &str| format!("public.kyc_2.ref {what}");
    assert_eq!(said(&findings, vec![alone.clone()]).0, [line("-")], "control: by its own rows");
    findings.due(&Catalog::new(150_000, vec![all, part], vec![]));
    assert_eq!(said(&findings, vec![alone.clone()]).0, [line("pii.national_id")], "detached");
    findings.add(20_001, examined(&alone, SampleOutcome::Rows, None));
    assert_eq!(said(&findings, vec![alone]).0, [line("pii.national_id")], "looked at again");
}

#[test]
fn a_look_at_a_locked_table_takes_nothing_back() {
    let people = table(20_000, "people", &[("ssn", 'S')]);
    let look = |seen, tag| examined(&people, seen, tag);
    let known = look(SampleOutcome::Rows, Some("pii.national_id"));
    let after = look(SampleOutcome::Busy, Some(UNCLASSIFIED)).after(&known);
    assert_eq!((after.seen, after.findings), (SampleOutcome::Rows, known.findings));
    // Where it was locked from the start, the first sample counts.
    let after =
        look(SampleOutcome::Rows, None).after(&look(SampleOutcome::Busy, Some(UNCLASSIFIED)));
    assert!(after.findings[0].tag.is_none());
    let after =
        look(SampleOutcome::Rows, None).after(&look(SampleOutcome::Rows, Some(UNCLASSIFIED)));
    assert!(after.findings[0].tag.is_some(), "control");
}

#[tokio::test]
async fn a_table_that_is_locked_is_closed() {
    let payroll = table(20_000, "payroll", &[("id", 'N'), ("pay", 'N'), ("born", 'D')]);
    let harmless: ColumnClassifierFn = Arc::new(|tables| {
        let all = tables.iter().flat_map(|table| &table.columns);
        let column = |name: &str| ColumnRef {
            schema: "public".to_owned(),
            relation: "payroll".to_owned(),
            column: name.to_owned(),
        };
        all.map(|found| ColumnClassification {
            column: column(&found.name),
            tag: None,
            confidence_percent: 90,
            reason: String::new(),
            source: ClassificationSource::Detected,
        })
        .collect()
    });
    for (seen, closed) in [
        (SampleOutcome::Locked, 3),
        (SampleOutcome::Busy, 2),
        (SampleOutcome::Refused, 2),
        (SampleOutcome::Hidden, 2),
        (SampleOutcome::Rows, 0),
    ] {
        let found = examine(&payroll, seen, &[], TableRowStats::default(), &harmless).await;
        let found = found.expect("classified").findings;
        assert_eq!(found.iter().filter(|f| is_unclassified(f)).count(), closed, "{seen:?}");
    }
}

#[test]
fn a_table_that_was_empty_is_masked_once_its_rows_are_hidden() {
    let people = table(20_000, "people", &[("contact", 'S')]);
    let hidden = || examined(&people, SampleOutcome::Hidden, Some(UNCLASSIFIED));
    let after = hidden().after(&examined(&people, SampleOutcome::Empty, None));
    assert!(is_unclassified(&after.findings[0]));
    let after = hidden().after(&examined(&people, SampleOutcome::Rows, None));
    assert!(after.findings[0].tag.is_none(), "control: its values were seen earlier");
}

#[test]
fn no_rows_prove_nothing_under_row_security_or_on_a_standby() {
    let plain = table(20_000, "people", &[("contact", 'S')]);
    assert_eq!(without_rows(&plain, false), SampleOutcome::Empty, "control");
    assert_eq!(without_rows(&plain, true), SampleOutcome::Hidden);
    assert_eq!(
        without_rows(&Relation { row_security: true, ..plain }, false),
        SampleOutcome::Hidden
    );
}

#[test]
fn a_large_database_is_sampled_in_the_order_of_need_and_in_bounded_rounds() {
    let empty = |oid| table(oid, &format!("t{oid}"), &[("t", 'S')]);
    let mut tables: Vec<Relation> = (20_000..21_000).map(empty).collect();
    tables[7].row_estimate = 50.0;
    let mut findings = DatabaseFindings::default();
    let catalog = Catalog::new(150_000, tables.clone(), vec![]);
    assert_eq!(findings.due(&catalog)[0].oid, 20_007, "the table with rows");
    tables.push(empty(30_000));
    let catalog = Catalog::new(150_000, tables.clone(), vec![]);
    assert_eq!(findings.due(&catalog)[0].oid, 30_000, "a new table, which a session may wait for");

    let mut sampled = BTreeSet::new();
    tables.iter().for_each(|t| findings.add(t.oid, examined(t, SampleOutcome::Empty, None)));
    for _ in 0..tables.len().div_ceil(EMPTY_AGAIN_MAX) {
        findings.note_empty();
        let due = findings.due(&catalog);
        assert_eq!(due.len(), EMPTY_AGAIN_MAX);
        for table in due {
            findings.add(table.oid, examined(table, SampleOutcome::Empty, None));
            sampled.insert(table.oid);
        }
    }
    assert_eq!(sampled.len(), tables.len(), "every table has its turn");
}
