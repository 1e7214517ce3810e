//! Finds the columns that a query string fills from sensitive columns (E12).
//!
//! The pass has its own simple name resolution, because it must also follow the tables that the query string creates. It
//! ignores filters, joins, grouping and ordering, which pass on no tag.

mod blocks;
mod calls;
mod definitions;
mod queries;
mod values;
mod writes;

use std::collections::BTreeMap;

use pg_query::{Node, NodeEnum, protobuf as pb};
use writ_decision::flows::{
    FlowContext, FlowTrace, Row, Scope, Sources, StatementFlows, TableName, ValueForm,
};
use writ_model::StatementKind;

use crate::names::search_path::{NameContext, TEMP_SCHEMA_ALIAS};
use crate::syntax_tree::parse;

/// The most queries that are traced in one query string. Any further one counts as reading all that the string reads.
const QUERIES_MAX: usize = 20_000;

/// Returns what must happen because of the sensitive data that `text` stores, or `None` if nothing must.
pub(crate) fn trace_flows(
    text: &str,
    names: &NameContext,
    context: FlowContext<'_>,
) -> Option<StatementFlows> {
    if !may_move_sensitive_data(&context) {
        return None;
    }

    let traced = parse::with_enough_stack(text, crate::REWRITE_EXTRA_DEPTH, || {
        let mut tracer = FlowTracer::new(names, context);
        for raw in &mut parse::parse(text)?.stmts {
            if let Some(statement) = raw.stmt.as_deref_mut().and_then(|it| it.node.as_mut()) {
                tracer.trace_clients_statement(statement);
            }
        }
        Ok(Some(tracer.trace.finish()))
    });
    traced.ok().flatten()
}

fn may_move_sensitive_data(context: &FlowContext<'_>) -> bool {
    use StatementKind as K;
    let facts = context.facts;
    let has_kind = |kinds: &[K]| kinds.iter().any(|kind| facts.kinds.contains(kind));

    let stores_values = has_kind(&[K::Insert, K::Update, K::Merge])
        || facts.functions.contains("pg_catalog.set_config");
    let calls_user_code = facts.functions.iter().any(|name| !name.starts_with("pg_catalog."));
    has_kind(&[K::Create, K::Alter, K::AlterNew, K::Do, K::Call])
        || calls_user_code
        || context.may_involve_program()
        || (stores_values && context.may_read_sensitive_data())
}

/// The state of the pass over one query string.
struct FlowTracer<'a> {
    trace: FlowTrace<'a>,
    names: &'a NameContext,
    /// The form in which the current statement gets masked columns.
    form: ValueForm,
    scope: Scope,
    /// The CTEs in scope, the innermost last.
    ctes: Vec<(String, Row)>,
    /// The results of the views that were expanded, and of those that the query string has created.
    views: BTreeMap<TableName, Row>,
    /// The sensitive columns that the bodies of the called functions read, by function name.
    function_reads: BTreeMap<String, Sources>,
    /// The functions whose bodies are being traced, the innermost last.
    calls: Vec<calls::ActiveCall>,
    /// The functions whose bodies were traced, by OID, each with the sources of its arguments.
    traced_calls: Vec<(u32, Sources)>,
    /// The OID of each relation that was read, in order.
    read_relations: Vec<u32>,
    view_depth: usize,
    queries_left: usize,
}

impl<'a> FlowTracer<'a> {
    fn new(names: &'a NameContext, context: FlowContext<'a>) -> Self {
        Self {
            trace: FlowTrace::new(context),
            names,
            form: ValueForm::Masked,
            scope: Scope::default(),
            ctes: Vec::new(),
            views: BTreeMap::new(),
            function_reads: BTreeMap::new(),
            calls: Vec::new(),
            traced_calls: Vec::new(),
            read_relations: Vec::new(),
            view_depth: 0,
            queries_left: QUERIES_MAX,
        }
    }

    /// Records what a statement of the query string itself stores, and what it returns to the client.
    fn trace_clients_statement(&mut self, statement: &mut NodeEnum) {
        let result = self.trace_statement(statement);
        match statement {
            NodeEnum::SelectStmt(select) if select.into_clause.is_some() => {}
            // Tools learn the columns of a query this way.
            NodeEnum::SelectStmt(select) if is_zero(select.limit_count.as_deref()) => {
                self.trace.return_no_rows()
            }
            _ => self.trace.return_rows(&result),
        }
    }

    fn trace_optional_statement(&mut self, statement: Option<&mut Node>) -> Row {
        match statement.and_then(|it| it.node.as_mut()) {
            Some(statement) => self.trace_statement(statement),
            None => Row::default(),
        }
    }

    /// Records what a statement stores, and returns its result.
    fn trace_statement(&mut self, statement: &mut NodeEnum) -> Row {
        match statement {
            NodeEnum::SelectStmt(select) => self.trace_select_into(select),
            NodeEnum::InsertStmt(insert) => self.trace_insert(insert),
            NodeEnum::UpdateStmt(update) => self.trace_update(update),
            NodeEnum::DeleteStmt(delete) => self.trace_delete(delete),
            NodeEnum::MergeStmt(merge) => self.trace_merge(merge),

            NodeEnum::PrepareStmt(it) => self.trace_optional_statement(it.query.as_deref_mut()),
            NodeEnum::CopyStmt(it) if it.is_from => Row::default(),
            NodeEnum::CopyStmt(it) if it.query.is_none() => {
                Row::unknown(self.trace.unknown_sources())
            }
            NodeEnum::CopyStmt(it) => self.trace_optional_statement(it.query.as_deref_mut()),
            NodeEnum::DeclareCursorStmt(it) => {
                self.trace_optional_statement(it.query.as_deref_mut())
            }
            NodeEnum::CallStmt(it) => Row::unknown(
                it.funccall.as_mut().map(|call| self.trace_call(call)).unwrap_or_default(),
            ),
            NodeEnum::ExplainStmt(it) if runs_its_statement(it) => {
                self.trace_optional_statement(it.query.as_deref_mut())
            }
            // The facts include those of the prepared statement.
            NodeEnum::ExecuteStmt(_) => Row::unknown(self.trace.unknown_sources()),

            other => {
                self.trace_definition(other);
                Row::default()
            }
        }
    }

    /// Runs `work` for a statement that gets real values, because the edge does not rewrite it.
    fn with_real_values<T>(&mut self, work: impl FnOnce(&mut Self) -> T) -> T {
        let outer_form = std::mem::replace(&mut self.form, ValueForm::Real);
        let outer_views = self.views.clone();
        let catalog = self.trace.context.catalog;
        self.views.retain(|view, _| catalog.relation(&view.schema, &view.name).is_none());

        let result = work(self);
        self.views.extend(outer_views);
        self.form = outer_form;
        result
    }

    /// Returns true if a table or a view has this name at this point of the query string.
    fn exists(&self, table: &TableName) -> bool {
        if let Some(exists) = self.trace.exists_after_changes(table) {
            return exists;
        }
        if table.is_temporary() {
            return self.names.temp_relations.contains(&table.name);
        }
        self.views.contains_key(table)
            || self.trace.context.catalog.relation(&table.schema, &table.name).is_some()
    }

    /// Returns the table that a name refers to. An unknown one is taken to be where it would be created.
    fn resolve_table(&self, schema: &str, name: &str) -> TableName {
        let in_schema = |schema: &str| match schema.starts_with(TEMP_SCHEMA_ALIAS) {
            true => TableName::temporary(name),
            false => TableName::new(schema, name),
        };
        if !schema.is_empty() {
            return in_schema(schema);
        }

        // A function can have a search path of its own.
        let own_path = self.calls.iter().rev().find_map(|call| call.search_path.as_ref());
        if let Some(table) =
            own_path.into_iter().flatten().map(|it| in_schema(it)).find(|table| self.exists(table))
        {
            return table;
        }

        let missing_schemas = self.names.missing.iter().map(String::as_str);
        let mut candidates = self.names.effective_path().chain(missing_schemas).map(in_schema);
        let found = candidates.find(|table| self.exists(table));
        found.unwrap_or_else(|| in_schema(self.names.creation_schema()))
    }

    fn resolve_relation(&self, relation: &pb::RangeVar) -> TableName {
        self.resolve_table(&relation.schemaname, &relation.relname)
    }
}

/// Returns true if EXPLAIN has the option ANALYZE, even if it is turned off.
fn runs_its_statement(explain: &pb::ExplainStmt) -> bool {
    explain.options.iter().any(
        |option| matches!(&option.node, Some(NodeEnum::DefElem(it)) if it.defname == "analyze"),
    )
}

fn is_zero(value: Option<&Node>) -> bool {
    let Some(NodeEnum::AConst(constant)) = value.and_then(|it| it.node.as_ref()) else {
        return false;
    };
    matches!(&constant.val, Some(pb::a_const::Val::Ival(number)) if number.ival == 0)
}
