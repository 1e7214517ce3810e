//! Tests of the conversions and the framing of protocol messages.

mod chunking;
mod logins;
mod passwords;
mod session_credentials;
