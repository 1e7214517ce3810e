//! The parts of a login that no protocol affects.

pub mod certificate;
pub mod throttle;
