//! The control plane's keys and their uses: issuing certificates, signing the log head and
//! encrypting password verifiers.

pub mod ca;
pub(crate) mod client_ca;
pub(crate) mod key_files;
pub(crate) mod keys;
pub(crate) mod log_head;
pub(crate) mod sealing;
pub(crate) mod staging;
pub(crate) mod tokens;
pub(crate) mod value_sealer;
