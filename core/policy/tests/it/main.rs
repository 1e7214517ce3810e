//! Integration tests of policy compilation and evaluation.

mod approvals;
mod columns;
mod common;
mod compile;
mod depth;
mod group_effects;
mod guardrails;
mod pack;
mod rules;
mod summaries;
