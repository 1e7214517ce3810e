//! Decides statements as an edge would, without a connection to the database.

use std::collections::BTreeMap;
use std::sync::Arc;

use serde::{Deserialize, Serialize};
use writ_model::config::{
    ColumnClassification, CredentialRef, Database, DatabaseEngine, UpstreamTls,
};
use writ_model::role::RoleRule;
use writ_model::{
    Actor, Catalog, ColumnMasks, DatabaseName, Decision, DelegatedContext, Delegation,
    DelegationAmounts, Denial, EnvironmentName, Epoch, Function, ImplicitCode, Limits,
    PrincipalKind, Relation, StatementFacts, Timestamp, Verdict, sqlstate,
};
use writ_mysql::NameScope;
use writ_mysql::catalog::{CatalogListing, TextRow};
use writ_policy::{ColumnSensitivity, Policies, PolicySubject, RequestContext};
use writ_postgres::{DefaultSearchPath, NameContext};

use crate::mysql::{ClassifiedMysqlCatalog, MysqlRequest, missing_feature_refusal};
use crate::sensitivity::{KnownColumns, sensitive_columns};
use crate::{
    ClassifiedCatalog, DecisionOutcome, DecisionRequest, PolicyContext, RecentRenames,
    SensitiveColumns, SessionRules,
};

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

/// Returns true if `actor` may ask an edge for the privileges of its MySQL accounts.
#[must_use]
pub fn may_read_account_report(actor: &Actor) -> bool {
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
    /// The definitions of a MySQL database, from which the other fields were derived.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub mysql: Option<CatalogListing>,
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
            mysql: None,
        }
    }

    /// Describes a MySQL database. Returns `None` if the rows are malformed.
    #[must_use]
    pub fn of_mysql(
        listing: CatalogListing,
        estimates: &[TextRow],
        database: &Database,
    ) -> Option<Self> {
        let catalog = listing.to_catalog(estimates, None)?.shared;
        let shared =
            Self::new(&catalog, &database.username, std::slice::from_ref(&database.dbname));
        Some(Self { mysql: Some(listing), ..shared })
    }
}

/// The parts of a database's entry that decisions depend on. It has no address and no credential.
#[allow(missing_docs)] // the fields of `Database`
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct DatabaseProfile {
    pub name: DatabaseName,
    pub environment: EnvironmentName,
    #[serde(default, skip_serializing_if = "DatabaseEngine::is_postgresql")]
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
            restricted: None,
            writer: None,
        };
        Self { entry, is_protected: protected }
    }
}

/// A catalog with its classification, indexed for decisions.
#[derive(Debug)]
pub struct SimulatedCatalog(EngineCatalog);

#[derive(Debug)]
enum EngineCatalog {
    Postgresql(Box<PostgresCatalog>),
    Mysql(Box<ClassifiedMysqlCatalog>, NameScope),
}

#[derive(Debug)]
struct PostgresCatalog {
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
            mysql,
        } = snapshot;

        if let Some(listing) = mysql {
            let estimate = |it: &Relation| {
                vec![it.schema.clone(), it.name.clone(), format!("{:.0}", it.row_estimate)]
            };
            let estimates: Vec<TextRow> = relations.iter().map(estimate).collect();

            // Without a catalog, every table is unknown, and so every statement on one is refused.
            let catalog = Arc::new(listing.to_catalog(&estimates, None).unwrap_or_default());
            let tables =
                ClassifiedMysqlCatalog::new(catalog, KnownColumns::new(classifications, &[]));
            let names =
                NameScope { database: search_path.into_iter().next(), ..NameScope::default() };
            return Self(EngineCatalog::Mysql(Box::new(tables), names));
        }

        let catalog =
            Catalog::new(server_version, relations, functions).with_implicit_code(implicit_code);
        let known =
            KnownColumns::new(classifications, &[]).extend_overrides_to_partitions(&catalog);
        let sensitive = SensitiveColumns::new(sensitive_columns(&catalog, &known, |_| false));

        let default_path =
            Arc::new(DefaultSearchPath { schemas: search_path.clone(), missing: Vec::new() });
        let names = NameContext { search_path, role, default_path, ..NameContext::default() };

        let renames = RecentRenames::default();
        Self(EngineCatalog::Postgresql(Box::new(PostgresCatalog {
            catalog,
            known,
            sensitive,
            renames,
            names,
        })))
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

    /// Returns the number of kinds of server activity, such as statistics, that are not masked and that a statement may read.
    pub(crate) fn count_visible_server_activity(&self, facts: &StatementFacts) -> usize {
        let kinds = match self.subject.database.engine {
            DatabaseEngine::Postgresql if writ_postgres::may_read_server_activity(facts) => &[
                (writ_postgres::SERVER_ACTIVITY_COLUMN, writ_postgres::SERVER_ACTIVITY_TAG),
                (writ_postgres::SERVER_STATISTICS_COLUMN, writ_postgres::SERVER_STATISTICS_TAG),
            ][..],
            DatabaseEngine::Mysql if writ_mysql::may_read_server_activity(facts) => {
                &crate::mysql::SERVER_COLUMNS
            }
            DatabaseEngine::Postgresql | DatabaseEngine::Mysql => &[],
        };
        let masks = |(column, tag): &(_, &str)| {
            self.masks_for_columns(&crate::sensitivity::server_activity_columns(*column, tag))
        };
        kinds.iter().filter(|it| masks(it).is_ok_and(|masks| masks.is_empty())).count()
    }

    fn policy_context(&self) -> PolicyContext<'_> {
        let read_only = self.limits.read_only || self.context.channel.is_read_only();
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
        let refusal = match self.subject.database.engine {
            DatabaseEngine::Postgresql => None,
            DatabaseEngine::Mysql => missing_feature_refusal(&policy, facts, used, &decision),
        };
        refusal.unwrap_or_else(|| {
            policy.apply_session_rules(decision, facts, self.role.as_deref().unwrap_or_default())
        })
    }

    /// Returns the session's masks on these columns.
    pub fn masks_for_columns(&self, columns: &[ColumnSensitivity]) -> Result<ColumnMasks, Denial> {
        self.policies.masks(&self.subject, &self.request_context_for_masks(), columns)
    }

    /// Returns all of the session's masks in a database.
    pub fn masks(&self, database: &SimulatedCatalog) -> Result<ColumnMasks, Denial> {
        let database = match &database.0 {
            EngineCatalog::Postgresql(database) => database,
            EngineCatalog::Mysql(tables, _) => {
                return self.masks_for_columns(tables.sensitive.list());
            }
        };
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

        let PostgresCatalog { catalog, known, sensitive, renames, names } = match &database.0 {
            EngineCatalog::Postgresql(database) => &**database,
            EngineCatalog::Mysql(database, names) => {
                return decide_for_mysql(
                    &MysqlRequest { policy: self.policy_context(), database, names, masks },
                    sql,
                );
            }
        };

        let names = &NameContext {
            role: self.role.clone().unwrap_or_else(|| names.role.clone()),
            ..names.clone()
        };
        let shared = ClassifiedCatalog { catalog, known, sensitive, renames };
        DecisionRequest { policy: self.policy_context(), names, catalog, sensitive, masks, shared }
            .decide(sql)
    }
}

fn decide_for_mysql(request: &MysqlRequest<'_>, sql: &str) -> DecisionOutcome {
    let decided = request.decide(sql.as_bytes(), |facts| Arc::new(request.evaluate_policy(facts)));
    let is_precaution = !decided.reads_masked_values(request.masks);
    let mut outcome = DecisionOutcome::new(
        decided.analysis.facts,
        Arc::unwrap_or_clone(decided.decision),
        decided.sqlstate,
    );
    if !matches!(outcome.decision.verdict, Verdict::Deny(_)) {
        outcome.rewritten =
            decided.analysis.masked_sql.map(|it| String::from_utf8_lossy(&it).into_owned());
        outcome.masking.is_precaution = is_precaution;
    }
    outcome
}
