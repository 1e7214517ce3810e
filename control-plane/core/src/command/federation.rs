//! The commands for trusted issuers, federated logins and SCIM.

use serde_json::Value;
use writ_model::{PrincipalId, ProviderName, WorkloadName};

use crate::types::federation::claims::Claims;
use crate::types::federation::scim::schema::ResourceKind;
use crate::types::federation::trust::{ProviderSettings, Trust, TrustRemoval};
use crate::types::hash::EventHash;

/// A command that changes the trusted issuers, or that reports a federated login.
#[allow(missing_docs)] // the fields carry the model's own names
#[derive(Debug, Clone, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
pub enum FederationCommand {
    /// Adds or replaces a trust.
    AddTrust { trust: Box<Trust> },
    /// Removes a trust.
    RemoveTrust { removal: TrustRemoval },
    /// Adds the provider from the configuration file to a new cluster.
    BootstrapProvider { name: ProviderName, settings: Box<ProviderSettings>, admin: PrincipalId },
    /// Creates or updates the user with these verified claims. `login` is the id of a new login, or
    /// `None` for a refresh.
    #[serde(skip)]
    LogInUser { provider: ProviderName, claims: Claims, login: Option<String> },
    /// Records the login of a workload with these verified claims.
    #[serde(skip)]
    LogInWorkload { rule: WorkloadName, claims: Claims, login: String },
    /// Applies a SCIM request. The token in the request authorizes it.
    #[serde(skip)]
    Provision { request: ScimCommand },
    /// Revokes all tokens of one login, and ends its sessions.
    EndLogin { login: String },
}

/// A write to one resource. The values are request bodies.
#[allow(missing_docs)] // the variants are the HTTP operations
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum ScimWrite {
    Create(Value),
    Replace(Value),
    Patch(Value),
    Delete,
}

/// A SCIM request that changes a directory.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ScimCommand {
    /// The SHA-256 of the request's bearer token, which selects the provider.
    pub token: EventHash,
    /// The kind of resource.
    pub kind: ResourceKind,
    /// The resource's id. For `Create`, an unused one.
    pub id: String,
    /// The change.
    pub write: ScimWrite,
}
