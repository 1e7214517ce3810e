//! Tests of the lake's PostgreSQL dialect.

mod functions;
mod to_char;
mod tokens;
