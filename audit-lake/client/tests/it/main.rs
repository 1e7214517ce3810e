//! Tests of the lake client.

mod verification;
