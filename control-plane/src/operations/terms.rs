//! The columns of the table of operations.

use std::time::Duration;

use writ_control_core::policy::POLICY_BYTES_MAX;
use writ_node::key_proof::ProofPurpose;
use writ_proto::GRPC_MESSAGE_BYTES_MAX;

/// The credential that a call needs.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Credential {
    /// None. The reply is public.
    Public,
    /// A secret in the message, such as an invitation. The method's handler verifies it.
    InMessage,
    /// A principal's token for the control plane.
    Token,
    /// The same, or a delegation's token. An edge could replay that, so the reply must tell an edge nothing new (C6).
    TokenOrDelegation,
    /// An identity provider's SCIM token.
    ScimToken,
    /// A proof that the caller is on a control plane machine.
    Machine(ProofPurpose),
    /// Such a proof, or a principal's token.
    TokenOrMachine(ProofPurpose),
    /// The certificate of an enrolled edge or lake.
    Node,
    /// The certificate of an enrolled edge.
    Edge,
    /// The certificate of a control plane node.
    ControlNode,
}

/// The largest message of a call. Only administrators, providers and nodes get more than `Small`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum SizeLimit {
    /// Fits a signing request with the most host names.
    Small,
    /// Fits a policy set with its file names, or a group with its members.
    Medium,
    /// Fits all columns of a database, or a batch of log entries.
    Large,
}

impl SizeLimit {
    /// Returns the limit in bytes.
    #[must_use]
    pub const fn bytes(self) -> usize {
        match self {
            Self::Small => 128 * 1024,
            Self::Medium => 2 * POLICY_BYTES_MAX,
            Self::Large => GRPC_MESSAGE_BYTES_MAX,
        }
    }
}

/// How often one principal may make a call. Administrators may make ten times as many.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum RateLimit {
    /// For a call that usually adds nothing to the event log.
    Reads,
    /// For a call with which a principal can add events.
    Changes,
    /// Like `Changes`, but the handler counts the call, because one command has a limit of its own.
    Commands,
}

impl RateLimit {
    /// Returns the number of calls that can be made at once, and the time after which one more can be made.
    #[must_use]
    pub const fn burst_and_interval(self) -> (u32, Duration) {
        match self {
            Self::Reads => (2_000, Duration::from_millis(10)),
            Self::Changes | Self::Commands => (200, Duration::from_secs(2)),
        }
    }
}

/// The node that answers a call.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Routing {
    /// The leader. The call is repeated after a failover.
    Leader,
    /// The leader. The request is a stream, so it cannot be repeated.
    LeaderStream,
    /// The leader, or the receiving node if there is no leader.
    LeaderOrLocal,
    /// The receiving node.
    Local,
}

/// One gRPC method, and the terms on which it is served. Rules about single objects are in `decide`.
#[derive(Debug, Clone, Copy)]
pub struct Operation {
    /// The service in the package `writ.v1`.
    pub service: &'static str,
    /// The method's name.
    pub method: &'static str,
    /// The credential that the caller needs.
    pub credential: Credential,
    /// A principal must be in one of these groups. `None` admits every principal.
    pub groups: Option<&'static [&'static str]>,
    /// The largest request.
    pub size: SizeLimit,
    /// The limit on the calls of each principal.
    pub rate: RateLimit,
    /// The node that answers.
    pub routing: Routing,
    /// The routes of the JSON API that make this call.
    pub routes: &'static [HttpRoute],
}

impl Operation {
    /// Returns the path of the gRPC request.
    #[must_use]
    pub fn path(&self) -> String {
        format!("/writ.v1.{}/{}", self.service, self.method)
    }

    pub(super) const fn with_size_limit(self, size: SizeLimit) -> Self {
        Self { size, ..self }
    }

    pub(super) const fn with_rate_limit(self, rate: RateLimit) -> Self {
        Self { rate, ..self }
    }

    pub(super) const fn with_routing(self, routing: Routing) -> Self {
        Self { routing, ..self }
    }

    pub(super) const fn with_http_routes(self, routes: &'static [HttpRoute]) -> Self {
        Self { routes, ..self }
    }
}

/// A route of the JSON API.
#[derive(Debug, Clone, Copy)]
pub struct HttpRoute {
    /// The HTTP method.
    pub verb: &'static str,
    /// The path below `/api/v1`. A `{name}` sets the field of that name, or `field` itself if that is no message.
    pub path: &'static str,
    /// The name of the function in a generated client.
    pub id: &'static str,
    /// The description for users. Its first sentence is the summary.
    pub description: &'static str,
    /// The part of the gRPC request that the HTTP request fills, as a dotted path. Empty for all of it.
    pub field: &'static str,
    /// The reply's list that is split into pages, and the fields that identify and order its items.
    pub list: Option<(&'static str, &'static [&'static str])>,
}

impl HttpRoute {
    pub(super) const fn with_request_field(self, field: &'static str) -> Self {
        Self { field, ..self }
    }

    pub(super) const fn with_pagination(
        self,
        list: &'static str,
        key: &'static [&'static str],
    ) -> Self {
        Self { list: Some((list, key)), ..self }
    }
}
