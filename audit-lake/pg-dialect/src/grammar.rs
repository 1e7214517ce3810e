//! The PostgreSQL dialect of `sqlparser`, with a limit on parser steps.
//!
//! On invalid SQL, the parser backtracks and tries each level of parentheses in two ways. Without a
//! limit, 40 nested `cast(` would take a year.

use std::any::TypeId;
use std::cell::Cell;

use datafusion::sql::sqlparser::ast::Expr;
use datafusion::sql::sqlparser::dialect::{Dialect, PostgreSqlDialect, Precedence};
use datafusion::sql::sqlparser::keywords::Keyword;
use datafusion::sql::sqlparser::parser::{Parser, ParserError};
use datafusion::sql::sqlparser::tokenizer::Token;

/// The number of times the parser may start an expression, as (base allowance, allowance per
/// token).
const PARSER_STEPS_MAX: (usize, usize) = (10_000, 8);

/// The dialect and the remaining step budget for one statement.
#[derive(Debug, Default)]
pub struct BoundedDialect {
    steps_left: Cell<usize>,
}

impl BoundedDialect {
    /// Creates a parser for `tokens`, and resets the step budget according to their number.
    pub fn parser_with_step_budget(&self, tokens: Vec<Token>) -> Parser<'_> {
        self.steps_left.set(PARSER_STEPS_MAX.0 + PARSER_STEPS_MAX.1 * tokens.len());
        Parser::new(self).with_tokens(tokens)
    }
}

macro_rules! as_postgresql {
    ([$($name:ident($($argument:ident: $kind:ty)?) -> $gives:ty;)*] [$($whether:ident)*]) => {
        $(fn $name(&self $(, $argument: $kind)?) -> $gives {
            PostgreSqlDialect {}.$name($($argument)?)
        })*
        $(fn $whether(&self) -> bool {
            PostgreSqlDialect {}.$whether()
        })*
    };
}

impl Dialect for BoundedDialect {
    fn parse_prefix(&self, _: &mut Parser<'_>) -> Option<Result<Expr, ParserError>> {
        let left = self.steps_left.replace(self.steps_left.get().saturating_sub(1));
        (left == 0).then_some(Err(ParserError::RecursionLimitExceeded))
    }

    // Only the methods that a read-only statement can reach.
    as_postgresql! {
        [
            dialect() -> TypeId;
            identifier_quote_style(name: &str) -> Option<char>;
            is_identifier_start(letter: char) -> bool;
            is_identifier_part(letter: char) -> bool;
            is_reserved_for_identifier(word: Keyword) -> bool;
            get_next_precedence(parser: &Parser<'_>) -> Option<Result<u8, ParserError>>;
            prec_value(precedence: Precedence) -> u8;
        ]
        [
            allow_extract_custom allow_extract_single_quotes supports_array_typedef_with_brackets
            supports_bitwise_shift_operators supports_comma_separated_trim supports_empty_projections
            supports_factorial_operator supports_filter_during_aggregation supports_geometric_types
            supports_group_by_expr supports_interval_options supports_named_fn_args_with_colon_operator
            supports_named_fn_args_with_expr_name supports_notnull_operator supports_select_wildcard_with_alias
            supports_xml_expressions
        ]
    }
}
