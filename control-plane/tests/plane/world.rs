//! The test fixture: one control plane with its users and nodes.

use std::sync::Arc;
use std::time::Duration;

use aws_lc_rs::signature::{Ed25519KeyPair, KeyPair};
use parking_lot::Mutex;
use tempfile::TempDir;
use tonic::service::interceptor::InterceptedService;
use tonic::transport::{Certificate, Channel, ClientTlsConfig, Endpoint};
use tonic::{Request, Status};
use writ_control_plane::app::{
    ControlPlaneConfig, ControlPlanePorts, RunningControlPlane, StartError, start,
};
use writ_model::config::{EdgeConfig, PolicyFile};
use writ_node::key_proof::ProofPurpose;
use writ_node::peer::PeerRole;
use writ_node::{
    Clock, FollowPorts, FollowerHandle, NodeConfig, NodeIdentity, enroll_or_load, key_proof,
    start_follower,
};
use writ_proto::v1;
use writ_proto::v1::admin_service_client::AdminServiceClient;
use writ_proto::v1::command::Command;
use writ_proto::v1::edge_service_client::EdgeServiceClient;

/// The timeout for every wait. A test that reaches it has failed.
pub(crate) const PATIENCE: Duration = Duration::from_secs(20);

pub(crate) type Admin = AdminServiceClient<
    InterceptedService<Channel, Box<dyn FnMut(Request<()>) -> Result<Request<()>, Status> + Send>>,
>;

pub(crate) struct World {
    pub(crate) dir: TempDir,
    pub(crate) running: RunningControlPlane,
}

pub(crate) fn ports() -> ControlPlanePorts {
    ControlPlanePorts::with_policy_check(|files: &[PolicyFile]| {
        match files.iter().find(|f| f.text.contains("nonsense")) {
            Some(file) => Err(format!("{}: nonsense", file.name)),
            None => Ok(()),
        }
    })
}

impl World {
    pub(crate) async fn new() -> Self {
        let dir = tempfile::tempdir().expect("a directory");
        let running =
            Self::start(&dir, crate::reserved_ports::reserve_port(), None).await.expect("started");
        Self { dir, running }
    }

    pub(crate) async fn start(
        dir: &TempDir,
        port: u16,
        lake_ingest: Option<String>,
    ) -> Result<RunningControlPlane, StartError> {
        let config = ControlPlaneConfig {
            lake_ingest,
            ..ControlPlaneConfig::loopback(dir.path().join("control"), port)
        };
        start(config, ports()).await
    }

    /// Restarts the control plane with the same port and data.
    pub(crate) async fn restart(self, lake_ingest: Option<String>) -> Self {
        let Self { dir, running } = self;
        let port = running.address.port();
        running.shutdown().await;
        let running = Self::start(&dir, port, lake_ingest).await.expect("started again");
        Self { dir, running }
    }

    pub(crate) fn channel(&self) -> Channel {
        let ca = std::fs::read(&self.running.ca_file).expect("the CA");
        let tls = ClientTlsConfig::new().ca_certificate(Certificate::from_pem(ca));
        Endpoint::from_shared(self.running.url("localhost"))
            .expect("a url")
            .tls_config(tls)
            .expect("tls")
            .connect_lazy()
    }

    pub(crate) fn with_token(&self, token: &str) -> Admin {
        let value: tonic::metadata::MetadataValue<_> =
            format!("Bearer {token}").parse().expect("a header");
        let add = move |mut request: Request<()>| {
            request.metadata_mut().insert("authorization", value.clone());
            Ok(request)
        };
        AdminServiceClient::with_interceptor(self.channel(), Box::new(add) as _)
    }

    pub(crate) fn admin_token(&self) -> String {
        std::fs::read_to_string(&self.running.admin_token_file).expect("the token")
    }

    pub(crate) fn admin(&self) -> Admin {
        self.with_token(&self.admin_token())
    }

    pub(crate) async fn run(&self, command: Command) -> v1::SubmitReply {
        submit(&mut self.admin(), command).await.expect("accepted")
    }

    /// Adds a principal and returns a client authenticated as that principal.
    pub(crate) async fn person(&self, id: &str, groups: &[&str], behind: &str) -> Admin {
        self.add(id, groups, behind).await;
        self.with_token(&self.token_of(id).await)
    }

    pub(crate) async fn add(&self, id: &str, groups: &[&str], behind: &str) {
        let principal = v1::Principal {
            id: id.to_owned(),
            display_name: id.to_owned(),
            groups: groups.iter().map(|g| (*g).to_owned()).collect(),
            on_behalf_of: behind.to_owned(),
            disabled: false,
            token_generation: 0,
            temporary: Vec::new(),
        };
        self.run(Command::AddPrincipal(v1::AddPrincipal { principal: Some(principal) })).await;
    }

    /// Obtains a control plane token in the normal way. Users are invited, agents get theirs from
    /// the principal that they act for, and services from an administrator.
    pub(crate) async fn token_of(&self, id: &str) -> String {
        let known = self.admin().list_identities(v1::Empty {}).await.expect("listed").into_inner();
        let known = known.principals.into_iter().find(|p| p.id == id).expect("known");
        let by = match id.split_once(':') {
            Some(("user", _)) => return self.invite_and_redeem(id).await.token,
            Some(("agent", _)) => self.invite_and_redeem(&known.on_behalf_of).await.token,
            _ => self.admin_token(),
        };
        let request = token_for(id, "control-plane");
        let issued = self.with_token(&by).issue_token(request).await;
        issued.expect("a token").into_inner().token
    }

    /// Invites a user, redeems the invitation, and confirms the key on the control plane's machine.
    pub(crate) async fn invite_and_redeem(&self, id: &str) -> v1::LogInReply {
        let request = v1::InviteRequest { principal: id.to_owned(), valid_ms: 0 };
        let invited = self.admin().invite(request).await.expect("invited").into_inner();
        let login = self.redeem(&invited.invitation, &Machine::new()).await.expect("let in");

        let data_dir = self.running.ca_file.parent().expect("the data directory");
        let user = id.parse().expect("an id");
        let proof = writ_control_plane::sign_user_invitation_proof(
            data_dir,
            &user,
            (ports().clock)(),
            &writ_node::KeyFiles::PLAIN,
        );
        let fingerprint = login.key_fingerprint.clone();
        let request = v1::ConfirmLoginKeyRequest { principal: id.to_owned(), fingerprint };
        let mut machine = self.with_token(&proof.expect("a proof"));
        machine.confirm_login_key(request).await.expect("confirmed");
        login
    }

    pub(crate) async fn redeem(
        &self,
        invitation: &str,
        machine: &Machine,
    ) -> Result<v1::LogInReply, Status> {
        let request = machine.sign_invitation(invitation, Vec::new());
        let reply = self.anonymous_client().use_invitation(request).await;
        reply.map(tonic::Response::into_inner)
    }

    /// Returns a client without a token.
    pub(crate) fn anonymous_client(&self) -> AdminServiceClient<Channel> {
        AdminServiceClient::new(self.channel())
    }

    /// Creates the environment `prod` with the database `shop`.
    pub(crate) async fn add_shop(&self) {
        let environment = v1::Environment {
            name: "prod".into(),
            staleness_max_ms: 60_000,
            when_stale: v1::WhenStale::Refuse.into(),
            protected: Some(true),
            console_connect: None,
            console_query: false,
            logins: None,
        };
        let environment = Some(environment);
        self.run(Command::AddEnvironment(v1::AddEnvironment { environment })).await;
        self.run(Command::AddDatabase(v1::AddDatabase { database: Some(database("shop")) })).await;
    }

    pub(crate) async fn join_token(&self, kind: v1::NodeKind, environment: &str) -> String {
        self.join_token_for(kind, environment, "").await
    }

    /// Issues a join token that lets the node `replaces` enrol with a new key.
    pub(crate) async fn join_token_for(
        &self,
        kind: v1::NodeKind,
        environment: &str,
        replaces: &str,
    ) -> String {
        let request = v1::IssueJoinTokenRequest {
            kind: kind.into(),
            environment: environment.to_owned(),
            valid_ms: 0,
            replaces: replaces.to_owned(),
        };
        self.admin().issue_join_token(request).await.expect("a token").into_inner().join_token
    }

    pub(crate) async fn node_config(&self, name: &str, kind: v1::NodeKind) -> NodeConfig {
        let environment = if kind == v1::NodeKind::Edge { "prod" } else { "" };
        NodeConfig {
            kind,
            name: name.to_owned(),
            environment: environment.parse().ok(),
            host_names: vec!["localhost".into(), "127.0.0.1".into()],
            control_plane: self.running.url("localhost"),
            ca_file: self.running.ca_file.clone(),
            join_token: Some(self.join_token(kind, environment).await),
            data_dir: self.dir.path().join(name),
            key_files: writ_node::KeyFiles::PLAIN,
        }
    }

    pub(crate) async fn edge(&self, name: &str) -> Edge {
        let config = self.node_config(name, v1::NodeKind::Edge).await;
        let identity = enroll_or_load(&config).await.expect("enrolled");
        Edge::start(config, identity)
    }
}

/// A user's login key.
pub(crate) struct Machine(Ed25519KeyPair);

impl Machine {
    pub(crate) fn new() -> Self {
        let mut seed = [0; 32];
        (ports().random)(&mut seed);
        Self(Ed25519KeyPair::from_seed_unchecked(&seed).expect("a seed"))
    }

    pub(crate) fn public_key(&self) -> Vec<u8> {
        self.0.public_key().as_ref().to_vec()
    }

    pub(crate) fn sign_invitation(
        &self,
        invitation: &str,
        trusted_cas: Vec<Vec<u8>>,
    ) -> v1::UseInvitationRequest {
        let message = key_proof::invitation_message(invitation, &trusted_cas);
        v1::UseInvitationRequest {
            invitation: invitation.to_owned(),
            public_key: self.public_key(),
            signature: self.0.sign(message.as_bytes()).as_ref().to_vec(),
            trusted_cas,
        }
    }

    pub(crate) fn proof(&self, principal: &str, purpose: ProofPurpose) -> v1::LogInRequest {
        let id = principal.parse().expect("an id");
        let pkcs8 = self.0.to_pkcs8().expect("pkcs8");
        let proof = key_proof::sign(purpose, &id, (ports().clock)(), "login", pkcs8.as_ref());
        v1::LogInRequest { principal: principal.to_owned(), proof: proof.expect("made") }
    }
}

pub(crate) fn token_for(principal: &str, audience: &str) -> v1::IssueTokenRequest {
    let principal = principal.to_owned();
    let audience = audience.to_owned();
    v1::IssueTokenRequest { principal, valid_ms: 0, audience }
}

pub(crate) async fn submit(
    client: &mut Admin,
    command: Command,
) -> Result<v1::SubmitReply, Status> {
    let command = v1::Command { command: Some(command) };
    client.submit(command).await.map(tonic::Response::into_inner)
}

/// An enrolled edge that follows its configuration.
pub(crate) struct Edge {
    pub(crate) config: NodeConfig,
    pub(crate) identity: NodeIdentity,
    pub(crate) follower: FollowerHandle,
    /// If set, the edge rejects configurations with this reason.
    pub(crate) reject: Arc<Mutex<Option<String>>>,
    /// The reason why the lake no longer accepts the edge's records.
    pub(crate) diverged: Arc<Mutex<String>>,
}

impl Edge {
    pub(crate) fn start(config: NodeConfig, identity: NodeIdentity) -> Self {
        Self::start_at(config, identity, ports().clock)
    }

    /// Starts an edge with its own clock.
    pub(crate) fn start_at(config: NodeConfig, identity: NodeIdentity, clock: Clock) -> Self {
        let reject = Arc::new(Mutex::new(None::<String>));
        let rejected = Arc::clone(&reject);
        let diverged = Arc::new(Mutex::new(String::new()));
        let divergence = Arc::clone(&diverged);
        let follow_ports = FollowPorts {
            clock,
            apply: Arc::new(move |_| rejected.lock().clone().map_or(Ok(()), Err)),
            heartbeat: Arc::new(move || v1::EdgeHeartbeat {
                sessions: 3,
                spool_bytes: 2,
                held_statements: 1,
                draining: false,
                diverged: divergence.lock().clone(),
                ..v1::EdgeHeartbeat::default()
            }),
        };
        let follower =
            start_follower(config.clone(), identity.clone(), follow_ports).expect("following");
        Self { config, identity, follower, reject, diverged }
    }

    /// Simulates a restart of the edge.
    pub(crate) async fn restart(self) -> Self {
        let Self { config, identity, follower, .. } = self;
        drop(follower);
        Self::start(config, identity)
    }

    /// Waits until the active configuration satisfies `is_so`.
    pub(crate) async fn wait_until(
        &mut self,
        is_so: impl Fn(&EdgeConfig) -> bool,
    ) -> Arc<EdgeConfig> {
        let config = &mut self.follower.config;
        let found = tokio::time::timeout(PATIENCE, config.wait_for(|c| is_so(c))).await;
        Arc::clone(&found.expect("in time").expect("followed"))
    }

    pub(crate) fn client(&self) -> EdgeServiceClient<Channel> {
        let channel = self.identity.channel(&self.config.control_plane, PeerRole::ControlPlane);
        EdgeServiceClient::new(channel.expect("channel"))
    }
}

/// Polls `ask` until it returns `Some`.
pub(crate) async fn eventually<T, F: Future<Output = Option<T>>>(mut ask: impl FnMut() -> F) -> T {
    let found = async {
        loop {
            if let Some(found) = ask().await {
                return found;
            }
            tokio::task::yield_now().await;
        }
    };
    tokio::time::timeout(PATIENCE, found).await.expect("in time")
}

pub(crate) fn database(name: &str) -> v1::Database {
    v1::Database {
        engine: "postgresql".into(),
        name: name.to_owned(),
        environment: "prod".into(),
        owner: "shop team".into(),
        tags: [("tier".to_owned(), "1".to_owned())].into(),
        host: "127.0.0.1".into(),
        port: 5432,
        dbname: "shop".into(),
        username: "app".into(),
        credential: Some(v1::CredentialRef {
            from: Some(v1::credential_ref::From::Variable("SHOP_PASSWORD".into())),
        }),
        tls: v1::UpstreamTls::Disable.into(),
        pool_connections_max: 0,
        target_session_attrs: String::new(),
        label: String::new(),
        client_certificate: None,
        roles: Vec::new(),
        no_roles: true,
        role_prefix: String::new(),
        role_secret: None,
    }
}

pub(crate) fn policies(text: &str) -> Command {
    let files = vec![v1::PolicyFile { name: "a.cedar".into(), text: text.to_owned() }];
    Command::ApplyPolicies(v1::ApplyPolicies {
        plan: "a plan".to_owned(),
        policies: Some(v1::PolicySet { files }),
        replaces: String::new(),
    })
}
