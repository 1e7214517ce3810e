//! Rewrites the SQL that sets `lock_timeout`, so that a client can lower the timeout but not raise it.

use pg_query::protobuf::a_const::Val;
use pg_query::{Node, NodeEnum, protobuf as pb};
use writ_model::{DurationMs, OpaqueReason};

use crate::masking::client_values::fill_placeholders;
use crate::statements::settings::constant_setting_name;
use crate::syntax_tree::parse;
use crate::syntax_tree::visitor::{Children, Visitor, visit_node_children};

/// The name of the setting.
pub const LOCK_TIMEOUT: &str = "lock_timeout";

/// Returns true if `value`, in the syntax of PostgreSQL's time settings, is a timeout of at most `max`.
#[must_use]
pub fn is_timeout_within(value: &str, max: DurationMs) -> bool {
    let value = value.trim();
    let number_end =
        value.find(|it: char| !it.is_ascii_digit() && it != '.').unwrap_or(value.len());
    let (number, unit) = value.split_at(number_end);
    let unit_ms = match unit.trim_start() {
        "" | "ms" => 1.0,
        "s" => 1_000.0,
        // The server rounds a fraction to the next smaller unit, which can give zero.
        "min" if !number.contains('.') => 60_000.0,
        "h" if !number.contains('.') => 3_600_000.0,
        _ => return false,
    };

    // Zero turns the timeout off.
    number.parse::<f64>().is_ok_and(|it| (1.0..=max.0 as f64).contains(&(it * unit_ms)))
}

/// Returns `sql` with `max` in place of each longer `lock_timeout` that it sets, or `None` if it sets none.
///
/// # Errors
///
/// Fails if the SQL cannot be parsed or printed, or if it nests such calls.
pub fn cap_lock_timeout(sql: &str, max: DurationMs) -> Result<Option<String>, OpaqueReason> {
    /// The levels that the rewrite adds to the tree.
    const ADDED_DEPTH: usize = 16;

    parse::with_enough_stack(sql, ADDED_DEPTH, || {
        let mut tree = parse::parse(sql)?;
        let mut rewriter = LockTimeoutCap { max, change_count: 0, has_failed: false };
        for statement in tree.stmts.iter_mut().filter_map(|it| it.stmt.as_deref_mut()) {
            rewriter.node(statement);
        }

        if rewriter.has_failed {
            return Err(OpaqueReason::Session("set_config is nested in another".to_owned()));
        }
        Ok(Some(if rewriter.change_count > 0 { Some(parse::print(tree)?) } else { None }))
    })
}

/// Returns true for a call of `set_config`, with or without a schema.
fn is_set_config(call: &pb::FuncCall) -> bool {
    parse::strings(&call.funcname).last().is_some_and(|name| name == "set_config")
}

struct LockTimeoutCap {
    max: DurationMs,
    change_count: usize,
    has_failed: bool,
}

impl LockTimeoutCap {
    fn cap_set_statement(&mut self, set: &mut pb::VariableSetStmt) {
        if let [Node { node: Some(NodeEnum::AConst(value)) }] = set.args.as_mut_slice() {
            self.cap_constant(value);
        }
    }

    fn cap_constant(&mut self, value: &mut pb::AConst) {
        let text = match &value.val {
            Some(Val::Ival(it)) => it.ival.to_string(),
            Some(Val::Fval(it)) => it.fval.clone(),
            Some(Val::Sval(it)) => it.sval.clone(),
            _ => String::new(),
        };

        if !is_timeout_within(&text, self.max) {
            value.val = Some(Val::Sval(pb::String { sval: self.max.0.to_string() }));
            self.change_count += 1;
        }
    }

    /// Rewrites `set_config(name, value, is_local)` so that it cannot raise `lock_timeout` above
    /// the maximum. If the name or the value is not a constant, the value is replaced with an
    /// expression that makes the check on the server.
    ///
    /// `has_nested_change` is true if a call among the arguments was already rewritten.
    fn cap_set_config_call(&mut self, call: &mut pb::FuncCall, has_nested_change: bool) {
        let [name, value, _is_local] = call.args.as_mut_slice() else { return };

        // Constant arguments are checked here, without help from the server.
        match (constant_setting_name(name), &mut value.node) {
            (Some(setting), _) if setting != LOCK_TIMEOUT => return,
            (Some(_), Some(NodeEnum::AConst(constant))) if !constant.isnull => {
                self.cap_constant(constant);
                return;
            }
            _ => {}
        }

        // The expression below repeats the arguments, so nested calls would grow exponentially.
        // Such a statement is rejected.
        if has_nested_change {
            self.has_failed = true;
            return;
        }

        // For any other setting, the expression yields the client's value. For `lock_timeout`, it
        // applies the value locally so that the server normalizes its unit, and keeps it if it is
        // between 1 ms and the maximum. Otherwise, including for 0 (no timeout), it yields the
        // maximum. The placeholder $1000000 stands for `name`, and $1000001 for `value`.
        let max = self.max.0;
        let expression = format!(
            "CASE WHEN pg_catalog.lower(($1000000)::pg_catalog.text COLLATE pg_catalog.\"C\") OPERATOR(pg_catalog.<>) '{LOCK_TIMEOUT}' \
             THEN ($1000001)::pg_catalog.text \
             WHEN pg_catalog.set_config('{LOCK_TIMEOUT}', ($1000001)::pg_catalog.text, true)::pg_catalog.interval BETWEEN '1 ms' AND '{max} ms' \
             THEN pg_catalog.current_setting('{LOCK_TIMEOUT}') ELSE '{max}' END"
        );
        if let Some(capped) = fill_placeholders(&expression, &[name, value]) {
            *value = capped;
            self.change_count += 1;
        }
    }
}

impl Visitor for LockTimeoutCap {
    /// Lowers to the maximum every `lock_timeout` that `node` or its descendants set, by SET or by
    /// `set_config`. `x.children(self)` applies this method to the nodes in `x`.
    fn node(&mut self, node: &mut Node) {
        let Some(inner) = &mut node.node else { return };

        // The children are rewritten first, so that nested changes can be detected below.
        let changes_before = self.change_count;
        match &mut *inner {
            NodeEnum::SelectStmt(select) => self.select(select),
            NodeEnum::ExplainStmt(explain) => explain.query.children(self),
            NodeEnum::PrepareStmt(prepare) => prepare.query.children(self),
            NodeEnum::DeclareCursorStmt(cursor) => cursor.query.children(self),
            NodeEnum::CopyStmt(copy) => {
                copy.query.children(self);
                copy.where_clause.children(self);
            }
            NodeEnum::InsertStmt(insert) => insert.children(self),
            NodeEnum::UpdateStmt(update) => update.children(self),
            NodeEnum::DeleteStmt(delete) => delete.children(self),
            NodeEnum::MergeStmt(merge) => merge.children(self),
            NodeEnum::CreateTableAsStmt(create) => create.query.children(self),
            // This descends into an expression. It fails for any other kind of statement, whose
            // contents are then left as they are.
            other => drop(visit_node_children(other, self)),
        }

        // The node itself is capped if it can set the timeout.
        match inner {
            NodeEnum::VariableSetStmt(set) if set.name.eq_ignore_ascii_case(LOCK_TIMEOUT) => {
                self.cap_set_statement(set);
            }
            NodeEnum::FuncCall(call) if is_set_config(call) => {
                let has_nested_change = self.change_count > changes_before;
                self.cap_set_config_call(call, has_nested_change);
            }
            _ => {}
        }
    }

    fn range_var(&mut self, _: &mut pb::RangeVar) {}

    fn select(&mut self, select: &mut pb::SelectStmt) {
        let lists = [
            &mut select.distinct_clause,
            &mut select.target_list,
            &mut select.from_clause,
            &mut select.group_clause,
            &mut select.window_clause,
            &mut select.values_lists,
            &mut select.sort_clause,
        ];
        lists.into_iter().for_each(|list| list.children(self));

        let clauses = [
            &mut select.where_clause,
            &mut select.having_clause,
            &mut select.limit_offset,
            &mut select.limit_count,
        ];
        clauses.into_iter().for_each(|clause| clause.children(self));

        select.with_clause.children(self);
        select.larg.children(self);
        select.rarg.children(self);
    }
}
