//! The lake as a whole, on real files and real sockets.
#![allow(unreachable_pub)] // one test binary: its modules share their helpers

mod age;
mod answers;
mod asked;
mod believed;
mod bucket;
mod clocks;
mod delta_reader;
mod derived;
mod disk;
mod endless;
mod erasure;
mod extents;
mod files;
mod ingest;
mod joins;
mod merges;
mod messages;
mod node;
mod questions;
mod read_back;
mod readers;
mod retention;
mod runners;
mod service;
mod shown;
mod silent;
mod source;
mod sql_port;
mod tamper;
mod unreliable;
mod versions;
mod views;
mod workers;
