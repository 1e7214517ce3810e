//! Runs the fuzz targets of `writ-edge-testkit` under libFuzzer.

use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Once;

pub use writ_edge_testkit::fuzzing;

/// Runs a target on one input. A panic unwinds before the process aborts, so that the model can
/// print its history.
pub fn run(target: fn(&[u8]), data: &[u8]) {
    static UNHOOKED: Once = Once::new();
    // The fuzzer's own hook would end it at once.
    UNHOOKED.call_once(|| drop(std::panic::take_hook()));
    if catch_unwind(AssertUnwindSafe(|| target(data))).is_err() {
        std::process::abort();
    }
}
