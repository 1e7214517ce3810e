//! Integration tests of the lake, with real files and sockets.
#![allow(unreachable_pub)] // one test binary: its modules share their helpers

mod service;
mod sql;
mod storage;
mod support;
