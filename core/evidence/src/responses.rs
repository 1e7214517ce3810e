//! Management's responses to exceptions and gaps. The preparer states them, and the manifest holds them.

use serde::{Deserialize, Serialize};

/// Maximum length of each field, in characters.
const CHARS_MAX: usize = 1_000;
/// The headers of the workbook's sheet `findings` that a response needs.
const HEADERS: [&str; 3] = ["Test ID", "Item", "Response"];

/// A response to one item, or to all items of a test that have none of their own.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Response {
    /// The test's identifier.
    pub test: String,
    /// The item, or empty for the whole test.
    pub item: String,
    /// The text, in one line.
    pub response: String,
}

impl Response {
    /// Returns true if each field is one line that is short enough.
    pub(crate) fn is_valid(&self) -> bool {
        let is_line = |it: &String| it.chars().count() <= CHARS_MAX && it.chars().all(|c| c >= ' ');
        [&self.test, &self.item, &self.response].into_iter().all(is_line)
    }
}

/// Returns the position of the response that applies to `item` of `test`.
pub(crate) fn find(responses: &[Response], test: &str, item: &str) -> Option<usize> {
    let to = |item: &str| responses.iter().position(|it| it.test == test && it.item == item);
    to(item).or_else(|| to(""))
}

/// An error parsing a list of responses.
#[derive(Debug, thiserror::Error)]
pub enum ResponsesError {
    /// The file is not CSV in UTF-8.
    #[error("cannot read the responses; save them as `CSV UTF-8`: {0}")]
    Csv(#[from] csv::Error),
    /// The first line lacks a column.
    #[error("the first line of the responses must name the columns Test ID, Item and Response")]
    Header,
    /// A field is too long, or has control characters.
    #[error(
        "row {0} of the responses has a field of more than {CHARS_MAX} characters, or a control character"
    )]
    Field(usize),
    /// Two rows have the same test and item.
    #[error("row {0} of the responses repeats the test and the item of an earlier row")]
    Repeated(usize),
}

/// Parses the sheet `findings`, saved as CSV. Other columns, and rows without a response, are ignored.
pub fn parse(bytes: &[u8]) -> Result<Vec<Response>, ResponsesError> {
    let separator = detect_separator(bytes);
    let mut reader =
        csv::ReaderBuilder::new().delimiter(separator).flexible(true).from_reader(bytes);

    // The required columns are identified by their headers, and can be in any order.
    let headers = reader.headers()?;
    let find_column =
        |name: &str| headers.iter().position(|header| header.trim().eq_ignore_ascii_case(name));
    let [Some(test_column), Some(item_column), Some(response_column)] = HEADERS.map(find_column)
    else {
        return Err(ResponsesError::Header);
    };

    let mut responses: Vec<Response> = Vec::new();
    // The header is row 1.
    for (row_number, row) in (2..).zip(reader.records()) {
        let row = row?;
        let cell = |column| row.get(column).unwrap_or_default().trim();
        let text = normalize_text(cell(response_column));
        if text.is_empty() {
            continue;
        }

        let response = Response {
            test: cell(test_column).to_owned(),
            item: cell(item_column).to_owned(),
            response: text,
        };
        if !response.is_valid() {
            return Err(ResponsesError::Field(row_number));
        }

        // Each item of a test can have only one response.
        let is_repeated = responses
            .iter()
            .any(|earlier| earlier.test == response.test && earlier.item == response.item);
        if is_repeated {
            return Err(ResponsesError::Repeated(row_number));
        }
        responses.push(response);
    }

    Ok(responses)
}

/// Returns the field separator: a semicolon or a tab if the first line has one, or else a comma.
fn detect_separator(bytes: &[u8]) -> u8 {
    let first_line = bytes.split(|byte| *byte == b'\n').next().unwrap_or_default();
    (*b";\t").into_iter().find(|byte| first_line.contains(byte)).unwrap_or(b',')
}

/// Returns a response's text as one line, without typographic quotes and em dashes.
fn normalize_text(text: &str) -> String {
    let line = text.split_whitespace().collect::<Vec<_>>().join(" ");
    // Spreadsheets insert these, and the PDF's fonts lack them.
    line.replace(['‘', '’'], "'").replace(['“', '”'], "\"").replace('—', "–")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn responses_parse_from_a_spreadsheet_and_the_most_specific_one_applies() {
        let sheet = "\u{feff}Finding;test id;Item;Response\r\nx;encrypted;;All are internal.\r\nx;encrypted;c1;\r\nx;encrypted;c2;\"Fixed;\n\"\"today\"\"\"\r\n3 more rows\r\n";
        let responses = parse(sheet.as_bytes()).expect("valid");
        let text = |test, item| find(&responses, test, item).map(|at| &*responses[at].response);
        assert_eq!(text("encrypted", "c2"), Some("Fixed; \"today\""));
        assert_eq!(text("encrypted", "c1"), Some("All are internal."));
        assert_eq!(text("dormant", "c2"), None);
    }

    #[test]
    fn malformed_responses_are_rejected() {
        let long = format!("Test ID,Item,Response\na,b,{}", "x".repeat(CHARS_MAX + 1));
        for (text, error) in [
            (&b"encrypted,c1,Fixed"[..], "must name the columns"),
            (b"Test ID,Item,Response\na,b,c\na,b,d", "row 3 of the responses repeats"),
            (b"Test ID,Item,Response\na,b,\xff", "CSV UTF-8"),
            (long.as_bytes(), "row 2 of the responses has a field"),
        ] {
            let refused = parse(text).expect_err(error).to_string();
            assert!(refused.contains(error), "{refused}");
        }
    }
}
