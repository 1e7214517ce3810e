//! Handles two special cases of calls: functions that a newer grammar parses as syntax, and
//! advisory locks taken once per row.

use pg_query::NodeEnum;
use writ_model::OpaqueReason;
use writ_model::catalog::FIRST_USER_OID;

use crate::analyzer::{Analyzer, ClauseContext, FactCollector, NameResolver};
use crate::statements::small_limit::ADVISORY_LOCKS_MAX;

/// The first PostgreSQL version in which all of these constructs are syntax.
const FULL_SYNTAX_VERSION_MIN: u32 = 170_000;

/// Returns the names of the functions that an older server calls for this syntax.
fn old_server_functions_for_syntax(node: &NodeEnum) -> Option<&'static [&'static str]> {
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
    pub(crate) fn record_syntax_as_old_server_call(&mut self, node: &NodeEnum) {
        let catalog = self.resolver.catalog;
        if catalog.server_version_num >= FULL_SYNTAX_VERSION_MIN {
            return;
        }
        for name in old_server_functions_for_syntax(node).unwrap_or_default() {
            let of_users = |oid: u32| oid >= FIRST_USER_OID;
            if catalog.functions_named(name).any(|f| of_users(f.oid)) {
                self.record_call(&[(*name).to_owned()], None);
            }
        }
    }
}

impl FactCollector {
    /// Checks a call that may take an advisory lock. One lock is fine, and so are a few for rows
    /// taken from a queue. One lock per row of a large table fills PostgreSQL's lock table, which
    /// blocks even new connections.
    pub(crate) fn check_advisory_lock(
        &mut self,
        name: &str,
        resolver: &mut NameResolver<'_>,
        clause: &ClauseContext,
    ) {
        let locks = name.contains("advisory") && name.contains("lock") && !name.contains("unlock");
        let rows = resolver.levels.iter().any(|level| !level.entries.is_empty());
        if locks && rows && !clause.has_small_limit {
            self.refuse_per_row_advisory_locks();
        } else if let Some(level) = resolver.levels.last_mut() {
            level.locks |= locks;
        }
    }

    /// Passes a subquery's advisory locks on to the enclosing query. A correlated subquery takes
    /// them again for each outer row.
    pub(crate) fn propagate_advisory_locks(
        &mut self,
        correlated: bool,
        resolver: &mut NameResolver<'_>,
    ) {
        if correlated {
            return self.refuse_per_row_advisory_locks();
        }
        if let Some(around) = resolver.levels.last_mut() {
            around.locks = true;
        }
    }

    fn refuse_per_row_advisory_locks(&mut self) {
        let why = format!(
            "that takes an advisory lock for each row (take locks one at a time, or use LIMIT {ADVISORY_LOCKS_MAX} or less without ORDER BY)"
        );
        self.mark_opaque(OpaqueReason::UntrustedFunction(why));
    }
}
