//! Size limits for statements, checked on their tokens before a syntax tree is built.
//!
//! Planning is recursive, so a deep tree could overflow the stack. Long expressions are also slow:
//! a sum with twice the terms takes four times as long to plan. A `WITH` query is planned again at
//! every reference, so 40 queries that each use the previous one twice would expand to 10^12.

use std::collections::HashMap;

use bytes::Bytes;
use datafusion::error::{DataFusionError, Result};
use datafusion::sql::sqlparser::dialect::PostgreSqlDialect;
use datafusion::sql::sqlparser::keywords::Keyword;
use datafusion::sql::sqlparser::tokenizer::{Token, Tokenizer};
use writ_lake_pg_dialect::SUFFIX_MARKER;
use writ_lake_pg_dialect::error::{pg_error, unsupported};
use writ_model::sqlstate::TOO_LARGE;

/// The maximum length of a query string, in bytes.
const QUERY_BYTES_MAX: usize = 1024 * 1024;
/// The maximum number of tokens in a run without a comma, including the runs of the enclosing
/// parentheses. Lists are not limited, because they make a tree wide, not deep.
const TOKENS_WITHOUT_COMMA_MAX: usize = 4_000;

const SET_OPERATIONS_MAX: usize = 1_000;

/// The maximum number of tokens after all references to `WITH` queries are expanded.
const EXPANDED_TOKENS_MAX: u64 = 200_000;

/// The maximum number of prepared statements in a session. The same limit applies to cursors.
const PREPARED_OR_CURSOR_COUNT_MAX: usize = 1_024;
/// The maximum total size of a session's prepared statements, in bytes. The same limit applies to
/// cursors.
const PREPARED_OR_CURSOR_BYTES_MAX: usize = 2 * 1024 * 1024;

pub(super) fn check_query_byte_length(text: &str) -> Result<()> {
    match text.len() {
        ..=QUERY_BYTES_MAX => Ok(()),
        length => Err(too_large_error(format!(
            "the query has {length} bytes, but the maximum is {QUERY_BYTES_MAX}; split it into smaller statements"
        ))),
    }
}

/// Refuses a query string that is too large to plan.
pub(super) fn check_query_size_and_complexity(text: &str) -> Result<()> {
    check_query_byte_length(text)?;

    // Leave it to the parser to report invalid SQL.
    let tokens = Tokenizer::new(&PostgreSqlDialect {}, text).tokenize().unwrap_or_default();

    // A `WITH` query is planned again at every reference to it.
    let expanded = count_tokens_with_ctes_inlined(&tokens);
    if expanded > EXPANDED_TOKENS_MAX {
        return Err(too_large_error(format!(
            "the query has {expanded} tokens after its WITH queries are expanded, but the maximum is {EXPANDED_TOKENS_MAX}; use each name less often"
        )));
    }

    let set_operators = [Keyword::UNION, Keyword::INTERSECT, Keyword::EXCEPT, Keyword::MINUS];
    let mut set_operation_count = 0;
    for token in &tokens {
        let Token::Word(word) = token else { continue };
        // The planner reserves this character for the names that it generates.
        if word.value.contains(SUFFIX_MARKER) {
            return Err(unsupported("the control character U+001F in a name"));
        }
        if set_operators.contains(&word.keyword) {
            set_operation_count += 1;
        }
    }

    // Each set operation deepens the tree, even if commas come between them.
    if set_operation_count > SET_OPERATIONS_MAX {
        return Err(too_large_error(format!(
            "a query may have at most {SET_OPERATIONS_MAX} UNION, INTERSECT and EXCEPT operations; write VALUES, or split it into smaller statements"
        )));
    }

    // Planning is recursive, and the longest run of tokens without a comma bounds its depth.
    let run = syntax_depth_upper_bound(&tokens);
    if run > TOKENS_WITHOUT_COMMA_MAX {
        return Err(too_large_error(format!(
            "an expression has {run} consecutive tokens, but the maximum is {TOKENS_WITHOUT_COMMA_MAX}; write a list, as in `x IN (1, 2)`, \
             instead of many OR"
        )));
    }

    Ok(())
}

/// Refuses oversized parameter values, and returns their total size in bytes. Each value is
/// recorded, and is repeated for each row.
pub(super) fn check_parameter_sizes(values: &[Option<Bytes>]) -> Result<usize> {
    let bytes = values.iter().flatten().map(Bytes::len).sum();
    if bytes > QUERY_BYTES_MAX {
        return Err(too_large_error(format!(
            "the parameter values have {bytes} bytes, but the maximum is {QUERY_BYTES_MAX}; split them across several statements"
        )));
    }
    Ok(bytes)
}

/// Refuses another prepared statement or cursor if the session's would exceed their limits. `sizes`
/// are in bytes.
pub(super) fn check_prepared_or_cursor_limits(
    what: &str,
    sizes: impl Iterator<Item = usize>,
) -> Result<()> {
    let (count, bytes) = sizes.fold((0, 0), |(count, bytes), size| (count + 1, bytes + size));
    if count > PREPARED_OR_CURSOR_COUNT_MAX || bytes > PREPARED_OR_CURSOR_BYTES_MAX {
        return Err(too_large_error(format!(
            "a session may keep at most {PREPARED_OR_CURSOR_COUNT_MAX} {what}, with {PREPARED_OR_CURSOR_BYTES_MAX} bytes in total; close some"
        )));
    }
    Ok(())
}

fn too_large_error(text: String) -> DataFusionError {
    pg_error(TOO_LARGE, text)
}

/// The token counts of one level of parentheses.
#[derive(Debug, Default)]
struct NestingLevel {
    /// Tokens since the last comma.
    run: usize,
    /// The longest run inside nested parentheses since the last comma.
    inner: usize,
    /// The longest run before the last comma.
    longest_run: usize,
}

impl NestingLevel {
    fn end_token_run_and_get_longest(&mut self) -> usize {
        self.longest_run = self.longest_run.max(self.run + self.inner);
        self.run = 0;
        self.inner = 0;
        self.longest_run
    }
}

/// Returns the longest run of tokens, which is an upper bound on the depth of the syntax tree.
fn syntax_depth_upper_bound(tokens: &[Token]) -> usize {
    let mut outer = Vec::new();
    let mut level = NestingLevel::default();
    for token in tokens {
        match token {
            Token::Whitespace(_) => {}
            Token::Comma | Token::SemiColon => {
                level.end_token_run_and_get_longest();
            }
            Token::LParen | Token::LBracket => outer.push(std::mem::take(&mut level)),
            Token::RParen | Token::RBracket => {
                let inner = level.end_token_run_and_get_longest();
                level = outer.pop().unwrap_or_default();
                level.run += 1;
                level.inner = level.inner.max(inner);
            }
            _ => level.run += 1,
        }
    }
    level.end_token_run_and_get_longest()
}

/// The token count of a parenthesized query, or of the top level.
#[derive(Debug, Default)]
struct QueryTokenCount<'t> {
    /// The query's name in `WITH`.
    name: Option<&'t str>,
    /// The last word that could name a following `WITH` query.
    candidate_name: Option<&'t str>,
    tokens: u64,
}

/// Returns the number of tokens after every reference to a `WITH` query is replaced by that query.
///
/// The planner plans such a query again at each reference, so a short text can expand
/// exponentially. This estimates the expansion from the tokens alone: it takes `name AS (…)` for a
/// definition, and any later word `name` for a reference.
fn count_tokens_with_ctes_inlined(tokens: &[Token]) -> u64 {
    // `current` counts the innermost open parenthesis, and `enclosing` holds those around it.
    let mut enclosing = Vec::new();
    let mut current = QueryTokenCount::default();
    let mut cte_sizes: HashMap<String, u64> = HashMap::new();
    // True if the preceding tokens are `AS`, optionally followed by `NOT` and `MATERIALIZED`.
    let mut follows_as = false;

    for token in tokens.iter().filter(|token| !matches!(token, Token::Whitespace(_))) {
        let mut is_part_of_as = false;
        match token {
            Token::LParen => {
                // In `name AS (`, the parenthesis opens the body of a `WITH` query.
                let name = if follows_as { current.candidate_name } else { None };
                enclosing.push(current);
                current = QueryTokenCount { name, ..QueryTokenCount::default() };
            }
            Token::RParen => {
                // The closed level adds to its parent, and a `WITH` query's size is remembered.
                let Some(parent) = enclosing.pop() else { continue };
                let closed = std::mem::replace(&mut current, parent);
                current.tokens = current.tokens.saturating_add(closed.tokens);
                if let Some(name) = closed.name {
                    cte_sizes.insert(name.to_lowercase(), closed.tokens);
                }
            }
            Token::Word(word) => {
                let is_word = |keyword: &str| word.value.eq_ignore_ascii_case(keyword);
                // The keywords in `name AS NOT MATERIALIZED (` must not be taken for the name.
                let is_as_modifier = follows_as && (is_word("not") || is_word("materialized"));
                is_part_of_as = is_word("as") || is_as_modifier;
                // Any other word may turn out to be the name, if `AS (` follows it.
                if !is_part_of_as {
                    current.candidate_name = Some(&word.value);
                }

                // A reference counts as the whole `WITH` query, and any other word as one token.
                let cte_size = cte_sizes.get(&word.value.to_lowercase()).copied().unwrap_or(0);
                current.tokens = current.tokens.saturating_add(cte_size.max(1));
            }
            _ => current.tokens = current.tokens.saturating_add(1),
        }
        follows_as = is_part_of_as;
    }

    // Add the levels around parentheses that were never closed.
    enclosing.iter().fold(current.tokens, |total, level| total.saturating_add(level.tokens))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn longest_run_in(text: &str) -> usize {
        syntax_depth_upper_bound(
            &Tokenizer::new(&PostgreSqlDialect {}, text).tokenize().expect("tokens"),
        )
    }

    #[test]
    fn longest_token_run_spans_parentheses_and_ends_at_separators() {
        assert_eq!(longest_run_in("1 + 2, 3"), 3);
        assert_eq!(longest_run_in("f(1, 2, 3 - 4) + (5 * 6 * 7)"), 9);
        assert_eq!(longest_run_in("a IN (1, 2, 3, 4, 5, 6, 7, 8, 9)"), 4);
        assert_eq!(longest_run_in("SELECT 1; SELECT 2"), 2);
        assert_eq!(longest_run_in(") ) 1"), 3);
    }

    #[test]
    fn cte_size_is_counted_at_every_reference() {
        let size = |text: &str| {
            count_tokens_with_ctes_inlined(
                &Tokenizer::new(&PostgreSqlDialect {}, text).tokenize().expect("tokens"),
            )
        };
        assert_eq!(size("SELECT 1 FROM t"), 4);
        assert_eq!(size("WITH a(x) AS MATERIALIZED (SELECT 1, 2, 3) SELECT 1 FROM a, A"), 27);
        // Tools write a dozen steps, each of which looks at the one before.
        let steps = |count: usize, uses: &str| {
            let next = |at: usize| {
                format!(", s{at} AS (SELECT * FROM {})", uses.replace('?', &format!("s{}", at - 1)))
            };
            format!(
                "WITH s0 AS (SELECT 1 AS x){} SELECT 1",
                (1..count).map(next).collect::<String>()
            )
        };
        assert!(check_query_size_and_complexity(&steps(40, "? l JOIN ? r USING (x)")).is_err());
        assert!(check_query_size_and_complexity(&steps(12, "? l JOIN ? r USING (x)")).is_ok());
        assert!(check_query_size_and_complexity(&steps(100, "?")).is_ok());
    }

    #[test]
    fn large_statements_are_refused_and_ordinary_ones_are_not() {
        let refused = |text: &str| check_query_size_and_complexity(text).is_err();
        assert!(refused(&format!("SELECT 1{}", "+1".repeat(2_999))));
        assert!(refused(&format!("SELECT '{}'", "x".repeat(QUERY_BYTES_MAX))));
        // What tools generate: a thousand alternatives, and a list of many keys.
        let keys = vec!["'01JFK7Z0000000000000000000'"; 20_000].join(", ");
        assert!(!refused(&format!("SELECT * FROM statements WHERE statement_id IN ({keys})")));
        let terms = vec!["actor_user = 'user:dana'"; 900].join(" OR ");
        assert!(!refused(&format!("SELECT * FROM statements WHERE {terms}")));
        assert!(!refused("this is 'no SQL"));
    }
}
