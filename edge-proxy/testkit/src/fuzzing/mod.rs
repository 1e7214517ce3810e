//! The fuzz targets. Each takes arbitrary bytes and panics if an invariant is violated.
//!
//! The `fuzz` workspace runs them under libFuzzer. The edge core's `fuzz_seeds` tests replay the
//! saved seeds.
#![allow(unreachable_pub)] // The models share their parts across submodules.

mod choices;
mod decisions;
mod frames;
mod results;
mod session;
mod startup;
mod statements;
mod wire;

pub use decisions::decisions;
pub use frames::frames;
pub use results::results;
pub use session::{assert_forward_order, pooling, session, with_forgetful_pool, with_leaky_pool};
pub use startup::startup;
pub use statements::statements;

/// The targets by name.
pub const TARGETS: [(&str, FuzzTarget); 7] = [
    ("decisions", decisions),
    ("frames", frames),
    ("pooling", pooling),
    ("results", results),
    ("session", session),
    ("startup", startup),
    ("statements", statements),
];

/// Runs one input, and panics if it breaks an invariant.
pub type FuzzTarget = fn(&[u8]);
