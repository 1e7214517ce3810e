//! The calls that only the console makes.

pub(crate) mod links;
pub(crate) mod sign_in;
mod slack;

use std::sync::Arc;

use tonic::{Request, Response, Status, Streaming};
use writ_control_core::ControlState;
use writ_model::config::Environment;
use writ_model::{DurationMs, EnvironmentName, PrincipalKind, Timestamp};
use writ_node::token::{Audience, TokenClaims};
use writ_proto::v1;
use writ_proto::v1::console_service_server::ConsoleService;

use crate::auth::{self, caller::Caller};
use crate::convert::{invalid_argument, parse_id};
use crate::grpc::admin_handler::{AdminHandler, not_found_error};
use crate::grpc::watch_streams::WatchStream;
use crate::pki::tokens::CONNECTION_TOKEN_LIFETIME;

/// The greatest age of a single sign-on for which the console issues a token.
const RECENT_LOGIN_AGE_MAX: DurationMs = DurationMs::from_seconds(15 * 60);
/// The lifetime of the token with which an edge starts one query. It allows for the edge's clock.
const QUERY_TOKEN_LIFETIME: DurationMs = DurationMs::from_seconds(2 * 60);

/// Translates the calls of `ConsoleService` to the operations of an [`AdminHandler`].
pub(crate) struct ConsoleRpcs(pub(crate) Arc<AdminHandler>);

#[tonic::async_trait]
impl ConsoleService for ConsoleRpcs {
    async fn issue_connection_token(
        &self,
        request: Request<v1::ConnectionTokenRequest>,
    ) -> Result<Response<v1::ConnectionToken>, Status> {
        self.0.connection_token(&auth::caller(&request)?, request.get_ref()).map(Response::new)
    }

    async fn issue_slack_code(
        &self,
        request: Request<v1::SlackLinkRequest>,
    ) -> Result<Response<v1::SlackLinkCode>, Status> {
        self.issue_code(&auth::caller(&request)?, request.get_ref()).map(Response::new)
    }

    async fn show_slack_link(
        &self,
        request: Request<v1::SlackLinkRequest>,
    ) -> Result<Response<v1::SlackLink>, Status> {
        self.describe_link(&auth::caller(&request)?, request.get_ref()).map(Response::new)
    }

    async fn remove_slack_link(
        &self,
        request: Request<v1::SlackLinkRequest>,
    ) -> Result<Response<v1::SlackLink>, Status> {
        self.remove_link(&auth::caller(&request)?, request.get_ref()).await.map(Response::new)
    }

    type RunQueryStream = WatchStream<v1::QueryUpdate>;

    async fn run_query(
        &self,
        request: Request<Streaming<v1::QueryRequest>>,
    ) -> Result<Response<Self::RunQueryStream>, Status> {
        let caller = auth::caller(&request)?;
        let mut requests = request.into_inner();
        let first =
            requests.message().await?.ok_or_else(|| invalid_argument("the query is missing"))?;
        let (database, job) = self.0.query_job(&caller, first)?;
        let edges = self.0.fleet.edges_for_query(&self.0.leader.state(), &database);
        let id = self.0.ids.new_secret("query");
        let claimed = self.0.queries.find_edge(&self.0.connections, id, caller.id(), edges).await?;
        Ok(Response::new(claimed.run(job, requests, self.0.stop.clone())))
    }
}

impl AdminHandler {
    /// Checks that the console calls for a user, and returns the environment that it names.
    fn console_environment<'s>(
        &self,
        state: &'s ControlState,
        caller: &Caller,
        proof: &str,
        name: &str,
    ) -> Result<&'s Environment, Status> {
        self.verify_console_proof(proof)?;
        if caller.id().kind() != PrincipalKind::User {
            return Err(Status::permission_denied("only users can use the console"));
        }
        let name: EnvironmentName = parse_id("environment", name)?;
        state
            .environments
            .get(&name)
            .ok_or_else(|| not_found_error("environment", &name, "writ environments list"))
    }

    /// Signs the caller's own token for an environment's edges. Logging out of a single sign-on revokes it.
    fn sign_edge_token(
        &self,
        caller: &Caller,
        environment: &Environment,
        expires_at: Timestamp,
    ) -> Result<String, Status> {
        let audience = Audience::Edge(environment.name.clone());
        let now = self.leader.now();
        let id = caller.login_id().map_or_else(|| self.ids.new_id("tok", now), str::to_owned);
        let mut claims = TokenClaims::new(caller.actor(), None, audience, now, expires_at, id);
        claims.authentication = caller.authentication_facts().cloned();
        self.sign_for_caller(caller, &claims).map_err(|error| Status::internal(error.to_string()))
    }

    /// Returns true unless the caller must log in at the identity provider again. The console checks the age of a sign-in link.
    fn has_recent_login(&self, caller: &Caller, fresh_login_token: &str) -> Result<bool, Status> {
        let fresh = match fresh_login_token {
            "" => caller.clone(),
            token => Caller::from_token(token, &self.leader.state(), &self.leader)?,
        };
        let is_recent = |at| self.leader.now().since(at) <= RECENT_LOGIN_AGE_MAX;
        Ok(caller.authenticated_at().is_none()
            || (fresh.id() == caller.id() && fresh.authenticated_at().is_some_and(is_recent)))
    }

    /// Issues a short-lived token with which a user of the web console can connect to the databases
    /// of an environment. Returns an empty token if the user must first log in again.
    fn connection_token(
        &self,
        caller: &Caller,
        request: &v1::ConnectionTokenRequest,
    ) -> Result<v1::ConnectionToken, Status> {
        let v1::ConnectionTokenRequest { console, environment, fresh_login_token } = request;
        let state = self.leader.state();
        let now = self.leader.now();

        let environment = self.console_environment(&state, caller, console, environment)?;
        if !environment.console.connect {
            return Err(Status::permission_denied(format!(
                "the console issues no tokens for {}; connect with `writ connect`",
                environment.name
            )));
        }

        // An empty reply means that the user must log in at the identity provider again.
        if !self.has_recent_login(caller, fresh_login_token)? {
            return Ok(v1::ConnectionToken::default());
        }

        let expires_at = match caller.authenticated_at() {
            // The caller did not log in at an identity provider, but with a sign-in link. The new
            // token must not outlast the login from which that link was made (C6).
            None => now.plus(CONNECTION_TOKEN_LIFETIME).min(caller.token_expires_at()),
            Some(_) => now.plus(CONNECTION_TOKEN_LIFETIME),
        };
        let token = self.sign_edge_token(caller, environment, expires_at)?;
        Ok(v1::ConnectionToken { token, expires_at_micros: expires_at.0 })
    }

    /// Returns the database of a query, and the edge's instructions. The edge decides whether the user may connect.
    fn query_job(
        &self,
        caller: &Caller,
        request: v1::QueryRequest,
    ) -> Result<(writ_model::config::Database, v1::QueryJob), Status> {
        let v1::QueryRequest { console, environment, database, client_address, work } = request;
        let state = self.leader.state();
        let environment = self.console_environment(&state, caller, &console, &environment)?;
        if !environment.console.query {
            return Err(Status::permission_denied(format!(
                "the query page is off in {}; an administrator can set `console_query: true` for that environment",
                environment.name
            )));
        }

        let (_, entry) = state
            .database_in_environment(&environment.name, &parse_id("database", &database)?)
            .ok_or_else(|| not_found_error("database", &database, "writ databases list"))?;

        let expires_at =
            self.leader.now().plus(QUERY_TOKEN_LIFETIME).min(caller.token_expires_at());
        let token = self.sign_edge_token(caller, environment, expires_at)?;
        Ok((entry.clone(), v1::QueryJob { token, database, client_address, work }))
    }
}
