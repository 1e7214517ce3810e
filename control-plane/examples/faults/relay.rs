//! The simulated network between nodes. Each node is reached through a TCP relay that can delay or
//! block traffic, because the test machine's kernel offers no fault injection.

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::tcp::{OwnedReadHalf, OwnedWriteHalf};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::{mpsc, watch};
use tokio::time::Instant;

use crate::Result;

/// The size of the read buffer, in bytes.
const CHUNK_BYTES: usize = 64 * 1024;

/// The maximum number of chunks in flight per direction of a connection.
const CHUNKS_ON_THE_WAY: usize = 256;

/// The blocked links, as pairs of sender and receiver.
type BlockedLinks = BTreeSet<(u64, u64)>;

/// The links between all nodes.
#[derive(Clone)]
pub(crate) struct SimulatedNetwork {
    blocked_links: watch::Sender<BlockedLinks>,
    /// The process id of each node, used to identify the source of a connection.
    processes: Arc<Mutex<Vec<(u64, u32)>>>,
    /// The one-way delay between nodes.
    delay: Duration,
}

impl SimulatedNetwork {
    pub(crate) fn new(delay: Duration) -> Self {
        Self {
            blocked_links: watch::Sender::new(BlockedLinks::new()),
            processes: Arc::default(),
            delay,
        }
    }

    pub(crate) fn set_cut_links(&self, cut: impl IntoIterator<Item = (u64, u64)>) {
        self.blocked_links.send_replace(cut.into_iter().collect());
    }

    pub(crate) fn register_process(&self, node: u64, process: u32) {
        let mut processes = self.processes.lock();
        processes.retain(|(known, _)| *known != node);
        processes.push((node, process));
    }

    /// Listens on `from`, where other nodes connect to `node`, and forwards to its real address
    /// `to`.
    pub(crate) async fn start_relay(
        &self,
        node: u64,
        from: SocketAddr,
        to: SocketAddr,
    ) -> Result<()> {
        let listener = TcpListener::bind(from).await?;
        let links = self.clone();

        tokio::spawn(async move {
            while let Ok((there, peer)) = listener.accept().await {
                let links = links.clone();
                tokio::spawn(async move {
                    let Ok(here) = TcpStream::connect(to).await else { return };
                    let known = links.clone();
                    let caller =
                        tokio::task::spawn_blocking(move || known.find_calling_node(peer, from))
                            .await;
                    // Drop a connection of unknown source, which could not be blocked. The node
                    // will retry.
                    let Ok(Some(caller)) = caller else { return };

                    let _ = (there.set_nodelay(true), here.set_nodelay(true));
                    let (from_caller, to_caller) = there.into_split();
                    let (from_node, to_node) = here.into_split();
                    // When one direction ends, close the other.
                    tokio::select! {
                        () = links.forward_with_delay((caller, node), from_caller, to_node) => {}
                        () = links.forward_with_delay((node, caller), from_node, to_caller) => {}
                    }
                });
            }
        });

        Ok(())
    }

    async fn forward_with_delay(
        &self,
        link: (u64, u64),
        mut from: OwnedReadHalf,
        mut to: OwnedWriteHalf,
    ) {
        let (on_the_way, mut arriving) = mpsc::channel(CHUNKS_ON_THE_WAY);
        let takes = self.delay;

        let send = async move {
            let mut chunk = vec![0; CHUNK_BYTES];
            while let Ok(read @ 1..) = from.read(&mut chunk).await {
                let arrival = (Instant::now() + takes, chunk[..read].to_vec());
                if on_the_way.send(arrival).await.is_err() {
                    return;
                }
            }
        };

        let mut cut = self.blocked_links.subscribe();
        let arrive = async move {
            while let Some((at, bytes)) = arriving.recv().await {
                tokio::time::sleep_until(at).await;
                if cut.wait_for(|cut| !cut.contains(&link)).await.is_err()
                    || to.write_all(&bytes).await.is_err()
                {
                    return;
                }
            }
        };

        // Deliver the data that is still in flight after the sender closes.
        tokio::select! {
            () = arrive => {}
            () = async { send.await; std::future::pending().await } => {}
        }
    }

    /// Returns the node that opened a connection, by finding its socket and the owning process in
    /// `/proc`.
    fn find_calling_node(&self, peer: SocketAddr, at: SocketAddr) -> Option<u64> {
        let sockets = std::fs::read_to_string("/proc/net/tcp").ok()?;
        let port = |address: SocketAddr| format!(":{:04X}", address.port());
        let ends = [port(peer), port(at)];
        let socket = sockets.lines().skip(1).find_map(|line| {
            let fields: Vec<&str> = line.split_whitespace().collect();
            let is_it = fields[1].ends_with(&ends[0]) && fields[2].ends_with(&ends[1]);
            // Earlier connections between the same ports have no socket any more.
            (is_it && fields[9] != "0").then(|| format!("socket:[{}]", fields[9]))
        })?;
        let has = |process: u32| {
            let files = std::fs::read_dir(format!("/proc/{process}/fd")).into_iter().flatten();
            files.flatten().any(|file| {
                std::fs::read_link(file.path()).is_ok_and(|to| to.as_os_str() == socket.as_str())
            })
        };
        let processes = self.processes.lock().clone();
        processes.into_iter().find(|(_, process)| has(*process)).map(|(node, _)| node)
    }
}
