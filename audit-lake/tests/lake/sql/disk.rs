//! Tests that records take priority over queries when the disk fills up.

use std::process::Command;

use crate::service::{batch, ship};
use crate::sql::cancellation::{code, erin, filled};
use crate::storage::retention::until;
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
fn on_its_own_disk(test: &str) {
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

fn leave_free(bytes: u64) {
    let size = format!("remount,size={}", used_bytes() + bytes);
    let mounted =
        Command::new("mount").args(["-o", &size, "tmpfs"]).arg(std::env::temp_dir()).status();
    assert!(mounted.expect("mount runs").success());
}

#[tokio::test(flavor = "multi_thread")]
async fn spills_give_way_to_records() {
    if std::env::var_os(OWN_DISK_VARIABLE).is_none() {
        return on_its_own_disk("sql::disk::spills_give_way_to_records");
    }
    let service = filled().await;
    let (first, second) = (erin(&service).await, erin(&service).await);
    let sort = "BEGIN; DECLARE c CURSOR FOR \
        SELECT md5(n::text) || repeat('x', 1000) FROM generate_series(1, 200000) n ORDER BY 1; MOVE 1 IN c";
    first.batch_execute(sort).await.expect("the control: there is room");
    assert!(used_bytes() > 100 * MIB);

    leave_free(900 * MIB);
    let refused = second.batch_execute(sort).await.expect_err("it would fit, but not the reserve");
    assert_eq!(code(&refused), Some("53100"), "{refused:?}");
    first.batch_execute("MOVE 10000 IN c").await.expect("what was spilled stays");

    leave_free(10 * MIB);
    until("the spills are gone", async || used_bytes() < 50 * MIB).await;
    let lost = first.batch_execute("MOVE ALL IN c").await.expect_err("it gave way");
    assert_eq!(code(&lost), Some("53100"), "{lost:?}");
    let shipped = vec![batch("edge-2", &Source::new("edge-2").statements(1))];
    assert_eq!(ship(&mut service.edge("edge-2").await, shipped).await.0, [2]);
    second
        .batch_execute("ROLLBACK; SELECT * FROM statements ORDER BY time")
        .await
        .expect("it fits into memory");
}
