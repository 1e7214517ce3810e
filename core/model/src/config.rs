//! The configuration that an edge needs to decide and forward statements, as one consistent set per
//! epoch (E5).

use std::collections::{BTreeMap, BTreeSet};

use crate::crypto::Sha256;
use serde::{Deserialize, Serialize};

use crate::credential::{ClientCertificate, CloudCredential, VaultRef};
use crate::disclosure::DisclosureIndex;
pub use crate::engine::DatabaseEngine;
use crate::flow::RecordedFlow;
use crate::ids::{
    ColumnRef, DatabaseName, EdgeId, EnvironmentName, Epoch, GroupName, PrincipalId, Tag,
};
use crate::label::LabelMode;
pub use crate::limited_role::LoginKind;
use crate::limited_role::RoleSettings;
use crate::login::ConsoleFeatures;
use crate::login::LoginOptions;
use crate::mask::DocumentKeys;
use crate::password::{KEY_BYTES, PasswordVerifiers};
use crate::principal::{Actor, DELEGATION_DEPTH_MAX, Principal};
use crate::role::RoleRule;
use crate::secret::Secret;
use crate::server::SessionAttrs;
use crate::time::ClockSetBack;
use crate::time::DurationMs;

/// The location of a credential. It never contains the credential itself.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case", tag = "from", content = "name")]
pub enum CredentialRef {
    /// A file on the edge's machine that holds the password.
    File(String),
    /// An environment variable of the edge's process.
    Variable(String),
    /// A field of a secret in the edge's Vault.
    Vault(VaultRef),
    /// A token or a secret from a cloud provider.
    Cloud(CloudCredential),
    /// The database does not require a password.
    None,
}

/// The database tag that stores the path of its CA file, which replaces the system's.
pub const CA_FILE_TAG: &str = "tls_ca_file";

/// The TLS mode of the edge's connections to a database.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum UpstreamTls {
    /// Plain text; only sensible on loopback or a private link.
    Disable,
    /// TLS, certificate not checked.
    Require,
    /// TLS, certificate checked against the database's CA file, host name not checked.
    VerifyCa,
    /// TLS, certificate and host name checked against the edge's trust roots.
    VerifyFull,
}

/// The default size of a database's connection pool.
pub const POOL_SIZE_DEFAULT: u16 = 20;
/// The maximum size of a database's connection pool.
pub const POOL_SIZE_MAX: u16 = 10_000;

/// The reason why a database behind a connection pooler cannot be served.
pub const BEHIND_POOLER_REASON: &str = "its address is a connection pooler such as PgBouncer or RDS Proxy, which does not forward startup parameters";

/// The pooling mode: how long a session keeps its database connection.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(rename_all = "snake_case", tag = "mode")]
pub enum ConnectionPooling {
    /// For the whole session.
    #[default]
    Session,
    /// For one transaction. The sessions of one principal on an edge share connections. A session
    /// that leaves state on a connection is pinned to it.
    Transaction {
        /// The maximum number of connections per edge, from 1 to [`POOL_SIZE_MAX`].
        connections_max: u16,
    },
}

/// A database that clients reach through the edges of one environment.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Database {
    /// The name that clients use.
    pub name: DatabaseName,
    /// The environment that it belongs to.
    pub environment: EnvironmentName,
    /// The responsible group or person, as free text.
    pub owner: String,
    /// Free-form labels, such as `tier` = `1`.
    pub tags: BTreeMap<String, String>,
    /// Comma-separated host names or addresses, each with an optional port. See
    /// [`Database::servers`].
    pub host: String,
    /// The TCP port for hosts that do not specify one.
    pub port: u16,
    /// The database's name at the server.
    pub dbname: String,
    /// The role that the edge logs in with.
    pub username: String,
    /// The location of the password.
    pub credential: CredentialRef,
    /// The TLS mode.
    pub tls: UpstreamTls,
    /// The pooling mode.
    pub pooling: ConnectionPooling,
    /// The kind of server that sessions may use.
    pub session_attrs: SessionAttrs,
    /// The session details to include in `application_name`.
    pub label: LabelMode,
    /// The certificate that the edge presents if the database requests one in the TLS handshake.
    pub client_certificate: Option<ClientCertificate>,
    /// Rules that map principals to database roles. If empty, all principals use the edge's login
    /// role.
    pub roles: Vec<RoleRule>,
    /// The settings of the roles that sessions with masks use. If `None`, they use the main login.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub limited_roles: Option<Box<RoleSettings>>,
    /// The engine.
    pub engine: DatabaseEngine,
}

/// The origin of a classification.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum ClassificationSource {
    /// Detected from names, types and sampled values.
    Detected,
    /// Set manually. It takes precedence over detection.
    Override,
}

/// The classification of one column.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ColumnClassification {
    /// The classified column.
    pub column: ColumnRef,
    /// The column's tag, or `None` if it was examined and found harmless.
    pub tag: Option<Tag>,
    /// The tags of the other data that was found in the column's text or documents.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub other_tags: BTreeSet<Tag>,
    /// The keys of the column's JSON documents, if it has a tag because of some of them.
    #[serde(default, skip_serializing_if = "DocumentKeys::has_no_harmless_key")]
    pub keys: DocumentKeys,
    /// Columns from which the schema fills this one, as with a trigger. There are at most [`FILLED_FROM_MAX`].
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub filled_from: BTreeSet<ColumnRef>,
    /// The column's place and type in the last report of an edge, or `None` if that report lacks the column.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub definition: Option<ColumnDefinition>,
    /// The result of [`crate::mask::pseudonym_length`] for this edge's latest sample. Edges do not report it.
    #[serde(skip)]
    pub pseudonym_length: Option<u8>,
    /// The confidence, from 0 to 100.
    pub confidence_percent: u8,
    /// A human-readable explanation.
    pub reason: String,
    /// The origin of the classification.
    pub source: ClassificationSource,
}

/// What an edge that starts needs to recognize a column that was renamed in the meantime.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct ColumnDefinition {
    /// The column's place in its table, from 0.
    pub position: u16,
    /// See [`crate::Column::type_category`].
    pub type_category: char,
}

/// The most sources that a classification names. A column of an audit table can have thousands.
pub const FILLED_FROM_MAX: usize = 32;

/// The confidence, in percent, below which a harmless column is screened, because later values may
/// differ from the sample.
pub const CONCLUSIVE_PERCENT_MIN: u8 = 70;

impl ColumnClassification {
    /// Returns true if the classification is conclusive. Otherwise the column's values are screened
    /// in results.
    #[must_use]
    pub fn is_conclusive(&self) -> bool {
        self.tag.is_some() || self.confidence_percent >= CONCLUSIVE_PERCENT_MIN
    }

    /// Returns true if an edge treats both classifications alike. The reason and the exact
    /// confidence are ignored.
    #[must_use]
    pub fn is_equivalent_to(&self, other: &Self) -> bool {
        self.column == other.column
            && self.tag == other.tag
            && self.other_tags == other.other_tags
            && self.keys.harmless == other.keys.harmless
            && self.filled_from == other.filled_from
            && self.definition == other.definition
            && self.source == other.source
            && self.is_conclusive() == other.is_conclusive()
    }
}

/// One policy file as it was applied.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct PolicyFile {
    /// The file's name, for messages.
    pub name: String,
    /// Cedar text.
    pub text: String,
}

/// Returns a short digest that identifies a policy set: 16 hexadecimal digits.
#[must_use]
pub fn policy_digest(files: &[PolicyFile]) -> String {
    let mut hash = Sha256::new();
    for part in files.iter().flat_map(|file| [&file.name, &file.text]) {
        hash.update((part.len() as u64).to_be_bytes());
        hash.update(part);
    }
    hash.finalize().iter().take(8).map(|byte| format!("{byte:02x}")).collect()
}

/// The behavior of an edge that has had no contact with the control plane for longer than the
/// staleness limit.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum StaleConfigAction {
    /// Refuse every statement with 58000.
    Refuse,
    /// Allow reads and reject writes.
    ReadOnly,
    /// Continue with the last known good configuration.
    GoOn,
}

/// One environment's rules for its edges.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Environment {
    /// The environment's name.
    pub name: EnvironmentName,
    /// The maximum age of the configuration before `when_stale` applies.
    pub staleness_max: DurationMs,
    /// The behavior when the configuration is stale.
    pub when_stale: StaleConfigAction,
    /// The authentication methods enabled in addition to tokens and passwords.
    pub logins: LoginOptions,
    /// True if the default pack's guardrails apply.
    pub protected: bool,
    /// The ways in which the console gives access to the environment's databases.
    #[serde(default, skip_serializing_if = "ConsoleFeatures::is_default")]
    pub console: ConsoleFeatures,
}

/// A public key that verifies tokens.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct TokenKey {
    /// The `kid` of tokens signed by it.
    pub id: String,
    /// The raw 32-byte Ed25519 public key.
    pub ed25519_public: Vec<u8>,
}

/// Returns the fingerprint of a login key, which its owner can read out: 96 bits of the public key's SHA-256.
#[must_use]
pub fn login_key_fingerprint(public_key: &[u8]) -> String {
    let digest = Sha256::digest(public_key);
    let (pairs, _) = digest.as_chunks::<2>();
    let groups = pairs.iter().take(6).map(|pair| format!("{:04x}", u16::from_be_bytes(*pair)));
    groups.collect::<Vec<_>>().join("-")
}

/// The complete configuration of one environment's edges.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct EdgeConfig {
    /// The epoch of this set.
    pub epoch: Epoch,
    /// The environment's rules.
    pub environment: Option<Environment>,
    /// All principals.
    pub principals: BTreeMap<PrincipalId, Principal>,
    /// All groups, the empty ones too.
    pub groups: BTreeSet<GroupName>,
    /// The databases owned by each group, as `ENVIRONMENT/NAME`. This is for lakes, which
    /// receive no other database details.
    pub owners: BTreeMap<GroupName, BTreeSet<DatabaseName>>,
    /// The databases of the environment.
    pub databases: BTreeMap<DatabaseName, Database>,
    /// The column classifications of each database.
    pub classifications: BTreeMap<DatabaseName, Vec<ColumnClassification>>,
    /// The recorded flows of sensitive data in each database that has any.
    pub flows: BTreeMap<DatabaseName, Vec<RecordedFlow>>,
    /// The policy set; empty means: the default pack alone.
    pub policies: Vec<PolicyFile>,
    /// Keys that verify tokens.
    pub token_keys: Vec<TokenKey>,
    /// The IDs of revoked tokens.
    pub revoked_tokens: BTreeSet<String>,
    /// The latest steps by which the control plane's clock went back, oldest first.
    pub clock_set_backs: Vec<ClockSetBack>,
    /// The password verifiers of services.
    pub passwords: BTreeMap<PrincipalId, PasswordVerifiers>,
    /// The key from which mock salts are derived for principals without a password. It is the same
    /// on every edge, because differing salts would reveal who has a password. `None` if no
    /// principal has one.
    pub mock_salts: Option<Secret<[u8; KEY_BYTES]>>,
    /// The settings and the key of the disclosure index. `None` for a lake, and if no tag is indexed.
    pub disclosure_index: Option<DisclosureIndex>,
    /// The enrolled peers. For a lake, these are the nodes whose records it accepts. For an edge,
    /// they are the lakes that it ships records to.
    pub nodes: BTreeMap<EdgeId, EnrolledNode>,
    /// Removed nodes, each with the key that its name was bound to. Receivers report them to a
    /// control plane that was restored from a backup.
    pub departed_nodes: BTreeSet<(EdgeId, [u8; 32])>,
}

/// The public details of an enrolled node.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct EnrolledNode {
    /// The SHA-256 of the public key that the node's name is bound to.
    pub key: [u8; 32],
    /// The environment that the node serves, or `None` if it has none.
    pub environment: Option<EnvironmentName>,
}

/// The reason why a principal cannot act.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum ActorError {
    /// No principal has this ID.
    #[error("{0} is not known; an administrator can add it with `writ identities add {0}`")]
    Unknown(PrincipalId),
    /// The principal, or one in its delegation chain, is disabled.
    #[error("{0} is disabled")]
    Disabled(PrincipalId),
    /// The agent has no principal to act on behalf of.
    #[error(
        "{0} is an agent with no principal to act for; assign one with `writ identities add {0} --on-behalf-of …`"
    )]
    NobodyBehind(PrincipalId),
    /// The chain is a loop or deeper than [`DELEGATION_DEPTH_MAX`].
    #[error("the delegation chain of {0} is longer than {DELEGATION_DEPTH_MAX} or contains a loop")]
    ChainTooLong(PrincipalId),
}

/// A source of principals and token revocations.
pub trait PrincipalLookup {
    /// Returns the principal with this ID.
    fn principal(&self, id: &PrincipalId) -> Option<&Principal>;

    /// Returns true if the token with this ID was revoked.
    fn is_revoked(&self, token: &str) -> bool;

    /// Returns the latest steps by which the control plane's clock went back, oldest first.
    fn clock_set_backs(&self) -> &[ClockSetBack];
}

impl PrincipalLookup for BTreeMap<PrincipalId, Principal> {
    fn principal(&self, id: &PrincipalId) -> Option<&Principal> {
        self.get(id)
    }

    fn is_revoked(&self, _token: &str) -> bool {
        false
    }

    fn clock_set_backs(&self) -> &[ClockSetBack] {
        &[]
    }
}

impl PrincipalLookup for EdgeConfig {
    fn principal(&self, id: &PrincipalId) -> Option<&Principal> {
        self.principals.get(id)
    }

    fn is_revoked(&self, token: &str) -> bool {
        self.revoked_tokens.contains(token)
    }

    fn clock_set_backs(&self) -> &[ClockSetBack] {
        &self.clock_set_backs
    }
}

impl EdgeConfig {
    /// Returns the recorded flows of a database.
    #[must_use]
    pub fn flows_of(&self, database: &DatabaseName) -> &[RecordedFlow] {
        self.flows.get(database).map_or(&[], Vec::as_slice)
    }

    /// Resolves `id` and its delegation chain.
    pub fn actor(&self, id: &PrincipalId) -> Result<Actor, ActorError> {
        resolve_actor(&self.principals, id)
    }
}

/// Resolves `id` and its delegation chain in `principals`; every one of them must be enabled.
pub fn resolve_actor(
    principals: &dyn PrincipalLookup,
    id: &PrincipalId,
) -> Result<Actor, ActorError> {
    let principal = find_active_principal(principals, id)?;

    // Follow `on_behalf_of` to a principal that acts for itself. The limit also ends a loop.
    let mut chain = Vec::new();
    let mut next_id = principal.on_behalf_of.clone();
    while let Some(delegator_id) = next_id {
        if chain.len() == DELEGATION_DEPTH_MAX {
            return Err(ActorError::ChainTooLong(id.clone()));
        }
        let delegator = find_active_principal(principals, &delegator_id)?;
        next_id = delegator.on_behalf_of.clone();
        chain.push(delegator);
    }

    Ok(Actor { principal, chain })
}

/// Returns the principal `id`. Fails if it is unknown, disabled, or an agent that acts for nobody.
fn find_active_principal(
    principals: &dyn PrincipalLookup,
    id: &PrincipalId,
) -> Result<Principal, ActorError> {
    let principal = principals.principal(id).ok_or_else(|| ActorError::Unknown(id.clone()))?;
    if principal.disabled {
        return Err(ActorError::Disabled(id.clone()));
    }
    if principal.on_behalf_of.is_none() && id.kind() == crate::ids::PrincipalKind::Agent {
        return Err(ActorError::NobodyBehind(id.clone()));
    }
    Ok(principal.clone())
}

/// Resolves `id` as [`resolve_actor`] does. Under a delegation, `person` replaces the chain that the
/// agent was registered with.
pub fn resolve_delegated_actor(
    principals: &dyn PrincipalLookup,
    id: &PrincipalId,
    person: Option<&PrincipalId>,
) -> Result<Actor, ActorError> {
    let Some(person) = person else { return resolve_actor(principals, id) };
    let agent = principals.principal(id).ok_or_else(|| ActorError::Unknown(id.clone()))?;
    if agent.disabled {
        return Err(ActorError::Disabled(id.clone()));
    }
    let Actor { principal, mut chain } = resolve_actor(principals, person)?;
    chain.insert(0, principal);
    Ok(Actor {
        principal: Principal { on_behalf_of: Some(person.clone()), ..agent.clone() },
        chain,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn principal(id: &str, behind: Option<&str>) -> Principal {
        Principal {
            id: id.parse().expect("id"),
            display_name: id.to_owned(),
            groups: BTreeSet::new(),
            on_behalf_of: behind.map(|b| b.parse().expect("id")),
            disabled: false,
            token_generation: 0,
            temporary: Vec::new(),
        }
    }

    fn config(principals: Vec<Principal>) -> EdgeConfig {
        EdgeConfig {
            principals: principals.into_iter().map(|p| (p.id.clone(), p)).collect(),
            ..EdgeConfig::default()
        }
    }

    #[test]
    fn an_agents_actor_includes_the_user_it_acts_for() {
        let config =
            config(vec![principal("agent:a", Some("user:dana")), principal("user:dana", None)]);
        let actor = config.actor(&"agent:a".parse().expect("id")).expect("actor");
        assert!(actor.is_or_acts_for(&"user:dana".parse().expect("id")));
        assert!(!actor.is_or_acts_for(&"user:eve".parse().expect("id")));
    }

    #[test]
    fn a_disabled_person_disables_their_agents() {
        let mut dana = principal("user:dana", None);
        dana.disabled = true;
        let config = config(vec![principal("agent:a", Some("user:dana")), dana]);
        let error = config.actor(&"agent:a".parse().expect("id"));
        assert_eq!(error, Err(ActorError::Disabled("user:dana".parse().expect("id"))));
    }

    #[test]
    fn cyclic_delegation_chains_and_agents_without_a_user_are_rejected() {
        let config = config(vec![
            principal("agent:a", Some("agent:b")),
            principal("agent:b", Some("agent:a")),
            principal("agent:c", None),
        ]);
        assert!(matches!(
            config.actor(&"agent:a".parse().expect("id")),
            Err(ActorError::ChainTooLong(_))
        ));
        assert!(matches!(
            config.actor(&"agent:c".parse().expect("id")),
            Err(ActorError::NobodyBehind(_))
        ));
    }
}
