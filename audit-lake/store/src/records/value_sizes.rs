//! Tracks the sizes of the long values in a file.
//!
//! DataFusion sizes batches by rows, not bytes, and allocates them outside the memory pool. A batch
//! of two thousand 1 MB statements would kill the process.

use std::str::FromStr;

use arrow::array::{AsArray, RecordBatch};
use serde::{Deserialize, Serialize};

/// The size above which a value counts as long, in bytes.
const SHORT_VALUE_BYTES_MAX: u64 = 4 * 1024;
/// The maximum size of the long values in one batch, in bytes.
const BATCH_LONG_VALUE_BYTES_MAX: u64 = 2 * 1024 * 1024;

/// The sizes of the long values in a set of rows.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct LongValueSizes {
    /// The total size, in bytes.
    bytes: u64,
    /// The size of the longest value, in bytes.
    longest_bytes: u64,
}

impl LongValueSizes {
    pub(crate) fn from_batch(batch: &RecordBatch) -> Self {
        let offsets = batch.columns().iter().filter_map(|column| {
            let texts = column.as_string_opt::<i32>().map(|texts| texts.offsets());
            texts.or_else(|| column.as_binary_opt::<i32>().map(|bytes| bytes.offsets()))
        });
        let lengths = offsets.flat_map(|offsets| offsets.lengths()).map(|bytes| bytes as u64);
        lengths
            .filter(|bytes| *bytes > SHORT_VALUE_BYTES_MAX)
            .map(|bytes| Self { bytes, longest_bytes: bytes })
            .fold(Self::default(), Self::combine)
    }

    /// Combines these sizes with those of other rows.
    pub fn combine(self, other: Self) -> Self {
        Self {
            bytes: self.bytes.saturating_add(other.bytes),
            longest_bytes: self.longest_bytes.max(other.longest_bytes),
        }
    }

    /// Returns the total size of the long values, in bytes.
    pub fn total_bytes(self) -> u64 {
        self.bytes
    }

    /// Returns true if no long values are recorded.
    pub fn is_empty(&self) -> bool {
        *self == Self::default()
    }

    /// Returns the largest batch size that is safe for any subset of the rows.
    pub fn max_batch_rows(self) -> usize {
        let rows = (self.bytes > BATCH_LONG_VALUE_BYTES_MAX)
            .then(|| BATCH_LONG_VALUE_BYTES_MAX / self.longest_bytes.max(1));
        rows.and_then(|rows| usize::try_from(rows.max(1)).ok()).unwrap_or(usize::MAX)
    }
}

/// Formats both numbers as the tag in the table's log stores them.
impl std::fmt::Display for LongValueSizes {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{} {}", self.bytes, self.longest_bytes)
    }
}

impl FromStr for LongValueSizes {
    type Err = std::num::ParseIntError;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let (bytes, most) = text.split_once(' ').unwrap_or_default();
        Ok(Self { bytes: bytes.parse()?, longest_bytes: most.parse()? })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::records::row::RecordRow;

    fn sizes_from_lengths(lengths: &[usize]) -> LongValueSizes {
        let row = |bytes: &usize| RecordRow { record: vec![7; *bytes], ..RecordRow::default() };
        LongValueSizes::from_batch(
            &crate::records::columns::to_batch(&lengths.iter().map(row).collect::<Vec<_>>())
                .expect("a batch"),
        )
    }

    #[test]
    fn batch_size_shrinks_only_when_long_values_do_not_fit() {
        const MIB: usize = 1024 * 1024;
        assert!(sizes_from_lengths(&[4_096; 3_000]).is_empty());
        assert_eq!(
            sizes_from_lengths(&[10, MIB, MIB, 10]).max_batch_rows(),
            usize::MAX,
            "all of them fit"
        );
        let many = sizes_from_lengths(&[MIB; 5]).combine(sizes_from_lengths(&[MIB / 2; 8]));
        assert_eq!(
            (many.max_batch_rows(), sizes_from_lengths(&[9 * MIB]).max_batch_rows()),
            (2, 1)
        );
        assert_eq!(many.to_string().parse(), Ok(many));
    }
}
