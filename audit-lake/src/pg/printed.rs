//! Statements are printed and parsed again on their way to the engine, and the parser's printer does not write all as it reads it: two quotes in
//! a text become one, a quote behind a backslash ends it, and two signs begin a comment.

use std::ops::ControlFlow;

use datafusion::sql::sqlparser::ast::{
    Expr, Statement, UnaryOperator, Value, visit_expressions_mut,
};
use datafusion::sql::sqlparser::dialect::PostgreSqlDialect;
use datafusion::sql::sqlparser::parser::Parser;
use datafusion::sql::sqlparser::tokenizer::{Token, Tokenizer};
use datafusion_postgres::pgwire::error::{ErrorInfo, PgWireError, PgWireResult};
use writ_model::sqlstate::NOT_SUPPORTED;

/// What can end a name or a constant that is printed wrongly. The modifiers of a type are printed without any quotes.
const ENDS: [&str; 5] = ["'", "\"", ")", "--", "/*"];

/// The names and constants of a text that have any of it, sorted; `None`: it is no SQL.
fn delicate(text: &str) -> Option<Vec<String>> {
    let inside = |token| match token {
        Token::Word(word) => Some(word.value),
        Token::DollarQuotedString(text) => Some(text.value),
        Token::SingleQuotedString(text)
        | Token::DoubleQuotedString(text)
        | Token::EscapedStringLiteral(text)
        | Token::NationalStringLiteral(text)
        | Token::UnicodeStringLiteral(text)
        | Token::HexStringLiteral(text)
        | Token::SingleQuotedByteStringLiteral(text)
        | Token::DoubleQuotedByteStringLiteral(text) => Some(text),
        _ => None,
    };
    let tokens = Tokenizer::new(&PostgreSqlDialect {}, text).tokenize().ok()?;
    let may_end = |it: &String| ENDS.iter().any(|mark| it.contains(mark));
    let mut all: Vec<String> = tokens.into_iter().filter_map(inside).filter(may_end).collect();
    all.sort_unstable();
    Some(all)
}

/// Refuses a client's text where a name or a constant would end early when it is printed, so that its rest became SQL.
pub(super) fn check(text: &str) -> PgWireResult<()> {
    let Some(said) = delicate(text).filter(|said| !said.is_empty()) else { return Ok(()) };
    let stays = match Parser::parse_sql(&PostgreSqlDialect {}, text) {
        Ok(mut statements) => {
            keep(&mut statements);
            let printed: Vec<String> = statements.iter().map(ToString::to_string).collect();
            delicate(&printed.join("; ")) == Some(said)
        }
        // The library reads some texts of tools that the parser alone does not.
        Err(_) => !said
            .iter()
            .any(|it| ["''", "\"\"", "\\'", "\\\""].iter().any(|mark| it.contains(mark))),
    };
    if stays { Ok(()) } else { Err(refusal()) }
}

/// What is said of a text that would not stay what it is.
pub(super) fn refusal() -> PgWireError {
    let text = "the lake cannot read a name or a typed constant that has a backslash before a quote, or two quotes in a row; choose another \
                name, or write the constant as '…'::type";
    PgWireError::UserError(Box::new(ErrorInfo::new(
        "ERROR".into(),
        NOT_SUPPORTED.0.into(),
        text.into(),
    )))
}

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
