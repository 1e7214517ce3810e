//! Handles two special cases of calls: functions that a newer grammar parses as syntax, and
//! advisory locks taken once per row.

use pg_query::{Node, NodeEnum, protobuf as pb};
use writ_model::OpaqueReason;
use writ_model::catalog::FIRST_USER_OID;

use crate::analyzer::{Analyzer, ClauseContext, FactCollector, NameResolver};
use crate::syntax_tree::parse;

/// The maximum number of advisory locks that one query may take. PostgreSQL's lock table holds a
/// few thousand for all sessions together.
const LOCKS_MAX: i32 = 100;

/// The first PostgreSQL version in which all of these constructs are syntax.
const FIRST_WITH_ALL: u32 = 170_000;

/// Returns the names of the functions that an older server calls for this syntax.
fn older_name(node: &NodeEnum) -> Option<&'static [&'static str]> {
    Some(match node {
        NodeEnum::JsonFuncExpr(_) => &["json_value", "json_query", "json_exists"],
        NodeEnum::JsonScalarExpr(_) => &["json_scalar"],
        NodeEnum::JsonSerializeExpr(_) => &["json_serialize"],
        NodeEnum::JsonParseExpr(_) => &["json"],
        NodeEnum::JsonObjectConstructor(_) => &["json_object"],
        NodeEnum::JsonArrayConstructor(_) | NodeEnum::JsonArrayQueryConstructor(_) => {
            &["json_array"]
        }
        NodeEnum::JsonObjectAgg(_) => &["json_objectagg"],
        NodeEnum::JsonArrayAgg(_) => &["json_arrayagg"],
        NodeEnum::MergeSupportFunc(_) => &["merge_action"],
        _ => return None,
    })
}

impl Analyzer<'_> {
    /// Records the user-defined functions that an older server would call where this grammar sees
    /// syntax.
    pub(crate) fn older_call(&mut self, node: &NodeEnum) {
        let catalog = self.resolver.catalog;
        if catalog.base().server_version_num >= FIRST_WITH_ALL {
            return;
        }
        for name in older_name(node).unwrap_or_default() {
            let of_users = |oid: u32| oid >= FIRST_USER_OID;
            if self.script.made_functions.contains(*name)
                || catalog.functions_named(name).any(|f| of_users(f.oid))
            {
                self.function_name(&[(*name).to_owned()], None);
            }
        }
    }
}

impl FactCollector {
    /// Checks a call that may take an advisory lock. One lock is fine, and so are a few for rows
    /// taken from a queue. One lock per row of a large table fills PostgreSQL's lock table, which
    /// blocks even new connections.
    pub(crate) fn advisory_lock(
        &mut self,
        name: &str,
        resolver: &mut NameResolver<'_>,
        clause: &ClauseContext,
    ) {
        let locks = name.contains("advisory") && name.contains("lock") && !name.contains("unlock");
        let rows = resolver.levels.iter().any(|level| !level.entries.is_empty());
        if locks && rows && !clause.takes_few {
            self.locks_each_row();
        } else if let Some(level) = resolver.levels.last_mut() {
            level.locks |= locks;
        }
    }

    /// Passes a subquery's advisory locks on to the enclosing query. A correlated subquery takes
    /// them again for each outer row.
    pub(crate) fn locks_within(&mut self, correlated: bool, resolver: &mut NameResolver<'_>) {
        if correlated {
            return self.locks_each_row();
        }
        if let Some(around) = resolver.levels.last_mut() {
            around.locks = true;
        }
    }

    fn locks_each_row(&mut self) {
        let why = format!(
            "that takes an advisory lock for each row (take locks one at a time, or use LIMIT {LOCKS_MAX} or less without ORDER BY)"
        );
        self.opaque(OpaqueReason::UntrustedFunction(why));
    }
}

/// Returns true if a query stops after a few rows, without having evaluated more.
pub(crate) fn takes_few(select: &pb::SelectStmt) -> bool {
    let few = |limit: &Node| match &limit.node {
        Some(NodeEnum::AConst(value)) => {
            matches!(&value.val, Some(pb::a_const::Val::Ival(n)) if (0..=LOCKS_MAX).contains(&n.ival))
        }
        _ => false,
    };
    // An aggregate or a sort sees all rows before there is a first one.
    let plain = |item: &Node| {
        let Some(NodeEnum::ResTarget(target)) = &item.node else { return false };
        match target.val.as_deref().and_then(|value| value.node.as_ref()) {
            Some(NodeEnum::ColumnRef(_) | NodeEnum::AConst(_)) => true,
            Some(NodeEnum::FuncCall(call)) => {
                parse::strings(&call.funcname).last().is_some_and(|n| n.contains("advisory"))
            }
            _ => false,
        }
    };
    let one_subquery = match select.from_clause.as_slice() {
        [Node { node: Some(NodeEnum::RangeSubselect(inner)) }] => {
            match inner.subquery.as_deref().and_then(|query| query.node.as_ref()) {
                Some(NodeEnum::SelectStmt(inner)) => inner.limit_count.as_deref().is_some_and(few),
                _ => false,
            }
        }
        _ => false,
    };
    let unsorted = select.sort_clause.is_empty()
        && select.group_clause.is_empty()
        && select.distinct_clause.is_empty()
        && select.having_clause.is_none()
        && select.window_clause.is_empty();
    one_subquery
        || unsorted
            && select.limit_count.as_deref().is_some_and(few)
            && select.target_list.iter().all(plain)
}
