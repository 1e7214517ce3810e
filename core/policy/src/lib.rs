//! Evaluates a policy set on statement facts, a principal and a context. This is the only crate
//! that uses Cedar.
//!
//! Evaluation is pure and total. An evaluation error is a denial (C5), and anything that no rule
//! permits is denied.

mod access;
mod calls;
mod changed_files;
mod columns;
mod compile;
mod decide;
pub mod declarations;
mod depth;
mod entities;
mod evaluator;
mod explain;
mod group_effects;
mod holds;
mod limits;
mod masks;
mod ownership;
mod references;
pub mod session;
mod session_terms;
mod summaries;
mod tokens;

pub use changed_files::changed_files;
pub use compile::{Policies, PolicyError, PolicyProblem, default_pack};
pub use depth::{DEPTH_MAX, DepthExceeded, nesting_depth};
pub use entities::{ColumnSensitivity, PolicySubject, RequestContext, entity_id};
pub use limits::RuleLimits;
pub use references::{
    PolicyReference, ReferenceKind, find_references, strings_in_rules_with_attributes,
};
pub use summaries::RuleSummary;
pub use writ_model::config::PolicyFile;

/// Returns the effective policy set: the default pack plus `files`. A file replaces the pack file
/// of the same name.
#[must_use]
pub fn with_default_pack(files: &[PolicyFile]) -> Vec<PolicyFile> {
    let replaced = |pack: &PolicyFile| files.iter().any(|file| file.name == pack.name);
    let mut all: Vec<PolicyFile> =
        default_pack().into_iter().filter(|pack| !replaced(pack)).collect();
    all.extend_from_slice(files);
    all
}

/// The built-in rule that denies a request for which a rule fails to evaluate (C5).
pub const EVALUATION_ERROR_RULE: &str = "closed.error";
