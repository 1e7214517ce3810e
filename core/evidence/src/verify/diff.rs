//! Compares a stored file with its expected content, line by line.

use std::io::{self, Write};

use super::LineReader;

/// Maximum number of characters shown.
const SHOWN_CHARS_MAX: usize = 160;
/// Maximum number of differences reported per file.
const DIFFERENCES_SHOWN_MAX: usize = 5;

/// A writer that compares its input with a stored file.
pub(super) struct FileComparer<'f> {
    stored: LineReader<'f>,
    /// The stored line that has not been matched yet.
    unmatched_line: Option<Vec<u8>>,
    /// The number of that line.
    line_number: u64,
    /// The incomplete last line of the input.
    partial_line: Vec<u8>,
    /// The first of a run of missing lines, and the length of the run.
    missing: Option<(Vec<u8>, u64)>,
    differences: Vec<String>,
}

impl<'f> FileComparer<'f> {
    pub(super) fn new(stored: LineReader<'f>) -> Self {
        let partial_line = Vec::new();
        let differences = Vec::new();
        Self {
            stored,
            unmatched_line: None,
            line_number: 0,
            partial_line,
            missing: None,
            differences,
        }
    }

    fn next_stored_line(&mut self) -> Option<Vec<u8>> {
        if self.unmatched_line.is_some() {
            return self.unmatched_line.take();
        }
        self.line_number += 1;
        match self.stored.next()? {
            Ok(line) => Some(line),
            Err(error) => Some(error.to_string().into_bytes()),
        }
    }

    fn compare_next_line(&mut self, line: &[u8]) {
        let next = self.next_stored_line();
        if next.as_deref() == Some(line) {
            return self.report_missing_lines();
        }
        self.unmatched_line = next;
        self.missing.get_or_insert_with(|| (line.to_vec(), 0)).1 += 1;
    }

    fn report_missing_lines(&mut self) {
        if let Some((first, count)) = self.missing.take() {
            let lines =
                if count == 1 { "a line is".to_owned() } else { format!("{count} lines are") };
            self.differences.push(format!(
                "{lines} missing before line {}: {}",
                self.line_number,
                quote_truncated(&first)
            ));
        }
    }

    /// Ends the comparison, and returns the first few differences.
    pub(super) fn finish(mut self) -> Vec<String> {
        // All expected lines have been compared, so a remaining stored line is a difference.
        if let Some(stored_line) = self.next_stored_line() {
            let number = self.line_number;
            let difference = match self.missing.take() {
                // The stored line has taken the place of an expected line.
                Some((expected_line, _)) => {
                    describe_changed_line(number, &stored_line, &expected_line)
                }
                None => format!("unexpected line {number}: {}", quote_truncated(&stored_line)),
            };
            self.differences.push(difference);
        } else {
            self.report_missing_lines();
        }

        self.differences.truncate(DIFFERENCES_SHOWN_MAX);
        self.differences
    }
}

impl Write for FileComparer<'_> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let mut parts = bytes.split(|byte| *byte == b'\n');
        if let Some(first) = parts.next() {
            self.partial_line.extend_from_slice(first);
        }
        for part in parts {
            let line = std::mem::replace(&mut self.partial_line, part.to_vec());
            self.compare_next_line(&line);
        }
        Ok(bytes.len())
    }
    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// Describes a line that differs from the expected one.
fn describe_changed_line(number: u64, stored: &[u8], expected: &[u8]) -> String {
    // Show the text from shortly before the first difference.
    let common_length = stored.iter().zip(expected).take_while(|(one, other)| one == other).count();
    let start = common_length.saturating_sub(SHOWN_CHARS_MAX * 3 / 4);
    let stored_text = quote_truncated(stored.get(start..).unwrap_or_default());
    let expected_text = quote_truncated(expected.get(start..).unwrap_or_default());
    format!("line {number} is {stored_text}, expected {expected_text}")
}

fn quote_truncated(line: &[u8]) -> String {
    let text = String::from_utf8_lossy(line);
    let mut short: String = text.trim().chars().take(SHOWN_CHARS_MAX).collect();
    if short.len() < text.trim().len() {
        short.push('…');
    }
    format!("`{short}`")
}
