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

/// Runs `analyse` on a DDL statement, and records the code that the statement stores.
pub(super) fn analyze_and_record_stored_code<'a>(
    walk: &mut Analyzer<'a>,
    node: &mut Node,
    analyse: impl FnOnce(&mut Analyzer<'a>, &mut Node),
) {
    // The facts come from the pass without masks.
    if walk.clause.is_plan_only || walk.rewriter.masks.is_some() {
        return analyse(walk, node);
    }
    let Some(statement) = node.node.as_mut() else { return analyse(walk, node) };
    let relation = match classify_stored_code(walk.resolver.catalog, statement) {
        StoredContent::Nothing => return analyse(walk, node),
        StoredContent::Code(code) => {
            walk.collector.facts.ddl.code.insert(code);
            return analyse(walk, node);
        }
        StoredContent::Expressions(relation) => relation,
    };

    strip_own_sequence_defaults(statement, &walk.resolver);
    let copied = functions_copied_to_new_table(&walk.resolver, statement);

    // The analysis reports each function, type and view only once, so it starts without any.
    let earlier_functions = take(&mut walk.collector.facts.functions);
    let earlier_types = take(&mut walk.code.implicit_uses.types);
    let earlier_views = take(&mut walk.resolver.views_seen);
    analyse(walk, node);
    let functions = replace(&mut walk.collector.facts.functions, earlier_functions);
    let types = replace(&mut walk.code.implicit_uses.types, earlier_types);
    walk.resolver.views_seen.extend(earlier_views);

    let catalog = walk.resolver.catalog;
    let unlisted_functions =
        functions.iter().chain(&copied).filter(|name| !is_allowlisted_function(catalog, name));
    let types_with_code = types.iter().filter(|name| type_can_run_user_code(catalog, name));
    for name in unlisted_functions.chain(types_with_code) {
        walk.collector.facts.ddl.code.insert(format!("{name} in {relation}"));
    }

    walk.collector.facts.functions.extend(functions);
    walk.code.implicit_uses.types.extend(types);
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

/// Returns true for the DDL that neither stores code nor gives it another name or owner.
fn stores_no_code(catalog: &Catalog, statement: &NodeEnum) -> bool {
    use NodeEnum as N;
    use pb::ObjectType as T;
    let has_functions =
        |schema: &str| catalog.functions().iter().any(|function| function.schema == schema);

    match statement {
        // The elements of CREATE SCHEMA are analysed one by one.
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
        N::CreateEnumStmt(create) => {
            is_non_shadowing_type_name(catalog, &parse::strings(&create.type_name))
        }
        N::CreateRangeStmt(create) => {
            let name = parse::strings(&create.type_name);
            let Some(multirange) = multirange_name(&create.params) else { return false };
            // A range type and its multirange type come with functions of their names.
            let mut constructors = name.last().into_iter().chain(&multirange);
            let are_names_free =
                constructors.all(|name| catalog.functions_named(name).next().is_none());
            are_names_free && is_non_shadowing_type_name(catalog, &name)
        }
        N::DefineStmt(define) => define.kind() == T::ObjectCollation,
        N::RenameStmt(rename) => match rename.rename_type() {
            T::ObjectSchema => !has_functions(&rename.subname),
            T::ObjectType => {
                is_non_shadowing_type_name(catalog, std::slice::from_ref(&rename.newname))
            }
            kind => is_object_kind_without_code(kind),
        },
        N::AlterObjectSchemaStmt(alter) => is_object_kind_without_code(alter.object_type()),
        N::AlterOwnerStmt(alter) => is_object_kind_without_code(alter.object_type()),
        // These need the permission to administer the server, which includes running any code.
        _ => rowless_statement_kind(statement).is_some_and(|kind| {
            matches!(kind, StatementKind::Role | StatementKind::Grant | StatementKind::Server)
        }),
    }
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
    let on = |kind: &str, name: &str, table: &Option<pb::RangeVar>| {
        format!("{kind} {name} on {}", table.as_ref().map_or("", |it| &it.relname))
    };

    match statement {
        N::CreateFunctionStmt(it) if it.is_procedure => {
            format!("procedure {}", dotted_name(&it.funcname))
        }
        N::CreateFunctionStmt(it) => format!("function {}", dotted_name(&it.funcname)),
        N::AlterFunctionStmt(it) => {
            format!("function {}", dotted_name(it.func.as_ref().map_or(&[], |it| &it.objname)))
        }
        N::CreateTrigStmt(it) => on("trigger", &it.trigname, &it.relation),
        N::RuleStmt(it) => on("rule", &it.rulename, &it.relation),
        N::CreatePolicyStmt(it) => on("policy", &it.policy_name, &it.table),
        N::AlterPolicyStmt(it) => on("policy", &it.policy_name, &it.table),
        N::CreateDomainStmt(it) => format!("domain {}", dotted_name(&it.domainname)),
        N::AlterDomainStmt(it) => format!("domain {}", dotted_name(&it.type_name)),
        N::CreateCastStmt(_) => "a cast".to_owned(),
        N::DefineStmt(it) => format!("the definition of {}", dotted_name(&it.defnames)),
        N::CreateEnumStmt(it) => format!("type {}", dotted_name(&it.type_name)),
        N::CreateRangeStmt(it) => format!("type {}", dotted_name(&it.type_name)),
        N::RenameStmt(it) => format!("the code that is renamed to {}", it.newname),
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

/// Returns the user-defined functions in the expressions that LIKE or INHERITS copies to a new table.
fn functions_copied_to_new_table(
    resolver: &NameResolver<'_>,
    statement: &NodeEnum,
) -> BTreeSet<String> {
    let NodeEnum::CreateStmt(create) = statement else { return BTreeSet::new() };
    let catalog = resolver.catalog;
    let parents: &[Node] = if create.partbound.is_none() { &create.inh_relations } else { &[] };
    let sources = parents.iter().chain(&create.table_elts).filter_map(|node| match &node.node {
        Some(NodeEnum::RangeVar(parent)) => Some(parent),
        Some(NodeEnum::TableLikeClause(like)) if like.options != 0 => like.relation.as_ref(),
        _ => None,
    });

    let mut functions = BTreeSet::new();
    for source in sources {
        let resolved =
            resolver.names.resolve_relation_name(catalog, &source.schemaname, &source.relname);
        let ResolvedRelation::Relation(relation) = resolved else { continue };

        for hook in catalog.relation_hooks(relation.oid) {
            let is_copied = !matches!(hook.event, HookEvent::Trigger | HookEvent::Policy);
            if is_copied && let Some(function) = catalog.function_by_oid(hook.function) {
                functions.insert(format!("{}.{}", function.schema, function.name));
            }
        }
    }
    functions
}

/// Removes the defaults that only call `nextval` on their column's own sequence, so that the
/// analysis finds every other call of that function.
fn strip_own_sequence_defaults(statement: &mut NodeEnum, resolver: &NameResolver<'_>) {
    let (table, elements) = match statement {
        NodeEnum::CreateStmt(create) => (&create.relation, &mut create.table_elts),
        NodeEnum::AlterTableStmt(alter) => (&alter.relation, &mut alter.cmds),
        _ => return,
    };
    let Some(table) = table else { return };

    let strip_default = |column: &str, default: &mut Option<Box<Node>>| {
        if let Some(expression) = default.as_deref()
            && is_nextval_of_own_sequence(table, column, expression, resolver)
        {
            *default = None;
        }
    };
    for element in elements {
        let definition = match element.node.as_mut() {
            Some(NodeEnum::AlterTableCmd(command)) => {
                if command.subtype() == pb::AlterTableType::AtColumnDefault {
                    strip_default(&command.name, &mut command.def);
                }
                command.def.as_mut().and_then(|definition| definition.node.as_mut())
            }
            other => other,
        };

        let Some(NodeEnum::ColumnDef(column)) = definition else { continue };
        for constraint in &mut column.constraints {
            if let Some(NodeEnum::Constraint(constraint)) = &mut constraint.node
                && constraint.contype() == pb::ConstrType::ConstrDefault
            {
                strip_default(&column.colname, &mut constraint.raw_expr);
            }
        }
    }
}

/// Returns true if `default` is `nextval` of a sequence that the session has just created, or of the
/// one that `serial` would create for this column.
fn is_nextval_of_own_sequence(
    table: &pb::RangeVar,
    column: &str,
    default: &Node,
    resolver: &NameResolver<'_>,
) -> bool {
    let Some(written) = nextval_argument(resolver.catalog, default) else {
        return false;
    };

    // A qualified name has the syntax of a search path, with a dot for the comma.
    let parts = parse_search_path(&written.replace('.', ",")).unwrap_or_default();
    let (schema, name) = match parts.as_slice() {
        [name] => ("", name),
        [schema, name] => (schema.as_str(), name),
        _ => return false,
    };

    let resolve =
        |schema, name| resolver.names.resolve_relation_name(resolver.catalog, schema, name);
    match (resolve(schema, name), resolve(&table.schemaname, &table.relname)) {
        (ResolvedRelation::Relation(sequence), ResolvedRelation::Relation(table)) => {
            sequence.schema == table.schema && *name == format!("{}_{column}_seq", table.name)
        }
        (ResolvedRelation::Temporary, _) => true,
        (
            ResolvedRelation::Relation(_) | ResolvedRelation::System(_) | ResolvedRelation::Unknown,
            _,
        ) => false,
    }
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
