//! Finds the literals of a statement that no fact depends on: the operands of comparisons with a column.
//!
//! A literal anywhere else may have a meaning of its own: LIMIT, ORDER BY, a type modifier, a function argument, a cast to
//! `regclass`, a LIKE pattern, or a value for a masked column.

use pg_query::{Node, NodeEnum, protobuf as pb};

use crate::syntax_tree::parse;

/// The types that an operand may be cast to. Their input functions look up no names.
pub(super) const OPERAND_CAST_TYPES: [&str; 11] = [
    "date",
    "int2",
    "int4",
    "int8",
    "numeric",
    "text",
    "time",
    "timestamp",
    "timestamptz",
    "uuid",
    "varchar",
];

/// Returns the byte offsets of the operands in `text`. With `assignments`, integers that are assigned to a column count too.
pub(crate) fn find_literal_operand_offsets(text: &str, assignments: bool) -> Vec<usize> {
    let operands = || {
        let tree = parse::parse(text)?;
        let mut found = OperandFinder { text: text.as_bytes(), assignments, offsets: Vec::new() };
        if let [only] = tree.stmts.as_slice() {
            found.visit_statement(only.stmt.as_deref());
        }
        Ok(Some(found.offsets))
    };
    parse::with_enough_stack(text, 0, operands).unwrap_or_default()
}

struct OperandFinder<'a> {
    text: &'a [u8],
    assignments: bool,
    offsets: Vec<usize>,
}

impl OperandFinder<'_> {
    /// Collects the literals that one statement compares with a column or assigns to one. The
    /// analysis does not depend on their values, so statements that differ only in them can share
    /// one cached decision.
    fn visit_statement(&mut self, statement: Option<&Node>) {
        let Some(statement) = statement else { return };
        match &statement.node {
            // In `SELECT set_config(name, …) FROM pg_settings WHERE name = '…'`, the literal
            // decides which setting changes. Its value matters, so nothing is collected from such a
            // query.
            Some(NodeEnum::SelectStmt(select)) if select.from_clause.iter().any(is_pg_settings) => {
            }
            Some(NodeEnum::SelectStmt(select)) => {
                self.visit_condition(select.where_clause.as_deref());
                self.visit_joins(&select.from_clause);
            }
            Some(NodeEnum::DeleteStmt(delete)) => {
                self.visit_condition(delete.where_clause.as_deref())
            }
            Some(NodeEnum::UpdateStmt(update)) => {
                self.visit_condition(update.where_clause.as_deref());
                for target in &update.target_list {
                    if let Some(NodeEnum::ResTarget(target)) = &target.node {
                        self.visit_assigned_value(target.val.as_deref());
                    }
                }
            }
            Some(NodeEnum::InsertStmt(insert)) => {
                self.visit_inserted_values(insert.select_stmt.as_deref())
            }
            _ => {}
        }
    }

    fn visit_inserted_values(&mut self, values: Option<&Node>) {
        let Some(NodeEnum::SelectStmt(values)) = values.and_then(|v| v.node.as_ref()) else {
            return;
        };
        for row in &values.values_lists {
            if let Some(NodeEnum::List(row)) = &row.node {
                row.items.iter().for_each(|item| self.visit_assigned_value(Some(item)));
            }
        }
    }

    fn visit_joins(&mut self, from: &[Node]) {
        for item in from {
            if let Some(NodeEnum::JoinExpr(join)) = &item.node {
                self.visit_condition(join.quals.as_deref());
                self.visit_joins(
                    join.larg.as_deref().map(std::slice::from_ref).unwrap_or_default(),
                );
                self.visit_joins(
                    join.rarg.as_deref().map(std::slice::from_ref).unwrap_or_default(),
                );
            }
        }
    }

    /// Visits an assigned value: an integer, or an operation on a column and an integer.
    fn visit_assigned_value(&mut self, value: Option<&Node>) {
        let before = self.offsets.len();
        match value.and_then(|v| v.node.as_ref()) {
            _ if !self.assignments => {}
            Some(NodeEnum::AConst(constant)) => self.collect_constant(constant),
            _ => self.visit_condition(value),
        }
        let is_integer = |at: &usize| {
            let rest = self.text.get(*at..).unwrap_or_default();
            let digits = rest.iter().take_while(|byte| byte.is_ascii_digit()).count();
            digits > 0 && rest.get(digits) != Some(&b'.')
        };
        let integers: Vec<usize> = self.offsets.drain(before..).filter(is_integer).collect();
        self.offsets.extend(integers);
    }

    /// Visits the conjuncts of a condition, and collects the literals that are compared with
    /// columns.
    fn visit_condition(&mut self, condition: Option<&Node>) {
        match condition.and_then(|c| c.node.as_ref()) {
            // Skip OR: `id = 5 OR id <> 5` is always true and `id = 5 OR id <> 6` is not, so its
            // literals affect the facts.
            Some(NodeEnum::BoolExpr(all)) if all.boolop() == pb::BoolExprType::AndExpr => {
                all.args.iter().for_each(|part| self.visit_condition(Some(part)));
            }
            Some(NodeEnum::AExpr(e)) if is_builtin_operator(e) => {
                let left = e.lexpr.as_deref();
                let right = e.rexpr.as_deref();
                if is_column(left) {
                    self.collect_operand(right);
                } else if is_column(right) {
                    self.collect_operand(left);
                }
            }
            _ => {}
        }
    }

    /// Collects a literal operand, or a list of them.
    fn collect_operand(&mut self, operand: Option<&Node>) {
        match operand.and_then(|o| o.node.as_ref()) {
            Some(NodeEnum::AConst(constant)) => self.collect_constant(constant),
            Some(NodeEnum::TypeCast(cast))
                if cast.type_name.as_ref().is_some_and(is_allowed_operand_cast) =>
            {
                self.collect_operand(cast.arg.as_deref());
            }
            Some(NodeEnum::List(list)) => {
                list.items.iter().for_each(|item| self.collect_operand(Some(item)));
            }
            _ => {}
        }
    }

    /// Collects a constant's offset. The sign of a negative number is skipped, because it is part
    /// of the shape.
    fn collect_constant(&mut self, constant: &pb::AConst) {
        let place = usize::try_from(constant.location).ok();
        let Some((place, rest)) = place.and_then(|at| Some((at, self.text.get(at..)?))) else {
            return;
        };
        let before = rest.iter().take_while(|b| matches!(b, b'-' | b' ' | b'\n' | b'\r' | b'\t'));
        self.offsets.push(place + before.count());
    }
}

fn is_pg_settings(item: &Node) -> bool {
    matches!(&item.node, Some(NodeEnum::RangeVar(relation)) if relation.relname == "pg_settings")
}

fn is_allowed_operand_cast(type_name: &pb::TypeName) -> bool {
    let is_listed = |name: &String| OPERAND_CAST_TYPES.contains(&name.as_str());
    type_name.array_bounds.is_empty()
        && parse::strings(&type_name.names).last().is_some_and(is_listed)
}

fn is_column(node: Option<&Node>) -> bool {
    matches!(node.and_then(|n| n.node.as_ref()), Some(NodeEnum::ColumnRef(_)))
}

/// Returns true for a comparison or an arithmetic operation with an unqualified standard operator.
fn is_builtin_operator(expression: &pb::AExpr) -> bool {
    use pb::AExprKind as K;
    let known = |name: &str| matches!(name, "=" | "<>" | "<" | ">" | "<=" | ">=" | "+" | "-" | "*");
    match expression.kind() {
        K::AexprOp | K::AexprIn => {
            matches!(expression.name.as_slice(), [name] if parse::as_string(name).is_some_and(known))
        }
        K::AexprBetween | K::AexprNotBetween => true,
        _ => false,
    }
}
