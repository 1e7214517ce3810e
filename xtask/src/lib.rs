//! The implementation of `cargo xtask`. The tidy test reads the gate and the rotation through it.

pub mod check;
mod checkout;
pub mod costs;
mod report;
pub mod rotation;
mod runner;
pub mod shell;
pub mod suites;
