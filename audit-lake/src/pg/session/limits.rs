//! How large a statement may be. Planning walks its tree by recursion, so a deep one could use up the stack; how deep it
//! can get is told from its tokens, before anything is built of them. A long run also takes long: planning a sum takes four
//! times as long where it has twice the terms. And what WITH names is planned anew wherever the name stands: forty lines that
//! each use the one before twice would be a million million.

use std::collections::HashMap;

use bytes::Bytes;
use datafusion::error::{DataFusionError, Result};
use datafusion::sql::sqlparser::dialect::PostgreSqlDialect;
use datafusion::sql::sqlparser::keywords::Keyword;
use datafusion::sql::sqlparser::tokenizer::{Token, Tokenizer};
use writ_model::sqlstate::TOO_LARGE;

use crate::dialect::MARK;
use crate::dialect::fault::{fault, unsupported};

/// The longest text, in bytes.
const TEXT_BYTES_MAX: usize = 1024 * 1024;
/// The longest run of tokens without a comma, counted with the parentheses around it. Lists may be as long as they like:
/// they make a tree wide, not deep.
const RUN_TOKENS_MAX: usize = 4_000;

const SET_OPERATIONS_MAX: usize = 1_000;

/// The most tokens of a text once the queries of WITH stand in the place of their names.
const EXPANDED_TOKENS_MAX: u64 = 200_000;

/// How many prepared statements a session may keep, and as many cursors.
const KEPT_MAX: usize = 1_024;
/// And how long the texts of either may be together, in bytes.
const KEPT_BYTES_MAX: usize = 2 * 1024 * 1024;

pub(super) fn check_length(text: &str) -> Result<()> {
    match text.len() {
        ..=TEXT_BYTES_MAX => Ok(()),
        length => Err(too_large(format!(
            "the text has {length} bytes, {TEXT_BYTES_MAX} are the most; ask in smaller parts"
        ))),
    }
}

/// Refuses a text that is too large to be planned.
pub(super) fn check(text: &str) -> Result<()> {
    check_length(text)?;
    let tokens = Tokenizer::new(&PostgreSqlDialect {}, text).tokenize();
    // What is no SQL is for the parser to say.
    let tokens = tokens.unwrap_or_default();
    let expanded = expanded(&tokens);
    if expanded > EXPANDED_TOKENS_MAX {
        return Err(too_large(format!(
            "with the queries of WITH in the place of their names the text has {expanded} parts, {EXPANDED_TOKENS_MAX} are the \
             most; use each name less often"
        )));
    }
    let words = || {
        tokens
            .iter()
            .filter_map(|token| if let Token::Word(word) = token { Some(word) } else { None })
    };
    if words().any(|word| word.value.contains(MARK)) {
        return Err(unsupported("the control character U+001F in a name"));
    }
    // Commas stand between them, and still each makes the tree deeper.
    let joining = [Keyword::UNION, Keyword::INTERSECT, Keyword::EXCEPT, Keyword::MINUS];
    if words().filter(|word| joining.contains(&word.keyword)).count() > SET_OPERATIONS_MAX {
        return Err(too_large(format!(
            "a text may have {SET_OPERATIONS_MAX} times UNION, INTERSECT and EXCEPT; write VALUES, or ask in parts"
        )));
    }
    let run = longest_run(&tokens);
    if run > RUN_TOKENS_MAX {
        return Err(too_large(format!(
            "an expression has {run} parts in a row, {RUN_TOKENS_MAX} are the most; write a list, as in `x IN (1, 2)`, \
             instead of many OR"
        )));
    }
    Ok(())
}

/// Refuses values that are too large, and returns how many bytes they have: each is recorded, and is there once for each row.
pub(super) fn check_values(values: &[Option<Bytes>]) -> Result<usize> {
    let bytes = values.iter().flatten().map(Bytes::len).sum();
    if bytes > TEXT_BYTES_MAX {
        return Err(too_large(format!(
            "the values have {bytes} bytes, {TEXT_BYTES_MAX} are the most; ask in smaller parts"
        )));
    }
    Ok(bytes)
}

/// Refuses one more prepared statement or cursor, where those of a session have these sizes, in bytes.
pub(super) fn check_kept(what: &str, sizes: impl Iterator<Item = usize>) -> Result<()> {
    let (count, bytes) = sizes.fold((0, 0), |(count, bytes), size| (count + 1, bytes + size));
    if count > KEPT_MAX || bytes > KEPT_BYTES_MAX {
        return Err(too_large(format!(
            "a session may keep {KEPT_MAX} {what}, with {KEPT_BYTES_MAX} bytes together; close some"
        )));
    }
    Ok(())
}

fn too_large(text: String) -> DataFusionError {
    fault(TOO_LARGE, text)
}

/// What is between two parentheses.
#[derive(Debug, Default)]
struct Level {
    /// Tokens since the last comma.
    run: usize,
    /// The longest run in parentheses since the last comma.
    inner: usize,
    /// The longest up to the last comma.
    longest: usize,
}

impl Level {
    fn end_run(&mut self) -> usize {
        self.longest = self.longest.max(self.run + self.inner);
        (self.run, self.inner) = (0, 0);
        self.longest
    }
}

/// The longest run of tokens: a tree over them is no deeper.
fn longest_run(tokens: &[Token]) -> usize {
    let (mut outer, mut level) = (Vec::new(), Level::default());
    for token in tokens {
        match token {
            Token::Whitespace(_) => {}
            Token::Comma | Token::SemiColon => {
                level.end_run();
            }
            Token::LParen | Token::LBracket => outer.push(std::mem::take(&mut level)),
            Token::RParen | Token::RBracket => {
                let inner = level.end_run();
                level = outer.pop().unwrap_or_default();
                level.run += 1;
                level.inner = level.inner.max(inner);
            }
            _ => level.run += 1,
        }
    }
    level.end_run()
}

/// A query in parentheses, or what stands around all of them.
#[derive(Debug, Default)]
struct Query<'t> {
    /// What WITH calls it.
    name: Option<&'t str>,
    /// The last word that could be the name of one that follows.
    named: Option<&'t str>,
    tokens: u64,
}

/// How many tokens there are once every name of WITH gave way to its query.
fn expanded(tokens: &[Token]) -> u64 {
    let (mut outer, mut query) = (Vec::new(), Query::default());
    let mut known: HashMap<String, u64> = HashMap::new();
    let mut after_as = false;
    for token in tokens.iter().filter(|token| !matches!(token, Token::Whitespace(_))) {
        let mut is_as = false;
        match token {
            Token::LParen => {
                let name = query.named.filter(|_| after_as);
                outer.push(std::mem::replace(&mut query, Query { name, ..Query::default() }));
            }
            Token::RParen => {
                let Some(around) = outer.pop() else { continue };
                let inner = std::mem::replace(&mut query, around);
                query.tokens = query.tokens.saturating_add(inner.tokens);
                if let Some(name) = inner.name {
                    known.insert(name.to_lowercase(), inner.tokens);
                }
            }
            Token::Word(word) => {
                let is = |known: &str| word.value.eq_ignore_ascii_case(known);
                // `name AS NOT MATERIALIZED (`
                is_as = is("as") || after_as && (is("not") || is("materialized"));
                if !is_as {
                    query.named = Some(&word.value);
                }
                let size = known.get(&word.value.to_lowercase()).copied().unwrap_or_default();
                query.tokens = query.tokens.saturating_add(size.max(1));
            }
            _ => query.tokens = query.tokens.saturating_add(1),
        }
        after_as = is_as;
    }
    outer.iter().fold(query.tokens, |all, query| all.saturating_add(query.tokens))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn run(text: &str) -> usize {
        longest_run(&Tokenizer::new(&PostgreSqlDialect {}, text).tokenize().expect("tokens"))
    }

    #[test]
    fn a_run_is_what_makes_a_tree_deep() {
        assert_eq!(run("1 + 2, 3"), 3);
        assert_eq!(run("f(1, 2, 3 - 4) + (5 * 6 * 7)"), 9);
        assert_eq!(run("a IN (1, 2, 3, 4, 5, 6, 7, 8, 9)"), 4);
        assert_eq!(run("SELECT 1; SELECT 2"), 2);
        assert_eq!(run(") ) 1"), 3);
    }

    #[test]
    fn queries_of_with_count_wherever_they_are_used() {
        let size = |text: &str| {
            expanded(&Tokenizer::new(&PostgreSqlDialect {}, text).tokenize().expect("tokens"))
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
        assert!(check(&steps(40, "? l JOIN ? r USING (x)")).is_err());
        assert!(check(&steps(12, "? l JOIN ? r USING (x)")).is_ok());
        assert!(check(&steps(100, "?")).is_ok());
    }

    #[test]
    fn large_statements_are_refused_and_ordinary_ones_are_not() {
        let refused = |text: &str| check(text).is_err();
        assert!(refused(&format!("SELECT 1{}", "+1".repeat(2_999))));
        assert!(refused(&format!("SELECT '{}'", "x".repeat(TEXT_BYTES_MAX))));
        // What tools generate: a thousand alternatives, and a list of many keys.
        let keys = vec!["'01JFK7Z0000000000000000000'"; 20_000].join(", ");
        assert!(!refused(&format!("SELECT * FROM statements WHERE statement_id IN ({keys})")));
        let terms = vec!["actor_user = 'user:dana'"; 900].join(" OR ");
        assert!(!refused(&format!("SELECT * FROM statements WHERE {terms}")));
        assert!(!refused("this is 'no SQL"));
    }
}
