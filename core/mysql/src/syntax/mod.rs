//! Reads SQL without a catalog: its tokens, and the positions at which they name tables.

pub(crate) mod finder;
pub(crate) mod lexer;
mod phrases;
pub(crate) mod scan;
pub(crate) mod tokens;
pub(crate) mod words;
