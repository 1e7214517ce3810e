//! Statements are printed and parsed again on their way to the engine, and the parser's printer does not write all as it reads it: two quotes in
//! a text become one, a quote behind a backslash ends it, and two signs begin a comment.

use std::ops::ControlFlow;

use datafusion::sql::sqlparser::ast::{
    Expr, Statement, UnaryOperator, Value, visit_expressions_mut,
};

/// Writes such parts in a way that stays what it is; returns whether there were any.
pub(super) fn keep(statements: &mut Vec<Statement>) -> bool {
    let mut is_changed = false;
    let _: ControlFlow<()> = visit_expressions_mut(statements, |expr| {
        match expr {
            Expr::Value(said) => {
                if let Value::SingleQuotedString(text) = &mut said.value
                    && (text.contains("''") || text.contains("\\'"))
                {
                    (said.value, is_changed) =
                        (Value::EscapedStringLiteral(std::mem::take(text)), true);
                }
            }
            Expr::UnaryOp { op: UnaryOperator::Minus, expr }
                if matches!(**expr, Expr::UnaryOp { .. }) =>
            {
                (**expr, is_changed) = (Expr::Nested(expr.clone()), true);
            }
            _ => {}
        }
        ControlFlow::Continue(())
    });
    is_changed
}
