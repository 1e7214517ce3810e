//! Tracks the rows that INSERTs propose, and how they handle conflicts.
//!
//! A unique constraint on a masked column reveals that a value exists in one of two ways. An error
//! is counted when it occurs. ON CONFLICT gives an answer on every execution.
