//! The classifications of databases, and the login methods of environments.

pub(crate) mod classifications;
pub(crate) mod flows;
pub mod login_methods;
