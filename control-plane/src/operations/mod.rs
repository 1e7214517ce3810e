//! The table of everything that can be called, and by whom (C9). A method that is not listed is refused.

mod table;
mod terms;

pub(crate) use table::{APPROVAL_READERS, READERS};
pub use table::{OPERATIONS, find};
pub use terms::{Credential, HttpRoute, Operation, RateLimit, Routing, SizeLimit};
