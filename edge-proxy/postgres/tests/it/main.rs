//! Integration tests of the edge core. `hot_path` is a separate binary because it replaces the
//! global allocator.

mod fidelity;
mod fuzz_seeds;
mod gate;
mod oracle;
mod postgres;
mod session;
