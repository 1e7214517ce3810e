//! The name of a database in URLs and forms.

use std::fmt;

use serde::Deserialize;
use writ_model::engine::DatabaseEngine;
use writ_proto::v1;

use crate::error::PageResult;
use crate::view::query_url;

/// A database, written as `ENVIRONMENT/NAME`.
#[derive(Debug, Clone, PartialEq, Eq, Hash, Deserialize)]
#[serde(try_from = "String")]
pub(crate) struct DatabaseRef {
    pub(crate) environment: String,
    pub(crate) name: String,
}

impl DatabaseRef {
    pub(crate) fn new(environment: &str, name: &str) -> Self {
        Self { environment: environment.to_owned(), name: name.to_owned() }
    }

    /// Returns the URL of a page about this database.
    pub(crate) fn url(&self, path: &str) -> String {
        query_url(path, &[("database", &self.to_string())])
    }
}

impl From<&v1::Database> for DatabaseRef {
    fn from(database: &v1::Database) -> Self {
        Self::new(&database.environment, &database.name)
    }
}

impl TryFrom<String> for DatabaseRef {
    type Error = &'static str;

    fn try_from(text: String) -> Result<Self, Self::Error> {
        let (environment, name) =
            text.rsplit_once('/').ok_or("a database is named as ENVIRONMENT/NAME")?;
        Ok(Self::new(environment, name))
    }
}

impl fmt::Display for DatabaseRef {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}/{}", self.environment, self.name)
    }
}

/// Returns the product name of an engine.
pub(crate) fn engine_label(engine: &str) -> &'static str {
    engine.parse::<DatabaseEngine>().map_or("Unknown engine", |it| it.properties().label)
}

/// Returns the engine of a database. It fails for one that only a later version knows.
pub(crate) fn engine_of(database: &v1::Database) -> PageResult<DatabaseEngine> {
    let engine = database.engine.parse::<DatabaseEngine>();
    engine.map_err(|error| tonic::Status::internal(error.to_string()).into())
}
