//! Decides one query string. The inputs are the SQL, the catalog, the principal, the policies and the environment. The
//! outputs are the verdict, the SQL to run, and the statement facts on which policy was evaluated.
//!
//! The edge's gate is a cache in front of [`DecisionRequest::decide`]. Code that explains decisions calls it too.

mod deployment;
mod flows;
mod labels;
mod mask_computations;
mod refusals;
mod renames;
mod request;
pub mod row_images;
mod safe_views;
mod sensitivity;
mod undefined_objects;
mod unverified_calls;

pub use labels::needs_only_label_rewrite;
pub use refusals::SEPARATE_STATEMENTS_RULE;
pub use request::{DecisionOutcome, DecisionRequest, MaskingEffect};
pub use safe_views::declared_views;
pub use sensitivity::{SERVER_COLUMNS, masks_for_principal, sensitive_columns};
pub use undefined_objects::is_function_missing;
