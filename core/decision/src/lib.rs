//! Decides one SQL query. The inputs are the SQL, catalog, principal, policies and environment. The
//! outputs are the verdict, the SQL to run, and the statement facts on which policy was evaluated.
//!
//! The crate is pure, and the edge's gate is a cache in front of it. Code that replays, plans or
//! explains decisions also calls [`DecisionRequest::decide`], or [`PolicyContext::decide`] if only the facts in an
//! audit record are available.

pub mod access_summary;
mod classified_catalog;
mod deployment;
pub mod hardening;
mod labels;
mod mask_computations;
pub mod mysql;
pub mod observe;
pub mod override_bindings;
mod rare_sql;
mod recent_renames;
mod renames;
pub mod replay;
mod request;
pub mod sensitivity;
pub mod simulation;
mod undefined_objects;
mod untrusted;
mod unverified_calls;
mod visible_columns;
mod wrong_analysis;

pub use classified_catalog::{
    ClassifiedCatalog, SensitiveColumns, is_screened, masks_for_principal,
};
pub use labels::needs_only_label_rewrite;
pub use rare_sql::{RARE_SQL_RULE, REWRITE_CHECK_RULE, SEPARATE_STATEMENTS_RULE};
pub use recent_renames::{OLD_NAME_RETENTION, RecentRenames};
pub use request::{DecisionOutcome, DecisionRequest, MaskingEffect, opaque_facts};
pub use undefined_objects::is_function_missing;
pub use untrusted::tags_read_by_statement;
pub use visible_columns::{VisibleColumn, visible_columns};
pub use writ_policy::session::{
    PolicyContext, SessionRules, authorize_connection, builtin_denial, mapped_role,
};
