//! Finds the columns that a statement fills from sensitive columns (E12).
//!
//! The pass reads the tokens by recursive descent. It ignores filters, joins, grouping and ordering, which pass on no tag.

mod definitions;
mod queries;
mod results;
mod routines;
mod triggers;
mod values;
mod writes;

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

use writ_decision::flows::{
    FlowContext, FlowTrace, Row, Scope, Sources, StatementFlows, TableName, ValueForm,
};
use writ_model::StatementKind;

pub use self::results::result_positions_of;
use self::routines::{ActiveCall, BODY_TOKENS_MAX};
pub use self::triggers::build_catalog;
use crate::NameScope;
use crate::catalog::MysqlCatalog;
use crate::syntax::lexer::{TokenKind, Tokens, tokenize};
use crate::syntax::tokens::ObjectName;

/// The most queries that are traced in one statement. Any further one counts as reading all that the statement reads.
const QUERIES_MAX: usize = 20_000;
/// The same for the depth of nested queries, expressions and views.
const DEPTH_MAX: usize = 100;

/// Returns what must happen because of the sensitive data that `sql` stores, or `None` if nothing must.
pub(crate) fn trace_flows(
    sql: &[u8],
    catalog: &MysqlCatalog,
    names: &NameScope,
    uses_variables: bool,
    context: FlowContext<'_>,
) -> Option<StatementFlows> {
    use StatementKind as K;
    let has_kind = |kinds: &[K]| kinds.iter().any(|kind| context.facts.kinds.contains(kind));
    let sets_insert_id = context.facts.functions.iter().any(|it| it.ends_with(".last_insert_id"));
    let stores_values =
        uses_variables || sets_insert_id || has_kind(&[K::Insert, K::Update, K::Set]);
    let defines_relation = ["table", "view"].iter().any(|it| context.facts.ddl.kinds.contains(*it));
    // Calls of routines are opaque, and so are the other statements that run SQL.
    let may_run_code = !context.facts.opaque.is_empty();
    let may_move_data =
        defines_relation || may_run_code || (stores_values && context.may_read_sensitive_data());
    if !may_move_data && !context.may_involve_program() {
        return None;
    }

    let tokens = tokenize(sql, catalog.version, names.is_latin1).ok()?;
    let mut tracer = FlowTracer::new(catalog, names, context);
    tracer.trace_statement(&tokens, 0..tokens.len());
    if has_kind(&[K::Select, K::Insert, K::Update, K::Delete, K::Set]) {
        tracer.trace_skipped_effects(&tokens);
    }
    if context.facts.rows.has_returning {
        tracer.trace.return_rows(&Row::unknown(tracer.unknown_sources()));
    }
    tracer.trace.finish()
}

/// The state of the pass over one statement.
struct FlowTracer<'a> {
    trace: FlowTrace<'a>,
    catalog: &'a MysqlCatalog,
    names: &'a NameScope,
    /// The database of names that have none: the session's, or that of the current view or routine.
    database: String,
    scope: Scope,
    /// The CTEs in scope, the innermost last.
    ctes: Vec<(String, Row)>,
    /// The row that an upsert has tried to insert.
    inserted: Option<Row>,
    /// The routines whose bodies are being traced, the innermost last.
    calls: Vec<ActiveCall<'a>>,
    /// The calls and the assignments that were traced, each as the address of its statement's SQL and its position.
    traced_effects: BTreeSet<(usize, usize)>,
    /// The results of the views that routines have created.
    views: BTreeMap<TableName, Row>,
    /// The number of tokens of stored code that may still be traced.
    body_tokens_left: usize,
    /// The tables that a routine has dropped. That may depend on a condition, so they can still be read.
    dropped: BTreeSet<TableName>,
    /// True if stored code may store values that the trace has missed.
    has_gaps: bool,
    depth: usize,
    queries_left: usize,
}

impl<'a> FlowTracer<'a> {
    fn new(catalog: &'a MysqlCatalog, names: &'a NameScope, context: FlowContext<'a>) -> Self {
        Self {
            trace: FlowTrace::new(context),
            catalog,
            names,
            database: names.database.clone().unwrap_or_default(),
            scope: Scope::default(),
            ctes: Vec::new(),
            inserted: None,
            calls: Vec::new(),
            traced_effects: BTreeSet::new(),
            views: BTreeMap::new(),
            body_tokens_left: BODY_TOKENS_MAX,
            dropped: BTreeSet::new(),
            has_gaps: false,
            depth: 0,
            queries_left: QUERIES_MAX,
        }
    }

    fn trace_statement(&mut self, tokens: &Tokens, range: Range<usize>) {
        let start = range.start;
        match tokens.keyword(start) {
            "insert" | "replace" => self.trace_insert(tokens, range),
            "update" => self.trace_update(tokens, range),
            "create" | "alter" => self.trace_definition(tokens),
            "rename" => self.trace_rename_tables(tokens),
            "set" if tokens.keyword(start + 1) == "statement" => {
                let inner = tokens.find_keyword(range.clone(), &["for"]) + 1..range.end;
                self.trace_nested_sql(&tokens.text(inner));
            }
            // Only SQL that is written as one literal can be followed.
            "prepare" => self.trace_dynamic_sql(tokens, start + 3),
            "execute" => self.trace_dynamic_sql(tokens, start + 2),
            "set" => self.trace_set(tokens, start + 1..range.end),
            "call" => self.trace_procedure_call(tokens, start + 1),
            "with" => {
                let body_start = self.add_ctes(tokens, range.clone());
                self.descend(|tracer| tracer.trace_statement(tokens, body_start..range.end));
            }
            // MariaDB's ANALYZE runs its statement.
            "analyze" => {
                let verb = tokens.find_keyword(range.clone(), &["insert", "replace", "update"]);
                self.trace_statement(tokens, verb..range.end);
            }
            "do" => drop(self.trace_value(tokens, start + 1..range.end)),
            "explain" | "describe" | "desc" | "drop" | "delete" => {}
            _ => {
                let result = self.trace_query(tokens, range.clone());
                let last = range.end.saturating_sub(1);
                if tokens.keyword(last.saturating_sub(1)) == "limit"
                    && tokens.text(last..range.end) == "0"
                {
                    self.trace.return_no_rows();
                } else {
                    self.trace.return_rows(&result);
                }
            }
        }
    }

    /// Traces a statement that another one runs. The readers of DDL expect its verb to be the first token.
    fn trace_nested_sql(&mut self, sql: &str) {
        let tokens = self.tokenize_stored_sql(sql);
        let traced = tokens.and_then(|tokens| {
            self.spend_tokens(tokens.len())?;
            self.descend(|tracer| tracer.trace_statement(&tokens, 0..tokens.len()))
        });
        self.has_gaps |= traced.is_none();
    }

    /// Traces the SQL in the string literal at `at`.
    fn trace_dynamic_sql(&mut self, tokens: &Tokens, at: usize) {
        let literal = tokens.text(at..at + 1);
        let inner = literal.get(1..literal.len().saturating_sub(1));
        match inner {
            Some(sql) if tokens.kind(at) == TokenKind::String => {
                self.trace_nested_sql(&sql.replace("''", "'").replace("\\'", "'"));
            }
            Some(_) | None => self.note_computed_sql(),
        }
    }

    /// Returns the form in which the current statement gets masked columns. The edge cannot rewrite a routine.
    fn value_form(&self) -> ValueForm {
        if self.calls.is_empty() { ValueForm::Masked } else { ValueForm::Real }
    }

    /// Returns the sources of a value whose origin is unknown: all that the statement and the current routine have read.
    fn unknown_sources(&self) -> Sources {
        let mut sources = self.trace.unknown_sources();
        if let Some(call) = self.calls.last() {
            sources.add(&call.reads);
        }
        sources
    }

    /// Runs `work` one level deeper, or returns `None` at the limit.
    fn descend<T>(&mut self, work: impl FnOnce(&mut Self) -> T) -> Option<T> {
        if self.depth >= DEPTH_MAX {
            return None;
        }
        self.depth += 1;
        let result = work(self);
        self.depth -= 1;
        Some(result)
    }

    /// Returns the schema and the name of a table, in the form in which the server compares them.
    fn full_name(&self, name: &ObjectName) -> (String, String) {
        let schema = name.schema.as_deref().unwrap_or(&self.database);
        (self.catalog.normalize_name(schema), self.catalog.normalize_name(&name.name))
    }

    fn temporary_table(&self, name: &ObjectName) -> TableName {
        let (schema, name) = self.full_name(name);
        TableName::temporary(&format!("{schema}.{name}"))
    }

    fn permanent_table(&self, name: &ObjectName) -> TableName {
        let (schema, name) = self.full_name(name);
        match self.catalog.table(&schema, &name) {
            Some(table) => TableName::new(&table.schema, &table.name),
            None => TableName::new(&schema, &name),
        }
    }

    /// Returns the table that a name refers to. A temporary table hides another.
    fn resolve_table(&self, name: &ObjectName) -> TableName {
        let temporary = self.temporary_table(name);
        let permanent = self.permanent_table(name);

        // The session's names lack the temporary tables that routines have created.
        let is_temporary = self.names.temporary_tables.contains(&self.full_name(name))
            || self.exists(&temporary)
            || (!self.exists(&permanent) && self.trace.knows_temporary_table(&temporary));
        if is_temporary { temporary } else { permanent }
    }

    /// Returns the columns of a table. The invisible ones are marked.
    fn table_row(&self, table: &TableName, form: ValueForm) -> Row {
        let mut row = self.trace.table_row(table, form);
        let Some(described) = self.catalog.table(&table.schema, &table.name) else { return row };

        for column in &mut row.columns {
            let own = column.name.as_deref().and_then(|name| described.column(name));
            column.is_hidden = own.is_some_and(|it| it.is_invisible);
        }
        row
    }
}

/// Returns the tokens inside the parentheses that open at `at`.
fn inside(tokens: &Tokens, at: usize) -> Range<usize> {
    at + 1..tokens.skip_group(at) - 1
}

/// Returns the names in the parentheses that open at `at`, without their qualifiers.
fn name_list(tokens: &Tokens, at: usize) -> Vec<String> {
    let items = tokens.split_at_commas(inside(tokens, at));
    items
        .into_iter()
        .filter_map(|it| tokens.exact_identifier(tokens.skip_qualifiers(it.start)))
        .collect()
}

/// Returns true if a query starts at `at`, perhaps in parentheses.
fn starts_query(tokens: &Tokens, at: usize) -> bool {
    let first = (at..tokens.len()).find(|at| !tokens.is_symbol(*at, b'(')).unwrap_or(at);
    match tokens.keyword(first) {
        "select" | "with" | "table" => true,
        // `VALUES(column)` is a function.
        "values" => tokens.keyword(first + 1) == "row" || tokens.identifier(first + 2).is_none(),
        _ => false,
    }
}
