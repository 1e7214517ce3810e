//! Tests of the catalog query and the analysis against a real PostgreSQL server.

mod audit_triggers;
mod equality_filters;
mod extensions;
mod implicit_code;
mod search_path;
mod stored_code;
mod trigger_name_resolution;
