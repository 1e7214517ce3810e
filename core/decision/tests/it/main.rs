//! Tests of column sensitivity, overrides and account checks.

mod mysql_accounts;
mod override_bindings;
mod sensitivity;
mod undefined_objects;
