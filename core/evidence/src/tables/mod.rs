//! The population tables: their row types and SQL schemas. Each table is stored as JSON Lines.

mod oversight;
mod schemas;

use std::io::{self, Write};

use serde::{Deserialize, Serialize};

pub use self::oversight::{AlertRow, DeploymentRow, DetectionDay, ReviewItemRow};
pub use self::schemas::{TABLE_SCHEMAS, TableShape, duckdb_load_sql};
use crate::moment::Moment;
use crate::text::SharedStr;

/// The period and the thresholds, stored as a table so that the queries need no parameters.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct PeriodSettings {
    /// The start of the period.
    pub period_start: Moment,
    /// The end of the period, exclusive.
    pub period_end: Moment,
    /// Days without use after which an account is dormant.
    pub dormant_days: i64,
    /// Hours allowed for disabling a terminated user.
    pub leaver_hours: i64,
    /// Maximum number of days between access reviews.
    pub review_days: i64,
    /// Failed logins per user name and hour that are listed for review.
    pub refused_burst: i64,
    /// Rows per statement that count as bulk retrieval.
    pub bulk_rows: i64,
    /// Statements that started before this time must have an outcome.
    pub outcome_before: Moment,
    /// Days allowed for closing an alert.
    pub alert_days: i64,
}

/// A statement that a client sent.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[allow(missing_docs)] // documented in docs/reference/lake-tables.md, whose names these are
pub struct StatementRow {
    pub time: Moment,
    #[serde(default)]
    pub lake_index: u64,
    pub statement_id: SharedStr,
    pub actor_user: Option<SharedStr>,
    pub actor_kind: SharedStr,
    pub on_behalf_of: SharedStr,
    pub environment: SharedStr,
    pub database: SharedStr,
    pub statement_text: Option<SharedStr>,
    pub statement_kinds: SharedStr,
    pub decision: SharedStr,
    pub effect: SharedStr,
    pub rules: SharedStr,
    pub epoch: i64,
    pub approval_id: Option<SharedStr>,
    pub rows: Option<i64>,
    pub sqlstate: Option<SharedStr>,
    pub ended_at: Option<Moment>,
    #[serde(flatten)]
    pub record: RecordOrigin,
    /// True if the environment was protected at that time.
    pub protected: bool,
}

/// The edge that wrote a record, and the record's number there.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[allow(missing_docs)]
pub struct RecordOrigin {
    pub source: SharedStr,
    pub seq: u64,
}

/// A column that a statement used.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[allow(missing_docs)]
pub struct AccessRow {
    pub time: Moment,
    #[serde(default)]
    pub lake_index: u64,
    pub statement_id: SharedStr,
    pub actor_user: SharedStr,
    pub environment: SharedStr,
    pub database: SharedStr,
    pub relation_name: SharedStr,
    pub column_name: SharedStr,
    pub operation: SharedStr,
    pub tag: Option<SharedStr>,
    pub masked: bool,
    pub effect: SharedStr,
}

/// A client session.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[allow(missing_docs)]
pub struct SessionRow {
    pub time: Moment,
    #[serde(default)]
    pub lake_index: u64,
    pub session_id: SharedStr,
    pub actor_user: SharedStr,
    pub environment: SharedStr,
    pub database: SharedStr,
    pub authentication: SharedStr,
    pub tls: Option<bool>,
    pub ended_at: Option<Moment>,
    #[serde(flatten)]
    pub controls: crate::checks::sessions::SessionControlColumns,
    #[serde(flatten)]
    pub client: SessionClient,
}

/// The origin of a session.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[allow(missing_docs)]
pub struct SessionClient {
    pub client_address: SharedStr,
    pub application_name: SharedStr,
}

/// A failed login.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[allow(missing_docs)]
pub struct FailedLoginRow {
    pub time: Moment,
    #[serde(default)]
    pub lake_index: u64,
    pub client_address: SharedStr,
    pub claimed_user: SharedStr,
    pub database: SharedStr,
    pub sqlstate: SharedStr,
}

/// A query against the audit log.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[allow(missing_docs)]
pub struct RecordRead {
    pub time: Moment,
    #[serde(default)]
    pub lake_index: u64,
    pub reader: SharedStr,
    pub statement_text: Option<SharedStr>,
}

/// An approval request.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[allow(missing_docs)]
pub struct ApprovalRow {
    pub approval_id: SharedStr,
    pub time: Moment,
    pub status: SharedStr,
    pub actor_user: SharedStr,
    pub on_behalf_of: SharedStr,
    pub statement_text: Option<SharedStr>,
    pub approved_by: Option<SharedStr>,
    pub granted_at: Option<Moment>,
    pub used_at: Option<Moment>,
    /// True if the rule asked for no approver, and the person that the requester acts for confirmed.
    pub confirmation_only: bool,
    /// The ticket references that the rules required, comma-separated and empty if there are none.
    pub ticket: SharedStr,
    /// True if the rules required a ticket reference.
    pub ticket_required: bool,
    /// True if the request puts a service in observe mode.
    pub observe_mode: bool,
}

/// An execution under an approval. The digests cover the text, values, session, role, search path and resolved names.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[allow(missing_docs)]
pub struct ApprovalUse {
    pub approval_id: SharedStr,
    pub session_id: SharedStr,
    pub statement_id: SharedStr,
    pub used_at: Moment,
    pub approved_digest: Option<SharedStr>,
    pub used_digest: Option<SharedStr>,
}

/// An account that existed during the period.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[allow(missing_docs)]
pub struct AccountRow {
    pub principal: SharedStr,
    pub kind: SharedStr,
    pub groups: SharedStr,
    pub on_behalf_of: SharedStr,
    pub state_at_end: SharedStr,
    pub added_at: Moment,
    pub added_by: SharedStr,
    pub disabled_at: Option<Moment>,
    pub idle_days: Option<i64>,
    pub left_at: Option<Moment>,
    pub hours_to_disable: Option<i64>,
    pub sessions_after_leaving: i64,
    /// Days since the last access review, or since creation if there was none.
    pub review_age_days: Option<i64>,
}

/// A change to a principal, its groups or its passwords.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[allow(missing_docs)]
pub struct AccountChange {
    pub time: Moment,
    pub event_seq: u64,
    pub kind: SharedStr,
    pub subject: SharedStr,
    pub actor: SharedStr,
    pub before: SharedStr,
    pub after: SharedStr,
    /// The second administrator's approval of the change, and empty if there is none.
    pub approval_id: SharedStr,
}

/// A change to policies, classifications, databases or environments.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[allow(missing_docs)]
pub struct RuleChange {
    pub time: Moment,
    pub event_seq: u64,
    pub kind: SharedStr,
    pub actor: SharedStr,
    pub summary: SharedStr,
}

/// The cryptographic modules that the nodes used from some time on.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[allow(missing_docs)]
pub struct CryptoModules {
    pub time: Moment,
    pub event_seq: u64,
    /// The name, version and mode of each module, separated by commas.
    pub modules: SharedStr,
}

/// A denied administrative command.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[allow(missing_docs)]
pub struct RefusedCommand {
    pub time: Moment,
    pub event_seq: u64,
    pub actor: SharedStr,
    pub command: SharedStr,
    pub reason: SharedStr,
    pub unnamed: u64,
}

/// A source of audit records that was active in the period.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[allow(missing_docs)]
pub struct StreamRow {
    pub source: SharedStr,
    pub first_seq: u64,
    pub last_seq: u64,
    pub records: u64,
    pub lost: u64,
    pub unclean_starts: u64,
    /// NULL for the control plane and the lake, where an idle source cannot be distinguished from a failed one.
    pub reaches_period_end: Option<bool>,
}

/// The session counts of one database on one day.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[allow(missing_docs)]
pub struct ServerDay {
    pub database: SharedStr,
    pub day: SharedStr,
    pub counted_by_server: Option<i64>,
    pub opened_by_edges: Option<i64>,
    /// Connections attributed to Writ that started during a counter reading and may have been direct.
    pub uncertain: i64,
    /// NULL if the counter was not read.
    pub counter_reset: Option<bool>,
}

/// A login role on a database server.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[allow(missing_docs)]
pub struct ServerRole {
    pub database: SharedStr,
    pub role: SharedStr,
    pub can_login: bool,
    pub superuser: bool,
    pub used_by_writ: bool,
    pub valid_until: Option<Moment>,
}

/// All population tables.
#[derive(Debug, Clone, PartialEq, Eq)]
#[allow(missing_docs)]
pub struct PopulationTables {
    pub settings: PeriodSettings,
    pub statements: Vec<StatementRow>,
    pub access: Vec<AccessRow>,
    pub sessions: Vec<SessionRow>,
    pub connections_refused: Vec<FailedLoginRow>,
    pub approvals: Vec<ApprovalRow>,
    pub approval_uses: Vec<ApprovalUse>,
    pub accounts: Vec<AccountRow>,
    pub account_changes: Vec<AccountChange>,
    pub rule_changes: Vec<RuleChange>,
    pub refused_commands: Vec<RefusedCommand>,
    pub crypto_modules: Vec<CryptoModules>,
    pub streams: Vec<StreamRow>,
    pub server_sessions: Vec<ServerDay>,
    pub server_roles: Vec<ServerRole>,
    pub record_reads: Vec<RecordRead>,
    pub alerts: Vec<AlertRow>,
    pub detection_days: Vec<DetectionDay>,
    pub review_items: Vec<ReviewItemRow>,
    pub deployments: Vec<DeploymentRow>,
}

/// Type-erased access to a table's rows.
pub(crate) trait TableRows {
    /// Returns the number of rows.
    fn count(&self) -> usize;
    /// Writes up to `most` rows as JSON Lines.
    fn write(&self, most: usize, out: &mut dyn Write) -> io::Result<()>;
}

impl<T: Serialize> TableRows for Vec<T> {
    fn count(&self) -> usize {
        self.len()
    }
    fn write(&self, most: usize, out: &mut dyn Write) -> io::Result<()> {
        self.iter().take(most).try_for_each(|row| write_json_line(row, out))
    }
}

impl TableRows for PeriodSettings {
    fn count(&self) -> usize {
        1
    }
    fn write(&self, _: usize, out: &mut dyn Write) -> io::Result<()> {
        write_json_line(self, out)
    }
}

fn write_json_line(row: &impl Serialize, out: &mut dyn Write) -> io::Result<()> {
    // Write each line at once, because the compressor has a cost per call.
    let mut line = serde_json::to_vec(row)?;
    line.push(b'\n');
    out.write_all(&line)
}

impl PopulationTables {
    /// Returns the rows of the named table.
    pub(crate) fn rows(&self, table: &str) -> io::Result<&dyn TableRows> {
        Ok(match table {
            "settings" => &self.settings,
            "statements" => &self.statements,
            "access" => &self.access,
            "sessions" => &self.sessions,
            "connections_refused" => &self.connections_refused,
            "approvals" => &self.approvals,
            "approval_uses" => &self.approval_uses,
            "accounts" => &self.accounts,
            "account_changes" => &self.account_changes,
            "rule_changes" => &self.rule_changes,
            "refused_commands" => &self.refused_commands,
            "crypto_modules" => &self.crypto_modules,
            "streams" => &self.streams,
            "server_sessions" => &self.server_sessions,
            "server_roles" => &self.server_roles,
            "record_reads" => &self.record_reads,
            "alerts" => &self.alerts,
            "detection_days" => &self.detection_days,
            "review_items" => &self.review_items,
            "deployments" => &self.deployments,
            other => return Err(io::Error::other(format!("unknown table `{other}`"))),
        })
    }

    /// Writes one table as JSON Lines.
    pub fn write_table(&self, table: &str, out: &mut dyn Write) -> io::Result<()> {
        self.rows(table)?.write(usize::MAX, out)
    }
}
