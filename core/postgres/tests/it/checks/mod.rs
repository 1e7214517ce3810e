//! Tests of the checks that limit how far the analysis is trusted (E11).

mod raised_messages;
mod rare_sql;
mod rewrite_check;
mod scripts;
