//! Finds DDL that stores code, which needs an approval from every author (E9).
//!
//! Stored code runs later, inside other statements and with their rights. Its names are resolved only
//! then, and no mask or rule applies inside it. The analysis therefore does not try to prove that code
//! is harmless. It lists the DDL that stores none, and the few functions that an expression may call.

use std::collections::BTreeSet;
use std::mem::{replace, take};

use pg_query::{Node, NodeEnum, protobuf as pb};
use writ_model::catalog::FIRST_USER_OID;
use writ_model::implicit_code::HookEvent;
use writ_model::{Catalog, Function, StatementKind};

use super::definitions::multirange_name;
use super::statement_kinds::rowless_statement_kind;
use crate::analyzer::{Analyzer, NameResolver};
use crate::builtin_functions::is_allowed_in_stored_expression;
use crate::names::search_path::{ResolvedRelation, parse_search_path};
use crate::routines::implicit_code::bare_type_name;
use crate::syntax_tree::nodes::is_relation_kind;
use crate::syntax_tree::parse;

/// What a DDL statement stores.
enum StoredContent {
    /// Nothing that can run.
    Nothing,
    /// Expressions of this relation. They count as code unless they use only listed functions.
    Expressions(String),
    /// Code, with its description.
    Code(String),
}

/// Runs `analyse` on a DDL statement, and lists in `facts.ddl.code` any code that the statement
/// stores. Stored code needs an approval, because it runs later where no mask or rule applies.
///
/// A function or a trigger always counts as code. An expression, such as a column default, counts
/// only if it uses a function or a type that is not known to be harmless.
pub(super) fn analyze_and_record_stored_code<'a>(
    analyzer: &mut Analyzer<'a>,
    node: &mut Node,
    analyse: impl FnOnce(&mut Analyzer<'a>, &mut Node),
) {
    // EXPLAIN without ANALYZE stores nothing. The pass that applies masks can skip the search too,
    // because policy gets its facts from the pass without masks.
    let is_rewriting = analyzer.rewriter.masks.is_some();
    if analyzer.clause.is_plan_only || is_rewriting {
        return analyse(analyzer, node);
    }

    let Some(statement) = node.node.as_mut() else { return analyse(analyzer, node) };
    let relation = match classify_stored_code(analyzer.resolver.catalog, statement) {
        StoredContent::Nothing => return analyse(analyzer, node),
        StoredContent::Code(description) => {
            analyzer.collector.facts.ddl.code.insert(description);
            return analyse(analyzer, node);
        }
        StoredContent::Expressions(relation) => relation,
    };

    // The statement stores expressions. A default that calls `nextval` on its own sequence is
    // harmless, so it is removed first. Expressions that LIKE or INHERITS copies count too.
    strip_own_sequence_defaults(statement, &analyzer.resolver);
    let copied_functions = functions_copied_to_new_table(&analyzer.resolver, statement);

    // These sets accumulate over the whole query string. To see what this statement alone uses,
    // empty them during its analysis. That includes the views, which are expanded only once.
    let earlier_functions = take(&mut analyzer.collector.facts.functions);
    let earlier_types = take(&mut analyzer.code.implicit_uses.types);
    let earlier_views = take(&mut analyzer.resolver.views_seen);
    analyse(analyzer, node);
    let used_functions = replace(&mut analyzer.collector.facts.functions, earlier_functions);
    let used_types = replace(&mut analyzer.code.implicit_uses.types, earlier_types);
    analyzer.resolver.views_seen.extend(earlier_views);

    let functions = used_functions.iter().chain(&copied_functions);
    for name in names_that_count_as_code(functions, &used_types, analyzer.resolver.catalog) {
        analyzer.collector.facts.ddl.code.insert(format!("{name} in {relation}"));
    }

    // This statement's uses also belong to the facts of the whole query string.
    analyzer.collector.facts.functions.extend(used_functions);
    analyzer.code.implicit_uses.types.extend(used_types);
}

/// Returns the `functions` that are not allowlisted, and the `types` that can run user code.
fn names_that_count_as_code<'n>(
    functions: impl Iterator<Item = &'n String>,
    types: &'n BTreeSet<String>,
    catalog: &Catalog,
) -> Vec<&'n String> {
    let unlisted_functions = functions.filter(|name| !is_allowlisted_function(catalog, name));
    let types_with_code = types.iter().filter(|name| type_can_run_user_code(catalog, name));
    unlisted_functions.chain(types_with_code).collect()
}

fn classify_stored_code(catalog: &Catalog, statement: &NodeEnum) -> StoredContent {
    use NodeEnum as N;
    let expressions = |relation: Option<&pb::RangeVar>| {
        StoredContent::Expressions(relation.map(|it| it.relname.clone()).unwrap_or_default())
    };
    match statement {
        N::CreateStmt(it) => expressions(it.relation.as_ref()),
        N::CreateForeignTableStmt(it) => {
            expressions(it.base_stmt.as_ref().and_then(|base| base.relation.as_ref()))
        }
        N::AlterTableStmt(it) => expressions(it.relation.as_ref()),
        N::IndexStmt(it) => expressions(it.relation.as_ref()),
        N::ViewStmt(it) => expressions(it.view.as_ref()),
        N::CreateTableAsStmt(it) if it.objtype() != pb::ObjectType::ObjectTable => {
            expressions(it.into.as_ref().and_then(|into| into.rel.as_ref()))
        }
        N::CreateStatsStmt(it) => StoredContent::Expressions(dotted_name(&it.defnames)),
        _ if stores_no_code(catalog, statement) => StoredContent::Nothing,
        _ => StoredContent::Code(describe_stored_code(statement)),
    }
}

/// Returns true for DDL that neither stores code nor gives code another name or owner. Any DDL that
/// is not listed here is assumed to do so.
fn stores_no_code(catalog: &Catalog, statement: &NodeEnum) -> bool {
    use NodeEnum as N;
    use pb::ObjectType as T;

    match statement {
        // `record_schema_with_objects` reports a CREATE SCHEMA that has objects inside it.
        N::CreateSchemaStmt(_)
        | N::CreateTableAsStmt(_)
        | N::CreateSeqStmt(_)
        | N::AlterSeqStmt(_)
        | N::CompositeTypeStmt(_)
        | N::AlterEnumStmt(_)
        | N::AlterCollationStmt(_)
        | N::AlterStatsStmt(_)
        | N::CreatePublicationStmt(_)
        | N::AlterPublicationStmt(_)
        | N::CommentStmt(_)
        | N::SecLabelStmt(_)
        | N::GrantStmt(_)
        | N::DropStmt(_) => true,

        // A new type must not take the place of one that existing code uses.
        N::CreateEnumStmt(create) => {
            is_non_shadowing_type_name(catalog, &parse::strings(&create.type_name))
        }
        N::CreateRangeStmt(create) => is_range_type_without_code(catalog, create),

        // This node also stands for CREATE AGGREGATE, CREATE OPERATOR and others that have code.
        N::DefineStmt(define) => define.kind() == T::ObjectCollation,

        N::RenameStmt(rename) => match rename.rename_type() {
            // Renaming a schema renames the functions in it.
            T::ObjectSchema => {
                let old_name = &rename.subname;
                !catalog.functions().iter().any(|function| function.schema == old_name.as_str())
            }
            T::ObjectType => {
                is_non_shadowing_type_name(catalog, std::slice::from_ref(&rename.newname))
            }
            kind => is_object_kind_without_code(kind),
        },
        N::AlterObjectSchemaStmt(alter) => is_object_kind_without_code(alter.object_type()),
        N::AlterOwnerStmt(alter) => is_object_kind_without_code(alter.object_type()),

        // These kinds may store code, but need no separate check. They require the permission to
        // administer the server, which includes running any code.
        _ => matches!(
            rowless_statement_kind(statement),
            Some(StatementKind::Role | StatementKind::Grant | StatementKind::Server)
        ),
    }
}

/// Returns true if a new range type has no code of its own, and hides no function or type.
fn is_range_type_without_code(catalog: &Catalog, create: &pb::CreateRangeStmt) -> bool {
    let name = parse::strings(&create.type_name);
    let Some(multirange) = multirange_name(&create.params) else { return false };
    // A range type and its multirange type come with functions of their names.
    let mut constructors = name.last().into_iter().chain(&multirange);
    let are_names_free = constructors.all(|name| catalog.functions_named(name).next().is_none());
    are_names_free && is_non_shadowing_type_name(catalog, &name)
}

/// Returns true if objects of this kind run no code under their own name or with their owner's rights.
fn is_object_kind_without_code(kind: pb::ObjectType) -> bool {
    use pb::ObjectType as T;
    is_relation_kind(kind)
        || matches!(
            kind,
            T::ObjectAttribute
                | T::ObjectCollation
                | T::ObjectColumn
                | T::ObjectDatabase
                | T::ObjectIndex
                | T::ObjectPublication
                | T::ObjectRole
                | T::ObjectSchema
                | T::ObjectStatisticExt
                | T::ObjectTabconstraint
                | T::ObjectTablespace
                | T::ObjectType
        )
}

/// Returns false if a type with this name could take the place of one that stored code uses: it is
/// temporary, or it is named like a built-in type.
fn is_non_shadowing_type_name(catalog: &Catalog, name: &[String]) -> bool {
    let has_input = |function: String| {
        catalog.functions_named(&function).any(|function| function.oid < FIRST_USER_OID)
    };
    match name {
        [.., schema, _] if schema.starts_with("pg_temp") => false,
        [.., last] => !has_input(format!("{last}in")) && !has_input(format!("{last}_in")),
        [] => false,
    }
}

fn dotted_name(name: &[Node]) -> String {
    parse::strings(name).join(".")
}

/// Names the code that a statement stores, for policy, records and messages.
fn describe_stored_code(statement: &NodeEnum) -> String {
    use NodeEnum as N;
    let on_table = |kind: &str, name: &str, table: &Option<pb::RangeVar>| {
        let table_name = table.as_ref().map_or("", |table| &table.relname);
        format!("{kind} {name} on {table_name}")
    };

    match statement {
        N::CreateFunctionStmt(create) => {
            let kind = if create.is_procedure { "procedure" } else { "function" };
            format!("{kind} {}", dotted_name(&create.funcname))
        }
        N::AlterFunctionStmt(alter) => {
            let name = alter.func.as_ref().map(|function| dotted_name(&function.objname));
            format!("function {}", name.unwrap_or_default())
        }
        N::CreateTrigStmt(trigger) => on_table("trigger", &trigger.trigname, &trigger.relation),
        N::RuleStmt(rule) => on_table("rule", &rule.rulename, &rule.relation),
        N::CreatePolicyStmt(policy) => on_table("policy", &policy.policy_name, &policy.table),
        N::AlterPolicyStmt(policy) => on_table("policy", &policy.policy_name, &policy.table),
        N::CreateDomainStmt(create) => format!("domain {}", dotted_name(&create.domainname)),
        N::AlterDomainStmt(alter) => format!("domain {}", dotted_name(&alter.type_name)),
        N::CreateCastStmt(_) => "a cast".to_owned(),
        N::DefineStmt(define) => format!("the definition of {}", dotted_name(&define.defnames)),
        N::CreateEnumStmt(create) => format!("type {}", dotted_name(&create.type_name)),
        N::CreateRangeStmt(create) => format!("type {}", dotted_name(&create.type_name)),
        N::RenameStmt(rename) => format!("the code that is renamed to {}", rename.newname),
        _ => "the code that this statement defines or changes".to_owned(),
    }
}

/// Returns true if an expression may call the function `schema.name` without an approval.
///
/// The analysis does not know types, so a call also counts as one of every overload. An extension's
/// operators, and its overloads of listed functions, are therefore listed too.
fn is_allowlisted_function(catalog: &Catalog, function: &str) -> bool {
    let Some((schema, name)) = function.split_once('.') else { return false };
    let is_overload = |function: &Function| {
        let is_operator =
            || catalog.implicit_code().operators.iter().any(|it| it.function == function.oid);
        is_extension_function(catalog, function.oid)
            && (is_allowed_in_stored_expression(name) || is_operator())
    };
    let mut defined = catalog.functions_named(name).filter(|it| it.schema == schema).peekable();
    match schema {
        "pg_catalog" => is_allowed_in_stored_expression(name),
        _ => defined.peek().is_some() && defined.all(is_overload),
    }
}

fn is_extension_function(catalog: &Catalog, function: u32) -> bool {
    catalog.function_body(function).is_some_and(|body| body.extension.is_some())
}

/// Returns true if making a value of a type with this name can call a user-defined function.
fn type_can_run_user_code(catalog: &Catalog, name: &str) -> bool {
    let code = catalog.implicit_code();
    let mut casts = code.casts.iter().filter(|it| it.target.contains('.'));
    code.domains.iter().any(|it| !it.functions.is_empty() && bare_type_name(&it.name) == name)
        || casts.any(|it| {
            bare_type_name(&it.target) == name && !is_extension_function(catalog, it.function)
        })
}

/// Returns the functions in the expressions that LIKE or INHERITS copies to a new
/// table. Each has the form `schema.name`.
fn functions_copied_to_new_table(
    resolver: &NameResolver<'_>,
    statement: &NodeEnum,
) -> BTreeSet<String> {
    let NodeEnum::CreateStmt(create) = statement else { return BTreeSet::new() };
    let catalog = resolver.catalog;

    let mut functions = BTreeSet::new();
    for source in copied_tables(create) {
        let resolved =
            resolver.names.resolve_relation_name(catalog, &source.schemaname, &source.relname);
        let ResolvedRelation::Relation(relation) = resolved else { continue };

        // A hook is a function that runs implicitly, for example in a default or a constraint.
        let hooks = catalog.relation_hooks(relation.oid);
        let copied = hooks.filter(|it| !matches!(it.event, HookEvent::Trigger | HookEvent::Policy));
        let built_ins = catalog.implicit_code().built_in_calls.get(&relation.oid);
        for oid in copied.map(|hook| &hook.function).chain(built_ins.into_iter().flatten()) {
            if let Some(function) = catalog.function_by_oid(*oid) {
                functions.insert(format!("{}.{}", function.schema, function.name));
            }
        }
    }
    functions
}

/// Returns the tables from which INHERITS or LIKE … INCLUDING copies expressions. The parent of a
/// partition is not among them.
fn copied_tables(create: &pb::CreateStmt) -> impl Iterator<Item = &pb::RangeVar> {
    let parents: &[Node] = if create.partbound.is_none() { &create.inh_relations } else { &[] };
    parents.iter().chain(&create.table_elts).filter_map(|node| match &node.node {
        Some(NodeEnum::RangeVar(parent)) => Some(parent),
        Some(NodeEnum::TableLikeClause(like)) if like.options != 0 => like.relation.as_ref(),
        _ => None,
    })
}

/// Removes from the parse tree each column default that only calls `nextval` on the column's own
/// sequence. Such a default is harmless. Once it is gone, any call of `nextval` that the analysis
/// finds is one that counts as stored code.
fn strip_own_sequence_defaults(statement: &mut NodeEnum, resolver: &NameResolver<'_>) {
    let (table, elements) = match statement {
        NodeEnum::CreateStmt(create) => (&create.relation, &mut create.table_elts),
        NodeEnum::AlterTableStmt(alter) => (&alter.relation, &mut alter.cmds),
        _ => return,
    };
    let Some(table) = table else { return };

    for element in elements {
        // CREATE TABLE lists column definitions directly. ALTER TABLE has them inside subcommands.
        let definition = match element.node.as_mut() {
            Some(NodeEnum::AlterTableCmd(command)) => {
                // In ALTER COLUMN … SET DEFAULT, the definition is the default itself.
                if command.subtype() == pb::AlterTableType::AtColumnDefault {
                    strip_if_own_sequence(table, &command.name, &mut command.def, resolver);
                }
                command.def.as_mut().and_then(|definition| definition.node.as_mut())
            }
            other => other,
        };

        // The grammar represents the DEFAULT clause of a new column as a constraint.
        let Some(NodeEnum::ColumnDef(column)) = definition else { continue };
        for constraint in &mut column.constraints {
            if let Some(NodeEnum::Constraint(constraint)) = &mut constraint.node
                && constraint.contype() == pb::ConstrType::ConstrDefault
            {
                strip_if_own_sequence(table, &column.colname, &mut constraint.raw_expr, resolver);
            }
        }
    }
}

/// Removes `default` if it only calls `nextval` on the column's own sequence.
fn strip_if_own_sequence(
    table: &pb::RangeVar,
    column: &str,
    default: &mut Option<Box<Node>>,
    resolver: &NameResolver<'_>,
) {
    if let Some(expression) = default.as_deref()
        && is_nextval_of_own_sequence(table, column, expression, resolver)
    {
        *default = None;
    }
}

/// Returns true if `default` is `nextval` of one of the session's temporary sequences, or of the
/// sequence that `serial` would create for this column.
fn is_nextval_of_own_sequence(
    table: &pb::RangeVar,
    column: &str,
    default: &Node,
    resolver: &NameResolver<'_>,
) -> bool {
    let NameResolver { catalog, names, .. } = resolver;
    let Some(argument) = nextval_argument(catalog, default) else {
        return false;
    };

    // The argument is a string such as `public."Orders_id_seq"`. It is quoted in the same way as a
    // search path, so that parser can split it once the dots are commas.
    let name_parts = parse_search_path(&argument.replace('.', ",")).unwrap_or_default();
    let (schema, name) = match name_parts.as_slice() {
        [name] => ("", name),
        [schema, name] => (schema.as_str(), name),
        _ => return false,
    };

    let sequence = match names.resolve_relation_name(catalog, schema, name) {
        ResolvedRelation::Relation(sequence) => sequence,
        ResolvedRelation::Temporary => return true,
        ResolvedRelation::System(_) | ResolvedRelation::Unknown => return false,
    };
    let resolved_table = names.resolve_relation_name(catalog, &table.schemaname, &table.relname);
    let ResolvedRelation::Relation(relation) = resolved_table else { return false };

    // `serial` creates its sequence in the table's schema, with a name of this form.
    let serial_name = format!("{}_{column}_seq", relation.name);
    sequence.schema == relation.schema && *name == serial_name
}

/// Returns the name in `nextval('name')` or `nextval('name'::regclass)`.
fn nextval_argument<'n>(catalog: &Catalog, node: &'n Node) -> Option<&'n str> {
    let Some(NodeEnum::FuncCall(call)) = &node.node else { return None };
    let is_built_in =
        matches!(dotted_name(&call.funcname).as_str(), "nextval" | "pg_catalog.nextval")
            && catalog.functions_named("nextval").all(|it| it.oid < FIRST_USER_OID);
    let [argument] = call.args.as_slice() else { return None };
    let argument = match &argument.node {
        Some(NodeEnum::TypeCast(cast))
            if dotted_name(&cast.type_name.as_ref()?.names) == "regclass" =>
        {
            cast.arg.as_deref()?
        }
        _ => argument,
    };
    if !is_built_in || !matches!(argument.node, Some(NodeEnum::AConst(_))) {
        return None;
    }
    parse::string_constant(argument)
}
