//! Opens sessions and decides statement facts as an edge would, without a connection to the database. The crate
//! `writ-engines` decides SQL in such a session.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use writ_model::config::{CredentialRef, Database, DatabaseEngine, UpstreamTls};
use writ_model::role::RoleRule;
use writ_model::{
    Actor, Catalog, ColumnMasks, DatabaseName, Decision, DelegatedContext, Delegation,
    DelegationAmounts, Denial, EnvironmentName, Epoch, Function, ImplicitCode, Limits,
    PrincipalKind, Relation, StatementFacts, Timestamp, Verdict,
};
use writ_policy::{ColumnSensitivity, Policies, PolicySubject, RequestContext};

use crate::missing_features::missing_feature_refusal;
use crate::sensitivity::ServerColumn;
use crate::{PolicyContext, SessionRules};

/// The call with which an administrator or a DBA asks an edge for a [`CatalogSnapshot`], as JSON.
pub const CATALOG_SNAPSHOT_QUERY: &str = "SELECT * FROM writ.catalog_snapshot()";

fn is_whole_chain_in(actor: &Actor, groups: &[&str]) -> bool {
    let mut all = std::iter::once(&actor.principal).chain(&actor.chain);
    all.all(|principal| principal.groups.iter().any(|group| groups.contains(&group.as_str())))
}

/// Returns true if `actor` may ask an edge for a [`CatalogSnapshot`], which has function bodies and table statistics.
#[must_use]
pub fn may_read_catalog(actor: &Actor) -> bool {
    is_whole_chain_in(actor, &["admins", "dba"])
}

/// Returns true if `actor` may have an edge set up a database's roles, or print the SQL for that.
#[must_use]
pub fn may_set_up_roles(actor: &Actor) -> bool {
    is_whole_chain_in(actor, &["admins"])
}

/// A database's catalog in a form that can be stored. It contains definitions, and no rows.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub struct CatalogSnapshot {
    /// `server_version_num`.
    pub server_version: u32,
    /// The role of a new session.
    pub role: String,
    /// The search path of a new session.
    pub search_path: Vec<String>,
    /// All relations.
    pub relations: Vec<Relation>,
    /// All functions.
    pub functions: Vec<Function>,
    /// Function bodies, triggers, constraints and other code that statements run implicitly.
    pub implicit_code: ImplicitCode,
    /// The definitions in the engine's own form, if the other fields were derived from them.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub engine_definitions: Option<serde_json::Value>,
}

impl CatalogSnapshot {
    /// Copies a catalog.
    #[must_use]
    pub fn new(catalog: &Catalog, role: &str, search_path: &[String]) -> Self {
        Self {
            server_version: catalog.server_version_num,
            role: role.to_owned(),
            search_path: search_path.to_vec(),
            relations: catalog.relations().to_vec(),
            functions: catalog.functions().to_vec(),
            implicit_code: catalog.implicit_code().clone(),
            engine_definitions: None,
        }
    }
}

/// The parts of a database's entry that decisions depend on. It has no address and no credential.
#[allow(missing_docs)] // the fields of `Database`
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct DatabaseProfile {
    pub name: DatabaseName,
    pub environment: EnvironmentName,
    pub engine: DatabaseEngine,
    pub owner: String,
    pub tags: BTreeMap<String, String>,
    pub roles: Vec<RoleRule>,
    /// True if the database's environment is protected.
    pub protected: bool,
}

/// A database's entry, with the setting of its environment that policy can read.
#[derive(Debug, Clone)]
pub struct SimulatedDatabase {
    /// The entry.
    pub entry: Database,
    /// True if the environment is protected.
    pub is_protected: bool,
}

impl From<DatabaseProfile> for SimulatedDatabase {
    fn from(profile: DatabaseProfile) -> Self {
        let DatabaseProfile { name, environment, engine, owner, tags, roles, protected } = profile;
        let entry = Database {
            engine,
            name,
            environment,
            owner,
            tags,
            roles,
            host: String::new(),
            port: 0,
            dbname: String::new(),
            username: String::new(),
            credential: CredentialRef::None,
            tls: UpstreamTls::Disable,
            pooling: Default::default(),
            session_attrs: Default::default(),
            label: Default::default(),
            client_certificate: None,
            limited_roles: None,
        };
        Self { entry, is_protected: protected }
    }
}

/// Returns a delegation with the default budget, or `None` if `actor` is not an agent.
#[must_use]
pub fn default_agent_delegation(actor: &Actor) -> Option<DelegatedContext> {
    if actor.principal.id.kind() != PrincipalKind::Agent {
        return None;
    }

    let person = actor.chain.first()?;
    let delegation = Delegation {
        id: "simulated".parse().ok()?,
        person: person.id.clone(),
        purpose: String::new(),
        budget: DelegationAmounts::DEFAULT_BUDGET,
        expires_at: Timestamp(i64::MAX),
        deployment: None,
        job: None,
        is_mcp_only: false,
    };
    Some(DelegatedContext::new(delegation))
}

/// A session that policy has admitted.
#[derive(Debug)]
pub struct SimulatedSession<'a> {
    policies: &'a Policies,
    subject: PolicySubject<'a>,
    context: &'a RequestContext,
    limits: Limits,
    role: Option<String>,
}

impl<'a> SimulatedSession<'a> {
    /// Opens a session, or returns the decision that refuses the connection.
    pub fn connect(
        policies: &'a Policies,
        actor: &'a Actor,
        database: &'a SimulatedDatabase,
        context: &'a RequestContext,
    ) -> Result<Self, Box<Decision>> {
        let is_protected = database.is_protected;
        let database = &database.entry;
        let subject = PolicySubject { actor, database, is_protected, epoch: Epoch(0) };
        let refused = |denial| Decision {
            verdict: Verdict::Deny(denial),
            ..policies.decide_connect(&subject, context)
        };
        let limits = crate::authorize_connection(policies, &subject, context).map_err(refused)?;
        let role =
            crate::mapped_role(database, actor, context.delegated.as_deref()).map_err(|it| {
                crate::builtin_denial(writ_policy::session::ROLE_RULE, it, subject.epoch)
            })?;
        Ok(Self { policies, subject, context, limits, role })
    }

    /// Returns the database role that the session's groups select.
    #[must_use]
    pub fn role(&self) -> Option<&str> {
        self.role.as_deref()
    }

    /// Returns the session's time limits.
    pub(crate) fn time_limits(&self) -> [Option<writ_model::DurationMs>; 5] {
        let terms = self.policies.session_terms(&self.subject, self.context);
        [
            terms.idle_timeout,
            terms.max_session,
            terms.lock_timeout,
            terms.statement_timeout,
            terms.idle_transaction_timeout,
        ]
    }

    /// Returns the number of these kinds of server activity, such as statistics, that are not masked.
    pub(crate) fn count_visible_server_activity(&self, kinds: &[ServerColumn]) -> usize {
        let is_visible = |kind: &&ServerColumn| {
            let masks = self.masks_for_columns(kind.sensitivity().as_slice());
            masks.is_ok_and(|it| it.is_empty())
        };
        kinds.iter().filter(is_visible).count()
    }

    /// Returns the principal, the policies and the rules of the session.
    #[must_use]
    pub fn policy_context(&self) -> PolicyContext<'_> {
        let read_only = self.limits.forbids_all_changes() || self.context.channel.is_read_only();
        let session = SessionRules {
            limits: &self.limits,
            read_only,
            role: self.role.as_deref(),
            label: None,
        };
        PolicyContext {
            policies: self.policies,
            subject: self.subject,
            context: self.context,
            session,
        }
    }

    /// Decides a statement from its facts. `used` lists the sensitive columns among them.
    #[must_use]
    pub fn decide_facts(&self, facts: &StatementFacts, used: &[ColumnSensitivity]) -> Decision {
        let policy = self.policy_context();
        let decision = policy.evaluate(facts, used);
        let engine = self.subject.database.engine;
        let refusal = missing_feature_refusal(engine, &policy, facts, used, &decision);
        refusal.unwrap_or_else(|| {
            policy.apply_session_rules(decision, facts, self.role.as_deref().unwrap_or_default())
        })
    }

    /// Returns true if the session gets NULL for a redacted number, date or Boolean.
    #[must_use]
    pub fn prefers_null_masks(&self) -> bool {
        self.context.channel.prefers_null_masks(self.limits.read_only)
    }

    /// Returns the session's masks on these columns.
    pub fn masks_for_columns(&self, columns: &[ColumnSensitivity]) -> Result<ColumnMasks, Denial> {
        self.policies.masks(&self.subject, &self.request_context_for_masks(), columns)
    }

    /// Returns the context in which masks are evaluated, which is independent of any statement.
    #[must_use]
    pub fn request_context_for_masks(&self) -> RequestContext {
        RequestContext { rows_expected: None, rows_undone: None, ..self.context.clone() }
    }
}
