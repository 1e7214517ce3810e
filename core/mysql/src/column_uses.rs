//! Reads the identifiers of a query that are not tables: its columns, its function calls, and any table that the finder
//! has missed.
//!
//! MySQL has no whole-row values. A column is therefore used only if its name is a token, or through `*` or `NATURAL`.

use std::collections::BTreeSet;
use std::ops::Range;

use writ_model::facts::MYSQL_BUILT_IN_SCHEMA;
use writ_model::{OpaqueReason, StatementFacts, StatementKind};

use crate::analyzer::{
    IndirectUse, ResolvedName, StatementAnalyzer, UsedTable, merge_use, relation_use,
};
use crate::catalog::MysqlTable;
use crate::masking::process_list::is_activity_table;
use crate::syntax::lexer::{TokenKind, Tokens};
use crate::syntax::scan::Clause;
use crate::syntax::tokens::before;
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

/// Returns the positions after a comma or a parenthesis at which a list of tables may go on. Only reserved words that
/// cannot be part of such a list end it.
fn positions_in_table_lists(tokens: &Tokens) -> BTreeSet<usize> {
    let mut positions = BTreeSet::new();
    let mut is_in_list = false;
    let mut outer_lists = Vec::new();

    for at in 0..tokens.len() {
        let previous_word = tokens.keyword(before(at));
        match (tokens.kind(at), tokens.keyword(at)) {
            _ if tokens.is_symbol(before(at), b'.') => {}
            (TokenKind::Symbol(b'('), _) => {
                outer_lists.push(is_in_list);
                let is_table_expected = positions.contains(&at)
                    || matches!(
                        previous_word,
                        "from" | "join" | "straight_join" | "update" | "ignore"
                    );
                is_in_list &= is_table_expected;
            }
            (TokenKind::Symbol(b')'), _) => is_in_list = outer_lists.pop().unwrap_or_default(),
            (_, "from" | "join") => is_in_list = true,
            (_, "update") => is_in_list = !matches!(previous_word, "key" | "for"),
            (_, "select" | "where" | "having") => is_in_list = false,
            // After FOR, these are part of an index hint.
            (_, "order" | "group") if tokens.keyword(at + 1) == "by" => {
                is_in_list &= previous_word == "for";
            }
            _ => {}
        }

        let is_assigned = tokens.is_symbol(at + 2, b'=');
        if is_in_list && !is_assigned && matches!(tokens.kind(at), TokenKind::Symbol(b',' | b'(')) {
            positions.insert(at + 1);
        }
    }
    positions
}

/// Records the calls in the generated columns, defaults, checks and index expressions in `range`, as harmless or as
/// untrusted. The server accepts no stored function there.
pub(crate) fn collect_calls_in_definition(
    tokens: &Tokens,
    range: Range<usize>,
    facts: &mut StatementFacts,
) {
    let mut expression_end = 0;

    for at in range.filter(|at| tokens.is_symbol(at + 1, b'(')) {
        let is_default = tokens.keyword(before(at)) == "default";
        // MariaDB accepts some defaults without parentheses, such as CASE. Only SETVAL has an effect there.
        let is_call = at < expression_end || is_default || tokens.identifier(at) == Some("setval");

        let starts_expression =
            matches!(tokens.keyword(at), "as" | "default" | "check") || tokens.is_symbol(at, b'(');
        if starts_expression || is_default {
            expression_end = expression_end.max(tokens.skip_group(at + 1));
        }

        if !is_call {
            continue;
        }
        let Some(name) = tokens.identifier(at) else { continue };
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

impl<'a> StatementAnalyzer<'a> {
    /// Returns the identifier at `at` if it can be a column whose value is read.
    pub(crate) fn column_token(&self, at: usize) -> Option<&'a str> {
        let is_name =
            matches!(self.scan.place(at).clause, Clause::TableName | Clause::InsertColumns);
        if is_name { None } else { self.possible_column(at) }
    }

    /// Returns the identifier at `at` unless its neighbors show that it is no column. This uses nothing that the finder computed.
    pub(crate) fn possible_column(&self, at: usize) -> Option<&'a str> {
        let tokens = self.tokens;
        let is_value = !matches!(tokens.kind(at + 1), TokenKind::Symbol(b'(' | b'.'))
            && tokens.keyword(before(at)) != "as";
        if is_value { tokens.identifier(at) } else { None }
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

    /// Fills in the columns of each table reference.
    pub(crate) fn collect_columns(&mut self) {
        let tokens = self.tokens;
        let mut seen = BTreeSet::new();
        for at in self.scan.start..tokens.len() {
            let place = self.scan.place(at);
            let names_all_columns = (is_wildcard(tokens, at) && place.clause != Clause::TableName)
                || tokens.keyword(at) == "natural";
            let name = match self.column_token(at) {
                Some(name) => name,
                None if names_all_columns => "*",
                None => continue,
            };

            // A `*` in an outer query selects only what a derived table has named.
            let table_alias = qualifier(tokens, at);
            let is_bare_wildcard = names_all_columns && table_alias.is_none();
            let only_query = is_bare_wildcard.then_some(place.query);
            let is_new = seen.insert((name, table_alias, only_query, names_all_columns));
            if !is_new {
                continue;
            }

            let is_owner = self.owners_of(at);
            for used in &mut self.tables {
                let is_in_scope = only_query.is_none_or(|query| query == used.reference.query);
                if !is_owner(used) || !is_in_scope {
                    continue;
                }
                if names_all_columns {
                    used.columns = used.table.column_names();
                } else {
                    used.columns.extend(columns_named(used.table, name).cloned());
                }
            }
        }

        for used in self.tables.iter_mut().filter(|used| used.reference.is_table_statement) {
            used.columns = used.table.column_names();
        }
    }

    /// Records each function call as harmless or as untrusted.
    pub(crate) fn collect_calls(&mut self) {
        let tokens = self.tokens;
        for at in self.scan.start..tokens.len() {
            if tokens.has_keywords(at, &["next", "value", "for"]) {
                self.facts.functions.insert(format!("{MYSQL_BUILT_IN_SCHEMA}.nextval"));
            }

            let Some(name) = tokens.identifier(at) else { continue };
            if !tokens.is_symbol(at + 1, b'(') {
                continue;
            }
            if self.scan.place(at).clause == Clause::TableName || tokens.keyword(before(at)) == "as"
            {
                continue;
            }

            let written_schema = match qualifier(tokens, at) {
                Some(_) => tokens.exact_identifier(at - 2),
                None => None,
            };
            let schema =
                written_schema.as_deref().or(self.names.database.as_deref()).unwrap_or_default();
            // `count (1)`, with a space, calls a stored function of that name.
            let is_built_in =
                written_schema.is_none() && !self.catalog.may_have_function(schema, name);
            if is_built_in && is_harmless_function(name) {
                self.facts.functions.insert(format!("{MYSQL_BUILT_IN_SCHEMA}.{name}"));
                continue;
            }

            let is_syntax = is_built_in && can_precede_parenthesis(tokens.keyword(at));
            if !is_syntax && name != "load_file" {
                let function = format!("{schema}.{name}");
                self.facts.functions.insert(function.clone());
                self.facts.opaque.insert(OpaqueReason::UntrustedFunction(function));
            }
        }
    }

    /// Counts each name that could be a table as a read of all its columns, so that a fault of the finder is no leak.
    pub(crate) fn collect_missed_tables(&mut self) {
        let tokens = self.tokens;
        let in_table_lists = positions_in_table_lists(tokens);

        for at in self.scan.start..tokens.len() {
            let Some(word) = tokens.identifier(at) else { continue };
            if tokens.is_symbol(before(at), b'.') {
                continue;
            }
            if matches!(self.scan.place(at).clause, Clause::TableName | Clause::InsertColumns)
                || !self.can_follow_table_keyword(at)
            {
                continue;
            }
            let Some(name) = tokens.object_name(at) else { continue };
            let is_column = name.schema.is_none()
                && !starts_table_reference(tokens, before(at))
                && !in_table_lists.contains(&at)
                && self.tables.iter().any(|it| it.table.column(word).is_some());
            if is_column || matches!(tokens.kind(name.tokens.end), TokenKind::Symbol(b'(' | b'.')) {
                continue;
            }
            match self.resolve(&name) {
                ResolvedName::Table(table) => {
                    merge_use(&mut self.facts.reads, relation_use(table, table.column_names()));
                    self.indirect.push(IndirectUse::Whole(
                        "its name is also used for something else; choose another alias",
                        table,
                    ));
                    self.read_view(table, &mut BTreeSet::new());
                }
                ResolvedName::System(schema, table) if name.schema.is_some() => {
                    self.read_system_table(schema, &table)
                }
                ResolvedName::System(..) | ResolvedName::Temporary | ResolvedName::Unknown => {}
            }
        }
    }

    /// Returns false if the previous token shows that `at` is not a table. This uses nothing that the finder computed.
    fn can_follow_table_keyword(&self, at: usize) -> bool {
        let tokens = self.tokens;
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
    pub(crate) fn check_server_files(&mut self) {
        let tokens = self.tokens;
        let uses_file = |at: usize| {
            tokens.identifier(at) == Some("load_file")
                || (tokens.keyword(at) == "into"
                    && matches!(tokens.keyword(at + 1), "outfile" | "dumpfile")
                    && tokens.kind(at + 2) == TokenKind::String)
        };
        if (0..tokens.len()).any(uses_file) {
            self.add_kind(StatementKind::CopyServerFile);
            self.facts
                .opaque
                .insert(OpaqueReason::UnknownNode("access to the server's files".into()));
        }
    }

    /// Adds what a view reads and calls. `seen` has the views that were already added.
    pub(crate) fn read_view(&mut self, view: &'a MysqlTable, seen: &mut BTreeSet<u32>) {
        const VIEWS_MAX: usize = 64;
        let Some(definition) = view.definition.as_ref() else { return };
        if !seen.insert(view.oid) {
            return;
        }

        let name = format!("{}.{}", view.schema, view.name);
        let tokenized =
            crate::syntax::lexer::tokenize(definition.as_bytes(), self.catalog.version, false);
        let tokens = match tokenized {
            Ok(tokens) if tokens.len() > 0 && seen.len() <= VIEWS_MAX => tokens,
            _ => {
                let description =
                    format!("the view {name}, whose definition the edge cannot read,");
                self.facts.opaque.insert(OpaqueReason::UnknownNode(description));
                return;
            }
        };

        let names =
            crate::NameScope { database: Some(view.schema.clone()), ..crate::NameScope::default() };
        let mut inner = StatementAnalyzer::new(&tokens, self.catalog, &names);
        inner.check_server_files();
        inner.read_query(0, seen);

        let has_statistics = inner.system_tables.iter().any(|(_, table)| {
            matches!(table.as_str(), "column_statistics" | "partitions") || is_activity_table(table)
        });
        if self.server_data.is_none() {
            self.server_data = inner.server_data;
        }
        if self.server_data.is_none() && has_statistics {
            self.server_data = Some(name.clone());
        }
        if self.server_counters.is_none() {
            self.server_counters = inner.server_counters;
        }
        self.facts.opaque.extend(inner.facts.opaque);
        self.facts.functions.extend(inner.facts.functions);

        for read in inner.facts.reads {
            if let Some(table) = self.catalog.table(&read.schema, &read.name) {
                self.indirect.push(IndirectUse::View(name.clone(), table, read.columns.clone()));
            }
            merge_use(
                &mut self.facts.reads,
                writ_model::RelationUse { through_view: true, ..read },
            );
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
        for used in self.tables.clone() {
            merge_use(&mut self.facts.reads, relation_use(used.table, used.columns));
            self.read_view(used.table, seen_views);
        }
    }

    fn resolve_references(&mut self) {
        const REFERENCES_MAX: usize = 1_000;
        if self.scan.tables.len() + self.scan.ctes.len() > REFERENCES_MAX {
            self.scan.tables.clear();
            self.facts
                .opaque
                .insert(OpaqueReason::Limit(format!("{REFERENCES_MAX} references to tables")));
            return;
        }

        let database = self.names.database.as_deref().unwrap_or_default();
        let mut cte_names = self.scan.ctes.iter().map(|cte| &cte.name);
        if let Some(name) = cte_names.find(|name| self.shadows_table(database, name)) {
            self.facts.opaque.insert(OpaqueReason::UnknownNode(format!(
                "a CTE with the name of a table, {name},"
            )));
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
                        // The masker replaces this reference, or refuses it.
                        self.add_system_read(schema, &name);
                    } else {
                        self.read_system_table(schema, &name);
                    }
                    self.system_tables.push((reference, name));
                }
                ResolvedName::Temporary => self.session.reads_earlier_values = true,
                ResolvedName::Unknown
                    if self.scan.refers_to_cte(&reference, self.catalog.ignores_name_case) => {}
                ResolvedName::Unknown => self.add_unknown_table(&reference.name),
            }
        }
    }
}
