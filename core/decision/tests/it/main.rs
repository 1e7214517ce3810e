//! Tests of classification overrides and observe mode.

mod kept_tags;
mod observe;
mod override_bindings;
