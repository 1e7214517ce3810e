//! Resolves relation and column names against the catalog and the session's search path.

pub(crate) mod columns;
pub(crate) mod dependencies;
pub(crate) mod output_names;
pub(crate) mod qualify;
pub(crate) mod updatable_views;
pub(crate) mod views;
