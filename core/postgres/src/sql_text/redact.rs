//! Removes the literals from SQL for the audit record. The result shows which columns were queried,
//! but not about whom.
//!
//! Every constant is replaced by [`LITERAL_PLACEHOLDER`]. Comments are emptied, because people mention the
//! subjects of their queries there. Names, parameters, ORDER BY positions and row limits are kept.
//! Code in dollar quotes (DO, CREATE FUNCTION) is redacted recursively.

use pg_query::protobuf::{ScanToken, Token};
use writ_model::facts::harmless_keys::{HarmlessKeys, KeyValues, SqlToken, TokenRole};

use crate::syntax_tree::limits;

/// The placeholder for a constant. It is a constant itself, so that the SQL still parses.
pub const LITERAL_PLACEHOLDER: &str = "'…'";
/// The maximum nesting depth of code that is redacted recursively.
const CODE_DEPTH_MAX: usize = 2;
/// The languages that use PostgreSQL's own tokens.
const REDACTABLE_LANGUAGES: [&str; 2] = ["plpgsql", "sql"];

/// Returns `text` without its literals, or `None` if it cannot be tokenised.
#[must_use]
pub fn redact_literals(text: &str) -> Option<String> {
    redact_at_depth(text, 0)
}

/// Like [`redact_literals`], but keeps the literals that are compared with `keys`, if `may_keep` accepts them. Also returns
/// all values that are compared with those keys.
#[must_use]
pub fn redact_literals_except_keys(
    text: &str,
    keys: &HarmlessKeys,
    may_keep: fn(&[u8]) -> bool,
) -> Option<(String, KeyValues)> {
    let tokens = scan_within_limits(text)?;

    let mut positions = Vec::with_capacity(tokens.len());
    let mut words = Vec::with_capacity(tokens.len());
    for (position, token) in tokens.iter().enumerate().filter(|(_, it)| !is_comment(it.token())) {
        let (start, end) = token_span(token)?;
        let text = text.get(start..end)?;
        let role = match token.token() {
            Token::Param => {
                TokenRole::Parameter(text.get(1..)?.parse::<u32>().ok()?.saturating_sub(1))
            }
            kind if is_literal(kind) => TokenRole::Literal,
            _ => TokenRole::Other,
        };
        positions.push(position);
        words.push(SqlToken { text, role });
    }

    let values = keys.find_values(&words);
    let is_harmless = |at: &&usize| words.get(**at).is_some_and(|it| may_keep(it.text.as_bytes()));
    let kept: Vec<usize> = values
        .literals
        .iter()
        .filter(is_harmless)
        .filter_map(|at| positions.get(*at).copied())
        .collect();
    Some((redact_tokens(text, &tokens, 0, &kept)?, values))
}

fn scan_within_limits(text: &str) -> Option<Vec<ScanToken>> {
    // The scanner's bindings do not expect a text without tokens.
    if text.bytes().all(is_space) {
        return Some(Vec::new());
    }

    // The C scanner can take quadratic time on text that exceeds the limits.
    limits::check_and_estimate_depth(text).ok()?;
    pg_query::scan_tokens(text).ok()
}

/// Returns `text` with a placeholder for each literal and with its comments emptied, so that the
/// audit log holds no personal data. Returns `None` if it cannot be tokenised.
///
/// The body of a DO block or function is a string that holds code, and is redacted recursively.
/// `depth` is the number of such strings that enclose `text`.
fn redact_at_depth(text: &str, depth: usize) -> Option<String> {
    redact_tokens(text, &scan_within_limits(text)?, depth, &[])
}

/// Redacts `text`, which has these `tokens`, apart from those at the sorted positions `kept`.
fn redact_tokens(text: &str, tokens: &[ScanToken], depth: usize, kept: &[usize]) -> Option<String> {
    let can_redact_code = depth < CODE_DEPTH_MAX && are_languages_supported(text, tokens);

    // `context` remembers the preceding tokens, which tell what a literal is used for.
    let mut context = TokenContext::default();
    let mut out = String::with_capacity(text.len());
    let mut copied_until = 0;
    for (position, token) in tokens.iter().enumerate() {
        let (start, end) = token_span(token)?;
        push_white_space(text.get(copied_until..start)?, &mut out);
        copied_until = end;

        let token_text = text.get(start..end)?;
        let kind = token.token();
        let is_code = context.expects_code_string() && token_text.starts_with('$');
        match kind {
            Token::SqlComment => out.push_str("-- …"),
            Token::CComment => out.push_str("/* … */"),
            // The integers in `LIMIT 10` and `ORDER BY 2` are not data, so they are kept.
            Token::Iconst if context.expects_row_count_or_ordinal() => out.push_str(token_text),
            // Code in dollar quotes is redacted recursively, or else replaced as a whole.
            Token::Sconst if is_code && can_redact_code => {
                let redacted = redact_dollar_quoted_code(token_text, depth + 1);
                out.push_str(redacted.as_deref().unwrap_or(LITERAL_PLACEHOLDER));
            }
            _ if is_literal(kind) && kept.binary_search(&position).is_err() => {
                push_placeholder(&mut out)
            }
            _ => out.push_str(token_text),
        }
        context.advance(kind);
    }

    push_white_space(text.get(copied_until..)?, &mut out);
    Some(out)
}

/// Appends the white space in `gap`, which is the text between two tokens.
fn push_white_space(gap: &str, out: &mut String) {
    out.extend(gap.bytes().filter(|byte| is_space(*byte)).map(char::from));
}

fn is_space(byte: u8) -> bool {
    // The vertical tab is white space to the server.
    byte.is_ascii_whitespace() || byte == 0x0b
}

pub(super) fn token_span(token: &ScanToken) -> Option<(usize, usize)> {
    Some((usize::try_from(token.start).ok()?, usize::try_from(token.end).ok()?))
}

fn is_literal(kind: Token) -> bool {
    use Token as T;
    matches!(kind, T::Sconst | T::Usconst | T::Bconst | T::Xconst | T::Fconst | T::Iconst)
}

fn is_comment(kind: Token) -> bool {
    matches!(kind, Token::SqlComment | Token::CComment)
}

/// Appends the placeholder. A space separates it from a preceding word, as in `date'…'`.
fn push_placeholder(out: &mut String) {
    if out.ends_with(|c: char| c.is_alphanumeric() || c == '_') {
        out.push(' ');
    }
    out.push_str(LITERAL_PLACEHOLDER);
}

/// Redacts the code inside `$tag$ … $tag$`.
fn redact_dollar_quoted_code(quoted: &str, depth: usize) -> Option<String> {
    let tag_end = quoted.get(1..)?.find('$')? + 2;
    let (tag, rest) = quoted.split_at_checked(tag_end)?;
    let inside = rest.strip_suffix(tag)?;
    Some(format!("{tag}{}{tag}", redact_at_depth(inside, depth)?))
}

/// Returns true unless the SQL names a language whose literals have a different syntax.
fn are_languages_supported(text: &str, tokens: &[ScanToken]) -> bool {
    let mut words = tokens.iter().filter(|token| !is_comment(token.token()));
    while let Some(word) = words.next() {
        if word.token() != Token::Language {
            continue;
        }
        let name = words.next().and_then(token_span).and_then(|(start, end)| text.get(start..end));
        let name = name.unwrap_or_default().trim_matches(['\'', '"']);
        if !REDACTABLE_LANGUAGES.iter().any(|language| name.eq_ignore_ascii_case(language)) {
            return false;
        }
    }
    true
}

/// The tokens that precede the current one, ignoring comments.
#[derive(Default)]
struct TokenContext {
    /// The first word of the statement.
    first: Option<Token>,
    last: Option<Token>,
    /// True if only column positions have followed BY.
    in_position_list: bool,
}

impl TokenContext {
    fn advance(&mut self, kind: Token) {
        if is_comment(kind) {
            return;
        }
        if kind == Token::Ascii59 {
            *self = Self::default();
            return;
        }
        let goes_on = matches!(kind, Token::Iconst | Token::Ascii44 | Token::Asc | Token::Desc);
        self.in_position_list = kind == Token::By || (self.in_position_list && goes_on);
        self.first.get_or_insert(kind);
        self.last = Some(kind);
    }

    /// Returns true if an integer here is a row count or an output column position.
    fn expects_row_count_or_ordinal(&self) -> bool {
        use Token as T;
        self.in_position_list
            || matches!(self.last, Some(T::Limit | T::Offset | T::FirstP | T::Next))
    }

    /// Returns true if a string here is code: the body of a DO, or the string after AS in a CREATE.
    fn expects_code_string(&self) -> bool {
        match self.first {
            Some(Token::Do) => true,
            Some(Token::Create) => self.last == Some(Token::As),
            _ => false,
        }
    }
}
