//! Decides statements as an edge would, without a connection to the database.

use std::collections::BTreeMap;
use std::sync::Arc;

use serde::{Deserialize, Serialize};
use writ_model::config::{
    ColumnClassification, CredentialRef, Database, UpstreamTls, is_environment_protected,
};
use writ_model::role::RoleRule;
use writ_model::{
    Actor, Catalog, ColumnMasks, DatabaseName, Decision, DelegatedContext, Delegation,
    DelegationAmounts, Denial, EnvironmentName, Epoch, Function, ImplicitCode, Limits,
    PrincipalKind, Relation, SessionChannel, StatementFacts, Timestamp, Verdict, sqlstate,
};
use writ_policy::{ColumnSensitivity, Policies, PolicySubject, RequestContext};
use writ_sql::{DefaultSearchPath, NameContext};

use crate::sensitivity::{KnownColumns, sensitive_columns};
use crate::{
    ClassifiedCatalog, DecisionOutcome, DecisionRequest, PolicyContext, RecentRenames,
    SensitiveColumns, SessionRules,
};

/// The call with which an administrator asks an edge for a [`CatalogSnapshot`], as JSON.
pub const CATALOG_SNAPSHOT_QUERY: &str = "SELECT * FROM writ.catalog_snapshot()";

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
        }
    }
}

/// The parts of a database's entry that decisions depend on. It has no address and no credential.
#[allow(missing_docs)] // the fields of `Database`
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct DatabaseProfile {
    pub name: DatabaseName,
    pub environment: EnvironmentName,
    pub owner: String,
    pub tags: BTreeMap<String, String>,
    pub roles: Vec<RoleRule>,
    /// The setting of the database's environment. See [`is_protected`].
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub protected: Option<bool>,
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
        let DatabaseProfile { name, environment, owner, tags, roles, protected } = profile;
        let is_protected = is_environment_protected(environment.as_str(), protected);
        let entry = Database {
            engine: writ_model::config::DatabaseEngine::Postgresql,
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
            restricted: None,
            writer: None,
        };
        Self { entry, is_protected }
    }
}

/// A catalog with its classification, indexed for decisions.
#[derive(Debug)]
pub struct SimulatedCatalog {
    catalog: Catalog,
    known: KnownColumns,
    sensitive: SensitiveColumns,
    renames: RecentRenames,
    names: NameContext,
}

impl SimulatedCatalog {
    /// Indexes a snapshot.
    #[must_use]
    pub fn new(snapshot: CatalogSnapshot, classifications: &[ColumnClassification]) -> Self {
        let CatalogSnapshot {
            server_version,
            role,
            search_path,
            relations,
            functions,
            implicit_code,
        } = snapshot;
        let catalog =
            Catalog::new(server_version, relations, functions).with_implicit_code(implicit_code);
        let known =
            KnownColumns::new(classifications, &[]).extend_overrides_to_partitions(&catalog);
        let sensitive = SensitiveColumns::new(sensitive_columns(&catalog, &known, |_| false));
        let default_path =
            Arc::new(DefaultSearchPath { schemas: search_path.clone(), missing: Vec::new() });
        let names = NameContext { search_path, role, default_path, ..NameContext::default() };
        Self { catalog, known, sensitive, renames: RecentRenames::default(), names }
    }
}

/// Returns a delegation with the default budget, or `None` if `actor` is not an agent.
#[must_use]
pub fn default_agent_delegation(
    actor: &Actor,
    channel: SessionChannel,
) -> Option<DelegatedContext> {
    let person =
        actor.chain.first().filter(|_| actor.principal.id.kind() == PrincipalKind::Agent)?;
    let delegation = Delegation {
        id: "simulated".parse().ok()?,
        person: person.id.clone(),
        purpose: String::new(),
        budget: DelegationAmounts::DEFAULT_BUDGET,
        expires_at: Timestamp(i64::MAX),
        deployment: None,
    };
    Some(DelegatedContext::new(delegation, channel))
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
        (actor, database): (&'a Actor, &'a SimulatedDatabase),
        context: &'a RequestContext,
    ) -> Result<Self, Box<Decision>> {
        let (database, is_protected) = (&database.entry, database.is_protected);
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

    fn policy_context(&self) -> PolicyContext<'_> {
        let is_query =
            self.context.delegated.as_ref().is_some_and(|it| it.channel == SessionChannel::Query);
        let read_only = self.limits.read_only || is_query;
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
        self.policy_context().decide(facts, used, self.role.as_deref().unwrap_or_default())
    }

    /// Returns the session's masks on these columns.
    pub fn masks_for_columns(&self, columns: &[ColumnSensitivity]) -> Result<ColumnMasks, Denial> {
        self.policies.masks(&self.subject, &self.request_context_for_masks(), columns)
    }

    /// Returns all of the session's masks in a database.
    pub fn masks(&self, database: &SimulatedCatalog) -> Result<ColumnMasks, Denial> {
        crate::masks_for_principal(
            self.policies,
            &self.subject,
            &self.request_context_for_masks(),
            database.sensitive.list(),
            &database.catalog,
        )
    }

    /// Masks are evaluated independently of any statement.
    fn request_context_for_masks(&self) -> RequestContext {
        RequestContext { rows_expected: None, rows_undone: None, ..self.context.clone() }
    }

    /// Decides SQL. `masks` is the result of [`Self::masks`].
    #[must_use]
    pub fn decide(
        &self,
        database: &SimulatedCatalog,
        masks: &Result<ColumnMasks, Denial>,
        sql: &str,
    ) -> DecisionOutcome {
        let masks = match masks {
            Ok(masks) => masks,
            Err(denial) => {
                let decision = crate::builtin_denial("masks", denial.clone(), self.subject.epoch);
                return DecisionOutcome::new(
                    StatementFacts::default(),
                    decision,
                    sqlstate::REFUSED,
                );
            }
        };
        let SimulatedCatalog { catalog, known, sensitive, renames, names } = database;
        let names = &NameContext {
            role: self.role.clone().unwrap_or_else(|| names.role.clone()),
            ..names.clone()
        };
        let shared = ClassifiedCatalog { catalog, known, sensitive, renames };
        DecisionRequest { policy: self.policy_context(), names, catalog, sensitive, masks, shared }
            .decide(sql)
    }
}
