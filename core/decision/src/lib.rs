//! Decides one SQL query. The inputs are the SQL, catalog, principal, policies and environment. The
//! outputs are the verdict, the SQL to run, and the statement facts on which policy was evaluated.
//!
//! The crate is pure, and the edge's gate is a cache in front of it. Code that replays, plans or
//! explains decisions also calls [`Question::decide`], or [`Asker::decide`] if only the facts in an
//! audit record are available.

mod bounds;
mod contents;
mod former;
mod labels;
pub mod meant;
mod missing;
mod moves;
mod question;
pub mod restricted;
mod roles;
pub mod sensitivity;

pub use contents::{Contents, Sensitive, masks};
pub use former::{FormerNames, REMEMBERED};
pub use labels::is_label_only;
pub use question::{Asker, Decided, Masking, Question, refusal, unknown};
pub use roles::{SessionRules, connect, role_of};
