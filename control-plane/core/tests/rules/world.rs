//! The test fixture: a small company with an administrator, two approvers, a developer with an
//! agent, and one edge in `prod`.

use std::collections::BTreeSet;

use writ_control_core::{
    ActorName, ApprovalRequest, Command, ControlState, Event, EventEnvelope, EventHash, NodeKind,
    Refusal, Submission, approvals, chain_events, databases, decide, fleet, identity,
};
use writ_model::config::{
    ConnectionPooling, CredentialRef, Database, Environment, PolicyFile, StaleConfigAction,
    TokenKey, UpstreamTls,
};
use writ_model::{ApprovalId, BindingDigest, DurationMs, Epoch, Principal, Timestamp};

/// The administrators of [`World::with_two_administrators`].
pub(crate) const ADA: &str = "user:ada";
pub(crate) const BOB: &str = "user:bob";
pub(crate) const HASH: EventHash = EventHash([7; 32]);
/// The expiry time of node certificates in these tests.
pub(crate) const CERTIFICATE_ENDS: Timestamp = Timestamp(2_592_000_000_000);

/// The control plane's state, log and clock.
#[derive(Clone)]
pub(crate) struct World {
    pub(crate) state: ControlState,
    pub(crate) log: Vec<EventEnvelope>,
    pub(crate) now: Timestamp,
}

pub(crate) fn person(id: &str) -> ActorName {
    ActorName::Principal(id.parse().expect("id"))
}

pub(crate) fn node(id: &str) -> ActorName {
    ActorName::Node(id.parse().expect("id"))
}

pub(crate) fn principal(id: &str, groups: &[&str], behind: Option<&str>) -> Principal {
    Principal {
        id: id.parse().expect("id"),
        display_name: id.to_owned(),
        groups: groups.iter().map(|g| g.parse().expect("group")).collect(),
        on_behalf_of: behind.map(|b| b.parse().expect("id")),
        disabled: false,
        token_generation: 0,
        temporary: Vec::new(),
    }
}

fn check_policies(files: &[PolicyFile]) -> Result<(), String> {
    match files.iter().find(|f| f.text.contains("nonsense")) {
        Some(file) => Err(format!("{}: line 1: nonsense", file.name)),
        None => Ok(()),
    }
}

impl World {
    pub(crate) fn empty() -> Self {
        Self { state: ControlState::default(), log: Vec::new(), now: Timestamp(1_000_000) }
    }

    pub(crate) fn new() -> Self {
        let mut world = Self::empty();
        world.ok(
            ActorName::System,
            Command::Bootstrap {
                cluster: "c1".into(),
                admin: principal("user:admin", &["admins"], None),
                token_key: TokenKey { id: "t1".into(), ed25519_public: vec![1; 32] },
            },
        );
        let admin = || person("user:admin");
        for new in [
            principal("user:dana", &["developers"], None),
            principal("user:ben", &["dba"], None),
            principal("user:carol", &["dba"], None),
            principal("agent:copilot", &["dba"], Some("user:dana")),
            principal("service:batch", &["developers"], None),
        ] {
            world.ok(
                admin(),
                Command::Identity(identity::IdentityCommand::AddPrincipal { principal: new }),
            );
        }
        world.ok(
            admin(),
            Command::Databases(databases::DatabaseCommand::SetEnvironment {
                environment: environment("prod"),
            }),
        );
        world.ok(
            admin(),
            Command::Databases(databases::DatabaseCommand::SetDatabase {
                database: database("shop"),
            }),
        );
        world.enroll("edge-1", NodeKind::Edge, Some("prod"), HASH).expect("enrolled");
        world
    }

    pub(crate) fn try_run(
        &mut self,
        actor: ActorName,
        command: Command,
    ) -> Result<Vec<Event>, Refusal> {
        let submission = Submission { actor, at: self.now, command };
        let events = decide(&self.state, &submission, &check_policies)?;
        for envelope in chain_events(&self.state, &submission, events.clone()).expect("sealed") {
            self.state.apply(&envelope).expect("applied");
            self.log.push(envelope);
        }
        Ok(events)
    }

    pub(crate) fn ok(&mut self, actor: ActorName, command: Command) -> Vec<Event> {
        let text = format!("{command:?}");
        self.try_run(actor, command).unwrap_or_else(|refusal| panic!("{text}: {refusal}"))
    }

    /// Runs a command that must need a second administrator, and requests its approval.
    pub(crate) fn propose(&mut self, actor: &ActorName, command: &Command) -> ApprovalId {
        let Refusal::NeedsApproval(change) = self.refused(actor.clone(), command.clone()) else {
            panic!("refused for another reason: {command:?}")
        };
        let digest = change.digest;
        let id = format!("apr-change-{}", self.log.len()).parse().expect("id");
        self.ok(actor.clone(), approvals::ApprovalCommand::RequestChange { id, change }.into());
        self.state.find_pending_config_change(digest, self.now).expect("requested").id.clone()
    }

    /// Runs a command that must need a second administrator, with the approval of `second`.
    pub(crate) fn run_approved(
        &mut self,
        actor: ActorName,
        second: &str,
        command: Command,
    ) -> Vec<Event> {
        let id = self.propose(&actor, &command);
        let events = self.ok(person(second), approve(&id, &command));
        match self.state.approvals[&id].applied {
            Some(_) => events,
            None => self.ok(actor, command),
        }
    }

    pub(crate) fn refused(&mut self, actor: ActorName, command: Command) -> Refusal {
        let before = self.state.clone();
        let text = format!("{command:?}");
        let Err(refusal) = self.try_run(actor, command) else { panic!("accepted: {text}") };
        assert_eq!(self.state, before, "a refusal changes nothing");
        refusal
    }

    pub(crate) fn enroll(
        &mut self,
        name: &str,
        kind: NodeKind,
        environment: Option<&str>,
        hash: EventHash,
    ) -> Result<Vec<Event>, Refusal> {
        let environment = environment.map(|e| e.parse().expect("id"));
        let issue = self.join_token(kind, environment.clone(), hash, None);
        self.try_run(person("user:admin"), issue)?;
        self.try_run(node(name), enroll_command(name, kind, environment, hash))
    }

    /// Returns a command that issues a join token valid for one minute.
    pub(crate) fn join_token(
        &self,
        kind: NodeKind,
        environment: Option<writ_model::EnvironmentName>,
        hash: EventHash,
        replaces: Option<&str>,
    ) -> Command {
        let expires_at = self.now.plus(DurationMs(60_000));
        let replaces = replaces.map(|name| name.parse().expect("id"));
        Command::Fleet(fleet::FleetCommand::IssueJoinToken {
            hash,
            kind,
            environment,
            expires_at,
            replaces,
        })
    }

    /// Re-enrols an edge of `prod` with a new key, as after replacing its disk.
    pub(crate) fn replace_edge(&mut self, name: &str, hash: EventHash) -> Vec<Event> {
        let prod = || Some("prod".parse().expect("id"));
        let issue = self.join_token(NodeKind::Edge, prod(), hash, Some(name));
        self.ok(person("user:admin"), issue);
        self.ok(node(name), enroll_command(name, NodeKind::Edge, prod(), hash))
    }

    pub(crate) fn request(&mut self, id: &str, request: ApprovalRequest) -> ApprovalId {
        let id: ApprovalId = id.parse().expect("id");
        let command = Command::Approvals(approvals::ApprovalCommand::RequestApproval {
            id: id.clone(),
            request: Box::new(request),
        });
        self.ok(node("edge-1"), command);
        id
    }

    pub(crate) fn advance_ms(&mut self, ms: u64) {
        self.now = self.now.plus(DurationMs(ms));
    }
}

/// Returns an enrolment command. The node's key is derived from the token.
pub(crate) fn enroll_command(
    name: &str,
    kind: NodeKind,
    environment: Option<writ_model::EnvironmentName>,
    token_hash: EventHash,
) -> Command {
    Command::Fleet(fleet::FleetCommand::Enroll {
        token_hash,
        name: name.parse().expect("id"),
        kind,
        environment,
        host_names: vec!["localhost".into()],
        certificate_expires_at: CERTIFICATE_ENDS,
        key: key_of(token_hash),
    })
}

/// Returns the key of the node that enrolled with this token.
pub(crate) fn key_of(token_hash: EventHash) -> EventHash {
    EventHash::digest(&token_hash.0)
}

pub(crate) fn environment(name: &str) -> Environment {
    Environment {
        name: name.parse().expect("id"),
        staleness_max: DurationMs(60_000),
        when_stale: StaleConfigAction::Refuse,
        protected: true,
        console: Default::default(),
        logins: writ_model::login::LoginOptions::default(),
    }
}

pub(crate) fn database(name: &str) -> Database {
    Database {
        engine: writ_model::config::DatabaseEngine::Postgresql,
        name: name.parse().expect("id"),
        environment: "prod".parse().expect("id"),
        owner: "shop team".into(),
        tags: [("tier".to_owned(), "1".to_owned())].into(),
        host: "db".into(),
        port: 5432,
        dbname: "shop".into(),
        username: "app".into(),
        credential: CredentialRef::File("/etc/secret".into()),
        tls: UpstreamTls::VerifyFull,
        pooling: ConnectionPooling::Session,
        session_attrs: writ_model::server::SessionAttrs::Any,
        label: writ_model::label::LabelMode::None,
        client_certificate: None,
        roles: Vec::new(),
        limited_roles: None,
    }
}

pub(crate) fn request(principal: &str, behind: &[&str]) -> ApprovalRequest {
    ApprovalRequest {
        idempotency_key: "st-1".into(),
        principal: principal.parse().expect("id"),
        on_behalf_of: behind.iter().map(|b| b.parse().expect("id")).collect(),
        session: "s-1".parse().expect("id"),
        environment: "prod".parse().expect("id"),
        database: "shop".parse().expect("id"),
        database_owner: "shop team".into(),
        client_address: "127.0.0.1:5".into(),
        application_name: "psql".into(),
        statement_text: "DELETE FROM orders".into(),
        bind_summary: String::new(),
        kinds: vec!["delete".into()],
        columns: Vec::new(),
        rows_estimate: Some(12),
        approvers: vec!["dba".parse().expect("group")],
        quorum: 1,
        step_up: false,
        table_rows: None,
        objects: Vec::new(),
        expires: DurationMs(30_000),
        reason: "unbounded".into(),
        rules: vec!["default.hold".parse().expect("rule")],
        epoch: Epoch(5),
        binding_digest: BindingDigest([3; 32]),
        merge_digest: None,
        subject: writ_control_core::RequestSubject::HELD_STATEMENT,
        confirm: false,
        delegation: None,
        earlier_steps: Vec::new(),
        impact: None,
        ticket_patterns: Vec::new(),
        ticket: None,
        approve_in_slack: false,
    }
}

/// Returns `request` as that of a statement which could not wait.
pub(crate) fn retried(request: ApprovalRequest) -> ApprovalRequest {
    ApprovalRequest {
        subject: writ_control_core::RequestSubject::RETRIED_STATEMENT,
        merge_digest: Some(writ_model::JointDigest([9; 32])),
        ..request
    }
}

/// Returns `request` as that of a script.
pub(crate) fn script(request: ApprovalRequest) -> ApprovalRequest {
    let script = writ_model::approval::script::Script {
        statements: 2,
        is_transaction: false,
        uses_main_login: true,
        definitions: BindingDigest([1; 32]),
    };
    ApprovalRequest { subject: writ_control_core::RequestSubject::Script(script), ..request }
}

/// Returns the command with which statement `key` claims a grant under the template or script `id`.
pub(crate) fn claim(id: &ApprovalId, key: &str, request: ApprovalRequest) -> Command {
    let request = Box::new(ApprovalRequest { idempotency_key: key.into(), ..request });
    writ_control_core::approvals::ApprovalCommand::ClaimGrant { id: id.clone(), request }.into()
}

pub(crate) fn vote(id: &ApprovalId, approve: bool) -> Command {
    vote_for(id, approve, None)
}

/// Returns an approving vote on the request for `change`.
pub(crate) fn approve(id: &ApprovalId, change: &Command) -> Command {
    let Command::Approvals(vote) = vote(id, true) else { unreachable!() };
    let stored = serde_json::to_string(change).expect("a command that can wait");
    Command::ApproveChange {
        vote,
        change: serde_json::from_str(&stored).expect("the same command"),
    }
}

pub(crate) fn vote_for(id: &ApprovalId, approve: bool, sessions: Option<u32>) -> Command {
    let follow_up = format!("{id}-next").parse().expect("id");
    Command::Approvals(approvals::ApprovalCommand::Vote {
        authenticated_at: None,
        id: id.clone(),
        approve,
        sessions,
        reason: "seen".into(),
        follow_up,
    })
}

pub(crate) fn use_grant(id: &ApprovalId) -> Command {
    let binding_digest = BindingDigest([3; 32]);
    let key = "st-1".into();
    Command::Approvals(approvals::ApprovalCommand::UseGrant { id: id.clone(), key, binding_digest })
}

pub(crate) fn kinds(events: &[Event]) -> Vec<String> {
    events.iter().map(Event::kind).collect()
}

pub(crate) fn groups(names: &[&str]) -> BTreeSet<writ_model::GroupName> {
    names.iter().map(|g| g.parse().expect("group")).collect()
}
