//! Detects CREATE statements that affect existing relations, and classifies them as ALTER.
//!
//! For example, a policy hides rows, an index expression that fails blocks new rows, and a name in
//! an earlier schema shadows a relation.

use pg_query::{Node, NodeEnum, protobuf as pb};
use writ_model::facts::SessionEffect;
use writ_model::{Relation, StatementKind as Kind};

use crate::RareSql;
use crate::analyzer::{ClauseContext, FactCollector, NameResolver, ScriptEffects};
use crate::ddl::temporary_relations::{check_temporary_name, is_temporary};
use crate::names::search_path::ResolvedRelation;
use crate::syntax_tree::parse;

/// Operators that never fail on values of built-in types.
const INFALLIBLE_OPERATORS: [&str; 13] =
    ["=", "<>", "!=", "<", "<=", ">", ">=", "||", "->", "->>", "#>", "#>>", "@>"];

impl FactCollector {
    /// Records that DDL changes how a relation behaves for other sessions, and returns the
    /// relation. Temporary relations are exempt.
    pub(crate) fn record_implicit_alter(
        &mut self,
        relation: &pb::RangeVar,
        resolver: &NameResolver<'_>,
        clause: &ClauseContext,
    ) -> Option<Relation> {
        let found = resolver.names.resolve_relation_name(
            resolver.catalog,
            &relation.schemaname,
            &relation.relname,
        );
        let ResolvedRelation::Relation(found) = found else { return None };
        self.add_kind(Kind::Alter, clause);
        Some(found.clone())
    }

    /// Records an ALTER if an expression of extended statistics can fail, because ANALYZE then
    /// fails too.
    pub(crate) fn record_alter_if_stats_can_fail(
        &mut self,
        relation: &pb::RangeVar,
        stats: &pb::CreateStatsStmt,
        resolver: &NameResolver<'_>,
        clause: &ClauseContext,
    ) {
        let parts = stats.exprs.iter().filter_map(|part| match &part.node {
            Some(NodeEnum::StatsElem(element)) => element.expr.as_deref(),
            _ => None,
        });
        if !parts.into_iter().all(is_infallible_expression) {
            self.record_implicit_alter(relation, resolver, clause);
        }
    }

    /// Records an ALTER of the parents of a new table. A child's rows appear in its parent, and a
    /// partition with its own constraints can reject the parent's rows.
    pub(crate) fn record_parent_alter(
        &mut self,
        create: &pb::CreateStmt,
        resolver: &NameResolver<'_>,
        clause: &ClauseContext,
    ) {
        if create.partbound.is_some()
            && create.table_elts.is_empty()
            && create.constraints.is_empty()
        {
            return;
        }
        for parent in &create.inh_relations {
            if let Some(NodeEnum::RangeVar(parent)) = &parent.node {
                self.record_implicit_alter(parent, resolver, clause);
            }
        }
    }

    /// Records that a new relation shadows another one in the default search path. Other sessions'
    /// writes would go to the new relation.
    pub(crate) fn record_relation_shadowing(
        &mut self,
        schema: &str,
        name: &str,
        resolver: &NameResolver<'_>,
        clause: &ClauseContext,
    ) {
        let path = &resolver.names.default_path.schemas;
        let place = |schema: &str| match path.iter().position(|of_path| of_path == schema) {
            // The schema comes first as soon as it exists.
            None if resolver.names.is_on_default_path(schema) => Some(0),
            place => place.map(|place| place + 1),
        };
        let is_before = |other: &Relation| {
            place(schema).is_some_and(|own| place(&other.schema).is_none_or(|place| own < place))
        };

        let others = resolver.catalog.relations_named(name);
        let mut others = others.filter(|other| is_before(other) && !other.is_system());
        if !clause.is_plan_only && others.next().is_some() {
            self.facts.ddl.replaces.insert(format!("{schema}.{name}"));
        }
    }

    /// Analyses CREATE SCHEMA. A schema named after a role comes
    /// first in that role's search path, both for lookup and for new objects.
    pub(crate) fn record_new_schema(
        &mut self,
        create: &pb::CreateSchemaStmt,
        resolver: &NameResolver<'_>,
        clause: &ClauseContext,
    ) {
        self.add_kind(Kind::Create, clause);
        self.add_session_effect(SessionEffect::Names);
        let name = match (create.schemaname.as_str(), &create.authrole) {
            ("", Some(role)) => resolver.role_name(role),
            (name, _) => name.to_owned(),
        };
        let is_there = resolver.names.search_path.contains(&name);
        if resolver.names.is_on_default_path(&name) && !is_there {
            self.add_kind(Kind::Alter, clause);
        }
        self.check_new_schema_name(&name, resolver);
    }

    /// Reports a new schema that `$user` would stand for.
    pub(crate) fn check_new_schema_name(&mut self, name: &str, resolver: &NameResolver<'_>) {
        let names = &resolver.names;
        let is_login = name == names.role || names.main_role.as_deref() == Some(name);
        let mut known_schemas = names.search_path.iter().chain(&names.default_path.schemas);
        if is_login && !known_schemas.any(|schema| schema == name) {
            self.rare_sql.insert(RareSql::LoginSchema(name.to_owned()));
        }
    }
}

impl NameResolver<'_> {
    /// Returns the statement kind for CREATE EXTENSION IF NOT EXISTS of an installed extension.
    /// Dumps begin with this statement.
    pub(crate) fn kind_if_extension_installed(&self, statement: &NodeEnum) -> Option<Kind> {
        let NodeEnum::CreateExtensionStmt(asked) = statement else { return None };
        // Every database has it from the start.
        let is_there = asked.extname == "plpgsql"
            || self.catalog.implicit_code().functions.iter().any(|function| {
                function.extension.as_ref().is_some_and(|name| *name == asked.extname)
            });
        (asked.if_not_exists && is_there).then_some(Kind::Create)
    }

    /// Returns the name of the role that `role` refers to. CURRENT_USER and similar keywords are
    /// all taken to mean the session's role.
    fn role_name(&self, role: &pb::RoleSpec) -> String {
        match role.roletype() {
            pb::RoleSpecType::RolespecCstring => role.rolename.clone(),
            _ => self.names.role.clone(),
        }
    }
}

impl ScriptEffects {
    /// Records the name of a new index on `relation`.
    ///
    /// An index can make other sessions' writes fail, if it is UNIQUE or if its expression or
    /// predicate can raise an error. Creating such an index is therefore also recorded as an ALTER
    /// of the table.
    pub(crate) fn record_alter_if_index_can_reject(
        &mut self,
        relation: &pb::RangeVar,
        index: &pb::IndexStmt,
        resolver: &NameResolver<'_>,
        collector: &mut FactCollector,
        clause: &ClauseContext,
    ) {
        let can_fail = !super::index_expressions(index).all(is_infallible_expression);

        // Migrations create a table and its unique index together, so UNIQUE does not count while
        // the table's row estimate is zero.
        let resolved = resolver.names.resolve_relation_name(
            resolver.catalog,
            &relation.schemaname,
            &relation.relname,
        );
        let has_rows =
            matches!(resolved, ResolvedRelation::Relation(table) if table.row_estimate > 0.0);
        let rejects_duplicates = index.unique && has_rows;

        if rejects_duplicates || can_fail {
            collector.record_implicit_alter(relation, resolver, clause);
        }

        self.record_index_name(relation, &index.idxname, resolver, collector, clause);
    }

    /// Records the name of a new index or key on `table`. Indexes share the namespace of tables, so
    /// the name can hide another relation.
    pub(crate) fn record_index_name(
        &mut self,
        table: &pb::RangeVar,
        name: &str,
        resolver: &NameResolver<'_>,
        collector: &mut FactCollector,
        clause: &ClauseContext,
    ) {
        // The name is empty if the statement leaves it to PostgreSQL.
        if name.is_empty() {
            return;
        }

        // An index is in the schema of its table, which the same statement may be creating.
        let resolved = resolver.names.resolve_relation_name(
            resolver.catalog,
            &table.schemaname,
            &table.relname,
        );
        let schema = match resolved {
            ResolvedRelation::Relation(relation) => relation.schema.clone(),
            _ => resolver.names.schema_of_new_relation(table).to_owned(),
        };

        // The index of a temporary table is temporary too, and PostgreSQL searches temporary names
        // first. It is reported if it would hide a permanent relation or a type.
        if schema == "pg_temp" || is_temporary(&table.schemaname, &table.relname, resolver) {
            check_temporary_name(name, resolver, collector);
        }

        // A permanent index can hide a relation in a later schema of the search path.
        self.changed_names.insert(name.to_owned());
        collector.record_relation_shadowing(&schema, name, resolver, clause);
    }

    /// Records the names of the indexes and sequences that a column or constraint of `table`
    /// creates. They share the namespace of tables, and so can hide another relation.
    pub(crate) fn record_key_and_sequence_names(
        &mut self,
        table: &pb::RangeVar,
        element: &Node,
        resolver: &NameResolver<'_>,
        collector: &mut FactCollector,
        clause: &ClauseContext,
    ) {
        use pb::ConstrType as T;
        match &element.node {
            Some(NodeEnum::ColumnDef(column)) => {
                if is_serial_or_identity(column) {
                    record_sequence_names(self, &table.relname, &column.colname, resolver);
                }
                for constraint in &column.constraints {
                    self.record_key_and_sequence_names(
                        table, constraint, resolver, collector, clause,
                    );
                }
            }
            Some(NodeEnum::Constraint(constraint)) => {
                // The index of a key has the name of its constraint.
                let has_index = matches!(
                    constraint.contype(),
                    T::ConstrPrimary | T::ConstrUnique | T::ConstrExclusion
                );
                if has_index {
                    self.record_index_name(table, &constraint.conname, resolver, collector, clause);
                }

                // An identity column can name its sequence. That name is treated like an index's.
                for name in constraint.options.iter().filter_map(explicit_sequence_name) {
                    self.record_index_name(table, &name, resolver, collector, clause);
                }
            }
            _ => {}
        }
    }
}

/// Records the names that a column's new sequence may get. PostgreSQL shortens a long name, and adds a
/// number to one that is taken.
pub(super) fn record_sequence_names(
    script: &mut ScriptEffects,
    table: &str,
    column: &str,
    resolver: &NameResolver<'_>,
) {
    /// A name that was shortened has at least this many bytes, and keeps a third as many of the table's name.
    const SHORTENED_BYTES_MIN: usize = 57;
    let usual = format!("{table}_{column}_seq");
    let start = table.get(..table.floor_char_boundary(SHORTENED_BYTES_MIN / 3)).unwrap_or(table);
    let may_be = |name: &&String| {
        let stem = name.trim_end_matches(|it: char| it.is_ascii_digit());
        stem == usual
            || (name.len() >= SHORTENED_BYTES_MIN
                && stem.starts_with(start)
                && stem.ends_with("_seq"))
    };
    let existing = resolver.catalog.relations().iter().map(|it| &it.name);
    script.changed_names.extend(existing.filter(may_be).cloned());
    script.changed_names.insert(usual);
}

/// Returns true for a serial or identity column.
fn is_serial_or_identity(column: &pb::ColumnDef) -> bool {
    let is_identity = |part: &Node| matches!(&part.node, Some(NodeEnum::Constraint(it)) if it.contype() == pb::ConstrType::ConstrIdentity);
    let mut type_name = column.type_name.iter().flat_map(|it| parse::strings(&it.names));
    type_name.any(|name| name.contains("serial")) || column.constraints.iter().any(is_identity)
}

/// Returns true if an expression cannot fail on any row.
pub(crate) fn is_infallible_expression(node: &Node) -> bool {
    match &node.node {
        None | Some(NodeEnum::ColumnRef(_) | NodeEnum::AConst(_)) => true,
        Some(NodeEnum::NullTest(test)) => is_infallible_operand(test.arg.as_deref()),
        Some(NodeEnum::BooleanTest(test)) => is_infallible_operand(test.arg.as_deref()),
        Some(NodeEnum::BoolExpr(logic)) => logic.args.iter().all(is_infallible_expression),
        Some(NodeEnum::CoalesceExpr(call)) => call.args.iter().all(is_infallible_expression),
        Some(NodeEnum::List(list)) => list.items.iter().all(is_infallible_expression),
        Some(NodeEnum::TypeCast(cast)) => is_infallible_cast(cast),
        Some(NodeEnum::AExpr(expression)) => {
            let operator = parse::strings(&expression.name);
            operator.iter().all(|name| INFALLIBLE_OPERATORS.contains(&name.as_str()))
                && is_infallible_operand(expression.lexpr.as_deref())
                && is_infallible_operand(expression.rexpr.as_deref())
        }
        Some(NodeEnum::FuncCall(call)) => {
            accepts_any_row_value(call) && call.args.iter().all(is_infallible_expression)
        }
        _ => false,
    }
}

/// Returns true if an operand is absent or cannot fail.
fn is_infallible_operand(operand: Option<&Node>) -> bool {
    operand.is_none_or(is_infallible_expression)
}

/// Returns true if a cast cannot fail on any row. A cast of a constant fails at once or never, and
/// every value can be cast to text.
fn is_infallible_cast(cast: &pb::TypeCast) -> bool {
    let scalar_type = cast.type_name.as_ref().filter(|target| target.array_bounds.is_empty());
    let type_name = scalar_type.and_then(|target| built_in_name(&target.names));
    let is_to_text = type_name.as_deref() == Some("text");
    let is_constant = cast.arg.as_deref().and_then(parse::string_constant).is_some();
    is_constant || (is_to_text && is_infallible_operand(cast.arg.as_deref()))
}

/// Returns true for a call of a built-in function that no value from a row can make fail.
fn accepts_any_row_value(call: &pb::FuncCall) -> bool {
    let is_constant = |node: &Node| parse::string_constant(node).is_some();
    let name = built_in_name(&call.funcname);
    match (name.as_deref(), call.args.as_slice()) {
        (Some("lower" | "upper" | "length" | "md5" | "to_tsvector"), [_])
        | (Some("btrim" | "ltrim" | "rtrim"), [_] | [_, _]) => true,
        // An invalid unit, time zone or configuration is quoted in the error, so none may come
        // from a row.
        (Some("date_trunc" | "to_tsvector"), [option, _]) => is_constant(option),
        (Some("date_trunc"), [unit, _, zone]) => is_constant(unit) && is_constant(zone),
        _ => false,
    }
}

/// Returns a name without its schema, unless it is qualified with a schema other than `pg_catalog`.
fn built_in_name(parts: &[Node]) -> Option<String> {
    let mut parts = parse::strings(parts);
    let name = parts.pop()?;
    parts.iter().all(|schema| schema == "pg_catalog").then_some(name)
}

/// Returns the unqualified name in an identity column's option, if that is SEQUENCE NAME.
fn explicit_sequence_name(option: &Node) -> Option<String> {
    let Some(NodeEnum::DefElem(option)) = &option.node else { return None };
    if option.defname != "sequence_name" {
        return None;
    }
    let Some(NodeEnum::List(qualified_name)) = &option.arg.as_deref()?.node else { return None };
    parse::strings(&qualified_name.items).pop()
}
