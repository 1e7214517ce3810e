//! Decides one SQL query. The inputs are the SQL, catalog, principal, policies and environment. The
//! outputs are the verdict, the SQL to run, and the statement facts on which policy was evaluated.
//!
//! The crate is pure, and the edge's gate is a cache in front of it. Code that replays, plans or
//! explains decisions also calls [`DecisionRequest::decide`], or [`PolicyContext::decide`] if only the facts in an
//! audit record are available.

mod limit_checks;
mod classified_catalog;
mod recent_renames;
mod labels;
pub mod override_bindings;
mod undefined_objects;
mod renames;
mod request;
pub mod restricted;
mod roles;
pub mod sensitivity;

pub use classified_catalog::{ClassifiedCatalog, SensitiveColumns, masks};
pub use recent_renames::{RecentRenames, REMEMBERED};
pub use labels::is_label_only;
pub use request::{PolicyContext, DecisionOutcome, MaskingEffect, DecisionRequest, refusal, unknown};
pub use roles::{SessionRules, connect, role_of};
