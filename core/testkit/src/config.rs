//! Principals and a database for tests that need a configuration.

use std::collections::BTreeMap;
use writ_model::Principal;
use writ_model::config::{ConnectionPooling, CredentialRef, Database, UpstreamTls};

/// Returns a principal in these groups, which acts on behalf of `behind`.
#[must_use]
pub fn principal(id: &str, groups: &[&str], behind: Option<&str>) -> Principal {
    Principal {
        id: id.parse().expect("id"),
        display_name: id.into(),
        groups: groups.iter().map(|g| g.parse().expect("group")).collect(),
        on_behalf_of: behind.map(|b| b.parse().expect("id")),
        disabled: false,
        token_generation: 0,
        temporary: Vec::new(),
    }
}

/// Returns the database `shop` in the environment `prod`.
#[must_use]
pub fn shop() -> Database {
    Database {
        engine: writ_model::config::DatabaseEngine::Postgresql,
        name: "shop".parse().expect("name"),
        environment: "prod".parse().expect("name"),
        owner: "shop team".into(),
        tags: BTreeMap::new(),
        host: "localhost".into(),
        port: 5432,
        dbname: "shop".into(),
        username: "app".into(),
        credential: CredentialRef::None,
        tls: UpstreamTls::Disable,
        pooling: ConnectionPooling::Session,
        session_attrs: writ_model::server::SessionAttrs::Any,
        label: writ_model::label::LabelMode::None,
        client_certificate: None,
        roles: Vec::new(),
        limited_roles: None,
    }
}
