//! Tracks which rows of a row group still match, and which rows must be decoded to read them.

use std::ops::Range;

use arrow::array::BooleanBufferBuilder;
use arrow::buffer::BooleanBuffer;
use parquet::arrow::arrow_reader::RowSelection;

/// The longest gap between wanted rows that is decoded anyway, because skipping it would be slower.
const GAP_ROWS_MAX: usize = 16;

/// The rows of a row group to decode, and which of those are wanted.
#[derive(Debug, Clone)]
pub(super) struct WantedRows {
    /// The row ranges to decode, in order. Each starts and ends with a wanted row.
    spans: Vec<Range<usize>>,
    /// One flag per row in `spans`, set if the row is wanted.
    flags: BooleanBuffer,
}

impl WantedRows {
    pub(super) fn all(rows: usize) -> Self {
        Self { spans: std::iter::once(0..rows).collect(), flags: BooleanBuffer::new_set(rows) }
    }

    pub(super) fn none() -> Self {
        Self { spans: Vec::new(), flags: BooleanBuffer::new_unset(0) }
    }

    pub(super) fn count(&self) -> usize {
        self.flags.count_set_bits()
    }

    pub(super) fn decoded_row_mask(&self) -> &BooleanBuffer {
        &self.flags
    }

    pub(super) fn to_row_selection(&self) -> RowSelection {
        let end = self.spans.last().map_or(0, |last| last.end);
        RowSelection::from_consecutive_ranges(self.spans.iter().cloned(), end)
    }

    /// Returns the intersection with `kept`, which has one flag per decoded row.
    pub(super) fn intersect(&self, kept: &BooleanBuffer) -> Self {
        let kept = &self.flags & kept;
        let mut at = 0;
        let mut spans: Vec<Range<usize>> = Vec::new();
        let mut flags = BooleanBufferBuilder::new(0);
        for span in &self.spans {
            for (begin, end) in kept.slice(at, span.len()).set_slices() {
                let rows = span.start + begin..span.start + end;
                match spans.last_mut().filter(|last| rows.start - last.end <= GAP_ROWS_MAX) {
                    Some(last) => {
                        flags.append_n(rows.start - last.end, false);
                        last.end = rows.end;
                    }
                    None => spans.push(rows),
                }
                flags.append_n(end - begin, true);
            }
            at += span.len();
        }
        Self { spans, flags: flags.finish() }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn intersection_keeps_exactly_the_rows_that_pass_every_condition() {
        let unpacked =
            |wanted: &WantedRows| wanted.spans.iter().cloned().flatten().collect::<Vec<_>>();
        let conditions: [fn(usize) -> bool; 4] =
            [|row| row % 500 < 300, |row| row % 3 != 1, |row| row % 50 < 2, |row| row > 777];
        let mut wanted = WantedRows::all(5_000);
        for (at, holds) in conditions.iter().enumerate() {
            wanted = wanted.intersect(&unpacked(&wanted).into_iter().map(holds).collect());
            let rows = unpacked(&wanted);
            let left: Vec<usize> =
                wanted.decoded_row_mask().set_indices().map(|at| rows[at]).collect();
            let due = (0..5_000).filter(|row| conditions[..=at].iter().all(|holds| holds(*row)));
            assert_eq!(left, due.collect::<Vec<_>>());
            assert_eq!(wanted.to_row_selection().row_count(), rows.len());
            assert!(rows.len() <= left.len() * (GAP_ROWS_MAX + 1));
        }
    }
}
