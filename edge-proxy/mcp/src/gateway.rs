//! The interface through which the MCP server reaches the rest of the edge.

use std::net::SocketAddr;
use std::sync::Arc;

use serde::Serialize;
use writ_model::delegation::DelegationUsage;
use writ_model::{
    AuthenticationFacts, Delegation, PrincipalId, Secret, SessionChannel, SessionId, Timestamp,
};

use crate::Refusal;
use crate::output::ResultRows;

/// An agent whose token was verified for the current request.
#[derive(Debug, Clone)]
pub struct Caller {
    /// The agent.
    pub agent: PrincipalId,
    /// The delegation under which it acts.
    pub delegation: Delegation,
    /// The facts of its person's single sign-on, if there was one.
    pub authentication: Option<AuthenticationFacts>,
    /// Its token, with which sessions log in.
    pub token: Secret<String>,
    /// The address of the HTTP client.
    pub address: SocketAddr,
    /// True if a trusted proxy forwarded the request, and the server's public URL is HTTPS.
    pub is_behind_tls_proxy: bool,
}

/// The parameters of a new session.
#[derive(Debug)]
pub struct SessionRequest<'a> {
    /// The database, as the agent named it.
    pub database: &'a str,
    /// The tool that uses the session.
    pub channel: SessionChannel,
    /// The id that the session gets.
    pub session: SessionId,
}

/// A table or a view that the agent may read.
#[derive(Debug, Serialize)]
pub struct TableDescription {
    /// The name, with its schema.
    pub name: String,
    /// True for a view. The masks of its tables apply, though its columns are not marked.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub view: bool,
    /// The columns, in order.
    pub columns: Vec<ColumnDescription>,
}

/// A column as the agent sees it.
#[derive(Debug, Serialize)]
pub struct ColumnDescription {
    /// The column's name.
    pub name: String,
    /// Its SQL type.
    pub r#type: String,
    /// The table that its foreign key refers to.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub references: Option<String>,
    /// The tag because of which the agent gets masked values.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub masked: Option<String>,
    /// True if outsiders write the column.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub untrusted: bool,
}

/// An approved template, which is offered as a tool.
#[derive(Debug, Clone)]
pub struct TemplateTool {
    /// The database in which it runs.
    pub database: String,
    /// Its SQL.
    pub sql: String,
    /// Its terms.
    pub terms: writ_model::approval::template::Template,
}

/// A session's approval request, as the control plane knows it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct HeldRequest {
    /// The request's id.
    pub id: String,
    /// The id of the held statement.
    pub statement: String,
    /// The person whose confirmation is still missing.
    pub confirmer: Option<String>,
    /// The approvers, such as "owners, then dba". Empty if a confirmation is enough.
    pub approvers: String,
    /// The impact report.
    pub impact: Option<serde_json::Value>,
    /// The reason that policy holds the statement.
    pub reason: String,
    /// The time until the request expires.
    pub seconds_left: u64,
    /// The request's stage.
    pub stage: RequestStage,
}

/// The stage of an approval request, as far as it shows whether its statement ran.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum RequestStage {
    /// The statement has not run, and still can.
    Open {
        /// True if the request was made under this edge's name.
        is_local: bool,
    },
    /// The statement has not run, and never will. The string is the reason.
    Ended(String),
    /// The statement may have been sent to the database.
    MayHaveRun,
}

/// A request that was refused before it reached a session.
#[derive(Debug)]
pub struct RefusedCall<'a> {
    /// The address of the HTTP client.
    pub address: SocketAddr,
    /// The agent, if its token was valid.
    pub agent: Option<&'a PrincipalId>,
    /// The database that the call named, or an empty string.
    pub database: &'a str,
    /// The SQLSTATE that is closest to the refusal.
    pub sqlstate: &'a str,
    /// The reason.
    pub reason: String,
}

/// The edge, as the MCP server uses it.
#[async_trait::async_trait]
pub trait Gateway: Send + Sync {
    /// Returns the current time.
    fn now(&self) -> Timestamp;
    /// Returns an id that is unique across the fleet.
    fn new_session_id(&self) -> SessionId;
    /// Verifies a bearer token. It must be a delegation's token for this environment.
    fn authenticate(&self, token: &str, address: SocketAddr) -> Result<Caller, Refusal>;
    /// Returns the totals of the caller's delegation on all edges.
    fn usage(&self, caller: &Caller) -> DelegationUsage;
    /// Returns the names of the databases that the caller may connect to.
    fn databases(&self, caller: &Caller) -> Vec<String>;

    /// Returns the database that a call uses if it names none: the only one there is, or else the only
    /// one that the caller may connect to.
    fn default_database(&self, caller: &Caller) -> Option<String>;
    /// Returns the engine of a database. An unknown one counts as PostgreSQL, whose login explains the problem.
    fn engine(&self, database: &str) -> writ_model::config::DatabaseEngine;
    /// Returns up to `count` readable tables that match a search, best first, and whether there are
    /// more.
    async fn tables(
        &self,
        caller: &Caller,
        database: &str,
        search: &str,
        count: usize,
    ) -> Result<(Vec<TableDescription>, bool), Refusal>;
    /// Returns the approved templates that the caller may use.
    fn templates(&self, caller: &Caller) -> Vec<TemplateTool>;

    /// Returns a template's SQL with these values as literals. `None` among them is NULL.
    fn fill_template(&self, template: &TemplateTool, values: &[Option<String>]) -> Option<String>;

    /// Starts a session, and logs in with the caller's token.
    async fn connect(
        &self,
        caller: &Caller,
        request: SessionRequest<'_>,
    ) -> Result<Box<dyn GatewaySession>, Refusal>;
    /// Returns the approval requests of one of the caller's sessions, oldest first. Returns `None`
    /// if the control plane does not answer.
    async fn approval_requests(
        &self,
        caller: &Caller,
        session: &SessionId,
    ) -> Option<Vec<HeldRequest>>;
    /// Cancels a request that was made under this edge's name, unless its grant is used.
    async fn cancel_approval(&self, request: &HeldRequest, reason: &str);
    /// Writes the audit record of a refused request.
    fn record_refusal(&self, call: RefusedCall<'_>);
}

/// The result of a statement that succeeded.
#[derive(Debug, Clone, Default, PartialEq)]
pub struct Completed {
    /// The command tag, such as `DELETE 3`.
    pub command: String,
    /// The rows and the notices.
    pub rows: ResultRows,
}

/// The reason that a statement did not succeed.
#[derive(Debug)]
pub enum Failed {
    /// The statement was refused or rolled back. The session is still usable.
    Rejected(Refusal),
    /// Like `Rejected`, but the statement changed too many rows, and its next run is held for approval.
    NeedsApproval(Refusal),
    /// The session ended, so the statement's effect is unknown.
    Lost(Refusal),
}

/// Cancels the running or held statement of one session.
pub type CancelHandle = Arc<dyn Fn() + Send + Sync>;

/// A logged-in session of any engine. Dropping it cancels its statement and ends it.
#[async_trait::async_trait]
pub trait GatewaySession: Send {
    /// Runs one statement. The database stops after `rows_max` rows, unless that is 0. `on_held` receives the id of each
    /// approval request that the statement waits for.
    async fn run(
        &mut self,
        sql: &str,
        rows_max: i32,
        on_held: &HoldCallback<'_>,
    ) -> Result<Completed, Failed>;
    /// Returns true if an idle session can take a statement.
    fn is_usable(&mut self) -> bool;
    /// Returns true if the session has sent a notice.
    fn had_notice(&self) -> bool;
    /// Returns a handle that works while a statement runs.
    fn cancel_handle(&self) -> CancelHandle;
}

/// Receives the id of an approval request.
pub type HoldCallback<'a> = dyn Fn(&str) + Sync + 'a;
