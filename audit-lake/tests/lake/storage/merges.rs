//! Tests of file merges, failed commits and full disks. None of them may block ingest or leave
//! files behind.

use std::path::{Path, PathBuf};
use std::time::Duration;

use peak_alloc::PeakAlloc;
use writ_audit::DecisionKind;
use writ_audit_lake::storage::Lake;
use writ_audit_lake::verify;
use writ_audit_lake::verify::Finding;
use writ_lake_store::delta::table::RecordsTable;

use crate::support::files::{Files, append, count, parquet_files, query};
use crate::support::source::{Source, intent, outcome};

/// A generous timeout for a merge.
const IN_TIME: Duration = Duration::from_secs(60);

/// Waits until the lake has fewer than `most` files.
async fn wait_for_fewer_files(lake: &Lake, most: u64) {
    let merged = async {
        while lake.status().files >= most {
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
    };
    tokio::time::timeout(IN_TIME, merged).await.unwrap_or_else(|_| panic!("{:?}", lake.status()));
}

fn verify_lake(files: &Files) -> verify::VerifyReport {
    verify::verify(&files.lake(), &files.public_key()).expect("verified")
}

#[tokio::test]
async fn small_files_are_merged_and_every_proof_still_holds() {
    let files = Files::new();
    let mut edge = Source::new("edge-1");
    let lake = files.open().await;
    for _ in 0..40 {
        append(&lake, "edge-1", edge.statements(1)).await.expect("appended");
    }
    wait_for_fewer_files(&lake, 16).await;
    assert_eq!(count(&lake).await, "80");
    let sql = "SELECT count(*), min(lake_index), max(lake_index), count(DISTINCT seq) FROM records";
    assert_eq!(query(&lake, sql).await, ["80|0|79|80"]);
    lake.close().await.expect("closed");
    let report = verify_lake(&files);
    assert!(report.is_intact(), "{report}");
    assert_eq!((report.records, report.sealed, report.leftovers.len()), (80, 80, 0));
    // What was merged is removed at the latest with the next start.
    let lake = files.open().await;
    assert_eq!(count(&lake).await, "80");
    assert_eq!(parquet_files(&files.lake()).len() as u64, lake.status().files);
    lake.close().await.expect("closed");
    // The negative control: a merged file is protected like any other.
    let path = &parquet_files(&files.lake())[0];
    let mut bytes = std::fs::read(path).expect("file");
    bytes[200] ^= 1;
    std::fs::write(path, bytes).expect("written");
    assert!(!verify_lake(&files).is_intact());
}

#[tokio::test]
async fn failed_merge_does_not_stop_ingest_or_leave_files_behind() {
    let files = Files::new();
    let mut edge = Source::new("edge-1");
    let lake = files.open().await;
    for _ in 0..3 {
        append(&lake, "edge-1", edge.statements(1)).await.expect("appended");
    }
    std::fs::remove_file(&parquet_files(&files.lake())[1]).expect("removed");
    for _ in 0..40 {
        append(&lake, "edge-1", edge.statements(1)).await.expect("appended all the same");
    }
    // The first sixteen stay as they are, and those after them are merged.
    wait_for_fewer_files(&lake, 16 + 16).await;
    assert_eq!(lake.status().failed_commits, 0);
    lake.close().await.expect("closed");
    let report = verify_lake(&files);
    assert!(matches!(report.findings[..], [Finding::FileMissing { first: 2, .. }]), "{report}");
    assert_eq!(report.leftovers, Vec::<String>::new());
}

/// Runs `work` while `file` is replaced by a FIFO without a writer, so that opening it blocks.
async fn with_blocked_file(file: &Path, work: impl Future<Output = ()>) {
    let aside = file.with_extension("aside");
    let pipe = file.with_extension("pipe");
    std::fs::rename(file, &aside).expect("set aside");
    rustix::fs::mkfifoat(rustix::fs::CWD, file, rustix::fs::Mode::RWXU).expect("a pipe");
    let done = tokio::time::timeout(IN_TIME, work).await;
    std::fs::rename(file, &pipe).and_then(|()| std::fs::rename(aside, file)).expect("put back");
    drop(std::fs::OpenOptions::new().read(true).write(true).open(&pipe).expect("opened"));
    std::fs::remove_file(pipe).expect("removed");
    done.expect("nobody who ships waits for that file");
}

#[tokio::test(flavor = "multi_thread")]
async fn stalled_merge_does_not_block_commits() {
    let files = Files::new();
    let mut edge = Source::new("edge-1");
    let lake = files.open().await;
    append(&lake, "edge-1", edge.statements(1)).await.expect("appended");
    with_blocked_file(&parquet_files(&files.lake())[0], async {
        for _ in 0..40 {
            append(&lake, "edge-1", edge.statements(1)).await.expect("appended all the same");
        }
        assert_eq!(lake.status().files, 41, "the control: the merge has not ended");
    })
    .await;
    lake.close().await.expect("closed");
    assert!(verify_lake(&files).is_intact());
}

#[tokio::test(flavor = "multi_thread")]
async fn recovery_from_a_failed_commit_does_not_reread_old_commits() {
    let files = Files::new();
    let mut edge = Source::new("edge-1");
    let lake = files.open().await;
    let early = next_commit_path(&files);
    for _ in 0..3 {
        append(&lake, "edge-1", edge.statements(1)).await.expect("appended");
    }
    let framed = edge.statements(1);
    with_blocked_file(&early, async {
        with_unwritable_log(&files, append(&lake, "edge-1", framed.clone()))
            .await
            .expect_err("not committed");
        assert_eq!(append(&lake, "edge-1", framed).await, Ok(8));
    })
    .await;
    lake.close().await.expect("closed");
}

/// Runs `work` while no commit can be written, because the log's directory has another name.
async fn with_unwritable_log<T>(files: &Files, work: impl Future<Output = T>) -> T {
    let log = files.lake().join("records/_delta_log");
    let moved = files.lake().join("moved");
    std::fs::rename(&log, &moved).expect("moved");
    let outcome = work.await;
    std::fs::rename(&moved, &log).expect("moved back");
    outcome
}

/// Returns the path of the next commit.
fn next_commit_path(files: &Files) -> PathBuf {
    let log = files.lake().join("records/_delta_log");
    let version = crate::support::files::list_files(&log, "json").len();
    log.join(format!("{version:020}.json"))
}

#[tokio::test]
async fn failed_commit_rejects_its_batch_and_a_retry_succeeds() {
    let files = Files::new();
    let mut edge = Source::new("edge-1");
    let lake = files.open().await;
    append(&lake, "edge-1", edge.statements(1)).await.expect("appended");
    let framed = edge.statements(1);
    // Its file cannot be written, as on a full disk.
    with_unwritable_log(&files, append(&lake, "edge-1", framed.clone()))
        .await
        .expect_err("not committed");
    assert_eq!((count(&lake).await, lake.status().failed_commits), ("2".to_owned(), 1));
    assert_eq!(parquet_files(&files.lake()).len(), 1, "nothing is left of it");
    assert_eq!(append(&lake, "edge-1", framed).await, Ok(4));

    // Somebody else writes the table.
    let foreign = next_commit_path(&files);
    std::fs::write(&foreign, "{}").expect("written");
    let framed = edge.statements(1);
    for _ in 0..2 {
        let refused = append(&lake, "edge-1", framed.clone()).await.expect_err("not ours");
        let name = foreign.file_name().expect("a name").to_string_lossy().into_owned();
        assert!(refused.to_string().contains(&name), "{refused}");
    }
    assert_eq!(std::fs::read(&foreign).expect("still there"), b"{}");
    std::fs::remove_file(&foreign).expect("removed");
    assert_eq!(append(&lake, "edge-1", framed).await, Ok(6));
    lake.close().await.expect("closed");
    let report = verify_lake(&files);
    assert!(report.is_intact(), "{report}");
    assert_eq!((report.records, report.leftovers.len()), (6, 0));
}

#[tokio::test]
async fn leftover_file_is_removed_only_if_its_records_are_committed() {
    let files = Files::new();
    let mut edge = Source::new("edge-1");
    let lake = files.open().await;
    append(&lake, "edge-1", edge.statements(1)).await.expect("appended");
    lake.close().await.expect("closed");
    let left = |first: u64| {
        let name = format!("records-{first:020}-2-01AN4Z07BY79KA1307SR9X4MV3.parquet");
        files.lake().join("records").join(name)
    };
    let merged = left(0);
    let unseen = left(2);
    for path in [&merged, &unseen] {
        std::fs::write(path, "half of it").expect("written");
    }
    files.open().await.close().await.expect("closed");
    assert_eq!((merged.exists(), unseen.exists()), (false, true));
    assert_eq!(RecordsTable::open(&files.lake()).await.expect("opened").files.len(), 1);
}

/// Counts allocated bytes. Unlike the process size, this does not depend on the machine's load.
#[global_allocator]
static HELD: PeakAlloc = PeakAlloc;

#[tokio::test(flavor = "multi_thread")]
async fn slow_megabyte_statements_are_ingested_and_merged_in_bounded_memory() {
    const MIB: usize = 1024 * 1024;
    let files = Files::new();
    let mut edge = Source::new("edge-1");
    let lake = files.open().await;
    HELD.reset_peak_usage();
    let before = HELD.current_usage();
    for round in 0..40 {
        let statement = |n: usize| {
            let text =
                format!("SELECT {}", char::from(b'a' + (n % 20) as u8).to_string().repeat(MIB));
            intent(&format!("st-{round}-{n}"), &text, DecisionKind::Allow)
        };
        let framed = edge.records((0..8).map(statement));
        append(&lake, "edge-1", framed).await.expect("appended");
    }
    wait_for_fewer_files(&lake, 12).await;
    assert_eq!(
        query(&lake, "SELECT count(*) FROM records WHERE length(statement_text) > 1000000").await,
        ["320"]
    );
    let grown = (HELD.peak_usage() - before) / MIB;
    // The same sixteen files at once took more than a gigabyte.
    assert!(grown < 400, "{grown} MiB");
    lake.close().await.expect("closed");
    assert!(verify_lake(&files).is_intact());
}

#[tokio::test(flavor = "multi_thread")]
async fn long_texts_stay_off_the_build_side_of_the_outcome_join() {
    let files = Files::new();
    let mut edge = Source::new("edge-1");
    let lake = files.open().await;
    append(&lake, "edge-1", edge.statements(2)).await.expect("appended");
    let text = "x".repeat(1024 * 1024);
    let long = |id| [intent(id, &text, DecisionKind::Allow), outcome(id, None)];
    let framed = edge.records(["st-a", "st-b", "st-c"].into_iter().flat_map(long));
    append(&lake, "edge-1", framed).await.expect("appended");
    let session = lake.engine().unrestricted_session().await.expect("a session");
    let plan = session
        .sql("EXPLAIN SELECT statement_text, ended_at FROM statements")
        .await
        .expect("planned");
    let plan =
        crate::support::files::format_rows(&plan.collect().await.expect("explained")).join("");
    let (_, sides) = plan.split_once("HashJoinExec").expect("a join");
    let (gathered, _) = sides.split_once("PacedExec").expect("two sides");
    assert!(gathered.contains("= outcome") && !gathered.contains("= intent"), "{plan}");
    lake.close().await.expect("closed");
}
