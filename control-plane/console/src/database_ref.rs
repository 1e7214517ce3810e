//! The name of a database in URLs and forms.

use std::fmt;

use serde::Deserialize;
use writ_proto::v1;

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
    if is_mysql(engine) { "MySQL" } else { "PostgreSQL" }
}

pub(crate) fn is_mysql(engine: &str) -> bool {
    engine == writ_model::config::DatabaseEngine::Mysql.as_str()
}
