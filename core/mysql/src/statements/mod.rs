//! Recognizes each kind of statement by its first words. Any other statement is opaque (C9).

mod change;
mod definition;
mod discards;
mod session;
mod triggers;

use std::collections::BTreeSet;

use writ_model::facts::{SessionEffect, ValueRetention, WriteExtent};
use writ_model::{OpaqueReason, StatementKind};

pub use self::session::{BEHAVIOR_VARIABLES, SUPPORTED_SQL_MODES, UTF8_CHARACTER_SETS};
use crate::analyzer::{IndirectUse, StatementAnalyzer, mark_unknown};
use crate::syntax::lexer::{TokenKind, syntax_error};

/// The result of reading a statement. An error makes all of it opaque.
type ReadResult = Result<(), OpaqueReason>;

pub(crate) fn analyze_statement(analyzer: &mut StatementAnalyzer<'_>) {
    let tokens = analyzer.tokens;
    if let Err(reason) = analyzer.read_statement() {
        mark_unknown(&mut analyzer.facts, reason);
    }
    if tokens.limits_examined_rows() {
        mark_unknown(&mut analyzer.facts, OpaqueReason::UnknownNode("LIMIT ROWS EXAMINED".into()));
    }
    analyzer.check_server_files();

    let count = |kind| (0..tokens.len()).filter(|at| tokens.kind(*at) == kind).count();
    let parameter_count = count(TokenKind::Symbol(b'?'));
    let has_user_variable = count(TokenKind::UserVariable) > 0;
    let has_system_variable = count(TokenKind::SystemVariable) > 0;
    let has_semicolon = count(TokenKind::Symbol(b';')) > 0;
    analyzer.facts.parameters = u32::try_from(parameter_count).unwrap_or(u32::MAX);

    // The host of an account looks like a variable.
    let is_grant = analyzer.facts.kinds.contains(&StatementKind::Grant);
    let is_ddl = !analyzer.facts.ddl.kinds.is_empty();
    analyzer.session.uses_variables = has_user_variable && !is_ddl && !is_grant;

    let calls_session_function = analyzer.facts.functions.iter().any(|function| {
        let name = function.rsplit('.').next().unwrap_or_default();
        matches!(name, "last_insert_id" | "found_rows" | "row_count" | "lastval")
    });
    let is_stored_code = !analyzer.facts.ddl.code.is_empty();
    analyzer.session.reads_session_values =
        !is_stored_code && (has_system_variable || calls_session_function);

    if has_user_variable && !analyzer.facts.reads.is_empty() {
        analyzer.facts.rows.retention = ValueRetention::Kept;
    }
    if !analyzer.scan.locks.is_empty() {
        analyzer.facts.session.insert(SessionEffect::RowLocks);
    }

    // Only the body of stored code has semicolons. The server refuses a second statement too.
    if has_semicolon && !is_stored_code {
        analyzer.facts = writ_model::StatementFacts { statements: 2, ..Default::default() };
        mark_unknown(&mut analyzer.facts, syntax_error("a query can have only one statement"));
    }

    // The affected rows are the only measurement that this engine has.
    analyzer.facts.rows.is_unmeasurable = analyzer.facts.uncounted_changes;
}

impl StatementAnalyzer<'_> {
    /// Returns the reason for a statement that is not supported. It quotes no literal and no quoted name.
    fn unsupported(&self, word_count: usize) -> OpaqueReason {
        let words =
            (0..word_count).map(|at| self.tokens.keyword(at)).take_while(|it| !it.is_empty());
        match words.collect::<Vec<_>>().join(" ").to_uppercase() {
            words if words.is_empty() => syntax_error("a statement must start with a keyword"),
            words => OpaqueReason::UnknownNode(format!("this form of {words}")),
        }
    }

    fn starts_query_or_change(&self, at: usize) -> bool {
        let words = ["select", "with", "table", "values", "insert", "replace", "update", "delete"];
        words.contains(&self.tokens.keyword(at)) || self.tokens.is_symbol(at, b'(')
    }

    fn read_statement(&mut self) -> ReadResult {
        let tokens = self.tokens;
        let is_table_maintenance = matches!(
            tokens.keyword(tokens.skip_keywords(1, &["local", "no_write_to_binlog"])),
            "table" | "tables"
        );

        match tokens.keyword(0) {
            _ if tokens.len() == 0 => self.add_kind(StatementKind::Empty),
            "select" if self.read_edge_call() => {}
            _ if self.starts_query_or_change(0) => self.read_query_or_change(0),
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
            "call" => {
                self.add_kind(StatementKind::Call);
                return Err(OpaqueReason::DynamicSql("CALL".into()));
            }
            word @ ("prepare" | "execute" | "deallocate") => {
                return Err(OpaqueReason::DynamicSql(word.to_uppercase()));
            }
            "flush" | "reset" | "purge" | "install" | "uninstall" | "shutdown" | "restart"
            | "change" | "stop" | "clone" | "binlog" => {
                self.add_kind(StatementKind::Server);
                return Err(self.unsupported(1));
            }
            "load" => return Err(OpaqueReason::UnknownNode("LOAD DATA".into())),
            "handler" | "xa" | "checksum" | "help" | "signal" | "get" | "import" | "cache"
            | "backup" => return Err(self.unsupported(1)),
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

    fn read_explain(&mut self) -> ReadResult {
        let tokens = self.tokens;
        let mut at = tokens.skip_keywords(1, &["analyze", "extended", "partitions"]);
        let executes = (0..at).any(|at| tokens.keyword(at) == "analyze");
        if tokens.keyword(at) == "format" && tokens.is_symbol(at + 1, b'=') {
            at += 3;
        }

        if !self.starts_query_or_change(at) {
            // `DESCRIBE table [column]` shows a definition.
            let is_definition = at == 1
                && !executes
                && tokens.keyword(1) != "for"
                && tokens.object_name(1).is_some_and(|name| tokens.len() <= name.tokens.end + 1);
            self.add_kind(StatementKind::Select);
            return if is_definition { Ok(()) } else { Err(self.unsupported(1)) };
        }

        self.add_kind(StatementKind::Explain);
        self.read_query_or_change(at);
        if executes {
            self.facts.uncounted_changes |= self.scan.change.is_some();
        } else {
            self.facts.extent = WriteExtent::Bounded;
            self.facts.cascade_rows = 0;
            self.facts.uncounted_changes = false;
        }

        // For a row that is found by its key, a plan and its warnings print the row's values.
        let only_plans_a_query = !executes && self.scan.change.is_none();
        for used in &self.tables {
            let indirect = if only_plans_a_query {
                IndirectUse::Plan(used.table)
            } else {
                IndirectUse::Whole(crate::analyzer::PLAN_SHOWS_VALUES, used.table)
            };
            self.indirect.push(indirect);
        }
        Ok(())
    }
}
