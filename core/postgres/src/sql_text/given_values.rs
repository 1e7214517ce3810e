//! Lists the strings and parameters of a statement, from its tokens alone.

use pg_query::protobuf::{ScanToken, Token};

use crate::syntax_tree::limits;

/// A string literal or a parameter.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct GivenValue<'t> {
    /// The token as it is written, such as `'text'` or `$1`.
    pub token: &'t str,
    /// The name in `name = value`, without quotes. `None` if the value is anywhere else.
    pub column: Option<&'t str>,
}

/// Returns the string literals and parameters of `text`, which must have at least one token.
#[must_use]
pub fn find_literals_and_parameters(text: &str) -> Option<Vec<GivenValue<'_>>> {
    limits::check_and_estimate_depth(text).ok()?;
    let tokens = pg_query::scan_tokens(text).ok()?;
    let piece = |token: &ScanToken| {
        super::redact::token_span(token).and_then(|(start, end)| text.get(start..end))
    };
    let value = |three: &[ScanToken]| {
        let [name, operator, value] = three else { return None };
        matches!(value.token(), Token::Sconst | Token::Usconst | Token::Param).then_some(())?;
        let column = piece(name).filter(|name| operator.token() == Token::Ascii61 && *name != "]");
        Some(GivenValue { token: piece(value)?, column: column.map(|name| name.trim_matches('"')) })
    };
    Some(tokens.windows(3).filter_map(value).collect())
}
