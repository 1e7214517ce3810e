//! The lake as a whole, on real files and real sockets.
#![allow(unreachable_pub)] // one test binary: its modules share their helpers

mod storage;
mod support;
mod sql;
mod service;
