//! Looks at tokens by their position. A position after the last token is valid, and matches nothing.

use std::borrow::Cow;
use std::ops::Range;

use super::lexer::{TokenKind, Tokens};

/// Returns `name` as a quoted identifier.
#[must_use]
pub fn quote_name(name: &str) -> String {
    format!("`{}`", name.replace('`', "``"))
}

pub(crate) fn unquote_name(written: &str) -> Cow<'_, str> {
    match written.strip_prefix('`').and_then(|it| it.strip_suffix('`')) {
        Some(inner) if inner.contains('`') => inner.replace("``", "`").into(),
        Some(inner) => inner.into(),
        None => written.into(),
    }
}

/// The name of a table or another object, as it is written.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct ObjectName {
    pub(crate) schema: Option<String>,
    pub(crate) name: String,
    pub(crate) tokens: Range<usize>,
}

impl Tokens {
    pub(crate) fn len(&self) -> usize {
        self.list.len()
    }

    pub(crate) fn kind(&self, at: usize) -> TokenKind {
        self.list.get(at).map_or(TokenKind::End, |it| it.kind)
    }

    pub(crate) fn is_symbol(&self, at: usize, symbol: u8) -> bool {
        self.kind(at) == TokenKind::Symbol(symbol)
    }

    /// Returns an identifier or a keyword in lowercase, without quotes.
    pub(crate) fn identifier(&self, at: usize) -> Option<&str> {
        let token =
            self.list.get(at).filter(|it| matches!(it.kind, TokenKind::Word | TokenKind::Name))?;
        self.names.get(token.link as usize).map(|it| it.as_str())
    }

    /// Returns a word that can be a keyword, in lowercase, or an empty string for any other token.
    pub(crate) fn keyword(&self, at: usize) -> &str {
        match self.identifier(at) {
            Some(word) if self.kind(at) == TokenKind::Word => word,
            _ => "",
        }
    }

    /// Returns true if these keywords start at `at`.
    pub(crate) fn has_keywords(&self, at: usize, words: &[&str]) -> bool {
        words.iter().zip(at..).all(|(word, at)| self.keyword(at) == *word)
    }

    /// Returns true for MariaDB's `LIMIT ROWS EXAMINED`. It can end a change halfway, which then reports no rows.
    pub(crate) fn limits_examined_rows(&self) -> bool {
        (0..self.len()).any(|at| self.has_keywords(at, &["rows", "examined"]))
    }

    /// Returns the position after any number of these keywords.
    pub(crate) fn skip_keywords(&self, at: usize, words: &[&str]) -> usize {
        (at..self.len()).find(|at| !words.contains(&self.keyword(*at))).unwrap_or(self.len())
    }

    /// Returns the position after these keywords if they start at `at`, and otherwise `at`.
    pub(crate) fn skip_phrase(&self, at: usize, words: &[&str]) -> usize {
        if self.has_keywords(at, words) { at + words.len() } else { at }
    }

    /// Returns an identifier in its own case, without quotes.
    pub(crate) fn exact_identifier(&self, at: usize) -> Option<String> {
        self.identifier(at)?;
        Some(unquote_name(&self.text(at..at + 1)).into_owned())
    }

    /// Returns the position of the last part of a name such as `table.column`, which starts at `at`.
    pub(crate) fn skip_qualifiers(&self, mut at: usize) -> usize {
        while self.is_symbol(at + 1, b'.') {
            at += 2;
        }
        at
    }

    /// Reads `name` or `schema.name`.
    pub(crate) fn object_name(&self, at: usize) -> Option<ObjectName> {
        let first = self.exact_identifier(at)?;
        if self.is_symbol(at + 1, b'.')
            && let Some(name) = self.exact_identifier(at + 2)
        {
            return Some(ObjectName { schema: Some(first), name, tokens: at..at + 3 });
        }
        Some(ObjectName { schema: None, name: first, tokens: at..at + 1 })
    }

    /// Returns the position after the token at `at`, or after its `)` if it is a `(`.
    pub(crate) fn skip_group(&self, at: usize) -> usize {
        let opener = self.list.get(at).filter(|it| it.kind == TokenKind::Symbol(b'('));
        opener.map_or(at, |it| it.link as usize) + 1
    }

    /// Returns the positions in `range` that are not inside parentheses of that range.
    pub(crate) fn top_level(&self, range: Range<usize>) -> impl Iterator<Item = usize> {
        std::iter::successors(Some(range.start), |at| Some(self.skip_group(*at)))
            .take_while(move |at| *at < range.end)
    }

    /// Returns the position of the first of these keywords at the top level of `range`, or else the end of `range`.
    pub(crate) fn find_keyword(&self, range: Range<usize>, words: &[&str]) -> usize {
        self.top_level(range.clone())
            .find(|at| words.contains(&self.keyword(*at)))
            .unwrap_or(range.end)
    }

    /// Splits `range` at its top-level commas.
    pub(crate) fn split_at_commas(&self, range: Range<usize>) -> Vec<Range<usize>> {
        let mut start = range.start;
        let commas = self.top_level(range.clone()).filter(|at| self.is_symbol(*at, b','));
        commas.chain([range.end]).map(|end| std::mem::replace(&mut start, end + 1)..end).collect()
    }

    /// Returns the bytes of `sql` that these tokens cover.
    pub(crate) fn span(&self, range: Range<usize>) -> Range<usize> {
        let tokens = self.list.get(range).unwrap_or_default();
        let bounds = tokens.first().zip(tokens.last());
        bounds.map_or(0..0, |(first, last)| first.start as usize..last.end as usize)
    }

    pub(crate) fn text(&self, range: Range<usize>) -> Cow<'_, str> {
        String::from_utf8_lossy(self.sql.get(self.span(range)).unwrap_or_default())
    }
}

/// Returns the position before `at`. Before the first token, that is a position that matches nothing.
pub(crate) fn before(at: usize) -> usize {
    at.checked_sub(1).unwrap_or(usize::MAX / 2)
}
