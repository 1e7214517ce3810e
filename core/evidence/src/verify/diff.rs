//! Compares a stored file with its expected content, line by line.

use std::io::{self, Write};

use super::LineReader;

/// Maximum number of characters shown.
const SHOWN_CHARS_MAX: usize = 160;
/// Maximum number of differences reported per file.
const NAMED_MAX: usize = 5;

/// A writer that compares its input with a stored file.
pub(super) struct FileComparer<'f> {
    stored: LineReader<'f>,
    /// The stored line that has not been matched yet.
    held: Option<Vec<u8>>,
    /// The number of that line.
    number: u64,
    /// The incomplete last line of the input.
    begun: Vec<u8>,
    /// The first of a run of missing lines, and the length of the run.
    missing: Option<(Vec<u8>, u64)>,
    found: Vec<String>,
}

impl<'f> FileComparer<'f> {
    pub(super) fn new(stored: LineReader<'f>) -> Self {
        let (begun, found) = (Vec::new(), Vec::new());
        Self { stored, held: None, number: 0, begun, missing: None, found }
    }

    fn next(&mut self) -> Option<Vec<u8>> {
        if self.held.is_some() {
            return self.held.take();
        }
        self.number += 1;
        match self.stored.next()? {
            Ok(line) => Some(line),
            Err(error) => Some(error.to_string().into_bytes()),
        }
    }

    fn expect(&mut self, line: &[u8]) {
        let next = self.next();
        if next.as_deref() == Some(line) {
            return self.name_missing();
        }
        self.held = next;
        self.missing.get_or_insert_with(|| (line.to_vec(), 0)).1 += 1;
    }

    fn name_missing(&mut self) {
        if let Some((first, count)) = self.missing.take() {
            let lines =
                if count == 1 { "a line is".to_owned() } else { format!("{count} lines are") };
            self.found.push(format!(
                "{lines} missing before line {}: {}",
                self.number,
                shown(&first)
            ));
        }
    }

    /// Returns the differences.
    pub(super) fn finish(mut self) -> Vec<String> {
        match (self.next(), self.missing.take()) {
            (Some(line), Some((first, _))) => {
                // Show the text from shortly before the first difference.
                let same = line.iter().zip(&first).take_while(|(one, other)| one == other).count();
                let from = same.saturating_sub(SHOWN_CHARS_MAX * 3 / 4);
                let [line, first] =
                    [line, first].map(|its| shown(its.get(from..).unwrap_or_default()));
                self.found.push(format!("line {} is {line}, expected {first}", self.number));
            }
            (Some(line), None) => {
                self.found.push(format!("unexpected line {}: {}", self.number, shown(&line)));
            }
            (None, missing) => {
                self.missing = missing;
                self.name_missing();
            }
        }
        self.found.truncate(NAMED_MAX);
        self.found
    }
}

impl Write for FileComparer<'_> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let mut parts = bytes.split(|byte| *byte == b'\n');
        if let Some(first) = parts.next() {
            self.begun.extend_from_slice(first);
        }
        for part in parts {
            let line = std::mem::replace(&mut self.begun, part.to_vec());
            self.expect(&line);
        }
        Ok(bytes.len())
    }
    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

fn shown(line: &[u8]) -> String {
    let text = String::from_utf8_lossy(line);
    let mut short: String = text.trim().chars().take(SHOWN_CHARS_MAX).collect();
    if short.len() < text.trim().len() {
        short.push('…');
    }
    format!("`{short}`")
}
