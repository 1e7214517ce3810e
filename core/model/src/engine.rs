//! The database engines, and what Writ can do on each.
//!
//! Code outside an engine's own directories reads [`EngineProperties`], and never compares an engine with a variant.
//! Behavior that needs an engine's SQL analysis is in the crate `writ-engines`.

use serde::{Deserialize, Serialize};

use crate::MaskKind;
use crate::facts::MYSQL_BUILT_IN_SCHEMA;

/// The product that a database runs on, which determines its protocol and its SQL.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum DatabaseEngine {
    /// PostgreSQL.
    Postgresql,
    /// MySQL or MariaDB.
    Mysql,
}

/// The names and the conventions of an engine, and the features that Writ has for it.
#[derive(Debug)]
pub struct EngineProperties {
    /// The name in commands, files and policies.
    pub name: &'static str,
    /// The product's name in messages.
    pub label: &'static str,
    /// The schemes of its connection URLs. Commands accept each as the engine's name.
    pub url_schemes: &'static [&'static str],
    /// The port on which its servers usually listen.
    pub default_port: u16,
    /// The text before and after a quoted identifier. It is doubled inside one.
    pub identifier_quote: &'static str,
    /// The schema that statement facts give to its built-in functions.
    pub built_in_schema: &'static str,
    /// The schemas of the system catalogs that a [`crate::Catalog`] lists.
    pub catalog_schemas: &'static [&'static str],
    /// The built-in functions that are not trusted, but only signal the server and return no data.
    pub signaling_functions: &'static [&'static str],
    /// The places where the server keeps values that it sampled from tables.
    pub samples: SampleLocations,
    /// The application names of its dump tools.
    pub dump_tools: &'static [&'static str],
    /// True if its clients use the edge's main port, which `WRIT_EDGE` names. Otherwise, an operator must add a port.
    pub uses_main_port: bool,
    /// True if a database can say which kind of server it wants. Otherwise the edge uses the writable one of its hosts.
    pub has_session_attrs: bool,
    /// True if sessions can share connections between transactions.
    pub has_pooling: bool,
    /// True if the edge can show the principal in the server's list of sessions.
    pub has_session_labels: bool,
    /// True if a principal's groups can select a database role.
    pub has_role_mapping: bool,
    /// The facts that determine its limited roles.
    pub roles: RoleProperties,
    /// True if the edge can run a held statement and roll it back, to measure it.
    pub has_dry_runs: bool,
    /// True if policy gets the planner's estimate as `context.rows_expected`.
    pub has_policy_row_estimates: bool,
    /// True if the server counts the sessions of each database. Otherwise it has one count for all.
    pub counts_sessions_by_database: bool,
    /// True if the main login can list the server's accounts.
    pub lists_accounts: bool,
}

/// The facts about an engine that determine the names and the privileges of its limited roles (E9).
#[derive(Debug)]
pub struct RoleProperties {
    /// The length of the longest name of a role or an account, in bytes.
    pub name_bytes_max: usize,
    /// Returns true if Writ computes a mask of this kind from the real value. Any other kind gives a constant.
    pub computes_mask: fn(&MaskKind) -> bool,
    /// True if an equality filter can use the real value of a masked column, where policy permits `Match`.
    pub has_match_filters: bool,
    /// True if tables have no owner, so that the main login needs `GRANT OPTION` to keep the roles' grants current.
    pub needs_grant_option: bool,
}

/// The system tables and columns that hold values which a server sampled from other tables.
#[derive(Debug)]
pub struct SampleLocations {
    /// The schemas and names of the tables whose rows hold such values.
    pub tables: &'static [(&'static str, &'static str)],
    /// Returns true if a column of another system table holds such values. Takes the schema, the table and the column.
    pub is_column: fn(&str, &str, &str) -> bool,
}

const POSTGRESQL: EngineProperties = EngineProperties {
    name: "postgresql",
    label: "PostgreSQL",
    url_schemes: &["postgresql", "postgres"],
    default_port: 5432,
    identifier_quote: "\"",
    built_in_schema: "pg_catalog",
    catalog_schemas: &["pg_catalog", "information_schema"],
    signaling_functions: &["pg_cancel_backend", "pg_terminate_backend", "pg_reload_conf"],
    samples: SampleLocations { tables: &[], is_column: is_postgresql_sample_column },
    dump_tools: &["pg_dump", "pg_dumpall"],
    uses_main_port: true,
    has_session_attrs: true,
    has_pooling: true,
    has_session_labels: true,
    has_role_mapping: true,
    roles: RoleProperties {
        name_bytes_max: 63,
        computes_mask: |kind| !matches!(kind, MaskKind::Redact | MaskKind::Null),
        has_match_filters: true,
        needs_grant_option: false,
    },
    has_dry_runs: true,
    has_policy_row_estimates: true,
    counts_sessions_by_database: true,
    lists_accounts: true,
};

/// Returns true for the planner's statistics, and for the SQL of other sessions, which can contain literals.
fn is_postgresql_sample_column(schema: &str, table: &str, column: &str) -> bool {
    const STATISTICS_PREFIXES: [&str; 7] = [
        "stavalues",
        "stxdmcv",
        "stxdexpr",
        "most_common_vals",
        "most_common_elems",
        "histogram_bounds",
        "range_bounds_histogram",
    ];
    if schema != "pg_catalog" {
        return false;
    }

    let is_statistic = STATISTICS_PREFIXES.iter().any(|prefix| column.starts_with(prefix));
    is_statistic || (table == "pg_stat_activity" && column == "query")
}

const MYSQL: EngineProperties = EngineProperties {
    name: "mysql",
    label: "MySQL",
    url_schemes: &["mysql", "mariadb"],
    default_port: 3306,
    identifier_quote: "`",
    built_in_schema: MYSQL_BUILT_IN_SCHEMA,
    catalog_schemas: &["information_schema"],
    signaling_functions: &[],
    samples: SampleLocations {
        tables: &[("information_schema", "column_statistics"), ("mysql", "column_stats")],
        is_column: |_, _, _| false,
    },
    dump_tools: &["mysqldump", "mariadb-dump"],
    uses_main_port: false,
    has_session_attrs: false,
    has_pooling: false,
    has_session_labels: false,
    has_role_mapping: false,
    roles: RoleProperties {
        name_bytes_max: 32,
        computes_mask: |kind| matches!(kind, MaskKind::Partial(_)),
        has_match_filters: false,
        needs_grant_option: true,
    },
    has_dry_runs: false,
    has_policy_row_estimates: false,
    counts_sessions_by_database: false,
    lists_accounts: false,
};

impl DatabaseEngine {
    /// All engines.
    pub const ALL: [Self; 2] = [Self::Postgresql, Self::Mysql];

    /// The engine if a command line or a user's file names none. Stored data and messages always name theirs.
    pub const USER_DEFAULT: Self = Self::Postgresql;

    /// Returns the engine's properties.
    #[must_use]
    #[inline]
    pub fn properties(self) -> &'static EngineProperties {
        match self {
            Self::Postgresql => &POSTGRESQL,
            Self::Mysql => &MYSQL,
        }
    }

    /// Returns the properties of every engine.
    pub fn all_properties() -> impl Iterator<Item = &'static EngineProperties> {
        Self::ALL.into_iter().map(Self::properties)
    }

    /// Returns true if an engine keeps its system catalogs in a schema of this name.
    #[must_use]
    #[inline]
    pub fn is_catalog_schema(schema: &str) -> bool {
        Self::ALL.iter().any(|engine| engine.properties().catalog_schemas.contains(&schema))
    }

    /// Returns the name in commands, files and policies.
    #[must_use]
    pub fn as_str(self) -> &'static str {
        self.properties().name
    }

    /// Returns the port on which its servers usually listen.
    #[must_use]
    pub fn default_port(self) -> u16 {
        self.properties().default_port
    }

    /// Returns `name` as a quoted identifier.
    #[must_use]
    pub fn quote_identifier(self, name: &str) -> String {
        let quote = self.properties().identifier_quote;
        format!("{quote}{}{quote}", name.replace(quote, &quote.repeat(2)))
    }

    /// Returns the engine of a connection URL, or `None` if its scheme is unknown.
    #[must_use]
    pub fn from_url(url: &str) -> Option<Self> {
        let (scheme, _) = url.split_once("://")?;
        scheme.parse().ok()
    }
}

/// The error for an unknown engine name.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("unknown engine `{0}`; use {names}", names = engine_names())]
pub struct UnknownEngine(String);

fn engine_names() -> String {
    DatabaseEngine::ALL.map(DatabaseEngine::as_str).join(" or ")
}

impl std::str::FromStr for DatabaseEngine {
    type Err = UnknownEngine;

    fn from_str(text: &str) -> Result<Self, UnknownEngine> {
        let found = Self::ALL.into_iter().find(|it| it.properties().url_schemes.contains(&text));
        found.ok_or_else(|| UnknownEngine(text.to_owned()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_engine_has_one_name_in_commands_and_stored_data() {
        for engine in DatabaseEngine::ALL {
            assert_eq!(engine.as_str().parse(), Ok(engine));
            assert_eq!(serde_json::json!(engine), engine.as_str());
        }
    }

    #[test]
    fn an_empty_or_unknown_name_is_no_engine() {
        let error = "".parse::<DatabaseEngine>().expect_err("no engine");
        assert_eq!(error.to_string(), "unknown engine ``; use postgresql or mysql");
        assert_eq!(DatabaseEngine::from_url("oracle://host"), None);
        assert_eq!(DatabaseEngine::from_url("mariadb://host"), Some(DatabaseEngine::Mysql));
    }
}
