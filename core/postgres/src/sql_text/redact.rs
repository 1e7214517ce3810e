//! Removes the literals from SQL for the audit record. The result shows which columns were queried,
//! but not about whom.
//!
//! Every constant is replaced by [`LITERAL_PLACEHOLDER`]. Comments are emptied, because people mention the
//! subjects of their queries there. Names, parameters, ORDER BY positions and row limits are kept.
//! Code in dollar quotes (DO, CREATE FUNCTION) is redacted recursively.

use pg_query::protobuf::{ScanToken, Token};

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

/// Returns `text` with a placeholder for each literal and with its comments emptied, so that the
/// audit log holds no personal data. Returns `None` if it cannot be tokenised.
///
/// The body of a DO block or function is a string that holds code, and is redacted recursively.
/// `depth` is the number of such strings that enclose `text`.
fn redact_at_depth(text: &str, depth: usize) -> Option<String> {
    if text.bytes().all(is_space) {
        // The scanner's bindings do not expect a text without tokens.
        return Some(text.to_owned());
    }

    // The C scanner can take quadratic time on text that exceeds the limits.
    limits::check_and_estimate_depth(text).ok()?;
    let tokens = pg_query::scan_tokens(text).ok()?;
    let can_redact_code = depth < CODE_DEPTH_MAX && are_languages_supported(text, &tokens);

    // `context` remembers the preceding tokens, which tell what a literal is used for.
    let mut context = TokenContext::default();
    let mut out = String::with_capacity(text.len());
    let mut copied_until = 0;
    for token in &tokens {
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
            _ if is_literal(kind) => push_placeholder(&mut out),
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
