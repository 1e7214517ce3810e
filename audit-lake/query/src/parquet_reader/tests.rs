//! Checks that the scan returns the same results as DataFusion over the same rows in memory.

use arrow::array::RecordBatch;
use arrow::util::pretty::pretty_format_batches;
use datafusion::datasource::MemTable;
use datafusion::prelude::SessionContext;
use parquet::arrow::ArrowWriter;
use parquet::file::properties::WriterProperties;
use tempfile::TempDir;
use writ_lake_store::delta::table::{DIRECTORY, DataFile};
use writ_lake_store::lake_view::LakeSnapshot;
use writ_lake_store::records::columns;
use writ_lake_store::records::row::RecordRow;

use super::*;
use crate::provider::{LakeTableProvider, RowSubset, register_object_stores};

const FILES: i64 = 3;
const FILE_ROWS: i64 = 500;

/// Returns a row. Some columns have long runs, some change with each row, and some are NULL in runs
/// or occasionally.
fn row(n: i64) -> RecordRow {
    let any = n.wrapping_mul(0x5851_f42d_4c95_7f2d).rotate_left(17).rem_euclid(1_000);
    RecordRow {
        lake_index: n,
        at: 1_000 * n + any,
        source: format!("edge-{}", n / 333),
        kind: if any % 2 == 0 { "intent" } else { "outcome" },
        principal: (n % 400 > 130).then(|| format!("user:u{}", any % 23)),
        on_behalf_of: (any % 11 == 0).then(|| format!("user:u{},user:u1", any % 5)),
        environment: (any % 97 != 0).then(|| "prod".to_owned()),
        statement_text: Some(format!("SELECT {any} FROM t{n}")),
        reason: Some(if any % 3 == 0 { any.to_string() } else { "words".to_owned() }),
        rows: (any % 7 != 0).then_some(any),
        tls: (any % 5 != 0).then_some(any % 4 == 0),
        facts: (n >= FILE_ROWS).then(|| format!("f{}", any % 2)),
        ..RecordRow::default()
    }
}

/// Returns two sessions with the same rows: one in files with small row groups and pages, and one
/// in memory.
fn file_and_memory_sessions(at_once: usize) -> (TempDir, [SessionContext; 2]) {
    let lake = tempfile::tempdir().expect("a directory");
    std::fs::create_dir(lake.path().join(DIRECTORY)).expect("made");
    let rows: Vec<RecordRow> = (0..FILES * FILE_ROWS).map(row).collect();
    let file = |(number, rows): (u64, &[RecordRow])| {
        let path = format!("{number}.parquet");
        let count = rows.len() as u64;
        let batch = columns::to_batch(rows).expect("a batch");
        let small = WriterProperties::builder()
            .set_max_row_group_row_count(Some(170))
            .set_write_batch_size(20)
            .set_data_page_row_count_limit(40)
            .set_dictionary_page_size_limit(600);
        let mut writer = ArrowWriter::try_new(Vec::new(), batch.schema(), Some(small.build()))
            .expect("a writer");
        writer.write(&batch).expect("written");
        let bytes = writer.into_inner().expect("closed");
        std::fs::write(lake.path().join(DIRECTORY).join(&path), &bytes).expect("written");
        let size_bytes = bytes.len() as u64;
        let long_values = writ_lake_store::records::value_sizes::LongValueSizes::default();
        DataFile { first: number * count, count, path, size_bytes, record_bytes: 0, long_values }
    };
    let files = Arc::new((0..).zip(rows.chunks(FILE_ROWS as usize)).map(file).collect());
    let snapshot = Arc::new(LakeSnapshot { files, ..LakeSnapshot::default() });
    let config = base_session_config().with_batch_size(at_once).with_target_partitions(2);
    let [read, kept] = [(); 2].map(|()| SessionContext::new_with_config(config.clone()));
    register_object_stores(&read.runtime_env(), lake.path()).expect("known");
    let files = LakeTableProvider::from_snapshot(snapshot, RowSubset::Records, columns::schema());
    read.register_table("r", Arc::new(files)).expect("a table");
    let all = MemTable::try_new(
        columns::schema(),
        vec![vec![columns::to_batch(&rows).expect("a batch")]],
    );
    kept.register_table("r", Arc::new(all.expect("a table"))).expect("a table");
    (lake, [read, kept])
}

async fn run_query(session: &SessionContext, sql: &str) -> Result<(usize, String)> {
    let rows = session.sql(sql).await?.collect().await?;
    let rows: Vec<RecordBatch> = rows.into_iter().filter(|rows| rows.num_rows() > 0).collect();
    Ok((rows.iter().map(RecordBatch::num_rows).sum(), pretty_format_batches(&rows)?.to_string()))
}

/// Compares both sessions on each statement, and returns the number of statements that return rows.
async fn assert_same_results(statements: &[String]) -> usize {
    let mut with_rows = 0;
    for at_once in [7, 2_048] {
        let (_lake, [read, kept]) = file_and_memory_sessions(at_once);
        with_rows = 0;
        for sql in statements {
            let due = run_query(&kept, sql).await.expect(sql);
            assert_eq!(run_query(&read, sql).await.expect(sql), due, "{at_once} at once: {sql}");
            with_rows += usize::from(due.0 > 0);
        }
    }
    with_rows
}

const CONDITIONS: [&str; 16] = [
    "kind = 'intent'",
    "source = 'edge-2'",
    "principal IS NULL",
    "principal <> 'user:u3'",
    "principal ~ 'u1[0-9]$'",
    "coalesce(principal, 'nobody') = 'nobody'",
    "environment = 'prod'",
    "(environment IS DISTINCT FROM 'prod')",
    "array_has(string_to_array(on_behalf_of, ','), 'user:u2')",
    "statement_text LIKE '%7 FROM%'",
    "rows >= 0",
    "lake_index > 340 AND lake_index <= 1180",
    "NOT tls",
    "facts IS NULL",
    "facts = 'f1'",
    "principal > on_behalf_of",
];

#[tokio::test]
async fn slow_filters_on_parquet_select_the_same_rows_as_in_memory() {
    let mut filters: Vec<String> = CONDITIONS.map(str::to_owned).into();
    for (at, one) in CONDITIONS.iter().enumerate() {
        let [two, three] = [5, 9].map(|step| CONDITIONS[(at + step) % CONDITIONS.len()]);
        filters.extend([
            format!("{one} AND {two}"),
            format!("({one}) OR ({two})"),
            format!("({one} OR {three}) AND NOT ({two})"),
        ]);
    }
    let select = |filter| {
        format!("SELECT lake_index, principal, facts, rows FROM r WHERE {filter} ORDER BY 1")
    };
    assert!(
        assert_same_results(&filters.iter().map(select).collect::<Vec<_>>()).await > 55,
        "the control"
    );
}

#[tokio::test]
async fn slow_dynamic_filters_of_sorts_and_joins_do_not_change_results() {
    let few = "(SELECT * FROM r WHERE lake_index % 211 = 0)";
    let statements = [
        "SELECT count(*) FROM r".to_owned(),
        "SELECT min(lake_index), max(facts), max(lake_index + 1) FROM r".to_owned(),
        "SELECT count(*) FROM r WHERE facts IS NULL".to_owned(),
        "SELECT min(rows), max(rows), max(lake_index) FROM r WHERE tls".to_owned(),
        "SELECT lake_index, statement_text FROM r ORDER BY \"at\" DESC LIMIT 9".to_owned(),
        "SELECT rows, lake_index FROM r ORDER BY rows NULLS FIRST, lake_index DESC LIMIT 250".to_owned(),
        "SELECT rows, lake_index FROM r ORDER BY rows DESC NULLS LAST, lake_index LIMIT 5".to_owned(),
        "SELECT lake_index AS rows, rows AS n FROM r ORDER BY 1 DESC LIMIT 5".to_owned(),
        format!("SELECT count(*) FROM {few} a JOIN r b USING (rows)"),
        format!("SELECT count(*) FROM {few} a JOIN r b ON a.principal IS NOT DISTINCT FROM b.principal"),
        format!("SELECT count(*) FROM {few} a RIGHT JOIN r b USING (principal)"),
        format!("SELECT count(*) FROM r WHERE rows NOT IN (SELECT rows FROM {few} a WHERE rows > 0)"),
        format!("SELECT count(*) FROM {few} a WHERE lake_index + 5000 NOT IN (SELECT rows FROM r)"),
        format!("SELECT count(*) FROM r WHERE tls OR principal IN (SELECT principal FROM {few} a)"),
        "SELECT count(*) FROM r WHERE rows = (SELECT max(rows) FROM r)".to_owned(),
        "WITH RECURSIVE up AS (SELECT 0::bigint AS n UNION ALL SELECT lake_index + 100 FROM up JOIN r ON lake_index = n) \
         SELECT count(*) FROM up"
            .to_owned(),
    ];
    assert_eq!(assert_same_results(&statements).await, statements.len());
}

#[tokio::test]
async fn predicate_error_counts_only_for_rows_that_pass_the_other_filters() {
    let (_lake, [read, kept]) = file_and_memory_sessions(64);
    let count = |filter: &str| format!("SELECT count(*) FROM r WHERE {filter}");
    let guarded = count("CAST(reason AS bigint) + 1 > 0 AND reason <> 'words'");
    let due = run_query(&kept, &count("reason <> 'words'")).await.expect("counted");
    assert_eq!(run_query(&read, &guarded).await.expect("guarded"), due);
    let error = run_query(&read, &count("CAST(reason AS bigint) + 1 > 0 AND tls")).await;
    assert!(error.expect_err("the control").to_string().contains("'words'"));
}

#[tokio::test]
async fn volatile_predicate_is_evaluated_for_each_row() {
    let (_lake, [read, _]) = file_and_memory_sessions(2_048);
    let sql = "SELECT 1 FROM r WHERE length(environment) * random() < 2 GROUP BY lake_index / 50";
    assert_eq!(run_query(&read, sql).await.expect("drawn").0, (FILES * FILE_ROWS / 50) as usize);
}

#[tokio::test]
async fn row_groups_pruned_by_statistics_are_not_decoded() {
    let (lake, [read, kept]) = file_and_memory_sessions(64);
    let oldest = lake.path().join(DIRECTORY).join("0.parquet");
    let mut bytes = std::fs::read(&oldest).expect("read");
    // Corrupt the first pages, which follow the four-byte magic number.
    bytes[4..2_000].fill(0xff);
    std::fs::write(oldest, bytes).expect("written");
    run_query(&read, "SELECT * FROM r").await.expect_err("the control");
    for sql in [
        "SELECT count(*) FROM r",
        "SELECT * FROM r WHERE \"at\" > to_timestamp_micros(1400000) ORDER BY lake_index",
        "SELECT * FROM r WHERE source = 'edge-4' ORDER BY lake_index",
    ] {
        assert_eq!(
            run_query(&read, sql).await.expect(sql),
            run_query(&kept, sql).await.expect(sql)
        );
    }
}
