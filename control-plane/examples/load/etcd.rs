//! Compares one client's write latency on three control plane nodes with a large state and on a
//! three-member etcd cluster, in alternating rounds.
//!
//! Both sync every write, and both are called at their leader over gRPC. etcd runs without TLS or
//! token checks.

use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

use tonic::client::Grpc;
use tonic::codegen::http::uri::PathAndQuery;
use tonic::transport::{Channel, Endpoint};
use tonic_prost::ProstCodec;

use crate::{
    ControlPlaneProcess, LoadClient, PRINCIPALS, Result, joining, populate_state, set_groups,
};

const ROUNDS: u64 = 7;
/// The number of writes per system and round.
const WRITES: u64 = 500;
/// The timeout for etcd to elect a leader.
const READY_WITHIN: Duration = Duration::from_secs(30);

/// The fields of etcd's `PutRequest` that are used here.
#[derive(prost::Message)]
struct EtcdPutRequest {
    #[prost(bytes, tag = "1")]
    key: Vec<u8>,
    #[prost(bytes, tag = "2")]
    value: Vec<u8>,
}

/// The fields of etcd's `StatusResponse` that are used here.
#[derive(prost::Message)]
struct EtcdStatusResponse {
    #[prost(message, optional, tag = "1")]
    header: Option<EtcdResponseHeader>,
    #[prost(uint64, tag = "4")]
    leader: u64,
}

#[derive(prost::Message)]
struct EtcdResponseHeader {
    #[prost(uint64, tag = "2")]
    member: u64,
}

/// An etcd process, which is killed on drop.
struct EtcdProcess(Child);

impl Drop for EtcdProcess {
    fn drop(&mut self) {
        let _ = (self.0.kill(), self.0.wait());
    }
}

fn free_port() -> Result<u16> {
    Ok(std::net::TcpListener::bind("127.0.0.1:0")?.local_addr()?.port())
}

async fn call<A, R>(etcd: &mut Grpc<Channel>, path: &'static str, asked: A) -> Result<R>
where
    A: prost::Message + 'static,
    R: prost::Message + Default + 'static,
{
    etcd.ready().await?;
    let path = PathAndQuery::from_static(path);
    Ok(etcd.unary(tonic::Request::new(asked), path, ProstCodec::default()).await?.into_inner())
}

/// Starts three etcd members. Returns them and a client of the leader.
async fn start_etcd(root: &Path) -> Result<(Vec<EtcdProcess>, Grpc<Channel>)> {
    let url = || Result::Ok(format!("http://127.0.0.1:{}", free_port()?));
    let urls = (0..3).map(|_| Ok((url()?, url()?))).collect::<Result<Vec<_>>>()?;
    let all = urls.iter().enumerate().map(|(name, (peer, _))| format!("m{name}={peer}"));
    let all = all.collect::<Vec<_>>().join(",");

    let start = |(name, (peer, client)): (usize, &(String, String))| {
        let mut etcd = Command::new("etcd");
        etcd.args(["--name", &format!("m{name}"), "--initial-cluster", &all]);
        etcd.args(["--listen-peer-urls", peer, "--initial-advertise-peer-urls", peer]);
        etcd.args(["--listen-client-urls", client, "--advertise-client-urls", client]);
        etcd.arg("--data-dir").arg(root.join(format!("etcd-{name}")));
        etcd.stdout(Stdio::null()).stderr(Stdio::null()).spawn().map(EtcdProcess)
    };
    let members = urls.iter().enumerate().map(start).collect::<std::io::Result<_>>()?;

    let begun = Instant::now();
    for (_, client) in urls.iter().cycle().take_while(|_| begun.elapsed() < READY_WITHIN) {
        let mut etcd = Grpc::new(Endpoint::from_shared(client.clone())?.connect_lazy());
        if let Ok(EtcdStatusResponse { header: Some(header), leader }) =
            call(&mut etcd, "/etcdserverpb.Maintenance/Status", ()).await
            && header.member == leader
        {
            return Ok((members, etcd));
        }
        tokio::time::sleep(Duration::from_millis(50)).await;
    }

    Err("etcd has no leader".into())
}

/// Starts three voting control plane nodes. Returns them and a client of the leader.
async fn start_control_plane(root: &Path) -> Result<(Vec<ControlPlaneProcess>, LoadClient)> {
    let first = root.join("1");
    let mut planes = vec![ControlPlaneProcess::start(&first, 0)?];
    let client = populate_state(&first, &planes[0]).await?.swap_remove(0);
    let token = std::fs::read_to_string(first.join("admin.token"))?;
    for name in ["2", "3"] {
        let dir = root.join(name);
        let port = free_port()?;
        let channel = || client.channel.clone().into();
        let id = joining::join(channel(), &first, &dir, format!("localhost:{port}")).await?;
        planes.push(ControlPlaneProcess::start(&dir, port)?);
        joining::promote(channel(), &token, id).await?;
    }
    Ok((planes, client))
}

fn median<T: PartialOrd + Copy>(mut all: Vec<T>) -> T {
    all.sort_by(|a, b| a.partial_cmp(b).unwrap_or(std::cmp::Ordering::Equal));
    all[all.len() / 2]
}

/// Runs one round of writes and returns their median latency, in milliseconds.
async fn measure_round(number: u64, mut write: impl AsyncFnMut(u64) -> Result<()>) -> Result<f64> {
    let mut times = Vec::new();
    for person in number * WRITES..(number + 1) * WRITES {
        let begun = Instant::now();
        write(person % PRINCIPALS).await?;
        times.push(begun.elapsed().as_secs_f64() * 1_000.0);
    }
    Ok(median(times))
}

pub(crate) async fn compare_write_latency() -> Result<()> {
    let root = tempfile::tempdir()?;
    let (planes, mut ours) = start_control_plane(root.path()).await?;
    let (_members, mut etcd) = start_etcd(root.path()).await?;

    println!("| round | etcd, median ms | Writ | to etcd |\n|---|---|---|---|");
    let mut ratios = Vec::new();
    for number in 0..ROUNDS {
        let put = async |person: u64| {
            let key = format!("user:p{person}").into();
            let value = b"developers,dba".to_vec();
            call(&mut etcd, "/etcdserverpb.KV/Put", EtcdPutRequest { key, value }).await
        };
        let theirs = measure_round(number, put).await?;
        let set =
            async |person| ours.submit_command(set_groups(person, &["developers", "dba"])).await;
        let own = measure_round(number, set).await?;
        println!("| {} | {theirs:.2} | {own:.2} | {:.2} |", number + 1, own / theirs);
        ratios.push(own / theirs);
    }

    println!("\nThe median round: {:.2} times etcd's.", median(ratios));
    planes.into_iter().try_for_each(ControlPlaneProcess::stop)
}
