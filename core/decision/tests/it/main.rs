//! Tests of classification overrides.

mod override_bindings;
