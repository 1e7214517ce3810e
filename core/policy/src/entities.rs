//! Converts Writ's domain types to Cedar entities and context.

use std::collections::{BTreeSet, HashMap, HashSet};
use std::net::IpAddr;
use std::str::FromStr;
use std::sync::Arc;

use cedar_policy::{
    Context, Entities, Entity, EntityId, EntityTypeName, EntityUid, RestrictedExpression,
};
use writ_model::facts::SessionEffect;
use writ_model::{
    Actor, AuthenticationFacts, ColumnRef, DelegatedContext, Epoch, Principal, PrincipalKind,
    RelationUse, SessionChannel, StatementFacts, Tag, Timestamp, Usage,
};

/// The actor and the target database of a request.
#[derive(Debug, Clone, Copy)]
pub struct PolicySubject<'a> {
    /// The principal and everyone it acts for.
    pub actor: &'a Actor,
    /// The target.
    pub database: &'a writ_model::config::Database,
    /// True if the database's environment is protected.
    pub is_protected: bool,
    /// The epoch of the actor and the database (E5).
    pub epoch: Epoch,
}

/// The circumstances of a request: its time, origin and client application.
#[derive(Debug, Clone)]
pub struct RequestContext {
    /// The time of the request.
    pub now: Timestamp,
    /// The client's address, where it has one.
    pub client_address: Option<IpAddr>,
    /// The client's `application_name`. It is not authenticated.
    pub application_name: String,
    /// The facts of the login, if the client's token comes from single sign-on.
    pub authentication: Option<Arc<AuthenticationFacts>>,
    /// The way in which the session reaches the edge.
    pub channel: SessionChannel,
    /// The session's delegation and earlier reads, if an agent runs under a delegation.
    pub delegated: Option<Arc<DelegatedContext>>,
    /// The connected principal's usage in the last hour.
    pub usage: Usage,
    /// The planner's row estimate, if it was requested.
    pub rows_expected: Option<u64>,
    /// The number of rows that the same SQL changed earlier in this session, if that run exceeded a
    /// limit and was rolled back.
    pub rows_undone: Option<u64>,
}

impl RequestContext {
    /// Returns the terms of the session's deployment, if it belongs to one.
    #[must_use]
    pub fn deployment(&self) -> Option<&writ_model::approval::deployment::DeploymentTerms> {
        self.delegated.as_ref()?.delegation.deployment.as_deref()
    }

    /// Returns the context of a request at `now` about which nothing else is known.
    #[must_use]
    pub fn at_time(now: Timestamp) -> Self {
        Self {
            now,
            client_address: None,
            application_name: String::new(),
            authentication: None,
            channel: SessionChannel::default(),
            delegated: None,
            usage: Usage::default(),
            rows_expected: None,
            rows_undone: None,
        }
    }
}

/// A column that a classification found sensitive.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ColumnSensitivity {
    /// The column.
    pub column: ColumnRef,
    /// The category of its data.
    pub tag: Tag,
    /// The keys of its JSON documents that hold no such data.
    pub harmless_keys: BTreeSet<String>,
}

impl ColumnSensitivity {
    /// Returns a column that is sensitive as a whole.
    #[must_use]
    pub fn new(column: ColumnRef, tag: Tag) -> Self {
        Self { column, tag, harmless_keys: BTreeSet::new() }
    }
}

/// A column as the resource of a request.
#[derive(Debug, Clone)]
pub(crate) struct ColumnResource {
    pub(crate) column: ColumnRef,
    /// One of the column's tags. Empty if it has none.
    pub(crate) tag: String,
    pub(crate) masked: bool,
    pub(crate) through_view: bool,
}

impl From<&ColumnSensitivity> for ColumnResource {
    fn from(ColumnSensitivity { column, tag, .. }: &ColumnSensitivity) -> Self {
        Self { column: column.clone(), tag: tag.to_string(), masked: false, through_view: false }
    }
}

/// A failure to build an authorization request. It counts as a denial (C5).
#[derive(Debug, Clone, thiserror::Error)]
#[error("{0}")]
pub(crate) struct BuildError(pub(crate) String);

impl BuildError {
    pub(crate) fn from_error(error: impl std::fmt::Display) -> Self {
        Self(error.to_string())
    }
}

pub(crate) fn entity_uid(kind: &str, id: &str) -> Result<EntityUid, BuildError> {
    let kind = EntityTypeName::from_str(kind).map_err(BuildError::from_error)?;
    Ok(EntityUid::from_type_name_and_id(kind, EntityId::new(id)))
}

/// Returns the id of an entity, such as `shop/public/orders`. No two paths share an id, whatever
/// characters the names hold.
#[must_use]
pub fn entity_id(parts: &[&str]) -> String {
    let escaped: Vec<String> =
        parts.iter().map(|p| p.replace('%', "%25").replace('/', "%2F")).collect();
    escaped.join("/")
}

fn cedar_string(value: &str) -> RestrictedExpression {
    RestrictedExpression::new_string(value.to_owned())
}

fn string_set<T: AsRef<str>>(values: impl IntoIterator<Item = T>) -> RestrictedExpression {
    RestrictedExpression::new_set(values.into_iter().map(|v| cedar_string(v.as_ref())))
}

pub(crate) fn principal_uid(principal: &Principal) -> Result<EntityUid, BuildError> {
    let kind = match principal.id.kind() {
        PrincipalKind::User => "User",
        PrincipalKind::Service => "Service",
        PrincipalKind::Agent => "Agent",
    };
    entity_uid(kind, principal.id.name())
}

pub(crate) fn database_uid(s: &PolicySubject<'_>) -> Result<EntityUid, BuildError> {
    entity_uid("Database", s.database.name.as_str())
}

pub(crate) fn table_uid(
    s: &PolicySubject<'_>,
    schema: &str,
    name: &str,
) -> Result<EntityUid, BuildError> {
    entity_uid("Table", &entity_id(&[s.database.name.as_str(), schema, name]))
}

pub(crate) fn column_uid(s: &PolicySubject<'_>, c: &ColumnRef) -> Result<EntityUid, BuildError> {
    entity_uid("Column", &entity_id(&[s.database.name.as_str(), &c.schema, &c.relation, &c.column]))
}

pub(crate) fn schema_uid(s: &PolicySubject<'_>, schema: &str) -> Result<EntityUid, BuildError> {
    entity_uid("Schema", &entity_id(&[s.database.name.as_str(), schema]))
}

pub(crate) fn function_uid(
    s: &PolicySubject<'_>,
    f: &CalledFunction,
) -> Result<EntityUid, BuildError> {
    entity_uid("Function", &entity_id(&[s.database.name.as_str(), &f.schema, &f.name]))
}

/// A function that a statement calls.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct CalledFunction {
    pub(crate) schema: String,
    pub(crate) name: String,
    pub(crate) trusted: bool,
}

fn build_entity(
    id: EntityUid,
    attributes: Vec<(&str, RestrictedExpression)>,
    parents: HashSet<EntityUid>,
) -> Result<Entity, BuildError> {
    let attributes = attributes.into_iter().map(|(k, v)| (k.to_owned(), v)).collect();
    Entity::new(id, attributes, parents).map_err(BuildError::from_error)
}

pub(crate) fn principal_entity(principal: &Principal) -> Result<Entity, BuildError> {
    let parents = principal
        .groups
        .iter()
        .map(|group| entity_uid("Group", group.as_str()))
        .collect::<Result<HashSet<_>, _>>()?;
    let mut attributes = vec![
        ("groups", string_set(principal.groups.iter().map(|g| g.as_str()))),
        ("name", cedar_string(principal.id.name())),
    ];
    if principal.id.kind() == PrincipalKind::Agent {
        attributes
            .push(("onBehalfOf", string_set(principal.on_behalf_of.iter().map(|p| p.to_string()))));
    }
    build_entity(principal_uid(principal)?, attributes, parents)
}

/// The entities of a request other than tables and columns.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct ExtraEntities<'a> {
    pub(crate) schemas: &'a [&'a str],
    pub(crate) functions: &'a [CalledFunction],
    /// Tables that the statement uses only through views.
    pub(crate) through_views: &'a [(&'a str, &'a str)],
}

/// Builds all entities that a request can refer to: the delegation chain, the database, and the
/// given tables, columns, schemas and functions. A table is a pair of schema and name.
pub(crate) fn build_entities(
    subject: &PolicySubject<'_>,
    tables: &BTreeSet<(&str, &str)>,
    columns: &[ColumnResource],
    others: &ExtraEntities<'_>,
) -> Result<Entities, BuildError> {
    // Each principal gets one entity, even if it occurs in the chain more than once.
    let actor = subject.actor;
    let mut entities = vec![principal_entity(&actor.principal)?];
    let mut seen_principals = HashSet::from([actor.principal.id.clone()]);
    for principal in &actor.chain {
        let is_new = seen_principals.insert(principal.id.clone());
        if is_new {
            entities.push(principal_entity(principal)?);
        }
    }

    entities.push(build_database_entity(subject)?);

    // A schema is the parent of its tables and functions, so their schemas need entities too.
    let mut schemas: BTreeSet<&str> = tables.iter().map(|(schema, _)| *schema).collect();
    schemas.extend(others.functions.iter().map(|function| function.schema.as_str()));
    schemas.extend(others.schemas.iter().copied());
    for schema in schemas {
        entities.push(schema_entity(subject, schema)?);
    }

    for (schema, name) in tables {
        let through_view = others.through_views.contains(&(schema, name));
        entities.push(table_entity(subject, schema, name, through_view)?);
    }
    for function in others.functions {
        entities.push(function_entity(subject, function)?);
    }
    for column in columns {
        entities.push(column_entity(subject, column)?);
    }

    Entities::from_entities(entities, None).map_err(BuildError::from_error)
}

/// Builds the entity of a schema, whose parent is the database.
fn schema_entity(subject: &PolicySubject<'_>, schema: &str) -> Result<Entity, BuildError> {
    let id = schema_uid(subject, schema)?;
    let parent = database_uid(subject)?;
    let attributes = vec![("name", cedar_string(schema))];
    build_entity(id, attributes, [parent].into())
}

/// Builds the entity of a table, whose parent is its schema.
fn table_entity(
    subject: &PolicySubject<'_>,
    schema: &str,
    name: &str,
    through_view: bool,
) -> Result<Entity, BuildError> {
    let parent = schema_uid(subject, schema)?;
    let attributes = vec![
        ("name", cedar_string(name)),
        ("schema", cedar_string(schema)),
        ("through_view", RestrictedExpression::new_bool(through_view)),
        // With these two, a rule can test them without testing the resource's type first.
        ("tag", cedar_string("")),
        ("masked", RestrictedExpression::new_bool(false)),
    ];
    let id = table_uid(subject, schema, name)?;
    build_entity(id, attributes, [parent].into())
}

/// Builds the entity of a function, whose parent is its schema.
fn function_entity(
    subject: &PolicySubject<'_>,
    function: &CalledFunction,
) -> Result<Entity, BuildError> {
    let attributes = vec![
        ("name", cedar_string(&function.name)),
        ("schema", cedar_string(&function.schema)),
        ("trusted", RestrictedExpression::new_bool(function.trusted)),
    ];
    let parent = schema_uid(subject, &function.schema)?;
    let id = function_uid(subject, function)?;
    build_entity(id, attributes, [parent].into())
}

fn column_entity(s: &PolicySubject<'_>, resource: &ColumnResource) -> Result<Entity, BuildError> {
    let ColumnResource { column, tag, masked, through_view } = resource;
    let attributes = vec![
        ("name", cedar_string(&column.column)),
        ("table", cedar_string(&column.relation)),
        ("schema", cedar_string(&column.schema)),
        ("tag", cedar_string(tag)),
        ("masked", RestrictedExpression::new_bool(*masked)),
        ("through_view", RestrictedExpression::new_bool(*through_view)),
    ];
    build_entity(
        column_uid(s, column)?,
        attributes,
        [table_uid(s, &column.schema, &column.relation)?].into(),
    )
}

/// Builds the Cedar context of a request. `facts` is empty if there is no statement.
pub(crate) fn build_context(
    subject: &PolicySubject<'_>,
    request: &RequestContext,
    facts: &StatementFacts,
    sensitive: &[ColumnSensitivity],
) -> Result<Context, BuildError> {
    let delegated = request.delegated.as_deref();
    let tags_read_earlier = delegated.iter().flat_map(|session| &session.has_read);

    // A client that did not use single sign-on has default values for the facts of its login.
    let default_login = AuthenticationFacts::default();
    let login = request.authentication.as_deref().unwrap_or(&default_login);

    let mut attributes = vec![
        // The time and the principal's recent usage.
        ("now", RestrictedExpression::new_long(request.now.seconds())),
        ("hour", RestrictedExpression::new_long(utc_hour(request.now))),
        ("weekday", RestrictedExpression::new_long(utc_weekday(request.now))),
        ("rows_last_hour", saturating_cedar_long(request.usage.rows)),
        ("bytes_last_hour", saturating_cedar_long(request.usage.bytes)),
        // The target database.
        ("environment", cedar_string(subject.database.environment.as_str())),
        ("protected", RestrictedExpression::new_bool(subject.is_protected)),
        ("database", cedar_string(subject.database.name.as_str())),
        ("engine", cedar_string(subject.database.engine.as_str())),
        // The session and its login.
        ("application", cedar_string(&request.application_name)),
        ("delegation", delegation_context(subject.actor, delegated)?),
        ("channel", cedar_string(request.channel.as_str())),
        ("has_read", string_set(tags_read_earlier.map(Tag::as_str))),
        ("auth_time", RestrictedExpression::new_long(login.auth_time)),
        ("acr", cedar_string(&login.acr)),
        ("amr", string_set(&login.amr)),
    ];
    attributes.extend(statement_attributes(facts, sensitive));

    // These attributes are absent where their value is not known.
    if let Some(address) = request.client_address {
        attributes.push(("client", RestrictedExpression::new_ip(address.to_string())));
    }
    if let Some(rows) = request.rows_expected {
        attributes.push(("rows_expected", saturating_cedar_long(rows)));
    }
    if let Some(rows) = request.rows_undone {
        attributes.push(("rows_undone", saturating_cedar_long(rows)));
    }

    let pairs = attributes.into_iter().map(|(name, value)| (name.to_owned(), value));
    Context::from_pairs(pairs).map_err(BuildError::from_error)
}

/// Returns the attributes of the Cedar context that describe the statement.
fn statement_attributes(
    facts: &StatementFacts,
    sensitive: &[ColumnSensitivity],
) -> Vec<(&'static str, RestrictedExpression)> {
    let mut schemas = BTreeSet::new();
    let mut columns = Vec::new();
    for table in facts.reads.iter().chain(&facts.writes) {
        schemas.insert(table.schema.as_str());
        for column in &table.columns {
            columns.push(format!("{}.{}.{column}", table.schema, table.name));
        }
    }

    // Only the sensitive columns that the statement uses contribute their tags.
    let mut tags = BTreeSet::new();
    for ColumnSensitivity { column, tag, .. } in sensitive {
        if uses_column(facts, column) {
            tags.insert(tag.as_str());
        }
    }

    let locks_tables = facts.session.contains(&SessionEffect::TableLocks);
    vec![
        ("kinds", string_set(facts.kinds.iter().map(|kind| kind.as_str()))),
        ("statements", RestrictedExpression::new_long(i64::from(facts.statements))),
        ("writes", RestrictedExpression::new_bool(facts.has_side_effects())),
        ("permanent_ddl", RestrictedExpression::new_bool(facts.has_permanent_ddl())),
        ("bounded", RestrictedExpression::new_bool(facts.are_writes_bounded())),
        ("has_predicate", RestrictedExpression::new_bool(facts.all_writes_have_predicate())),
        ("countable", RestrictedExpression::new_bool(!facts.rows.is_unmeasurable)),
        ("locks_tables", RestrictedExpression::new_bool(locks_tables)),
        ("probes_index_order", RestrictedExpression::new_bool(facts.rows.probes_index_order)),
        // The reasons why the statement could not be fully analysed.
        ("opaque", string_set(facts.opaque.iter().map(|reason| reason.as_str()))),
        ("opaqueDetails", string_set(facts.opaque.iter().map(|reason| reason.detail()))),
        // The objects that the statement uses or defines.
        ("functions", string_set(&facts.functions)),
        ("defines", string_set(&facts.defines)),
        ("objects", string_set(&facts.ddl.kinds)),
        ("schemas", string_set(schemas)),
        ("changed_schemas", string_set(facts.changed_schemas())),
        ("written", string_set(facts.writes.iter().map(|table| table.name.as_str()))),
        ("columns", string_set(columns)),
        ("tags", string_set(tags)),
    ]
}

/// Returns true if the statement reads or writes `column`.
fn uses_column(facts: &StatementFacts, column: &ColumnRef) -> bool {
    let has_column = |table: &RelationUse| {
        table.schema == column.schema
            && table.name == column.relation
            && table.columns.contains(&column.column)
    };
    facts.reads.iter().chain(&facts.writes).any(has_column)
}

/// Builds the Cedar context of a request for temporary access.
pub(crate) fn build_temporary_access_context(
    now: Timestamp,
    amr: &[String],
) -> Result<Context, BuildError> {
    let pairs = [
        ("hour", RestrictedExpression::new_long(utc_hour(now))),
        ("weekday", RestrictedExpression::new_long(utc_weekday(now))),
        ("amr", string_set(amr)),
    ];
    Context::from_pairs(pairs.map(|(name, value)| (name.to_owned(), value)))
        .map_err(BuildError::from_error)
}

/// Builds `context.delegation`.
fn delegation_context(
    actor: &Actor,
    delegated: Option<&DelegatedContext>,
) -> Result<RestrictedExpression, BuildError> {
    let is_agent = actor.principal.id.kind() == PrincipalKind::Agent;
    let terms = delegated.map(|it| &it.delegation);
    let fields = [
        ("isAgent", RestrictedExpression::new_bool(is_agent)),
        ("chain", string_set(actor.chain_ids().map(ToString::to_string))),
        ("depth", saturating_cedar_long(actor.chain.len() as u64)),
        ("id", cedar_string(terms.map_or("", |it| it.id.as_str()))),
        ("purpose", cedar_string(terms.map_or("", |it| &it.purpose))),
    ];
    RestrictedExpression::new_record(fields.map(|(name, value)| (name.to_owned(), value)))
        .map_err(BuildError::from_error)
}

/// Converts a count to a Cedar `Long`, saturating at its maximum.
fn saturating_cedar_long(value: u64) -> RestrictedExpression {
    RestrictedExpression::new_long(i64::try_from(value).unwrap_or(i64::MAX))
}

const HOUR_SECONDS: i64 = 3_600;
const DAY_SECONDS: i64 = 24 * HOUR_SECONDS;

/// 0 to 23, UTC.
fn utc_hour(now: Timestamp) -> i64 {
    now.seconds().rem_euclid(DAY_SECONDS) / HOUR_SECONDS
}

/// 1 is Monday; UTC.
fn utc_weekday(now: Timestamp) -> i64 {
    // 1970-01-01 was a Thursday.
    (now.seconds().div_euclid(DAY_SECONDS) + 3).rem_euclid(7) + 1
}

/// Builds the entity of the subject's database, whose parent is its environment.
fn build_database_entity(s: &PolicySubject<'_>) -> Result<Entity, BuildError> {
    let database = s.database;
    let environment = entity_uid("Environment", database.environment.as_str())?;
    let attributes: HashMap<String, RestrictedExpression> = HashMap::from([
        ("name".to_owned(), cedar_string(database.name.as_str())),
        ("environment".to_owned(), cedar_string(database.environment.as_str())),
        ("owner".to_owned(), cedar_string(&database.owner)),
        ("engine".to_owned(), cedar_string(database.engine.as_str())),
        ("tag".to_owned(), cedar_string("")),
        ("masked".to_owned(), RestrictedExpression::new_bool(false)),
    ]);
    let tags: Vec<(String, RestrictedExpression)> =
        database.tags.iter().map(|(key, value)| (key.clone(), cedar_string(value))).collect();

    let id = database_uid(s)?;
    Entity::new_with_tags(id, attributes, [environment], tags).map_err(BuildError::from_error)
}
