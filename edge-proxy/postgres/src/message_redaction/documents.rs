//! Parses documents with named values: JSON, and hstore's `"name"=>"value"`. The parser records
//! only byte ranges, so unredacted parts keep their exact bytes.

use std::ops::Range;

/// The maximum nesting depth. Deeper documents are not parsed.
const DEPTH_MAX: usize = 64;

/// A value and its byte range in the document.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct DocumentNode {
    pub(super) range: Range<usize>,
    pub(super) value: DocumentValue,
}

#[derive(Debug, PartialEq, Eq)]
pub(super) enum DocumentValue {
    Null,
    /// A number or a boolean.
    Plain,
    Text,
    List(Vec<DocumentNode>),
    /// The range of each key, including its quotes, and its value.
    Object(Vec<(Range<usize>, DocumentNode)>),
}

impl DocumentNode {
    pub(super) fn is_scalar(&self) -> bool {
        matches!(self.value, DocumentValue::Null | DocumentValue::Plain | DocumentValue::Text)
    }
}

/// Parses the JSON object or array at `start`, if there is one.
pub(super) fn parse_json(text: &str, start: usize) -> Option<DocumentNode> {
    let mut cursor = DocumentParser { bytes: text.as_bytes(), position: start };
    matches!(cursor.peek()?, b'{' | b'[').then(|| cursor.parse_json_value(0)).flatten()
}

/// Parses the hstore pairs at `start` as one object, if there are any.
pub(super) fn parse_hstore(text: &str, start: usize) -> Option<DocumentNode> {
    let mut cursor = DocumentParser { bytes: text.as_bytes(), position: start };
    let mut pairs = Vec::new();
    let mut end = start;
    while let Some(pair) = cursor.parse_hstore_pair() {
        end = cursor.position;
        pairs.push(pair);
        if !cursor.consume(b",") {
            break;
        }
        cursor.skip_whitespace();
    }
    (!pairs.is_empty())
        .then_some(DocumentNode { range: start..end, value: DocumentValue::Object(pairs) })
}

struct DocumentParser<'a> {
    bytes: &'a [u8],
    position: usize,
}

impl DocumentParser<'_> {
    fn peek(&self) -> Option<u8> {
        self.bytes.get(self.position).copied()
    }

    fn consume(&mut self, what: &[u8]) -> bool {
        let there = self.bytes.get(self.position..).is_some_and(|rest| rest.starts_with(what));
        self.position += if there { what.len() } else { 0 };
        there
    }

    fn skip_whitespace(&mut self) {
        while self.peek().is_some_and(|byte| byte.is_ascii_whitespace()) {
            self.position += 1;
        }
    }

    /// Parses a quoted string and returns its range, including the quotes.
    fn parse_string(&mut self) -> Option<Range<usize>> {
        let start = self.position;
        if !self.consume(b"\"") {
            return None;
        }
        loop {
            match self.peek()? {
                b'"' => break,
                b'\\' => self.position += 2,
                _ => self.position += 1,
            }
        }
        self.position += 1;
        Some(start..self.position)
    }

    fn parse_hstore_pair(&mut self) -> Option<(Range<usize>, DocumentNode)> {
        let name = self.parse_string()?;
        if !self.consume(b"=>") {
            return None;
        }
        let start = self.position;
        let value = if self.consume(b"NULL") {
            DocumentValue::Null
        } else {
            self.parse_string().map(|_| DocumentValue::Text)?
        };
        Some((name, DocumentNode { range: start..self.position, value }))
    }

    /// Parses the JSON value at the current position, which is nested `depth` levels deep. Returns
    /// `None` if it is malformed or nested too deeply.
    fn parse_json_value(&mut self, depth: usize) -> Option<DocumentNode> {
        if depth > DEPTH_MAX {
            return None;
        }

        let start = self.position;
        let value = match self.peek()? {
            b'{' => {
                let fields =
                    self.parse_bracketed_list(b'}', |parser| parser.parse_json_field(depth + 1))?;
                DocumentValue::Object(fields)
            }
            b'[' => {
                let items =
                    self.parse_bracketed_list(b']', |parser| parser.parse_json_value(depth + 1))?;
                DocumentValue::List(items)
            }
            b'"' => {
                self.parse_string()?;
                DocumentValue::Text
            }
            _ if self.consume(b"null") => DocumentValue::Null,
            _ if self.consume(b"true") || self.consume(b"false") => DocumentValue::Plain,
            _ => self.parse_number()?,
        };

        Some(DocumentNode { range: start..self.position, value })
    }

    /// Parses `"name": value` in a JSON object. Returns the range of the name, and the value.
    fn parse_json_field(&mut self, depth: usize) -> Option<(Range<usize>, DocumentNode)> {
        let name = self.parse_string()?;
        self.skip_whitespace();
        if !self.consume(b":") {
            return None;
        }
        self.skip_whitespace();
        let value = self.parse_json_value(depth)?;
        Some((name, value))
    }

    fn parse_number(&mut self) -> Option<DocumentValue> {
        let start = self.position;
        while self
            .peek()
            .is_some_and(|b| b.is_ascii_digit() || matches!(b, b'-' | b'+' | b'.' | b'e' | b'E'))
        {
            self.position += 1;
        }
        let digits = self.bytes.get(start..self.position)?;
        digits.iter().any(u8::is_ascii_digit).then_some(DocumentValue::Plain)
    }

    /// Parses a comma-separated list, from the opening bracket at the current position to
    /// `closing_bracket`. Returns `None` if it is malformed.
    fn parse_bracketed_list<M>(
        &mut self,
        closing_bracket: u8,
        mut parse_member: impl FnMut(&mut Self) -> Option<M>,
    ) -> Option<Vec<M>> {
        // The caller has already checked the opening bracket.
        self.position += 1;
        self.skip_whitespace();

        let mut members = Vec::new();
        if self.consume(&[closing_bracket]) {
            return Some(members);
        }

        loop {
            self.skip_whitespace();
            members.push(parse_member(self)?);
            self.skip_whitespace();

            if self.consume(&[closing_bracket]) {
                return Some(members);
            }
            if !self.consume(b",") {
                return None;
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn json_end(text: &str) -> Option<usize> {
        parse_json(text, 0).map(|node| node.range.end)
    }

    #[test]
    fn json_parser_finds_the_document_end_and_rejects_malformed_input() {
        let text = r#"{"a": [1, -2.5e3, null, {"b\"": "c}"}], "d": true} rest"#;
        assert_eq!(json_end(text), Some(text.len() - 5));
        assert_eq!(json_end("[ ]"), Some(3));
        for broken in ["{a,b}", "[1 2]", r#"{"a" 1}"#, r#"["a"#, r#"{"a":"#, "[a]", "\"a\""] {
            assert_eq!(json_end(broken), None, "{broken}");
        }
        assert_eq!(json_end(&"[".repeat(100_000)), None);
    }

    #[test]
    fn hstore_pairs_parse_as_one_object() {
        let text = r#""id"=>"1", "full name"=>"Ann \" Lee", "gone"=>NULL and more"#;
        let node = parse_hstore(text, 0).expect("pairs");
        assert_eq!(node.range, 0..text.len() - 9);
        assert!(matches!(node.value, DocumentValue::Object(pairs) if pairs.len() == 3));
        assert_eq!(parse_hstore(r#""a word" in quotes"#, 0), None);
    }
}
