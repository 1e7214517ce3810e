//! Fuzzes the lexer, the analysis and the masking of MySQL statements.
#![no_main]

#[path = "../../core/mysql/tests/it/shop.rs"]
mod shop;

libfuzzer_sys::fuzz_target!(|data: &[u8]| shop::check_invariants(data));
