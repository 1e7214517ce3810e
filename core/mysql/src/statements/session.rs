//! The statements that concern a session: transactions, table locks, `USE`, `SET`, `SHOW` and `KILL`.

use std::collections::BTreeSet;
use std::ops::Range;

use writ_model::facts::{MYSQL_BUILT_IN_SCHEMA, SessionEffect};
use writ_model::{Denial, OpaqueReason, StatementFacts, StatementKind};

use super::{ReadResult, unsupported};
use crate::analyzer::{ResolvedName, StatementAnalyzer, add_system_read, merge_use, relation_use};
use crate::syntax::lexer::{TokenKind, Tokens, syntax_error};
use crate::{EdgeCall, KillStatement, SERVER_COUNTERS_COLUMN, SERVER_DATA_COLUMN, SessionEffects};

/// The variables that change how the server reads SQL or encodes results. The edge checks their new values.
const CHECKED_VARIABLES: [&str; 5] = [
    "sql_mode",
    "character_set_client",
    "character_set_connection",
    "character_set_results",
    "collation_connection",
];

/// The SQL modes under which the edge can read SQL. Only `ANSI_QUOTES`, which `ANSI` includes, changes the tokens.
pub const SUPPORTED_SQL_MODES: [&str; 29] = [
    "ALLOW_INVALID_DATES",
    "ANSI",
    "ANSI_QUOTES",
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

/// The names of UTF-8.
pub const UTF8_CHARACTER_SETS: [&str; 3] = ["utf8mb4", "utf8mb3", "utf8"];

/// The other supported character sets. Their bytes below 128 always stand for ASCII characters.
pub const SINGLE_BYTE_CHARACTER_SETS: [&str; 3] = ["ascii", "binary", "latin1"];

/// The variables that change what a statement does. An approval is for their values.
pub const BEHAVIOR_VARIABLES: [&str; 14] = [
    "auto_increment_increment",
    "auto_increment_offset",
    "default_storage_engine",
    "default_week_format",
    "div_precision_increment",
    "explicit_defaults_for_timestamp",
    "foreign_key_checks",
    "group_concat_max_len",
    "innodb_strict_mode",
    "lc_time_names",
    "lock_wait_timeout",
    "sql_auto_is_null",
    "time_zone",
    "unique_checks",
];

/// The other session variables that a client may set.
const HARMLESS_VARIABLES: [&str; 35] = [
    "autocommit",
    "big_tables",
    "bulk_insert_buffer_size",
    "cte_max_recursion_depth",
    "default_tmp_storage_engine",
    "idle_readonly_transaction_timeout",
    "idle_transaction_timeout",
    "idle_write_transaction_timeout",
    "information_schema_stats_expiry",
    "innodb_lock_wait_timeout",
    "interactive_timeout",
    "join_buffer_size",
    "lc_messages",
    "max_execution_time",
    "max_heap_table_size",
    "max_join_size",
    "max_recursive_iterations",
    "max_statement_time",
    "net_read_timeout",
    "net_write_timeout",
    "note_verbosity",
    "optimizer_search_depth",
    "read_buffer_size",
    "read_rnd_buffer_size",
    "sort_buffer_size",
    "sql_big_selects",
    "sql_buffer_result",
    "sql_notes",
    "sql_quote_show_create",
    "sql_safe_updates",
    "sql_select_limit",
    "tmp_table_size",
    "transaction_isolation",
    "tx_isolation",
    "wait_timeout",
];

/// The forms of `SHOW` that show definitions or settings.
const SHOWN_DEFINITIONS: [&str; 21] = [
    "databases",
    "schemas",
    "tables",
    "table",
    "columns",
    "fields",
    "index",
    "indexes",
    "keys",
    "variables",
    "collation",
    "character",
    "charset",
    "engines",
    "triggers",
    "events",
    "function",
    "procedure",
    "package",
    "plugins",
    "privileges",
];

/// The kinds of stored code, as `SHOW CREATE` names them.
const STORED_CODE_KINDS: [&str; 5] = ["event", "function", "package", "procedure", "trigger"];

/// The forms of `SHOW` that show only counters and positions.
const SHOWN_COUNTERS: [&str; 4] = ["status", "open", "master", "binary"];
/// The other forms of `SHOW` that show the server's activity. They can quote statements and rows.
const SHOWN_ACTIVITY: [&str; 6] =
    ["processlist", "engine", "replica", "slave", "replicas", "slaves"];

impl StatementAnalyzer<'_> {
    pub(super) fn read_transaction(&mut self) -> ReadResult {
        let tokens = self.tokens;
        let is_known = match tokens.keyword(0) {
            "begin" => tokens.skip_phrase(1, &["work"]) == tokens.len(),
            "start" => tokens.keyword(1) == "transaction",
            _ => true,
        };
        if !is_known || !has_only_words(tokens, 1) {
            return Err(unsupported(tokens, 1));
        }
        self.add_kind(StatementKind::Transaction);
        self.facts.session.insert(SessionEffect::TransactionEnd);
        note_read_write_option(tokens, &mut self.facts);
        Ok(())
    }

    /// Reads `LOCK TABLES name lock_type, ...` or `UNLOCK TABLES`.
    pub(super) fn read_table_locks(&mut self) -> ReadResult {
        // The list of tables follows the two words `LOCK TABLES`.
        const LIST_START: usize = 2;
        let tokens = self.tokens;
        let verb = tokens.keyword(0);
        if !matches!(tokens.keyword(1), "table" | "tables") {
            return Err(unsupported(tokens, 1));
        }
        self.session.has_table_locks = Some(verb == "lock");

        // UNLOCK TABLES releases all locks, so it has no list.
        if verb == "unlock" {
            self.add_kind(StatementKind::Transaction);
            if tokens.len() != LIST_START {
                return Err(unsupported(tokens, 1));
            }
            return Ok(());
        }

        self.add_kind(StatementKind::Lock);
        // A read lock blocks other sessions' writes too.
        self.facts.session.insert(SessionEffect::TableLocks);

        for item in tokens.split_at_commas(LIST_START..tokens.len()) {
            let Some(name) = tokens.object_name(item.start) else {
                return Err(syntax_error("a table's name was expected"));
            };
            let is_write_lock = (name.tokens.end..item.end).any(|at| tokens.keyword(at) == "write");

            match self.resolve(&name) {
                // A lock counts as a read or a write of the table, but of none of its columns.
                ResolvedName::Table(table) => {
                    let table_use = relation_use(table, BTreeSet::new());
                    if is_write_lock {
                        merge_use(&mut self.facts.writes, table_use);
                    } else {
                        merge_use(&mut self.facts.reads, table_use);
                    }
                }
                ResolvedName::System(..) => self.add_kind(StatementKind::Server),
                ResolvedName::Temporary => {}
                ResolvedName::Unknown => self.add_unknown_table(&name),
            }
        }

        Ok(())
    }

    pub(super) fn read_use(&mut self) -> ReadResult {
        if self.tokens.len() != 2 || self.tokens.identifier(1).is_none() {
            return Err(syntax_error("USE needs the name of a database"));
        }
        self.add_kind(StatementKind::Set);
        self.facts.session.insert(SessionEffect::Names);
        Ok(())
    }

    /// Reads a statement that starts with `SET`.
    pub(super) fn read_set(&mut self) -> ReadResult {
        const AFTER_SET: usize = 1;
        let tokens = self.tokens;
        let subject_at = tokens.skip_keywords(AFTER_SET, &["session", "local"]);

        match tokens.keyword(subject_at) {
            // SET TRANSACTION takes only keywords, such as READ ONLY.
            "transaction" if has_only_words(tokens, subject_at) => {
                self.add_kind(StatementKind::Set);
                note_read_write_option(tokens, &mut self.facts);
                Ok(())
            }
            "role" => {
                self.add_kind(StatementKind::SetRole);
                Err(unsupported(tokens, 2))
            }
            // SET PASSWORD and SET DEFAULT ROLE change an account.
            "password" | "default" => {
                self.add_kind(StatementKind::Role);
                Err(unsupported(tokens, 2))
            }
            // Any other form is a list of assignments, whose values are expressions.
            _ => {
                for assignment in tokens.split_at_commas(AFTER_SET..tokens.len()) {
                    read_assignment(tokens, assignment, &mut self.facts, &mut self.session)?;
                }
                self.read_expressions(StatementKind::Set, AFTER_SET);

                // Budgets and limits apply to a subquery.
                if !self.tables.is_empty() {
                    self.add_kind(StatementKind::Select);
                }
                Ok(())
            }
        }
    }

    /// Records what `SHOW [modifiers] subject ... [WHERE filter]` can reveal, which depends on its
    /// subject. Fails for a subject that is not known.
    pub(super) fn read_show(&mut self) -> ReadResult {
        let tokens = self.tokens;
        let modifiers = ["full", "extended", "session", "local", "global", "storage", "all"];
        let subject_at = tokens.skip_keywords(1, &modifiers);

        // Only the grants of the session's own account are shown.
        let account_end = tokens.skip_phrase(2, &["for", "current_user"]);
        let has_parentheses =
            tokens.is_symbol(account_end, b'(') && tokens.is_symbol(account_end + 1, b')');
        let grants_end = if has_parentheses { account_end + 2 } else { account_end };
        if tokens.keyword(1) == "grants" && tokens.len() == grants_end {
            self.session.shows_grants = true;
            self.add_kind(StatementKind::Select);
            return Ok(());
        }

        let where_at = (subject_at..tokens.len()).find(|at| tokens.keyword(*at) == "where");
        let filter_start = where_at.unwrap_or(tokens.len());
        // The only expression allowed is the filter, and it must have no subquery.
        check_show_expressions(tokens, subject_at, filter_start)?;

        let subject = tokens.keyword(subject_at);
        match subject {
            // Messages can quote values that an earlier statement has read. `count` is the form
            // `SHOW COUNT(*) WARNINGS`, which shows only their number.
            "warnings" | "errors" | "count" => {
                self.session.reads_earlier_values = true;
                self.session.shows_messages = subject != "count";
            }

            // Definitions, settings and a few counters reveal nothing about any row.
            "create" if can_show_create(tokens.keyword(subject_at + 1)) => {}
            "status" if has_harmless_status_pattern(tokens, subject_at) => {}
            _ if SHOWN_DEFINITIONS.contains(&subject) => {}

            _ if SHOWN_COUNTERS.contains(&subject) => self.read_show_counters(subject_at),
            _ if SHOWN_ACTIVITY.contains(&subject) => self.read_show_activity(subject_at),
            _ => return Err(unsupported(tokens, subject_at + 1)),
        }

        // A limited account may not see stored code or replication, so the main login shows them. A filter could
        // call a function, and must not run there. Nor may the main login show the routines of other applications.
        let shows_definition =
            subject == "create" && STORED_CODE_KINDS.contains(&tokens.keyword(subject_at + 1));
        let schema = tokens.object_name(subject_at + 2).and_then(|name| name.schema);
        let is_in_own_database = schema.is_none_or(|it| self.catalog.has_schema(&it));
        let shows_code =
            matches!(subject, "triggers" | "events") || (shows_definition && is_in_own_database);
        self.session.is_description = where_at.is_none();
        self.session.describes_on_main_login =
            (shows_code || self.shows_replica_status) && self.session.is_description;

        // The filter can call functions, so it is analyzed like any other expression.
        self.read_expressions(StatementKind::Select, filter_start);
        Ok(())
    }

    /// Records a `SHOW` of the server's counters, whose subject is at `at`.
    fn read_show_counters(&mut self, at: usize) {
        let tokens = self.tokens;
        let subject = tokens.keyword(at);
        self.server_counters = Some(format!("SHOW {}", subject.to_uppercase()));
        add_system_read(&mut self.facts, SERVER_COUNTERS_COLUMN.0, SERVER_COUNTERS_COLUMN.1);
        self.status_word = (subject == "status").then_some(at);
    }

    /// Records a `SHOW` of the server's activity, whose subject is at `at`.
    fn read_show_activity(&mut self, at: usize) {
        let tokens = self.tokens;
        let subject = tokens.keyword(at);
        if subject == "processlist" && tokens.len() == at + 1 {
            self.shows_process_list = true;
        } else if matches!(subject, "replica" | "slave" | "replicas" | "slaves")
            && tokens.keyword(at + 1) == "status"
        {
            self.shows_replica_status = true;
        } else {
            self.server_data = Some(format!("SHOW {}", subject.to_uppercase()));
        }
        add_system_read(&mut self.facts, SERVER_DATA_COLUMN.0, SERVER_DATA_COLUMN.1);
    }

    /// Returns true if the statement is a call that the edge answers.
    pub(super) fn read_edge_call(&mut self) -> bool {
        let tokens = self.tokens;
        let is_call = tokens.len() == 8
            && [(0, "select"), (2, "from")].iter().all(|(at, word)| tokens.keyword(*at) == *word)
            && [(1, b'*'), (4, b'.'), (6, b'('), (7, b')')]
                .iter()
                .all(|(at, it)| tokens.is_symbol(*at, *it))
            && tokens.identifier(3) == Some("writ");
        let call =
            EdgeCall::ALL.into_iter().find(|it| is_call && tokens.identifier(5) == Some(it.name()));
        let Some(call) = call else { return false };
        self.session.call = Some(call);
        self.add_kind(StatementKind::Select);
        self.facts.functions.insert(format!("writ.{}", call.name()));
        true
    }

    pub(super) fn read_kill(&mut self) -> ReadResult {
        let tokens = self.tokens;
        let at = tokens.skip_keywords(1, &["query", "connection"]).min(2);
        let id = tokens
            .text(at..tokens.len())
            .parse()
            .map_err(|_| syntax_error("KILL needs a connection id"))?;
        self.session.kill =
            Some(KillStatement { connection: id, ends_session: tokens.keyword(1) != "query" });
        self.add_kind(StatementKind::Select);
        self.facts.functions.insert(format!("{MYSQL_BUILT_IN_SCHEMA}.kill"));
        Ok(())
    }
}

/// Records in `facts` the setting that one item of `SET`, such as `SESSION name = value`, changes.
/// Fails unless a client may set that variable for its own session.
fn read_assignment(
    tokens: &Tokens,
    item: Range<usize>,
    facts: &mut StatementFacts,
    session: &mut SessionEffects,
) -> ReadResult {
    // The `@@` before a system variable is a token of its own.
    let has_prefix = tokens.kind(item.start) == TokenKind::SystemVariable;
    let start = if has_prefix { item.start + 1 } else { item.start };

    // A client may set any user variable.
    if tokens.kind(start) == TokenKind::UserVariable {
        return Ok(());
    }

    // A scope can precede the name, as in `SESSION name` or `@@session.name`.
    let name_at = match tokens.identifier(start) {
        Some("global" | "persist" | "persist_only") => {
            facts.kinds.insert(StatementKind::Server);
            return Err(OpaqueReason::UnknownNode("SET GLOBAL".into()));
        }
        Some("session" | "local") if tokens.is_symbol(start + 1, b'.') => start + 2,
        Some("session" | "local") => start + 1,
        _ => start,
    };

    let name = tokens.identifier(name_at).unwrap_or_default();
    let assignment = name_at + 1..item.end;

    // A literal value that the edge proxy does not support is refused before it runs. The value of
    // any other expression is not known yet, so the edge checks it afterwards.
    if let Some(description) = unsupported_literal(name, &tokens.text(assignment.clone())) {
        let next_step = if name == "sql_mode" { "remove it from sql_mode" } else { "use utf8mb4" };
        session.impossibility = Some(Denial {
            reason: format!("Writ does not support {description}"),
            next_step: next_step.to_owned(),
        });
        return Err(OpaqueReason::UnknownNode(description));
    }
    facts.session.extend(effect_of_setting(tokens, name, assignment)?);
    facts.settings.insert(name.to_owned());
    Ok(())
}

/// Returns what the edge proxy must know after a client sets the system variable `name`, or `None`
/// if the change does not concern it. Fails if a client may not set that variable.
///
/// `assignment` has the tokens after the name. `SessionEffect::Names` tells the edge to query the
/// session's settings again, because they can change how SQL is read.
fn effect_of_setting(
    tokens: &Tokens,
    name: &str,
    assignment: Range<usize>,
) -> Result<Option<SessionEffect>, OpaqueReason> {
    let has_operator = matches!(tokens.kind(assignment.start), TokenKind::Symbol(b'=' | b':'));
    match name {
        // Only SET NAMES and SET CHARACTER SET have no `=` or `:=`.
        "names" | "charset" | "character" if !has_operator => Ok(Some(SessionEffect::Names)),
        _ if !has_operator => Err(unsupported(tokens, 2)),
        // Any value that is not plainly true may make the session read-write.
        "transaction_read_only" | "tx_read_only" => {
            let value = tokens.text(assignment.start + 1..assignment.end).to_ascii_lowercase();
            let is_read_only = matches!(value.as_str(), "1" | "on" | "true");
            Ok(if is_read_only { None } else { Some(SessionEffect::ReadWrite) })
        }
        _ if HARMLESS_VARIABLES.contains(&name) => Ok(None),
        // The edge does not offer session tracking, so these have no effect.
        _ if name.starts_with("session_track_") => Ok(None),
        // These variables change how the server reads SQL, or what a statement does.
        _ if CHECKED_VARIABLES.contains(&name) || BEHAVIOR_VARIABLES.contains(&name) => {
            Ok(Some(SessionEffect::Names))
        }
        _ => Err(OpaqueReason::UnknownNode(format!("the variable {name}"))),
    }
}

/// Returns true if the tokens from `start` are only names and commas.
fn has_only_words(tokens: &Tokens, start: usize) -> bool {
    (start..tokens.len()).all(|at| tokens.identifier(at).is_some() || tokens.is_symbol(at, b','))
}

fn note_read_write_option(tokens: &Tokens, facts: &mut StatementFacts) {
    if (0..tokens.len()).any(|at| tokens.has_keywords(at, &["read", "write"])) {
        facts.session.insert(SessionEffect::ReadWrite);
    }
}

/// Fails if `SHOW` has a parenthesis before its filter, or a subquery in its filter.
fn check_show_expressions(tokens: &Tokens, subject_at: usize, filter_start: usize) -> ReadResult {
    // `COUNT(*) WARNINGS`, which has five tokens, is the only form with a parenthesis.
    let is_count = tokens.keyword(subject_at) == "count"
        && tokens.is_symbol(subject_at + 2, b'*')
        && tokens.len() == subject_at + 5;
    if !is_count && (subject_at..filter_start).any(|at| tokens.is_symbol(at, b'(')) {
        return Err(unsupported(tokens, subject_at + 1));
    }

    // Some of these crash MariaDB.
    let starts_query =
        |at: usize| matches!(tokens.keyword(at), "select" | "with" | "table" | "values");
    if (filter_start..tokens.len()).any(starts_query) {
        return Err(OpaqueReason::UnknownNode("a subquery in SHOW".into()));
    }
    Ok(())
}

/// Returns true if `STATUS` at `at` is followed only by a pattern for TLS or for the uptime.
fn has_harmless_status_pattern(tokens: &Tokens, at: usize) -> bool {
    let pattern = tokens.text(at + 1..tokens.len()).to_ascii_lowercase();
    tokens.len() == at + 3 && (pattern.starts_with("like 'ssl_") || pattern == "like 'uptime'")
}

/// Describes the literal in `assignment` if the edge would refuse it as the value of `variable`. The edge checks the result
/// of every other expression after it has run.
fn unsupported_literal(variable: &str, assignment: &str) -> Option<String> {
    let assignment = assignment.to_ascii_lowercase();
    let value = assignment.trim_start_matches([' ', ':', '=']);
    let value = value.strip_prefix("set ").unwrap_or(value).split(" collate ").next()?;
    let value = value.trim_matches([' ', '\'', '"']);

    let is_name = |it: char| it.is_ascii_alphanumeric() || matches!(it, '_' | ',');
    let is_literal = value.starts_with(char::is_alphabetic) && value.chars().all(is_name);
    match variable {
        _ if !is_literal || matches!(value, "default" | "null") => None,
        "sql_mode" => {
            let mut modes = value.split(',').map(str::to_ascii_uppercase);
            let mode = modes.find(|it| !SUPPORTED_SQL_MODES.contains(&it.as_str()))?;
            Some(format!("the SQL mode {mode}"))
        }
        "names" | "charset" | "character" | "character_set_client" | "character_set_results" => {
            let is_supported =
                UTF8_CHARACTER_SETS.contains(&value) || SINGLE_BYTE_CHARACTER_SETS.contains(&value);
            (!is_supported).then(|| format!("the character set {value}"))
        }
        _ => None,
    }
}

/// Returns true if `SHOW CREATE` is supported for this kind of object.
fn can_show_create(kind: &str) -> bool {
    STORED_CODE_KINDS.contains(&kind)
        || matches!(kind, "table" | "view" | "database" | "schema" | "sequence")
}
