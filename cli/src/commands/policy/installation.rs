//! Reads the inputs of decisions from a running installation.

use std::collections::{BTreeMap, BTreeSet};

use writ_decision::simulation::{CatalogSnapshot, DatabaseProfile};
use writ_model::config::ColumnClassification;
use writ_model::database_reference::qualified_name;
use writ_model::{Principal, PrincipalId};
use writ_proto::v1;

use crate::client::AdminClient;
use crate::engines;
use crate::failure::{Result, decode_error};
use crate::settings::ClientSettings;

/// Principals by id.
pub(super) type PrincipalMap = BTreeMap<PrincipalId, Principal>;

/// Returns all principals and the names of all groups.
pub(super) async fn fetch_identities(
    admin: &mut AdminClient,
) -> Result<(PrincipalMap, BTreeSet<String>)> {
    let v1::ListIdentitiesReply { principals, groups, .. } =
        admin.list_identities(v1::Empty {}).await?.into_inner();
    let groups =
        groups.into_iter().chain(principals.iter().flat_map(|it| it.groups.clone())).collect();
    let principals = principals
        .into_iter()
        .map(|it| Principal::try_from(it).map(|it| (it.id.clone(), it)).map_err(decode_error));
    Ok((principals.collect::<Result<_>>()?, groups))
}

/// Returns the attributes that policies can refer to, for each database that the caller can see.
/// The `roles` of a profile are filled in only if the caller is an administrator.
pub(super) async fn fetch_databases(admin: &mut AdminClient) -> Result<Vec<DatabaseProfile>> {
    let v1::ListEnvironmentsReply { databases: fleet_databases, environments, .. } =
        admin.list_environments(v1::Empty {}).await?.into_inner();
    let visible_databases = admin.list_databases(v1::Empty {}).await?.into_inner().databases;

    // Two calls list databases. The entries of `list_environments` lack connection details, so an
    // entry of `list_databases` with the same name replaces them.
    let mut by_name: BTreeMap<String, v1::Database> = BTreeMap::new();
    for entry in fleet_databases.into_iter().chain(visible_databases) {
        let name = qualified_name(&entry.environment, &entry.name);
        by_name.insert(name, entry);
    }

    let mut profiles = Vec::new();
    for entry in by_name.into_values() {
        let engine = crate::client::engine_of(&entry)?;
        let v1::Database { name, environment, owner, tags, roles, .. } = entry;

        // An environment is protected unless it is listed with protection turned off.
        let listed_environment = environments.iter().find(|listed| listed.name == environment);
        let protected = listed_environment.and_then(|listed| listed.protected).unwrap_or(true);

        profiles.push(DatabaseProfile {
            name: name.parse().map_err(decode_error)?,
            environment: environment.parse().map_err(decode_error)?,
            roles: roles
                .iter()
                .map(|rule| rule.parse().map_err(decode_error))
                .collect::<Result<_>>()?,
            tags: tags.into_iter().collect(),
            protected,
            owner,
            engine,
        });
    }

    Ok(profiles)
}

/// Returns the database that `NAME` or `ENVIRONMENT/NAME` refers to.
pub(super) async fn fetch_database(
    admin: &mut AdminClient,
    reference: &str,
) -> Result<DatabaseProfile> {
    let all = fetch_databases(admin).await?;
    Ok(writ_model::database_reference::resolve(reference, all, |it| {
        (it.environment.as_str(), it.name.as_str())
    })?)
}

/// Returns `ENVIRONMENT/NAME`.
pub(super) fn qualified_database_name(database: &DatabaseProfile) -> String {
    qualified_name(database.environment.as_str(), database.name.as_str())
}

pub(super) async fn fetch_classifications(
    admin: &mut AdminClient,
    database: &DatabaseProfile,
) -> Result<Vec<ColumnClassification>> {
    let request = v1::ShowClassificationRequest { database: qualified_database_name(database) };
    let columns = admin.show_classification(request).await?.into_inner().columns;
    columns.into_iter().map(|it| it.try_into().map_err(decode_error)).collect()
}

/// Returns the catalog that the database's edges decide with.
pub(super) async fn fetch_catalog(
    settings: &ClientSettings,
    database: &DatabaseProfile,
) -> Result<CatalogSnapshot> {
    let name = qualified_database_name(database);
    engines::commands_for(database.engine).queries.fetch_catalog(settings, &name).await
}
