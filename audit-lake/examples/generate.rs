//! Fills a lake with deterministic synthetic records through the normal ingest path. Prints the
//! ingest rate, the number of files and the time to reopen the lake.
//!
//! Usage: `generate DIR [--statements N] [--sources N] [--batch N] [--text BYTES] [--faster N]
//! [--waiting N] [--derive 0] [--disclosed N]`. Run by `loadtest/run lake` and `loadtest/run disclosures`.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use writ_audit::disclosure::{
    DisclosedValues, Disclosure, DisclosureSource, PossibleDisclosure, ValueDigest,
};
use writ_audit::{
    BindValues, ChainState, ChainedRecord, ColumnUse, ConnectionRefused, ControlEvent,
    DecisionKind, Intent, Outcome, ProtocolKind, Record, RecordBody, RelationUse, SessionClosed,
    SessionOpened, SessionProfile, StatementEffect, StatementProfile, TextValue,
};
use writ_audit_lake::storage::{Lake, StorageConfig};
use writ_audit_lake::{IngestHandle, IngestPort};
use writ_model::{ColumnRef, Epoch, StatementKind, Timestamp};

type Error = Box<dyn std::error::Error + Send + Sync>;

/// The same allocator as `writ`.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

/// The interval between the timestamps of two statements, in microseconds: five per second.
const STEP_US: u64 = 200_000;
/// The timestamp of the first statement, in microseconds: 2026-01-01.
const BEGIN_US: u64 = 1_767_225_600_000_000;
/// One in this many statements fails. The next constants give the same ratio for statements that
/// are refused, read personal data, change rows, alter a table, come from an agent, or have many
/// rows.
const FAILS: u64 = 50;
const REFUSED: u64 = 97;
const PERSONAL: u64 = 7;
const CHANGES: u64 = 11;
const ALTERS: u64 = 2_003;
const OF_AGENTS: u64 = 13;
const MANY_ROWS: u64 = 301;
/// The number of statements per session. The next constants give the number per failed login and
/// per approval.
const SESSION: u64 = 200;
const FAILED_LOGIN: u64 = 1_000;
const APPROVAL: u64 = 5_000;
/// The number of active users. `IDLE` more users have an account but never use it.
const PEOPLE: u64 = 200;
const IDLE: u64 = 20;
/// The number of people whose data the statements read.
const CUSTOMERS: u64 = 1_000_000;

/// The command-line options.
struct Wanted {
    directory: PathBuf,
    statements: u64,
    sources: u64,
    /// The number of statements per batch.
    batch: u64,
    /// The length of each SQL text, in bytes.
    text: usize,
    /// The factor by which checkpoints and the removal of merged files are sped up.
    speedup: u32,
    /// The number of batches that may await their commit while the next is generated. With 0, each
    /// batch is committed separately.
    pending_batches_max: usize,
    /// True if the derived tables are built during ingest.
    derives_tables: bool,
    /// The number of digests that each unmasked read of personal data records.
    disclosed: u64,
}

impl Wanted {
    fn from_args(mut arguments: impl Iterator<Item = String>) -> Result<Self, Error> {
        let directory = arguments.next().ok_or("name a directory")?.into();
        let mut wanted = Self {
            directory,
            statements: 100_000,
            sources: 5,
            batch: 500,
            text: 80,
            speedup: 1,
            pending_batches_max: 64,
            derives_tables: true,
            disclosed: 0,
        };

        while let Some(option) = arguments.next() {
            let value: u64 = arguments.next().ok_or(format!("{option} needs a number"))?.parse()?;
            match option.as_str() {
                "--statements" => wanted.statements = value,
                "--sources" => wanted.sources = value.max(1),
                "--batch" => wanted.batch = value.max(1),
                "--text" => wanted.text = usize::try_from(value)?,
                "--faster" => wanted.speedup = u32::try_from(value)?.max(1),
                "--derive" => wanted.derives_tables = value > 0,
                "--disclosed" => wanted.disclosed = value,
                "--waiting" => wanted.pending_batches_max = usize::try_from(value)?,
                _ => return Err(format!("{option} is not known").into()),
            }
        }

        Ok(wanted)
    }
}

/// An edge and its hash chain.
struct Source {
    name: String,
    chain: ChainState,
}

impl Source {
    fn chain_record(&mut self, at: u64, body: RecordBody) -> Result<ChainedRecord, Error> {
        let at = Timestamp(i64::try_from(at)?);
        let source = self.name.clone();
        let seq = self.chain.seq + 1;
        let bytes = Record { source, seq, at, body }.to_bytes(rand::random());
        let (seq, chain) = self.chain.append(&bytes);
        Ok(ChainedRecord { seq, bytes, chain })
    }

    /// Returns the records of statement `n`: its intent, its outcome and any other records due at
    /// that time.
    fn statement_records(&mut self, n: u64, wanted: &Wanted) -> Result<Vec<ChainedRecord>, Error> {
        let at = BEGIN_US + n * STEP_US;
        let id = format!("st-{n:016}");
        let mut framed = Vec::new();

        if n.is_multiple_of(SESSION) {
            let opened = SessionOpened {
                controls: None,
                session: session_profile(n)?,
                authentication: "token".into(),
                tls: true,
                epoch: Epoch(1),
            };
            framed.push(self.chain_record(at, RecordBody::SessionOpened(opened))?);
        }

        framed.push(self.chain_record(at, intent_body(&id, n, wanted.text)?)?);
        let any = pseudo_random(n);
        if wanted.disclosed > 0 && any.is_multiple_of(PERSONAL) && !any.is_multiple_of(2) {
            framed.push(self.chain_record(at + 800, disclosure_body(&id, n, wanted.disclosed)?)?);
        }
        framed.push(self.chain_record(at + 900, outcome_body(&id, n)?)?);

        if n % SESSION == SESSION - 1 {
            let session = session_profile(n)?.session;
            let closed = SessionClosed {
                session,
                reason: "terminated".into(),
                statements: SESSION,
                duration_us: 60_000_000,
            };
            framed.push(self.chain_record(at + 1_000, RecordBody::SessionClosed(closed))?);
        }

        if n.is_multiple_of(FAILED_LOGIN) {
            let refused = ConnectionRefused {
                client_address: format!("10.9.0.{}:50000", pseudo_random(n) % 250),
                user: format!("u{}", pseudo_random(n) % PEOPLE),
                database: "shop".into(),
                sqlstate: "28P01".into(),
                reason: "wrong password".into(),
            };
            framed.push(self.chain_record(at + 1_100, RecordBody::ConnectionRefused(refused))?);
        }

        Ok(framed)
    }
}

/// Returns the control plane's events up to statement `end`: the users first, then periodic
/// approvals.
fn control_events(control: &mut Source, end: u64) -> Result<Vec<ChainedRecord>, Error> {
    let mut events = Vec::new();
    for n in 0..PEOPLE + IDLE {
        let payload = format!(r#"{{"principal":{{"id":"user:u{n}","groups":["dev"]}}}}"#);
        events.push((BEGIN_US, "principal_added", payload));
    }

    for n in (0..end).step_by(usize::try_from(APPROVAL)?) {
        let at = BEGIN_US + n * STEP_US;
        let any = pseudo_random(n);
        let asks = any % PEOPLE;
        let votes = (any / PEOPLE) % PEOPLE;
        let request = format!(
            r#"{{"id":"apr-{n}","request":{{"principal":"user:u{asks}","database":"shop","environment":"prod",
            "statement_text":"DELETE FROM t{} WHERE id < {n}","reason":"many rows"}}}}"#,
            any % 40
        );
        let vote =
            format!(r#"{{"id":"apr-{n}","vote":{{"approver":"user:u{votes}","approve":true}}}}"#);
        events.push((at, "approval_requested", request));
        events.push((at + 30_000_000, "approval_voted", vote));
        events.push((at + 30_000_000, "approval_granted", format!(r#"{{"id":"apr-{n}"}}"#)));
    }

    let framed = (1..).zip(events).map(|(event_seq, (at, kind, payload))| {
        let kind = kind.to_owned();
        let actor = "user:u0".to_owned();
        let hash = [7; 32];
        control.chain_record(
            at,
            RecordBody::ControlEvent(ControlEvent { event_seq, kind, actor, payload, hash }),
        )
    });
    framed.collect()
}

/// Returns the session of statement `n`.
fn session_profile(n: u64) -> Result<SessionProfile, Error> {
    let first = n - n % SESSION;
    let any = pseudo_random(first);
    let person = any % PEOPLE;
    let is_agent = any.is_multiple_of(OF_AGENTS);
    let on_behalf_of = if is_agent { vec![format!("user:u{person}").parse()?] } else { vec![] };
    Ok(SessionProfile {
        session: format!("s-{first}").parse()?,
        principal: format!("{}{person}", if is_agent { "agent:a" } else { "user:u" }).parse()?,
        on_behalf_of,
        client_address: format!("10.0.0.{}:50000", person % 250),
        application_name: "app".into(),
        database: "shop".parse()?,
        environment: "prod".parse()?,
        database_role: "app".into(),
        delegation: None,
    })
}

/// Returns a deterministic pseudo-random number for `n`.
fn pseudo_random(n: u64) -> u64 {
    let n = (n ^ (n >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    let n = (n ^ (n >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
    n ^ (n >> 31)
}

fn intent_body(id: &str, n: u64, text: usize) -> Result<RecordBody, Error> {
    let any = pseudo_random(n);
    let table = any % 40;
    let is_refused = any.is_multiple_of(REFUSED);

    let column = |name: &str, tag: Option<&str>| -> Result<ColumnUse, Error> {
        let tag = tag.map(str::parse).transpose()?;
        Ok(ColumnUse { name: name.to_owned(), tag, masked: any.is_multiple_of(2) })
    };
    let mut columns = vec![column("id", None)?, column("status", None)?];
    if any.is_multiple_of(PERSONAL) {
        columns.push(column("email", Some("pii.email"))?);
    }
    let relation = RelationUse { schema: "public".into(), relation: format!("t{table}"), columns };

    let (kind, sql) = if any.is_multiple_of(ALTERS) {
        (StatementKind::Alter, format!("ALTER TABLE t{table} ADD COLUMN c{n} text"))
    } else if any.is_multiple_of(CHANGES) {
        (
            StatementKind::Update,
            format!("UPDATE t{table} SET status = 1 WHERE id = {}", any % 1_000_000),
        )
    } else {
        (
            StatementKind::Select,
            format!("SELECT id, status FROM t{table} WHERE id = {}", any % 1_000_000),
        )
    };

    let is_read = kind == StatementKind::Select;
    let (reads, writes) = if is_read { (vec![relation], vec![]) } else { (vec![], vec![relation]) };
    let profile = StatementProfile {
        text: TextValue::Clear(format!("{sql}{}", " ".repeat(text.saturating_sub(sql.len())))),
        kinds: vec![kind],
        reads,
        writes,
        functions: vec![],
        opaque: vec![],
        decision: if is_refused { DecisionKind::Deny } else { DecisionKind::Allow },
        rules: vec!["default.allow".parse()?],
        reason: String::new(),
        epoch: Epoch(1),
        masked_columns: vec![],
        rewritten: false,
    };

    Ok(RecordBody::Intent(Intent {
        statement: id.parse()?,
        session: session_profile(n)?,
        profile,
        protocol: ProtocolKind::Simple,
        effect: if is_refused { StatementEffect::Withheld } else { StatementEffect::Forwarded },
        approval: None,
        binds: BindValues::None,
        inputs: None,
    }))
}

fn disclosure_body(id: &str, n: u64, value_count: u64) -> Result<RecordBody, Error> {
    let any = pseudo_random(n);
    let relation = format!("t{}", any % 40);
    let column = ColumnRef { schema: "public".into(), relation, column: "email".into() };
    let digest = |row| ValueDigest(pseudo_random(1 + any.wrapping_add(row) % CUSTOMERS));
    let possible = any.is_multiple_of(MANY_ROWS).then_some(PossibleDisclosure::Expression);
    Ok(RecordBody::Disclosure(Disclosure {
        statement: id.parse()?,
        session: session_profile(n)?,
        source: DisclosureSource { column, tag: "pii.email".parse()?, groups: vec!["dev".into()] },
        value_count,
        values: DisclosedValues { digests: (0..value_count).map(digest).collect(), possible },
    }))
}

fn outcome_body(id: &str, n: u64) -> Result<RecordBody, Error> {
    let any = pseudo_random(n);
    let sqlstate = any.is_multiple_of(FAILS).then(|| "42P01".to_owned());
    Ok(RecordBody::Outcome(Outcome {
        statement: id.parse()?,
        sqlstate,
        rows: if any.is_multiple_of(MANY_ROWS) { 5_000 } else { any % 100 },
        bytes_out: any % 10_000,
        duration_us: 200 + any % 5_000,
        cancelled: false,
        command_tag: format!("SELECT {}", any % 100),
        rows_changed: String::new(),
    }))
}

async fn fill_lake(ingest: &IngestHandle, wanted: &Wanted) -> Result<(), Error> {
    let source = |n| Source { name: format!("edge-{n}"), chain: ChainState::default() };
    let mut sources: Vec<Source> = (0..wanted.sources).map(source).collect();
    for source in &mut sources {
        source.chain = ingest.resume(&source.name).await?;
    }

    let mut control = Source { name: "control-plane:1".into(), chain: ChainState::default() };
    control.chain = ingest.resume(&control.name).await?;
    for framed in control_events(&mut control, wanted.statements)?.chunks(1_000) {
        ingest.append(&control.name, framed.to_vec()).await?;
    }

    let mut next = 0;
    let mut waiting = std::collections::VecDeque::new();
    while next < wanted.statements {
        for source in &mut sources {
            let mut framed = Vec::new();
            for n in next..(next + wanted.batch).min(wanted.statements) {
                framed.extend(source.statement_records(n, wanted)?);
            }
            next += wanted.batch;
            if framed.is_empty() {
                break;
            }

            waiting.push_back(ingest.submit(&source.name, None, framed).await?);
            if waiting.len() > wanted.pending_batches_max
                && let Some(first) = waiting.pop_front()
            {
                first.wait_for_commit().await?;
            }
        }
    }

    for last in waiting {
        last.wait_for_commit().await?;
    }
    Ok(())
}

/// Returns the number and total size of the files below `directory`.
fn directory_usage(directory: &Path) -> std::io::Result<(u64, u64)> {
    let mut files = 0;
    let mut bytes = 0;
    for entry in std::fs::read_dir(directory)? {
        let entry = entry?;
        let (more, their_bytes) = if entry.path().is_dir() {
            directory_usage(&entry.path())?
        } else {
            (1, entry.metadata()?.len())
        };
        files += more;
        bytes += their_bytes;
    }
    Ok((files, bytes))
}

/// Returns this process's peak memory use, as reported by Linux.
fn peak_memory() -> String {
    let status = std::fs::read_to_string("/proc/self/status").unwrap_or_default();
    let line = status.lines().find(|line| line.starts_with("VmHWM"));
    line.map_or_else(|| "?".to_owned(), |line| line.replace("VmHWM:", "").trim().to_owned())
}

/// Returns the CPU time, in seconds, of the process or thread at `/proc/{of}`.
fn cpu_seconds(of: &str) -> Result<f64, Error> {
    let stat = std::fs::read_to_string(format!("/proc/{of}/stat"))?;
    // After the name: its own time and the kernel's are the twelfth and thirteenth, in hundredths.
    let fields = stat.rsplit_once(") ").ok_or("no times")?.1.split(' ').skip(11).take(2);
    Ok(fields.map(str::parse::<f64>).sum::<Result<f64, _>>()? / 100.0)
}

/// Returns the number of bytes that this process has written, as reported by Linux.
fn bytes_written() -> Result<f64, Error> {
    let counters = std::fs::read_to_string("/proc/self/io")?;
    Ok(counters.lines().find_map(|line| line.strip_prefix("wchar: ")).ok_or("no count")?.parse()?)
}

fn now() -> Timestamp {
    let since = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    Timestamp(i64::try_from(since.as_micros()).unwrap_or(i64::MAX))
}

#[tokio::main]
async fn main() -> Result<(), Error> {
    let wanted = Wanted::from_args(std::env::args().skip(1))?;
    let tables = wanted.directory.join("tables");
    let key = wanted.directory.join("keys/checkpoint.key");
    let mut config = StorageConfig::new(tables, key);
    config.intervals.checkpoint /= wanted.speedup;
    config.replaced_file_ttl /= wanted.speedup;
    config.derives_tables = wanted.derives_tables;
    if wanted.pending_batches_max == 0 {
        config.intervals.commit = Duration::ZERO;
    }

    let begin = Instant::now();
    let lake = Lake::open(&config, Arc::new(now)).await?;
    if wanted.statements == 0 {
        let took = begin.elapsed();
        let status = lake.status();
        println!(
            "opened in {took:.1?} and {}: {} records in {} files, {} files in all",
            peak_memory(),
            status.records,
            status.files,
            directory_usage(&config.directory)?.0
        );
        return Ok(lake.close().await?);
    }

    fill_lake(&lake.ingest(), &wanted).await?;
    // This thread has made the records, which is the edges' work.
    let took = begin.elapsed();
    let own = cpu_seconds("self")? - cpu_seconds("thread-self")?;
    let status = lake.status();
    lake.close().await?;

    let records = status.records as f64;
    println!(
        "{records} records in {took:.1?}: {:.0} a second, {:.0} for each second of the lake's processor time, with merges and {:.0} % of them derived",
        records / took.as_secs_f64(),
        records / own,
        100.0 - 100.0 * status.underived_records as f64 / records
    );
    println!("each record was written {:.1} times", status.written_records as f64 / records);
    let (files, bytes) = directory_usage(&config.directory)?;
    let times = bytes_written()? / bytes as f64;
    println!(
        "{files} files, {bytes} bytes, {times:.1} times as many written with footers and log; peak memory {}",
        peak_memory()
    );

    // In a process of its own, which has no memory from before.
    let again = std::process::Command::new(std::env::current_exe()?)
        .arg(&wanted.directory)
        .args(["--statements", "0"])
        .status()?;
    if again.success() { Ok(()) } else { Err("the lake does not open again".into()) }
}
