//! Transforms SQL strings while preserving the rest of their text or their meaning.

pub(crate) mod application_name;
pub(crate) mod ascii;
pub(crate) mod bulk_values;
pub(crate) mod escape_strings;
pub(crate) mod given_values;
pub(crate) mod literal_settings;
pub(crate) mod normalize;
pub(crate) mod operands;
pub(crate) mod redact;
pub(crate) mod shape;
pub(crate) mod split;
pub(crate) mod template;
pub(crate) mod tool_statements;
pub(crate) mod transaction_history;
