//! Finds the sources of one value.

use pg_query::{Node, NodeEnum, protobuf as pb};
use writ_decision::flows::{Row, Sources, TableName, ValueForm};
use writ_model::catalog::FIRST_USER_OID;

use super::FlowTracer;
use crate::syntax_tree::parse;
use crate::syntax_tree::visitor::{Children, Visitor, visit_node_children};

/// The name of the temporary table that stands for the session's settings. All settings are one column of it.
const SETTINGS: &str = " settings";

impl FlowTracer<'_> {
    /// Returns the sources of an expression: all columns in it, other than those that only select or order rows.
    pub(super) fn trace_value(&mut self, value: &mut impl Children) -> Sources {
        let mut visitor = ValueVisitor { tracer: self, sources: Sources::default() };
        value.children(&mut visitor);
        visitor.sources
    }

    fn resolve_column(&mut self, reference: &pb::ColumnRef) -> Sources {
        let may_name_row = true;
        let fields = parse::strings(&reference.fields);
        let is_star = reference.fields.last().and_then(parse::as_string).is_none();

        match fields.as_slice() {
            [.., table, _] if is_star => match self.scope.row_of(table) {
                Some(row) => row.all_sources(),
                None => self.trace.unknown_sources(),
            },
            [name] => self.scope.resolve(name, may_name_row),
            [.., table, name] if self.is_call_on_row(table, name) => {
                let mut sources = self.scope.row_of(table).unwrap_or_default().all_sources();
                sources.add(&self.sources_read_by_function(name.clone(), 1));
                sources
            }
            // Without such a table, the name can be a field of a PL/pgSQL variable.
            [.., table, name] => self
                .scope
                .resolve_qualified(table, name)
                .unwrap_or_else(|| self.scope.resolve(table, may_name_row)),
            [] => Sources::default(),
        }
    }

    /// Returns true if `table.name` can only mean `name(table)`, because the table has no such column.
    fn is_call_on_row(&self, table: &str, name: &str) -> bool {
        const SYSTEM_COLUMNS: [&str; 6] = ["ctid", "xmin", "xmax", "cmin", "cmax", "tableoid"];

        let is_complete =
            |row: &Row| row.rest.is_none() && row.columns.iter().all(|it| it.name.is_some());
        let row = self.scope.row_of(table).filter(is_complete);
        row.is_some_and(|row| row.sources_named(name).is_none()) && !SYSTEM_COLUMNS.contains(&name)
    }

    pub(super) fn trace_call(&mut self, call: &mut pb::FuncCall) -> Sources {
        let name = parse::strings(&call.funcname).pop().unwrap_or_default();

        // Even the argument of a count can call a function that stores data.
        let mut sources = self.trace_value(&mut call.args);
        if name == "count" {
            return Sources::default();
        }

        // An ordered-set aggregate, such as a median, returns the values that it orders.
        if call.agg_within_group {
            sources.add(&self.trace_value(&mut call.agg_order));
        }

        match name.as_str() {
            "set_config" => self.trace.store(&TableName::temporary(SETTINGS), None, &sources),
            "current_setting" | "pg_show_all_settings" => sources.add(&self.sources_of_settings()),
            _ => {
                self.trace_bodies(&name, &sources);
                sources.add(&self.sources_read_by_function(name, call.args.len()));
            }
        }
        sources
    }

    /// Returns the sources of all that the session has stored in its settings.
    pub(super) fn sources_of_settings(&self) -> Sources {
        self.trace.table_row(&TableName::temporary(SETTINGS), self.form).all_sources()
    }

    /// Returns the sensitive columns that the user-defined functions with this name read. No mask applies inside them.
    fn sources_read_by_function(&mut self, name: String, argument_count: usize) -> Sources {
        if let Some(known) = self.function_reads.get(&name) {
            return known.clone();
        }

        let context = self.trace.context;
        let argument_count = u32::try_from(argument_count).unwrap_or(u32::MAX);
        let mut sources = Sources::default();
        for function in context.catalog.functions_named(&name).filter(|it| it.oid >= FIRST_USER_OID)
        {
            let call =
                crate::function_call_as_select(context.catalog, function.oid, argument_count);
            let analysis = crate::analyze(&call.unwrap_or_default(), context.catalog, self.names);
            sources.add(&context.sources_read_by(analysis.facts(), ValueForm::Real));
            for (_, facts) in &analysis.code_reads {
                sources.add(&context.sources_read_by(facts, ValueForm::Real));
            }
        }

        self.function_reads.insert(name, sources.clone());
        sources
    }
}

struct ValueVisitor<'t, 'a> {
    tracer: &'t mut FlowTracer<'a>,
    sources: Sources,
}

impl Visitor for ValueVisitor<'_, '_> {
    fn node(&mut self, node: &mut Node) {
        let Some(node) = &mut node.node else { return };
        match node {
            NodeEnum::ColumnRef(reference) => {
                self.sources.add(&self.tracer.resolve_column(reference))
            }
            NodeEnum::FuncCall(call) => self.sources.add(&self.tracer.trace_call(call)),
            NodeEnum::ParamRef(_) => {
                if let Some(call) = self.tracer.calls.last() {
                    self.sources.add(&call.arguments);
                }
            }
            NodeEnum::SelectStmt(select) => self.select(select),
            NodeEnum::SubLink(link) if link.sub_link_type() == pb::SubLinkType::ExistsSublink => {}
            NodeEnum::JsonObjectAgg(aggregate) => aggregate.arg.children(self),
            NodeEnum::JsonArrayAgg(aggregate) => aggregate.arg.children(self),
            other => {
                if visit_node_children(other, self).is_err() {
                    self.sources.add(&self.tracer.trace.unknown_sources());
                }
            }
        }
    }

    fn range_var(&mut self, _: &mut pb::RangeVar) {}

    fn select(&mut self, select: &mut pb::SelectStmt) {
        self.sources.add(&self.tracer.trace_query(select).all_sources());
    }
}

/// Returns the name that PostgreSQL gives to a result column without an alias, or `None` if it is not certain.
pub(super) fn column_name_of(value: &Node) -> Option<String> {
    let last_name = |names: &[Node]| names.last().and_then(parse::as_string).map(str::to_owned);
    let is_named =
        |value: &Node| matches!(value.node, Some(NodeEnum::ColumnRef(_) | NodeEnum::FuncCall(_)));

    match value.node.as_ref()? {
        NodeEnum::ColumnRef(reference) => last_name(&reference.fields),
        NodeEnum::FuncCall(call) => last_name(&call.funcname),
        NodeEnum::TypeCast(cast) => {
            cast.arg.as_deref().filter(|it| is_named(it)).and_then(column_name_of)
        }
        NodeEnum::CaseExpr(case) => match case.defresult.as_deref().and_then(|it| it.node.as_ref())
        {
            None | Some(NodeEnum::AConst(_)) => Some("case".to_owned()),
            Some(_) => case.defresult.as_deref().filter(|it| is_named(it)).and_then(column_name_of),
        },
        NodeEnum::CoalesceExpr(_) => Some("coalesce".to_owned()),
        NodeEnum::AExpr(operation) if operation.kind() == pb::AExprKind::AexprOp => {
            Some("?column?".to_owned())
        }
        NodeEnum::AConst(_) => Some("?column?".to_owned()),
        _ => None,
    }
}
