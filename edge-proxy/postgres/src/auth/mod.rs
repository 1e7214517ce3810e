//! Client authentication: methods and SASL exchanges.

pub mod login;
pub mod oauthbearer;
pub mod scram;
