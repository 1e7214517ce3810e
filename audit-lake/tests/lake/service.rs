//! Tests of the running lake through its two ports: gRPC ingest over mutual TLS, and SQL with psql
//! and a driver.

use std::net::SocketAddr;
use std::path::PathBuf;
use std::process::Output;
use std::sync::Arc;
use std::time::Duration;

use rustls_pki_types::pem::PemObject;
use rustls_pki_types::{CertificateDer, ServerName};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio_postgres::config::SslMode;
use tokio_postgres::{Client, NoTls, SimpleQueryMessage};
use tokio_rustls::client::TlsStream;
use tokio_stream::StreamExt;
use tonic::transport::{Certificate, Channel, ClientTlsConfig, Identity};
use tonic::{Code, Status};
use writ_audit::{ChainedRecord, DecisionKind};
use writ_audit_lake::SqlHost;
use writ_audit_lake::app::{self, LakeConfig, LakePorts, RunningLake};
use writ_audit_lake::verify::verify;
use writ_lake_store::retention::RetentionConfig;
use writ_node::token::Audience;
use writ_proto::v1;
use writ_proto::v1::ingest_service_client::IngestServiceClient;

use crate::support::files::{QUICK, clock};
use crate::support::node::{Authority, Certified};
use crate::support::source::{Source, intent, outcome};

const ANY_PORT: &str = "127.0.0.1:0";

pub struct Service {
    pub authority: Authority,
    pub dir: tempfile::TempDir,
    pub running: RunningLake,
}

/// Returns the whole response to a GET request.
pub async fn http_get(address: SocketAddr, path: &str) -> String {
    let mut socket = TcpStream::connect(address).await.expect("connected");
    let request = format!("GET {path} HTTP/1.1\r\nHost: x\r\nConnection: close\r\n\r\n");
    socket.write_all(request.as_bytes()).await.expect("asked");
    let mut answer = String::new();
    socket.read_to_string(&mut answer).await.expect("answered");
    answer
}

pub fn config(data_dir: PathBuf) -> LakeConfig {
    let any: SocketAddr = ANY_PORT.parse().expect("address");
    LakeConfig {
        key_files: writ_node::KeyFiles::PLAIN,
        name: "lake-1".into(),
        ca_file: data_dir.join("ca.pem"),
        data_dir,
        ingest_listen: any,
        sql_listen: any,
        metrics_listen: Some(any),
        host_names: vec!["localhost".into()],
        // Nobody is there: the lake goes on with its last known good configuration.
        control_plane: "https://127.0.0.1:1".into(),
        join_token: None,
        intervals: QUICK,
        retention: RetentionConfig::default(),
        bucket: None,
        witnesses: None,
        worker_share_bytes: 1,
        derive_delay: None,
    }
}

pub fn channel_to(authority: &Authority, to: SocketAddr, certified: Option<Certified>) -> Channel {
    let mut tls = ClientTlsConfig::new()
        .ca_certificate(Certificate::from_pem(&authority.ca_pem))
        .domain_name("localhost");
    if let Some(Certified { certificate, key }) = certified {
        tls = tls.identity(Identity::from_pem(certificate, key));
    }
    let endpoint = Channel::from_shared(format!("https://{to}")).expect("url");
    endpoint.tls_config(tls).expect("tls").connect_lazy()
}

impl Service {
    pub async fn start() -> Self {
        Self::start_with(SqlHost::InProcess).await
    }

    pub async fn start_with(sql: SqlHost) -> Self {
        Self::with_authority(Authority::new(), sql).await
    }

    async fn with_authority(authority: Authority, sql: SqlHost) -> Self {
        let dir = tempfile::tempdir().expect("dir");
        authority.enrol_lake(dir.path());
        std::fs::write(dir.path().join("ca.pem"), &authority.ca_pem).expect("ca");
        Self::start_in(authority, dir, sql).await
    }

    /// Starts the lake that was enrolled in `dir`.
    pub async fn start_in(authority: Authority, dir: tempfile::TempDir, sql: SqlHost) -> Self {
        let ports = LakePorts { clock: clock(), sql };
        let running = app::start(config(dir.path().to_owned()), ports).await.expect("started");
        Self { authority, dir, running }
    }

    /// Shuts the lake down cleanly, calls `between`, and starts the lake again.
    pub async fn restart(self, between: impl FnOnce()) -> Self {
        let Self { authority, dir, running } = self;
        running.shutdown().await.expect("stopped");
        between();
        Self::start_in(authority, dir, SqlHost::InProcess).await
    }

    async fn ingest_client(&self, certified: Option<Certified>) -> IngestServiceClient<Channel> {
        IngestServiceClient::new(self.channel(certified))
    }

    pub fn channel(&self, certified: Option<Certified>) -> Channel {
        channel_to(&self.authority, self.running.ingest_address(), certified)
    }

    pub async fn edge(&self, name: &str) -> IngestServiceClient<Channel> {
        self.ingest_client(Some(self.authority.enrolled_certificate(name))).await
    }

    /// Runs psql with these arguments.
    async fn psql(&self, user: &str, token: &str, sslmode: &str, sql: &[&str]) -> Output {
        let root = self.dir.path().join("ca.pem");
        let port = self.running.sql_address().port();
        let url = format!(
            "host=localhost hostaddr=127.0.0.1 port={port} user={user} dbname=writ sslmode={sslmode} sslrootcert={}",
            root.display()
        );
        let mut command = tokio::process::Command::new("psql");
        command.args(["-X", "-A", "-t", "-v", "ON_ERROR_STOP=1", "-d", &url]);
        command.args(sql.iter().flat_map(|sql| ["-c", sql]));
        command.env("PGPASSWORD", token).output().await.expect("psql")
    }

    pub async fn psql_ok(&self, sql: &[&str]) -> String {
        let token = self.authority.token("user:erin", 60);
        let output = self.psql("erin", &token, "verify-full", sql).await;
        let error = String::from_utf8_lossy(&output.stderr).into_owned();
        assert!(output.status.success(), "{sql:?}: {error}");
        String::from_utf8_lossy(&output.stdout).into_owned()
    }

    async fn psql_refused(&self, user: &str, token: &str, sslmode: &str, sql: &str) -> String {
        let output = self.psql(user, token, sslmode, &[sql]).await;
        assert!(!output.status.success(), "{sql}: {}", String::from_utf8_lossy(&output.stdout));
        String::from_utf8_lossy(&output.stderr).into_owned()
    }

    /// Runs `sql` as `principal`. Returns the rows with columns separated by `|`, or the error's
    /// SQLSTATE and message.
    pub async fn query_as(&self, principal: &str, sql: &str) -> Result<Vec<String>, String> {
        let client = self.connect(principal, &self.authority.token(principal, 60)).await;
        let messages = client.expect("connected").simple_query(sql).await.map_err(|error| {
            let error = error.as_db_error().unwrap_or_else(|| panic!("{sql}: {error}"));
            format!("{} {}", error.code().code(), error.message())
        })?;
        let row = |message: &SimpleQueryMessage| {
            let SimpleQueryMessage::Row(row) = message else { return None };
            Some((0..row.len()).map(|n| row.get(n).unwrap_or("")).collect::<Vec<_>>().join("|"))
        };
        Ok(messages.iter().filter_map(row).collect())
    }

    /// Opens a TLS connection to the SQL port without sending a startup message.
    pub async fn connect_tls(&self) -> TlsStream<TcpStream> {
        let mut socket = TcpStream::connect(self.running.sql_address()).await.expect("connected");
        socket.write_all(&[0, 0, 0, 8, 4, 210, 22, 47]).await.expect("SSLRequest");
        assert_eq!(socket.read_u8().await.expect("answer"), b'S');
        let mut roots = rustls::RootCertStore::empty();
        let ca = CertificateDer::from_pem_slice(self.authority.ca_pem.as_bytes()).expect("pem");
        roots.add(ca).expect("root");
        let tls = writ_node::peer::client_config_builder()
            .expect("TLS")
            .with_root_certificates(roots)
            .with_no_client_auth();
        let connector = tokio_rustls::TlsConnector::from(Arc::new(tls));
        let name = ServerName::try_from("localhost").expect("name");
        connector.connect(name, socket).await.expect("TLS")
    }

    /// Connects with tokio-postgres.
    pub async fn connect(&self, user: &str, token: &str) -> Result<Client, tokio_postgres::Error> {
        let mut config = tokio_postgres::Config::new();
        config.user(user).password(token).dbname("writ").ssl_mode(SslMode::Disable);
        let (client, connection) = config.connect_raw(self.connect_tls().await, NoTls).await?;
        tokio::spawn(connection);
        Ok(client)
    }
}

pub fn batch(source: &str, framed: &[ChainedRecord]) -> v1::ShipBatch {
    let records = framed.iter().map(|frame| v1::FramedRecord {
        seq: frame.seq,
        record: frame.bytes.clone(),
        chain: frame.chain.0.to_vec(),
    });
    v1::ShipBatch { source: source.into(), records: records.collect() }
}

/// Ships `batches` in one stream. Returns the acknowledgements and the error that ended the stream,
/// if any.
pub async fn ship(
    client: &mut IngestServiceClient<Channel>,
    batches: Vec<v1::ShipBatch>,
) -> (Vec<u64>, Option<Status>) {
    let mut acks = match client.ship(tokio_stream::iter(batches)).await {
        Ok(response) => response.into_inner(),
        Err(status) => return (vec![], Some(status)),
    };
    let mut seen = Vec::new();
    while let Some(ack) = acks.next().await {
        match ack {
            Ok(ack) => seen.push(ack.seq),
            Err(status) => return (seen, Some(status)),
        }
    }
    (seen, None)
}

async fn resume(
    client: &mut IngestServiceClient<Channel>,
    source: &str,
) -> Result<v1::ResumeReply, Status> {
    client
        .resume(v1::ResumeRequest { source: source.into() })
        .await
        .map(tonic::Response::into_inner)
}

#[tokio::test]
async fn shipped_batches_are_acknowledged_queryable_and_resumable() {
    let service = Service::start().await;
    let mut client = service.edge("edge-1").await;
    assert_eq!(resume(&mut client, "edge-1").await.expect("resumed").seq, 0);
    let mut edge = Source::new("edge-1");
    let one = edge.statements(2);
    let two = edge.statements(1);
    let batches = vec![batch("edge-1", &one), batch("edge-1", &two), batch("edge-1", &one)];
    let (acks, error) = ship(&mut client, batches).await;
    assert!(error.is_none(), "{error:?}");
    assert_eq!(acks.len(), 3);
    assert_eq!(acks.last(), Some(&6));
    let resumed = resume(&mut client, "edge-1").await.expect("resumed");
    assert_eq!((resumed.seq, resumed.chain), (6, two[1].chain.0.to_vec()));
    // Acknowledged is queryable.
    let count = "SELECT count(*) FROM records WHERE source = 'edge-1'";
    assert_eq!(service.psql_ok(&[count]).await.trim(), "6");
    let _lost = edge.statements(1);
    let (acks, error) = ship(&mut client, vec![batch("edge-1", &edge.statements(1))]).await;
    let error = error.expect("a hole");
    assert_eq!((acks.len(), error.code()), (0, Code::FailedPrecondition));
    assert!(error.message().contains("resume shipping from 7"), "{error}");
    drop(client);
    let tables = service.dir.path().join("tables");
    let key = service.running.public_key().clone();
    service.running.shutdown().await.expect("stopped");
    let report = verify(&tables, &key).expect("verified");
    assert!(report.is_intact(), "{report}");
    // The lake has written that it began, and what it was asked.
    assert_eq!((report.records, report.sealed), (9, 9));
    assert_eq!(
        report.sources.into_iter().collect::<Vec<_>>(),
        [("edge-1".into(), 6), ("lake:lake-1".into(), 3)]
    );
}

#[tokio::test]
async fn two_processes_of_one_edge_ship_separate_streams() {
    let service = Service::start().await;
    let mut old = service.edge("edge-1").await;
    let mut new = service.edge("edge-1").await;
    let mut first = Source::new("edge-1");
    let mut second = Source::new("edge-1#2");
    for round in 1..=2 {
        for (client, source) in [(&mut old, &mut first), (&mut new, &mut second)] {
            let framed = batch(&source.name.clone(), &source.statements(1));
            let (acks, error) = ship(client, vec![framed]).await;
            assert_eq!((acks.as_slice(), error.is_none()), ([2 * round].as_slice(), true));
        }
    }
    for stream in ["edge-1", "edge-1#2"] {
        assert_eq!(resume(&mut new, stream).await.expect("resumed").seq, 4);
    }
    // Neither passes for the other: what was recorded in one stream is no record of the other.
    let (_, error) = ship(&mut old, vec![batch("edge-1#2", &first.statements(1))]).await;
    assert_eq!(error.expect("it does not follow").code(), Code::FailedPrecondition);
    let other = resume(&mut new, "edge-2#2").await.expect_err("another's");
    assert_eq!(other.code(), Code::PermissionDenied);
    drop((old, new));
    let tables = service.dir.path().join("tables");
    let key = service.running.public_key().clone();
    service.running.shutdown().await.expect("stopped");
    let report = verify(&tables, &key).expect("verified");
    assert!(report.is_intact(), "{report}");
    let sources: Vec<_> = report.sources.into_iter().collect();
    let own = ("lake:lake-1".to_owned(), 2);
    assert_eq!(sources, [("edge-1".to_owned(), 4), ("edge-1#2".to_owned(), 4), own]);
}

#[tokio::test(flavor = "multi_thread")]
async fn alone_shutdown_seals_received_records_and_closes_open_connections() {
    let service = Service::start().await;
    let mut client = service.edge("edge-1").await;
    let framed = Source::new("edge-1").statements(1);
    let (send, batches) = tokio::sync::mpsc::channel(1);
    send.send(batch("edge-1", &framed)).await.expect("sent");
    let batches = tokio_stream::wrappers::ReceiverStream::new(batches);
    let mut acks = client.ship(batches).await.expect("shipping").into_inner();
    assert_eq!(acks.next().await.expect("an answer").expect("committed").seq, 2);
    let tables = service.dir.path().join("tables");
    let key = service.running.public_key().clone();
    // The client never ends its stream, and an auditor stays connected.
    let token = service.authority.token("user:erin", 60);
    let driver = service.connect("erin", &token).await.expect("connected");
    let stopped = tokio::time::timeout(Duration::from_secs(20), service.running.shutdown()).await;
    stopped.expect("in time").expect("in order");
    assert!(acks.next().await.is_none_or(|ack| ack.is_err()), "the stream has ended");
    driver.simple_query("SELECT 1").await.expect_err("disconnected");
    drop(send);
    let report = verify(&tables, &key).expect("verified");
    assert!(report.is_intact(), "{report}");
    assert_eq!(report.sealed, 4);
}

#[tokio::test(flavor = "multi_thread")]
async fn unreachable_edge_does_not_block_shutdown() {
    let service = Service::start().await;
    let way = tokio::net::TcpListener::bind("127.0.0.1:0").await.expect("a port");
    let by = way.local_addr().expect("bound");
    let lake = service.running.ingest_address();
    let (cut, is_cut) = tokio::sync::oneshot::channel::<()>();
    let network = tokio::spawn(async move {
        let (mut edge, _) = way.accept().await.expect("the edge");
        let mut lake = tokio::net::TcpStream::connect(lake).await.expect("the lake");
        tokio::select! {
            _ = tokio::io::copy_bidirectional(&mut edge, &mut lake) => panic!("closed"),
            _ = is_cut => (edge, lake),
        }
    });
    let certified = service.authority.enrolled_certificate("edge-1");
    let mut client = IngestServiceClient::new(channel_to(&service.authority, by, Some(certified)));
    let (acks, _) =
        ship(&mut client, vec![batch("edge-1", &Source::new("edge-1").statements(1))]).await;
    assert_eq!(acks, [2]);
    drop(cut);
    let _open_and_silent = network.await.expect("cut");
    let tables = service.dir.path().join("tables");
    let key = service.running.public_key().clone();
    let stopped = tokio::time::timeout(Duration::from_secs(60), service.running.shutdown()).await;
    stopped.expect("in time").expect("in order");
    let report = verify(&tables, &key).expect("verified");
    assert!(report.is_intact() && report.sealed == report.records, "{report}");
}

#[tokio::test]
async fn ingest_requires_a_certificate_that_names_the_source() {
    let service = Service::start().await;
    let framed = Source::new("edge-2").statements(1);
    let mut client = service.edge("edge-1").await;
    let refused = resume(&mut client, "edge-2").await.expect_err("another's");
    assert_eq!(refused.code(), Code::PermissionDenied);
    let (_, error) = ship(&mut client, vec![batch("edge-2", &framed)]).await;
    assert_eq!(error.expect("another's").code(), Code::PermissionDenied);
    for uris in [&["writ://lake/edge-1"][..], &[], &["writ://edge/edge-1", "writ://edge/edge-2"]] {
        let mut client = service.ingest_client(Some(service.authority.certify(uris))).await;
        let refused = resume(&mut client, "edge-1").await.expect_err("no source");
        assert_eq!(refused.code(), Code::PermissionDenied, "{uris:?}: {refused}");
    }
    // No certificate, and one of another authority: there is not even a connection.
    resume(&mut service.ingest_client(None).await, "edge-1").await.expect_err("no certificate");
    let foreign = Authority::new().certify(&["writ://edge/edge-1"]);
    resume(&mut service.ingest_client(Some(foreign)).await, "edge-1")
        .await
        .expect_err("another CA");
    // The control plane's records come in under its own name.
    let mut client =
        service.ingest_client(Some(service.authority.certify(&["writ://control-plane/1"]))).await;
    assert_eq!(resume(&mut client, "control-plane:1").await.expect("resumed").seq, 0);
}

#[tokio::test]
async fn ingest_requires_the_enrolled_key_of_the_source() {
    let mut authority = Authority::new();
    let edge = || authority.certify(&["writ://edge/edge-1"]);
    let own = edge();
    let other = edge();
    let removed = authority.certify(&["writ://edge/edge-3"]);
    authority.enrol("edge-1", &own, "prod");
    let service = Service::with_authority(authority, SqlHost::InProcess).await;
    for (name, certified) in [("edge-1", other), ("edge-3", removed)] {
        let mut client = service.ingest_client(Some(certified)).await;
        let refused = resume(&mut client, name).await.expect_err("not enrolled");
        assert_eq!(refused.code(), Code::PermissionDenied, "{name}: {refused}");
        let framed = Source::new(name).statements(1);
        let (_, error) = ship(&mut client, vec![batch(name, &framed)]).await;
        assert_eq!(error.expect("not enrolled").code(), Code::PermissionDenied, "{name}");
    }
    let mut client = service.ingest_client(Some(own)).await;
    let framed = Source::new("edge-1").statements(1);
    let (acks, error) = ship(&mut client, vec![batch("edge-1", &framed)]).await;
    assert_eq!((acks, error.is_none()), (vec![2], true), "the one that is enrolled");
}

#[tokio::test]
async fn edge_cannot_ship_records_of_another_environment() {
    let mut authority = Authority::new();
    let stolen = authority.certify(&["writ://edge/edge-1"]);
    authority.enrol("edge-1", &stolen, "dev");
    let service = Service::with_authority(authority, SqlHost::InProcess).await;
    let mut client = service.ingest_client(Some(stolen)).await;
    // They say that they are of `prod`.
    let framed = Source::new("edge-1").statements(1);
    let (_, error) = ship(&mut client, vec![batch("edge-1", &framed)]).await;
    let refused = error.expect("not its environment");
    assert_eq!(refused.code(), Code::InvalidArgument, "{refused}");
    assert!(refused.message().contains("edge-1 serves dev"), "{refused}");
}

#[tokio::test]
async fn psql_can_list_describe_and_query_the_tables() {
    let service = Service::start().await;
    let mut client = service.edge("edge-1").await;
    let framed = Source::new("edge-1").records([
        intent("st-1", "SELECT ssn FROM customers", DecisionKind::Mask),
        outcome("st-1", None),
    ]);
    let (acks, error) = ship(&mut client, vec![batch("edge-1", &framed)]).await;
    assert_eq!((acks, error.is_none()), (vec![2], true));
    let tables = service.psql_ok(&["\\dt"]).await;
    for table in ["statements", "access", "sessions", "approvals", "control_events", "checkpoints"]
    {
        assert!(tables.contains(&format!("public|{table}|")), "{table}: {tables}");
    }
    let columns = service.psql_ok(&["\\d statements"]).await;
    for column in ["time|timestamp", "actor_user|", "statement_text|", "duration_us|bigint"] {
        assert!(columns.contains(column), "{column}: {columns}");
    }
    assert!(service.psql_ok(&["\\l"]).await.contains("writ"));
    let sql = "SELECT a.actor_user, s.statement_text, s.rows FROM access a JOIN statements s USING (statement_id) \
               WHERE a.relation_name = 'customers' AND a.column_name = 'ssn'";
    let found = service.psql_ok(&[sql]).await;
    assert_eq!(found.trim(), "agent:copilot|SELECT ssn FROM customers|3");
    let transaction = ["BEGIN", "SELECT count(*) FROM statements", "COMMIT"];
    assert!(service.psql_ok(&transaction).await.contains("\n1\n"));
}

#[tokio::test]
async fn write_and_ddl_statements_are_refused() {
    let service = Service::start().await;
    let token = service.authority.token("user:root", 60);
    for sql in [
        "DELETE FROM records",
        "INSERT INTO records SELECT * FROM records",
        "CREATE TABLE t AS SELECT 1",
        "DROP VIEW statements",
        "COPY records TO '/somewhere'",
        "CREATE EXTERNAL TABLE t STORED AS CSV LOCATION '/etc/passwd'",
        "EXPLAIN ANALYZE INSERT INTO records SELECT * FROM records",
    ] {
        let refused = service.psql_refused("user:root", &token, "require", sql).await;
        let expected = ["read-only", "syntax", "ParserError", "Expected"];
        assert!(expected.iter().any(|text| refused.contains(text)), "{sql}: {refused}");
    }
    let unknown =
        service.psql_refused("root", &token, "require", "SELECT nothing FROM records").await;
    assert!(unknown.contains("nothing"), "{unknown}");
}

#[tokio::test]
async fn sql_login_requires_tls_a_valid_token_and_read_access() {
    let service = Service::start().await;
    let cases = [
        ("billing", service.authority.token("service:billing", 60), "is in none of the groups"),
        ("copilot", service.authority.token("agent:copilot", 60), "is in none of the groups"),
        ("erin", service.authority.token("user:erin", -60), "expired"),
        ("root", service.authority.token("user:erin", 60), "this token belongs to user:erin;"),
        (
            "erin",
            service.authority.token_for("user:erin", 60, Audience::ControlPlane),
            "the token is for control-plane, not for lake",
        ),
        ("ghost", service.authority.token("user:ghost", 60), "is not known"),
        ("erin", Authority::new().token("user:erin", 60) + "x", "signature"),
        ("erin", "hunter2".to_owned(), "not a Writ token"),
    ];
    for (user, token, expected) in cases {
        let refused = service.psql_refused(user, &token, "require", "SELECT 1").await;
        assert!(refused.contains(expected), "{user}: {refused}");
    }
    let token = service.authority.token("user:erin", 60);
    let refused = service.psql_refused("erin", &token, "disable", "SELECT 1").await;
    assert!(refused.contains("only over TLS"), "{refused}");
    assert_eq!(service.psql_ok(&["SELECT 1"]).await.trim(), "1", "the control");
}

#[tokio::test]
async fn driver_binds_parameters_and_gets_sqlstates_for_refusals() {
    let service = Service::start().await;
    let mut client = service.edge("edge-1").await;
    let framed = Source::new("edge-1").statements(3);
    let (acks, _) = ship(&mut client, vec![batch("edge-1", &framed)]).await;
    assert_eq!(acks, [6]);
    let token = service.authority.token("user:root", 60);
    let driver = service.connect("user:root", &token).await.expect("connected");
    let sql = "SELECT statement_text, rows FROM statements WHERE statement_id = $1";
    let row = driver.query_one(sql, &[&"edge-1-0-1"]).await.expect("one row");
    assert_eq!((row.get::<_, &str>(0), row.get::<_, i64>(1)), ("SELECT 1", 3));
    let refused = driver.execute("DELETE FROM records", &[]).await.expect_err("read-only");
    let code = refused.as_db_error().map(|error| error.code().code().to_owned());
    assert_eq!(code.as_deref(), Some("42501"), "{refused}");
    let refused = service.connect("billing", &service.authority.token("service:billing", 60)).await;
    let code = refused.err().and_then(|error| Some(error.as_db_error()?.code().code().to_owned()));
    assert_eq!(code.as_deref(), Some("28000"));
}

#[tokio::test]
async fn metrics_port_serves_metrics_and_health_checks() {
    let service = Service::start().await;
    let address = service.running.metrics_address().expect("a port");
    let get = async |path: &str| http_get(address, path).await;
    let mut client = service.edge("edge-1").await;
    let framed = Source::new("edge-1").statements(2);
    let (acks, _) = ship(&mut client, vec![batch("edge-1", &framed)]).await;
    assert_eq!(acks, [4]);
    let metrics = get("/metrics").await;
    assert!(metrics.contains("\nwrit_lake_records 6\n"), "{metrics}");
    assert!(metrics.contains("\nwrit_lake_sql_sessions 0\n"), "{metrics}");
    let erin =
        service.connect("erin", &service.authority.token("user:erin", 60)).await.expect("in");
    erin.simple_query("SELECT count(*) FROM statements").await.expect("answered");
    assert!(service.connect("erin", "no token").await.is_err());
    let metrics = get("/metrics").await;
    for name in ["sessions", "questions_total", "refused_total"] {
        assert!(metrics.contains(&format!("\nwrit_lake_sql_{name} 1\n")), "{metrics}");
    }
    for path in ["/livez", "/readyz"] {
        let answer = get(path).await;
        assert!(answer.starts_with("HTTP/1.1 200") && answer.ends_with("ok\n"), "{answer}");
    }
}

#[tokio::test]
async fn port_in_use_error_names_the_option_and_address() {
    let service = Service::start().await;
    let dir = tempfile::tempdir().expect("dir");
    service.authority.enrol_lake(dir.path());
    let mut taken = config(dir.path().to_owned());
    taken.sql_listen = service.running.sql_address();
    taken.metrics_listen = None;
    let ports = LakePorts { clock: clock(), sql: SqlHost::InProcess };
    let refused = app::start(taken, ports).await.expect_err("taken").to_string();
    assert!(refused.contains("`sql_listen`"), "{refused}");
    assert!(refused.contains(&service.running.sql_address().to_string()), "{refused}");
}

#[tokio::test]
async fn garbage_on_either_port_ends_that_connection_only() {
    let service = Service::start().await;
    for address in [service.running.ingest_address(), service.running.sql_address()] {
        let mut socket = TcpStream::connect(address).await.expect("connected");
        socket.write_all(&[0xff; 512]).await.expect("written");
        socket.shutdown().await.expect("sent");
        let mut rest = Vec::new();
        // It ends, in order or with a reset.
        let _ended = socket.read_to_end(&mut rest).await;
    }
    assert_eq!(service.psql_ok(&["SELECT 1"]).await.trim(), "1");
    let mut client = service.edge("edge-1").await;
    assert_eq!(resume(&mut client, "edge-1").await.expect("resumed").seq, 0);
}
