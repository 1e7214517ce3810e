//! Finds the tables of a query or a change, and the clause of each token.
//!
//! One pass keeps a frame for each open parenthesis. A table follows `FROM`, `JOIN`, a comma in a table list, `TABLE`,
//! or the verb of a change. `column_uses` checks the result independently.

use std::ops::Range;

use writ_model::OpaqueReason;

use super::lexer::{ServerVersion, TokenKind, Tokens, syntax_error};
use super::phrases::{check_unread_word, read_delete_targets};
use super::scan::{
    CHANGE_QUERY, ChangeParts, ChangeVerb, Clause, CteScope, QueryOutput, QueryScan, RowLock,
    TableReference, TokenPlace,
};
use super::tokens::before;
use super::words::{is_never_a_name, starts_select_list};

/// The reserved words that can follow a table. Any other word there is its alias.
const WORDS_AFTER_TABLE: [&str; 28] = [
    "where",
    "group",
    "having",
    "order",
    "limit",
    "union",
    "except",
    "intersect",
    "join",
    "inner",
    "cross",
    "left",
    "right",
    "natural",
    "straight_join",
    "on",
    "using",
    "use",
    "ignore",
    "force",
    "set",
    "for",
    "lock",
    "into",
    "window",
    "partition",
    "fetch",
    "procedure",
];

#[derive(Debug, Clone, Copy)]
struct Frame {
    place: TokenPlace,
    /// True if `FROM` starts a table list here, and is not part of a call such as `EXTRACT`.
    is_query: bool,
    expects_table: bool,
    /// True if the parenthesis stands in the place of a table, so that an alias can follow it.
    is_table: bool,
    /// True after `WITH RECURSIVE`.
    is_recursive: bool,
    /// The position of the closing parenthesis, or the end of the statement.
    end: usize,
}

/// Reads the tokens from `start` to the end.
pub(crate) fn find_tables(
    tokens: &Tokens,
    start: usize,
    version: ServerVersion,
) -> Result<QueryScan, OpaqueReason> {
    let place =
        TokenPlace { clause: Clause::Start, output: QueryOutput::Statement, query: CHANGE_QUERY };
    let mut finder = TableFinder {
        tokens,
        version,
        scan: QueryScan { start, ..QueryScan::default() },
        frame: Frame {
            place,
            is_query: false,
            expects_table: false,
            is_table: false,
            is_recursive: false,
            end: tokens.len(),
        },
        outer: Vec::new(),
        last_query: CHANGE_QUERY,
    };

    while finder.position() < tokens.len() {
        finder.read_next()?;
    }

    if !finder.outer.is_empty() {
        return Err(syntax_error("a parenthesis was not closed"));
    }
    Ok(finder.scan)
}

struct TableFinder<'t> {
    tokens: &'t Tokens,
    version: ServerVersion,
    scan: QueryScan,
    frame: Frame,
    outer: Vec<Frame>,
    last_query: u32,
}

impl TableFinder<'_> {
    fn position(&self) -> usize {
        self.scan.start + self.scan.places.len()
    }

    /// Advances to `end`, and assigns the tokens before it to `clause`.
    fn advance_to(&mut self, end: usize, clause: Clause) {
        let place = TokenPlace { clause, ..self.frame.place };
        self.scan
            .places
            .resize(end.min(self.tokens.len()).max(self.position()) - self.scan.start, place);
    }

    fn advance(&mut self) {
        self.advance_to(self.position() + 1, self.frame.place.clause);
    }

    /// Starts a clause with the keywords before `end`.
    fn enter(&mut self, clause: Clause, end: usize) {
        self.advance_to(end, Clause::TableName);
        self.frame.place.clause = clause;
        self.frame.expects_table = clause == Clause::TableList;
    }

    /// Advances past a list of names in parentheses, which must not hide a query.
    fn skip_name_list(&mut self, clause: Clause) -> Result<(), OpaqueReason> {
        let at = self.position();
        let tokens = self.tokens;
        let end = tokens.skip_group(at);
        let is_listed = |at: usize| {
            let is_name = tokens.identifier(at).is_some() && tokens.identifier(at + 1).is_none();
            is_name || matches!(tokens.kind(at), TokenKind::Symbol(b',' | b'.'))
        };
        if !tokens.is_symbol(at, b'(') || !(at + 1..end - 1).all(is_listed) {
            return Err(syntax_error("a list of names was expected"));
        }
        self.advance_to(end, clause);
        Ok(())
    }

    fn read_next(&mut self) -> Result<(), OpaqueReason> {
        let at = self.position();
        let tokens = self.tokens;
        let clause = self.frame.place.clause;

        match (tokens.kind(at), tokens.keyword(at)) {
            (TokenKind::Symbol(b'('), _) => self.open_frame(),
            (TokenKind::Symbol(b')'), _) => self.close_frame()?,
            (TokenKind::Symbol(b','), _) => match clause {
                Clause::TableList => self.enter(clause, at + 1),
                Clause::With => self.read_cte_name(at + 1)?,
                Clause::Assignments => self.read_assignment_target(at + 1),
                _ => self.advance(),
            },
            (_, "select") => {
                self.start_query();
                self.enter(Clause::SelectList, at + 1);
            }
            (_, "table") => {
                self.start_query();
                self.enter(Clause::Other, at + 1);
                self.read_table(at, false)?;
                self.check_table_statement()?;
            }
            (_, "with")
                if !matches!(tokens.keyword(at + 1), "rollup" | "cube" | "ties" | "query")
                    || tokens.keyword(at + 2) == "as"
                    || tokens.is_symbol(at + 2, b'(') =>
            {
                self.frame.is_recursive = tokens.keyword(at + 1) == "recursive";
                self.read_cte_name(tokens.skip_phrase(at + 1, &["recursive"]))?;
            }
            (_, "values")
                if self.frame.expects_table || matches!(clause, Clause::Start | Clause::With) =>
            {
                self.enter(Clause::Other, at + 1);
            }
            _ if self.frame.expects_table => self.read_table_factor()?,
            (_, "insert" | "replace" | "update" | "delete")
                if self.outer.is_empty()
                    && self.scan.change.is_none()
                    && (at == self.scan.start || clause == Clause::With) =>
            {
                self.read_change()?;
            }
            (TokenKind::Word, _) => self.read_clause_keyword()?,
            _ => self.advance(),
        }

        Ok(())
    }

    /// Accepts only the server's grammar for `TABLE name`. The rewrite makes it a `SELECT`, after which more would be valid.
    fn check_table_statement(&self) -> Result<(), OpaqueReason> {
        const NEXT_WORDS: [&str; 8] =
            ["order", "limit", "union", "except", "intersect", "into", "for", "lock"];
        let at = self.position();
        let is_plain = self.scan.tables.last().is_some_and(|it| it.name.tokens.end == at);
        let is_complete = matches!(self.tokens.kind(at), TokenKind::End | TokenKind::Symbol(b')'))
            || NEXT_WORDS.contains(&self.tokens.keyword(at))
            || self.tokens.has_keywords(at, &["on", "duplicate", "key", "update"]);

        // `FOR SYSTEM_TIME` would go on with a table list.
        let is_period = self.tokens.keyword(at) == "for"
            && !matches!(self.tokens.keyword(at + 1), "update" | "share");
        if is_plain && is_complete && !is_period {
            return Ok(());
        }
        Err(syntax_error("unexpected text after TABLE and its name"))
    }

    fn start_query(&mut self) {
        self.last_query += 1;
        self.frame.is_query = true;
        self.frame.place.query = self.last_query;
    }

    fn read_clause_keyword(&mut self) -> Result<(), OpaqueReason> {
        let at = self.position();
        let tokens = self.tokens;
        let clause = self.frame.place.clause;
        let is_in_change = self.outer.is_empty() && self.scan.change.is_some();

        match tokens.keyword(at) {
            "from" if self.frame.is_query => self.enter(Clause::TableList, at + 1),
            "join" => self.enter(Clause::TableList, at + 1),
            "straight_join" if clause == Clause::TableList => self.enter(clause, at + 1),
            "union" | "except" | "intersect" => self.enter(Clause::Start, at + 1),
            "order" if self.frame.is_query => self.enter(Clause::OrderBy, at + 2),
            "group" if self.frame.is_query && tokens.keyword(at + 1) == "by" => {
                self.enter(Clause::GroupBy, at + 2)
            }
            "where" | "group" | "having" | "limit" | "into" => self.enter(Clause::Other, at + 1),
            "window" if tokens.identifier(at + 1).is_some() && tokens.keyword(at + 2) == "as" => {
                self.enter(Clause::Other, at + 2)
            }
            "returning" if is_in_change && self.version.is_mariadb => {
                self.frame.place.query = CHANGE_QUERY;
                self.end_cte_scopes();
                self.enter(Clause::Other, at + 1);
            }
            "set"
                if is_in_change && !matches!(tokens.keyword(before(at)), "character" | "char") =>
            {
                self.read_assignment_target(at + 1);
            }
            "on" if tokens.has_keywords(at + 1, &["duplicate", "key", "update"]) => {
                if let Some(change) = &mut self.scan.change {
                    change.is_upsert = true;
                }
                self.end_cte_scopes();
                self.read_assignment_target(at + 4);
            }
            "next" | "previous" if tokens.has_keywords(at + 1, &["value", "for"]) => {
                self.read_sequence_name(at + 3)?
            }
            "for" if matches!(tokens.keyword(at + 1), "update" | "share") => {
                self.read_row_lock(at + 2)?
            }
            "lock" if tokens.has_keywords(at + 1, &["in", "share", "mode"]) => {
                self.read_row_lock(at + 4)?
            }
            "for"
                if clause == Clause::TableList
                    && (tokens.keyword(at + 1) == "system_time"
                        || tokens.has_keywords(at + 1, &["portion", "of"])) =>
            {
                self.scan.has_period_clause = true;
                // The FROM of a period starts no table list.
                let period = if tokens.keyword(at + 1) == "portion" { at + 4 } else { at + 2 };
                self.advance_to(tokens.skip_phrase(period, &["from"]), Clause::TableName);
            }
            _ => {
                check_unread_word(tokens, at)?;
                self.advance();
            }
        }

        Ok(())
    }

    fn open_frame(&mut self) {
        let at = self.position();
        let tokens = self.tokens;
        let outer = self.frame;

        let previous = before(at);
        let next = tokens.skip_group(at);
        let starts_item =
            tokens.is_symbol(previous, b',') || starts_select_list(tokens.keyword(previous));
        let ends_item = matches!(tokens.kind(next), TokenKind::Symbol(b',') | TokenKind::End)
            || matches!(tokens.keyword(next), "as" | "from");
        let is_whole_item = starts_item && ends_item;

        let (clause, mut output) = match outer.place.clause {
            Clause::TableList if outer.expects_table => {
                (Clause::TableList, QueryOutput::OuterQuery)
            }
            Clause::Start => (Clause::Start, outer.place.output),
            Clause::With if tokens.keyword(previous) == "as" => {
                (Clause::Start, QueryOutput::OuterQuery)
            }
            Clause::With => (Clause::Start, outer.place.output),
            _ if tokens.keyword(previous) == "exists" => (Clause::Other, QueryOutput::Existence),
            Clause::SelectList if is_whole_item => {
                (Clause::Other, outer.place.output.of_select_item())
            }
            _ => (Clause::Other, QueryOutput::Operand),
        };

        // The rows of a derived table inside an operand are operands too.
        let is_inside_operand = outer.is_query && outer.place.output == QueryOutput::Operand;
        if is_inside_operand && output != QueryOutput::Existence {
            output = QueryOutput::Operand;
        }

        self.advance();
        self.outer.push(Frame { expects_table: false, ..outer });
        let place = TokenPlace { clause, output, ..outer.place };
        let is_table = clause == Clause::TableList;
        self.frame = Frame {
            place,
            is_query: false,
            expects_table: is_table,
            is_table,
            is_recursive: false,
            end: next - 1,
        };
    }

    fn close_frame(&mut self) -> Result<(), OpaqueReason> {
        let at = self.position();
        let tokens = self.tokens;
        let inner = self.frame;
        self.frame =
            self.outer.pop().ok_or_else(|| syntax_error("a parenthesis was not opened"))?;
        self.advance();

        match self.frame.place.clause {
            // A clause after a query in parentheses belongs to that query.
            Clause::Start => {
                self.frame.place.query = inner.place.query;
                self.frame.is_query = inner.is_query;
            }
            Clause::TableList if inner.is_table && inner.is_query => {
                let alias = tokens.skip_phrase(at + 1, &["as"]);
                if self.is_alias(alias) && tokens.is_symbol(alias + 1, b'(') {
                    self.check_name(alias)?;
                    self.scan.renames_columns = true;
                    self.advance_to(alias + 1, Clause::TableName);
                    self.skip_name_list(Clause::TableName)?;
                }
            }
            _ => {}
        }

        Ok(())
    }

    fn is_alias(&self, at: usize) -> bool {
        let word = self.tokens.keyword(at);
        let is_clause = self.version.is_mariadb && matches!(word, "returning" | "offset");
        self.tokens.identifier(at).is_some() && !WORDS_AFTER_TABLE.contains(&word) && !is_clause
    }

    /// A reserved word in the place of a name shows that the server reads the statement in another way.
    fn check_name(&self, at: usize) -> Result<(), OpaqueReason> {
        match self.tokens.keyword(at) {
            word if is_never_a_name(word) => Err(syntax_error(&format!(
                "a name was expected, but {} is a reserved word",
                word.to_uppercase()
            ))),
            _ => Ok(()),
        }
    }

    fn read_cte_name(&mut self, at: usize) -> Result<(), OpaqueReason> {
        let name =
            self.tokens.exact_identifier(at).ok_or_else(|| syntax_error("WITH needs a name"))?;
        self.check_name(at)?;
        self.enter(Clause::With, at + 1);
        if self.tokens.is_symbol(at + 1, b'(') {
            self.scan.renames_columns = true;
            self.skip_name_list(Clause::TableName)?;
        }
        if self.tokens.keyword(self.position()) != "as" {
            return Err(syntax_error("the name of a CTE needs AS"));
        }

        // Only a recursive CTE is known inside its own definition.
        let definition = self.position() + 1..self.tokens.skip_group(self.position() + 1);
        let start = if self.frame.is_recursive { definition.start } else { definition.end };
        let query_end = self.frame.end;
        self.scan.ctes.push(CteScope { name, tokens: start..query_end, definition, query_end });
        Ok(())
    }

    /// Ends the scope of the CTEs so far. A change's last clause does not belong to the query that defined them.
    fn end_cte_scopes(&mut self) {
        let position = self.position();
        for cte in &mut self.scan.ctes {
            cte.tokens.end = cte.tokens.end.min(position);
        }
    }

    fn read_table_factor(&mut self) -> Result<(), OpaqueReason> {
        let at = self.position();
        let tokens = self.tokens;
        match (tokens.keyword(at), tokens.is_symbol(at + 1, b'(')) {
            ("lateral", true) => self.advance(),
            ("json_table", true) | ("dual", false) => {
                self.frame.expects_table = false;
                self.advance();
            }
            _ => self.read_table(at, true)?,
        }
        Ok(())
    }

    /// Reads the table at the current position. Its reference starts at `start`.
    fn read_table(&mut self, start: usize, has_alias: bool) -> Result<(), OpaqueReason> {
        let at = self.position();
        let tokens = self.tokens;
        let name =
            tokens.object_name(at).ok_or_else(|| syntax_error("a table's name was expected"))?;
        self.check_name(at)?;
        self.frame.expects_table = false;
        self.advance_to(name.tokens.end, Clause::TableName);
        let partition = self.read_partitions()?;

        let mut alias = name.name.clone();
        let alias_at = tokens.skip_phrase(self.position(), &["as"]);
        if has_alias && (alias_at > self.position() || self.is_alias(alias_at)) {
            alias = tokens
                .exact_identifier(alias_at)
                .ok_or_else(|| syntax_error("an alias was expected"))?;
            self.check_name(alias_at)?;
            self.advance_to(alias_at + 1, Clause::TableName);
        }

        let hints_start = self.position();
        while matches!(tokens.keyword(self.position()), "use" | "ignore" | "force") {
            let words = ["index", "key", "for", "join", "order", "group", "by"];
            self.advance_to(tokens.skip_keywords(self.position() + 1, &words), Clause::TableName);
            self.skip_name_list(Clause::TableName)?;
        }

        let end = self.position();
        let is_complete = matches!(
            tokens.kind(end),
            TokenKind::End | TokenKind::Symbol(b',' | b')') | TokenKind::Word
        );
        if has_alias && (!is_complete || self.is_alias(end)) {
            return Err(syntax_error("unexpected text after the name of a table"));
        }

        let query = self.frame.place.query;
        let is_table_statement = start < at;
        self.scan.tables.push(TableReference {
            name,
            alias,
            tokens: start..end,
            partition,
            hints_start,
            query,
            is_table_statement,
        });
        Ok(())
    }

    fn read_partitions(&mut self) -> Result<Range<usize>, OpaqueReason> {
        let at = self.position();
        if self.tokens.keyword(at) == "partition" {
            self.advance_to(at + 1, Clause::TableName);
            self.skip_name_list(Clause::TableName)?;
        }
        Ok(at..self.position())
    }

    /// Advances past the name in `NEXT VALUE FOR name`. Another clause could start with the same words.
    fn read_sequence_name(&mut self, at: usize) -> Result<(), OpaqueReason> {
        let is_clause = matches!(self.tokens.keyword(at), "share" | "system_time" | "portion");
        let name = if is_clause { None } else { self.tokens.object_name(at) };
        let name = name.ok_or_else(|| syntax_error("VALUE FOR needs the name of a sequence"))?;

        self.check_name(at)?;
        self.advance_to(name.tokens.end, self.frame.place.clause);
        Ok(())
    }

    fn read_row_lock(&mut self, mut end: usize) -> Result<(), OpaqueReason> {
        let at = self.position();
        let tokens = self.tokens;
        let lock_words = tokens.text(at..end);

        let mut aliases = Vec::new();
        let mut has_more = tokens.keyword(end) == "of";
        while has_more && let Some(name) = tokens.object_name(end + 1) {
            self.check_name(end + 1)?;
            aliases.push(name.name.to_ascii_lowercase());
            end = name.tokens.end;
            has_more = tokens.is_symbol(end, b',');
        }

        let options_end = match tokens.keyword(end) {
            "nowait" => end + 1,
            "wait" if tokens.kind(end + 1) == TokenKind::Number => end + 2,
            _ if tokens.has_keywords(end, &["skip", "locked"]) => end + 2,
            _ => end,
        };
        let sql = format!("{lock_words} {}", tokens.text(end..options_end));
        self.scan.locks.push(RowLock { query: self.frame.place.query, sql, aliases });
        self.enter(Clause::Other, options_end);

        if tokens.is_symbol(options_end, b',') {
            return Err(syntax_error("a list cannot go on after a locking clause"));
        }
        Ok(())
    }

    /// Starts an assignment, whose column is named at `at`.
    fn read_assignment_target(&mut self, at: usize) {
        self.enter(Clause::Assignments, at);
        let column = self.tokens.skip_qualifiers(at);
        if self.tokens.identifier(column).is_none() {
            return;
        }

        let Some(change) = self.scan.change.as_mut() else { return };
        if change.verb == ChangeVerb::Update || change.is_upsert {
            change.assigned.push(column);
        } else {
            change.inserted.get_or_insert_default().push(column);
            self.advance_to(column + 1, Clause::InsertColumns);
        }
    }

    fn read_change(&mut self) -> Result<(), OpaqueReason> {
        let at = self.position();
        let tokens = self.tokens;
        let verb = match tokens.keyword(at) {
            "insert" => ChangeVerb::Insert,
            "replace" => ChangeVerb::Replace,
            "update" => ChangeVerb::Update,
            _ => ChangeVerb::Delete,
        };
        let mut change = ChangeParts {
            verb,
            delete_targets: Vec::new(),
            inserted: None,
            assigned: Vec::new(),
            is_upsert: false,
        };

        // QUICK is not reserved, so after any other verb it is a table.
        let modifiers: &[&str] = match verb {
            ChangeVerb::Insert | ChangeVerb::Replace => {
                &["low_priority", "delayed", "high_priority", "ignore", "into"]
            }
            ChangeVerb::Update => &["low_priority", "ignore"],
            ChangeVerb::Delete => &["low_priority", "quick", "ignore"],
        };
        let next = tokens.skip_keywords(at + 1, modifiers);

        self.frame.place.query = CHANGE_QUERY;
        match verb {
            ChangeVerb::Update => self.enter(Clause::TableList, next),
            ChangeVerb::Delete => {
                let (targets, table_list) = read_delete_targets(tokens, next)?;
                change.delete_targets = targets;
                self.enter(Clause::TableList, table_list);
            }
            ChangeVerb::Insert | ChangeVerb::Replace => {
                self.enter(Clause::Start, next);
                self.read_table(next, false)?;
                let list = self.position();
                let is_query =
                    matches!(tokens.keyword(list + 1), "select" | "with" | "table" | "values")
                        || tokens.is_symbol(list + 1, b'(');
                if tokens.is_symbol(list, b'(') && !is_query {
                    self.skip_name_list(Clause::InsertColumns)?;
                    let is_column = |at: &usize| {
                        tokens.identifier(*at).is_some() && !tokens.is_symbol(at + 1, b'.')
                    };
                    let columns: Vec<usize> = (list..self.position()).filter(is_column).collect();
                    // With an empty list, the values can still fill every column.
                    if !columns.is_empty() {
                        change.inserted = Some(columns);
                    }
                }
            }
        }

        self.scan.change = Some(change);
        Ok(())
    }
}
