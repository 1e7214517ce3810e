//! Collects a statement's result, up to the limits of the query page or a script.

use tokio::sync::watch;
use writ_proto::v1;

use crate::local_client::results::{FailureKind, RawValue, ResultSink, StatementError, ValueKind};

/// The memory that a value needs besides its text, in bytes.
const VALUE_OVERHEAD_BYTES: usize = 48;
/// The most notices in a result, and the length of each in bytes.
const NOTICES_MAX: usize = 10;
const NOTICE_BYTES_MAX: usize = 1_000;

/// The part of an error's text that is kept, in bytes. A database error can quote any value.
const ERROR_BYTES_MAX: usize = 4_000;

/// The most that a result may hold.
#[derive(Debug, Clone, Copy)]
pub(crate) struct ResultLimits {
    pub(crate) rows: usize,
    bytes: usize,
    value_bytes: usize,
}

impl ResultLimits {
    /// The limits of the result grid.
    pub(crate) const GRID: Self = Self { rows: 1_000, bytes: 2 << 20, value_bytes: 4_096 };
    /// The limits for each statement of a script.
    pub(crate) const SCRIPT: Self = Self { rows: 100, bytes: 256 << 10, value_bytes: 4_096 };
    /// The limits of a CSV file.
    pub(crate) const EXPORT: Self =
        Self { rows: 100_000, bytes: 48 << 20, value_bytes: usize::MAX };
}

/// The state of a statement that has not finished.
#[derive(Debug, Clone, Default)]
pub(crate) struct Progress {
    /// The id of the latest approval request.
    pub(crate) request: Option<String>,
    /// True once a row did not fit.
    pub(crate) is_full: bool,
}

/// A result that is being received.
pub(crate) struct ResultCollector {
    pub(crate) result: v1::QueryResult,
    limits: ResultLimits,
    bytes: usize,
    progress: watch::Sender<Progress>,
}

impl ResultCollector {
    pub(crate) fn new(limits: ResultLimits, progress: watch::Sender<Progress>) -> Self {
        Self { result: v1::QueryResult::default(), limits, bytes: 0, progress }
    }
}

/// Returns the start of a value as text. Binary data is written in hexadecimal.
pub(crate) fn to_text(value: RawValue<'_>, bytes_max: usize) -> v1::QueryValue {
    let Some(whole) = value.bytes else { return v1::QueryValue::default() };
    let kept = whole.get(..bytes_max).unwrap_or(whole);
    let is_truncated = value.is_truncated || kept.len() < whole.len();
    let text = match str::from_utf8(kept) {
        Ok(text) => text.to_owned(),
        // The cut went through a character.
        Err(error) if is_truncated && error.error_len().is_none() => {
            String::from_utf8_lossy(kept.get(..error.valid_up_to()).unwrap_or_default())
                .into_owned()
        }
        Err(_) => format!("0x{}", hex::encode_upper(kept)),
    };
    v1::QueryValue { text: Some(text), is_truncated }
}

/// Converts an error, and shortens its texts.
pub(crate) fn to_wire_error(
    StatementError { kind, sqlstate, message, hint, rules }: StatementError,
) -> v1::QueryError {
    let [message, hint] = [message, hint].map(|it| {
        to_text(RawValue { bytes: Some(it.as_bytes()), is_truncated: false }, ERROR_BYTES_MAX)
            .text
            .unwrap_or_default()
    });
    v1::QueryError {
        sqlstate,
        message,
        hint,
        rules: rules.unwrap_or_default(),
        is_outcome_unknown: kind == FailureKind::Lost,
    }
}

impl ResultSink for ResultCollector {
    fn set_columns(&mut self, columns: Vec<(String, ValueKind)>) {
        let column = |(name, kind)| v1::QueryColumn {
            name,
            is_number: matches!(kind, ValueKind::Integer | ValueKind::Fraction),
        };
        // A statement that is held after its rollback returns its rows again.
        self.result.rows = Vec::new();
        self.result.has_more_rows = false;
        self.bytes = 0;
        self.result.columns = columns.into_iter().map(column).collect();
    }

    fn add_row(&mut self, values: &[RawValue<'_>]) {
        if self.result.has_more_rows {
            return;
        }
        let values: Vec<_> =
            values.iter().map(|it| to_text(*it, self.limits.value_bytes)).collect();
        self.bytes += values.iter().map(|it| it.text().len() + VALUE_OVERHEAD_BYTES).sum::<usize>();
        let is_first = self.result.rows.is_empty();
        if self.result.rows.len() < self.limits.rows
            && (is_first || self.bytes <= self.limits.bytes)
        {
            self.result.rows.push(v1::QueryRow { values });
        } else {
            self.result.has_more_rows = true;
            self.progress.send_modify(|it| it.is_full = true);
        }
    }

    fn add_notice(&mut self, text: &str) {
        let text = to_text(
            RawValue { bytes: Some(text.as_bytes()), is_truncated: false },
            NOTICE_BYTES_MAX,
        );
        if self.result.notices.len() < NOTICES_MAX {
            let new = text.text.filter(|it| !self.result.notices.contains(it));
            self.result.notices.extend(new);
        }
    }

    fn note_hold(&mut self, request: &str) {
        self.progress.send_modify(|it| it.request = Some(request.to_owned()));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn text(bytes: &[u8], bytes_max: usize) -> (String, bool) {
        let value = to_text(RawValue { bytes: Some(bytes), is_truncated: false }, bytes_max);
        (value.text().to_owned(), value.is_truncated)
    }

    #[test]
    fn a_value_is_cut_between_characters_and_binary_data_is_hexadecimal() {
        assert_eq!(text("añb".as_bytes(), 2), ("a".to_owned(), true));
        assert_eq!(text("añb".as_bytes(), 4), ("añb".to_owned(), false));
        assert_eq!(text(b"a\xc3", 4), ("0x61C3".to_owned(), false));
    }

    #[test]
    fn rows_beyond_the_byte_limit_are_reported_as_missing() {
        let (progress, seen) = watch::channel(Progress::default());
        let mut collector = ResultCollector::new(ResultLimits::GRID, progress);
        let large = vec![b'x'; 100_000];
        (0..999).for_each(|_| {
            collector.add_row(&[RawValue { bytes: Some(&large), is_truncated: false }])
        });
        assert_eq!(collector.result.rows.len(), (2 << 20) / (4_096 + VALUE_OVERHEAD_BYTES));
        assert!(collector.result.has_more_rows && seen.borrow().is_full);
    }
}
