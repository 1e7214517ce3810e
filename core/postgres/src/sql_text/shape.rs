//! Shares one decision and one rewrite between statements that differ only in literals (docs/adr/0004).
//!
//! A [`StatementShape`] is a statement with its literals left out. Only very plain statements have one, so that two statements of one
//! shape are certain to have the same tokens and the same parse tree, apart from the values. A [`ShapeTemplate`] then says which of
//! those values may vary, and where they go in the rewritten SQL.

use std::ops::Range;

use crate::sql_text::operands;

/// The longest statement that has a shape, in bytes.
pub const SHAPED_TEXT_BYTES_MAX: usize = 4_096;

/// The class of a literal. The grammar types each class differently, so the class is part of the shape. The discriminant stands
/// for the literal there; no statement with a shape has such a byte outside its literals.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum LiteralClass {
    Integer = 1,
    /// A whole number that does not fit in 32 bits.
    Long = 2,
    Decimal = 3,
    String = 4,
}

impl LiteralClass {
    /// Returns a literal of this class that stands for literal number `n` while a template is made.
    fn marker_literal(self, n: usize) -> String {
        match self {
            Self::Integer => format!("{}", 1_987_650_000 + n),
            Self::Long => format!("198765{n:08}"),
            Self::Decimal => format!("198765.{n:04}1"),
            Self::String => format!("'writ literal {n}'"),
        }
    }
}

/// A statement with its literals left out. Reuses its memory from one statement to the next.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct StatementShape {
    bytes: Vec<u8>,
    literals: Vec<(LiteralClass, Range<usize>)>,
}

impl StatementShape {
    /// Takes the shape of `text`. Returns false if it has no literal, is too long, or has a comment, a backslash, a dollar
    /// quote or a prefixed string.
    pub fn scan(&mut self, text: &[u8]) -> bool {
        self.bytes.clear();
        self.literals.clear();
        if text.len() > SHAPED_TEXT_BYTES_MAX {
            return false;
        }
        let mut at = 0;
        let mut copied = 0;
        while let Some(rest @ [_, ..]) = text.get(at..) {
            let Some((length, class)) = scan_token(rest) else { return false };
            if let Some(class) = class {
                self.bytes.extend_from_slice(text.get(copied..at).unwrap_or_default());
                self.bytes.push(class as u8);
                self.literals.push((class, at..at + length));
                copied = at + length;
            }
            at += length;
        }
        self.bytes.extend_from_slice(text.get(copied..).unwrap_or_default());
        !self.literals.is_empty()
    }

    /// Returns the bytes that identify the shape.
    #[must_use]
    pub fn as_bytes(&self) -> &[u8] {
        &self.bytes
    }

    /// Returns whether any of the literals is a string.
    #[must_use]
    pub fn has_strings(&self) -> bool {
        self.literals.iter().any(|(class, _)| *class == LiteralClass::String)
    }

    fn nth_literal<'t>(&self, text: &'t str, n: usize) -> Option<&'t str> {
        text.get(self.literals.get(n)?.1.clone())
    }
}

/// Returns the length of the first token of `text`, and its class (string or kind of number) if it
/// is a literal.
///
/// This fast scanner handles only simple SQL. It returns `None` for anything that it might read
/// differently from PostgreSQL, such as a comment, a dollar quote or a prefixed string.
#[inline]
fn scan_token(text: &[u8]) -> Option<(usize, Option<LiteralClass>)> {
    match text {
        // A name, a keyword or a number.
        [first, ..] if is_word_byte(*first) => {
            let length = word_end(text, 0)?;
            if !first.is_ascii_digit() {
                return Some((length, None));
            }
            let class = text.get(..length).and_then(classify_number);
            Some((length, class))
        }
        // A string.
        [b'\'', ..] => Some((quoted_length(text)?, Some(LiteralClass::String))),
        // A quoted identifier.
        [b'"', ..] => Some((quoted_length(text)?, None)),
        // A parameter, such as `$1`.
        [b'$', b'0'..=b'9', ..] => Some((word_end(text, "$".len())?, None)),
        // A comment.
        [b'-', b'-', ..] => None,
        // White space, punctuation or one character of an operator.
        [b' ' | b'\n' | b'\r' | b'\t' | b',' | b'(' | b')' | b';' | b':', ..]
        | [b'=' | b'<' | b'>' | b'!' | b'*' | b'+' | b'-', ..] => Some((1, None)),
        _ => None,
    }
}

/// Returns the end of the word at `start`. Returns `None` if a quote follows the word directly,
/// because `E'…'`, `B'…'` and the like have other rules than plain strings.
#[inline]
fn word_end(text: &[u8], start: usize) -> Option<usize> {
    let end = start + text.iter().skip(start).take_while(|byte| is_word_byte(**byte)).count();
    if text.get(end) == Some(&b'\'') {
        return None;
    }
    Some(end)
}

/// Letters, digits and the dot form one word, so `t1`, `1e5`, `0x1f` and `1_000` are not literals.
fn is_word_byte(byte: u8) -> bool {
    byte.is_ascii_alphanumeric() || matches!(byte, b'_' | b'.')
}

fn classify_number(word: &[u8]) -> Option<LiteralClass> {
    let is_digits = |part: &[u8]| !part.is_empty() && part.iter().all(u8::is_ascii_digit);
    if is_digits(word) {
        let fits = word.len() < 10 || std::str::from_utf8(word).ok()?.parse::<i32>().is_ok();
        return Some(if fits { LiteralClass::Integer } else { LiteralClass::Long });
    }
    let (whole, fraction) = word.split_at(word.iter().position(|byte| *byte == b'.')?);
    (is_digits(whole) && is_digits(fraction.get(1..)?)).then_some(LiteralClass::Decimal)
}

/// Returns the length of the string or quoted identifier at the start of `text`, with its quotes.
fn quoted_length(text: &[u8]) -> Option<usize> {
    let quote = *text.first()?;
    let mut at = 1;
    loop {
        match *text.get(at)? {
            b'\\' | 0..=0x1f => return None,
            byte if byte != quote => at += 1,
            _ if text.get(at + 1) == Some(&quote) => at += 2,
            _ => return Some(at + 1),
        }
    }
}

/// Rewritten SQL, split at the literals that may vary.
#[derive(Debug, Clone, PartialEq, Eq)]
struct RewritePieces {
    /// Pieces of SQL, each with the number of the literal that follows it.
    pieces: Vec<(Box<str>, usize)>,
    /// The SQL after the last literal.
    last: Box<str>,
}

/// The decision's assumptions and the rewrite, shared by all statements of one shape.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ShapeTemplate {
    /// The literals that may not vary, by their number in the shape.
    fixed_literals: Vec<(usize, Box<str>)>,
    /// The rewritten SQL, if statements of this shape are rewritten.
    rewrite: Option<RewritePieces>,
}

/// A statement in which each literal that may vary is replaced by a unique marker.
#[derive(Default)]
struct MarkedStatement {
    text: String,
    /// The markers, each with the number of the literal that it replaces.
    markers: Vec<(String, usize)>,
    /// The literals that may not vary, by their number in the shape.
    fixed_literals: Vec<(usize, Box<str>)>,
}

impl MarkedStatement {
    /// Marks the literals of `text` that may vary, as [`ShapeTemplate::new`] describes them.
    fn mark_literals(text: &str, shape: &StatementShape, assignments: bool) -> Option<Self> {
        let operand_offsets = operands::find_literal_operand_offsets(text, assignments);
        let mut marked = Self::default();
        let mut copied_until = 0;
        for (index, (class, range)) in shape.literals.iter().enumerate() {
            if operand_offsets.contains(&range.start) {
                let marker = class.marker_literal(index);
                marked.text.push_str(text.get(copied_until..range.start)?);
                marked.text.push_str(&marker);
                marked.markers.push((marker, index));
                copied_until = range.end;
            } else {
                let literal = text.get(range.clone())?;
                marked.fixed_literals.push((index, literal.into()));
            }
        }
        marked.text.push_str(text.get(copied_until..)?);
        Some(marked)
    }
}

impl ShapeTemplate {
    /// Builds a template that lets statements which differ from `text` only in some literals reuse
    /// its policy decision and its rewritten SQL. `rewritten` is `None` if `text` is forwarded
    /// unchanged. Returns `None` if no such template is safe.
    ///
    /// A literal may vary if it is compared with a column. With `assignments`, an integer that is
    /// assigned to a column may vary too. Each such literal is replaced with a unique marker value,
    /// and `probe` decides the marked statement afresh. It must return:
    ///
    /// - `None` if the decision differs from that of `text`,
    ///
    /// - `Some(None)` if it is the same, and the statement is forwarded unchanged,
    ///
    /// - `Some(Some(sql))` if it is the same, and the statement is rewritten to `sql`.
    pub fn new(
        text: &str,
        rewritten: Option<&str>,
        assignments: bool,
        probe: impl FnOnce(&str) -> Option<Option<String>>,
    ) -> Option<Self> {
        let mut shape = StatementShape::default();
        let is_simple_sql = shape.scan(text.as_bytes());
        if !is_simple_sql {
            return None;
        }
        let marked = MarkedStatement::mark_literals(text, &shape, assignments)?;
        if marked.markers.is_empty() {
            return None;
        }

        // A marker that the SQL already contains could not be told apart from the inserted one.
        for (marker, _) in &marked.markers {
            if text.contains(marker) || rewritten.is_some_and(|sql| sql.contains(marker)) {
                return None;
            }
        }

        // The rewrite of the marked statement shows where each literal belongs.
        let marked_rewrite = probe(&marked.text)?;
        let rewrite = match marked_rewrite {
            Some(sql) => Some(split_at_markers(&sql, &marked.markers)?),
            None => None,
        };
        let template = Self { fixed_literals: marked.fixed_literals, rewrite };

        // The template must reproduce the rewrite of the statement that it was made from.
        let reproduced = template.apply(&shape, text)?;
        if reproduced.as_deref() != rewritten {
            return None;
        }
        Some(template)
    }

    /// Returns the rewrite of `text`, which has the template's shape `shape`. The inner `None` means that it is forwarded
    /// unchanged. The outer `None` means that it differs in a literal that may not vary.
    #[must_use]
    #[inline]
    pub fn apply(&self, shape: &StatementShape, text: &str) -> Option<Option<String>> {
        if self
            .fixed_literals
            .iter()
            .any(|(n, literal)| shape.nth_literal(text, *n) != Some(literal))
        {
            return None;
        }
        let Some(RewritePieces { pieces, last }) = &self.rewrite else { return Some(None) };
        let literal_bytes = |n: &usize| shape.literals.get(*n).map_or(0, |(_, range)| range.len());
        let bytes: usize = pieces.iter().map(|(piece, n)| piece.len() + literal_bytes(n)).sum();
        let mut sql = String::with_capacity(bytes + last.len());
        for (piece, n) in pieces {
            sql.push_str(piece);
            sql.push_str(shape.nth_literal(text, *n)?);
        }
        sql.push_str(last);
        Some(Some(sql))
    }
}

/// Splits `sql` at the tokens that are markers.
fn split_at_markers(sql: &str, markers: &[(String, usize)]) -> Option<RewritePieces> {
    let mut pieces = Vec::new();
    let mut copied = 0;
    for token in pg_query::scan_tokens(sql).ok()? {
        let start = usize::try_from(token.start).ok()?;
        let end = usize::try_from(token.end).ok()?;
        let written = sql.get(start..end)?;
        if let Some((_, n)) = markers.iter().find(|(marker, _)| marker == written) {
            pieces.push((sql.get(copied..start)?.into(), *n));
            copied = end;
        }
    }
    Some(RewritePieces { pieces, last: sql.get(copied..)?.into() })
}
