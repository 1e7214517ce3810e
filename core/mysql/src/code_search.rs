//! Finds everything that a procedure or a trigger can read, also through the routines that it calls.
//!
//! The edge cannot rewrite stored code, so masking decides from this search whether the code could reveal a masked value.
//! A body is not parsed as a program: every name that could be a table, a column or a routine counts as one.

use std::collections::BTreeSet;

use writ_model::{ColumnMasks, ColumnRef, RelationUse, StatementFacts};

use crate::analyzer::{merge_use, relation_use, system_schema};
use crate::catalog::{MysqlCatalog, MysqlRoutine, MysqlTable, RoutineKind};
use crate::column_uses::{columns_named, is_wildcard, possible_column};
use crate::syntax::lexer::{TokenKind, Tokens, tokenize};
use crate::syntax::tokens::{ObjectName, before};

/// The most tokens of stored code that one search reads.
const BODY_TOKENS_MAX: usize = 400_000;
const DEFINITION_VERBS: [&str; 5] = ["alter", "create", "drop", "rename", "truncate"];
const HIDDEN_BODY: &str =
    "it runs code that is unknown, in Oracle's syntax, or hidden from the main login";

/// The use of a table or a view by one statement of stored code.
pub(crate) struct CodeRead<'a> {
    pub(crate) table: &'a MysqlTable,
    pub(crate) columns: BTreeSet<String>,
    /// True if the server checks the use against the caller's privileges.
    pub(crate) is_checked_as_caller: bool,
    /// True if the statement may add rows to the table.
    pub(crate) may_insert: bool,
}

/// The result of a search.
#[derive(Default)]
pub(crate) struct CodeSearch<'a> {
    pub(crate) reads: Vec<CodeRead<'a>>,
    /// The first reason why `reads` may be incomplete.
    pub(crate) gap: Option<&'static str>,
    pub(crate) has_ddl: bool,
    /// The schema and the name of each temporary table that the code may create.
    pub(crate) temporary_tables: Vec<(String, String)>,
    /// True if the code can leave a value in its session, such as in a user variable.
    pub(crate) changes_session: bool,
    /// The routines that remain to be searched. The flag is true if the calling code has the caller's privileges.
    pending: Vec<(&'a MysqlRoutine, bool)>,
    /// The addresses of the routines that were added to `pending`, with the same flag.
    known_routines: BTreeSet<(usize, bool)>,
    known_views: BTreeSet<u32>,
    token_count: usize,
}

/// The data that the stored functions of a statement can return.
#[derive(Debug, Default)]
pub struct FunctionSources {
    /// The columns that their bodies may read.
    pub reads: BTreeSet<RelationUse>,
    /// The results of the functions that may read more. Each is named like a column, so that policy can be asked about it.
    pub unknown_results: Vec<ColumnRef>,
}

impl FunctionSources {
    /// Searches the stored functions that a statement calls, also through views.
    #[must_use]
    pub fn of_statement(facts: &StatementFacts, catalog: &MysqlCatalog) -> Self {
        let mut sources = Self::default();
        for qualified in &facts.functions {
            // The name of a schema or a function can have a dot too.
            for (dot, _) in qualified.match_indices('.') {
                let schema = qualified.get(..dot).unwrap_or_default();
                let name = qualified.get(dot + 1..).unwrap_or_default();
                if catalog.may_have_function(schema, name) {
                    sources.add_function(schema, name, catalog);
                }
            }
        }
        sources
    }

    fn add_function(&mut self, schema: &str, name: &str, catalog: &MysqlCatalog) {
        let function = catalog.routine(schema, name, RoutineKind::Function);
        let search = CodeSearch::of_routine(function, catalog);

        for read in search.reads {
            merge_use(&mut self.reads, relation_use(read.table, read.columns));
        }
        if search.gap.is_some() {
            self.unknown_results.push(ColumnRef {
                schema: schema.to_owned(),
                relation: name.to_owned(),
                column: "result".to_owned(),
            });
        }
    }
}

/// The tokens between two semicolons of a body.
struct BodyStatement<'r> {
    tokens: Tokens,
    default_schema: &'r str,
    runs_as_caller: bool,
}

impl<'a> CodeSearch<'a> {
    /// Searches a procedure or a function, which is `None` if the catalog lacks it. The triggers that it fires are not searched.
    pub(crate) fn of_routine(routine: Option<&'a MysqlRoutine>, catalog: &'a MysqlCatalog) -> Self {
        let mut search = Self::default();
        search.add_routine(routine, true);
        search.search_pending(catalog);
        search
    }

    /// Searches the trigger of `table` with this `body`, and the triggers of all tables that it names.
    pub(crate) fn of_trigger(body: &str, table: &'a MysqlTable, catalog: &'a MysqlCatalog) -> Self {
        let mut search = Self::default();
        search.search_trigger(body, table, catalog);

        let mut known_tables = BTreeSet::from([table.oid]);
        let mut position = 0;
        while let Some(named) = search.reads.get(position).map(|read| read.table) {
            position += 1;
            if known_tables.insert(named.oid) {
                for [_, _, body] in &named.triggers {
                    search.search_trigger(body, named, catalog);
                }
            }
        }
        search
    }

    /// Returns true if the code may read a column that has one of these masks.
    pub(crate) fn may_read_masked_column(&self, masks: &ColumnMasks) -> bool {
        self.gap.is_some()
            || self.reads.iter().any(|read| {
                let of_table = masks.masks_of_relation(&read.table.schema, &read.table.name);
                of_table.is_some_and(|masks| read.columns.iter().any(|it| masks.contains_key(it)))
            })
    }

    fn search_trigger(&mut self, body: &str, table: &'a MysqlTable, catalog: &'a MysqlCatalog) {
        if body.is_empty() {
            self.gap.get_or_insert(HIDDEN_BODY);
        }
        let trigger = MysqlRoutine::without_parameters(&table.schema, body);
        self.search_body(&trigger, false, Some(table), catalog);
        self.search_pending(catalog);
    }

    fn add_routine(&mut self, routine: Option<&'a MysqlRoutine>, is_called_by_caller: bool) {
        let Some(routine) = routine.filter(|routine| !routine.is_hidden()) else {
            self.gap.get_or_insert(HIDDEN_BODY);
            return;
        };

        let runs_as_caller = is_called_by_caller && routine.runs_as_invoker;
        if self.known_routines.insert((std::ptr::from_ref(routine).addr(), runs_as_caller)) {
            self.pending.push((routine, runs_as_caller));
        }
    }

    fn search_pending(&mut self, catalog: &'a MysqlCatalog) {
        while let Some((routine, runs_as_caller)) = self.pending.pop() {
            self.search_body(routine, runs_as_caller, None, catalog);
        }
    }

    /// `own_table` is the table of `NEW` and `OLD`, if the body is a trigger's.
    fn search_body(
        &mut self,
        routine: &MysqlRoutine,
        runs_as_caller: bool,
        own_table: Option<&'a MysqlTable>,
        catalog: &'a MysqlCatalog,
    ) {
        for sql in routine.statements() {
            let is_latin1 = false;
            let tokens = match tokenize(sql.as_bytes(), catalog.version, is_latin1) {
                Ok(tokens) if self.token_count < BODY_TOKENS_MAX => tokens,
                Ok(_) | Err(_) => {
                    self.gap.get_or_insert("Writ cannot analyze its body");
                    self.changes_session = true;
                    return;
                }
            };

            self.token_count += tokens.len();
            let statement =
                BodyStatement { tokens, default_schema: &routine.schema, runs_as_caller };
            self.search_statement(&statement, own_table, catalog);
        }
    }

    fn search_statement(
        &mut self,
        statement: &BodyStatement<'_>,
        own_table: Option<&'a MysqlTable>,
        catalog: &'a MysqlCatalog,
    ) {
        let tokens = &statement.tokens;
        let mut tables = Vec::from_iter(own_table);
        for at in (0..tokens.len()).filter(|at| !tokens.is_symbol(before(*at), b'.')) {
            self.has_ddl |= DEFINITION_VERBS.contains(&tokens.keyword(at));
            self.changes_session |= statement.changes_session_at(at);
            self.gap = self.gap.or_else(|| statement.describe_gap(at));
            self.temporary_tables.extend(statement.temporary_table_created_at(at, catalog));
            if let Some(name) = tokens.object_name(at) {
                tables.extend(self.resolve_name(&name, statement, catalog));
            }
        }
        tables.sort_by_key(|table| table.oid);
        tables.dedup_by_key(|table| table.oid);

        // The server does not check the privileges on the columns of these joins.
        let is_checked_as_caller =
            statement.runs_as_caller && !statement.has_any(&["using", "natural"]);
        let may_insert = statement.has_any(&["insert", "replace"]);
        for table in tables {
            let columns = statement.columns_read(table);
            self.reads.push(CodeRead { table, columns, is_checked_as_caller, may_insert });
            if table.definition.is_some() && self.known_views.insert(table.oid) {
                self.add_tables_of_view(table, may_insert, catalog);
            }
        }
    }

    /// Adds the routine that a name may call, and returns the table that it may stand for.
    fn resolve_name(
        &mut self,
        name: &ObjectName,
        statement: &BodyStatement<'_>,
        catalog: &'a MysqlCatalog,
    ) -> Option<&'a MysqlTable> {
        let tokens = &statement.tokens;
        let schema = name.schema.as_deref().unwrap_or(statement.default_schema);
        let previous_word = tokens.keyword(before(name.tokens.start));
        let table = catalog.table(schema, &name.name);
        let is_foreign = name.schema.is_some() && table.is_none();

        // The server ignores accents in the name of a routine.
        let may_be_function = is_foreign
            || (table.is_none() && !name.name.is_ascii())
            || catalog.may_have_function(schema, &name.name.to_lowercase());
        if previous_word == "call" {
            let procedure = catalog.routine(schema, &name.name, RoutineKind::Procedure);
            self.add_routine(procedure, statement.runs_as_caller);
        } else if may_be_function && tokens.is_symbol(name.tokens.end, b'(') {
            let function = catalog.routine(schema, &name.name, RoutineKind::Function);
            self.add_routine(function, statement.runs_as_caller);
        }

        let is_listed = matches!(previous_word, "from" | "join" | "table");
        if is_foreign && (is_listed || system_schema(schema).is_some()) {
            self.gap.get_or_insert("it reads a table that is not in Writ's catalog");
        }
        table
    }

    fn add_tables_of_view(
        &mut self,
        view: &MysqlTable,
        may_insert: bool,
        catalog: &'a MysqlCatalog,
    ) {
        let facts = crate::analyze_view(view, catalog, &ColumnMasks::default()).facts;
        if !facts.opaque.is_empty() || facts.reads.iter().any(|read| read.oid == 0) {
            self.gap.get_or_insert("it reads a view that Writ cannot analyze");
        }

        for read in facts.reads {
            if let Some(table) = catalog.table(&read.schema, &read.name) {
                let columns = read.columns;
                self.reads.push(CodeRead {
                    table,
                    columns,
                    is_checked_as_caller: false,
                    may_insert,
                });
            }
        }
    }
}

impl BodyStatement<'_> {
    fn has_any(&self, words: &[&str]) -> bool {
        (0..self.tokens.len()).any(|at| words.contains(&self.tokens.keyword(at)))
    }

    fn temporary_table_created_at(
        &self,
        at: usize,
        catalog: &MysqlCatalog,
    ) -> Option<(String, String)> {
        let tokens = &self.tokens;
        if !tokens.has_keywords(at, &["temporary", "table"]) || tokens.keyword(before(at)) == "drop"
        {
            return None;
        }

        let name = tokens.object_name(tokens.skip_phrase(at + 2, &["if", "not", "exists"]))?;
        let schema = name.schema.as_deref().unwrap_or(self.default_schema);
        Some((catalog.normalize_name(schema), catalog.normalize_name(&name.name)))
    }

    /// Describes the construct at `at` if it can read what no name in the body shows.
    fn describe_gap(&self, at: usize) -> Option<&'static str> {
        let tokens = &self.tokens;
        let declares_handler = matches!(tokens.keyword(before(at)), "continue" | "exit" | "undo");
        match tokens.keyword(at) {
            "prepare" | "execute" => Some("it runs dynamic SQL"),
            "handler" if !declares_handler => Some("it uses HANDLER"),
            "desc" if tokens.keyword(at + 1) == "select" => Some("it shows a plan"),
            "explain" | "describe" | "analyze" => Some("it shows a plan"),
            "show" | "diagnostics" => Some("it reads the server's state"),
            "checksum" if tokens.keyword(at + 1) == "table" => {
                Some("it computes a table's checksum")
            }
            "load_file" | "outfile" | "dumpfile" => Some("it uses the server's files"),
            _ => None,
        }
    }

    /// Returns true if the token at `at` may assign to a variable of the session.
    fn changes_session_at(&self, at: usize) -> bool {
        let tokens = &self.tokens;
        let previous = before(at);
        if !matches!(tokens.kind(at), TokenKind::UserVariable | TokenKind::SystemVariable) {
            let has_argument = tokens.is_symbol(at + 1, b'(') && !tokens.is_symbol(at + 2, b')');
            return (tokens.keyword(at) == "last_insert_id" && has_argument)
                || (tokens.keyword(previous) == "set"
                    && matches!(tokens.keyword(at), "session" | "local"));
        }

        // Skip the earlier items of a list such as `INTO a, @b`.
        let mut list_start = at;
        while tokens.is_symbol(before(list_start), b',') {
            list_start = before(before(list_start));
        }

        tokens.is_symbol(at + 1, b':')
            || matches!(tokens.keyword(before(list_start)), "into" | "set")
            || (tokens.is_symbol(previous, b',') && tokens.is_symbol(at + 1, b'='))
            || self.has_any(&["call", "diagnostics"])
    }

    /// Returns the columns of `table` that the statement may read. The column list of an `INSERT` reads none.
    fn columns_read(&self, table: &MysqlTable) -> BTreeSet<String> {
        let tokens = &self.tokens;
        let mut columns = BTreeSet::new();
        let mut at = 0;
        while at < tokens.len() {
            if is_wildcard(tokens, at) || matches!(tokens.keyword(at), "natural" | "table") {
                return table.column_names();
            }
            if let Some(name) = possible_column(tokens, at) {
                columns.extend(columns_named(table, name).cloned());
            }
            at = self.end_of_insert_columns(at).unwrap_or(at + 1);
        }
        columns
    }

    /// Returns the position after `INTO table (column, …)`, if that starts at `at`.
    fn end_of_insert_columns(&self, at: usize) -> Option<usize> {
        let tokens = &self.tokens;
        if tokens.keyword(at) != "into" {
            return None;
        }

        let open = tokens.object_name(at + 1)?.tokens.end;
        let end = tokens.skip_group(open);
        let is_list = tokens.split_at_commas(open + 1..end - 1).iter().all(|item| item.len() == 1);
        (tokens.is_symbol(open, b'(') && is_list).then_some(end)
    }
}
