//! Finds a database by its name.

use writ_model::config::Database;
use writ_model::database_reference::{self, ReferenceError, qualified_name};
use writ_model::{DatabaseKey, DatabaseName, EnvironmentName};

use super::ControlState;
use crate::types::refusal::Refusal;

impl ControlState {
    /// Returns the database of `environment` that has this name, with its key.
    #[must_use]
    pub fn database_in_environment(
        &self,
        environment: &EnvironmentName,
        name: &DatabaseName,
    ) -> Option<(DatabaseKey, &Database)> {
        let later = qualified_name(environment.as_str(), name.as_str()).parse().ok();
        [DatabaseKey::from_unique_name(name)].into_iter().chain(later).find_map(|key| {
            let database = self.databases.get(&key)?;
            (database.environment == *environment && database.name == *name)
                .then_some((key, database))
        })
    }

    /// Returns the only database that `NAME` or `ENVIRONMENT/NAME` refers to, with its key.
    pub fn find_database(
        &self,
        reference: &DatabaseName,
    ) -> Result<(&DatabaseKey, &Database), Refusal> {
        let found =
            database_reference::resolve(reference.as_str(), self.databases.iter(), |(_, it)| {
                (it.environment.as_str(), it.name.as_str())
            });
        found.map_err(|error| match error {
            ReferenceError::Unknown(name) => {
                Refusal::NotFound { kind: "database", name, list: "writ databases list" }
            }
            ReferenceError::Ambiguous(..) => Refusal::Invalid(error.to_string()),
        })
    }
}
