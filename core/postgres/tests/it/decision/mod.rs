//! Tests of the parts of a decision that need no policy.

mod sensitivity;
mod undefined_objects;
