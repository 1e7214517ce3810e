//! Integration tests of column classification.

mod categories;
mod common;
mod copies;
mod document_keys;
mod keys;
mod look_alikes;
mod scan;
mod sensitive;
mod subjects;
mod tables;
