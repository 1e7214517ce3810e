//! The catalog as one query string sees it, the search path, and the scopes of a query.

pub(crate) mod overlay;
pub(crate) mod scope;
pub(crate) mod search_path;
