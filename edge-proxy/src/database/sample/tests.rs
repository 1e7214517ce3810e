//! Tests of a table's findings after each kind of sampling outcome.

use std::sync::Arc;

use super::*;
use crate::engines::postgres::database::sample::empty_sample_outcome;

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

fn table_findings(relation: &Relation, outcome: SampleOutcome, tag: Option<&str>) -> TableFindings {
    let finding = |column| ColumnClassification {
        tag: match tag {
            Some(tag) if column == &relation.columns[0] => Some(tag.parse().expect("a tag")),
            _ => None,
        },
        confidence_percent: 90,
        ..classify_unsampled_column(relation, column, false)
    };
    TableFindings {
        schema: relation.schema.clone(),
        name: relation.name.clone(),
        columns: relation.columns.clone(),
        outcome,
        schedule: SampleSchedule::new(TableRowStats::default(), 200),
        findings: relation.columns.iter().map(finding).collect(),
        was_read: true,
        uniform_columns: BTreeSet::new(),
        values: ValueDigests::default(),
        moved_from: BTreeMap::new(),
    }
}

fn summarize(findings: &DatabaseFindings, relations: Vec<Relation>) -> (Vec<String>, bool) {
    let (found, whole) = findings.findings_for_catalog(&Catalog::new(150_000, relations, vec![]));
    let line = |f: &ColumnClassification| {
        format!("{} {}", f.column, f.tag.as_ref().map_or("-", |tag| tag.as_str()))
    };
    (found.iter().map(line).collect(), whole)
}

#[test]
fn unsampled_columns_do_not_inherit_findings_by_name() {
    let people = table(20_000, "people", &[("ssn", 'S'), ("note", 'S')]);
    let old = table(20_001, "old", &[("t", 'S')]);
    let mut findings = DatabaseFindings::default();
    let first = Catalog::new(150_000, vec![people.clone(), old.clone()], vec![]);
    assert_eq!(findings.tables_due_for_sampling(&first).len(), 2);
    findings.record_sample(
        20_000,
        table_findings(&people, SampleOutcome::Rows, Some("pii.national_id")),
    );
    // Tables that existed at startup keep their previously reported classifications.
    let lines = ["public.people.ssn pii.national_id", "public.people.note -"];
    assert_eq!(summarize(&findings, vec![people, old]), (lines.map(str::to_owned).into(), false));

    let swapped = table(20_000, "people", &[("note", 'S'), ("ssn", 'S'), ("n", 'N')]);
    let fresh = table(20_002, "old", &[("t", 'S'), ("n", 'N')]);
    let lines = [
        "public.people.note pii.national_id",
        "public.people.ssn -",
        "public.people.n unclassified",
        "public.old.t unclassified",
        "public.old.n -",
    ];
    assert_eq!(
        summarize(&findings, vec![swapped, fresh]),
        (lines.map(str::to_owned).into(), false)
    );
}

#[test]
fn partition_inherits_its_parents_tags_and_keeps_them_when_detached() {
    let columns = [("ref", 'S')];
    let kind = RelationKind::PartitionedTable;
    let all = Relation { kind, ..table(20_000, "kyc", &columns) };
    let part = Relation { parents: vec![20_000], ..table(20_001, "kyc_2", &columns) };
    let alone = table(20_001, "kyc_2", &columns);
    let mut findings = DatabaseFindings::default();
    findings
        .record_sample(20_000, table_findings(&all, SampleOutcome::Rows, Some("pii.national_id")));
    findings.record_sample(20_001, table_findings(&part, SampleOutcome::Rows, None));
    let line = |what: &str| format!("public.kyc_2.ref {what}");
    assert_eq!(
        summarize(&findings, vec![alone.clone()]).0,
        [line("-")],
        "control: by its own rows"
    );
    findings.tables_due_for_sampling(&Catalog::new(150_000, vec![all, part], vec![]));
    assert_eq!(summarize(&findings, vec![alone.clone()]).0, [line("pii.national_id")], "detached");
    findings.record_sample(20_001, table_findings(&alone, SampleOutcome::Rows, None));
    assert_eq!(summarize(&findings, vec![alone]).0, [line("pii.national_id")], "looked at again");
}

#[test]
fn inconclusive_sample_keeps_earlier_findings() {
    let people = table(20_000, "people", &[("ssn", 'S')]);
    let look = |seen, tag| table_findings(&people, seen, tag);
    let known = look(SampleOutcome::Rows, Some("pii.national_id"));
    let after = look(SampleOutcome::Busy, Some(UNCLASSIFIED)).merge_earlier_findings(&known);
    assert_eq!((after.outcome, after.findings), (SampleOutcome::Rows, known.findings));
    // Where it was locked from the start, the first sample counts.
    let after = look(SampleOutcome::Rows, None)
        .merge_earlier_findings(&look(SampleOutcome::Busy, Some(UNCLASSIFIED)));
    assert!(after.findings[0].tag.is_none());
    let after = look(SampleOutcome::Rows, None)
        .merge_earlier_findings(&look(SampleOutcome::Rows, Some(UNCLASSIFIED)));
    assert!(after.findings[0].tag.is_some(), "control");
}

#[tokio::test]
async fn columns_of_an_unreadable_table_are_tagged_unclassified() {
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
            other_tags: [].into(),
            filled_from: [].into(),
            definition: None,
            pseudonym_length: None,
            keys: Default::default(),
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
        let found = classify_sample(&payroll, seen, &[], TableRowStats::default(), &harmless).await;
        let found = found.expect("classified").findings;
        assert_eq!(found.iter().filter(|f| is_unclassified(f)).count(), closed, "{seen:?}");
    }
}

#[test]
fn a_table_that_was_empty_is_masked_once_its_rows_are_hidden() {
    let people = table(20_000, "people", &[("contact", 'S')]);
    let hidden = || table_findings(&people, SampleOutcome::Hidden, Some(UNCLASSIFIED));
    let after =
        hidden().merge_earlier_findings(&table_findings(&people, SampleOutcome::Empty, None));
    assert!(is_unclassified(&after.findings[0]));
    let after =
        hidden().merge_earlier_findings(&table_findings(&people, SampleOutcome::Rows, None));
    assert!(after.findings[0].tag.is_none(), "control: its values were seen earlier");
}

#[test]
fn empty_sample_is_inconclusive_under_row_security_or_on_a_standby() {
    let plain = table(20_000, "people", &[("contact", 'S')]);
    assert_eq!(empty_sample_outcome(&plain, false), SampleOutcome::Empty, "control");
    assert_eq!(empty_sample_outcome(&plain, true), SampleOutcome::Hidden);
    assert_eq!(
        empty_sample_outcome(&Relation { row_security: true, ..plain }, false),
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
    assert_eq!(findings.tables_due_for_sampling(&catalog)[0].oid, 20_007, "the table with rows");
    tables.push(empty(30_000));
    let catalog = Catalog::new(150_000, tables.clone(), vec![]);
    assert_eq!(
        findings.tables_due_for_sampling(&catalog)[0].oid,
        30_000,
        "a new table, which a session may wait for"
    );

    let mut sampled = BTreeSet::new();
    tables
        .iter()
        .for_each(|t| findings.record_sample(t.oid, table_findings(t, SampleOutcome::Empty, None)));
    for _ in 0..tables.len().div_ceil(EMPTY_TABLES_PER_ROUND_MAX) {
        findings.schedule_empty_table_resampling();
        let due = findings.tables_due_for_sampling(&catalog);
        assert_eq!(due.len(), EMPTY_TABLES_PER_ROUND_MAX);
        for table in due {
            findings.record_sample(table.oid, table_findings(table, SampleOutcome::Empty, None));
            sampled.insert(table.oid);
        }
    }
    assert_eq!(sampled.len(), tables.len(), "every table has its turn");
}
