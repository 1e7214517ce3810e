//! The signed-in user of a request, and the control plane client that carries that user's token.

use std::sync::Arc;

use axum::Extension;
use axum::http::HeaderMap;
use maud::{Html, html};
use tonic::Status;
use tonic::service::interceptor::InterceptedService;
use tonic::service::{Interceptor, Routes};
use writ_proto::v1::admin_service_client::AdminServiceClient;
use writ_proto::v1::console_service_client::ConsoleServiceClient;
use writ_proto::v1::monitoring_service_client::MonitoringServiceClient;
use writ_proto::{GRPC_MESSAGE_BYTES_MAX, v1};

use crate::Console;
use crate::access_control::CSRF_FIELD;
use crate::database_ref::DatabaseRef;
use crate::error::{PageError, PageResult};
use crate::session::BrowserSession;

/// The groups that may change everything.
pub(crate) const ADMINS: &[&str] = &["admins"];
/// The groups that may read everything.
pub(crate) const READERS: &[&str] = &["admins", "auditors"];
/// The groups that may search the disclosure index.
pub(crate) const AUDITORS: &[&str] = &["auditors", "auditors-*"];
/// The groups that may read the fleet, its sessions and the classifications.
pub(crate) const OPERATORS: &[&str] = &["admins", "auditors", "dba"];

/// Adds a bearer token to each call, unless the token is empty.
#[derive(Clone)]
pub(crate) struct TokenInterceptor(String);

impl Interceptor for TokenInterceptor {
    fn call(&mut self, mut request: tonic::Request<()>) -> Result<tonic::Request<()>, Status> {
        if !self.0.is_empty() {
            let bearer = format!("Bearer {}", self.0).parse();
            let bearer = bearer.map_err(|_| Status::unauthenticated("the token is malformed"))?;
            request.metadata_mut().insert("authorization", bearer);
        }
        Ok(request)
    }
}

pub(crate) type ControlPlaneClient =
    AdminServiceClient<InterceptedService<Routes, TokenInterceptor>>;

pub(crate) type MonitoringClient =
    MonitoringServiceClient<InterceptedService<Routes, TokenInterceptor>>;

impl Console {
    /// Returns a client that calls with `token`, or anonymously if it is empty.
    pub(crate) fn control_plane_client(&self, token: &str) -> ControlPlaneClient {
        let service = self.ports.admin_service.clone();
        AdminServiceClient::with_interceptor(service, TokenInterceptor(token.to_owned()))
            .max_decoding_message_size(GRPC_MESSAGE_BYTES_MAX)
    }

    /// Returns `user`'s client for alerts, detection rules, the disclosure index and access reviews.
    pub(crate) fn monitoring_client(&self, user: &SignedInUser) -> MonitoringClient {
        let service = self.ports.admin_service.clone();
        MonitoringServiceClient::with_interceptor(service, TokenInterceptor(user.token.clone()))
            .max_decoding_message_size(GRPC_MESSAGE_BYTES_MAX)
    }
}

/// A client that runs queries with a user's token.
pub(crate) type ConsoleClient = ConsoleServiceClient<InterceptedService<Routes, TokenInterceptor>>;

/// The extractor with which a handler receives its user.
pub(crate) type CurrentUser = Extension<SignedInUser>;

/// A user whose token the control plane has accepted during this request.
#[derive(Clone)]
pub(crate) struct SignedInUser {
    pub(crate) console: Arc<Console>,
    pub(crate) session: Arc<BrowserSession>,
    pub(crate) principal: v1::Principal,
    /// The fingerprints of the user's unconfirmed login keys.
    pub(crate) unconfirmed_keys: Vec<String>,
    token: String,
}

impl SignedInUser {
    /// Authenticates a request. A session whose token is refused ends.
    pub(crate) async fn authenticate(
        console: &Arc<Console>,
        headers: &HeaderMap,
    ) -> PageResult<Self> {
        let session = console
            .session_from_cookie(headers)
            .ok_or_else(|| Status::unauthenticated("no session"))?;
        let token = session.fresh_token(console).await?;
        let reply = console.control_plane_client(&token).who_am_i(v1::Empty {}).await;
        if reply.as_ref().is_err_and(|status| status.code() == tonic::Code::Unauthenticated) {
            console.end_session(headers);
        }
        let v1::WhoAmIReply { principal, unconfirmed_keys, .. } = reply?.into_inner();
        let principal = principal.unwrap_or_default();
        Ok(Self { console: Arc::clone(console), session, principal, unconfirmed_keys, token })
    }

    pub(crate) fn control_plane_client(&self) -> ControlPlaneClient {
        self.console.control_plane_client(&self.token)
    }

    /// Returns the user's token for the control plane, for a child process.
    pub(crate) fn token(&self) -> &str {
        &self.token
    }

    /// Returns a client for the calls that only the console makes.
    pub(crate) fn console_client(&self) -> ConsoleClient {
        let service = self.console.ports.admin_service.clone();
        ConsoleServiceClient::with_interceptor(service, TokenInterceptor(self.token.clone()))
            .max_decoding_message_size(GRPC_MESSAGE_BYTES_MAX)
    }

    /// Returns the user's groups, with the temporary ones that have not ended.
    pub(crate) fn current_groups(&self) -> std::collections::BTreeSet<String> {
        let temporary = self.principal.temporary.iter().filter(|it| self.now() < it.until_micros);
        self.principal.groups.iter().chain(temporary.map(|it| &it.group)).cloned().collect()
    }

    /// Returns a token for database clients, or `None` if the user must log in at the identity provider again.
    pub(crate) async fn issue_connection_token(
        &self,
        environment: &str,
        fresh_login_token: String,
    ) -> PageResult<Option<v1::ConnectionToken>> {
        let console = (self.console.ports.proof)();
        let environment = environment.to_owned();
        let request = v1::ConnectionTokenRequest { console, environment, fresh_login_token };
        let reply = self.console_client().issue_connection_token(request).await?.into_inner();
        Ok(Some(reply).filter(|it| !it.token.is_empty()))
    }

    /// Returns the databases that the user may connect to.
    pub(crate) async fn databases(&self) -> PageResult<Vec<v1::Database>> {
        Ok(self.control_plane_client().list_databases(v1::Empty {}).await?.into_inner().databases)
    }

    /// Returns one of the databases that the user may connect to.
    pub(crate) async fn find_database(&self, wanted: &DatabaseRef) -> PageResult<v1::Database> {
        let found = self.databases().await?.into_iter().find(|it| DatabaseRef::from(it) == *wanted);
        found.ok_or_else(|| {
            PageError::not_found("This database does not exist, or you may not connect to it.")
        })
    }

    /// Returns the current time, in microseconds since the Unix epoch.
    pub(crate) fn now(&self) -> i64 {
        self.console.now().0
    }

    /// A name that ends in `*` stands for all groups that start with it.
    pub(crate) fn is_in_any_group(&self, groups: &[&str]) -> bool {
        let is_listed = |group: &String| {
            groups.iter().any(|it| {
                it.strip_suffix('*').map_or(it == group, |prefix| group.starts_with(prefix))
            })
        };
        self.principal.groups.iter().any(is_listed)
    }

    /// Renders the hidden field that every POST form needs.
    pub(crate) fn csrf_field(&self) -> Html {
        html! { input type="hidden" name=(CSRF_FIELD) value=(self.session.csrf); }
    }

    pub(crate) async fn submit_command(
        &self,
        command: v1::command::Command,
    ) -> PageResult<v1::SubmitReply> {
        Ok(self
            .control_plane_client()
            .submit(v1::Command { command: Some(command) })
            .await?
            .into_inner())
    }

    /// Returns the environments that the user may see and, for operators, all databases.
    pub(crate) async fn environments(&self) -> PageResult<v1::ListEnvironmentsReply> {
        Ok(self.control_plane_client().list_environments(v1::Empty {}).await?.into_inner())
    }
}
