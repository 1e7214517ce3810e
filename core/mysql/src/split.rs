//! Finds the end of the first statement in a query that can have several.
//!
//! Each statement is analyzed and sent by itself, and the server accepts only one in a query. A wrong split therefore gives a
//! syntax error, and never runs anything that was not decided (E1).

use std::ops::Range;

use writ_model::OpaqueReason;

use crate::NameScope;
use crate::statements::definition::skip_definition_options;
use crate::syntax::lexer::{Lexer, ServerVersion, TokenKind, Tokens, tokenize};
use crate::syntax::tokens::before;

/// The kinds of object whose body can have semicolons.
const CODE_KINDS: [&str; 5] = ["aggregate", "event", "function", "procedure", "trigger"];

/// Returns the first statement of `text` without its semicolon, and the text after it. That is empty if nothing follows, or if
/// the statement cannot be read.
#[must_use]
pub fn split_first_statement<'t>(
    text: &'t [u8],
    version: ServerVersion,
    names: &NameScope,
) -> (&'t [u8], &'t [u8]) {
    if !text.contains(&b';') {
        return (text, &[]);
    }

    let mut lexer =
        Lexer::new(text, version, names.is_latin1).with_ansi_quotes(names.has_ansi_quotes);
    let mut body = OpenBlocks::default();
    let mut examined = 0;

    while let Some(rest) = lexer.read_through_semicolon() {
        let tokens = &lexer.tokens;
        let defines_code = matches!(tokens.keyword(0), "create" | "alter")
            && CODE_KINDS.contains(&tokens.keyword(skip_definition_options(tokens)));
        if defines_code {
            body.follow(tokens, examined..tokens.len());
            examined = tokens.len();
        }

        if body.0.is_empty() {
            let statement = text.get(..text.len() - rest.len() - 1).unwrap_or_default();
            let is_blank = rest.iter().all(|byte| byte.is_ascii_whitespace() || *byte == b';');
            return (statement, if is_blank { &[] } else { rest.trim_ascii_start() });
        }
    }
    (text, &[])
}

/// Splits UTF-8 text into statements. Each keeps its comments, and empty statements are left out.
pub fn split_statements(text: &str, version: ServerVersion) -> Result<Vec<&str>, OpaqueReason> {
    let names = NameScope::default();
    let mut statements = Vec::new();
    let mut rest = text.as_bytes();

    while !rest.is_empty() {
        let (statement, after) = split_first_statement(rest, version, &names);
        if tokenize(statement, version, names.is_latin1)?.len() > 0 {
            statements.push(std::str::from_utf8(statement).unwrap_or_default().trim());
        }
        rest = after;
    }
    Ok(statements)
}

/// A part of a body that has begun and not ended.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Block {
    /// `BEGIN`, `IF` or a loop.
    Statements,
    /// `CASE`, as a statement or as an expression.
    Case,
    /// The condition after `WHEN` or `ELSEIF`.
    Condition,
}

/// The open parts of a body, the innermost last.
#[derive(Debug, Default)]
struct OpenBlocks(Vec<Block>);

impl OpenBlocks {
    /// Follows the words in `range` that open and close blocks. No statement is inside parentheses.
    fn follow(&mut self, tokens: &Tokens, range: Range<usize>) {
        for at in tokens.top_level(range) {
            let innermost = self.0.last().copied();
            let previous = tokens.keyword(before(at));
            let follows_statement = tokens.is_symbol(before(at), b';') || previous == "begin";
            let is_operand = matches!(tokens.kind(at + 1), TokenKind::Symbol(_))
                || tokens.keyword(at + 1) == "from"
                || tokens.is_symbol(before(at), b',')
                || previous == "declare";

            // BEGIN and END can also be names, and IF and REPEAT can be functions.
            match tokens.keyword(at) {
                "case" | "loop" | "while" | "repeat" if previous == "end" => {}
                "case" => self.0.push(Block::Case),
                "when" | "elseif" => self.0.push(Block::Condition),
                "then" if innermost == Some(Block::Condition) => _ = self.0.pop(),

                // Any other THEN belongs to an IF statement.
                "then" | "loop" | "while" => self.0.push(Block::Statements),
                "begin" | "repeat" if !is_operand => self.0.push(Block::Statements),
                "for" if tokens.keyword(at + 2) == "in" => self.0.push(Block::Statements),

                "end" if follows_statement || innermost == Some(Block::Case) => _ = self.0.pop(),
                "end" if tokens.keyword(at + 1) == "repeat" => _ = self.0.pop(),
                _ => {}
            }
        }
    }
}
