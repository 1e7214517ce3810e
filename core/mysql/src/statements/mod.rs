//! Recognizes each kind of statement by its first words. Any other statement is opaque (C9).

mod calls;
mod change;
pub(crate) mod definition;
mod discards;
mod session;
mod triggers;

use std::collections::BTreeSet;

use writ_model::facts::{SessionEffect, ValueRetention, WriteExtent};
use writ_model::{Denial, OpaqueReason, StatementKind};

pub use self::session::{
    BEHAVIOR_VARIABLES, SINGLE_BYTE_CHARACTER_SETS, SUPPORTED_SQL_MODES, UTF8_CHARACTER_SETS,
};
use crate::analyzer::{IndirectUse, StatementAnalyzer, mark_unknown};
use crate::column_uses::check_server_files;
use crate::syntax::lexer::{ServerVersion, TokenKind, Tokens, syntax_error};

/// The result of reading a statement. An error makes all of it opaque.
type ReadResult = Result<(), OpaqueReason>;

/// Analyzes the tokens of `analyzer`, and fills in its facts and session effects.
///
/// This never fails. If the statement is not understood, `mark_unknown` records the reason and
/// marks it as one that can do anything.
pub(crate) fn analyze_statement(analyzer: &mut StatementAnalyzer<'_>) {
    let tokens = analyzer.tokens;
    if let Err(reason) = analyzer.read_statement() {
        mark_unknown(&mut analyzer.facts, reason);
    }

    // The remaining checks apply to every kind of statement.
    if tokens.limits_examined_rows() {
        mark_unknown(&mut analyzer.facts, OpaqueReason::UnknownNode("LIMIT ROWS EXAMINED".into()));
    }
    check_server_files(tokens, &mut analyzer.facts);
    record_session_state_uses(analyzer);

    let parameter_count = count_tokens(tokens, TokenKind::Symbol(b'?'));
    analyzer.facts.parameters = u32::try_from(parameter_count).unwrap_or(u32::MAX);
    if !analyzer.scan.locks.is_empty() {
        analyzer.facts.session.insert(SessionEffect::RowLocks);
    }

    // A semicolon is valid only in the body of stored code. Anywhere else it starts a second
    // statement, which was not analyzed, so the facts collected so far are discarded.
    let has_semicolon = count_tokens(tokens, TokenKind::Symbol(b';')) > 0;
    let is_stored_code = !analyzer.facts.ddl.code.is_empty();
    if has_semicolon && !is_stored_code {
        analyzer.facts = writ_model::StatementFacts { statements: 2, ..Default::default() };
        mark_unknown(&mut analyzer.facts, syntax_error("a query can have only one statement"));
        analyzer.session.impossibility = Some(Denial {
            reason: "this query can have only one statement".to_owned(),
            next_step: "send the statements one by one, or turn on the driver's option for multiple statements".to_owned(),
        });
    }

    // MySQL reports only the number of affected rows. If that number misses some changes, there is
    // no other way to measure the statement.
    analyzer.facts.rows.is_unmeasurable = analyzer.facts.uncounted_changes;
}

/// Returns true if the statement defines an event whose schedule has a user variable. The server evaluates that at once.
fn has_variable_in_schedule(analyzer: &StatementAnalyzer<'_>) -> bool {
    let tokens = analyzer.tokens;
    if !analyzer.facts.ddl.kinds.contains("event") {
        return false;
    }

    let start = tokens.find_keyword(0..tokens.len(), &["schedule"]);
    let end = tokens.find_keyword(start..tokens.len(), &["do"]);
    (start..end).any(|at| tokens.kind(at) == TokenKind::UserVariable)
}

/// Records whether the statement uses variables or other values of its session.
fn record_session_state_uses(analyzer: &mut StatementAnalyzer<'_>) {
    let has_user_variable = count_tokens(analyzer.tokens, TokenKind::UserVariable) > 0;
    let has_system_variable = count_tokens(analyzer.tokens, TokenKind::SystemVariable) > 0;

    // In GRANT, and in DDL that can have a definer, the host of an account looks like a variable.
    let is_grant = analyzer.facts.kinds.contains(&StatementKind::Grant);
    let may_have_definer = analyzer.facts.ddl.kinds.iter().any(|kind| kind != "table");
    analyzer.session.uses_variables =
        (has_user_variable && !may_have_definer && !is_grant) || has_variable_in_schedule(analyzer);

    // The body of stored code reads nothing until it runs.
    let calls_session_function = analyzer.facts.functions.iter().any(|function| {
        let name = function.rsplit('.').next().unwrap_or_default();
        matches!(name, "last_insert_id" | "found_rows" | "row_count" | "lastval")
    });
    let is_stored_code = !analyzer.facts.ddl.code.is_empty();
    analyzer.session.reads_session_values =
        !is_stored_code && (has_system_variable || calls_session_function);

    // A variable, a setting or the argument of these functions can keep the values that the statement reads.
    let calls_storing_function = analyzer
        .facts
        .functions
        .iter()
        .any(|function| function.ends_with(".last_insert_id") || function.ends_with(".setval"));
    let is_set = analyzer.facts.kinds.contains(&StatementKind::Set);
    let can_keep_values =
        has_user_variable || is_set || (calls_storing_function && !is_stored_code);
    if can_keep_values && !analyzer.facts.reads.is_empty() {
        analyzer.facts.rows.retention = ValueRetention::Kept;
    }
}

fn count_tokens(tokens: &Tokens, kind: TokenKind) -> usize {
    (0..tokens.len()).filter(|at| tokens.kind(*at) == kind).count()
}

impl StatementAnalyzer<'_> {
    /// Records the facts of the statement, by passing it to the reader for its first word. An error
    /// gives the reason why the statement is not understood.
    fn read_statement(&mut self) -> ReadResult {
        let tokens = self.tokens;
        if tokens.len() == 0 {
            self.add_kind(StatementKind::Empty);
            return Ok(());
        }

        // The edge proxy itself answers a few queries of the form `SELECT * FROM writ.NAME()`.
        // `read_edge_call` records such a call, and nothing else needs to be analyzed then.
        let verb = tokens.keyword(0);
        let is_edge_call = verb == "select" && self.read_edge_call();
        if is_edge_call {
            return Ok(());
        }

        // ANALYZE is maintenance if TABLE follows it, and otherwise a form of EXPLAIN.
        let object_at = tokens.skip_keywords(1, &["local", "no_write_to_binlog"]);
        let is_table_maintenance = matches!(tokens.keyword(object_at), "table" | "tables");

        match verb {
            _ if starts_query_or_change(tokens, 0) => self.read_query_or_change(0),
            "do" => self.read_expressions(StatementKind::Select, 1),
            "analyze" | "optimize" | "check" | "repair" if is_table_maintenance => {
                self.read_maintenance()?
            }
            "explain" | "describe" | "desc" | "analyze" => self.read_explain()?,
            "begin" | "start" | "commit" | "rollback" | "savepoint" | "release" => {
                self.read_transaction()?
            }
            "lock" | "unlock" => self.read_table_locks()?,
            "use" => self.read_use()?,
            "set" => self.read_set()?,
            "show" => self.read_show()?,
            "kill" => self.read_kill()?,
            "create" | "alter" | "drop" | "truncate" | "rename" => self.read_definition()?,
            "grant" | "revoke" => self.read_grant(),

            "call" => self.read_call()?,

            // These run SQL that the edge cannot see.
            "prepare" | "execute" | "deallocate" => {
                return Err(OpaqueReason::DynamicSql(verb.to_uppercase()));
            }

            // These administer the server.
            "flush" | "reset" | "purge" | "install" | "uninstall" | "shutdown" | "restart"
            | "change" | "stop" | "clone" | "binlog" => {
                self.add_kind(StatementKind::Server);
                return Err(unsupported(tokens, 1));
            }

            // These are valid statements that the analysis does not support.
            "load" => return Err(OpaqueReason::UnknownNode("LOAD DATA".into())),
            "handler" | "xa" | "checksum" | "help" | "signal" | "get" | "import" | "cache"
            | "backup" => return Err(unsupported(tokens, 1)),

            _ => return Err(syntax_error("the statement does not start with a supported keyword")),
        }

        Ok(())
    }

    /// Reads `GRANT` or `REVOKE`. A form that does more than change privileges on an object also changes accounts.
    fn read_grant(&mut self) {
        let tokens = self.tokens;
        let has = |word: &str| (1..tokens.len()).any(|at| tokens.keyword(at) == word);
        let start = (1..tokens.len())
            .find(|at| matches!(tokens.keyword(*at), "to" | "from"))
            .unwrap_or(tokens.len());
        let ends_with_option =
            tokens.has_keywords(tokens.len().saturating_sub(3), &["with", "grant", "option"]);
        let accounts =
            tokens.split_at_commas(start + 1..tokens.len() - if ends_with_option { 3 } else { 0 });
        // An account is a name, perhaps with `@` and a host. Anything further sets a password or another property.
        let is_account = |it: &std::ops::Range<usize>| {
            it.len() == 1 || (it.len() == 2 && tokens.kind(it.start + 1) == TokenKind::UserVariable)
        };
        self.add_kind(StatementKind::Grant);
        if !has("on") || has("proxy") || start == tokens.len() || !accounts.iter().all(is_account) {
            self.add_kind(StatementKind::Role);
        }
    }

    fn read_expressions(&mut self, kind: StatementKind, start: usize) {
        self.add_kind(kind);
        self.read_query(start, &mut BTreeSet::new());
        if self.scan.change.is_some() {
            mark_unknown(&mut self.facts, syntax_error("an expression was expected"));
        }
    }

    fn read_query_or_change(&mut self, start: usize) {
        self.read_query(start, &mut BTreeSet::new());
        match self.scan.change.clone() {
            Some(change) => self.read_change(&change),
            None => self.add_kind(StatementKind::Select),
        }
        // MySQL has no COPY. Its dump tools read each table with this option, which has no other effect.
        if self.tokens.has_keywords(0, &["select", "sql_no_cache"]) && !self.tables.is_empty() {
            self.add_kind(StatementKind::CopyOut);
        }
    }

    /// Reads `EXPLAIN`, `DESCRIBE`, or `ANALYZE` before a statement.
    fn read_explain(&mut self) -> ReadResult {
        let tokens = self.tokens;
        let ExplainOptions { executes, statement_start } = ExplainOptions::read(tokens);

        // Without a statement, only `DESCRIBE table [column]` is supported. It shows a definition.
        if !starts_query_or_change(tokens, statement_start) {
            self.add_kind(StatementKind::Select);
            let has_options = statement_start > 1 || executes;

            // `EXPLAIN FOR CONNECTION` is not of that form.
            let table = tokens.object_name(1);
            let is_description = tokens.keyword(1) != "for"
                && table.is_some_and(|it| tokens.len() <= it.tokens.end + 1);
            if has_options || !is_description {
                return Err(unsupported(tokens, 1));
            }
            self.session.is_description = true;
            return Ok(());
        }

        self.add_kind(StatementKind::Explain);
        self.read_query_or_change(statement_start);
        self.adjust_facts_for_explain(executes);
        Ok(())
    }

    /// Corrects the facts of a statement for being under `EXPLAIN`, which runs it only if
    /// `executes` is true.
    fn adjust_facts_for_explain(&mut self, executes: bool) {
        let is_change = self.scan.change.is_some();
        if executes {
            // The result is a plan, so the server does not report the changed rows.
            self.facts.uncounted_changes |= is_change;
        } else {
            // A statement that is only planned changes no rows.
            self.facts.extent = WriteExtent::Bounded;
            self.facts.cascade_rows = 0;
            self.facts.uncounted_changes = false;
        }

        // For a row that is found by its key, a plan and its warnings print the row's values.
        let only_plans_a_query = !executes && !is_change;
        for used in &self.tables {
            let indirect = if only_plans_a_query {
                IndirectUse::Plan(used.table)
            } else {
                IndirectUse::Whole(crate::analyzer::PLAN_SHOWS_VALUES, used.table)
            };
            self.indirect.push(indirect);
        }
    }
}

/// The options between `EXPLAIN` and the statement that it explains.
struct ExplainOptions {
    /// True for `ANALYZE`, with which the server runs the statement.
    executes: bool,
    /// The position after the options.
    statement_start: usize,
}

impl ExplainOptions {
    fn read(tokens: &Tokens) -> Self {
        let options_end = tokens.skip_keywords(1, &["analyze", "extended", "partitions"]);
        let executes = (0..options_end).any(|at| tokens.keyword(at) == "analyze");
        let has_format =
            tokens.keyword(options_end) == "format" && tokens.is_symbol(options_end + 1, b'=');
        // `FORMAT = name` has three tokens.
        let statement_start = if has_format { options_end + 3 } else { options_end };
        Self { executes, statement_start }
    }
}

/// Returns the reason for a statement that is not supported. It quotes no literal and no quoted name.
fn unsupported(tokens: &Tokens, word_count: usize) -> OpaqueReason {
    let words = (0..word_count).map(|at| tokens.keyword(at)).take_while(|it| !it.is_empty());
    match words.collect::<Vec<_>>().join(" ").to_uppercase() {
        words if words.is_empty() => syntax_error("a statement must start with a keyword"),
        words => OpaqueReason::UnknownNode(format!("this form of {words}")),
    }
}

/// Splits the time limit that MariaDB's drivers put before a query or a change from that statement.
pub(crate) fn split_time_limit(version: ServerVersion, tokens: &Tokens) -> Option<(&[u8], &[u8])> {
    const STATEMENT_START: usize = 6;
    let has_time_limit = version.is_mariadb
        && tokens.has_keywords(0, &["set", "statement", "max_statement_time"])
        && tokens.is_symbol(3, b'=')
        && tokens.kind(4) == TokenKind::Number
        && tokens.keyword(5) == "for"
        && starts_query_or_change(tokens, STATEMENT_START);
    if !has_time_limit {
        return None;
    }
    tokens.sql.split_at_checked(tokens.span(STATEMENT_START..tokens.len()).start)
}

fn starts_query_or_change(tokens: &Tokens, at: usize) -> bool {
    let words = ["select", "with", "table", "values", "insert", "replace", "update", "delete"];
    words.contains(&tokens.keyword(at)) || tokens.is_symbol(at, b'(')
}
