//! Classifies columns by their name, type and sampled values, without configuration.
//!
//! The unit of classification is the column, not the value. One 16-digit value can pass a checksum
//! by chance, but a column in which 90% pass holds card numbers. A column name is not trusted if
//! the values contradict it.
//!
//! [`Scanner`] finds individual sensitive values in text. It is fast enough for streaming results.

mod column;
mod detectors;
mod document_keys;
mod documents;
mod embedded;
mod employment;
mod encoded;
mod finances;
mod foreign_keys;
mod health;
mod name_hints;
mod numbers;
mod organizations;
mod pseudonyms;
mod scan;
mod search_vectors;
mod subjects;
mod table;
mod table_context;
mod tags;
mod value_rules;

use std::collections::BTreeSet;

pub use column::classify;
pub use detectors::person_names::find_person_names;
pub use foreign_keys::propagate_tags;
pub use scan::{ScanMatch, ScanMatches, Scanner};
pub use table::classify_table;
pub use tags::DataCategory;
use writ_model::mask::DocumentKeys;
use writ_model::{ColumnRef, Tag};

/// The metadata and sampled values of one column.
#[derive(Debug, Clone, PartialEq)]
pub struct ColumnSample {
    /// The sampled column.
    pub column: ColumnRef,
    /// The type's name, such as `text` or `int4`.
    pub type_name: String,
    /// `pg_type.typcategory`: `S` text, `N` number, `D` date or time, `B` boolean, `E` enum, `A` array, ….
    pub type_category: char,
    /// Sampled values as text, without the NULLs.
    pub values: Vec<String>,
    /// The fraction of rows that are NULL, from 0 to 1.
    pub null_fraction: f32,
}

/// The classification of one column.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ColumnFinding {
    /// The classified column.
    pub column: ColumnRef,
    /// The detected category, or `None` if the column was examined and found harmless.
    pub tag: Option<Tag>,
    /// The categories of the other data that was found in the column's text or documents.
    pub other_tags: BTreeSet<Tag>,
    /// The keys of the column's JSON documents, if it has a tag because of some of them.
    pub keys: DocumentKeys,
    /// The confidence, from 0 to 100.
    pub confidence_percent: u8,
    /// A human-readable explanation.
    pub reason: String,
}
