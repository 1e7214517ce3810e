//! Runs `writ evidence export` for the compliance page, which shows the results of that very pack.
//!
//! An export holds its period's records in memory. It runs as a child process, so that a large one
//! cannot exhaust the control plane's own memory.

use std::fmt;
use std::fs::File;
use std::io::{self, BufReader};
use std::path::Path;
use std::process::Stdio;
use std::sync::{Arc, Weak};
use std::time::Duration;

use serde::de::{IgnoredAny, SeqAccess, Visitor};
use serde::{Deserialize, Deserializer};
use tokio::process::Command;
use tokio::sync::watch;
use tokio_util::task::AbortOnDropHandle;
use url::Url;
use writ_evidence::Moment;
use writ_evidence::checks::TestKind;
use writ_evidence::details::ItemDetail;
use writ_evidence::evidence::{RESULTS_FILE, TestStatus};

use crate::error::PageResult;
use crate::lake::sql_timestamp;
use crate::session::BrowserSession;
use crate::user::SignedInUser;

/// The number of exports that run at once. Further ones wait.
pub(crate) const CONCURRENT_EXPORTS_MAX: usize = 1;
/// The time after which an export is stopped, and for which a finished pack can be downloaded.
const EXPORT_TIMEOUT: Duration = Duration::from_secs(10 * 60);
const PACK_RETENTION: Duration = Duration::from_secs(30 * 60);
/// An edge without a counter reading for this long is late.
const COUNTER_READING_AGE_MICROS_MAX: i64 = 5 * 60 * 1_000_000;
/// The number of exceptions that are kept for each test. The pack has all of them.
const EXCEPTIONS_PER_TEST_MAX: usize = 10;

/// The options of an export.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct PackOptions {
    /// The framework's name on the command line.
    pub(crate) framework: &'static str,
    pub(crate) from: Moment,
    /// `None` stands for the latest time up to which the edges have reported.
    pub(crate) to: Option<Moment>,
    pub(crate) dormant_days: u32,
    pub(crate) leaver_hours: u32,
    pub(crate) review_days: u32,
    pub(crate) alert_days: u32,
}

impl PackOptions {
    /// Returns the command that exports the pack for the period that ends at `end`.
    fn export_command(&self, program: &Path, end: Moment) -> Command {
        let mut command = Command::new(program);
        command.args(["evidence", "export", "--json", "--framework", self.framework]);
        command.args([format!("--from={}", self.from), format!("--to={end}")]);
        command.arg(format!("--dormant-days={}", self.dormant_days));
        command.arg(format!("--leaver-hours={}", self.leaver_hours));
        command.arg(format!("--review-days={}", self.review_days));
        command.arg(format!("--alert-days={}", self.alert_days));
        command
    }

    /// Returns the name of the pack's directory for the period that ends at `end`.
    fn pack_name(&self, end: Moment) -> String {
        let first_day = self.from.start_of_day();
        let last_day = end.start_of_day();
        format!("writ-{}-{}-to-{}", self.framework, first_day.short(), last_day.short())
    }
}

/// The result of one test, as in the pack's `results.json`.
#[derive(Deserialize)]
pub struct TestOutcome {
    pub(crate) id: String,
    pub(crate) kind: TestKind,
    pub(crate) status: TestStatus,
    /// The size of the population.
    pub(crate) cases: u64,
    /// One element for each item found.
    pub(crate) items: Vec<IgnoredAny>,
    #[serde(deserialize_with = "first_details")]
    pub(crate) details: Vec<ItemDetail>,
}

/// The parts of `results.json` that the page shows.
#[derive(Deserialize)]
pub(crate) struct PackResults {
    /// The mismatches between the records and the signed checkpoints.
    pub(crate) mismatches: Vec<String>,
    /// The reasons why the audit log may be incomplete.
    pub(crate) incomplete: Vec<String>,
    pub(crate) tests: Vec<TestOutcome>,
}

/// The parts of the command's output that the page shows.
#[derive(Deserialize)]
pub(crate) struct PackSummary {
    pub(crate) records: u64,
    pub(crate) conclusion: String,
}

/// A finished pack.
pub(crate) struct EvidencePack {
    pub(crate) summary: PackSummary,
    pub(crate) results: PackResults,
    /// The name of the pack's directory.
    pub(crate) name: String,
    /// A tar archive of that directory, in a file without a name.
    pub(crate) archive: File,
}

type ExportOutcome = Option<Result<Arc<EvidencePack>, String>>;

/// An export that is running or has finished. Dropping it stops the export.
pub(crate) struct EvidenceExport {
    pub(crate) id: String,
    pub(crate) options: PackOptions,
    pub(crate) started_at: Moment,
    /// The end of the period.
    pub(crate) end: Moment,
    /// `None` while the export is running.
    pub(crate) outcome: watch::Receiver<ExportOutcome>,
    _task: AbortOnDropHandle<()>,
}

impl EvidenceExport {
    /// Starts exporting an evidence pack (audit records and compliance reports) for `user`. The
    /// export runs the `writ` command in a background task, and publishes its result in `outcome`.
    ///
    /// A browser session has at most one export, so this one replaces and stops the previous one.
    pub(crate) async fn start(user: &SignedInUser, options: PackOptions) -> PageResult<Arc<Self>> {
        // The command makes its own connection to the lake (the audit log's server) as this user,
        // so only the address and the token of this login are kept.
        let (address, login) =
            user.log_in_to_lake().await.map(|(lake, login)| (lake.address, login))?;
        let console = Arc::clone(&user.console);
        let started_at = Moment::from_micros(user.now());
        let url = lake_url(&address, &user.principal.id, &login.token, &console.settings.ca_file);

        // By default, the period ends at the latest time up to which all running edges (Writ's
        // proxies) have reported. A later end would make healthy edges look late.
        let period_end = match options.to {
            Some(period_end) => period_end,
            None => latest_counter_coverage_time(user, options.from, started_at).await?,
        };
        let mut command = options.export_command(&console.settings.program, period_end);
        command.env_clear().env("WRIT_LAKE_URL", url.unwrap_or_default());
        let pack_name = options.pack_name(period_end);

        // The session will own this export and its task. The task's reference back to the session
        // is weak, so that it does not keep the session alive.
        let (outcome_sender, outcome) = watch::channel(None);
        let session: Weak<BrowserSession> = Arc::downgrade(&user.session);
        let task = tokio::spawn(async move {
            // The permit limits the number of exports that run at once.
            let permit = console.exports.acquire().await;
            let export = run_export_command(command, &console.settings.export_dir, pack_name);
            let finished = tokio::time::timeout(EXPORT_TIMEOUT, export).await;
            drop(permit);

            let result = match finished {
                Ok(Ok(pack)) => Ok(Arc::new(pack)),
                Ok(Err(error)) => Err(error.to_string()),
                Err(_) => Err("the export took more than 10 minutes".to_owned()),
            };
            outcome_sender.send_replace(Some(result));

            // The pack can be downloaded for a while, and is then discarded. A later export would
            // have stopped this task, so the session's export is this one.
            tokio::time::sleep(PACK_RETENTION).await;
            let expired_export = session.upgrade().and_then(|session| session.export.lock().take());
            drop(expired_export);
        });

        // The export owns its task, so dropping the export stops the command.
        let id = user.console.random_secret();
        let _task = AbortOnDropHandle::new(task);
        let export = Arc::new(Self { id, options, started_at, end: period_end, outcome, _task });
        *user.session.export.lock() = Some(Arc::clone(&export));
        Ok(export)
    }
}

/// Returns the latest time before which every running edge has read its databases' connection
/// counters. A period that ended later would make healthy edges look late.
async fn latest_counter_coverage_time(
    user: &SignedInUser,
    from: Moment,
    now: Moment,
) -> PageResult<Moment> {
    let query = format!(
        "SELECT min(last) AS last FROM (SELECT max(\"at\") AS last FROM records \
         WHERE kind = 'server_sessions' AND \"at\" > {} GROUP BY source, database_name) readings",
        sql_timestamp(now.micros() - COUNTER_READING_AGE_MICROS_MAX)
    );
    let last = user.lake_session().await?.query_row(query).await?.and_then(|row| row.time("last"));
    Ok(last.map(Moment::from_micros).filter(|last| from < *last && *last < now).unwrap_or(now))
}

fn lake_url(address: &str, user: &str, token: &str, ca_file: &Path) -> Option<String> {
    let mut url = Url::parse(&format!("postgresql://{address}/lake")).ok()?;
    url.set_username(user).ok()?;
    url.set_password(Some(token)).ok()?;
    url.query_pairs_mut().append_pair("sslrootcert", ca_file.to_str()?);
    Some(url.into())
}

/// Runs `command`, which writes an evidence pack called `name` in a temporary directory under
/// `export_dir`. Returns the pack's results and an archive of its files.
async fn run_export_command(
    mut command: Command,
    export_dir: &Path,
    name: String,
) -> io::Result<EvidencePack> {
    std::fs::create_dir_all(export_dir)?;
    let scratch_dir = tempfile::tempdir_in(export_dir)?;
    let pack_dir = scratch_dir.path().join(&name);

    command.arg("--out").arg(&pack_dir).stdin(Stdio::null()).kill_on_drop(true);
    let output = command.output().await?;

    // A printed summary counts as success, whatever the exit status. The command also fails if it
    // wrote a pack whose records do not verify, and the page shows that.
    let Ok(summary) = serde_json::from_slice(&output.stdout) else {
        let stderr = String::from_utf8_lossy(&output.stderr);
        let last_error = stderr.lines().rev().find_map(|line| line.strip_prefix("writ: "));
        let message = match last_error {
            Some(reason) => reason.to_owned(),
            None => format!("the export ended with {}", output.status),
        };
        return Err(io::Error::other(message));
    };

    let read_and_archive = move || {
        let results_file = File::open(pack_dir.join(RESULTS_FILE))?;
        let results = serde_json::from_reader(BufReader::new(results_file))?;

        // The archive's file has no name, so it outlives the temporary directory.
        let archive_file = tempfile::tempfile_in(scratch_dir.path())?;
        let mut builder = tar::Builder::new(archive_file);
        builder.mode(tar::HeaderMode::Deterministic);
        builder.append_dir_all(&name, &pack_dir)?;
        let archive = builder.into_inner()?;
        Ok(EvidencePack { summary, results, archive, name })
    };
    tokio::task::spawn_blocking(read_and_archive).await?
}

/// Reads the first [`EXCEPTIONS_PER_TEST_MAX`] elements of a list, and skips the rest.
fn first_details<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Vec<ItemDetail>, D::Error> {
    struct PrefixVisitor;
    impl<'de> Visitor<'de> for PrefixVisitor {
        type Value = Vec<ItemDetail>;
        fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
            f.write_str("a list")
        }
        fn visit_seq<A: SeqAccess<'de>>(self, mut list: A) -> Result<Self::Value, A::Error> {
            let mut first = Vec::new();
            while let Some(detail) = list.next_element()? {
                first.extend((first.len() < EXCEPTIONS_PER_TEST_MAX).then_some(detail));
            }
            Ok(first)
        }
    }
    deserializer.deserialize_seq(PrefixVisitor)
}
