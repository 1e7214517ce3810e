//! Tests of the parts of the console that need no server.

mod compliance;
mod csv;
mod oauth_clients;
mod result_memory;
mod sql_colors;
mod text;
