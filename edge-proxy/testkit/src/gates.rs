//! Fixtures for `PolicyGate`: a small `shop` database, its principals and the default policy pack.

pub use std::collections::{BTreeMap, BTreeSet};
pub use std::sync::Arc;

pub use writ_edge_postgres::policy_gate::sensitivity::KnownColumns;
pub use writ_edge_postgres::policy_gate::state::DatabaseState;
pub use writ_edge_postgres::policy_gate::{DatabaseStateSource, PolicyGate};
pub use writ_edge_postgres::{Gate, SessionNames};
pub use writ_enforcement::{Budgets, ConnectingClient};
pub use writ_model::catalog::{Function, Volatility};
pub use writ_model::config::{
    ClassificationSource, ColumnClassification, ConnectionPooling, CredentialRef, Database,
    EdgeConfig, Environment, PolicyFile, StaleConfigAction, UpstreamTls,
};
pub use writ_model::implicit_code::{ImplicitCode, RelationConstraint, RelationConstraintKind};
pub use writ_model::{
    Catalog, Column, ColumnRef, DurationMs, Epoch, Principal, Relation, RelationKind, Timestamp,
    Verdict,
};
pub use writ_policy::Policies;
pub use writ_testkit::config::principal;

pub const NOW: Timestamp = Timestamp(1_800_000_000_000_000);

pub struct Fixed(pub Arc<DatabaseState>, pub Timestamp);

impl DatabaseStateSource for Fixed {
    fn state(&self) -> Option<Arc<DatabaseState>> {
        Some(Arc::clone(&self.0))
    }
    fn is_newest(&self, state: &Arc<DatabaseState>) -> bool {
        Arc::ptr_eq(&self.0, state)
    }
    crate::source_stubs!();
}

impl writ_enforcement::InputSource for Fixed {
    fn last_contact_at(&self, _: Timestamp) -> Timestamp {
        self.1
    }
    crate::input_stubs!(ledger);
}

pub fn table(oid: u32, name: &str, columns: &[(&str, &str, char)]) -> Relation {
    Relation {
        oid,
        schema: "public".into(),
        name: name.into(),
        kind: RelationKind::Table,
        owner: "app".into(),
        columns: columns
            .iter()
            .enumerate()
            .map(|(at, (name, type_name, category))| Column {
                number: i16::try_from(at + 1).expect("small"),
                name: (*name).into(),
                type_name: (*type_name).into(),
                type_category: *category,
                not_null: false,
                generated: false,
            })
            .collect(),
        definition: None,
        parents: vec![],
        has_triggers: false,
        row_security: false,
        row_estimate: 10.0,
    }
}

/// PRIMARY KEY (id).
fn id_primary_key(relation: u32) -> RelationConstraint {
    RelationConstraint {
        relation,
        name: "by_id".into(),
        kind: RelationConstraintKind::Primary,
        columns: vec![1],
        referenced: 0,
        referenced_columns: vec![],
        has_action: false,
    }
}

pub fn classified(relation: &str, column: &str, tag: Option<&str>) -> ColumnClassification {
    ColumnClassification {
        column: ColumnRef {
            schema: "public".into(),
            relation: relation.into(),
            column: column.into(),
        },
        tag: tag.map(|t| t.parse().expect("tag")),
        other_tags: [].into(),
        filled_from: [].into(),
        definition: None,
        pseudonym_length: None,
        keys: Default::default(),
        confidence_percent: 99,
        reason: String::new(),
        source: ClassificationSource::Detected,
    }
}

pub fn state() -> Arc<DatabaseState> {
    state_with(&[])
}

pub fn state_with(files: &[PolicyFile]) -> Arc<DatabaseState> {
    let catalog = Catalog::new(
        150_000,
        vec![
            table(20_000, "customers", &[("id", "integer", 'N'), ("ssn", "text", 'S')]),
            table(20_001, "orders", &[("id", "integer", 'N'), ("status", "text", 'S')]),
        ],
        vec![Function {
            oid: 20_100,
            schema: "public".into(),
            name: "my_function".into(),
            language: "plpgsql".into(),
            volatility: Volatility::Volatile,
            security_definer: false,
        }],
    )
    .with_implicit_code(ImplicitCode {
        keys: [20_000, 20_001].map(id_primary_key).into(),
        ..ImplicitCode::default()
    });

    let found = [
        classified("customers", "id", None),
        classified("customers", "ssn", Some("pii.national_id")),
        classified("orders", "id", None),
        classified("orders", "status", None),
    ];

    let database = writ_testkit::config::shop();
    let principals = [
        principal("user:dana", &["developers"], None),
        principal("user:ada", &["admins"], None),
        principal("user:audrey", &["auditors"], None),
        principal("agent:copilot", &[], Some("user:dana")),
        principal("agent:helper", &[], Some("user:ada")),
    ];

    let config = EdgeConfig {
        epoch: Epoch(7),
        environment: Some(Environment {
            name: "prod".parse().expect("name"),
            staleness_max: DurationMs(60_000),
            when_stale: StaleConfigAction::ReadOnly,
            protected: true,
            console: Default::default(),
            logins: writ_model::login::LoginOptions::default(),
        }),
        principals: principals.into_iter().map(|p| (p.id.clone(), p)).collect(),
        groups: BTreeSet::new(),
        databases: BTreeMap::from([(database.name.clone(), database.clone())]),
        ..EdgeConfig::default()
    };

    let policies = Policies::compile(&writ_policy::with_default_pack(files)).expect("policies");
    let known = KnownColumns::new(&[], &found);
    Arc::new(DatabaseState::new(
        Arc::new(config),
        Arc::new(policies),
        database,
        Arc::new(catalog),
        known,
    ))
}

pub fn try_gate(who: &str, heard: Timestamp) -> Result<PolicyGate, writ_model::Denial> {
    gate_on(state(), who, heard)
}

pub fn gate_on(
    state: Arc<DatabaseState>,
    who: &str,
    heard: Timestamp,
) -> Result<PolicyGate, writ_model::Denial> {
    let client = ConnectingClient {
        principal: who.parse().expect("id"),
        address: None,
        application_name: "psql".into(),
        authentication: None,
        channel: Default::default(),
        delegated: None,
    };

    let names = SessionNames {
        role: "app".into(),
        search_path: vec!["pg_catalog".into(), "public".into()],
        temp_relations: vec![],
        temp_with_code: vec![],
        standard_conforming_strings: true,
        ..SessionNames::default()
    };

    PolicyGate::connect(Arc::new(Fixed(state, heard)), client, names, NOW)
}

pub fn gate(who: &str) -> PolicyGate {
    try_gate(who, NOW).expect("may connect")
}

pub fn gate_with(who: &str, text: &str) -> PolicyGate {
    let file = PolicyFile { name: "site.cedar".into(), text: text.into() };
    gate_on(state_with(&[file]), who, NOW).expect("may connect")
}
