//! Parses SQL within size and depth limits, and traverses and prints the parse tree.

pub(crate) mod limits;
pub(crate) mod nodes;
pub(crate) mod parse;
pub(crate) mod visitor;
