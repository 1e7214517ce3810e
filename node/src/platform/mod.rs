//! The only code of the client that depends on the operating system. Both variants have the same functions.
//!
//! The servers run only on Linux, and use its interfaces directly.

#[cfg(target_os = "linux")]
mod socket_owner;
#[cfg(unix)]
mod unix;
#[cfg(windows)]
mod windows;

#[cfg(unix)]
pub use unix::*;
#[cfg(windows)]
pub use windows::*;

/// A way to end a child process.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum StopSignal {
    /// Its terminal has closed.
    Hangup,
    /// It should exit.
    Terminate,
    /// It is ended at once.
    Kill,
}
