//! Tests that records take priority over queries when the disk fills up.

use std::process::Command;

use crate::service::{batch, ship};
use crate::sql::cancellation::{as_erin, filled_service, sqlstate};
use crate::storage::retention::wait_until;
use crate::support::source::Source;

/// The environment variable that is set when temporary files are on their own file system.
const OWN_DISK_VARIABLE: &str = "WRIT_TEST_OWN_DISK";
const MIB: u64 = 1024 * 1024;

/// Runs a test with a tmpfs at `$TMPDIR`. The unmount matters if the namespace shares its mounts.
const WITH_TMPFS: &str = r#"mount -t tmpfs -o size=2g tmpfs "$TMPDIR" && "$0" --exact --nocapture "$1"; umount "$TMPDIR""#;

/// Returns the options of `unshare` that allow mounting. Linux refuses a user namespace in a chroot,
/// where root can still have a mount namespace.
fn namespace_options() -> [&'static str; 3] {
    let unprivileged = ["--user", "--map-root-user", "--mount"];
    let probe = Command::new("unshare").args(unprivileged).arg("true").output();
    if probe.expect("unshare runs").status.success() {
        unprivileged
    } else {
        ["--mount", "--propagation", "unchanged"]
    }
}

/// Reruns `test` in a mount namespace in which temporary files are on their own tmpfs.
fn rerun_on_tmpfs(test: &str) {
    let disk = tempfile::tempdir().expect("a directory");
    let ran = Command::new("unshare")
        .args(namespace_options())
        .args(["sh", "-c", WITH_TMPFS])
        .arg(std::env::current_exe().expect("this program"))
        .arg(test)
        .env("TMPDIR", disk.path())
        .env(OWN_DISK_VARIABLE, "1")
        .output()
        .expect("unshare runs");
    assert!(String::from_utf8_lossy(&ran.stdout).contains("ok. 1 passed"), "{ran:?}");
}

fn used_bytes() -> u64 {
    let disk = rustix::fs::statvfs(std::env::temp_dir()).expect("a disk");
    (disk.f_blocks - disk.f_bfree) * disk.f_frsize
}

fn fill_disk_leaving(bytes: u64) {
    let size = format!("remount,size={}", used_bytes() + bytes);
    let mounted =
        Command::new("mount").args(["-o", &size, "tmpfs"]).arg(std::env::temp_dir()).status();
    assert!(mounted.expect("mount runs").success());
}

#[tokio::test(flavor = "multi_thread")]
async fn slow_spills_give_way_to_records() {
    if std::env::var_os(OWN_DISK_VARIABLE).is_none() {
        return rerun_on_tmpfs("sql::disk::slow_spills_give_way_to_records");
    }
    let service = filled_service().await;
    let first = as_erin(&service).await;
    let second = as_erin(&service).await;
    let sort = "BEGIN; DECLARE c CURSOR FOR \
        SELECT md5(n::text) || repeat('x', 1000) FROM generate_series(1, 200000) n ORDER BY 1; MOVE 1 IN c";
    first.batch_execute(sort).await.expect("the control: there is room");
    assert!(used_bytes() > 100 * MIB);

    fill_disk_leaving(900 * MIB);
    let refused = second.batch_execute(sort).await.expect_err("it would fit, but not the reserve");
    assert_eq!(sqlstate(&refused), Some("53100"), "{refused:?}");
    first.batch_execute("MOVE 10000 IN c").await.expect("what was spilled stays");

    fill_disk_leaving(10 * MIB);
    wait_until("the spills are gone", async || used_bytes() < 50 * MIB).await;
    let lost = first.batch_execute("MOVE ALL IN c").await.expect_err("it gave way");
    assert_eq!(sqlstate(&lost), Some("53100"), "{lost:?}");
    let shipped = vec![batch("edge-2", &Source::new("edge-2").statements(1))];
    assert_eq!(ship(&mut service.edge("edge-2").await, shipped).await.0, [2]);
    second
        .batch_execute("ROLLBACK; SELECT * FROM statements ORDER BY time")
        .await
        .expect("it fits into memory");
}
