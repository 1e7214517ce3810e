//! Tests of the derived tables in a bucket. `tests/lake/test_other_engines.py` reads them with other engines.

use std::sync::Arc;
use std::time::Duration;

use object_store::{ObjectStore, ObjectStoreExt, PutOptions};
use writ_audit_lake::storage::{Lake, StorageConfig};

use crate::storage::bucket::{Place, another_machine};
use crate::storage::retention::{Clocks, DAY_US, open_with_config, wait_until};
use crate::support::faulty_bucket::Fault;
use crate::support::files::{Files, QUICK, append, list_files, query};
use crate::support::source::Source;

async fn open(place: &Place, files: &Files, clocks: &Clocks) -> Lake {
    let bucket = Some(Arc::new(place.bucket()));
    let derive_delay = Some(Duration::from_millis(1));
    open_with_config(
        StorageConfig {
            bucket,
            derive_delay,
            replaced_file_ttl: Duration::ZERO,
            ..files.config(QUICK)
        },
        clocks,
        None,
    )
    .await
}

/// Waits until the last table has the Delta version `version`.
async fn wait_for_version(place: &Place, version: u64) {
    let name = format!("disclosures/_delta_log/{version:020}.checkpoint");
    wait_until(&name, async || !place.object_names(&name).await.is_empty()).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn slow_interrupted_publication_is_completed() {
    for (part, fault) in [
        ("derived/access/access-", Fault::Refused),
        ("derived/versions", Fault::AnswerLost),
        ("sessions/_delta_log", Fault::Late),
    ] {
        let place = Place::default();
        let files = Files::new();
        let clocks = Clocks::default();
        let lake = open(&place, &files, &clocks).await;
        place.0.set_fault(Some((part, fault)));
        append(&lake, "edge-1", Source::new("edge-1").statements(3)).await.expect("appended");
        wait_until("the fault", async || *place.0.faults.lock() > 0).await;
        lake.close().await.expect("closed");
        place.0.set_fault(None);
        place.assert_sealed(&files, 6);
        let lake = open(&place, &files, &clocks).await;
        wait_for_version(&place, 0).await;
        lake.close().await.expect("closed");
        assert_eq!(
            place.object_names("_delta_log/00000000000000000000.json").await.len(),
            6,
            "{part}: the records and five tables"
        );
        place.assert_sealed(&files, 6);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn slow_altered_or_added_objects_are_reported_and_a_new_machine_does_not_use_them() {
    let place = Place::default();
    let files = Files::new();
    let clocks = Clocks::default();
    let lake = open(&place, &files, &clocks).await;
    append(&lake, "edge-1", Source::new("edge-1").statements(3)).await.expect("appended");
    wait_for_version(&place, 0).await;
    lake.close().await.expect("closed");
    let names = place.object_names("derived/statements/").await;
    assert_eq!(names.len(), 4, "a file, a commit, a checkpoint and its pointer");
    for name in names.iter().chain(&place.object_names("derived/versions").await) {
        let object = place.0.get(name).await.expect("there");
        let signed = PutOptions::from(object.attributes.clone());
        let bytes = object.bytes().await.expect("read");
        place.0.put_opts(name, bytes.slice(1..).into(), signed.clone()).await.expect("altered");
        let report = place.verify_copy(&files);
        assert!(
            report.to_string().contains(name.filename().expect("a name")) && !report.is_intact(),
            "{name}: {report}"
        );
        place.0.put_opts(name, bytes.into(), signed).await.expect("restored");
    }
    for added in
        ["derived/access/_delta_log/00000000000000000001.json", "derived/access/more.parquet"]
    {
        place.0.put(&added.into(), "{}".into()).await.expect("added");
        assert!(!place.verify_copy(&files).is_intact(), "{added}");
        place.0.delete(&added.into()).await.expect("removed");
    }
    place.assert_sealed(&files, 6);

    for is_altered in [false, true] {
        if is_altered {
            place
                .0
                .put(&place.object_names("statements/statements-").await[0], "".into())
                .await
                .expect("altered");
        }
        let other = another_machine(&files);
        let config = StorageConfig {
            bucket: Some(Arc::new(place.bucket())),
            derives_tables: false,
            ..other.config(QUICK)
        };
        let lake = open_with_config(config, &clocks, None).await;
        assert_eq!(query(&lake, "SELECT count(*) FROM statements").await, ["3"]);
        assert_eq!(list_files(&other.lake().join("derived"), "json").is_empty(), is_altered);
        lake.close().await.expect("closed");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn slow_retention_deletes_derived_files_from_the_bucket_and_old_versions_are_pruned() {
    let place = Place::default();
    let files = Files::new();
    let clocks = Clocks::default();
    let mut edge = Source::new("edge-1");
    let lake = open(&place, &files, &clocks).await;
    let mut first = Vec::new();
    for version in 0..12 {
        append(&lake, "edge-1", edge.statements(1)).await.expect("appended");
        clocks.go_to_day(10 * (version + 1));
        edge.offset_us = 10 * (version + 1) * DAY_US;
        wait_for_version(&place, version.unsigned_abs()).await;
        if version == 0 {
            first = place.object_names("statements/statements-").await;
        }
    }
    wait_until("pruned", async || place.object_names("derived/versions").await.len() == 10).await;
    assert_eq!(place.object_names("statements/_delta_log").await.len(), 21);
    place.0.head(&first[0]).await.expect("the control: it has not expired");
    clocks.go_to_day(425);
    edge.offset_us = 425 * DAY_US;
    append(&lake, "edge-1", edge.statements(1)).await.expect("appended");
    wait_until("deleted", async || place.0.head(&first[0]).await.is_err()).await;
    lake.close().await.expect("closed");
    let report = place.verify_copy(&files);
    assert!(report.is_intact() && report.removed > 0, "{report}");
}
