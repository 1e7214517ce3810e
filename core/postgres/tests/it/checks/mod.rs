//! Tests of the checks that limit how far the analysis is trusted (E11).

mod rare_sql;
mod rewrite_check;
mod scripts;
