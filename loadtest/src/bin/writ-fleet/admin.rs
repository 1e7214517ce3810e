//! An admin client for the control plane. It reads the address and the token from the environment
//! variables that `dev.env` sets.

use std::path::PathBuf;

use anyhow::{Context, Result};
use tonic::Request;
use tonic::metadata::{Ascii, MetadataValue};
use tonic::transport::{Certificate, Channel, ClientTlsConfig, Endpoint};
use writ_proto::v1::admin_service_client::AdminServiceClient;
use writ_proto::v1::command::Command;
use writ_proto::{GRPC_MESSAGE_BYTES_MAX, v1};

#[derive(Clone)]
pub(crate) struct FleetAdminClient {
    pub(crate) url: String,
    pub(crate) ca: PathBuf,
    client: AdminServiceClient<Channel>,
    token: MetadataValue<Ascii>,
}

impl FleetAdminClient {
    pub(crate) fn new() -> Result<Self> {
        let variable = |name: &str| std::env::var(name).with_context(|| name.to_owned());
        let url = variable("WRIT_CONTROL_PLANE")?;
        let ca = PathBuf::from(variable("WRIT_CA")?);
        let tls = ClientTlsConfig::new().ca_certificate(Certificate::from_pem(std::fs::read(&ca)?));
        let channel = Endpoint::from_shared(url.clone())?.tls_config(tls)?.connect_lazy();
        let client =
            AdminServiceClient::new(channel).max_decoding_message_size(GRPC_MESSAGE_BYTES_MAX);
        let token = format!("Bearer {}", variable("WRIT_TOKEN_ADMIN")?).parse()?;
        Ok(Self { url, ca, client, token })
    }

    fn authorized_request<T>(&self, message: T) -> Request<T> {
        let mut request = Request::new(message);
        request.metadata_mut().insert("authorization", self.token.clone());
        request
    }

    /// Submits a command and returns the resulting epoch.
    async fn submit(&mut self, command: Command) -> Result<u64> {
        let request = self.authorized_request(v1::Command { command: Some(command) });
        Ok(self.client.submit(request).await?.into_inner().epoch)
    }

    pub(crate) async fn add_developer(&mut self, id: String) -> Result<u64> {
        let groups = vec!["developers".to_owned()];
        let principal = Some(v1::Principal { id, groups, ..v1::Principal::default() });
        self.submit(Command::AddPrincipal(v1::AddPrincipal { principal })).await
    }

    pub(crate) async fn disable_principal(&mut self, id: String) -> Result<u64> {
        self.submit(Command::DisablePrincipal(v1::DisablePrincipal { id })).await
    }

    /// Issues a token with which a service logs in at the edges.
    pub(crate) async fn issue_edge_token(&mut self, principal: String) -> Result<String> {
        let audience = "edge/prod".to_owned();
        let request =
            self.authorized_request(v1::IssueTokenRequest { principal, valid_ms: 0, audience });
        Ok(self.client.issue_token(request).await?.into_inner().token)
    }

    pub(crate) async fn issue_edge_join_token(&mut self) -> Result<String> {
        let kind = v1::NodeKind::Edge.into();
        let environment = "prod".to_owned();
        let request = self.authorized_request(v1::IssueJoinTokenRequest {
            kind,
            environment,
            ..Default::default()
        });
        Ok(self.client.issue_join_token(request).await?.into_inner().join_token)
    }

    /// Returns the number of edges that the control plane reports as disconnected or behind the
    /// newest epoch.
    pub(crate) async fn count_lagging_edges(&mut self) -> Result<usize> {
        let request = self.authorized_request(v1::Empty {});
        let v1::ListEdgesReply { edges, epoch } =
            self.client.list_edges(request).await?.into_inner();
        let edges = edges.iter().filter(|node| node.kind() == v1::NodeKind::Edge);
        Ok(edges.filter(|edge| !edge.connected || edge.epoch_acknowledged < epoch).count())
    }
}
