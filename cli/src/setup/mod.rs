//! Sets up machines: `writ init`, `writ join` and the tokens that connect them.

mod configs;
pub(crate) mod init;
pub(crate) mod join;
pub(crate) mod layout;
mod machine;
pub(crate) mod token;
