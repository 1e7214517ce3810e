//! Tests of the analysis and the masking of MySQL statements. `tests/mysql` runs the results on real servers.

mod accounts;
mod facts;
mod lexer;
mod masking;
mod shop;
mod split;
mod stored_code;
