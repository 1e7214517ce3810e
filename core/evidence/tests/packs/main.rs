//! Tests of the contents and tamper detection of evidence packs exported from a small lake.

mod attacks;
mod documents;
mod known;
mod lake;
mod manifests;
mod oversight;
mod pack;
mod random;
mod retired;
mod says;
mod servers;
mod sql;
mod words;
