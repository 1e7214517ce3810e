//! Tests of a second lake on one bucket: it follows without writing, and a promotion loses no record and forks no history (L1, L3).

use std::sync::Arc;

use object_store::ObjectStoreExt;
use writ_audit_lake::storage::{Lake, StorageConfig};
use writ_audit_lake::verify::verify;
use writ_audit_lake::{LakeError, StoreError};
use writ_lake_store::bucket::copy_from_bucket;
use writ_lake_store::checkpoints::keys;

use crate::storage::bucket::{Place, SEALS_LAST, another_machine, wait_until_sealed};
use crate::storage::erasure;
use crate::storage::retention::{Clocks, open_with_config, wait_until};
use crate::support::faulty_bucket::Fault;
use crate::support::files::{Files, QUICK, append, clock, count};
use crate::support::source::Source;

/// A machine with a named lake.
struct Site<'a> {
    name: &'static str,
    files: Files,
    place: &'a Place,
}

impl<'a> Site<'a> {
    fn east(place: &'a Place) -> Self {
        Self { name: "east", files: Files::new(), place }
    }

    /// Returns a second machine with this one's key.
    fn west(&self) -> Self {
        Self { name: "west", files: another_machine(&self.files), place: self.place }
    }

    fn config(&self) -> StorageConfig {
        StorageConfig {
            name: self.name.into(),
            bucket: Some(Arc::new(self.place.bucket())),
            ..self.files.config(QUICK)
        }
    }

    async fn open(&self) -> Lake {
        Lake::open(&self.config(), clock()).await.expect("opened")
    }

    async fn assert_standby_of(&self, writer: &str) {
        let refused = Lake::open(&self.config(), clock()).await.expect_err("a standby");
        assert!(
            matches!(&refused, LakeError::Store(StoreError::NotTheWriter(name)) if name == writer),
            "{refused}"
        );
    }

    fn key(&self) -> Arc<writ_audit::SigningKey> {
        Arc::new(keys::load(&self.files.key_path(), &writ_node::KeyFiles::PLAIN).expect("a key"))
    }

    fn follow(&self) -> Result<u64, StoreError> {
        copy_from_bucket(&Arc::new(self.place.bucket()), &self.files.lake(), &self.key())
    }

    fn promote(&self) {
        self.place.bucket().promote(self.name, &self.key()).expect("promoted");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn former_writer_acknowledges_nothing_after_a_promotion_and_returns_as_a_standby() {
    let place = Place::default();
    let mut edge = Source::new("edge-1");
    let east = Site::east(&place);
    let old = Lake::open(&StorageConfig { intervals: SEALS_LAST, ..east.config() }, clock())
        .await
        .expect("opened");
    let west = east.west();
    west.assert_standby_of("east").await;
    assert_eq!(
        append(&old, "edge-1", edge.statements(1)).await,
        Ok(2),
        "the control: a standby disturbs nothing"
    );
    west.promote();
    // The new writer has committed nothing, so only the promotion itself can stop this.
    let late = edge.statements(1);
    append(&old, "edge-1", late.clone()).await.expect_err("fenced");
    assert!(
        matches!(old.wait_superseded().await, StoreError::NotTheWriter(name) if name == "west")
    );
    old.abort().await;
    east.assert_standby_of("west").await;
    let refused = erasure::erase(&east.config(), erasure::lee_filter())
        .await
        .expect_err("only the writer erases");
    assert!(refused.contains("standby"), "{refused}");

    let new = west.open().await;
    assert_eq!(append(&new, "edge-1", [late, edge.statements(1)].concat()).await, Ok(6));
    new.close().await.expect("closed");
    east.promote();
    let again = east.open().await;
    assert_eq!(append(&again, "edge-1", edge.statements(1)).await, Ok(8));
    again.close().await.expect("closed");
    place.assert_sealed(&east.files, 8);
}

#[tokio::test(flavor = "multi_thread")]
async fn promotion_without_the_lakes_signature_does_not_stop_the_writer() {
    let place = Place::default();
    let mut edge = Source::new("edge-1");
    let east = Site::east(&place);
    let lake = east.open().await;
    let forged = r#"{"number":2,"lake":"west"}"#;
    place.0.put(&"writers/00000000000000000002.json".into(), forged.into()).await.expect("written");
    assert_eq!(append(&lake, "edge-1", edge.statements(1)).await, Ok(2));
    let refused = Lake::open(&east.west().config(), clock()).await.expect_err("forged").to_string();
    assert!(refused.contains("not signed"), "{refused}");
}

#[tokio::test(flavor = "multi_thread")]
async fn slow_standby_catches_up_after_the_log_was_pruned_unless_it_has_another_history() {
    let place = Place::default();
    let mut edge = Source::new("edge-1");
    let east = Site::east(&place);
    let lake = east.open().await;
    append(&lake, "edge-1", edge.statements(1)).await.expect("appended");
    wait_until_sealed(&lake).await;
    let west = east.west();
    let forked = east.west();
    assert_eq!((west.follow().ok(), forked.follow().ok()), (Some(2), Some(2)));
    let alone = forked.files.open().await;
    append(&alone, "edge-2", Source::new("edge-2").statements(1)).await.expect("appended");
    alone.close().await.expect("closed");
    for _ in 0..520 {
        append(&lake, "edge-1", edge.statements(1)).await.expect("appended");
    }
    lake.close().await.expect("closed");
    assert!(
        place.object_names("records/_delta_log/00000000000000000001").await.is_empty(),
        "pruned"
    );

    place.0.set_fault(Some(("", Fault::Refused)));
    assert_eq!(
        (west.follow().ok(), *place.0.faults.lock()),
        (Some(1_042), 0),
        "a standby writes nothing"
    );
    assert!(forked.follow().is_err_and(|it| it.to_string().contains("no commit in common")));
    let report = verify(&west.files.lake(), &east.files.public_key()).expect("verified");
    assert!(report.is_intact() && report.sealed == 1_042, "{report}");
    place.0.set_fault(None);
    west.promote();
    let lake = west.open().await;
    assert_eq!(count(&lake).await, "1042");
    lake.close().await.expect("closed");
    place.assert_sealed(&east.files, 1_042);
}

#[tokio::test(flavor = "multi_thread")]
async fn erasure_reaches_the_derived_tables_of_the_bucket_and_of_a_standby() {
    let place = Place::default();
    let mut edge = Source::new("edge-1");
    let east = Site::east(&place);
    let lake = east.open().await;
    append(&lake, "edge-1", erasure::statements(&mut edge, "lee-1")).await.expect("appended");
    wait_until("published", async || !place.object_names("derived/versions").await.is_empty())
        .await;
    lake.close().await.expect("closed");
    let west = east.west();
    let old_files = place.object_names("derived/open/").await;
    west.follow().expect("copied");
    assert_eq!(
        erasure::files_with_secret(&west.files.lake()),
        2,
        "the control: in the records and in the open statements"
    );
    erasure::erase(&east.config(), erasure::lee_filter()).await.expect("erased");
    assert!(place.object_names("derived/open/").await.iter().all(|it| !old_files.contains(it)));
    west.follow().expect("copied");
    assert_eq!(erasure::files_with_secret(&west.files.lake()), 0);
    place.assert_sealed(&east.files, 5);
}

#[tokio::test(flavor = "multi_thread")]
async fn legal_holds_that_the_other_lake_places_or_lifts_apply_after_a_promotion() {
    let place = Place::default();
    let east = Site::east(&place);
    east.open().await.close().await.expect("closed");
    let west = east.west();
    let mut own_records = Source::new("lake:west");
    for hold in [Some("case 17"), None] {
        west.promote();
        let lake = open_with_config(west.config(), &Clocks::default(), hold).await;
        let rule = writ_audit::RecordBody::Retention(lake.retention().to_recorded_rule());
        append(&lake, "lake:west", own_records.records([rule])).await.expect("appended");
        lake.close().await.expect("closed");
        east.promote();
        let lake = east.open().await;
        assert_eq!(lake.retention().legal_hold.as_deref(), hold);
        lake.close().await.expect("closed");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn slow_emptied_bucket_stops_the_writer_and_is_taken_again_only_by_promotion() {
    let place = Place::default();
    let mut edge = Source::new("edge-1");
    let east = Site::east(&place);
    let lake = east.open().await;
    let west = east.west();
    append(&lake, "edge-1", edge.statements(1)).await.expect("appended");
    wait_until_sealed(&lake).await;
    west.assert_standby_of("east").await;
    west.follow().expect("copied");
    append(&lake, "edge-1", edge.statements(1)).await.expect("appended");
    wait_until_sealed(&lake).await;
    let empty_the_bucket = async || {
        for name in place.object_names("").await {
            place.0.delete(&name).await.expect("deleted");
        }
    };
    empty_the_bucket().await;
    assert!(lake.wait_superseded().await.to_string().contains("emptied"));
    lake.abort().await;
    west.assert_standby_of("no lake").await;
    east.assert_standby_of("no lake").await;
    east.promote();
    east.open().await.close().await.expect("closed");
    place.assert_sealed(&east.files, 4);

    empty_the_bucket().await;
    west.promote();
    assert_eq!(count(&west.open().await).await, "2", "the control: its copy is older");
}
