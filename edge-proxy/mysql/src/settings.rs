//! The session variables that determine how the server reads SQL. A client can set them to any expression, so the edge
//! asks the server for their values (E1).

use writ_enforcement::DiagnosticMessage;
use writ_model::sqlstate;

/// Selects the settings. The server converts no binary string, and `LIMIT` overrides `sql_select_limit`.
pub const SETTINGS_QUERY: &str = "SELECT CAST(@@session.sql_mode AS BINARY), CAST(@@session.character_set_client AS BINARY), \
    CAST(@@session.character_set_results AS BINARY), CAST(@@session.collation_connection AS BINARY), CAST(DATABASE() AS BINARY), \
    CAST(@@session.time_zone AS BINARY), @@session.foreign_key_checks + 0, @@session.lock_wait_timeout, \
    @@session.explicit_defaults_for_timestamp + 0 LIMIT 1";

/// Makes the server refuse every write of a session.
pub const READ_ONLY_STATEMENT: &str = "SET SESSION TRANSACTION READ ONLY";

/// The SQL modes that do not change where a token, a string or a statement ends.
const SUPPORTED_SQL_MODES: [&str; 27] = [
    "ALLOW_INVALID_DATES",
    "ERROR_FOR_DIVISION_BY_ZERO",
    "HIGH_NOT_PRECEDENCE",
    "IGNORE_BAD_TABLE_OPTIONS",
    "IGNORE_SPACE",
    "NO_AUTO_CREATE_USER",
    "NO_AUTO_VALUE_ON_ZERO",
    "NO_DIR_IN_CREATE",
    "NO_ENGINE_SUBSTITUTION",
    "NO_FIELD_OPTIONS",
    "NO_KEY_OPTIONS",
    "NO_TABLE_OPTIONS",
    "NO_UNSIGNED_SUBTRACTION",
    "NO_ZERO_DATE",
    "NO_ZERO_IN_DATE",
    "ONLY_FULL_GROUP_BY",
    "PAD_CHAR_TO_FULL_LENGTH",
    "PIPES_AS_CONCAT",
    "REAL_AS_FLOAT",
    "SIMULTANEOUS_ASSIGNMENT",
    "STRICT_ALL_TABLES",
    "STRICT_TRANS_TABLES",
    "TIME_ROUND_FRACTIONAL",
    "TIME_TRUNCATE_FRACTIONAL",
    "TRADITIONAL",
    "EMPTY_STRING_IS_NULL",
    "",
];

/// The numeric session variables that DDL depends on.
const DDL_VARIABLES: [&str; 3] =
    ["foreign_key_checks", "lock_wait_timeout", "explicit_defaults_for_timestamp"];

const UTF8_CHARACTER_SETS: [&str; 3] = ["utf8mb4", "utf8mb3", "utf8"];

/// The result of [`SETTINGS_QUERY`].
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct ReaderSettings {
    pub(crate) sql_mode: String,
    client_charset: String,
    /// Empty if results are not converted.
    results_charset: String,
    collation: String,
    /// The default database.
    pub database: Option<String>,
    /// The time zone, and the values of [`DDL_VARIABLES`].
    ddl: (String, [u64; 3]),
}

impl ReaderSettings {
    /// Reads the row of [`SETTINGS_QUERY`], in which NULL is an empty string.
    #[must_use]
    pub fn from_row(row: Vec<String>) -> Option<Self> {
        let [sql_mode, client_charset, results_charset, collation, database, zone, numbers @ ..] =
            <[String; 9]>::try_from(row).ok()?;
        let [checks, timeout, defaults] = numbers.map(|it| it.parse().ok());
        Some(Self {
            sql_mode,
            client_charset,
            results_charset,
            collation,
            database: Some(database).filter(|it| !it.is_empty()),
            ddl: (zone, [checks?, timeout?, defaults?]),
        })
    }

    /// Returns true if the client's SQL is in latin1, or in its subset ASCII.
    #[must_use]
    pub fn is_latin1(&self) -> bool {
        !UTF8_CHARACTER_SETS.contains(&self.client_charset.as_str())
    }

    /// Returns an error if the edge cannot read SQL under these settings. Many clients log in with latin1 by default, so
    /// a session that did may keep it.
    pub fn check(&self, allows_latin1: bool) -> Result<(), DiagnosticMessage> {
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
            UTF8_CHARACTER_SETS.contains(&name)
                || (allows_latin1 && matches!(name, "latin1" | "ascii"))
        };
        let results =
            Some(&self.results_charset).filter(|it| !matches!(it.as_str(), "" | "binary"));
        match [&self.client_charset].into_iter().chain(results).find(|it| !is_supported(it)) {
            Some(name) => refuse(format!("the character set {name}"), "use utf8mb4"),
            None => Ok(()),
        }
    }

    /// Returns the statement that prepares another connection to run DDL as the session's own would. `own` has the
    /// settings of that connection. Some servers cannot change every variable, so only differences are set.
    #[must_use]
    pub fn copying_statement(&self, own: &Self) -> String {
        let zone: String = self
            .ddl
            .0
            .chars()
            .filter(|it| it.is_ascii_alphanumeric() || "+-:/_".contains(*it))
            .collect();
        let numbers = DDL_VARIABLES
            .into_iter()
            .zip(self.ddl.1)
            .zip(own.ddl.1)
            .filter(|((_, wanted), own)| wanted != own);
        let numbers: String =
            numbers.map(|((name, value), _)| format!(", {name} = {value}")).collect();
        format!("{}, autocommit = 1, time_zone = '{zone}'{numbers}", self.restoring_statement())
    }

    /// Returns the statement that sets the variables to these values, which must have passed [`Self::check`].
    pub(crate) fn restoring_statement(&self) -> String {
        let Self { sql_mode, client_charset, results_charset, collation, database: _, ddl: _ } =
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
