//! Applies the events of principals and their credentials.

pub(super) mod administrator_rule;
pub(super) mod holders;
pub(super) mod invitation;
pub(super) mod password;
pub(super) mod principals;
pub(super) mod tokens;
