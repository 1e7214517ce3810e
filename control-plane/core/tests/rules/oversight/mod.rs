//! Tests of what administrators and auditors check after the fact.

mod monitoring;
mod reviews;
