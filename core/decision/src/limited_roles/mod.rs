//! The limited roles of a database: one for each set of readable columns, read-only or writing (E9, ADR 29).

mod access;
mod mask_sources;
mod planning;
mod requests;

use std::collections::{BTreeMap, BTreeSet};

use writ_model::config::LoginKind;
use writ_model::digest::DigestBuilder;
use writ_model::limited_role::RoleSettings;

pub use access::{ColumnAccess, MaskEvaluator};
pub use mask_sources::derived_masks;
pub use planning::{PlannedRole, RolePlanner, TooManyRoles};
pub use requests::{
    AdministratorLogin, DerivedMask, ROLES_APPLICATION_NAME, RoleAction, RoleProblem, RoleReport,
    RoleRequest, RoleSetupError, RoleStatus, SchemaObstacle,
};

/// The most limited roles that a database may have. Each adds to the privileges that the server stores and checks.
pub const ROLES_MAX: usize = 64;

/// A database role with which sessions that have masks log in.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct LimitedRole {
    /// Whether it can change rows.
    pub kind: LoginKind,
    /// Its name on the server. Every edge computes the same name from the same policy.
    pub name: String,
    /// The name of the role of this kind that reads no sensitive column. Any other role is a member of it.
    pub base_name: String,
    /// The sensitive columns that it reads.
    pub access: ColumnAccess,
    /// The schemas in which it manages tables and views. Each has the name of the role that owns those on PostgreSQL.
    pub owned_schemas: BTreeMap<String, String>,
}

impl LimitedRole {
    /// Returns the role of a kind that has this access.
    #[must_use]
    pub fn new(settings: &RoleSettings, kind: LoginKind, access: ColumnAccess) -> Self {
        Self::owning(settings, kind, access, &BTreeSet::new())
    }

    /// Returns the role of a kind that has this access, and owns these schemas.
    #[must_use]
    pub fn owning(
        settings: &RoleSettings,
        kind: LoginKind,
        access: ColumnAccess,
        schemas: &BTreeSet<String>,
    ) -> Self {
        let base_name = settings.base_role_name(kind);
        let name = if access.is_empty() && schemas.is_empty() {
            base_name.clone()
        } else {
            format!("{base_name}_{}", access.short_digest(schemas))
        };

        let mut owned_schemas = BTreeMap::new();
        for schema in schemas {
            let mut digest = DigestBuilder::new("writ schema owner 1");
            digest.field(schema);
            owned_schemas
                .insert(schema.clone(), settings.owner_role_name(&access::name_digits(&digest)));
        }
        Self { kind, name, base_name, access, owned_schemas }
    }

    /// Returns the role of a kind that reads no sensitive column.
    #[must_use]
    pub fn base(settings: &RoleSettings, kind: LoginKind) -> Self {
        Self::new(settings, kind, ColumnAccess::default())
    }

    /// Describes the readable columns and the owned schemas, as in `pii.* unmasked; owns ml`.
    #[must_use]
    pub fn describe(&self) -> String {
        let mut parts = vec![self.access.describe()];
        parts.extend(self.owned_schemas.keys().map(|schema| format!("owns {schema}")));
        parts.retain(|part| !part.is_empty());
        parts.join("; ")
    }

    /// Describes the masked columns that the role can read. Only the edge protects those.
    #[must_use]
    pub fn describe_masked(&self) -> String {
        let mut parts = vec![self.access.describe_masked()];
        parts.extend(
            self.owned_schemas.keys().map(|schema| format!("everything in its schema {schema}")),
        );
        parts.retain(|part| !part.is_empty());
        parts.join("; ")
    }

    /// Returns true if the role reads no sensitive column, and owns no schema.
    #[must_use]
    pub fn is_base(&self) -> bool {
        self.access.is_empty() && self.owned_schemas.is_empty()
    }
}
