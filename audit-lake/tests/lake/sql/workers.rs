//! Tests that workers do not change query results, that losing a worker fails no query, and that
//! workers serve only enrolled lakes (C6).

use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use datafusion_distributed::GetWorkerInfoRequest;
use datafusion_distributed::grpc::{BoxCloneSyncChannel, create_worker_client};
use futures::{StreamExt, TryStreamExt};
use object_store::{ObjectStore, ObjectStoreExt, PutOptions};
use tokio::net::{TcpListener, TcpStream};
use tokio::task::JoinSet;
use tokio_util::task::AbortOnDropHandle;
use writ_audit::DecisionKind;
use writ_audit_lake::app::{self, LakeConfig, LakePorts};
use writ_audit_lake::{SqlHost, worker};
use writ_node::NodeConfig;
use writ_proto::v1;

use crate::service::{Service, channel_to, config, http_get};
use crate::sql::cancellation::{IN_TIME, as_erin};
use crate::sql::sql_port::subprocess_host;
use crate::storage::bucket::Place;
use crate::storage::retention::{Clocks, open, wait_until};
use crate::support::files::{Files, append, clock, list_files};
use crate::support::node::{Authority, Certified};
use crate::support::source::{Source, intent, outcome};

/// A worker behind a relay. Dropping it cuts the relay, which simulates the loss of the machine.
struct Worker {
    running: worker::RunningWorker,
    _relay: AbortOnDropHandle<()>,
}

impl Worker {
    async fn start(
        authority: &Authority,
        own: Certified,
        data_dir: PathBuf,
        place: &Place,
        lake: SocketAddr,
    ) -> Self {
        authority.init_data_dir(&data_dir, own);
        let LakeConfig { name, host_names, control_plane, ca_file, ingest_listen: listen, .. } =
            config(data_dir.clone());
        let kind = v1::NodeKind::Lake;
        let environment = None;
        let join_token = None;
        let node = NodeConfig {
            kind,
            name,
            environment,
            host_names,
            control_plane,
            ca_file,
            join_token,
            data_dir,
            key_files: writ_node::KeyFiles::PLAIN,
        };
        let way = TcpListener::bind(listen).await.expect("bound");
        let advertised_address = Some(way.local_addr().expect("an address").to_string());
        let bucket = Arc::new(place.bucket());
        let lake_ingest = lake.to_string();
        let config = worker::WorkerConfig {
            node,
            listen,
            advertised_address,
            metrics_listen: None,
            bucket,
            lake_ingest,
        };
        let running = worker::start(config, clock()).await.expect("started");
        let behind = running.address();
        let relay = tokio::spawn(async move {
            let mut open = JoinSet::new();
            while let Ok((mut one, _)) = way.accept().await {
                let mut other = TcpStream::connect(behind).await.expect("the worker");
                one.set_nodelay(true).and(other.set_nodelay(true)).expect("set");
                open.spawn(
                    async move { tokio::io::copy_bidirectional(&mut one, &mut other).await },
                );
            }
        });
        Self { running, _relay: AbortOnDropHandle::new(relay) }
    }
}

/// A lake with three workers, and a reference lake with the same records and no workers.
struct Cluster {
    distributed: Service,
    local: Service,
    workers: Vec<Worker>,
    place: Place,
    /// The files with which both lakes started.
    original: Files,
}

fn copy_directory(from: &Path, to: &Path) {
    let copied = std::process::Command::new("cp").arg("-r").arg(from.join(".")).arg(to).status();
    assert!(copied.expect("cp").success());
}

/// Returns a lake with the records of the question tests and a few thousand more, all derived,
/// followed by a few underived records.
pub async fn derived_lake() -> Files {
    let files = Files::new();
    let clocks = Clocks::default();
    let mut edge = Source::new("edge-9");
    let lake = open(&files, &clocks, None).await;
    crate::sql::questions::fill(&lake).await;
    for day in 1..=3 {
        append(&lake, "edge-9", edge.statements(700)).await.expect("appended");
        clocks.go_to_day(10 * day);
        wait_until("derived", async || lake.status().underived_records == 0).await;
    }
    append(&lake, "edge-9", edge.statements(10)).await.expect("appended");
    lake.close().await.expect("closed");
    files
}

impl Cluster {
    /// Starts the cluster with `enrolled` of its workers enrolled.
    async fn start(enrolled: usize, sql: SqlHost) -> Self {
        Self::start_with_files(derived_lake().await, enrolled, sql).await
    }

    async fn start_with_files(original: Files, enrolled: usize, sql: SqlHost) -> Self {
        let mut authority = Authority::new();
        let dir = tempfile::tempdir().expect("dir");
        let other = tempfile::tempdir().expect("dir");
        [&dir, &other].iter().for_each(|to| copy_directory(original.dir.path(), to.path()));
        let names = ["lake-1", "worker-1", "worker-2", "worker-3"];
        let all = names.map(|name| authority.certify(&[&format!("writ://lake/{name}")]));
        names
            .iter()
            .zip(&all)
            .take(1 + enrolled)
            .for_each(|(name, its)| authority.enrol(name, its, ""));
        authority.init_data_dir(dir.path(), all[0].clone());
        let place = Place::default();
        let mut workers = Vec::new();
        let config =
            LakeConfig { bucket: Some(Arc::new(place.bucket())), ..config(dir.path().to_owned()) };
        let running = app::start(config, LakePorts { clock: clock(), sql }).await.expect("started");
        for (name, own) in names.iter().zip(all.clone()).skip(1) {
            workers.push(
                Worker::start(
                    &authority,
                    own,
                    dir.path().join(name),
                    &place,
                    running.ingest_address(),
                )
                .await,
            );
        }
        wait_until("published", async || !place.object_names("_last_checkpoint").await.is_empty())
            .await;
        let metrics = running.metrics_address().expect("metrics");
        let expected = format!("\nwrit_lake_workers {enrolled}\n");
        wait_until("announced", async || http_get(metrics, "/metrics").await.contains(&expected))
            .await;
        let second = Authority::new();
        second.enrol_lake(other.path());
        let local = Service::start_in(second, other, SqlHost::InProcess).await;
        Self { distributed: Service { authority, dir, running }, local, workers, place, original }
    }

    /// Deletes the lake's own derived files, so that any result from those tables must come from
    /// the workers.
    fn delete_local_derived(&self) {
        for file in list_files(&self.distributed.dir.path().join("tables/derived"), "parquet") {
            std::fs::remove_file(file).expect("removed");
        }
    }

    async fn assert_same_rows(&self, who: &str, sql: &str) -> Vec<String> {
        let (spread, alone) =
            tokio::join!(self.distributed.query_as(who, sql), self.local.query_as(who, sql));
        let sorted = |answer: Result<Vec<String>, String>| {
            let mut rows = answer.unwrap_or_else(|error| panic!("{sql}: {error}"));
            if !sql.contains("ORDER BY seq DESC") {
                rows.sort();
            }
            rows
        };
        let spread = sorted(spread);
        assert_eq!(spread, sorted(alone), "{sql}");
        spread
    }
}

const BY_PERSON: &str = "SELECT actor_user, count(*), sum(\"rows\") FROM statements GROUP BY 1";

#[tokio::test(flavor = "multi_thread")]
async fn slow_three_workers_return_the_same_results_as_a_single_lake() {
    let cluster = Cluster::start(3, SqlHost::InProcess).await;
    cluster.delete_local_derived();
    for (name, sql, expected) in crate::sql::questions::expected_answers() {
        let rows = cluster.assert_same_rows("user:erin", &sql).await;
        assert_eq!(rows.is_empty(), expected.is_empty(), "{name}");
    }
    for sql in [
        BY_PERSON,
        "SELECT seq, statement_text || '!' FROM statements WHERE source = 'edge-9' ORDER BY seq DESC LIMIT 900",
        "SELECT s.actor_user, count(DISTINCT a.column_name) FROM statements s JOIN access a USING (source, statement_id) GROUP BY 1",
        "SELECT count(*) FROM statements WHERE statement_id NOT IN (SELECT statement_id FROM access WHERE tag IS NOT NULL)",
        "SELECT count(*) FROM statements WHERE \"rows\" > (SELECT avg(\"rows\") FROM statements)",
        "SELECT bind_values ->> 0, max(rank) FROM (SELECT *, rank() OVER (PARTITION BY actor_user ORDER BY seq) AS rank FROM statements) s GROUP BY 1",
        "SET TIME ZONE 'Asia/Tokyo'; SELECT to_char(\"time\", 'YYYY-MM-DD HH24'), date_trunc('day', \"time\"), count(*) FROM access GROUP BY 1, 2",
    ] {
        assert!(!cluster.assert_same_rows("user:erin", sql).await.is_empty(), "{sql}");
    }
    assert!(
        !cluster.assert_same_rows("user:paula", BY_PERSON).await.is_empty(),
        "of one environment"
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn slow_workers_have_the_same_limits_and_errors_as_a_single_lake() {
    let cluster = Cluster::start(3, subprocess_host()).await;
    cluster.assert_same_rows("user:erin", BY_PERSON).await;
    for sql in [
        "SELECT sum(length(repeat(statement_text, 100000000))) FROM statements",
        "SELECT sum(seq / (seq - seq)) FROM statements",
        "SELECT count(*) FROM sessions WHERE actor_user = (SELECT actor_user FROM statements)",
    ] {
        let state = async |lake: &Service| {
            lake.query_as("user:erin", sql).await.expect_err(sql)[..5].to_owned()
        };
        assert_eq!(state(&cluster.distributed).await, state(&cluster.local).await, "{sql}");
    }
    // What workers do not have the lake answers itself.
    cluster
        .assert_same_rows("user:erin", "SELECT count(*) FROM pg_catalog.pg_class, sessions")
        .await;
    cluster.delete_local_derived();
    cluster.assert_same_rows("user:erin", BY_PERSON).await;
    cluster
        .distributed
        .query_as("user:dana", BY_PERSON)
        .await
        .expect_err("workers are for auditors");
}

#[tokio::test(flavor = "multi_thread")]
async fn slow_queries_fail_over_from_a_lost_worker_unless_already_streaming() {
    let mut cluster = Cluster::start(3, SqlHost::InProcess).await;
    let all = cluster.assert_same_rows("user:erin", BY_PERSON).await;
    cluster.delete_local_derived();
    drop(cluster.workers.pop());
    assert_eq!(cluster.assert_same_rows("user:erin", BY_PERSON).await, all);

    // More than all buffers on the way hold.
    let long = "SELECT repeat(a.statement_id, 100), b.seq FROM statements a JOIN statements b USING (source)";
    let token = cluster.distributed.authority.token("user:erin", 60);
    let client = cluster.distributed.connect("erin", &token).await.expect("connected");
    let mut rows = Box::pin(client.simple_query_raw(long).await.expect("begun"));
    assert_eq!(rows.by_ref().take(10).try_collect::<Vec<_>>().await.expect("the first").len(), 10);
    cluster.workers.clear();
    let error = rows.try_for_each(async |_| Ok(())).await.expect_err("it is not complete");
    let message = error.as_db_error().expect("an error of the lake").message();
    assert!(message.contains("worker 127.0.0.1:") && message.contains("was lost"), "{message}");

    cluster
        .distributed
        .query_as("user:erin", BY_PERSON)
        .await
        .expect_err("the control: it is blind");
    copy_directory(
        &cluster.original.lake().join("derived"),
        &cluster.distributed.dir.path().join("tables/derived"),
    );
    assert_eq!(cluster.assert_same_rows("user:erin", BY_PERSON).await, all, "the lake alone");
}

#[tokio::test(flavor = "multi_thread")]
async fn slow_alone_unfetched_cursor_on_workers_does_not_block_other_queries() {
    let cluster = Cluster::start(2, SqlHost::InProcess).await;
    cluster.delete_local_derived();
    let client = as_erin(&cluster.distributed).await;
    let long = "SELECT repeat(a.statement_id, 100), b.seq FROM statements a JOIN statements b USING (source)";
    client
        .batch_execute(&format!("BEGIN; DECLARE c CURSOR FOR {long}; FETCH c"))
        .await
        .expect("begun");
    // The workers send on meanwhile, until there is no room.
    for _ in 0..10 {
        let answered =
            tokio::time::timeout(IN_TIME, cluster.assert_same_rows("user:root", BY_PERSON));
        assert!(!answered.await.expect("it has a way of its own").is_empty());
    }
    client.batch_execute("MOVE 20000 c").await.expect("and that one goes on");
}

#[tokio::test(flavor = "multi_thread")]
async fn slow_distributed_sort_merge_does_not_deadlock_on_full_buffers() {
    let files = Files::new();
    let clocks = Clocks::default();
    let mut edge = Source::new("edge-9");
    let lake = open(&files, &clocks, None).await;
    // It does not get smaller on the way. Each file has rows of its own time, so all but one wait with more than a buffer holds.
    let noise: String = (0..25_000).map(|_| hex::encode(rand::random::<[u8; 16]>())).collect();
    for day in 1..=4 {
        let ran = (0..30).map(|n| format!("s-{day}-{n}")).flat_map(|id| {
            [intent(&id, &format!("{id}{noise}"), DecisionKind::Allow), outcome(&id, None)]
        });
        append(&lake, "edge-9", edge.records(ran)).await.expect("appended");
        clocks.go_to_day(10 * day);
        wait_until("derived", async || lake.status().underived_records == 0).await;
    }
    lake.close().await.expect("closed");
    let cluster = Cluster::start_with_files(files, 2, SqlHost::InProcess).await;
    cluster.delete_local_derived();
    let sorted = "SELECT seq, statement_text FROM statements ORDER BY seq DESC";
    let answered = tokio::time::timeout(IN_TIME, cluster.assert_same_rows("user:erin", sorted));
    assert_eq!(answered.await.expect("nobody waits for ever").len(), 120);
}

#[tokio::test(flavor = "multi_thread")]
async fn only_enrolled_lakes_and_workers_exchange_work() {
    let cluster = Cluster::start(0, SqlHost::InProcess).await;
    cluster.delete_local_derived();
    cluster.distributed.query_as("user:erin", BY_PERSON).await.expect_err("none of them is asked");

    let mut authority = Authority::new();
    let [own, lake, edge, same_name, unknown, node] =
        ["lake/w", "lake/l", "edge/e", "lake/l", "lake/x", "control-plane/l"]
            .map(|who| authority.certify(&[&format!("writ://{who}")]));
    authority.enrol("l", &lake, "");
    authority.enrol("e", &edge, "prod");
    let data_dir = cluster.distributed.dir.path().join("w");
    let lake_address = cluster.distributed.running.ingest_address();
    let worker = Worker::start(&authority, own, data_dir, &cluster.place, lake_address).await;
    let ask = async |who| {
        let channel = channel_to(&authority, worker.running.address(), who);
        let mut client = create_worker_client(BoxCloneSyncChannel::new(channel));
        client.get_worker_info(GetWorkerInfoRequest {}).await.map_err(|error| error.to_string())
    };
    ask(Some(lake)).await.expect("the control");
    for stranger in [edge, same_name, unknown, node] {
        assert!(
            ask(Some(stranger))
                .await
                .is_err_and(|message| message.contains("is not an enrolled lake"))
        );
    }
    assert!(ask(None).await.is_err());
}

#[tokio::test(flavor = "multi_thread")]
async fn slow_workers_do_not_read_a_file_that_was_replaced_in_the_bucket() {
    let cluster = Cluster::start(2, SqlHost::InProcess).await;
    cluster.delete_local_derived();
    let all = cluster.assert_same_rows("user:erin", BY_PERSON).await;
    let objects = &cluster.place.0;
    let name = cluster.place.object_names("statements/statements-").await.remove(0);
    let object = objects.get(&name).await.expect("there");
    let signed = PutOptions::from(object.attributes.clone());
    let bytes = object.bytes().await.expect("read");
    // The file stays readable: only the name of its writer changes.
    let mut altered = bytes.to_vec();
    let writer = bytes.windows(10).rposition(|it| it == b"parquet-rs").expect("a footer");
    altered[writer] = b'P';
    objects.put_opts(&name, altered.into(), signed.clone()).await.expect("written");
    // First the ETag differs, and then the signature. The lake itself has no such file.
    for _ in 0..3 {
        cluster.distributed.query_as("user:erin", BY_PERSON).await.expect_err("altered");
    }
    objects.put_opts(&name, bytes.into(), signed).await.expect("restored");
    wait_until("answered", async || {
        cluster.distributed.query_as("user:erin", BY_PERSON).await.is_ok()
    })
    .await;
    assert_eq!(cluster.assert_same_rows("user:erin", BY_PERSON).await, all);
}

#[tokio::test(flavor = "multi_thread")]
async fn lake_accepts_only_enrolled_workers_of_its_own_bucket() {
    let mut authority = Authority::new();
    let dir = tempfile::tempdir().expect("dir");
    let place = Place::default();
    let [own, worker, same_name, edge] = ["lake/lake-1", "lake/w", "lake/w", "edge/e"]
        .map(|who| authority.certify(&[&format!("writ://{who}")]));
    [("lake-1", &own, ""), ("w", &worker, ""), ("e", &edge, "prod")]
        .into_iter()
        .for_each(|(name, its, environment)| authority.enrol(name, its, environment));
    authority.init_data_dir(dir.path(), own);
    let config =
        LakeConfig { bucket: Some(Arc::new(place.bucket())), ..config(dir.path().to_owned()) };
    let running = app::start(config, LakePorts { clock: clock(), sql: SqlHost::InProcess })
        .await
        .expect("started");
    let key = running.public_key().to_string();
    for (who, address, checkpoint_key, refusal) in [
        (&worker, "w:1", &*key, None),
        (&same_name, "w:1", &key, Some("not an enrolled lake")),
        (&edge, "w:1", &key, Some("not an enrolled lake")),
        (&worker, "w:1", "00", Some("another lake")),
        (&worker, "w", &key, Some("HOST:PORT")),
    ] {
        let channel = channel_to(&authority, running.ingest_address(), Some(who.clone()));
        let announcement = v1::WorkerAnnouncement {
            address: address.into(),
            checkpoint_key: checkpoint_key.into(),
        };
        let error = v1::worker_registry_service_client::WorkerRegistryServiceClient::new(channel)
            .announce(announcement)
            .await
            .err();
        assert!(
            error.is_some() == refusal.is_some()
                && error.iter().zip(refusal).all(|(it, part)| it.message().contains(part)),
            "{error:?}"
        );
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_single_worker_gets_the_work() {
    let cluster = Cluster::start(1, SqlHost::InProcess).await;
    cluster.delete_local_derived();
    assert!(!cluster.assert_same_rows("user:erin", BY_PERSON).await.is_empty());
}
