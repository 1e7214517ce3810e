//! gRPC clients for the control plane. They verify its certificate against the CA and authenticate
//! with a bearer token.

use std::io::IsTerminal;
use std::time::Duration;

use tokio::sync::watch;
use tonic::metadata::{Ascii, MetadataValue};
use tonic::service::interceptor::InterceptedService;
use tonic::transport::{Channel, Endpoint};
use writ_model::database_reference;
use writ_node::endpoints::KnownEndpoints;
use writ_node::idempotent_retry::RetryingChannel;
use writ_node::peer::{ExpectedPeer, PeerRole};
use writ_node::{endpoints, peer};
use writ_proto::approvals::APPROVAL_METADATA_KEY;
use writ_proto::v1::admin_service_client::AdminServiceClient;
use writ_proto::v1::cluster_service_client::ClusterServiceClient;
use writ_proto::v1::monitoring_service_client::MonitoringServiceClient;
use writ_proto::{GRPC_MESSAGE_BYTES_MAX, v1};

use crate::commands::approvals::wait_for_decision;
use crate::failure::{Failure, Result, chain, file_error};
use crate::known_nodes;
use crate::output::print_note;
use crate::settings::{ClientSettings, decode_claims};

/// Timeout for one connection attempt.
pub(crate) const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);
/// Interval and timeout of HTTP/2 keep-alive pings while a response is pending.
const KEEP_ALIVE: Duration = Duration::from_secs(5);

/// The interval at which a token's age is checked, and the pause after an attempt to renew it.
const RENEWAL_CHECK_INTERVAL: Duration = Duration::from_secs(1);
const RENEWAL_PAUSE: Duration = Duration::from_secs(3);

/// An interceptor that adds the bearer token to each request. The token is renewed for as long as its client exists.
#[derive(Clone)]
pub(crate) struct BearerInterceptor(watch::Receiver<MetadataValue<Ascii>>);

fn bearer_header(token: &str) -> Result<MetadataValue<Ascii>> {
    let mut bearer: MetadataValue<Ascii> = format!("Bearer {token}")
        .parse()
        .map_err(|_| Failure::usage("the token contains invalid characters; paste it again"))?;
    bearer.set_sensitive(true);
    Ok(bearer)
}

impl BearerInterceptor {
    async fn from_settings(settings: &ClientSettings) -> Result<Self> {
        let mut token = settings.session_token().await?;
        let settings = settings.clone();
        let (current, receiver) = watch::channel(bearer_header(&token)?);

        tokio::spawn(async move {
            let mut pause = RENEWAL_CHECK_INTERVAL;
            while tokio::time::timeout(pause, current.closed()).await.is_err() {
                pause = RENEWAL_CHECK_INTERVAL;
                if decode_claims(&token).is_some_and(|it| !it.is_before_half_lifetime()) {
                    let is_exiting = settings.renewal.lock().await;
                    if *is_exiting {
                        return;
                    }
                    // If this fails until the token expires, the next call reports it.
                    token = settings.session_token().await.unwrap_or(token);
                    pause = RENEWAL_PAUSE;
                    let _ = bearer_header(&token).map(|it| current.send(it));
                }
            }
        });

        Ok(Self(receiver))
    }
}

impl tonic::service::Interceptor for BearerInterceptor {
    fn call(
        &mut self,
        mut request: tonic::Request<()>,
    ) -> std::result::Result<tonic::Request<()>, tonic::Status> {
        request.metadata_mut().insert("authorization", self.0.borrow().clone());
        Ok(request)
    }
}

/// A connected admin client.
pub(crate) type AdminClient =
    AdminServiceClient<InterceptedService<RetryingChannel, BearerInterceptor>>;

/// Connects to the admin service. Logs in first if this machine has a login key and no valid token.
pub(crate) async fn connect(settings: &ClientSettings) -> Result<AdminClient> {
    let bearer = BearerInterceptor::from_settings(settings).await?;
    let channel = open_channel(settings).await?;
    Ok(AdminServiceClient::with_interceptor(channel, bearer)
        .max_decoding_message_size(GRPC_MESSAGE_BYTES_MAX))
}

/// Connects to the admin service without a token, in order to log in.
pub(crate) async fn connect_anonymous(
    settings: &ClientSettings,
) -> Result<AdminServiceClient<RetryingChannel>> {
    Ok(AdminServiceClient::new(open_channel(settings).await?))
}

async fn open_channel(settings: &ClientSettings) -> Result<RetryingChannel> {
    let list = known_nodes::configured_and_saved_urls(settings)?;
    let mut reached = Err(Failure::usage("the control plane URL is empty; use https://HOST:PORT"));
    for url in endpoints::split_urls(&list) {
        reached = connect_endpoint(url, &build_endpoint(settings, url, &list)?).await;
        if reached.is_ok() {
            break;
        }
    }
    let channel = reached?;
    known_nodes::refresh(settings, &channel).await;
    let [first, _, ..] = endpoints::split_urls(&list).collect::<Vec<_>>()[..] else {
        return Ok(channel.into());
    };
    let endpoint = build_endpoint(settings, first, &list)?;
    let places = KnownEndpoints::default();
    Ok(RetryingChannel::new(channel, move || {
        places.prefer_next();
        Some(endpoints::connect_lazily(&endpoint, &list, &places))
    }))
}

/// Builds the endpoint for one URL of `list`. Any control plane node may answer at that URL.
fn build_endpoint(settings: &ClientSettings, url: &str, list: &str) -> Result<Endpoint> {
    let ca_path = settings.ca_path()?;
    let ca = std::fs::read(ca_path).map_err(|error| file_error(ca_path, error))?;
    let endpoint = Endpoint::from_shared(url.to_owned())
        .map_err(|_| Failure::usage(format!("invalid URL {url}; use https://HOST:PORT")))?;
    // C6: the peer receives our token, so it must prove that it is the control plane.
    let expected =
        ExpectedPeer::from(PeerRole::ControlPlane).with_hosts_from(endpoints::split_urls(list));
    let endpoint = peer::configure_tls(endpoint, &ca, expected, None)
        .map_err(|error| Failure::usage(format!("{}: {}", ca_path.display(), chain(&error))))?;
    Ok(endpoint
        .connect_timeout(CONNECT_TIMEOUT)
        .http2_keep_alive_interval(KEEP_ALIVE)
        .keep_alive_timeout(KEEP_ALIVE))
}

async fn connect_endpoint(url: &str, endpoint: &Endpoint) -> Result<Channel> {
    endpoint.connect().await.map_err(|error| {
        Failure::other(format!(
            "the control plane at {url} cannot be reached: {}; check that it is running and that WRIT_CA names its CA",
            chain(&error)
        ))
    })
}

/// A connected client for alerts, detection rules and the disclosure index.
pub(crate) type MonitoringClient =
    MonitoringServiceClient<InterceptedService<RetryingChannel, BearerInterceptor>>;

/// Connects to the monitoring service.
pub(crate) async fn connect_monitoring(settings: &ClientSettings) -> Result<MonitoringClient> {
    let bearer = BearerInterceptor::from_settings(settings).await?;
    let client = MonitoringServiceClient::with_interceptor(open_channel(settings).await?, bearer);
    Ok(client.max_decoding_message_size(GRPC_MESSAGE_BYTES_MAX))
}

/// A connected client of the cluster membership service.
pub(crate) type ClusterClient =
    ClusterServiceClient<InterceptedService<RetryingChannel, BearerInterceptor>>;

/// Connects to the cluster membership service.
pub(crate) async fn connect_cluster(settings: &ClientSettings) -> Result<ClusterClient> {
    let bearer = BearerInterceptor::from_settings(settings).await?;
    Ok(ClusterServiceClient::with_interceptor(open_channel(settings).await?, bearer))
}

/// Connects to the cluster membership service without a token, in order to join the cluster.
pub(crate) async fn connect_cluster_anonymous(
    settings: &ClientSettings,
) -> Result<ClusterServiceClient<RetryingChannel>> {
    Ok(ClusterServiceClient::new(open_channel(settings).await?))
}

/// Returns the database that `NAME` or `ENVIRONMENT/NAME` refers to, among those that the caller may see.
pub(crate) async fn find_database(
    admin: &mut AdminClient,
    reference: &str,
) -> Result<v1::Database> {
    let all = admin.list_databases(v1::Empty {}).await?.into_inner().databases;
    Ok(database_reference::resolve(reference, all, |it| (&it.environment, &it.name))?)
}

/// Returns the engine of a database. It fails for one that only a later version knows.
pub(crate) fn engine_of(database: &v1::Database) -> Result<writ_model::config::DatabaseEngine> {
    writ_proto::convert::parse_engine(&database.engine)
        .map_err(|error| Failure::other(format!("{}: {error}; upgrade writ", database.name)))
}

/// Returns true if a connected edge accepts the clients of a database.
pub(crate) async fn has_edge_port(
    admin: &mut AdminClient,
    environment: &str,
    name: &str,
) -> Result<bool> {
    let database = database_reference::qualified_name(environment, name);
    let request = v1::FindEdgesRequest { database, main_port: false };
    Ok(!admin.find_edges(request).await?.into_inner().addresses.is_empty())
}

/// Submits one command. See [`submit_with_approval`] for a command that needs a second administrator.
pub(crate) async fn submit(
    admin: &mut AdminClient,
    command: v1::command::Command,
) -> Result<v1::SubmitReply> {
    let command = v1::Command { command: Some(command) };
    submit_with_approval(admin, false, async |admin| admin.submit(command.clone()).await).await
}

/// Returns the id of the request that a call has made for a second administrator. The id is empty if the
/// call must be repeated with a plan.
pub(crate) fn pending_approval_id(status: &tonic::Status) -> Option<&str> {
    status.metadata().get(APPROVAL_METADATA_KEY)?.to_str().ok()
}

/// Makes a change that may need a second administrator. On a terminal, or if `wait` is set, waits until the approval has
/// made the change. Otherwise fails with the request's id.
pub(crate) async fn submit_with_approval(
    admin: &mut AdminClient,
    wait: bool,
    call: impl AsyncFn(&mut AdminClient) -> CallResult<v1::SubmitReply>,
) -> Result<v1::SubmitReply> {
    let approval = match call(admin).await {
        Ok(reply) => return Ok(reply.into_inner()),
        Err(status) => wait_for_approval(admin, wait, status).await?,
    };
    match approval.config_change().filter(|it| it.applies_on_approval) {
        Some(made) => Ok(v1::SubmitReply {
            first_event: made.applied_event,
            last_event: made.applied_event,
            epoch: made.applied_epoch,
            next_steps: Vec::new(),
        }),
        None => Ok(call(admin).await?.into_inner()),
    }
}

/// Like [`submit_with_approval`], for the result of a call to another service.
pub(crate) async fn finish_change(
    settings: &ClientSettings,
    result: CallResult<v1::SubmitReply>,
) -> Result<()> {
    let Err(status) = result else { return Ok(()) };
    wait_for_approval(&mut connect(settings).await?, false, status).await.map(drop)
}

/// Like [`submit_with_approval`], for a call that returns a secret. It is repeated after the approval.
pub(crate) async fn fetch_approved_secret<T>(
    admin: &mut AdminClient,
    call: impl AsyncFn(&mut AdminClient) -> CallResult<T>,
) -> Result<T> {
    match call(admin).await {
        Ok(reply) => return Ok(reply.into_inner()),
        Err(status) => wait_for_approval(admin, false, status).await?,
    };
    Ok(call(admin).await?.into_inner())
}

/// The result of a call to the control plane.
pub(crate) type CallResult<T> = std::result::Result<tonic::Response<T>, tonic::Status>;

/// Waits for the approval of the request that `status` names, as [`submit_with_approval`] does.
pub(crate) async fn wait_for_approval(
    admin: &mut AdminClient,
    wait: bool,
    status: tonic::Status,
) -> Result<v1::Approval> {
    let should_wait = wait || std::io::stderr().is_terminal();
    if !should_wait {
        return Err(status.into());
    }
    let Some(id) = pending_approval_id(&status) else {
        return Err(status.into());
    };

    print_note(&format!("This change needs a second administrator: writ approvals approve {id}"));
    let approval = wait_for_decision(admin, id).await?;

    match approval.status() {
        v1::ApprovalStatus::Granted | v1::ApprovalStatus::Used => Ok(approval),
        _ => Err(Failure::other(format!(
            "nothing has changed, because {id} has ended: {}",
            approval.ended_reason
        ))),
    }
}
