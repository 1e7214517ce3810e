//! Tests of the validation of names and options.

mod confusable_names;
mod host_names;
mod login_methods;
