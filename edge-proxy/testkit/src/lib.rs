//! Fixtures for the edge's tests, benchmarks and fuzz targets.
#![allow(missing_docs)] // Fixtures are read together with the tests that use them.

pub mod fuzzing;
pub mod gates;
pub mod rig;
mod stubs;
pub mod workload;
