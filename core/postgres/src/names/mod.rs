//! The search path, and the scopes of a query.

pub(crate) mod scope;
pub(crate) mod search_path;
pub(crate) mod temporary_copies;
pub(crate) mod types;
