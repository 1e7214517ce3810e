//! One decision on one text. In: text, catalog, principal, policies, environment. Out: the verdict, the text to run, and the facts
//! that policy was asked about.
//!
//! The edge's gate is a cache in front of it. Pure: whoever replays, plans or explains decisions asks [`Question::decide`] too, or
//! [`Asker::decide`] where only the facts of a record are left.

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
