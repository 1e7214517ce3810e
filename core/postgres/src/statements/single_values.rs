//! Finds the expressions that may return several rows.

use pg_query::{Node, NodeEnum, protobuf as pb};
use writ_model::catalog::FIRST_USER_OID;

use crate::masking::client_values;
use crate::syntax_tree::parse;
use crate::syntax_tree::visitor::{Visitor, visit_node_children};
use writ_model::Catalog;

/// Built-in functions that are common in upserts and return one value per row. Any other function
/// may return a set.
pub(crate) const KNOWN_SCALAR_FUNCTIONS: &[&str] = &[
    "abs",
    "array_append",
    "btrim",
    "ceil",
    "clock_timestamp",
    "concat",
    "concat_ws",
    "current_setting",
    "currval",
    "date_trunc",
    "decode",
    "digest",
    "encode",
    "floor",
    "gen_random_uuid",
    "greatest",
    "json_build_array",
    "json_build_object",
    "jsonb_build_array",
    "jsonb_build_object",
    "least",
    "left",
    "length",
    "lower",
    "ltrim",
    "make_date",
    "make_interval",
    "make_timestamp",
    "md5",
    "nextval",
    "now",
    "random",
    "replace",
    "right",
    "round",
    "rtrim",
    "statement_timestamp",
    "string_to_array",
    "substr",
    "substring",
    "timezone",
    "to_date",
    "to_json",
    "to_jsonb",
    "to_number",
    "to_timestamp",
    "to_tsvector",
    "transaction_timestamp",
    "trim",
    "upper",
    "uuid_generate_v1",
    "uuid_generate_v4",
    "uuidv7",
];

/// A visitor that searches for calls that may return a set.
pub(crate) struct SetReturningFinder<'a> {
    pub(crate) catalog: &'a Catalog,
    /// The columns of the relation that the values come from, if there is one.
    pub(crate) columns: Option<&'a [String]>,
    pub(crate) may_return_set: bool,
}

impl Visitor for SetReturningFinder<'_> {
    fn node(&mut self, node: &mut Node) {
        let Some(inner) = node.node.as_mut() else { return };
        // A subquery in an expression is one value, or an error.
        if matches!(inner, NodeEnum::SelectStmt(_)) {
            return;
        }
        if let NodeEnum::ColumnRef(column) = inner
            && let Some(columns) = self.columns
            && client_values::is_known_column(column, columns)
        {
            return;
        }

        self.may_return_set |= !yields_single_value(inner, self.catalog);
        if let NodeEnum::FuncCall(call) = inner {
            let name = parse::strings(&call.funcname).pop().unwrap_or_default();
            self.may_return_set |= !is_known_scalar_function(&name, self.catalog);
        }

        let visited = visit_node_children(inner, self);
        self.may_return_set |= visited.is_err();
    }

    fn range_var(&mut self, _: &mut pb::RangeVar) {}

    fn select(&mut self, _: &mut pb::SelectStmt) {}
}

/// Returns true if a node yields one value from its operands. Function calls are checked
/// separately.
pub(crate) fn yields_single_value(node: &NodeEnum, catalog: &Catalog) -> bool {
    use NodeEnum as N;
    match node {
        // Only subscripts are safe, because `(value).name` calls `name` if there is no such field.
        N::AIndirection(access) => {
            access.indirection.iter().all(|step| matches!(step.node, Some(N::AIndices(_))))
        }
        // A user-defined operator calls its function, which may return a set.
N::AExpr(operation) => {
            let operator = parse::strings(&operation.name).pop().unwrap_or_default();
            let is_user_defined = catalog.operators_named(&operator).next().is_some();
!is_user_defined
        }
        N::AConst(_)
        | N::AIndices(_)
        | N::AArrayExpr(_)
        | N::BoolExpr(_)
        | N::BooleanTest(_)
        | N::CaseExpr(_)
        | N::CaseWhen(_)
        | N::CoalesceExpr(_)
        | N::CollateClause(_)
        | N::FuncCall(_)
        // The bounds of an array type.
        | N::Integer(_)
        | N::List(_)
        | N::MinMaxExpr(_)
        | N::NamedArgExpr(_)
        | N::NullTest(_)
        | N::ParamRef(_)
        | N::RowExpr(_)
        | N::SetToDefault(_)
        | N::SqlvalueFunction(_)
        | N::String(_)
        | N::SubLink(_)
        | N::TypeCast(_)
        | N::TypeName(_) => true,
        _ => false,
    }
}

/// Returns true if `name` is a known scalar function that no user has overloaded.
fn is_known_scalar_function(name: &str, catalog: &Catalog) -> bool {
    let is_user_defined = |function: &writ_model::Function| {
        let extension =
            catalog.function_body(function.oid).and_then(|body| body.extension.as_ref());
        function.oid >= FIRST_USER_OID && extension.is_none()
    };
    KNOWN_SCALAR_FUNCTIONS.contains(&name) && !catalog.functions_named(name).any(is_user_defined)
}
