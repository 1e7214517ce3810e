//! The session variables that determine how the server reads SQL. A client can set them to any expression, so the edge
//! asks the server for their values (E1).

use std::sync::LazyLock;

use writ_enforcement::DiagnosticMessage;
use writ_model::{DurationMs, sqlstate};
use writ_mysql::{
    BEHAVIOR_VARIABLES, SINGLE_BYTE_CHARACTER_SETS, SUPPORTED_SQL_MODES, UTF8_CHARACTER_SETS,
};

/// Selects the settings. The server converts no binary string, and `LIMIT` overrides `sql_select_limit`.
pub static SETTINGS_QUERY: LazyLock<String> = LazyLock::new(|| {
    let names =
        ["sql_mode", "character_set_client", "character_set_results", "collation_connection"];
    let values: String = names
        .iter()
        .chain(&BEHAVIOR_VARIABLES)
        .map(|it| format!(", CAST(@@session.{it} AS BINARY)"))
        .collect();
    format!("SELECT CAST(DATABASE() AS BINARY){values} LIMIT 1")
});

/// Makes the server refuse every write of a session.
pub const READ_ONLY_STATEMENT: &str = "SET SESSION TRANSACTION READ ONLY";

/// The variables that limit the wait for a metadata lock and for a row lock, in seconds.
pub(crate) const LOCK_TIMEOUT_VARIABLES: [&str; 2] =
    ["lock_wait_timeout", "innodb_lock_wait_timeout"];

/// Returns the statement that lowers the session's lock timeouts to `max`, if they are longer.
#[must_use]
pub fn lock_timeout_statement(max: DurationMs) -> String {
    let seconds = max.0.div_ceil(1_000);
    let assignments = LOCK_TIMEOUT_VARIABLES
        .map(|name| format!("{name} = CAST(LEAST(@@session.{name}, {seconds}) AS UNSIGNED)"));
    format!("SET {}", assignments.join(", "))
}

/// The result of [`SETTINGS_QUERY`].
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct ReaderSettings {
    pub(crate) sql_mode: String,
    client_charset: String,
    /// Empty if results are not converted.
    results_charset: String,
    pub(crate) collation: String,
    /// The default database.
    pub database: Option<String>,
    /// The values of [`BEHAVIOR_VARIABLES`].
    behavior: Box<[String; BEHAVIOR_VARIABLES.len()]>,
}

impl ReaderSettings {
    /// Reads the row of [`SETTINGS_QUERY`], in which NULL is an empty string.
    #[must_use]
    pub fn from_row(row: Vec<String>) -> Option<Self> {
        let [database, sql_mode, client_charset, results_charset, collation, behavior @ ..] =
            <[String; 5 + BEHAVIOR_VARIABLES.len()]>::try_from(row).ok()?;
        Some(Self {
            sql_mode,
            client_charset,
            results_charset,
            collation,
            database: Some(database).filter(|it| !it.is_empty()),
            behavior: Box::new(behavior),
        })
    }

    /// Returns true if the client's SQL is in a single-byte character set, such as latin1.
    #[must_use]
    pub fn is_latin1(&self) -> bool {
        !UTF8_CHARACTER_SETS.contains(&self.client_charset.as_str())
    }

    pub(crate) fn has_sql_mode(&self, name: &str) -> bool {
        self.sql_mode.split(',').any(|mode| mode == name)
    }

    /// Returns true if the server sends text as UTF-8. Without a conversion, a column is assumed to be in that encoding.
    pub(crate) fn has_utf8_results(&self) -> bool {
        !matches!(self.results_charset.as_str(), "ascii" | "latin1")
    }

    /// Returns the settings that the server applies when it prepares a statement, and not when it executes it.
    pub(crate) fn parser_settings(&self) -> [String; 2] {
        [self.sql_mode.clone(), self.collation.clone()]
    }

    /// Returns true if one of [`BEHAVIOR_VARIABLES`] is off.
    pub(crate) fn is_off(&self, variable: &str) -> bool {
        let mut values = BEHAVIOR_VARIABLES.into_iter().zip(self.behavior.iter());
        values.any(|(name, value)| name == variable && matches!(value.as_str(), "0" | "OFF"))
    }

    /// Returns an error if the edge cannot read SQL under these settings.
    pub fn check(&self) -> Result<(), DiagnosticMessage> {
        let refuse = |what: String, hint: &str| {
            Err(DiagnosticMessage::error(
                sqlstate::NOT_SUPPORTED,
                format!("Writ does not support {what}"),
                hint,
            ))
        };

        if let Some(mode) = self.sql_mode.split(',').find(|it| !SUPPORTED_SQL_MODES.contains(it)) {
            return refuse(format!("the SQL mode {mode}"), "remove it from sql_mode");
        }

        let is_supported = |name: &str| {
            UTF8_CHARACTER_SETS.contains(&name) || SINGLE_BYTE_CHARACTER_SETS.contains(&name)
        };
        let results = Some(&self.results_charset).filter(|it| !it.is_empty());
        match [&self.client_charset].into_iter().chain(results).find(|it| !is_supported(it)) {
            Some(name) => refuse(format!("the character set {name}"), "use utf8mb4"),
            None => Ok(()),
        }
    }

    /// Returns an assignment for each variable that affects what a statement does.
    pub(crate) fn behavior_assignments(&self) -> impl Iterator<Item = String> {
        let all = BEHAVIOR_VARIABLES.into_iter().zip(self.behavior.iter());
        [("sql_mode", &self.sql_mode), ("collation_connection", &self.collation)]
            .into_iter()
            .chain(all)
            .map(|(name, value)| {
                let value: String = value
                    .chars()
                    .filter(|it| it.is_ascii_alphanumeric() || "+-:/_,".contains(*it))
                    .collect();
                match value.bytes().all(|it| it.is_ascii_digit()) {
                    true => format!("{name} = {value:0>1}"),
                    false => format!("{name} = '{value}'"),
                }
            })
    }

    /// Returns those of [`Self::behavior_assignments`] that `other` does not have.
    pub(crate) fn differences_from(&self, other: &Self) -> Vec<String> {
        self.behavior_assignments()
            .zip(other.behavior_assignments())
            .filter(|(own, other)| own != other)
            .map(|it| it.0)
            .collect()
    }

    /// Returns the statement that prepares another connection to run DDL as the session's own would. `own` has the
    /// settings of that connection. Some servers cannot change every variable, so only differences are set.
    #[must_use]
    pub fn copying_statement(&self, own: &Self) -> String {
        [vec![self.restoring_statement(), "autocommit = 1".to_owned()], self.differences_from(own)]
            .concat()
            .join(", ")
    }

    /// Returns the statement that sets the variables to these values, which must have passed [`Self::check`].
    pub(crate) fn restoring_statement(&self) -> String {
        let Self { sql_mode, client_charset, results_charset, collation, database: _, behavior: _ } =
            self;
        // One SQL mode reads an empty string as NULL.
        let mode = if sql_mode.is_empty() { "0".to_owned() } else { format!("'{sql_mode}'") };
        let results = if results_charset.is_empty() {
            "NULL".to_owned()
        } else {
            format!("'{results_charset}'")
        };
        format!(
            "SET sql_mode = {mode}, character_set_client = '{client_charset}', character_set_results = {results}, collation_connection = '{collation}'"
        )
    }
}
