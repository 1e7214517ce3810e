//! The SQL that computes masks, and the subselect that replaces a masked relation.

pub(crate) mod hmac_masks;
pub(crate) mod json_masks;
pub(crate) mod mask;
pub(crate) mod mask_expressions;
pub(crate) mod named_columns;
pub(crate) mod splice;
pub(crate) mod unkeyed_masks;
pub(crate) mod write_back;
