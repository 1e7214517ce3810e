//! Client authentication: methods, SASL exchanges, certificates and limits on failed logins.

pub mod certificate;
pub mod login;
pub mod login_throttle;
pub mod oauthbearer;
pub mod scram;
