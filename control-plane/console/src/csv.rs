//! Writes CSV files that are safe to open in a spreadsheet.

use axum::body::Bytes;
use axum::http::header;
use axum::response::{IntoResponse, Response};

/// A file in the format of RFC 4180, in UTF-8.
pub struct CsvFile(String);

/// Returns true if a spreadsheet could evaluate `text` as a formula.
fn may_be_formula(text: &str) -> bool {
    let signs = ['=', '+', '-', '@', '＝', '＋', '－', '＠'];
    let is_number = text.parse::<f64>().is_ok();
    !is_number && (text.starts_with(['\t', '\r', '\n']) || text.trim_start().starts_with(signs))
}

impl CsvFile {
    /// Starts a file with a row of column titles.
    pub fn new<'a>(titles: impl IntoIterator<Item = &'a str>) -> Self {
        // Excel needs the byte order mark to read UTF-8.
        let mut file = Self("\u{feff}".to_owned());
        file.add_row(titles.into_iter().map(Some));
        file
    }

    /// Adds a row. NULL is an empty field, and every other value is quoted. An apostrophe goes before a possible formula.
    pub fn add_row<'a>(&mut self, values: impl IntoIterator<Item = Option<&'a str>>) {
        for (index, value) in values.into_iter().enumerate() {
            self.0.extend((index > 0).then_some(','));
            if let Some(text) = value {
                let guard = if may_be_formula(text) { "'" } else { "" };
                self.0.extend(["\"", guard, &text.replace('"', "\"\""), "\""]);
            }
        }
        self.0.push_str("\r\n");
    }

    /// Returns the content of the file.
    pub fn into_bytes(self) -> Bytes {
        self.0.into()
    }
}

/// Returns a download. `name` has only ASCII letters, digits and hyphens.
pub(crate) fn download(name: &str, content: Bytes) -> Response {
    let disposition = format!("attachment; filename=\"{name}.csv\"");
    let headers = [
        (header::CONTENT_TYPE, "text/csv; charset=utf-8"),
        (header::CONTENT_DISPOSITION, &disposition),
    ];
    (headers, content).into_response()
}
