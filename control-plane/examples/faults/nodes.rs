//! Starts and controls the node processes.

use std::io::Write;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};

use rustix::process::{Pid, Signal, WaitId, WaitIdOptions, kill_process, waitid};
use writ_control_plane::app::{ControlPlaneConfig, ControlPlanePorts, start};
use writ_control_plane::raft::Durability;

use crate::Result;
use crate::relay::SimulatedNetwork;

/// One node of the control plane.
pub(crate) struct NodeProcess {
    pub(crate) id: u64,
    pub(crate) dir: PathBuf,
    pub(crate) port: u16,
    process: Option<Child>,
    /// The node's own small disk, for the `FullDisk` fault.
    disk: Option<SmallDisk>,
}

/// The size of a `SmallDisk`, in bytes.
const SMALL_DISK_BYTES: u64 = 192 * 1024 * 1024;

/// A small tmpfs. Mounting it requires root.
struct SmallDisk(PathBuf);

impl SmallDisk {
    fn new(at: PathBuf) -> Result<Self> {
        std::fs::create_dir_all(&at)?;
        let size = format!("size={SMALL_DISK_BYTES}");
        let mount = ["-t", "tmpfs", "-o", &size, "tmpfs"];
        match Command::new("mount").args(mount).arg(&at).status()?.success() {
            true => Ok(Self(at)),
            false => Err("a small disk cannot be mounted: FullDisk needs an administrator".into()),
        }
    }

    fn filler_path(&self) -> PathBuf {
        self.0.join("ballast")
    }

    fn fill(&self) -> Result<()> {
        let mut ballast =
            std::fs::File::options().create(true).append(true).open(self.filler_path())?;
        // First in large pieces, then to the last byte.
        for piece in [1024 * 1024, 4096, 1] {
            while ballast.write_all(&vec![1; piece]).is_ok() {}
        }
        Ok(())
    }
}

impl Drop for SmallDisk {
    fn drop(&mut self) {
        let _ = Command::new("umount").arg("--lazy").arg(&self.0).status();
    }
}

impl NodeProcess {
    pub(crate) async fn new(
        id: u64,
        root: &Path,
        links: &SimulatedNetwork,
        with_small_disk: bool,
    ) -> Result<Self> {
        let disk = root.join(format!("disk-{id}"));
        let disk = with_small_disk.then(|| SmallDisk::new(disk)).transpose()?;
        let root = disk.as_ref().map_or(root, |disk| &disk.0);
        let port = std::net::TcpListener::bind("127.0.0.1:0")?.local_addr()?.port();
        let outside = format!("{}:{port}", loopback_host(id)).parse()?;
        links.start_relay(id, outside, ([127, 0, 0, 1], port).into()).await?;
        Ok(Self { id, dir: root.join(id.to_string()), port, process: None, disk })
    }

    /// Fills the node's disk, including the space that RocksDB has preallocated for its log.
    pub(crate) fn fill_disk(&self) -> Result<()> {
        let disk = self.disk.as_ref().ok_or("it has no disk of its own")?;
        disk.fill()?;
        self.pause()?;
        for entry in std::fs::read_dir(self.dir.join("raft"))? {
            let path = entry?.path();
            if path.extension().is_some_and(|extension| extension == "log") {
                let log = std::fs::File::options().write(true).open(path)?;
                log.set_len(log.metadata()?.len())?;
            }
        }
        disk.fill()?;
        self.resume()
    }

    /// Returns true if the node's process has exited.
    pub(crate) fn has_exited(&mut self) -> Result<bool> {
        Ok(self.process.as_mut().ok_or("it does not run")?.try_wait()?.is_some())
    }

    /// Frees the space that `fill_disk` used.
    pub(crate) fn free_disk(&self) -> Result<()> {
        let disk = self.disk.as_ref().ok_or("it has no disk of its own")?;
        Ok(std::fs::remove_file(disk.filler_path())?)
    }

    /// Returns the URL that clients connect to.
    pub(crate) fn url(&self) -> String {
        format!("https://localhost:{}", self.port)
    }

    /// Returns the address that other nodes connect to.
    pub(crate) fn address(&self) -> String {
        format!("{}:{}", loopback_host(self.id), self.port)
    }

    pub(crate) fn start(&mut self, links: &SimulatedNetwork, durability: Durability) -> Result<()> {
        let log = self.dir.with_extension("log");
        let log = std::fs::File::options().create(true).append(true).open(log)?;
        let process = Command::new(std::env::current_exe()?)
            .args(["node", &self.id.to_string(), &self.port.to_string()])
            .arg(if durability == Durability::Lost { "lost" } else { "synced" })
            .arg(&self.dir)
            .stdin(Stdio::piped())
            .stdout(Stdio::null())
            .stderr(log)
            .spawn()?;
        links.register_process(self.id, process.id());
        self.process = Some(process);
        Ok(())
    }

    /// Pauses the process with SIGSTOP, and waits until all its threads have stopped.
    pub(crate) fn pause(&self) -> Result<()> {
        let process = self.pid()?;
        kill_process(process, Signal::STOP)?;
        waitid(
            WaitId::Pid(process),
            WaitIdOptions::STOPPED | WaitIdOptions::EXITED | WaitIdOptions::NOWAIT,
        )?;
        Ok(())
    }

    pub(crate) fn resume(&self) -> Result<()> {
        Ok(kill_process(self.pid()?, Signal::CONT)?)
    }

    fn pid(&self) -> Result<Pid> {
        Ok(Pid::from_child(self.process.as_ref().ok_or("it does not run")?))
    }

    pub(crate) fn kill(&mut self) -> Result<()> {
        if let Some(mut process) = self.process.take() {
            process.kill()?;
            process.wait()?;
        }
        Ok(())
    }
}

impl Drop for NodeProcess {
    fn drop(&mut self) {
        let _ = self.kill();
    }
}

/// Returns the node's own loopback address, on which its relay listens.
fn loopback_host(id: u64) -> String {
    format!("127.0.1.{id}")
}

/// Runs a node. This is the entry point of the child process.
pub(crate) async fn serve(id: u64, port: u16, durability: Durability, dir: PathBuf) -> Result<()> {
    // stderr goes to a file next to the node's directory, for debugging.
    let filter = std::env::var("WRIT_LOG").unwrap_or_else(|_| "warn".to_owned());
    tracing_subscriber::fmt()
        .with_env_filter(filter)
        .with_ansi(false)
        .with_writer(std::io::stderr)
        .init();
    // Exit when the parent closes stdin.
    std::thread::spawn(|| {
        std::io::stdin().lines().for_each(drop);
        std::process::exit(0);
    });
    let own = ControlPlaneConfig::loopback(dir, port);
    let host_names = std::iter::once(loopback_host(id)).chain(own.host_names).collect();
    let ports = ControlPlanePorts { durability, ..ControlPlanePorts::production() };
    start(ControlPlaneConfig { host_names, ..own }, ports).await?.wait().await;
    Ok(())
}
