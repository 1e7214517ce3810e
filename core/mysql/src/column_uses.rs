//! Reads the identifiers of a query that are not tables: its columns, its function calls, and any table that the finder
//! has missed.
//!
//! MySQL has no whole-row values. A column is therefore used only if its name is a token, or through `*` or `NATURAL`.

use std::collections::BTreeSet;
use std::ops::Range;

use writ_model::facts::MYSQL_BUILT_IN_SCHEMA;
use writ_model::{OpaqueReason, RelationUse, StatementFacts, StatementKind};

use crate::NameScope;
use crate::analyzer::{
    IndirectUse, ResolvedName, StatementAnalyzer, UsedTable, add_system_read, merge_use,
    relation_use, shadows_table,
};
use crate::catalog::{MysqlTable, RoutineKind};
use crate::masking::process_list::is_activity_table;
use crate::syntax::lexer::{TokenKind, Tokens, tokenize};
use crate::syntax::scan::Clause;
use crate::syntax::tokens::{ObjectName, before};
use crate::syntax::words::{
    can_precede_parenthesis, is_harmless_function, is_reserved, starts_select_list,
};

/// The keywords after which a name is part of an expression, and never a table.
const WORDS_BEFORE_EXPRESSION: [&str; 17] = [
    "select", "distinct", "where", "and", "or", "not", "by", "on", "set", "as", "having", "case",
    "when", "then", "else", "like", "between",
];

/// Returns the columns of `table` that an identifier can name. The server's case folding outside ASCII is not known, and
/// `_rowid` stands for a key.
pub(crate) fn columns_named<'t>(
    table: &'t MysqlTable,
    name: &'t str,
) -> impl Iterator<Item = &'t String> {
    let is_any = !name.is_ascii() || name == "_rowid";
    let is_alike = move |known: &&String| {
        is_any
            || known.eq_ignore_ascii_case(name)
            || (known.chars().count() == name.len()
                && known
                    .chars()
                    .zip(name.chars())
                    .all(|(a, b)| !a.is_ascii() || a.eq_ignore_ascii_case(&b)))
    };
    table.columns.iter().map(|it| &it.name).filter(is_alike)
}

/// Returns true if the `*` at `at` selects columns, and is not a multiplication or part of `COUNT(*)`.
pub(crate) fn is_wildcard(tokens: &Tokens, at: usize) -> bool {
    let previous = before(at);
    tokens.is_symbol(at, b'*')
        && (matches!(tokens.kind(previous), TokenKind::Symbol(b',' | b'.'))
            || starts_select_list(tokens.keyword(previous)))
}

/// Returns true if only names and positions are between `BY` and the token at `at`.
fn is_in_sort_list(tokens: &Tokens, at: usize) -> bool {
    const LIST_TOKENS_MAX: usize = 64;
    let is_part_of_list = |at: &usize| match tokens.keyword(*at) {
        "" => matches!(
            tokens.kind(*at),
            TokenKind::Name | TokenKind::Number | TokenKind::Symbol(b',' | b'.')
        ),
        word => matches!(word, "asc" | "desc") || !is_reserved(word),
    };

    let start = (0..at).rev().take(LIST_TOKENS_MAX).find(|at| !is_part_of_list(at));
    start.is_some_and(|at| tokens.keyword(at) == "by")
}

/// Returns true if only a table can follow the word at `at`.
fn starts_table_reference(tokens: &Tokens, at: usize) -> bool {
    const CALL_TOKENS_MAX: usize = 256;
    let is_in_call = || {
        let mut earlier = (0..at).rev().take(CALL_TOKENS_MAX);
        let open = earlier.find(|it| tokens.is_symbol(*it, b'(') && tokens.skip_group(*it) > at);
        let function = open.map_or("", |open| tokens.keyword(before(open)));
        matches!(function, "extract" | "trim" | "substring" | "substr" | "mid")
    };

    match tokens.keyword(at) {
        "from" => !is_in_call(),
        word => matches!(word, "join" | "straight_join" | "table"),
    }
}

/// Returns the token positions that follow a `,` or a `(` in a list of tables, such as those of `b`
/// and `c` in `FROM a, b JOIN (c)`.
///
/// The caller uses them to catch tables that the main pass has missed. A missed table could leak
/// data, so a list ends only at a reserved word that cannot be part of it.
fn positions_in_table_lists(tokens: &Tokens) -> BTreeSet<usize> {
    const WORDS_BEFORE_TABLE: [&str; 5] = ["from", "join", "straight_join", "update", "ignore"];
    let mut positions = BTreeSet::new();
    let mut is_in_list = false;
    // The value of `is_in_list` outside each open parenthesis.
    let mut outer_states = Vec::new();

    for at in 0..tokens.len() {
        let previous_word = tokens.keyword(before(at));
        match (tokens.kind(at), tokens.keyword(at)) {
            // A word after a dot is a name, even if it is reserved.
            _ if tokens.is_symbol(before(at), b'.') => {}
            // A parenthesis continues the list only where a table is expected.
            (TokenKind::Symbol(b'('), _) => {
                outer_states.push(is_in_list);
                let is_table_expected =
                    positions.contains(&at) || WORDS_BEFORE_TABLE.contains(&previous_word);
                is_in_list = is_in_list && is_table_expected;
            }
            (TokenKind::Symbol(b')'), _) => is_in_list = outer_states.pop().unwrap_or_default(),
            (_, "from" | "join") => is_in_list = true,
            // No tables follow ON DUPLICATE KEY UPDATE or FOR UPDATE.
            (_, "update") => is_in_list = !matches!(previous_word, "key" | "for"),
            (_, "select" | "where" | "having") => is_in_list = false,
            // ORDER BY and GROUP BY end the list, except after FOR, where they are an index hint.
            (_, "order" | "group") if tokens.keyword(at + 1) == "by" => {
                is_in_list = is_in_list && previous_word == "for";
            }
            _ => {}
        }

        // Record the position after a `,` or a `(`, unless the name there is followed by `=`. That
        // name is a column, as `b` is in `UPDATE t SET a = 1, b = 2`.
        let next = at + 1;
        let is_next_assigned = tokens.is_symbol(next + 1, b'=');
        let starts_item = matches!(tokens.kind(at), TokenKind::Symbol(b',' | b'('));
        if is_in_list && starts_item && !is_next_assigned {
            positions.insert(next);
        }
    }
    positions
}

/// Records in `facts` the functions that a table definition calls in its generated columns,
/// defaults, checks and index expressions. `range` has the tokens of the definition.
///
/// The server accepts no stored function there, so each call is to a built-in one. One that is not
/// known to be harmless makes the statement opaque, which means that its effects are unknown.
pub(crate) fn collect_calls_in_definition(
    tokens: &Tokens,
    range: Range<usize>,
    facts: &mut StatementFacts,
) {
    // A name before a parenthesis is a call only inside an expression, and not in a type such as
    // `VARCHAR(10)`. This is the position at which the current expression ends.
    let mut expression_end = 0;

    for at in range {
        let parenthesis = at + 1;
        if !tokens.is_symbol(parenthesis, b'(') {
            continue;
        }
        let is_in_expression = at < expression_end;
        let follows_default = tokens.keyword(before(at)) == "default";

        // An expression starts at `AS (`, `DEFAULT (`, `CHECK (`, `DEFAULT name(`, or at the `((`
        // of an index expression.
        let starts_expression = matches!(tokens.keyword(at), "as" | "default" | "check")
            || follows_default
            || tokens.is_symbol(at, b'(');
        if starts_expression {
            expression_end = expression_end.max(tokens.skip_group(parenthesis));
        }

        // MariaDB accepts some defaults without parentheses, such as CASE. Only SETVAL has an
        // effect there, so it counts as a call everywhere.
        let Some(name) = tokens.identifier(at) else { continue };
        let is_call = is_in_expression || follows_default || name == "setval";
        if !is_call {
            continue;
        }

        // A keyword such as IN can also precede a parenthesis, but is not a function.
        let function = format!("{MYSQL_BUILT_IN_SCHEMA}.{name}");
        if is_harmless_function(name) {
            facts.functions.insert(function);
        } else if !can_precede_parenthesis(tokens.keyword(at)) {
            facts.functions.insert(function.clone());
            facts.opaque.insert(OpaqueReason::UntrustedFunction(function));
        }
    }
}

/// Returns the name before the dot that precedes `at`.
pub(crate) fn qualifier(tokens: &Tokens, at: usize) -> Option<&str> {
    if !tokens.is_symbol(before(at), b'.') {
        return None;
    }
    tokens.identifier(before(before(at)))
}

/// A token that stands for one or more columns.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct ColumnMention<'a> {
    /// The name of the column, or `None` for all columns.
    name: Option<&'a str>,
    table_alias: Option<&'a str>,
    /// The query to whose tables the mention is limited.
    only_query: Option<u32>,
}

impl ColumnMention<'_> {
    /// Marks the mentioned columns of `used` as read, unless that table is out of scope.
    fn add_columns_to(self, used: &mut UsedTable<'_>) {
        if self.only_query.is_some_and(|query| query != used.reference.query) {
            return;
        }
        match self.name {
            Some(name) => used.columns.extend(columns_named(used.table, name).cloned()),
            None => used.columns = used.table.column_names(),
        }
    }
}

impl<'a> StatementAnalyzer<'a> {
    /// Returns the identifier at `at` if it can be a column whose value is read.
    pub(crate) fn column_token(&self, at: usize) -> Option<&'a str> {
        let is_name =
            matches!(self.scan.place(at).clause, Clause::TableName | Clause::InsertColumns);
        if is_name { None } else { possible_column(self.tokens, at) }
    }

    /// Returns a test for the table references that the column or the `*` at `at` can belong to.
    pub(crate) fn owners_of(&self, at: usize) -> impl Fn(&UsedTable<'_>) -> bool + use<'a> {
        let is_alias = |name: &&str| {
            self.tables.iter().any(|it| it.reference.alias.eq_ignore_ascii_case(name))
        };
        let is_exact = !self.scan.has_period_clause
            && self.tables.iter().all(|it| it.reference.alias.is_ascii());
        let alias = if is_exact { qualifier(self.tokens, at).filter(is_alias) } else { None };
        move |table| alias.is_none_or(|alias| table.reference.alias.eq_ignore_ascii_case(alias))
    }

    /// Records, for each table reference, the columns that the statement may read through it.
    pub(crate) fn collect_columns(&mut self) {
        let mut seen = BTreeSet::new();
        for at in self.scan.start..self.tokens.len() {
            let Some(mention) = self.column_mention_at(at) else { continue };

            // Repeating a name adds no columns.
            let is_new = seen.insert(mention);
            if !is_new {
                continue;
            }

            // The mention counts for every table that it can belong to.
            let may_belong_to = self.owners_of(at);
            for used in &mut self.tables {
                if may_belong_to(used) {
                    mention.add_columns_to(used);
                }
            }
        }

        // `TABLE name` is short for `SELECT * FROM name`.
        for used in &mut self.tables {
            if used.reference.is_table_statement {
                used.columns = used.table.column_names();
            }
        }
    }

    /// Returns the mention of columns that the token at `at` makes, if any.
    fn column_mention_at(&self, at: usize) -> Option<ColumnMention<'a>> {
        let tokens = self.tokens;
        let place = self.scan.place(at);
        let table_alias = qualifier(tokens, at);

        // A `*` and a NATURAL join use columns without naming them. Without a qualifier, they
        // apply only to their own query, since an outer `*` sees only what a derived table names.
        let is_column_wildcard = is_wildcard(tokens, at) && place.clause != Clause::TableName;
        if is_column_wildcard || tokens.keyword(at) == "natural" {
            let only_query = if table_alias.is_none() { Some(place.query) } else { None };
            return Some(ColumnMention { name: None, table_alias, only_query });
        }

        let name = self.column_token(at)?;
        Some(ColumnMention { name: Some(name), table_alias, only_query: None })
    }

    /// Records each function call as harmless or as untrusted.
    pub(crate) fn collect_calls(&mut self) {
        let tokens = self.tokens;
        for at in self.scan.start..tokens.len() {
            // NEXT VALUE FOR is another way to write a call of NEXTVAL.
            if tokens.has_keywords(at, &["next", "value", "for"]) {
                self.facts.functions.insert(format!("{MYSQL_BUILT_IN_SCHEMA}.nextval"));
            }

            // After a table's name or after AS, a parenthesis does not make a call.
            let is_call = tokens.is_symbol(at + 1, b'(')
                && self.scan.place(at).clause != Clause::TableName
                && tokens.keyword(before(at)) != "as";
            if is_call && let Some(name) = tokens.identifier(at) {
                self.record_function_call(at, name);
            }
        }
    }

    /// Records a call of the function `name`, whose token is at `at`.
    fn record_function_call(&mut self, at: usize, name: &str) {
        let tokens = self.tokens;

        // In `schema.name(`, the schema is two tokens before the name.
        let is_qualified = qualifier(tokens, at).is_some();
        let written_schema = if is_qualified { tokens.exact_identifier(at - 2) } else { None };
        let default_schema = self.names.database.as_deref().unwrap_or_default();
        let schema = written_schema.as_deref().unwrap_or(default_schema);

        // A stored function can have a built-in's name: `count (1)`, with a space, calls it.
        let is_built_in = written_schema.is_none() && !self.catalog.may_have_function(schema, name);
        if is_built_in && is_harmless_function(name) {
            self.facts.functions.insert(format!("{MYSQL_BUILT_IN_SCHEMA}.{name}"));
            return;
        }

        // A keyword such as IN is not a function, and `check_server_files` handles LOAD_FILE.
        let is_syntax = is_built_in && can_precede_parenthesis(tokens.keyword(at));
        if !is_syntax && name != "load_file" {
            self.facts.functions.insert(format!("{schema}.{name}"));
            self.facts.opaque.insert(self.catalog.reason_for_call(
                schema,
                name,
                RoutineKind::Function,
            ));
        }
    }

    /// Counts each name that could be a table as a read of all its columns, so that a fault of the finder is no leak.
    pub(crate) fn collect_missed_tables(&mut self) {
        let table_list_positions = positions_in_table_lists(self.tokens);

        for at in self.scan.start..self.tokens.len() {
            let Some(name) = self.possible_table_name(at, &table_list_positions) else { continue };
            match self.resolve(&name) {
                ResolvedName::Table(table) => {
                    merge_use(&mut self.facts.reads, relation_use(table, table.column_names()));
                    let reason = "its name is also used for something else; choose another alias";
                    self.indirect.push(IndirectUse::Whole(reason, table));
                    self.read_view(table, &mut BTreeSet::new());
                }
                ResolvedName::System(schema, table) if name.schema.is_some() => {
                    self.read_system_table(schema, &table)
                }
                ResolvedName::System(..) | ResolvedName::Temporary | ResolvedName::Unknown => {}
            }
        }
    }

    /// Returns the name at `at` if it could be a table that the finder has not accounted for.
    fn possible_table_name(
        &self,
        at: usize,
        table_list_positions: &BTreeSet<usize>,
    ) -> Option<ObjectName> {
        let tokens = self.tokens;
        let word = tokens.identifier(at)?;
        let follows_dot = tokens.is_symbol(before(at), b'.');
        let is_accounted_for =
            matches!(self.scan.place(at).clause, Clause::TableName | Clause::InsertColumns);
        if follows_dot || is_accounted_for || !can_follow_table_keyword(tokens, at) {
            return None;
        }

        // The name of a known column counts as that column, except where a table is expected.
        let name = tokens.object_name(at)?;
        let is_column = name.schema.is_none()
            && !starts_table_reference(tokens, before(at))
            && !table_list_positions.contains(&at)
            && self.tables.iter().any(|used| used.table.column(word).is_some());
        let is_function_or_qualifier =
            matches!(tokens.kind(name.tokens.end), TokenKind::Symbol(b'(' | b'.'));
        if is_column || is_function_or_qualifier { None } else { Some(name) }
    }

    /// Analyzes the definition of `view`, and adds what it reads and calls to the current
    /// statement. Does nothing for a plain table.
    ///
    /// Views can be nested, so `seen` has the OIDs of those that were already added.
    pub(crate) fn read_view(&mut self, view: &'a MysqlTable, seen: &mut BTreeSet<u32>) {
        const VIEWS_MAX: usize = 64;
        let Some(definition) = view.definition.as_ref() else { return };
        let is_new = seen.insert(view.oid);
        if !is_new {
            return;
        }

        // The definition is empty if the proxy's account may not see it. If it is empty or
        // unreadable, or the statement has too many views, the view could read anything. The
        // statement is then marked as opaque, which means not understood.
        let view_name = format!("{}.{}", view.schema, view.name);
        let is_latin1 = false;
        let tokens = match tokenize(definition.as_bytes(), self.catalog.version, is_latin1) {
            Ok(tokens) if tokens.len() > 0 && seen.len() <= VIEWS_MAX => tokens,
            _ => {
                let description =
                    format!("the view {view_name}, whose definition the edge cannot read,");
                self.facts.opaque.insert(OpaqueReason::UnknownNode(description));
                return;
            }
        };

        // Analyze the definition as a query whose default database is the view's own.
        let names = NameScope { database: Some(view.schema.clone()), ..NameScope::default() };
        let mut view_analyzer = StatementAnalyzer::new(&tokens, self.catalog, &names);
        check_server_files(&tokens, &mut view_analyzer.facts);
        view_analyzer.read_query(0, seen);
        self.merge_view_analysis(view, view_analyzer);
    }

    /// Adds the analysis of a view's definition to that of the statement that uses the view.
    ///
    /// The view's reads are also recorded as indirect uses, for which masking replaces or refuses the view.
    fn merge_view_analysis(&mut self, reader: &'a MysqlTable, view: StatementAnalyzer<'_>) {
        // `server_data` names the first source that can show column values or other sessions' SQL.
        // Masking normally replaces the statistics and activity tables. It cannot do so here, so a
        // view that reads one is itself such a source.
        let has_statistics = view.system_tables.iter().any(|(_, table)| {
            matches!(table.as_str(), "column_statistics" | "partitions") || is_activity_table(table)
        });
        if self.server_data.is_none() {
            self.server_data = view.server_data;
        }
        if self.server_data.is_none() && has_statistics {
            self.server_data = Some(format!("{}.{}", reader.schema, reader.name));
        }

        // Likewise, only the first source of the server's counters is kept.
        if self.server_counters.is_none() {
            self.server_counters = view.server_counters;
        }

        self.facts.opaque.extend(view.facts.opaque);
        self.facts.functions.extend(view.facts.functions);

        // Policy sees the view's reads in `facts`, and masking checks them in `indirect`.
        for read in view.facts.reads {
            if let Some(table) = self.catalog.table(&read.schema, &read.name) {
                let columns = read.columns.clone();
                self.indirect.push(IndirectUse::View(reader, table, columns));
            }
            merge_use(&mut self.facts.reads, RelationUse { through_view: true, ..read });
        }
    }

    /// Analyzes the tokens from `start` as a query, a change or a list of expressions.
    pub(crate) fn read_query(&mut self, start: usize, seen_views: &mut BTreeSet<u32>) {
        match crate::syntax::finder::find_tables(self.tokens, start, self.catalog.version) {
            Ok(scan) => self.scan = scan,
            Err(reason) => return crate::analyzer::mark_unknown(&mut self.facts, reason),
        }
        self.resolve_references();
        self.collect_columns();
        self.collect_calls();
        self.collect_missed_tables();

        // Each view of the statement itself gets all of its reads, even those of a nested view that another has too.
        let is_outermost = seen_views.is_empty();
        let mut listed = BTreeSet::new();
        for used in self.tables.clone() {
            merge_use(&mut self.facts.reads, relation_use(used.table, used.columns));
            if is_outermost {
                seen_views.clear();
            }
            if listed.insert(used.table.oid) {
                self.read_view(used.table, seen_views);
            }
        }
    }

    /// Looks up each table name that the scan of the tokens found. Adds user tables to
    /// `self.tables`, and the server's own tables to `self.system_tables`.
    ///
    /// Whatever cannot be resolved with certainty is added to `facts.opaque`, which lists the
    /// reasons why the statement is not fully understood.
    fn resolve_references(&mut self) {
        const REFERENCES_MAX: usize = 1_000;
        if self.scan.tables.len() + self.scan.ctes.len() > REFERENCES_MAX {
            self.scan.tables.clear();
            let limit = format!("{REFERENCES_MAX} references to tables");
            self.facts.opaque.insert(OpaqueReason::Limit(limit));
            return;
        }

        // If a CTE has the name of a table, a reference to that name could mean either.
        let database = self.names.database.as_deref().unwrap_or_default();
        let shadowing_cte =
            self.scan.ctes.iter().find(|cte| shadows_table(self.catalog, database, &cte.name));
        if let Some(cte) = shadowing_cte {
            let description = format!("a CTE with the name of a table, {},", cte.name);
            self.facts.opaque.insert(OpaqueReason::UnknownNode(description));
        }

        for reference in self.scan.tables.clone() {
            match self.resolve(&reference.name) {
                ResolvedName::Table(table) => self.tables.push(UsedTable {
                    reference,
                    table,
                    columns: BTreeSet::new(),
                    is_target: false,
                }),
                ResolvedName::System(schema, name) => {
                    if schema == "information_schema" && is_activity_table(&name) {
                        // This table shows other sessions. Masking later replaces or refuses the
                        // reference, so only the read is recorded here.
                        add_system_read(&mut self.facts, schema, &name);
                    } else {
                        self.read_system_table(schema, &name);
                    }
                    self.system_tables.push((reference, name));
                }
                // A temporary table holds values that earlier statements have read.
                ResolvedName::Temporary => self.session.reads_earlier_values = true,
                // The name of a CTE is not in the catalog, but is not an unknown table either.
                ResolvedName::Unknown => {
                    let ignores_case = self.catalog.ignores_name_case;
                    if !self.scan.refers_to_cte(&reference, ignores_case) {
                        self.add_unknown_table(&reference.name);
                    }
                }
            }
        }
    }
}

/// Returns the identifier at `at` unless its neighbors show that it is no column. This uses nothing that the finder computed.
pub(crate) fn possible_column(tokens: &Tokens, at: usize) -> Option<&str> {
    let is_value = !matches!(tokens.kind(at + 1), TokenKind::Symbol(b'(' | b'.'))
        && tokens.keyword(before(at)) != "as";
    if is_value { tokens.identifier(at) } else { None }
}

/// Returns false if the previous token shows that `at` is not a table. This uses nothing that the finder computed.
fn can_follow_table_keyword(tokens: &Tokens, at: usize) -> bool {
    let previous = before(at);
    match tokens.kind(previous) {
        TokenKind::Symbol(b',') => !is_in_sort_list(tokens, at),
        TokenKind::Symbol(symbol) => symbol == b'(',
        TokenKind::Word => {
            let word = tokens.keyword(previous);
            is_reserved(word) && !WORDS_BEFORE_EXPRESSION.contains(&word)
        }
        TokenKind::Name
        | TokenKind::String
        | TokenKind::Number
        | TokenKind::UserVariable
        | TokenKind::SystemVariable
        | TokenKind::End => false,
    }
}

/// Marks a statement that reads or writes a file on the server.
pub(crate) fn check_server_files(tokens: &Tokens, facts: &mut StatementFacts) {
    let uses_file = |at: usize| {
        tokens.identifier(at) == Some("load_file")
            || (tokens.keyword(at) == "into"
                && matches!(tokens.keyword(at + 1), "outfile" | "dumpfile")
                && tokens.kind(at + 2) == TokenKind::String)
    };
    if (0..tokens.len()).any(uses_file) {
        facts.kinds.insert(StatementKind::CopyServerFile);
        facts.opaque.insert(OpaqueReason::UnknownNode("access to the server's files".into()));
    }
}
