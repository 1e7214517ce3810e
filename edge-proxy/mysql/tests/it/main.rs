//! Tests of the MySQL wire format and of row estimates.

mod estimate;
mod packets;
mod parameters;
