//! Finds the tables of a query or a change, and the clause of each token.
//!
//! One pass keeps a frame for each open parenthesis. A table follows `FROM`, `JOIN`, a comma in a table list, `TABLE`,
//! or the verb of a change. `column_uses` checks the result independently.

use std::ops::Range;

use writ_model::OpaqueReason;

use super::lexer::{ServerVersion, TokenKind, Tokens, syntax_error};
use super::phrases::{
    check_unread_word, is_whole_select_item, read_delete_targets, starts_cte_list,
};
use super::scan::{
    CHANGE_QUERY, ChangeParts, ChangeVerb, Clause, CteScope, QueryOutput, QueryScan, RowLock,
    TableReference, TokenPlace,
};
use super::tokens::before;
use super::words::is_never_a_name;

/// The reserved words that can follow a table. Any other word there is its alias.
pub(crate) const WORDS_AFTER_TABLE: [&str; 28] = [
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

/// Scans the tokens from `start` to the end, and returns the table references in them and the
/// clause that each token belongs to. Fails for syntax that it cannot read with certainty.
pub(crate) fn find_tables(
    tokens: &Tokens,
    start: usize,
    version: ServerVersion,
) -> Result<QueryScan, OpaqueReason> {
    // A frame holds the parsing state of one level of parentheses. `finder.frame` is the innermost
    // one, and `finder.outer` has those around it. This one is for the statement.
    let place =
        TokenPlace { clause: Clause::Start, output: QueryOutput::Statement, query: CHANGE_QUERY };
    let statement_frame = Frame {
        place,
        is_query: false,
        expects_table: false,
        is_table: false,
        is_recursive: false,
        end: tokens.len(),
    };
    let mut finder = TableFinder {
        tokens,
        version,
        scan: QueryScan { start, ..QueryScan::default() },
        frame: statement_frame,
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

    /// Makes one step of the scan for table references: consumes the token at the current position,
    /// and any phrase that it starts.
    ///
    /// `self.frame` is the state inside the innermost parentheses. `enter(clause, position)`
    /// advances to that position and makes `clause` the current one.
    fn read_next(&mut self) -> Result<(), OpaqueReason> {
        let tokens = self.tokens;
        let at = self.position();
        let next = at + 1;
        let clause = self.frame.place.clause;

        match (tokens.kind(at), tokens.keyword(at)) {
            (TokenKind::Symbol(b'('), _) => self.open_frame(),
            (TokenKind::Symbol(b')'), _) => self.close_frame()?,
            // A comma starts the next table, CTE or assignment.
            (TokenKind::Symbol(b','), _) => match clause {
                Clause::TableList => self.enter(Clause::TableList, next),
                Clause::With => self.read_cte_name(next)?,
                Clause::Assignments => self.read_assignment_target(next),
                _ => self.advance(),
            },

            // These words start a query, even where a table is expected.
            (_, "select") => {
                self.start_query();
                self.enter(Clause::SelectList, next);
            }
            // `TABLE name` is short for `SELECT * FROM name`.
            (_, "table") => {
                self.start_query();
                self.enter(Clause::Other, next);
                let may_have_alias = false;
                self.read_table(at, may_have_alias)?;
                self.check_table_statement()?;
            }
            (_, "with") if starts_cte_list(tokens, at) => {
                self.frame.is_recursive = tokens.keyword(next) == "recursive";
                self.read_cte_name(tokens.skip_phrase(next, &["recursive"]))?;
            }
            // VALUES starts a list of rows only where a query can start. Elsewhere it is a
            // function.
            (_, "values")
                if self.frame.expects_table || matches!(clause, Clause::Start | Clause::With) =>
            {
                self.enter(Clause::Other, next);
            }

            // Any other token in the place of a table must start a table reference.
            _ if self.frame.expects_table => self.read_table_factor()?,
            (_, "insert" | "replace" | "update" | "delete") if self.may_start_change() => {
                self.read_change()?;
            }
            (TokenKind::Word, _) => self.read_clause_keyword()?,
            _ => self.advance(),
        }

        Ok(())
    }

    /// Returns true at the start of the statement and after its CTEs, if it has no change yet.
    fn may_start_change(&self) -> bool {
        self.outer.is_empty()
            && self.scan.change.is_none()
            && (self.position() == self.scan.start || self.frame.place.clause == Clause::With)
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

    /// Consumes the unquoted word at the current position. If the word starts a clause, consumes
    /// all of the clause's keywords and makes it the current clause.
    ///
    /// In `at + n`, `n` is the number of words that are consumed. A change is an INSERT, REPLACE,
    /// UPDATE or DELETE.
    fn read_clause_keyword(&mut self) -> Result<(), OpaqueReason> {
        let tokens = self.tokens;
        let at = self.position();
        let next_word = tokens.keyword(at + 1);
        let is_in_query = self.frame.is_query;
        let is_in_table_list = self.frame.place.clause == Clause::TableList;
        let is_in_change = self.outer.is_empty() && self.scan.change.is_some();

        match tokens.keyword(at) {
            // Outside a query, FROM and ORDER are part of a call such as EXTRACT or GROUP_CONCAT.
            "from" if is_in_query => self.enter(Clause::TableList, at + 1),
            "order" if is_in_query => self.enter(Clause::OrderBy, at + 2),
            "group" if is_in_query && next_word == "by" => self.enter(Clause::GroupBy, at + 2),
            "join" => self.enter(Clause::TableList, at + 1),
            // STRAIGHT_JOIN is also an option of SELECT.
            "straight_join" if is_in_table_list => self.enter(Clause::TableList, at + 1),
            "union" | "except" | "intersect" => self.enter(Clause::Start, at + 1),
            "where" | "group" | "having" | "limit" | "into" => self.enter(Clause::Other, at + 1),
            // WINDOW starts a clause only as `WINDOW name AS`.
            "window" if tokens.identifier(at + 1).is_some() && tokens.keyword(at + 2) == "as" => {
                self.enter(Clause::Other, at + 2)
            }

            // These clauses belong to the change itself. RETURNING and ON DUPLICATE KEY UPDATE can
            // follow a SELECT, whose CTEs are not visible in them.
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
            "on" if tokens.has_keywords(at, &["on", "duplicate", "key", "update"]) => {
                if let Some(change) = &mut self.scan.change {
                    change.is_upsert = true;
                }
                self.end_cte_scopes();
                self.read_assignment_target(at + 4);
            }

            // FOR can precede a sequence, a lock mode or a period of time.
            "next" | "previous" if tokens.has_keywords(at + 1, &["value", "for"]) => {
                self.read_sequence_name(at + 3)?
            }
            "for" if matches!(next_word, "update" | "share") => self.read_row_lock(at + 2)?,
            "for" if is_in_table_list && next_word == "system_time" => self.read_period(),
            "for" if is_in_table_list && tokens.has_keywords(at + 1, &["portion", "of"]) => {
                self.read_period()
            }
            "lock" if tokens.has_keywords(at, &["lock", "in", "share", "mode"]) => {
                self.read_row_lock(at + 4)?
            }

            _ => {
                // Skipping a word is safe only if it starts no construct that this scan must read.
                check_unread_word(tokens, at)?;
                self.advance();
            }
        }

        Ok(())
    }

    /// Advances past `FOR SYSTEM_TIME` or `FOR PORTION OF name`.
    fn read_period(&mut self) {
        let at = self.position();
        let tokens = self.tokens;
        self.scan.has_period_clause = true;
        let words_end = if tokens.keyword(at + 1) == "portion" { at + 4 } else { at + 2 };
        // The FROM of a period starts no table list.
        self.advance_to(tokens.skip_phrase(words_end, &["from"]), Clause::TableName);
    }

    /// Advances past an opening parenthesis, and starts a frame for its content.
    fn open_frame(&mut self) {
        let tokens = self.tokens;
        let at = self.position();
        let outer = self.frame;
        let place = place_inside_parenthesis(tokens, at, &outer);

        // If the outer frame expected a table, this parenthesis is that table.
        self.advance();
        self.outer.push(Frame { expects_table: false, ..outer });

        let is_table = place.clause == Clause::TableList;
        let closing_parenthesis = tokens.skip_group(at) - 1;
        self.frame = Frame {
            place,
            is_query: false,
            expects_table: is_table,
            is_table,
            is_recursive: false,
            end: closing_parenthesis,
        };
    }

    /// Advances past a closing parenthesis, and restores the parsing state (the frame) that was
    /// saved at the opening one.
    fn close_frame(&mut self) -> Result<(), OpaqueReason> {
        let at = self.position();
        let tokens = self.tokens;
        let closed = self.frame;
        let Some(outer) = self.outer.pop() else {
            return Err(syntax_error("a parenthesis was not opened"));
        };
        self.frame = outer;
        self.advance();

        let is_derived_table = closed.is_table && closed.is_query;
        match self.frame.place.clause {
            // In `(SELECT ...) ORDER BY x`, the clause after the parenthesis belongs to the query
            // inside it, so the outer frame continues that query.
            Clause::Start => {
                self.frame.place.query = closed.place.query;
                self.frame.is_query = closed.is_query;
            }
            // A derived table can rename its columns, as in `(SELECT ...) AS alias (a, b)`. Those
            // names read nothing, so they are marked as `TableName`, like the name of a table.
            Clause::TableList if is_derived_table => {
                let alias_at = tokens.skip_phrase(at + 1, &["as"]);
                let column_list_at = alias_at + 1;
                if self.is_alias(alias_at) && tokens.is_symbol(column_list_at, b'(') {
                    self.check_name(alias_at)?;
                    self.scan.renames_columns = true;
                    self.advance_to(column_list_at, Clause::TableName);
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

    /// Reads `name [PARTITION (...)] [[AS] alias] [index hints]` at the current position.
    ///
    /// The reference starts at `start`, which is before the name only for `TABLE name`.
    fn read_table(&mut self, start: usize, may_have_alias: bool) -> Result<(), OpaqueReason> {
        let tokens = self.tokens;
        let name_at = self.position();
        let Some(name) = tokens.object_name(name_at) else {
            return Err(syntax_error("a table's name was expected"));
        };
        self.check_name(name_at)?;
        self.frame.expects_table = false;
        self.advance_to(name.tokens.end, Clause::TableName);

        let partition = self.read_partitions()?;
        let written_alias = if may_have_alias { self.read_alias()? } else { None };
        let hints_start = self.position();
        self.skip_index_hints()?;
        let end = self.position();

        // In a list of tables, only a comma, a keyword or the end of the list can follow a table.
        let is_complete = matches!(
            tokens.kind(end),
            TokenKind::End | TokenKind::Symbol(b',' | b')') | TokenKind::Word
        );
        if may_have_alias && (!is_complete || self.is_alias(end)) {
            return Err(syntax_error("unexpected text after the name of a table"));
        }

        // A table without an alias is referred to by its name.
        let alias = written_alias.unwrap_or_else(|| name.name.clone());
        self.scan.tables.push(TableReference {
            name,
            alias,
            tokens: start..end,
            partition,
            hints_start,
            query: self.frame.place.query,
            is_table_statement: start < name_at,
        });
        Ok(())
    }

    /// Reads `[AS] alias`, if it is at the current position.
    fn read_alias(&mut self) -> Result<Option<String>, OpaqueReason> {
        let at = self.tokens.skip_phrase(self.position(), &["as"]);
        let has_as = at > self.position();
        if !has_as && !self.is_alias(at) {
            return Ok(None);
        }

        let Some(alias) = self.tokens.exact_identifier(at) else {
            return Err(syntax_error("an alias was expected"));
        };
        self.check_name(at)?;
        self.advance_to(at + 1, Clause::TableName);
        Ok(Some(alias))
    }

    /// Advances past any hints such as `USE INDEX FOR JOIN (name)`.
    fn skip_index_hints(&mut self) -> Result<(), OpaqueReason> {
        let tokens = self.tokens;
        while matches!(tokens.keyword(self.position()), "use" | "ignore" | "force") {
            let words = ["index", "key", "for", "join", "order", "group", "by"];
            self.advance_to(tokens.skip_keywords(self.position() + 1, &words), Clause::TableName);
            self.skip_name_list(Clause::TableName)?;
        }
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

    /// Reads and records a locking clause: `mode [OF alias, ...] [wait option]`. The mode, such as
    /// `FOR UPDATE`, is the tokens from the current position up to `mode_end`.
    fn read_row_lock(&mut self, mode_end: usize) -> Result<(), OpaqueReason> {
        let tokens = self.tokens;
        let lock_mode = tokens.text(self.position()..mode_end);

        // `OF alias, ...` limits the lock to some tables. Each name follows the OF or a comma.
        let mut aliases = Vec::new();
        let mut at = mode_end;
        let mut expects_name = tokens.keyword(at) == "of";
        while expects_name && let Some(name) = tokens.object_name(at + 1) {
            self.check_name(at + 1)?;
            aliases.push(name.name.to_ascii_lowercase());
            at = name.tokens.end;
            expects_name = tokens.is_symbol(at, b',');
        }

        // The clause can end with NOWAIT, `WAIT seconds` or SKIP LOCKED.
        let clause_end = match tokens.keyword(at) {
            "nowait" => at + 1,
            "wait" if tokens.kind(at + 1) == TokenKind::Number => at + 2,
            "skip" if tokens.keyword(at + 1) == "locked" => at + 2,
            _ => at,
        };

        // Masking replaces a table with a subquery, and repeats this SQL there to lock its rows.
        // The aliases are not valid in that subquery, so the SQL leaves out the OF list.
        let wait_option = tokens.text(at..clause_end);
        let sql = format!("{lock_mode} {wait_option}");
        self.scan.locks.push(RowLock { query: self.frame.place.query, sql, aliases });
        self.enter(Clause::Other, clause_end);

        if tokens.is_symbol(clause_end, b',') {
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

    /// Reads an INSERT, REPLACE, UPDATE or DELETE from its verb, which is the current token, up to
    /// its tables. Stores the result in `self.scan.change`, where later clauses add to it.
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

        // Skip the modifiers after the verb. Each verb needs its own list, because QUICK is not
        // reserved and names a table after any verb other than DELETE.
        let modifiers: &[&str] = match verb {
            ChangeVerb::Insert | ChangeVerb::Replace => {
                &["low_priority", "delayed", "high_priority", "ignore", "into"]
            }
            ChangeVerb::Update => &["low_priority", "ignore"],
            ChangeVerb::Delete => &["low_priority", "quick", "ignore"],
        };
        let modifiers_end = tokens.skip_keywords(at + 1, modifiers);

        // The tables that follow belong to the statement itself, and not to a subquery. UPDATE and
        // DELETE have a list of them, which the main loop reads after `enter` has started that
        // clause. INSERT and REPLACE have one table, which is read here.
        self.frame.place.query = CHANGE_QUERY;
        match verb {
            ChangeVerb::Update => self.enter(Clause::TableList, modifiers_end),
            ChangeVerb::Delete => {
                let (targets, table_list_start) = read_delete_targets(tokens, modifiers_end)?;
                change.delete_targets = targets;
                self.enter(Clause::TableList, table_list_start);
            }
            ChangeVerb::Insert | ChangeVerb::Replace => {
                self.enter(Clause::Start, modifiers_end);
                let may_have_alias = false;
                self.read_table(modifiers_end, may_have_alias)?;
                change.inserted = self.read_insert_columns()?;
            }
        }

        self.scan.change = Some(change);
        Ok(())
    }

    /// Reads the column list of an INSERT, and returns the positions of its columns. Returns `None`
    /// if the values can fill every column, which is also the case with an empty list.
    fn read_insert_columns(&mut self) -> Result<Option<Vec<usize>>, OpaqueReason> {
        let tokens = self.tokens;
        let start = self.position();
        let is_query = matches!(tokens.keyword(start + 1), "select" | "with" | "table" | "values")
            || tokens.is_symbol(start + 1, b'(');
        if !tokens.is_symbol(start, b'(') || is_query {
            return Ok(None);
        }

        self.skip_name_list(Clause::InsertColumns)?;
        let is_column =
            |at: &usize| tokens.identifier(*at).is_some() && !tokens.is_symbol(at + 1, b'.');
        let columns: Vec<usize> = (start..self.position()).filter(is_column).collect();
        Ok(if columns.is_empty() { None } else { Some(columns) })
    }
}

/// Returns the clause in which the content of the parenthesis at `at` starts, and what becomes of
/// the result of a query there. `outer` is the frame around the parenthesis.
fn place_inside_parenthesis(tokens: &Tokens, at: usize, outer: &Frame) -> TokenPlace {
    let previous_word = tokens.keyword(before(at));
    let (clause, mut output) = match outer.place.clause {
        // This is a derived table or a nested join.
        Clause::TableList if outer.expects_table => (Clause::TableList, QueryOutput::OuterQuery),
        // This is the definition of a CTE.
        Clause::With if previous_word == "as" => (Clause::Start, QueryOutput::OuterQuery),
        // Parentheses around a whole query do not change its use.
        Clause::Start | Clause::With => (Clause::Start, outer.place.output),
        _ if previous_word == "exists" => (Clause::Other, QueryOutput::Existence),
        Clause::SelectList if is_whole_select_item(tokens, at) => {
            (Clause::Other, outer.place.output.of_select_item())
        }
        _ => (Clause::Other, QueryOutput::Operand),
    };

    // The rows of a derived table inside an operand are operands too.
    let is_inside_operand = outer.is_query && outer.place.output == QueryOutput::Operand;
    if is_inside_operand && output != QueryOutput::Existence {
        output = QueryOutput::Operand;
    }
    TokenPlace { clause, output, ..outer.place }
}
