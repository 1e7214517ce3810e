//! Tests of classification overrides and observe mode.

mod observe;
mod override_bindings;
