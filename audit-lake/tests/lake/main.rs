//! Integration tests of the lake, with real files and sockets.
#![allow(unreachable_pub)] // one test binary: its modules share their helpers

mod auth;
mod enrolment;
mod legal_hold;
mod metrics;
mod service;
mod sql;
mod storage;
mod support;
