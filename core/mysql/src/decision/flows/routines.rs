//! Follows values through the stored functions and procedures that a statement calls.
//!
//! A body is not parsed as a program. Its statements are found by keyword, and each counts as run.

use std::collections::BTreeMap;
use std::mem::{replace, take};
use std::ops::Range;

use writ_decision::flows::{Row, Sources, TableName, ValueForm};

use super::{FlowTracer, inside, starts_query};
use crate::catalog::{MysqlRoutine, MysqlTable, RoutineKind};
use crate::syntax::lexer::{TokenKind, Tokens, tokenize};
use crate::syntax::tokens::before;

/// The most tokens of stored code that are traced for one statement. Other sessions wait meanwhile.
pub(super) const BODY_TOKENS_MAX: usize = 400_000;
/// The deepest chain of calls that is traced.
const CALL_DEPTH_MAX: usize = 16;
/// The number of times that a body with a loop or a cursor is traced, because a value can reach an earlier statement.
const LOOP_PASSES: usize = 3;

const DATA_VERBS: [&str; 12] = [
    "call", "declare", "execute", "fetch", "insert", "prepare", "replace", "return", "select",
    "set", "update", "with",
];
const DEFINITION_VERBS: [&str; 4] = ["alter", "create", "drop", "rename"];
const LOOP_WORDS: [&str; 5] = ["cursor", "for", "loop", "repeat", "while"];

/// A routine whose body is being traced.
#[derive(Default)]
pub(super) struct ActiveCall<'a> {
    routine: Option<&'a MysqlRoutine>,
    /// The table whose row `NEW` is, if the routine is a trigger.
    trigger_table: Option<TableName>,
    /// The parameters, the local variables and the cursors, by their names in lowercase.
    variables: BTreeMap<String, Row>,
    /// The sources of its arguments, and of the tables that it has read.
    pub(super) reads: Sources,
    /// The sources of the conditions of each open IF or CASE. They pass to variables and to the result.
    conditions: Vec<Sources>,
    /// The sources of a function's result.
    result: Sources,
}

impl ActiveCall<'_> {
    /// Returns the sources of the conditions under which the current statement runs.
    fn condition_sources(&self) -> Sources {
        let mut all = Sources::default();
        self.conditions.iter().for_each(|sources| all.add(sources));
        all
    }
}

impl<'a> FlowTracer<'a> {
    /// Returns the routine whose name is at `at`, and the position after that name.
    fn find_routine(
        &self,
        tokens: &Tokens,
        at: usize,
        kind: RoutineKind,
    ) -> Option<(&'a MysqlRoutine, usize)> {
        let name = tokens.object_name(at)?;
        let schema = name.schema.as_deref().unwrap_or(&self.database);
        Some((self.catalog.routine(schema, &name.name, kind)?, name.tokens.end))
    }

    /// Returns the stored function that is called at `at`, and the position of its parenthesis.
    pub(super) fn find_stored_function(
        &self,
        tokens: &Tokens,
        at: usize,
    ) -> Option<(&'a MysqlRoutine, usize)> {
        if !tokens.is_symbol(tokens.skip_qualifiers(at) + 1, b'(') {
            return None;
        }
        self.find_routine(tokens, at, RoutineKind::Function)
    }

    /// Records what a function stores, and returns the sources of its result. Its arguments start at the parenthesis `open`.
    pub(super) fn trace_function_call(
        &mut self,
        tokens: &Tokens,
        function: &'a MysqlRoutine,
        open: usize,
    ) -> Sources {
        let arguments = self.trace_arguments(tokens, open);
        let values: Vec<Sources> = arguments.into_iter().map(|(_, sources)| sources).collect();

        // The body can be hidden, and a built-in function can have the same name.
        let mut result = self.trace_body(function, &values).result;
        values.iter().for_each(|sources| result.add(sources));
        result
    }

    /// Traces the calls and the `:=` in the clauses of a statement that pass on no tag, such as its filter.
    pub(super) fn trace_skipped_effects(&mut self, tokens: &Tokens) {
        for at in 0..tokens.len() {
            let is_traced = self.traced_effects.contains(&(tokens.sql.as_ptr().addr(), at));
            if is_traced || tokens.is_symbol(before(at), b'.') {
                continue;
            }

            // The reader of `SET` has traced the assignments that start its items.
            let assigns =
                tokens.kind(at) == TokenKind::UserVariable && tokens.is_symbol(at + 1, b':');
            if assigns && !is_item_of_set(at, tokens) {
                self.assign_variable(tokens, at, &self.unknown_sources());
            } else if let Some((function, _)) = self.find_stored_function(tokens, at) {
                let arguments = vec![self.unknown_sources(); function.parameters.len()];
                self.trace_body(function, &arguments);
            }
        }
    }

    /// Records what the procedure whose name is at `name_at` stores, also in its output arguments.
    pub(super) fn trace_procedure_call(&mut self, tokens: &Tokens, name_at: usize) {
        let Some((procedure, open)) = self.find_routine(tokens, name_at, RoutineKind::Procedure)
        else {
            self.has_gaps = true;
            return;
        };
        let (positions, values): (Vec<_>, Vec<_>) =
            self.trace_arguments(tokens, open).into_iter().unzip();
        let call = self.trace_body(procedure, &values);

        for (parameter, at) in procedure.parameters.iter().zip(positions) {
            let Some(value) = call.variables.get(&parameter.name) else { continue };
            match tokens.kind(at) {
                _ if !parameter.is_output => {}
                TokenKind::Symbol(b'?') => self.trace.return_rows(value),
                _ => self.assign_variable(tokens, at, &value.all_sources()),
            }
        }
    }

    /// Returns the position and the sources of each argument in the parentheses at `open`, which a procedure need not have.
    fn trace_arguments(&mut self, tokens: &Tokens, open: usize) -> Vec<(usize, Sources)> {
        if !tokens.is_symbol(open, b'(') {
            return Vec::new();
        }
        let arguments = tokens.split_at_commas(inside(tokens, open));
        arguments.into_iter().map(|it| (it.start, self.trace_value(tokens, it))).collect()
    }

    /// Records what a trigger on `table` stores.
    pub(super) fn trace_trigger(&mut self, trigger: &'a MysqlRoutine, table: &MysqlTable) {
        let name = TableName::new(&table.schema, &table.name);
        let row = self.trace.table_row(&name, ValueForm::Real);
        let call = ActiveCall {
            routine: Some(trigger),
            trigger_table: Some(name),
            reads: row.all_sources(),
            variables: [("new".to_owned(), row.clone()), ("old".to_owned(), row)].into(),
            ..ActiveCall::default()
        };
        self.trace_statements(trigger, call);
    }

    /// Records what a routine stores, and returns its final state.
    pub(super) fn trace_body(
        &mut self,
        routine: &'a MysqlRoutine,
        arguments: &[Sources],
    ) -> ActiveCall<'a> {
        let mut call = ActiveCall { routine: Some(routine), ..ActiveCall::default() };
        for (parameter, sources) in routine.parameters.iter().zip(arguments) {
            let value = if parameter.is_input { sources.clone() } else { Sources::default() };
            call.reads.add(&value);
            call.variables.insert(parameter.name.clone(), Row::unknown(value));
        }

        // A recursive routine is followed into itself once.
        let active = self.calls.iter().filter_map(|it| it.routine);
        let is_repeated = active.filter(|it| std::ptr::eq(*it, routine)).count() > 1;
        if is_repeated || self.body_tokens_left == 0 || self.calls.len() >= CALL_DEPTH_MAX {
            self.has_gaps = true;
            return call;
        }
        self.trace_statements(routine, call)
    }

    fn trace_statements(
        &mut self,
        routine: &'a MysqlRoutine,
        call: ActiveCall<'a>,
    ) -> ActiveCall<'a> {
        let texts = routine.statements();
        let statements: Vec<Tokens> =
            texts.iter().filter_map(|sql| self.tokenize_stored_sql(sql)).collect();
        if routine.is_hidden() || statements.len() < texts.len() {
            self.note_unreadable_routine(routine);
        }
        let has_loop =
            statements.iter().any(|it| it.find_keyword(0..it.len(), &LOOP_WORDS) < it.len());

        // The body sees none of the caller's names.
        let outer_scope = take(&mut self.scope);
        let outer_ctes = take(&mut self.ctes);
        let outer_inserted = self.inserted.take();
        let outer_database = replace(&mut self.database, routine.schema.clone());
        let outer_effects = take(&mut self.traced_effects);
        let is_call_conditional = self.trace.is_conditional;
        self.calls.push(call);

        for pass in 0..if has_loop { LOOP_PASSES } else { 1 } {
            for statement in &statements {
                if self.spend_tokens(statement.len()).is_some() {
                    self.trace_body_statement(statement, pass == 0);
                    self.trace_skipped_effects(statement);
                }
                self.trace.is_conditional = is_call_conditional;
                self.ctes.clear();
            }
        }

        self.traced_effects = outer_effects;
        self.scope = outer_scope;
        self.ctes = outer_ctes;
        self.inserted = outer_inserted;
        self.database = outer_database;
        self.calls.pop().unwrap_or_default()
    }

    fn note_unreadable_routine(&mut self, routine: &MysqlRoutine) {
        self.has_gaps = true;

        // Without such a reason, the statement calls a built-in function of the same name.
        if self.trace.context.facts.opaque.is_empty() {
            return;
        }
        let remedy = match self.catalog.missing_routine_privilege() {
            Some(privilege) if routine.is_body_denied => {
                format!("a DBA can make it readable by granting {privilege} to the main login")
            }
            Some(_) | None => "define it again without the SQL modes ORACLE and MSSQL".to_owned(),
        };
        let name = format!("{}.{}", routine.schema, routine.name);
        self.trace.note_unreadable_routine(&name, &remedy);
    }

    /// Records that the current routine runs SQL that it has computed, probably from the literals in its body.
    pub(super) fn note_computed_sql(&mut self) {
        self.has_gaps = true;
        let Some(routine) = self.calls.last().and_then(|call| call.routine) else { return };

        let mut literals = Vec::new();
        for tokens in routine.statements().iter().filter_map(|sql| self.tokenize_stored_sql(sql)) {
            let positions = (0..tokens.len()).filter(|at| tokens.kind(*at) == TokenKind::String);
            literals.extend(positions.map(|at| tokens.text(at..at + 1).into_owned()));
        }
        self.trace.note_computed_sql(&literals.join(" "));
    }

    /// Counts tokens against the limit of the trace. Returns `None` once that is reached.
    pub(super) fn spend_tokens(&mut self, count: usize) -> Option<()> {
        self.body_tokens_left = self.body_tokens_left.saturating_sub(count.max(1));
        self.has_gaps |= self.body_tokens_left == 0;
        (self.body_tokens_left > 0).then_some(())
    }

    pub(super) fn tokenize_stored_sql(&self, sql: &str) -> Option<Tokens> {
        let is_latin1 = false;
        tokenize(sql.as_bytes(), self.catalog.version, is_latin1).ok()
    }

    /// Traces the tokens between two semicolons. DDL counts only in the first pass, because a repeated swap would undo itself.
    fn trace_body_statement(&mut self, tokens: &Tokens, is_first_pass: bool) {
        let start = self.trace_control_words(tokens);
        let statement = start..tokens.len();
        self.trace.is_conditional |= self.calls.last().is_some_and(|it| !it.conditions.is_empty());

        match tokens.keyword(start) {
            _ if statement.is_empty() => {}
            "declare" => self.trace_declaration(tokens, statement),
            "fetch" => {
                let cursor_at = tokens.skip_keywords(start + 1, &["next", "from"]);
                let row = self.local_variable(tokens, cursor_at).cloned().unwrap_or_default();
                self.trace_into_variables(tokens, statement, &row);
            }
            "return" => {
                let sources = self.trace_value(tokens, start + 1..tokens.len());
                if let Some(call) = self.calls.last_mut() {
                    call.result.add(&sources);
                    call.result.add(&call.condition_sources());
                }
            }
            // Such a query returns no rows to the client.
            "select" | "" if tokens.find_keyword(statement.clone(), &["into"]) < tokens.len() => {
                self.trace_query(tokens, statement);
            }

            verb if DEFINITION_VERBS.contains(&verb) && !is_first_pass => {}
            "drop" => {
                if let Some(own) = self.tokenize_stored_sql(&tokens.text(statement)) {
                    self.trace_drop_tables(&own);
                }
            }
            verb if DEFINITION_VERBS.contains(&verb) => {
                self.trace_nested_sql(&tokens.text(statement))
            }
            _ => self.trace_statement(tokens, statement),
        }
    }

    /// Returns the position of a statement after labels, conditions and the heads of blocks, loops and handlers.
    fn trace_control_words(&mut self, tokens: &Tokens) -> usize {
        let mut condition_end = 0;
        for at in tokens.top_level(0..tokens.len()) {
            let word = tokens.keyword(at);
            let is_function =
                matches!(word, "insert" | "replace") && tokens.is_symbol(at + 1, b'(');
            let is_handler = word == "declare" && tokens.keyword(at + 2) == "handler";
            if at < condition_end || is_function || is_handler || tokens.is_symbol(before(at), b'.')
            {
                continue;
            }

            let may_start_statement = at == 0
                || matches!(tokens.keyword(at - 1), "begin" | "do" | "else" | "loop" | "then");
            let starts_enclosed_query =
                may_start_statement && tokens.is_symbol(at, b'(') && starts_query(tokens, at);
            if starts_enclosed_query
                || DATA_VERBS.contains(&word)
                || DEFINITION_VERBS.contains(&word)
            {
                return at;
            }

            if matches!(word, "if" | "case" | "elseif" | "when") {
                condition_end = tokens.find_keyword(at..tokens.len(), &["then"]);
                self.trace_condition(tokens, at..condition_end);
                if condition_end == tokens.len() {
                    condition_end = at;
                }
            }

            // MariaDB's `FOR record IN (query) DO` can also name a cursor.
            if word == "for" && tokens.keyword(at + 2) == "in" {
                let row = match self.local_variable(tokens, at + 3) {
                    Some(cursor) => cursor.clone(),
                    None if tokens.is_symbol(at + 3, b'(') => {
                        self.trace_query(tokens, inside(tokens, at + 3))
                    }
                    None => Row::default(),
                };
                self.assign_local_variable(tokens, at + 1, &row);
            }
        }
        tokens.len()
    }

    /// Records the words from `IF`, `CASE`, `ELSEIF` or `WHEN` up to `THEN`, or the end of such a statement.
    fn trace_condition(&mut self, tokens: &Tokens, words: Range<usize>) {
        let sources = self.trace_value(tokens, words.start + 1..words.end);
        let Some(call) = self.calls.last_mut() else { return };

        // Without THEN, the word is a function or an expression in the condition of a loop.
        let has_then = words.end < tokens.len();
        match tokens.keyword(words.start) {
            _ if tokens.keyword(before(words.start)) == "end" => drop(call.conditions.pop()),
            "if" | "case" if has_then => call.conditions.push(sources),
            _ => call.conditions.last_mut().into_iter().for_each(|open| open.add(&sources)),
        }
    }

    /// Records `DECLARE name CURSOR FOR query`, or `DECLARE names type [DEFAULT value]`.
    fn trace_declaration(&mut self, tokens: &Tokens, statement: Range<usize>) {
        let name_at = statement.start + 1;
        if tokens.keyword(name_at + 1) == "cursor" {
            let query_at = tokens.find_keyword(statement.clone(), &["for"]) + 1;
            let row = self.trace_query(tokens, query_at.min(statement.end)..statement.end);
            return self.assign_local_variable(tokens, name_at, &row);
        }

        let default_at = tokens.find_keyword(statement.clone(), &["default"]);
        let value = Row::unknown(self.trace_value(tokens, default_at + 1..statement.end));
        for name in tokens.split_at_commas(name_at..default_at) {
            self.assign_local_variable(tokens, name.start, &value);
        }
    }

    /// Returns the values of the current routine's variable whose name is at `at`.
    pub(super) fn local_variable(&self, tokens: &Tokens, at: usize) -> Option<&Row> {
        self.calls.last()?.variables.get(&tokens.identifier(at)?.to_lowercase())
    }

    /// Adds `row` to the values of the current routine's variable whose name is at `at`.
    pub(super) fn assign_local_variable(&mut self, tokens: &Tokens, at: usize, row: &Row) {
        let (Some(call), Some(name)) = (self.calls.last_mut(), tokens.identifier(at)) else {
            return;
        };

        let mut row = row.clone();
        row.merge(&Row::unknown(call.condition_sources()));

        // A trigger's later statements see the assigned value too, but get its tags through that column.
        if let Some(table) = &call.trigger_table
            && name == "new"
            && tokens.is_symbol(at + 1, b'.')
        {
            let column = tokens.exact_identifier(at + 2);
            return self.trace.store(table, column.as_deref(), &row.all_sources());
        }

        let known = call.variables.entry(name.to_lowercase()).or_insert_with(|| row.clone());
        if known.columns.len() != row.columns.len() {
            known.forget_positions();
        }
        known.merge(&row);
    }
}

/// Returns true if the variable at `at` starts an item of a `SET` statement.
fn is_item_of_set(at: usize, tokens: &Tokens) -> bool {
    let set_at = tokens.find_keyword(0..at, &["set"]);
    set_at < at && tokens.split_at_commas(set_at + 1..tokens.len()).iter().any(|it| it.start == at)
}
