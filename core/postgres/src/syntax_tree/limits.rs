//! Checks size and nesting limits before SQL reaches the C parser, in one linear scan without
//! per-token allocation.

use writ_model::OpaqueReason;

/// The maximum length of a query string that is analysed, in bytes.
pub const TEXT_BYTES_MAX: usize = 1 << 20;
/// The deepest nesting of parentheses and brackets.
pub const NESTING_MAX: usize = 500;
/// The deepest nesting of comments: the C scanner is quadratic in it.
pub(crate) const COMMENT_NESTING_MAX: usize = 32;
/// The maximum number of tokens on one path through lists and parentheses. This bounds the depth of
/// chains of operators, joins and unions.
pub(crate) const CHAIN_TOKENS_MAX: usize = 8_000;
/// The longest run of operator characters: the C scanner is quadratic in it.
pub(crate) const OPERATOR_RUN_MAX: usize = 64;
/// The maximum number of statements in a query string.
pub const STATEMENTS_MAX: usize = 10_000;

/// The depth estimate for a statement, or for the contents of one pair of parentheses.
#[derive(Default, Clone, Copy)]
struct NestingGroup {
    /// The number of UNION, INTERSECT and EXCEPT operators. Each nests everything before it one
    /// level deeper, even across commas.
    set_operators: usize,
    /// The number of tokens in the current list element. Each may nest everything before it one
    /// level deeper.
    tokens: usize,
    /// The depth of the deepest group that was closed in that element.
    inner: usize,
    /// The depth of the deepest element before it.
    earlier_depth: usize,
}

impl NestingGroup {
    fn depth(&self) -> usize {
        self.set_operators + self.earlier_depth.max(self.tokens + self.inner)
    }
}

struct LimitScanner<'a> {
    bytes: &'a [u8],
    at: usize,
    /// The innermost open group. `around` holds the enclosing ones.
    group: NestingGroup,
    outer_groups: Vec<NestingGroup>,
    longest: usize,
    statements: usize,
}

fn limit_error<T>(text: String) -> Result<T, OpaqueReason> {
    Err(OpaqueReason::Limit(text))
}

/// Checks `text` against every limit in this module. Returns a conservative estimate of the depth
/// of its parse tree, which is used to choose a stack. Parsing separately enforces the depth that
/// the chosen stack can hold.
pub(crate) fn check_and_estimate_depth(text: &str) -> Result<usize, OpaqueReason> {
    if text.len() > TEXT_BYTES_MAX {
        return limit_error(format!("the statement is longer than {TEXT_BYTES_MAX} bytes"));
    }
    let mut scan = LimitScanner::new(text);
    while scan.peek(0).is_some() {
        scan.scan_token()?;
    }
    while !scan.outer_groups.is_empty() {
        scan.close_nesting_group();
        scan.count_token()?;
    }
    Ok(scan.longest)
}

/// Returns `text` without its INSERT statements. Bulk INSERTs are the usual reason why a query
/// string exceeds the size limits, so this scans the text without enforcing them. If it cannot be
/// split reliably, it is returned unchanged.
pub(crate) fn strip_insert_statements(text: &str) -> String {
    let mut scanner = LimitScanner::new(text);
    let mut kept_text = String::new();
    let mut statement_start = 0;
    let mut first_word: Option<&str> = None;

    while let Some(byte) = scanner.peek(0) {
        let token_start = scanner.at;

        // `scan_token` fails if a limit is exceeded, but normally still consumes the whole token,
        // so the failure is ignored. A comment that is nested too deeply is the exception: the
        // scanner stops inside it, and would read the rest of the comment as SQL.
        let scan_result = scanner.scan_token();
        let may_be_comment = byte == b'/';
        if scan_result.is_err() && may_be_comment {
            return text.to_owned();
        }

        if first_word.is_none() && is_word_byte(byte) {
            first_word = text.get(token_start..scanner.at);
        }

        // A statement ends at a semicolon outside parentheses, or at the end of the text.
        let ends_statement = byte == b';' && scanner.outer_groups.is_empty();
        let ends_text = scanner.peek(0).is_none();
        if ends_statement || ends_text {
            let is_insert = first_word.is_some_and(|word| word.eq_ignore_ascii_case("insert"));
            if !is_insert {
                let statement_end = scanner.at.min(text.len());
                kept_text.push_str(text.get(statement_start..statement_end).unwrap_or_default());
            }
            statement_start = scanner.at;
            first_word = None;
        }
    }

    kept_text
}

fn is_word_byte(byte: u8) -> bool {
    byte.is_ascii_alphanumeric() || byte == b'_' || byte == b'$' || byte >= 0x80
}

fn is_operator_byte(byte: u8) -> bool {
    b"~!@#^&|`?+-*/%<>=".contains(&byte)
}

impl<'a> LimitScanner<'a> {
    fn new(text: &'a str) -> Self {
        let bytes = text.as_bytes();
        let group = NestingGroup::default();
        Self { bytes, at: 0, group, outer_groups: Vec::new(), longest: 0, statements: 1 }
    }

    fn peek(&self, ahead: usize) -> Option<u8> {
        self.bytes.get(self.at + ahead).copied()
    }

    /// Counts one token.
    fn count_token(&mut self) -> Result<(), OpaqueReason> {
        self.group.tokens += 1;
        self.longest = self.longest.max(self.group.depth());
        if self.longest > CHAIN_TOKENS_MAX {
            return limit_error(format!(
                "one list element has more than {CHAIN_TOKENS_MAX} tokens"
            ));
        }
        Ok(())
    }

    /// Closes the current group, whose contents are nested below whatever follows.
    fn close_nesting_group(&mut self) {
        if let Some(around) = self.outer_groups.pop() {
            self.group = NestingGroup { inner: around.inner.max(self.group.depth()), ..around };
        }
    }

    fn scan_word(&mut self) {
        let start = self.at;
        self.skip_while(is_word_byte);
        let word = self.bytes.get(start..self.at).unwrap_or_default();
        let is = |operator: &&str| word.eq_ignore_ascii_case(operator.as_bytes());
        self.group.set_operators += usize::from(["union", "intersect", "except"].iter().any(is));
    }

    /// Advances past one token of SQL. This scan runs before the parser, and estimates the depth of
    /// the parse tree from the tokens in each pair of parentheses (a group), so that hostile SQL
    /// cannot overflow the stack. Fails if a limit is exceeded.
    fn scan_token(&mut self) -> Result<(), OpaqueReason> {
        let (Some(byte), next) = (self.peek(0), self.peek(1)) else { return Ok(()) };
        match byte {
            // Comments.
            b'-' if next == Some(b'-') => self.skip_while(|b| b != b'\n' && b != b'\r'),
            b'/' if next == Some(b'*') => return self.skip_block_comment(),
            // Strings and quoted identifiers. A backslash is an escape only in `E'…'`.
            b'\'' | b'"' => {
                let has_escapes = false;
                self.skip_quoted(byte, has_escapes);
            }
            b'e' | b'E' if next == Some(b'\'') => {
                let has_escapes = true;
                self.at += 1;
                self.skip_quoted(b'\'', has_escapes);
            }
            b'$' => self.skip_dollar_quote(),
            // A parenthesis or a bracket starts a new group inside the current one.
            b'(' | b'[' => {
                self.at += 1;
                self.outer_groups.push(std::mem::take(&mut self.group));
                if self.outer_groups.len() >= NESTING_MAX {
                    return limit_error(format!(
                        "parentheses are nested deeper than {NESTING_MAX}"
                    ));
                }
            }
            b')' | b']' => {
                self.at += 1;
                self.close_nesting_group();
            }
            // A separator ends a list element or a statement, and adds no depth.
            b',' | b';' => return self.scan_separator(byte),
            _ if is_word_byte(byte) => self.scan_word(),
            _ if is_operator_byte(byte) => self.scan_operator()?,
            // White space and other characters do not count as tokens.
            _ => {
                self.at += 1;
                return Ok(());
            }
        }

        // Each other token may nest the tree one level deeper.
        self.count_token()
    }

    fn scan_separator(&mut self, byte: u8) -> Result<(), OpaqueReason> {
        self.at += 1;
        let NestingGroup { set_operators, tokens, inner, earlier_depth } = self.group;
        self.group = NestingGroup {
            set_operators,
            earlier_depth: earlier_depth.max(tokens + inner),
            ..NestingGroup::default()
        };
        if byte == b';' {
            if self.outer_groups.is_empty() {
                self.group = NestingGroup::default();
            }
            self.statements += 1;
            if self.statements > STATEMENTS_MAX {
                return limit_error(format!(
                    "the query string has more than {STATEMENTS_MAX} statements"
                ));
            }
        }
        Ok(())
    }

    fn scan_operator(&mut self) -> Result<(), OpaqueReason> {
        let start = self.at;
        while let Some(byte) = self.peek(0) {
            let comment = (byte == b'-' && self.peek(1) == Some(b'-'))
                || (byte == b'/' && self.peek(1) == Some(b'*'));
            if !is_operator_byte(byte) || (comment && self.at > start) {
                break;
            }
            self.at += 1;
        }
        if self.at - start > OPERATOR_RUN_MAX {
            return limit_error(format!(
                "an operator is longer than {OPERATOR_RUN_MAX} characters"
            ));
        }
        Ok(())
    }

    fn skip_while(&mut self, keep: impl Fn(u8) -> bool) {
        while self.peek(0).is_some_and(&keep) {
            self.at += 1;
        }
    }

    /// Advances past the block comment that starts here, including the comments nested in it. Fails
    /// if they are nested too deeply.
    fn skip_block_comment(&mut self) -> Result<(), OpaqueReason> {
        let mut depth = 0_usize;
        while let Some(byte) = self.peek(0) {
            match (byte, self.peek(1)) {
                (b'/', Some(b'*')) => {
                    self.at += "/*".len();
                    depth += 1;
                    if depth > COMMENT_NESTING_MAX {
                        return limit_error(format!(
                            "comments are nested deeper than {COMMENT_NESTING_MAX}"
                        ));
                    }
                }
                (b'*', Some(b'/')) => {
                    self.at += "*/".len();
                    depth -= 1;
                    if depth == 0 {
                        return Ok(());
                    }
                }
                _ => self.at += 1,
            }
        }

        // An unterminated comment extends to the end of the text.
        Ok(())
    }

    fn skip_quoted(&mut self, quote: u8, escapes: bool) {
        loop {
            self.at += 1;
            while let Some(byte) = self.peek(0) {
                self.at += 1;
                if byte == b'\\' && escapes {
                    self.at += 1;
                } else if byte == quote {
                    break;
                }
            }
            if !escapes || !self.skip_if_string_continues() {
                return;
            }
        }
    }

    /// Returns true if the string continues in another quoted part after white space, in the same
    /// escape mode, and advances to that part.
    fn skip_if_string_continues(&mut self) -> bool {
        let end = self.at;
        loop {
            self.skip_while(|b| b.is_ascii_whitespace() || b == 0x0b);
            if self.peek(0) == Some(b'-') && self.peek(1) == Some(b'-') {
                self.skip_while(|b| b != b'\n' && b != b'\r');
            } else {
                break;
            }
        }
        let more = self.peek(0) == Some(b'\'');
        if !more {
            self.at = end;
        }
        more
    }

    fn skip_dollar_quote(&mut self) {
        let start = self.at;
        self.at += 1;
        self.skip_while(|b| is_word_byte(b) && b != b'$');
        let numbered = self.bytes.get(start + 1).is_some_and(u8::is_ascii_digit);
        if self.peek(0) != Some(b'$') || numbered {
            return;
        }
        self.at += 1;
        let tag = self.bytes.get(start..self.at).unwrap_or_default();
        let rest = self.bytes.get(self.at..).unwrap_or_default();
        let end = rest.windows(tag.len()).position(|w| w == tag);
        self.at = end.map_or(self.bytes.len(), |e| self.at + e + tag.len());
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn exceeds_limits(text: &str) -> bool {
        check_and_estimate_depth(text).is_err()
    }

    #[test]
    fn parentheses_in_strings_and_comments_do_not_count_as_nesting() {
        let parens = "(".repeat(NESTING_MAX + 1);
        assert!(exceeds_limits(&parens));
        for (before, after) in [
            ("'", "'"),
            ("\"", "\""),
            ("$$", "$$"),
            ("$a$", "$a$"),
            ("/* /* */", "*/"),
            ("-- ", "\n"),
            ("E'\\'", "'"),
            ("E'a'\n'\\'", "'"),
            ("E'a' -- x'\n'\\'", "'"),
        ] {
            assert!(!exceeds_limits(&format!("{before}{parens}{after}")), "{before}");
            assert!(exceeds_limits(&format!("{before}{after}{parens}")), "{before}");
        }
        // In a plain string a backslash quotes nothing; a dollar inside a name opens nothing.
        for before in ["'\\'", "a$$ ", "$1$ ", "'a'\n'\\'"] {
            assert!(exceeds_limits(&format!("{before}{parens}")), "{before}");
        }
    }

    #[test]
    fn nested_operator_chains_add_up_toward_the_depth_limit() {
        let arm = "+1".repeat(CHAIN_TOKENS_MAX / 8);
        let nested = format!("1{arm}+(").repeat(9);
        assert!(exceeds_limits(&nested));
        let listed = format!("1{arm},").repeat(90);
        assert!(!exceeds_limits(&listed));
        // What was closed lies below what follows it.
        assert!(exceeds_limits(&format!("{}1{}", "(".repeat(9), format!("{arm})").repeat(9))));
        assert!(!exceeds_limits(&format!("(1{arm})+").repeat(90)), "these lie beside each other");
    }

    #[test]
    fn union_chains_count_toward_the_depth_limit_across_commas() {
        let unions = |count| format!("SELECT 1,1{}", " UNION SELECT 1,1".repeat(count));
        assert!(check_and_estimate_depth(&unions(5_000)).is_ok_and(|depth| depth > 5_000));
        assert!(exceeds_limits(&unions(CHAIN_TOKENS_MAX)));
        assert!(
            !exceeds_limits(&format!("{};", unions(5_000)).repeat(3)),
            "each statement begins anew"
        );
    }
}
