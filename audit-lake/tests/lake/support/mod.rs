//! Fixtures that the tests share.

pub(crate) mod delta_reader;
pub(crate) mod faulty_bucket;
pub(crate) mod files;
pub(crate) mod node;
pub(crate) mod source;
