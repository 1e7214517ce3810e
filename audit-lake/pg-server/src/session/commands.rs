//! Parses the supported statements. None of them changes anything outside its own session, and a
//! statement that writes cannot be represented.

use datafusion::error::{DataFusionError, Result};
use datafusion::sql::sqlparser::ast::Query;
use datafusion::sql::sqlparser::parser::Parser;
use datafusion::sql::sqlparser::tokenizer::Token;
use serde::{Deserialize, Serialize};
use writ_lake_pg_dialect::error::{pg_error, quote_for_error, unsupported};
use writ_lake_pg_dialect::functions::quote_ident;
use writ_lake_pg_dialect::tokens::syntax_error;
use writ_lake_pg_dialect::values::text::parse_bool;
use writ_lake_pg_dialect::{BoundedDialect, SettingChange, read_only_error, tokens};
use writ_model::sqlstate::SYNTAX_ERROR;

use super::copy_out::CopyOutOptions;
use super::settings;

/// The leading keywords of the supported statements, other than queries.
const COMMAND_KEYWORDS: [&str; 21] = [
    "explain",
    "copy",
    "declare",
    "fetch",
    "move",
    "close",
    "set",
    "reset",
    "show",
    "begin",
    "start transaction",
    "commit",
    "end",
    "rollback",
    "abort",
    "savepoint",
    "release",
    "discard",
    "deallocate",
    "unlisten",
    "prepare",
];

/// The commands that contain a query or are rewritten as one.
const QUERY_COMMAND_KEYWORDS: [&str; 4] = ["explain", "copy", "declare", "show"];

/// The leading keywords of PostgreSQL's other statements, which are refused as writes.
const WRITE_COMMAND_KEYWORDS: [&str; 27] = [
    "alter",
    "analyze",
    "call",
    "checkpoint",
    "cluster",
    "comment",
    "create",
    "delete",
    "do",
    "drop",
    "grant",
    "import",
    "insert",
    "listen",
    "load",
    "lock",
    "merge",
    "notify",
    "reassign",
    "refresh",
    "reindex",
    "revoke",
    "security",
    "truncate",
    "update",
    "vacuum",
    "execute",
];

/// The way in which a query's rows are used.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(super) enum QueryPurpose {
    /// The rows are sent to the client.
    Answer,
    /// The rows are sent to the client, with the command tag `SHOW`.
    Show,
    Explain {
        verbose: bool,
        analyze: bool,
    },
    Copy(CopyOutOptions),
    Declare {
        name: String,
        is_held: bool,
        is_binary: bool,
    },
}

#[derive(Debug, Clone, Serialize, Deserialize)]
pub(super) enum SessionCommand {
    Empty,
    Query(QueryPurpose),
    /// `FETCH` or `MOVE`. A `count` of `None` means `ALL`.
    Fetch {
        cursor: String,
        count: Option<u64>,
        is_move: bool,
    },
    /// `CLOSE`. `None` means `ALL`.
    Close(Option<String>),
    /// Changes to settings, and the command tag to reply with.
    Set(Vec<SettingChange>, String),
    ResetAll,
    Begin(Vec<SettingChange>, String),
    End {
        commits: bool,
        chains: bool,
    },
    Savepoint(String),
    Release(String),
    RollbackTo(String),
    DiscardAll,
    /// `DEALLOCATE`. `None` means `ALL`.
    Deallocate(Option<String>),
}

impl SessionCommand {
    /// Parses one statement. Also returns its query, if it has one.
    pub(super) fn parse(tokens: Vec<Token>) -> Result<(Self, Option<Box<Query>>)> {
        let grammar = BoundedDialect::default();
        let mut words = CommandParser(grammar.parser_with_step_budget(tokens), None);
        let command = words.parse_command()?;
        if words.is_at_end() { Ok((command, words.1)) } else { Err(words.unexpected_token_error()) }
    }

    /// Returns true if the tokens start a command that cannot contain a query.
    pub(super) fn is_command_without_query(tokens: &[Token]) -> bool {
        let Some(Token::Word(first)) = tokens.first() else { return false };
        let is_it = |words: &&str| {
            words.split(' ').next().is_some_and(|word| first.value.eq_ignore_ascii_case(word))
        };
        COMMAND_KEYWORDS
            .iter()
            .find(|words| is_it(words))
            .is_some_and(|words| !QUERY_COMMAND_KEYWORDS.contains(words))
    }

    /// Returns true if the command is allowed in a failed transaction.
    pub(super) fn is_allowed_in_failed_transaction(&self) -> bool {
        matches!(self, Self::Empty | Self::End { .. } | Self::RollbackTo(_))
    }
}

/// A parser for the remaining tokens of a statement, and the query found so far.
pub(super) struct CommandParser<'g>(Parser<'g>, Option<Box<Query>>);

impl CommandParser<'_> {
    fn is_at_end(&self) -> bool {
        self.0.peek_token_ref().token == Token::EOF
    }

    pub(super) fn unexpected_token_error(&self) -> DataFusionError {
        let near = if self.is_at_end() {
            "end of input".to_owned()
        } else {
            format!("or near {}", quote_for_error(&self.0.peek_token_ref().to_string()))
        };
        pg_error(SYNTAX_ERROR, format!("syntax error at {near}"))
    }

    fn is_keyword_at(&self, at: usize, word: &str) -> bool {
        matches!(&self.0.peek_nth_token_ref(at).token, Token::Word(its) if its.quote_style.is_none() && its.value.eq_ignore_ascii_case(word))
    }

    /// Consumes these space-separated keywords if all of them come next. Returns true if it did.
    pub(super) fn eat_keywords(&mut self, words: &str) -> bool {
        let come = words.split(' ').enumerate().all(|(at, word)| self.is_keyword_at(at, word));
        if come {
            for _ in words.split(' ') {
                self.0.advance_token();
            }
        }
        come
    }

    fn eat_one_of<'w>(&mut self, choices: &[&'w str]) -> Option<&'w str> {
        choices.iter().copied().find(|words| self.eat_keywords(words))
    }

    fn expect_keywords(&mut self, words: &str) -> Result<()> {
        if self.eat_keywords(words) { Ok(()) } else { Err(self.unexpected_token_error()) }
    }

    pub(super) fn eat_token(&mut self, token: &Token) -> bool {
        self.0.consume_token(token)
    }

    pub(super) fn parse_name(&mut self) -> Result<String> {
        let Token::Word(word) = self.0.peek_token().token else {
            return Err(self.unexpected_token_error());
        };
        self.0.advance_token();
        Ok(if word.quote_style.is_some() { word.value } else { word.value.to_ascii_lowercase() })
    }

    /// Parses an identifier, a string or a number.
    pub(super) fn parse_value(&mut self) -> Result<String> {
        let sign = if self.eat_token(&Token::Minus) {
            "-"
        } else {
            self.eat_token(&Token::Plus);
            ""
        };
        match self.0.peek_token().token {
            Token::SingleQuotedString(text) | Token::Number(text, _) => {
                self.0.advance_token();
                Ok(format!("{sign}{text}"))
            }
            _ => self.parse_name(),
        }
    }

    /// Parses one or more comma-separated items.
    pub(super) fn parse_list<T>(
        &mut self,
        mut item: impl FnMut(&mut Self) -> Result<T>,
    ) -> Result<Vec<T>> {
        let mut items = vec![item(self)?];
        while self.eat_token(&Token::Comma) {
            items.push(item(self)?);
        }
        Ok(items)
    }

    /// Parses a comma-separated list and its closing parenthesis. The opening one must already be
    /// consumed.
    pub(super) fn parse_list_and_closing_paren<T>(
        &mut self,
        item: impl FnMut(&mut Self) -> Result<T>,
    ) -> Result<Vec<T>> {
        let items = self.parse_list(item)?;
        if self.eat_token(&Token::RParen) { Ok(items) } else { Err(self.unexpected_token_error()) }
    }

    /// Parses the value of an option in parentheses. Returns `None` if it has no value.
    pub(super) fn parse_option_value(&mut self) -> Result<Option<String>> {
        if matches!(self.0.peek_token_ref().token, Token::Comma | Token::RParen) {
            Ok(None)
        } else {
            self.parse_value().map(Some)
        }
    }

    fn parse_query(&mut self) -> Result<Box<Query>> {
        if WRITE_COMMAND_KEYWORDS.iter().any(|word| self.is_keyword_at(0, word)) {
            return Err(read_only_error());
        }
        let begins = ["select", "with", "values"].iter().any(|word| self.is_keyword_at(0, word))
            || self.0.peek_token_ref().token == Token::LParen;
        if begins {
            self.0.parse_query().map_err(syntax_error)
        } else {
            Err(self.unexpected_token_error())
        }
    }

    /// Parses the rest of the statement as a query.
    fn parse_rest_as_query(&mut self, purpose: QueryPurpose) -> Result<SessionCommand> {
        self.1 = Some(self.parse_query()?);
        Ok(SessionCommand::Query(purpose))
    }

    /// Parses one statement, choosing its grammar by the leading keyword. A statement without one
    /// of the [`COMMAND_KEYWORDS`] is parsed as a query.
    fn parse_command(&mut self) -> Result<SessionCommand> {
        let keyword = self.eat_one_of(&COMMAND_KEYWORDS);
        Ok(match keyword {
            // Queries and cursors.
            None => self.parse_rest_as_query(QueryPurpose::Answer)?,
            Some("explain") => self.parse_explain()?,
            Some("copy") => self.parse_copy()?,
            Some("declare") => self.parse_declare()?,
            Some(verb @ ("fetch" | "move")) => self.parse_fetch(verb == "move")?,
            Some("close") => SessionCommand::Close(self.parse_name_or_all()?),

            // Settings and other session state.
            Some("set") => SessionCommand::Set(self.parse_set()?, "SET".into()),
            Some("reset") if self.eat_keywords("all") => SessionCommand::ResetAll,
            Some("reset") => {
                let name = self.parse_setting_name()?;
                let change = SettingChange { name, value: None, is_local: false };
                SessionCommand::Set(vec![change], "RESET".into())
            }
            Some("show") => self.parse_show()?,
            Some("discard") => self.parse_discard()?,
            Some("deallocate") => {
                self.eat_keywords("prepare");
                SessionCommand::Deallocate(self.parse_name_or_all()?)
            }
            // Connection poolers send this before they reuse a connection. It changes nothing.
            Some("unlisten") if self.eat_token(&Token::Mul) || self.parse_name().is_ok() => {
                SessionCommand::Set(Vec::new(), "UNLISTEN".into())
            }
            Some("prepare" | "unlisten") => {
                return Err(unsupported("PREPARE; drivers' own prepared statements work"));
            }

            // Transaction control.
            Some(verb @ ("begin" | "start transaction")) => self.parse_begin(verb)?,
            Some("savepoint") => SessionCommand::Savepoint(self.parse_name()?),
            Some("release") => {
                SessionCommand::Release(self.parse_name_after_optional_keyword("savepoint")?)
            }
            Some(verb) => self.parse_commit_or_rollback(verb)?,
        })
    }

    /// Parses a name, or the keyword `ALL`, which gives `None`.
    fn parse_name_or_all(&mut self) -> Result<Option<String>> {
        if self.eat_keywords("all") { Ok(None) } else { self.parse_name().map(Some) }
    }

    /// Parses the rest of `DISCARD`. Only `DISCARD ALL` has an effect.
    fn parse_discard(&mut self) -> Result<SessionCommand> {
        let tag = match self.eat_one_of(&["all", "plans", "sequences", "temporary", "temp"]) {
            Some("all") => return Ok(SessionCommand::DiscardAll),
            Some("plans") => "DISCARD PLANS",
            Some("sequences") => "DISCARD SEQUENCES",
            Some(_) => "DISCARD TEMP",
            None => return Err(self.unexpected_token_error()),
        };
        Ok(SessionCommand::Set(Vec::new(), tag.into()))
    }

    /// Parses the rest of a statement whose `verb` is `begin` or `start transaction`.
    fn parse_begin(&mut self, verb: &str) -> Result<SessionCommand> {
        self.eat_one_of(&["work", "transaction"]);
        let is_local = true;
        let modes = self.parse_transaction_modes("", is_local)?;
        let tag = if verb == "begin" { "BEGIN" } else { "START TRANSACTION" };
        Ok(SessionCommand::Begin(modes, tag.into()))
    }

    /// Parses the rest of a statement whose `verb` is `commit`, `end`, `rollback` or `abort`.
    fn parse_commit_or_rollback(&mut self, verb: &str) -> Result<SessionCommand> {
        self.eat_one_of(&["work", "transaction"]);
        if verb == "rollback" && self.eat_keywords("to") {
            let savepoint = self.parse_name_after_optional_keyword("savepoint")?;
            return Ok(SessionCommand::RollbackTo(savepoint));
        }

        let commits = ["commit", "end"].contains(&verb);
        let chains = self.eat_one_of(&["and chain", "and no chain"]) == Some("and chain");
        Ok(SessionCommand::End { commits, chains })
    }

    /// Parses a name, optionally preceded by the keyword `word`.
    fn parse_name_after_optional_keyword(&mut self, word: &str) -> Result<String> {
        self.eat_keywords(word);
        self.parse_name()
    }

    fn parse_explain(&mut self) -> Result<SessionCommand> {
        let mut analyze = self.eat_one_of(&["analyze", "analyse"]).is_some();
        let mut verbose = self.eat_keywords("verbose");
        if !self.is_keyword_at(1, "select") && self.eat_token(&Token::LParen) {
            for (name, value) in self.parse_list_and_closing_paren(|words| {
                Ok((words.parse_name()?, words.parse_option_value()?))
            })? {
                let is_on = value.as_deref().and_then(parse_bool).unwrap_or(true);
                match name.as_str() {
                    "analyze" => analyze = is_on,
                    "verbose" => verbose = is_on,
                    "format" if value.as_deref() != Some("text") => {
                        return Err(unsupported("EXPLAIN formats other than text"));
                    }
                    _ => {}
                }
            }
        }
        self.parse_rest_as_query(QueryPurpose::Explain { verbose, analyze })
    }

    /// Parses the rest of `COPY (query) TO STDOUT` or `COPY table TO STDOUT`, with its options.
    fn parse_copy(&mut self) -> Result<SessionCommand> {
        let query = if self.eat_token(&Token::LParen) {
            let query = self.parse_query()?;
            self.0.expect_token(&Token::RParen).map_err(syntax_error)?;
            query
        } else {
            self.parse_copy_table_as_query()?
        };

        // Every other form of `COPY` writes to a table, a file or a program.
        if !self.eat_keywords("to stdout") {
            return Err(read_only_error());
        }

        self.eat_keywords("with");
        self.1 = Some(query);
        let options = CopyOutOptions::parse(self)?;
        Ok(SessionCommand::Query(QueryPurpose::Copy(options)))
    }

    /// Parses `table [(column, ...)]`, and returns the `SELECT` that reads those columns.
    fn parse_copy_table_as_query(&mut self) -> Result<Box<Query>> {
        let mut name_parts = vec![quote_ident(&self.parse_name()?)];
        while self.eat_token(&Token::Period) {
            name_parts.push(quote_ident(&self.parse_name()?));
        }

        let columns = if self.eat_token(&Token::LParen) {
            self.parse_list_and_closing_paren(|parser| Ok(quote_ident(&parser.parse_name()?)))?
                .join(", ")
        } else {
            "*".to_owned()
        };

        let text = format!("SELECT {columns} FROM {}", name_parts.join("."));
        super::limits::check_query_size_and_complexity(&text)?;
        Ok(Box::new(tokens::parse_query(&text)?))
    }

    fn parse_declare(&mut self) -> Result<SessionCommand> {
        let name = self.parse_name()?;
        let mut is_binary = false;
        while let Some(option) =
            self.eat_one_of(&["binary", "asensitive", "insensitive", "no scroll", "scroll"])
        {
            is_binary |= option == "binary";
        }
        self.expect_keywords("cursor")?;
        let is_held = self.eat_one_of(&["with hold", "without hold"]) == Some("with hold");
        self.expect_keywords("for")?;
        self.parse_rest_as_query(QueryPurpose::Declare { name, is_held, is_binary })
    }

    fn parse_fetch(&mut self, is_move: bool) -> Result<SessionCommand> {
        let goes_back = self
            .eat_one_of(&["prior", "first", "last", "absolute", "relative", "backward"])
            .is_some();
        self.eat_one_of(&["next", "forward"]);
        let count = match self.0.peek_token_ref().token {
            Token::Number(..) | Token::Minus | Token::Plus => {
                Some(self.parse_value()?.parse().unwrap_or(0))
            }
            _ => (!self.eat_keywords("all")).then_some(1),
        };
        if goes_back || count == Some(0) {
            return Err(unsupported(
                "cursor movement other than forward; write FETCH 100 or MOVE 100",
            ));
        }
        self.eat_one_of(&["from", "in"]);
        Ok(SessionCommand::Fetch { cursor: self.parse_name()?, count, is_move })
    }

    /// Parses the name of a setting and folds it to lower case.
    fn parse_setting_name(&mut self) -> Result<String> {
        let special_spellings = [
            ("time zone", "timezone"),
            ("transaction isolation level", "transaction_isolation"),
            ("session authorization", "session_authorization"),
            ("names", "client_encoding"),
            ("schema", "search_path"),
        ];
        for (keywords, name) in special_spellings {
            if self.eat_keywords(keywords) {
                return Ok(name.to_owned());
            }
        }

        let mut name = self.parse_name()?;
        while self.eat_token(&Token::Period) {
            let part = self.parse_name()?;
            name = format!("{name}.{part}");
        }
        Ok(name.to_lowercase())
    }

    fn parse_show(&mut self) -> Result<SessionCommand> {
        let text = match self.parse_setting_name()?.as_str() {
            "all" => "SELECT name, setting, short_desc AS description FROM pg_settings ORDER BY lower(name)".to_owned(),
            name => format!("SELECT current_setting('{}') AS {}", name.replace('\'', "''"), quote_ident(settings::canonical_name(name))),
        };
        self.1 = Some(Box::new(tokens::parse_query(&text)?));
        Ok(SessionCommand::Query(QueryPurpose::Show))
    }

    fn parse_set(&mut self) -> Result<Vec<SettingChange>> {
        if self.eat_keywords("session characteristics as transaction") {
            return self.parse_transaction_modes("default_", false);
        }

        let is_local = !self.is_keyword_at(1, "authorization")
            && self.eat_one_of(&["local", "session"]) == Some("local");
        if self.eat_keywords("transaction") {
            return self.parse_transaction_modes("", true);
        }

        let name = self.parse_setting_name()?;
        let _has_separator = self.eat_keywords("to") || self.eat_token(&Token::Eq);
        let value = match self.eat_keywords("default")
            || name == "timezone" && self.eat_keywords("local")
        {
            true => None,
            false if name == "search_path" => {
                Some(self.parse_list(|words| Ok(quote_ident(&words.parse_value()?)))?.join(", "))
            }
            false => Some(self.parse_list(Self::parse_value)?.join(", ")),
        };
        Ok(vec![SettingChange { name, value, is_local }])
    }

    /// Parses transaction modes into changes of settings. `prefix` goes before the name of the
    /// setting, and `is_local` limits the change to the current transaction.
    fn parse_transaction_modes(
        &mut self,
        prefix: &str,
        is_local: bool,
    ) -> Result<Vec<SettingChange>> {
        // Only the isolation level has an effect. Every transaction is read-only, whichever mode it
        // requests.
        let ignored_modes = ["read only", "read write", "deferrable", "not deferrable"];

        let mut changes = Vec::new();
        while !self.is_at_end() {
            if self.eat_keywords("isolation level") {
                let Some(level) = self.eat_one_of(&settings::ISOLATION_LEVELS) else {
                    return Err(self.unexpected_token_error());
                };
                changes.push(SettingChange {
                    name: format!("{prefix}transaction_isolation"),
                    value: Some(level.to_owned()),
                    is_local,
                });
                continue;
            }

            // Commas between modes are optional.
            let is_ignored =
                self.eat_one_of(&ignored_modes).is_some() || self.eat_token(&Token::Comma);
            if !is_ignored {
                return Err(self.unexpected_token_error());
            }
        }

        Ok(changes)
    }
}
