//! The parts of a decision that are the same for every database engine: which columns are sensitive, the built-in
//! refusals, observe mode, and the simulation and replay of decisions from statement facts.
//!
//! The crate is pure, and it reads no SQL. Each engine's crate combines it with that engine's analysis.

pub mod access_summary;
mod classified_catalog;
pub mod deployment;
pub mod flows;
pub mod kept_tags;
pub mod limited_roles;
pub mod logins;
pub mod mask_refusals;
pub mod missing_features;
pub mod observe;
pub mod opaque;
pub mod override_bindings;
pub mod rare_sql;
mod recent_renames;
pub mod renames;
pub mod replay;
pub mod reported_schema;
pub mod sensitivity;
pub mod simulation;
pub mod successors;
mod untrusted;
mod visible_columns;
pub mod wrong_analysis;

pub use classified_catalog::{ClassifiedCatalog, SensitiveColumns, is_screened};
pub use opaque::opaque_facts;
pub use rare_sql::{RARE_SQL_RULE, REWRITE_CHECK_RULE};
pub use recent_renames::{OLD_NAME_RETENTION, RecentRenames};
pub use untrusted::tags_read_by_statement;
pub use visible_columns::{VisibleColumn, visible_columns};
pub use writ_policy::session::{
    PolicyContext, SessionRules, authorize_connection, builtin_denial, mapped_role,
};
