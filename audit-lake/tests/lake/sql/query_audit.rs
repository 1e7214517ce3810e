//! Tests that every query of the lake is recorded, and that a reader limited to one environment
//! sees no other.

use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio_postgres::SimpleQueryMessage;
use tokio_rustls::client::TlsStream;
use writ_audit::questions::QUESTIONS;
use writ_audit::{DecisionKind, RecordBody};

use crate::service::{Service, batch, ship};
use crate::storage::retention::wait_until;
use crate::support::source::{Source, intent, outcome, session_opened};

#[tokio::test(flavor = "multi_thread")]
async fn lake_queries_are_recorded_with_binds_and_repeats_are_deduplicated() {
    let service = Service::start().await;
    let token = service.authority.token("user:erin", 60);
    let driver = service.connect("erin", &token).await.expect("connected");
    driver.simple_query("SELECT 1").await.expect("not about the lake");
    driver.simple_query("SELECT count(*) FROM statements").await.expect("answered");
    let sql = "SELECT count(*) FROM access WHERE actor_user = $1";
    driver.query_one(sql, &[&"user:dana"]).await.expect("answered");
    let audit_query = "SELECT actor_user, question, bind_values FROM questions ORDER BY seq";
    let expected = [
        "user:erin|SELECT count(*) FROM statements|",
        r#"user:erin|SELECT count(*) FROM access WHERE actor_user = $1|["user:dana"]"#,
    ];
    let found = service.psql_ok(&[audit_query]).await;
    assert_eq!(found.lines().take(2).collect::<Vec<_>>(), expected);
    // Tools ask the same again and again.
    for n in 0..3 {
        let newer = format!("SELECT seq FROM records WHERE lake_index > {n}");
        driver.simple_query(&newer).await.expect("answered");
    }
    let count = "SELECT count(*) FROM questions WHERE question LIKE '%lake_index >%' AND seq < 7";
    assert_eq!(service.psql_ok(&[count]).await.trim(), "1");
}

#[tokio::test(flavor = "multi_thread")]
async fn retention_rule_is_recorded_at_startup() {
    let service = Service::start().await;
    let sql = "SELECT reason FROM records WHERE kind = 'retention'";
    assert_eq!(service.psql_ok(&[sql]).await.trim(), "records stay for ever");
}

#[tokio::test(flavor = "multi_thread")]
async fn refused_login_is_recorded() {
    let service = Service::start().await;
    let token = service.authority.token("user:erin", 60);
    let refused =
        async || service.psql_ok(&["SELECT claimed_user, sqlstate FROM connections_refused"]).await;
    assert_eq!(refused().await.trim(), "", "the control: a login that succeeds");
    service.connect("mallory", &token).await.expect_err("not hers");
    wait_until("recorded", async || refused().await.trim() == "mallory|28P01").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn slow_flood_of_refused_logins_is_aggregated_and_records_no_token() {
    let service = Service::start().await;
    let token = service.authority.token("user:erin", 60);
    for _ in 0..150 {
        service.connect(&token, &token).await.expect_err("no name");
    }
    let service = service.restart(|| ()).await;
    let sql = format!(
        "SELECT count(*) < 150, sum(coalesce(substring(reason FROM '^the last of ([0-9]+)')::int, 1)), \
         max(strpos(claimed_user || reason, '{token:.80}')) FROM connections_refused"
    );
    assert_eq!(service.psql_ok(&[&sql]).await.trim(), "t|150|0");
}

#[tokio::test(flavor = "multi_thread")]
async fn overlong_application_name_is_truncated_in_the_record() {
    let service = Service::start().await;
    let mut client = Client::log_in_with_app_name(&service, &"é".repeat(4_000)).await;
    client.exchange(&[parse("", "SELECT count(*) FROM access"), execute("")]).await;
    let first = "SELECT application_name FROM questions ORDER BY seq LIMIT 1";
    assert_eq!(service.psql_ok(&[first]).await.trim(), "é".repeat(31));
}

/// A client that sends raw protocol messages.
pub struct Client(pub TlsStream<TcpStream>);

pub fn message(kind: u8, body: &[u8]) -> Vec<u8> {
    let length = u32::try_from(body.len() + 4).expect("short").to_be_bytes();
    [&[kind], length.as_slice(), body].concat()
}

pub fn parse(name: &str, text: &str) -> Vec<u8> {
    message(b'P', format!("{name}\0{text}\0\0\0").as_bytes())
}

/// Returns the Bind and Execute messages for the prepared statement `name`.
pub fn execute(name: &str) -> Vec<u8> {
    let bind = message(b'B', format!("\0{name}\0\0\0\0\0\0\0").as_bytes());
    [bind, message(b'E', b"\0\0\0\0\0")].concat()
}

impl Client {
    pub async fn log_in(service: &Service) -> Self {
        Self::log_in_with_app_name(service, "").await
    }

    async fn log_in_with_app_name(service: &Service, name: &str) -> Self {
        let mut socket = service.connect_tls().await;
        let startup = format!("\0\x03\0\0user\0erin\0database\0writ\0application_name\0{name}\0\0");
        let length = u32::try_from(startup.len() + 4).expect("short").to_be_bytes();
        socket.write_all(&[length.as_slice(), startup.as_bytes()].concat()).await.expect("started");
        let token = service.authority.token("user:erin", 60);
        socket.write_all(&message(b'p', format!("{token}\0").as_bytes())).await.expect("proven");
        let mut client = Self(socket);
        client.reply_types().await;
        client
    }

    /// Returns the types of all messages up to the next ReadyForQuery. Skips ParameterStatus, which
    /// may arrive at any time.
    pub async fn reply_types(&mut self) -> String {
        let mut kinds = String::new();
        while !kinds.ends_with('Z') {
            kinds.push(self.0.read_u8().await.expect("a message").into());
            let length = self.0.read_u32().await.expect("its length") as usize;
            self.0.read_exact(&mut vec![0; length - 4]).await.expect("all of it");
        }
        kinds.replace('S', "")
    }

    /// Sends the messages and a Sync in one write, and returns the types of the replies.
    pub async fn exchange(&mut self, messages: &[Vec<u8>]) -> String {
        self.0.write_all(&[messages.concat(), message(b'S', b"")].concat()).await.expect("said");
        self.reply_types().await
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn recorded_query_is_the_statement_that_actually_ran() {
    let service = Service::start().await;
    let mut client = Client::log_in(&service).await;
    let answered = |kinds: String| assert!(kinds.contains("D") && kinds.ends_with("CZ"), "{kinds}");
    // What fails to be parsed takes no other's name.
    client.exchange(&[parse("s", "SELECT count(*) AS one FROM statements")]).await;
    assert!(client.exchange(&[parse("s", "SELECT (((")]).await.contains('E'));
    answered(client.exchange(&[execute("s")]).await);
    // What comes after an error is skipped.
    client.exchange(&[parse("t", "SELECT count(*) AS two FROM access")]).await;
    client.exchange(&[parse("x", "SELECT ((("), parse("t", "SELECT 1")]).await;
    answered(client.exchange(&[execute("t")]).await);
    let long = "n".repeat(1_100_000);
    answered(
        client
            .exchange(&[parse(&long, "SELECT count(*) AS three FROM sessions"), execute(&long)])
            .await,
    );
    // Numbers may be names.
    let token = service.authority.token("user:erin", 60);
    let driver = service.connect("erin", &token).await.expect("connected");
    for letter in [110, 111] {
        let sql = format!("SELECT count(*) AS five FROM access WHERE actor_user = chr({letter})");
        driver.simple_query(&sql).await.expect("answered");
    }
    // An error tells something, too.
    let sql = "SELECT count(*) AS six FROM questions WHERE question::int = 7";
    driver.simple_query(sql).await.expect_err("no number");
    let audit_query =
        "SELECT count(DISTINCT question) FROM questions WHERE question LIKE concat('% AS ',";
    for (name, times) in [("one", 1), ("two", 1), ("three", 1), ("five", 2), ("six", 1)] {
        let sql = format!("{audit_query} '{name} %')");
        assert_eq!(service.psql_ok(&[&sql]).await.trim(), times.to_string(), "{name}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn query_is_recorded_with_the_settings_that_it_reads() {
    let service = Service::start().await;
    let token = service.authority.token("user:erin", 60);
    let driver = service.connect("erin", &token).await.expect("connected");
    let sql = "SELECT count(*) FROM access WHERE actor_user = current_setting('application_name')";
    for person in ["user:dana", "user:omar", "user:omar"] {
        driver.simple_query(&format!("SET application_name = '{person}'")).await.expect("set");
        driver.simple_query(sql).await.expect("answered");
    }
    let found = service
        .psql_ok(&["SELECT question FROM questions WHERE question LIKE 'SET %' ORDER BY seq"])
        .await;
    let expected =
        ["dana", "omar"].map(|name| format!("SET application_name = 'user:{name}'; {sql}"));
    assert_eq!(found.lines().collect::<Vec<_>>(), expected);
}

#[tokio::test(flavor = "multi_thread")]
async fn truncated_message_gets_a_protocol_violation_error() {
    let service = Service::start().await;
    let mut client = Client::log_in(&service).await;
    client.0.write_all(&message(b'B', b"\0\0\x7f")).await.expect("said");
    let mut received = Vec::new();
    let _closed = client.0.read_to_end(&mut received).await;
    assert!(String::from_utf8_lossy(&received).contains("C08P01"), "{received:?}");
}

/// Moves an intent record to the environment `name`.
fn in_environment(body: RecordBody, name: &str) -> RecordBody {
    match body {
        RecordBody::Intent(mut intent) => {
            intent.session.environment = name.parse().expect("a name");
            RecordBody::Intent(intent)
        }
        other => other,
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn errors_and_plans_leak_nothing_from_other_environments() {
    let service = Service::start().await;
    let mut edge = service.edge("edge-1").await;
    let mut source = Source::new("edge-1");
    let mut framed = source.records([session_opened()]);
    for n in 0..40 {
        let id = format!("st-{n}");
        let environment = if n % 2 == 0 { "test" } else { "prod" };
        let intent = intent(&id, "SELECT 'SECRET'", DecisionKind::Allow);
        framed.extend(source.records([in_environment(intent, environment), outcome(&id, None)]));
    }
    let (_, error) = ship(&mut edge, vec![batch("edge-1", &framed)]).await;
    assert!(error.is_none(), "{error:?}");
    let token = service.authority.token("user:pat", 60);
    let of_test = service.connect("pat", &token).await.expect("an auditor of `test`");
    let token = service.authority.token("user:erin", 60);
    let of_all = service.connect("erin", &token).await.expect("an auditor");
    for table in ["records", "statements", "access", "sessions", "decisions"] {
        // The engine looks at all rows of a batch where half of them pass another condition.
        let leaking_cast = "CAST(CASE WHEN environment = 'test' THEN '1' ELSE concat(environment, '|', session_id) END AS int)";
        for sql in [
            format!("SELECT count(*) FROM {table} WHERE {leaking_cast} = 7"),
            format!("SELECT max({leaking_cast}) FROM {table}"),
            format!(
                "SELECT a.source FROM {table} a JOIN {table} b ON a.source = b.source AND a.seq = b.seq ORDER BY {} LIMIT 1",
                leaking_cast
                    .replace("environment", "a.environment")
                    .replace("session_id", "a.session_id")
            ),
        ] {
            of_test.simple_query(&sql).await.unwrap_or_else(|error| panic!("{sql}: {error:?}"));
            let error = of_all.simple_query(&sql).await.expect_err("the control");
            let error =
                error.as_db_error().map(|error| error.message().to_owned()).unwrap_or_default();
            // With the text of one of the rows.
            assert!(error.contains("invalid input syntax for type integer: \""), "{sql}: {error}");
        }
        let explain =
            format!("EXPLAIN ANALYZE SELECT count(*) FROM {table} WHERE source = 'edge-1'");
        let plan = async |client: &tokio_postgres::Client| {
            let messages = client.simple_query(&explain).await.expect("a plan");
            let text = |message: &SimpleQueryMessage| match message {
                SimpleQueryMessage::Row(row) => row.get(row.len() - 1).map(str::to_owned),
                _ => None,
            };
            messages.iter().filter_map(text).collect::<String>()
        };
        let theirs = plan(&of_test).await;
        let whole = plan(&of_all).await;
        let files = ["ReadExec", "parquet files of", "bytes, filter"];
        assert!(files.iter().all(|text| whole.contains(text)), "the control: {whole}");
        assert!(!files.iter().any(|text| theirs.contains(text)), "{theirs}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn query_is_refused_if_it_cannot_be_recorded() {
    let service = Service::start().await;
    let question = "SELECT count(*) FROM statements";
    service.psql_ok(&[question]).await;
    // Another program has written the next commit.
    let log = service.dir.path().join("tables/records/_delta_log");
    let last = crate::support::files::list_files(&log, "json").pop().expect("a commit");
    let number: u64 = last.file_stem().and_then(|n| n.to_str()?.parse().ok()).expect("a number");
    let foreign = log.join(format!("{:020}.json", number + 1));
    std::fs::write(&foreign, "{}").expect("written");
    let token = service.authority.token("user:erin", 60);
    let driver = service.connect("erin", &token).await.expect("connected");
    driver.simple_query("SELECT 1").await.expect("it needs no record");
    let refused = driver.simple_query(question).await.expect_err("it has no record");
    let code = refused.as_db_error().map(|error| error.code().code().to_owned());
    assert_eq!(code.as_deref(), Some("58000"), "{refused:?}");
    std::fs::remove_file(&foreign).expect("removed");
    assert_eq!(service.psql_ok(&[question]).await.trim(), "0", "the control");
}

#[tokio::test(flavor = "multi_thread")]
async fn auditor_of_one_environment_sees_no_rows_of_another() {
    let service = Service::start().await;
    let mut edge = service.edge("edge-1").await;
    // Its records are of `prod`.
    let mut source = Source::new("edge-1");
    let framed = [source.records([session_opened()]), source.statements(2)].concat();
    let (acks, error) = ship(&mut edge, vec![batch("edge-1", &framed)]).await;
    assert_eq!((acks, error.is_none()), (vec![5], true));
    let token = service.authority.token("user:pat", 60);
    let of_test = service.connect("pat", &token).await.expect("an auditor of `test`");
    let token = service.authority.token("user:erin", 60);
    let of_all = service.connect("erin", &token).await.expect("an auditor");
    for table in [
        "records",
        "statements",
        "sessions",
        "decisions",
        "access",
        // Everybody reads their own.
        "questions WHERE actor_user <> 'user:pat'",
        "checkpoints",
        "ocsf_datastore_activity",
    ] {
        let sql = format!("SELECT count(*) FROM {table}");
        let count = async |client: &tokio_postgres::Client| -> i64 {
            client.query_one(&sql, &[]).await.expect("answered").get(0)
        };
        assert_eq!(count(&of_test).await, 0, "{table}");
        assert!(count(&of_all).await > 0, "the control: {table}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn slow_every_built_in_question_runs_through_psql() {
    let service = Service::start().await;
    for question in QUESTIONS {
        let needed = question.parameters.iter().filter(|parameter| parameter.is_required);
        let values: Vec<(&str, &str)> = needed.map(|parameter| (parameter.name, "x")).collect();
        let sql = question.render_sql(&values).expect("SQL");
        assert_eq!(service.psql_ok(&[&sql]).await.trim(), "", "{}", question.name);
    }
}

/// Edges can detect that the lake has lost their records. No other node knows of the records that
/// the lake writes itself.
#[tokio::test(flavor = "multi_thread")]
async fn rolling_back_the_lakes_own_query_records_leaves_a_gap_record() {
    let service = Service::start().await;
    service.psql_ok(&["SELECT count(*) FROM access WHERE actor_user = 'user:secret'"]).await;
    let tables = service.dir.path().join("tables");
    let copy = tempfile::tempdir().expect("dir");
    let before = copy.path().join("tables");
    let copied = |from: &std::path::Path, to: &std::path::Path| {
        let done = std::process::Command::new("cp").arg("-a").arg(from).arg(to).status();
        assert!(done.expect("run").success());
    };
    copied(&tables, &before);
    service.psql_ok(&["SELECT count(*) FROM access WHERE actor_user = 'user:erin'"]).await;
    let service = service.restart(|| ()).await;
    let gaps = "SELECT count(*) FROM records WHERE kind = 'gap'";
    assert_eq!(service.psql_ok(&[gaps]).await.trim(), "0", "control: nothing is missing");
    let service = service
        .restart(|| {
            std::fs::remove_dir_all(&tables).expect("removed");
            copied(&before, &tables);
        })
        .await;
    assert_eq!(service.psql_ok(&[gaps]).await.trim(), "1");
}
