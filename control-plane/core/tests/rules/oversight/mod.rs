//! Tests of what administrators and auditors check after the fact.

mod memberships;
mod monitoring;
mod reviews;
