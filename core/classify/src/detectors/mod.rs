//! Recognizes the formats of individual values: checksums, dates, phone numbers, personal names,
//! tokens and identity numbers.

pub(crate) mod checksums;
pub(crate) mod dates;
pub(crate) mod digits;
pub(crate) mod formats;
pub(crate) mod national_ids;
pub(crate) mod pattern;
pub(crate) mod person_names;
pub(crate) mod phones;
pub(crate) mod tokens;
