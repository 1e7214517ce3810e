//! Views that an administrator has declared safe, so that masked principals get their real result.
//!
//! A declaration covers one result. This module therefore checks that nothing in a client's session can change that
//! result, and computes the digest to which the declaration is bound. See docs/adr/0030.

use std::collections::BTreeSet;

use pg_query::{NodeEnum, protobuf as pb};
use writ_model::catalog::{FIRST_USER_OID, Volatility};
use writ_model::digest::{DigestBuilder, UnorderedDigest};
use writ_model::implicit_code::FunctionBody;
use writ_model::mask::{DeclaredView, SAFE_VIEW_TAG_PREFIX};
use writ_model::{Catalog, ColumnRef, Denial, Function, Relation, RelationKind, StatementFacts};

use crate::analyzer::Analyzer;
use crate::compiled_functions::is_pure_computation;
use crate::mask_sql::mask::qualified_name;
use crate::names::scope::partition_columns;
use crate::names::search_path::NameContext;
use crate::syntax_tree::parse;
use crate::syntax_tree::visitor::ClearLocations;

/// The bytes of the digest that a declaration's tag contains.
const TAG_DIGEST_BYTES: usize = 16;

/// The built-in functions that are not IMMUTABLE only because they use the time, or a setting that [`sealed_read_sql`] fixes.
#[rustfmt::skip]
const STABLE_FUNCTIONS: &[&str] = &[
    "age", "date", "date_part", "date_trunc", "extract", "generate_series", "make_timestamptz", "now", "overlaps",
    "statement_timestamp", "timezone", "to_char", "to_date", "to_number", "to_timestamp", "transaction_timestamp",
    "array_to_string", "concat", "concat_ws", "format", "length",
    "array_to_json", "json_agg", "json_build_array", "json_build_object", "json_object_agg", "row_to_json", "to_json",
    "jsonb_agg", "jsonb_build_array", "jsonb_build_object", "jsonb_object_agg", "to_jsonb",
];

/// The types whose values are looked up in the search path.
#[rustfmt::skip]
const OBJECT_NAME_TYPES: &[&str] = &[
    "regclass", "regcollation", "regnamespace", "regoper", "regoperator", "regproc", "regprocedure", "regrole", "regtype",
];

/// Returns the tag that declares a view safe as it is now, or the reason that it cannot be declared.
pub fn safe_view_tag(view: &Relation, catalog: &Catalog) -> Result<String, Denial> {
    let examined =
        parse::on_large_stack(|| compute_tag(view, catalog, &definition_facts(view, catalog)));
    examined.unwrap_or_else(|reason| Err(unsupported(view, reason.detail())))
}

/// Compares a view with the `tag` of its declaration. Returns `None` if the comparison could not run.
pub(crate) fn check_declaration(
    view: &Relation,
    catalog: &Catalog,
    tag: &str,
) -> Option<DeclaredView> {
    let checked = parse::on_large_stack(|| {
        let facts = definition_facts(view, catalog);
        let is_current = compute_tag(view, catalog, &facts).is_ok_and(|current| current == tag);

        // A materialized view's own columns can be masked too.
        let mut columns = BTreeSet::new();
        columns.extend(view.columns.iter().map(|it| column_ref(view, &it.name)));
        let mut relations = BTreeSet::from([view.oid]);
        for read in &facts.reads {
            let Some(relation) = catalog.relation_by_oid(read.oid) else { continue };
            columns.extend(read.columns.iter().map(|name| column_ref(relation, name)));
            let keys = partition_columns(relation, catalog);
            columns.extend(keys.map(|key| column_ref(relation, &key.name)));
            relations.insert(read.oid);
        }
        DeclaredView { oid: view.oid, is_current, columns, relations }
    });
    checked.ok()
}

/// Returns a query with the result of `view`, which nothing around it can influence or observe in part.
///
/// It computes the whole view into an array, so no condition, join or LIMIT of the client reaches the underlying rows. For
/// that time, it replaces the client's time zone and formats with the database's. A client could otherwise move the bounds
/// of a day, or the year in a printed date. Each `OFFSET 0` makes one step finish before the next.
pub(crate) fn sealed_read_sql(view: &Relation, catalog: &Catalog) -> String {
    let mut saves = Vec::new();
    let mut changes = Vec::new();
    let mut restores = Vec::new();
    for (name, value) in &catalog.implicit_code().view_inputs.settings {
        let name = quote_literal(name);
        saves.push(format!("pg_catalog.current_setting({name})"));
        changes.push(format!("pg_catalog.set_config({name}, {}, true)", quote_literal(value)));
        restores.push(format!("pg_catalog.set_config({name}, saved[{}], true)", saves.len()));
    }

    let view = qualified_name(view);
    let save = format!("SELECT ARRAY[{}] AS saved OFFSET 0", saves.join(", "));
    let change = format!(
        "SELECT saved, ARRAY[{}] AS changed FROM ({save}) step OFFSET 0",
        changes.join(", ")
    );
    let rows = format!("ARRAY(SELECT CAST(safe_view.* AS {view}) FROM {view} safe_view)");
    let compute = format!(
        "SELECT saved, CASE WHEN changed IS NOT NULL THEN {rows} END AS result FROM ({change}) step OFFSET 0"
    );
    let restore = format!(
        "SELECT result, ARRAY[{}] AS restored FROM ({compute}) step OFFSET 0",
        restores.join(", ")
    );
    format!(
        "SELECT safe_row.* FROM ({restore}) step, pg_catalog.unnest(step.result) safe_row OFFSET 0"
    )
}

fn quote_literal(text: &str) -> String {
    format!("'{}'", text.replace('\'', "''"))
}

fn column_ref(relation: &Relation, column: &str) -> ColumnRef {
    ColumnRef {
        schema: relation.schema.clone(),
        relation: relation.name.clone(),
        column: column.to_owned(),
    }
}

fn definition_facts(view: &Relation, catalog: &Catalog) -> StatementFacts {
    let names = NameContext::default();
    let analyzer = Analyzer::new(catalog, &names, None);
    analyzer.resolver.view_definition_facts(view, &analyzer.code)
}

/// Checks everything that `view` uses, and returns the tag with their digest. `facts` are those of its definition.
fn compute_tag(
    view: &Relation,
    catalog: &Catalog,
    facts: &StatementFacts,
) -> Result<String, Denial> {
    if view.definition.is_none() {
        let reason = format!("{}.{} is not a view", view.schema, view.name);
        return Err(Denial { reason, next_step: "classify the columns of a table instead".into() });
    }

    let mut check = DependencyCheck {
        catalog,
        functions: BTreeSet::new(),
        digest: UnorderedDigest::default(),
        partitioned_table: None,
        has_early_time: false,
    };
    check.add_relation(view)?;
    for read in &facts.reads {
        let relation = catalog.relation_by_oid(read.oid);
        check.add_relation(relation.ok_or_else(|| unsupported(view, &read.name))?)?;
    }
    if let Some(reason) = facts.opaque.first() {
        return Err(unsupported(view, reason.detail()));
    }

    // PostgreSQL skips partitions before the sealed read has replaced the session's time zone.
    if let Some(table) = &check.partitioned_table
        && check.has_early_time
    {
        let what = format!("the current time or a local time with the partitioned table {table}");
        let next_step =
            "write that time as a subquery, such as (SELECT current_date) or (SELECT now())";
        return Err(Denial { next_step: next_step.into(), ..unsupported(view, &what) });
    }

    let settings = &catalog.implicit_code().view_inputs.settings;
    if settings.is_empty() {
        return Err(unsupported(view, "settings that the catalog lacks"));
    }
    for (name, value) in settings {
        check.digest.insert(DigestBuilder::new("setting").field(name).field(value));
    }

    let digest = check.digest.finish("writ safe view 1");
    let digits: String =
        digest.iter().take(TAG_DIGEST_BYTES).map(|byte| format!("{byte:02x}")).collect();
    Ok(format!("{SAFE_VIEW_TAG_PREFIX}{digits}"))
}

/// Returns the refusal of a view that uses `what`.
fn unsupported(view: &Relation, what: &str) -> Denial {
    Denial {
        reason: format!(
            "{}.{} uses {what}, so Writ cannot be sure that its result is the same in every session",
            view.schema, view.name
        ),
        next_step: "remove that from the view, or store the result in a table".into(),
    }
}

/// The objects that a view uses. Each is checked when it is added.
struct DependencyCheck<'c> {
    catalog: &'c Catalog,
    /// The OIDs of the functions that were added.
    functions: BTreeSet<u32>,
    digest: UnorderedDigest,
    /// The name of a partitioned table with a column of a date or time.
    partitioned_table: Option<String>,
    /// True if a view or function has a time that PostgreSQL can compute before the query runs.
    has_early_time: bool,
}

impl DependencyCheck<'_> {
    fn add_relation(&mut self, relation: &Relation) -> Result<(), Denial> {
        use RelationKind as K;
        let inputs = &self.catalog.implicit_code().view_inputs;
        let problem = match relation.kind {
            _ if relation.is_system() => Some("is a system catalog"),
            K::Table | K::PartitionedTable if relation.row_security => Some("has row security"),
            K::View if inputs.invoker_views.contains(&relation.oid) => {
                Some("has the option security_invoker")
            }
            K::Table | K::PartitionedTable | K::View | K::MaterializedView => None,
            K::ForeignTable | K::Sequence | K::CompositeType | K::Other => {
                Some("is no local table or view")
            }
        };
        if let Some(problem) = problem {
            return Err(Denial {
                reason: format!(
                    "{}.{} {problem}, so its rows can differ between sessions",
                    relation.schema, relation.name
                ),
                next_step: "change that, or store the view's result in a table".into(),
            });
        }

        self.digest.insert(DigestBuilder::new("relation").field(relation));
        let has_time_column = relation.columns.iter().any(|it| is_time_type(&it.type_name));
        if relation.kind == K::PartitionedTable && has_time_column {
            self.partitioned_table = Some(format!("{}.{}", relation.schema, relation.name));
        }

        let Some(definition) = &relation.definition else { return Ok(()) };
        self.has_early_time |= has_early_time(definition, SqlOwner::View);
        if let Some(what) = find_unsupported_sql(definition, self.catalog, SqlOwner::View) {
            return Err(unsupported(relation, &what));
        }
        self.add_functions_called_by(relation.oid, relation)
    }

    /// Adds the functions that the view or function `caller` runs, also through operators and casts.
    fn add_functions_called_by(&mut self, caller: u32, view: &Relation) -> Result<(), Denial> {
        let called = self.catalog.implicit_code().view_inputs.called_functions.get(&caller);
        called.into_iter().flatten().try_for_each(|oid| self.add_function(*oid, view))
    }

    fn add_function(&mut self, oid: u32, view: &Relation) -> Result<(), Denial> {
        if !self.functions.insert(oid) {
            return Ok(());
        }
        let catalog = self.catalog;
        let function =
            catalog.function_by_oid(oid).ok_or_else(|| unsupported(view, "an unknown function"))?;
        let body = catalog.function_body(oid);

        let only_computes = match body {
            Some(body) => depends_only_on_arguments(function, catalog, body),
            None => oid < FIRST_USER_OID && function.volatility == Volatility::Immutable,
        };
        if !only_computes {
            let next_step = "write it as a STABLE or IMMUTABLE SQL function with a RETURN expression that reads no table \
                             and no setting, or remove it from the view";
            let what = format!("the function {}.{}", function.schema, function.name);
            return Err(Denial { next_step: next_step.into(), ..unsupported(view, &what) });
        }

        if let Some(expression) = body.and_then(|it| it.body.as_deref()?.strip_prefix("RETURN ")) {
            self.has_early_time |=
                has_early_time(&format!("SELECT {expression}"), SqlOwner::Function);
        }

        let version = catalog.implicit_code().versions.functions.get(&oid);
        self.digest
            .insert(DigestBuilder::new("function").field(function).field(&body).field(&version));
        for support in body.into_iter().flat_map(|it| &it.support) {
            self.add_function(*support, view)?;
        }
        self.add_functions_called_by(oid, view)
    }
}

/// Returns true if a user-defined function only computes. The functions that it calls are checked separately.
fn depends_only_on_arguments(function: &Function, catalog: &Catalog, body: &FunctionBody) -> bool {
    if !body.settings.is_empty() {
        return false;
    }
    let is_supported = |expressions: &str| {
        find_unsupported_sql(&format!("SELECT {expressions}"), catalog, SqlOwner::Function)
            .is_none()
    };
    if !body.defaults.as_deref().is_none_or(is_supported) {
        return false;
    }

    match function.language.as_str() {
        "c" | "internal" => {
            function.volatility == Volatility::Immutable && is_pure_computation(function, body)
        }
        // The names in a body that is a string are resolved with the caller's search path.
        "sql" if body.parsed && function.volatility != Volatility::Volatile => {
            body.body.as_deref().and_then(|it| it.strip_prefix("RETURN ")).is_some_and(is_supported)
        }
        _ => false,
    }
}

/// The kind of object that stores some SQL.
#[derive(Clone, Copy, PartialEq, Eq)]
enum SqlOwner {
    View,
    /// A function runs with its caller's privileges, so it may not read a table.
    Function,
}

/// Describes the first part of a query whose result a session may be able to influence.
fn find_unsupported_sql(sql: &str, catalog: &Catalog, owner: SqlOwner) -> Option<String> {
    let Ok(mut query) = parse::parse_query(sql) else {
        return Some("SQL that cannot be parsed".to_owned());
    };

    let mut found = None;
    query.clear_locations(&mut |node| {
        if found.is_none() {
            found = describe_if_unsupported(node, catalog, owner);
        }
    });
    found
}

fn describe_if_unsupported(node: &NodeEnum, catalog: &Catalog, owner: SqlOwner) -> Option<String> {
    use NodeEnum as N;
    match node {
        N::FuncCall(call) => describe_unsupported_call(call, catalog),
        N::TypeCast(cast) => describe_unsupported_cast(cast.type_name.as_ref()?, catalog),
        N::SqlvalueFunction(value) if is_current_time(value.op()) => None,
        N::SqlvalueFunction(_) => Some("the current role, schema or database".to_owned()),
        N::RangeVar(_) if owner == SqlOwner::View => None,
        N::AArrayExpr(_)
        | N::AConst(_)
        | N::AExpr(_)
        | N::AIndices(_)
        | N::AIndirection(_)
        | N::AStar(_)
        | N::Alias(_)
        | N::BoolExpr(_)
        | N::BooleanTest(_)
        | N::CaseExpr(_)
        | N::CaseWhen(_)
        | N::CoalesceExpr(_)
        | N::CollateClause(_)
        | N::ColumnDef(_)
        | N::ColumnRef(_)
        | N::CommonTableExpr(_)
        | N::GroupingFunc(_)
        | N::GroupingSet(_)
        | N::Integer(_)
        | N::JoinExpr(_)
        | N::List(_)
        | N::MinMaxExpr(_)
        | N::NamedArgExpr(_)
        | N::NullTest(_)
        | N::ParamRef(_)
        | N::RangeFunction(_)
        | N::RangeSubselect(_)
        | N::ResTarget(_)
        | N::RowExpr(_)
        | N::SelectStmt(_)
        | N::SortBy(_)
        | N::String(_)
        | N::SubLink(_)
        | N::WindowDef(_) => None,
        _ => Some("a construct such as FOR UPDATE, TABLESAMPLE, XML or SQL/JSON".to_owned()),
    }
}

/// Checks a call of a built-in function. A printed definition qualifies every other function.
fn describe_unsupported_call(call: &pb::FuncCall, catalog: &Catalog) -> Option<String> {
    let names = parse::strings(&call.funcname);
    let name = match names.as_slice() {
        [name] => name,
        [schema, name] if schema == "pg_catalog" => name,
        _ => return None,
    };

    let mut overloads =
        catalog.functions_named(name).filter(|it| it.schema == "pg_catalog").peekable();
    let is_immutable =
        overloads.peek().is_some() && overloads.all(|it| it.volatility == Volatility::Immutable);
    let is_supported = is_immutable || STABLE_FUNCTIONS.contains(&name.as_str());
    (!is_supported).then(|| format!("the function {name}"))
}

/// Checks the target of a cast. The checks of a domain are not in the catalog, and can read anything.
fn describe_unsupported_cast(target: &pb::TypeName, catalog: &Catalog) -> Option<String> {
    let name = parse::strings(&target.names).join(".");
    let is_domain =
        catalog.implicit_code().domains.iter().any(|it| it.name.replace('"', "") == name);
    let is_object_name = OBJECT_NAME_TYPES.contains(&name.as_str());
    (is_domain || is_object_name).then(|| format!("a cast to {name}"))
}

fn is_time_type(name: &str) -> bool {
    name == "date" || name.starts_with("timestamp")
}

/// Returns true if `sql` has a time that depends on the time zone, and that PostgreSQL can compute before the query runs.
/// It computes a view's subquery only during the run.
fn has_early_time(sql: &str, owner: SqlOwner) -> bool {
    let Ok(mut query) = parse::parse_query(sql) else { return true };

    let mut time_count = 0;
    let mut subquery_count = 0;
    query.clear_locations(&mut |node| {
        time_count += usize::from(is_zone_dependent_time(node));
        subquery_count += usize::from(owner == SqlOwner::View && is_subquery_of_time(node));
    });
    time_count > subquery_count
}

/// Returns true for the current time, and for a constant date or timestamp without a time zone.
fn is_zone_dependent_time(node: &NodeEnum) -> bool {
    match node {
        NodeEnum::SqlvalueFunction(value) => is_current_time(value.op()),
        NodeEnum::FuncCall(call) => matches!(
            call.funcname.last().and_then(parse::as_string),
            Some("now" | "statement_timestamp" | "transaction_timestamp")
        ),
        NodeEnum::TypeCast(cast) => {
            let target = cast.type_name.as_ref().and_then(|it| it.names.last());
            matches!(target.and_then(parse::as_string), Some("date" | "timestamp"))
                && cast.arg.as_deref().and_then(parse::string_constant).is_some()
        }
        _ => false,
    }
}

/// Returns true for `(SELECT time)`.
fn is_subquery_of_time(node: &NodeEnum) -> bool {
    let NodeEnum::SubLink(link) = node else { return false };
    let Some(NodeEnum::SelectStmt(select)) =
        link.subselect.as_ref().and_then(|it| it.node.as_ref())
    else {
        return false;
    };
    let [pb::Node { node: Some(NodeEnum::ResTarget(target)) }] = select.target_list.as_slice()
    else {
        return false;
    };

    let value = target.val.as_ref().and_then(|it| it.node.as_ref());
    link.sub_link_type() == pb::SubLinkType::ExprSublink
        && value.is_some_and(is_zone_dependent_time)
}

fn is_current_time(function: pb::SqlValueFunctionOp) -> bool {
    use pb::SqlValueFunctionOp as Op;
    matches!(
        function,
        Op::SvfopCurrentDate
            | Op::SvfopCurrentTime
            | Op::SvfopCurrentTimeN
            | Op::SvfopCurrentTimestamp
            | Op::SvfopCurrentTimestampN
            | Op::SvfopLocaltime
            | Op::SvfopLocaltimeN
            | Op::SvfopLocaltimestamp
            | Op::SvfopLocaltimestampN
    )
}
