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
pub(super) fn json(text: &str, start: usize) -> Option<DocumentNode> {
    let mut cursor = DocumentParser { bytes: text.as_bytes(), at: start };
    matches!(cursor.peek()?, b'{' | b'[').then(|| cursor.value(0)).flatten()
}

/// Parses the hstore pairs at `start` as one object, if there are any.
pub(super) fn hstore(text: &str, start: usize) -> Option<DocumentNode> {
    let mut cursor = DocumentParser { bytes: text.as_bytes(), at: start };
    let mut pairs = Vec::new();
    let mut end = start;
    while let Some(pair) = cursor.pair() {
        end = cursor.at;
        pairs.push(pair);
        if !cursor.takes(b",") {
            break;
        }
        cursor.space();
    }
    (!pairs.is_empty())
        .then_some(DocumentNode { range: start..end, value: DocumentValue::Object(pairs) })
}

struct DocumentParser<'a> {
    bytes: &'a [u8],
    at: usize,
}

impl DocumentParser<'_> {
    fn peek(&self) -> Option<u8> {
        self.bytes.get(self.at).copied()
    }

    fn takes(&mut self, what: &[u8]) -> bool {
        let there = self.bytes.get(self.at..).is_some_and(|rest| rest.starts_with(what));
        self.at += if there { what.len() } else { 0 };
        there
    }

    fn space(&mut self) {
        while self.peek().is_some_and(|byte| byte.is_ascii_whitespace()) {
            self.at += 1;
        }
    }

    /// Parses a quoted string and returns its range, including the quotes.
    fn text(&mut self) -> Option<Range<usize>> {
        let start = self.at;
        if !self.takes(b"\"") {
            return None;
        }
        loop {
            match self.peek()? {
                b'"' => break,
                b'\\' => self.at += 2,
                _ => self.at += 1,
            }
        }
        self.at += 1;
        Some(start..self.at)
    }

    fn pair(&mut self) -> Option<(Range<usize>, DocumentNode)> {
        let name = self.text()?;
        if !self.takes(b"=>") {
            return None;
        }
        let start = self.at;
        let value = if self.takes(b"NULL") {
            DocumentValue::Null
        } else {
            self.text().map(|_| DocumentValue::Text)?
        };
        Some((name, DocumentNode { range: start..self.at, value }))
    }

    fn value(&mut self, depth: usize) -> Option<DocumentNode> {
        if depth > DEPTH_MAX {
            return None;
        }
        let start = self.at;
        let value = match self.peek()? {
            b'{' => DocumentValue::Object(self.members(b'}', |cursor| {
                let name = cursor.text()?;
                cursor.space();
                if !cursor.takes(b":") {
                    return None;
                }
                cursor.space();
                Some((name, cursor.value(depth + 1)?))
            })?),
            b'[' => DocumentValue::List(self.members(b']', |cursor| cursor.value(depth + 1))?),
            b'"' => self.text().map(|_| DocumentValue::Text)?,
            _ if self.takes(b"null") => DocumentValue::Null,
            _ if self.takes(b"true") || self.takes(b"false") => DocumentValue::Plain,
            _ => self.number()?,
        };
        Some(DocumentNode { range: start..self.at, value })
    }

    fn number(&mut self) -> Option<DocumentValue> {
        let start = self.at;
        while self
            .peek()
            .is_some_and(|b| b.is_ascii_digit() || matches!(b, b'-' | b'+' | b'.' | b'e' | b'E'))
        {
            self.at += 1;
        }
        let digits = self.bytes.get(start..self.at)?;
        digits.iter().any(u8::is_ascii_digit).then_some(DocumentValue::Plain)
    }

    /// Parses a comma-separated list in brackets.
    fn members<M>(
        &mut self,
        close: u8,
        mut member: impl FnMut(&mut Self) -> Option<M>,
    ) -> Option<Vec<M>> {
        self.at += 1;
        self.space();
        let mut members = Vec::new();
        if self.takes(&[close]) {
            return Some(members);
        }
        loop {
            self.space();
            members.push(member(self)?);
            self.space();
            if self.takes(&[close]) {
                return Some(members);
            }
            if !self.takes(b",") {
                return None;
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn ends(text: &str) -> Option<usize> {
        json(text, 0).map(|node| node.range.end)
    }

    #[test]
    fn documents_are_found_where_they_stand() {
        let text = r#"{"a": [1, -2.5e3, null, {"b\"": "c}"}], "d": true} rest"#;
        assert_eq!(ends(text), Some(text.len() - 5));
        assert_eq!(ends("[ ]"), Some(3));
        for broken in ["{a,b}", "[1 2]", r#"{"a" 1}"#, r#"["a"#, r#"{"a":"#, "[a]", "\"a\""] {
            assert_eq!(ends(broken), None, "{broken}");
        }
        assert_eq!(ends(&"[".repeat(100_000)), None);
    }

    #[test]
    fn pairs_of_hstore_are_an_object() {
        let text = r#""id"=>"1", "full name"=>"Ann \" Lee", "gone"=>NULL and more"#;
        let node = hstore(text, 0).expect("pairs");
        assert_eq!(node.range, 0..text.len() - 9);
        assert!(matches!(node.value, DocumentValue::Object(pairs) if pairs.len() == 3));
        assert_eq!(hstore(r#""a word" in quotes"#, 0), None);
    }
}
