//! Finds what a deployment has changed, for its report. Each engine supplies the definitions and the samples.

mod snapshot;
mod used_columns;

pub use snapshot::{
    CopySourceSearch, DatabaseSnapshot, SAMPLE_ROWS, VALUE_CHARS_MIN, printable_text,
};
pub use used_columns::UsedColumns;
