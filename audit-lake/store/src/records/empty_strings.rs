//! A workaround for string columns whose values are all empty.
//!
//! Arrow gives such a column a dangling buffer pointer, on which `memcmp` is slow on AVX-512
//! processors, even for zero bytes. Most of the lake's rows have several empty strings.

use std::sync::Arc;

use arrow::array::{ArrayRef, AsArray, RecordBatch, RecordBatchOptions, StringArray};
use arrow::buffer::Buffer;
use arrow::error::ArrowError;

/// Returns the same rows, with a one-byte unused buffer behind each all-empty string column.
pub fn pad_empty_buffers(rows: &RecordBatch) -> Result<RecordBatch, ArrowError> {
    let column = |column: &ArrayRef| -> Result<ArrayRef, ArrowError> {
        let Some(texts) = column.as_string_opt::<i32>().filter(|texts| texts.values().is_empty())
        else {
            return Ok(Arc::clone(column));
        };
        let (offsets, _, nulls) = texts.clone().into_parts();
        Ok(Arc::new(StringArray::try_new(offsets, Buffer::from(b" "), nulls)?))
    };
    let columns = rows.columns().iter().map(column).collect::<Result<_, _>>()?;
    let count = RecordBatchOptions::new().with_row_count(Some(rows.num_rows()));
    RecordBatch::try_new_with_options(rows.schema(), columns, &count)
}
