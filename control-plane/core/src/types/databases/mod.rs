//! The classifications of databases, and the login methods of environments.

pub(crate) mod classifications;
pub mod login_methods;
