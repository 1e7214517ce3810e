//! Connects the MCP server to the rest of the edge. Each statement from a tool runs in an ordinary
//! session, over a stream inside this process.

mod session;

use std::net::SocketAddr;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use tokio::net::TcpListener;
use tokio::sync::watch;
use writ_audit::record::ConnectionRefused;
use writ_decision::VisibleColumn;
use writ_edge_mcp::gateway::{
    Caller, ColumnDescription, Gateway, GatewaySession, HeldRequest, RefusedCall, RequestStage,
    SessionRequest, TableDescription, TemplateTool,
};
use writ_edge_mcp::{CALL_TIME_MAX, QUERY_ROWS_MAX, Refusal};
use writ_enforcement::ApprovedTemplate;
use writ_model::approval::{BASIS_CHANGED_REASON, MORE_ROWS_REASON};
use writ_model::config::DatabaseEngine;
use writ_model::delegation::DelegationUsage;
use writ_model::{Catalog, Relation, Secret, SessionChannel, SessionId, Timestamp};
use writ_node::http_listener::{HttpConfig, HttpListener};
use writ_node::token::TokenError;
use writ_proto::v1::{self, ApprovalStatus};

use self::session::{ToolSession, to_mcp_refusal};
use crate::accept::ClientAcceptor;
use crate::database::registry::served::ServedDatabase;
use crate::local_client::caller_gate::CallerGate;
use crate::local_client::{LocalConnector, LocalLogin};
use crate::login::delegation::{ClientOrigin, describe_client_for_policy};
use crate::refusal::no_config_refusal;
use crate::start_error::StartError;

pub use writ_edge_mcp::ServerSettings;

/// The maximum number of HTTP connections. A further one evicts the oldest.
const CONNECTIONS_MAX: usize = 4_096;
/// The time after a response at which a connection is closed. HTTP clients drop an idle connection
/// well before, so a long call does not run into it.
const IDLE_TIME_MAX: Duration = Duration::from_secs(10 * 60);
/// The `application_name` of the tools' sessions.
const MCP_APPLICATION_NAME: &str = "writ-mcp";

/// The configuration of the MCP server.
#[derive(Debug, Clone)]
pub struct McpConfig {
    /// The listener.
    pub http: HttpConfig,
    /// The addresses at which clients reach the server and the console.
    pub settings: ServerSettings,
}

/// The MCP server's listener, before the edge serves.
pub(crate) struct McpListener(HttpListener, McpConfig);

impl McpListener {
    pub(crate) fn new(socket: TcpListener, config: &McpConfig) -> Result<Self, StartError> {
        let listener = HttpListener::new(socket, &config.http, CONNECTIONS_MAX, IDLE_TIME_MAX)?;
        Ok(Self(listener, config.clone()))
    }

    /// Returns the task that serves MCP clients until `stopped` becomes true.
    pub(crate) fn serve(
        self,
        name: String,
        data_dir: &Path,
        connector: LocalConnector,
        mut stopped: watch::Receiver<bool>,
    ) -> impl Future<Output = ()> + use<> {
        let gateway = EdgeGateway {
            name,
            is_tls: self.1.http.tls.is_some(),
            acceptor: Arc::clone(&connector.acceptor),
            connector,
        };
        let stop = async move { drop(stopped.wait_for(|stopped| *stopped).await) };
        writ_edge_mcp::serve(
            self.0,
            self.1.settings,
            Arc::new(gateway),
            data_dir.join("mcp-changes"),
            stop,
        )
    }
}

struct EdgeGateway {
    /// This edge's name.
    name: String,
    /// True if the listener uses TLS.
    is_tls: bool,
    acceptor: Arc<ClientAcceptor>,
    connector: LocalConnector,
}

impl EdgeGateway {
    /// Returns the gate that a `query` of the caller would get.
    fn gate_for_caller(
        &self,
        caller: &Caller,
        database: &Arc<dyn ServedDatabase>,
    ) -> Result<CallerGate, Refusal> {
        let client = describe_client_for_policy(
            &caller.agent,
            caller.authentication.as_ref(),
            Some(&caller.delegation),
            caller.address,
            SessionChannel::Query,
            MCP_APPLICATION_NAME,
        );
        self.connector.caller_gate(database, client, self.now()).map_err(to_mcp_refusal)
    }

    /// Converts the control plane's record of an approval request into what an MCP tool reports.
    fn to_held_request(&self, approval: v1::Approval) -> HeldRequest {
        // The agent needs to know whether its held statement can still run, never will, or may have
        // run already. A request that was cancelled for one of these two reasons may have been
        // replaced by a new one, under which the statement ran.
        let is_local = approval.sessions.iter().any(|session| session.edge == self.name);
        let may_have_been_replaced =
            [BASIS_CHANGED_REASON, MORE_ROWS_REASON].contains(&approval.ended_reason.as_str());
        let stage = match approval.status() {
            ApprovalStatus::Pending | ApprovalStatus::Granted => RequestStage::Open { is_local },
            // A grant may have been used before it was revoked, so these cases count as run.
            _ if approval.sessions_executed > 0 || may_have_been_replaced => {
                RequestStage::MayHaveRun
            }
            ApprovalStatus::Used | ApprovalStatus::Revoked | ApprovalStatus::Unspecified => {
                RequestStage::MayHaveRun
            }
            ApprovalStatus::Denied | ApprovalStatus::Expired | ApprovalStatus::Cancelled => {
                RequestStage::Ended(approval.ended_reason.clone())
            }
        };

        // Policy can require a person to confirm the request. That person is named only while the
        // confirmation is missing.
        let request = approval.request.unwrap_or_default();
        let is_unconfirmed = request.confirm && approval.confirmed_at_micros == 0;
        let milliseconds_left = Timestamp(approval.expires_at_micros).since(self.now()).0;
        HeldRequest {
            approvers: writ_model::ApprovalStep::describe_all(&request.steps()),
            impact: request.impact_report_json(),
            id: approval.id,
            statement: request.idempotency_key,
            confirmer: is_unconfirmed.then_some(approval.confirmer),
            reason: request.reason,
            seconds_left: milliseconds_left / 1_000,
            stage,
        }
    }
}

#[async_trait::async_trait]
impl Gateway for EdgeGateway {
    fn now(&self) -> Timestamp {
        (self.acceptor.login.services.clock)()
    }

    fn new_session_id(&self) -> SessionId {
        (self.acceptor.login.new_session_id)()
    }

    /// Verifies the bearer token of an MCP request, and returns the agent that it identifies.
    ///
    /// The token must belong to a delegation, in which a person gives an agent temporary access.
    fn authenticate(&self, token: &str, address: SocketAddr) -> Result<Caller, Refusal> {
        let Some(config) = self.acceptor.login.databases.config() else {
            return Err(to_mcp_refusal(no_config_refusal().into()));
        };

        let verified = match self.acceptor.authenticator.verify_token(&config, token) {
            Ok(verified) => verified,
            Err(TokenError::Ended) => {
                let reason = "the delegation has ended: it was stopped, or its person logged out or was disabled";
                return Err(Refusal::invalid_token(reason));
            }
            Err(error) => {
                // Keep only the first clause. The rest tells a person how to log in.
                let message = error.to_string();
                let reason = message.split(';').next().unwrap_or_default();
                return Err(Refusal::invalid_token(reason));
            }
        };

        // The token of a deployment or a run is a delegation too, but it is not accepted here.
        let delegation = verified.delegation().filter(|delegation| delegation.acts_for().is_some());
        let Some(delegation) = delegation.cloned() else {
            return Err(Refusal::invalid_token("the token is not for a delegation"));
        };

        Ok(Caller {
            delegation,
            agent: verified.principal().clone(),
            authentication: verified.authentication().cloned(),
            token: Secret::new(token.to_owned()),
            address,
            is_behind_tls_proxy: false,
        })
    }

    fn usage(&self, caller: &Caller) -> DelegationUsage {
        let ledger = self.acceptor.login.databases.ledger();
        let now = self.now();
        ledger.account(&caller.agent, now).delegation_usage(&caller.delegation.id, now)
    }

    fn databases(&self, caller: &Caller) -> Vec<String> {
        let databases = &self.acceptor.login.databases;
        let config = self.acceptor.login.databases.config();
        let names = config.iter().flat_map(|config| config.databases.keys());
        let may_connect = |name: &&_| {
            databases.get(name).is_some_and(|it| self.gate_for_caller(caller, &it).is_ok())
        };
        names.filter(may_connect).map(ToString::to_string).collect()
    }

    fn default_database(&self, caller: &Caller) -> Option<String> {
        let config = self.acceptor.login.databases.config()?;
        // Evaluating policy would cost more than most queries do.
        let mut names = match config.databases.len() {
            1 => config.databases.keys().map(ToString::to_string).collect(),
            _ => self.databases(caller),
        };
        if names.len() == 1 { names.pop() } else { None }
    }

    fn engine(&self, database: &str) -> DatabaseEngine {
        self.connector.engine(database)
    }

    async fn tables(
        &self,
        caller: &Caller,
        database: &str,
        search: &str,
        count: usize,
    ) -> Result<(Vec<TableDescription>, bool), Refusal> {
        let database = self.connector.ready_database(database).await.map_err(to_mcp_refusal)?;
        let gate = self.gate_for_caller(caller, &database)?;
        let search = search.to_owned();
        let described = tokio::task::spawn_blocking(move || {
            let (tables, has_more) = gate.readable_tables(&search, count);
            (tables.into_iter().map(|it| describe_table(gate.catalog(), it)).collect(), has_more)
        });
        described.await.map_err(|_| Refusal::unavailable("the edge is shutting down"))
    }

    fn templates(&self, caller: &Caller) -> Vec<TemplateTool> {
        let databases = &self.acceptor.login.databases;
        let names: std::collections::BTreeSet<_> =
            databases.templates().iter().map(|it| it.database.clone()).collect();
        let gates = names
            .iter()
            .filter_map(|name| self.gate_for_caller(caller, &databases.get(name)?).ok());
        let tool = |it: Arc<ApprovedTemplate>| TemplateTool {
            database: it.database.to_string(),
            sql: it.sql.clone(),
            terms: it.terms.clone(),
        };
        gates.flat_map(|gate| gate.usable_templates()).map(tool).collect()
    }

    fn fill_template(&self, template: &TemplateTool, values: &[Option<String>]) -> Option<String> {
        self.connector.fill_template(&template.database, &template.sql, values)
    }

    /// Opens a database session inside this edge, in which an MCP tool runs SQL as the agent
    /// `caller`.
    async fn connect(
        &self,
        caller: &Caller,
        request: SessionRequest<'_>,
    ) -> Result<Box<dyn GatewaySession>, Refusal> {
        let SessionRequest { database, channel, session } = request;
        let is_tls = self.is_tls || caller.is_behind_tls_proxy;
        let origin =
            ClientOrigin { address: caller.address, is_tls, channel, session, script: None };

        // Only the query tool has limits on the number of rows and on time.
        let is_query = channel == SessionChannel::Query;
        let (masked_columns_sender, masked_columns) = watch::channel(Vec::new());
        let login = LocalLogin {
            masked_columns: Some(masked_columns_sender),
            user: caller.agent.name().to_owned(),
            token: caller.token.clone(),
            application: MCP_APPLICATION_NAME,
            origin,
            rows_max: is_query.then_some(QUERY_ROWS_MAX),
            statement_time_max: is_query.then_some(CALL_TIME_MAX),
        };

        let client = self.connector.connect(database, login).await.map_err(to_mcp_refusal)?;

        // If the database does not enforce the time limit, the session cancels late statements.
        let needs_own_timer = is_query && !client.enforces_time_limit();
        let time_limit = if needs_own_timer { Some(CALL_TIME_MAX) } else { None };
        Ok(Box::new(ToolSession { client, time_limit, masked_columns }))
    }

    async fn approval_requests(
        &self,
        caller: &Caller,
        session: &SessionId,
    ) -> Option<Vec<HeldRequest>> {
        let approvals = &self.acceptor.login.services.approvals;
        let found =
            approvals.find_approvals(session.to_string(), caller.delegation.id.to_string()).await;
        Some(found.ok()?.into_iter().map(|approval| self.to_held_request(approval)).collect())
    }

    async fn cancel_approval(&self, request: &HeldRequest, reason: &str) {
        self.acceptor
            .login
            .services
            .approvals
            .withdraw_from_request(&request.id, &request.statement, reason)
            .await;
    }

    fn record_refusal(&self, call: RefusedCall<'_>) {
        let RefusedCall { address, agent, database, sqlstate, reason } = call;
        let refused = ConnectionRefused {
            client_address: address.to_string(),
            user: agent.map(ToString::to_string).unwrap_or_default(),
            database: database.to_owned(),
            sqlstate: sqlstate.to_owned(),
            reason,
        };
        self.acceptor.login.services.journal.record_connection_refused(self.now(), refused);
    }
}

fn describe_table(
    catalog: &Catalog,
    (relation, columns): (&Relation, Vec<VisibleColumn<'_>>),
) -> TableDescription {
    let references = |number: i16| {
        let mut keys = catalog.constraints(relation.oid).filter(|key| key.relation == relation.oid);
        let key = keys.find(|key| key.referenced != 0 && key.columns.contains(&number))?;
        catalog.relation_by_oid(key.referenced).map(|it| format!("{}.{}", it.schema, it.name))
    };

    let column = |VisibleColumn { column, mask_tag: masked, is_untrusted }| ColumnDescription {
        name: column.name.clone(),
        r#type: column.type_name.clone(),
        references: references(column.number),
        masked: masked.map(String::from),
        untrusted: is_untrusted,
    };

    TableDescription {
        name: format!("{}.{}", relation.schema, relation.name),
        view: relation.definition.is_some(),
        columns: columns.into_iter().map(column).collect(),
    }
}
