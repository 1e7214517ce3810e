//! Integration tests of the lake, with real files and sockets.
#![allow(unreachable_pub)] // one test binary: its modules share their helpers

mod storage;
mod support;
mod sql;
mod service;
