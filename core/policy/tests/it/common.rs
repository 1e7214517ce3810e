//! Fixtures for policy tests: principals, databases and statements.

use std::collections::{BTreeMap, BTreeSet};

use writ_model::config::{ConnectionPooling, CredentialRef, Database, UpstreamTls};
use writ_model::{
    Actor, ColumnMasks, ColumnRef, Decision, Epoch, Principal, RelationUse, StatementFacts,
    StatementKind, Timestamp, Verdict,
};
use writ_policy::{
    ColumnSensitivity, Policies, PolicyFile, PolicySubject, RequestContext, default_pack,
};

pub(crate) fn principal(id: &str, groups: &[&str]) -> Principal {
    Principal {
        id: id.parse().expect("an id"),
        display_name: id.to_owned(),
        groups: groups.iter().map(|g| g.parse().expect("a group")).collect(),
        on_behalf_of: None,
        disabled: false,
        token_generation: 0,
        temporary: Vec::new(),
    }
}

pub(crate) fn actor(id: &str, groups: &[&str]) -> Actor {
    Actor { principal: principal(id, groups), chain: Vec::new() }
}

/// Returns an agent in `groups` that acts on behalf of `chain`, nearest principal first.
pub(crate) fn agent(groups: &[&str], chain: &[(&str, &[&str])]) -> Actor {
    let chain: Vec<Principal> = chain.iter().map(|(id, groups)| principal(id, groups)).collect();
    let mut agent = principal("agent:copilot", groups);
    agent.on_behalf_of = chain.first().map(|p| p.id.clone());
    Actor { principal: agent, chain }
}

pub(crate) fn dana() -> Actor {
    actor("user:dana", &["developers"])
}

pub(crate) fn danas_agent() -> Actor {
    agent(&[], &[("user:dana", &["developers"])])
}

pub(crate) fn database(environment: &str) -> Database {
    Database {
        engine: writ_model::config::DatabaseEngine::Postgresql,
        name: "shop".parse().expect("a name"),
        environment: environment.parse().expect("a name"),
        owner: "team-shop".to_owned(),
        tags: BTreeMap::from([("tier".to_owned(), "1".to_owned())]),
        host: "db.example".to_owned(),
        port: 5432,
        dbname: "shop".to_owned(),
        username: "writ".to_owned(),
        credential: CredentialRef::None,
        tls: UpstreamTls::VerifyFull,
        pooling: ConnectionPooling::Session,
        session_attrs: writ_model::server::SessionAttrs::Any,
        label: writ_model::label::LabelMode::None,
        client_certificate: None,
        roles: Vec::new(),
        limited_roles: None,
    }
}

pub(crate) fn request() -> RequestContext {
    RequestContext {
        now: Timestamp(1_800_000_000_000_000),
        client_address: Some("10.1.2.3".parse().expect("an address")),
        application_name: "psql".to_owned(),
        authentication: None,
        channel: Default::default(),
        delegated: None,
        usage: writ_model::Usage::default(),
        rows_expected: None,
        rows_undone: None,
    }
}

pub(crate) fn with_pack(text: &str) -> Policies {
    let mut files = default_pack();
    files.push(PolicyFile { name: "site.cedar".to_owned(), text: text.to_owned() });
    Policies::compile(&files).unwrap_or_else(|e| panic!("{e}"))
}

pub(crate) fn default_policies() -> Policies {
    with_pack("")
}

pub(crate) fn without_pack(text: &str) -> Policies {
    let file = PolicyFile { name: "site.cedar".to_owned(), text: text.to_owned() };
    Policies::compile(&[file]).unwrap_or_else(|e| panic!("{e}"))
}

pub(crate) fn relation(schema: &str, name: &str, columns: &[&str]) -> RelationUse {
    RelationUse {
        oid: 16_384,
        schema: schema.to_owned(),
        name: name.to_owned(),
        columns: columns.iter().map(|c| (*c).to_owned()).collect(),
        through_view: false,
    }
}

pub(crate) fn customers() -> RelationUse {
    relation("public", "customers", &["id", "email"])
}

/// Returns the facts of a fully analyzed statement of `kinds` that reads and writes the given
/// relations.
pub(crate) fn facts(
    kinds: &[StatementKind],
    reads: &[RelationUse],
    writes: &[RelationUse],
) -> StatementFacts {
    StatementFacts {
        kinds: kinds.iter().copied().collect(),
        statements: 1,
        reads: reads.iter().cloned().collect(),
        writes: writes.iter().cloned().collect(),
        extent: writ_model::facts::WriteExtent::Bounded,
        ..StatementFacts::default()
    }
}

pub(crate) fn sensitivity(relation: &str, column: &str, tag: &str) -> ColumnSensitivity {
    ColumnSensitivity {
        harmless_keys: [].into(),
        column: ColumnRef {
            schema: "public".to_owned(),
            relation: relation.to_owned(),
            column: column.to_owned(),
        },
        tag: tag.parse().expect("a tag"),
    }
}

pub(crate) fn sensitive_columns() -> Vec<ColumnSensitivity> {
    vec![
        sensitivity("customers", "email", "pii.email"),
        sensitivity("orders", "ship_email", "pii.email"),
        sensitivity("customers", "ssn", "pii.national_id"),
    ]
}

pub(crate) fn decide(
    p: &Policies,
    actor: &Actor,
    environment: &str,
    facts: &StatementFacts,
) -> Decision {
    let database = database(environment);
    let subject = PolicySubject {
        actor,
        database: &database,
        is_protected: database.environment.as_str().starts_with("prod"),
        epoch: Epoch(7),
    };
    p.decide(&subject, &request(), facts, &sensitive_columns())
}

pub(crate) fn connect(p: &Policies, actor: &Actor, environment: &str) -> Decision {
    let database = database(environment);
    p.decide_connect(
        &PolicySubject {
            actor,
            database: &database,
            is_protected: database.environment.as_str().starts_with("prod"),
            epoch: Epoch(7),
        },
        &request(),
    )
}

pub(crate) fn masks(p: &Policies, actor: &Actor) -> ColumnMasks {
    let database = database("prod");
    let subject = PolicySubject {
        actor,
        database: &database,
        is_protected: database.environment.as_str().starts_with("prod"),
        epoch: Epoch(7),
    };
    p.masks(&subject, &request(), &sensitive_columns()).expect("masks")
}

/// Returns the masked columns, formatted as `table.column kind`.
pub(crate) fn masked_columns(p: &Policies, actor: &Actor) -> BTreeSet<String> {
    let masks = masks(p, actor);
    masks.iter().map(|(_, table, column, m)| format!("{table}.{column} {:?}", m.kind)).collect()
}

pub(crate) fn rule_ids(decision: &Decision) -> Vec<&str> {
    decision.rules.iter().map(|r| r.as_str()).collect()
}

pub(crate) fn reason(decision: &Decision) -> &str {
    match &decision.verdict {
        Verdict::Deny(denial) => &denial.reason,
        Verdict::Hold(terms) => &terms.reason,
        Verdict::Allow => "",
    }
}

pub(crate) fn next_step(decision: &Decision) -> &str {
    match &decision.verdict {
        Verdict::Deny(denial) => &denial.next_step,
        _ => "",
    }
}
