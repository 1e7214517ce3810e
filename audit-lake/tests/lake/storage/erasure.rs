//! Tests of erasure. A signed order removes every copy of the SQL text and keeps all proofs valid.
//! Text removed without an order is detected.

use std::path::Path;

use parquet::arrow::arrow_reader::ParquetRecordBatchReaderBuilder;
use writ_audit::erasure::ErasureFilter;
use writ_audit::{ChainedRecord, DecisionKind, RecordBody, RetentionRule};
use writ_audit_lake::eraser::{Eraser, ErasureCounts};
use writ_audit_lake::storage::StorageConfig;
use writ_audit_lake::verify::{Finding, verify};
use writ_model::Timestamp;

use crate::storage::retention::{Clocks, DAY_US, open, verify_lake, wait_until};
use crate::support::files::{
    Files, NOW, QUICK, append, format_rows, list_files, parquet_files, query,
};
use crate::support::source::{Source, intent, outcome};

pub const SECRET: &str = "hunter2";

pub fn lee_filter() -> ErasureFilter {
    ErasureFilter { principal: "user:lee".parse().ok(), ..ErasureFilter::default() }
}

/// Returns an unfinished statement for Lee that contains the secret, between two statements of
/// other users.
pub fn statements(edge: &mut Source, id: &str) -> Vec<ChainedRecord> {
    let mut lees = intent(id, &format!("SELECT '{SECRET}'"), DecisionKind::Allow);
    let RecordBody::Intent(intent) = &mut lees else { unreachable!() };
    intent.session.on_behalf_of = vec!["user:lee".parse().expect("an id")];
    [edge.statements(1), edge.records([lees]), edge.statements(1)].concat()
}

pub async fn erase(config: &StorageConfig, of: ErasureFilter) -> Result<ErasureCounts, String> {
    let eraser = Eraser::open_and_find_records(config, of, NOW, &|_, _| ())
        .await
        .map_err(|e| e.to_string())?;
    let tally = eraser.counts();
    let erased = tokio::task::block_in_place(|| eraser.erase("ticket 7", &|_, _| ()));
    erased.map(|()| tally).map_err(|error| error.to_string())
}

/// Returns the number of the lake's files that contain the secret, including unreferenced files.
pub fn files_with_secret(lake: &Path) -> usize {
    let has = |path: &&std::path::PathBuf| {
        let reader =
            ParquetRecordBatchReaderBuilder::try_new(std::fs::File::open(path).expect("open"));
        let batches: Result<Vec<_>, _> = reader.expect("Parquet").build().expect("read").collect();
        let text = format_rows(&batches.expect("rows")).concat();
        text.contains(SECRET) || text.contains(&hex::encode(SECRET))
    };
    [parquet_files(lake), list_files(&lake.join("derived"), "parquet")]
        .concat()
        .iter()
        .filter(has)
        .count()
}

/// Returns a stopped lake with three derived parts and some newer records. Lee's statements are in
/// all but the first part.
async fn lake_with_secrets(clocks: &Clocks) -> (Files, Source) {
    let files = Files::new();
    let mut edge = Source::new("edge-1");
    let lake = open(&files, clocks, None).await;
    for part in 0..3 {
        let framed = match part {
            0 => edge.records([intent("long", "SELECT pg_sleep(9)", DecisionKind::Allow)]),
            _ => statements(&mut edge, &format!("lee-{part}")),
        };
        append(&lake, "edge-1", framed).await.expect("appended");
        clocks.go_to_day(10 * (part + 1));
        edge.offset_us = 10 * (part + 1) * DAY_US;
        wait_until("derived", async || lake.status().underived_records == 0).await;
    }
    let framed = [edge.records([outcome("lee-1", None)]), statements(&mut edge, "lee-3")].concat();
    append(&lake, "edge-1", framed).await.expect("appended");
    lake.close().await.expect("closed");
    (files, edge)
}

#[tokio::test(flavor = "multi_thread")]
async fn slow_erasure_removes_the_text_from_all_files_and_the_lake_still_verifies() {
    let clocks = Clocks::default();
    let (files, mut edge) = lake_with_secrets(&clocks).await;
    let before = verify_lake(&files);
    let parts = list_files(&files.lake().join("derived"), "parquet");
    assert!(
        files_with_secret(&files.lake()) > 3,
        "the control: in records and in what was derived"
    );
    let tally = erase(&files.config(QUICK), lee_filter()).await;
    assert_eq!(tally, Ok(ErasureCounts { erasable: 3, ..ErasureCounts::default() }));
    assert_eq!(files_with_secret(&files.lake()), 0);
    assert!(parts.iter().any(|file| file.exists()), "what came before is not derived again");
    let after = verify_lake(&files);
    assert!(after.is_intact(), "{after}");
    assert_eq!((after.records, after.sealed), (before.records, before.sealed));
    let order = "texts and values of user:lee, for: ticket 7";
    assert_eq!(after.erased, [order]);
    assert_eq!(
        erase(&files.config(QUICK), lee_filter()).await,
        Ok(ErasureCounts::default()),
        "once more"
    );

    let lake = open(&files, &clocks, None).await;
    assert_eq!(query(&lake, "SELECT records, rule FROM erasures").await, [format!("3|{order}")]);
    // Enough commits for merges and for a snapshot, which has to know of the order.
    for _ in 0..520 {
        append(&lake, "edge-1", edge.statements(1)).await.expect("appended");
    }
    append(&lake, "edge-1", statements(&mut edge, "lee-4")).await.expect("appended");
    clocks.go_to_day(50);
    wait_until("derived", async || lake.status().underived_records == 0).await;
    let sql = "SELECT statement_id, statement_text, bind_values, \"rows\" FROM statements WHERE statement_id LIKE 'l%' ORDER BY 1";
    let expected = [
        "lee-1|(redacted)|(2 redacted)|3",
        "lee-2|(redacted)|(2 redacted)|",
        "lee-3|(redacted)|(2 redacted)|",
        "lee-4|SELECT 'hunter2'|[\"42\",null]|",
        "long|SELECT pg_sleep(9)|[\"42\",null]|",
    ];
    assert_eq!(query(&lake, sql).await, expected);
    lake.close().await.expect("closed");
    assert!(!files.lake().join(format!("records/_delta_log/{:020}.json", 5)).exists());
    let later = verify_lake(&files);
    assert!(later.is_intact() && later.erased == [order], "{later}");
}

#[tokio::test(flavor = "multi_thread")]
async fn slow_edited_erasure_order_fails_verification() {
    let (files, _) = lake_with_secrets(&Clocks::default()).await;
    let one = ErasureFilter { statement: "lee-2".parse().ok(), ..lee_filter() };
    assert_eq!(erase(&files.config(QUICK), one).await.expect("erased").erasable, 1);
    assert!(verify_lake(&files).is_intact() && files_with_secret(&files.lake()) > 0, "the control");
    let commit =
        list_files(&files.lake().join("records/_delta_log"), "json").pop().expect("the last");
    let text = std::fs::read_to_string(&commit).expect("read");
    for (old, new) in
        [("\"lee-2\"", "null"), ("ticket 7", "ticket 8"), ("writ.erasure_order", "writ.other")]
    {
        assert!(text.contains(old), "{old}");
        std::fs::write(&commit, text.replace(old, new)).expect("written");
        let report = verify(&files.lake(), &files.public_key()).expect("verified");
        let is_named = |finding: &Finding| match finding {
            Finding::Record { reason, .. } => {
                reason.contains("were removed without an erasure order")
            }
            finding => matches!(finding, Finding::CommitDamaged { .. }),
        };
        assert!(
            report.findings.iter().any(is_named) && report.erased.is_empty(),
            "{new}: {report}"
        );
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn slow_erasure_is_refused_until_the_legal_hold_is_recorded_as_lifted() {
    let (files, _) = lake_with_secrets(&Clocks::default()).await;
    let mut own = Source::new("lake:one");
    let mut after_a_start = async |hold: Option<&str>| {
        let lake = files.open().await;
        let rule = RetentionRule { days: None, legal_hold: hold.map(Into::into) };
        append(&lake, "lake:one", own.records([RecordBody::Retention(rule)]))
            .await
            .expect("appended");
        lake.close().await.expect("closed");
        erase(&files.config(QUICK), lee_filter()).await
    };
    let error = after_a_start(Some("case 2")).await.expect_err("held");
    assert!(error.contains("legal_hold_lifted = \"case 2\""), "{error}");
    assert_eq!(after_a_start(None).await.expect("the control").erasable, 3);
}

#[tokio::test(flavor = "multi_thread")]
async fn slow_erasure_refuses_a_legal_hold_a_running_lake_or_an_altered_file() {
    let (files, _) = lake_with_secrets(&Clocks::default()).await;
    let refused = async |config: &StorageConfig, why: &str| {
        let error = erase(config, lee_filter()).await.expect_err(why);
        assert!(error.contains(why), "{error}");
    };
    let mut held = files.config(QUICK);
    held.retention.legal_hold = Some("case 17".into());
    refused(&held, "legal hold (case 17)").await;
    refused(&Files::new().config(QUICK), "holds no lake").await;
    let lake = files.open().await;
    refused(&files.config(QUICK), "in use by another lake process").await;
    lake.close().await.expect("closed");
    for none in [
        ErasureFilter { before: Some(Timestamp(1)), ..lee_filter() },
        ErasureFilter { environment: "test".parse().ok(), ..lee_filter() },
    ] {
        assert_eq!(erase(&files.config(QUICK), none).await, Ok(ErasureCounts::default()));
    }
    // The name of the program that wrote it: all rows can still be read.
    let file = parquet_files(&files.lake()).swap_remove(2);
    let whole = std::fs::read(&file).expect("read");
    let at = whole.windows(10).position(|bytes| bytes == b"parquet-rs").expect("its writer");
    std::fs::write(&file, [&whole[..at], b"P", &whole[at + 1..]].concat()).expect("written");
    refused(&files.config(QUICK), "was altered").await;
    std::fs::write(&file, whole).expect("written");
    assert!(verify_lake(&files).is_intact(), "also in the middle of it");
    let rest = erase(&files.config(QUICK), lee_filter()).await;
    assert_eq!(rest, Ok(ErasureCounts { erasable: 2, approvals: 0 }));
    assert!(verify_lake(&files).is_intact());
}

#[tokio::test(flavor = "multi_thread")]
async fn slow_erasure_removes_text_that_remains_only_in_derived_tables() {
    let clocks = Clocks::default();
    let (files, mut edge) = lake_with_secrets(&clocks).await;
    let lake = open(&files, &clocks, None).await;
    clocks.go_to_day(40);
    wait_until("derived", async || lake.status().underived_records == 0).await;
    clocks.go_to_day(460);
    edge.offset_us = 460 * DAY_US;
    append(&lake, "edge-1", edge.statements(1)).await.expect("appended");
    wait_until("gone", async || {
        query(&lake, "SELECT min(lake_index) FROM records").await == ["17"]
    })
    .await;
    let left = format!("SELECT count(*) FROM statements WHERE statement_text LIKE '%{SECRET}%'");
    wait_until("they still run", async || query(&lake, &left).await == ["2"]).await;
    lake.close().await.expect("closed");
    assert_eq!(erase(&files.config(QUICK), lee_filter()).await.expect("erased").erasable, 2);
    assert_eq!(files_with_secret(&files.lake()), 0);
    assert!(verify_lake(&files).is_intact(), "{}", verify_lake(&files));
}
