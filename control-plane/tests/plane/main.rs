//! Integration tests that run a control plane in a temporary directory and call it as edges, lakes
//! and users do.

mod approvals;
mod authorization;
mod backups;
mod cluster;
mod doors;
mod faults;
mod follow;
mod key_rotation;
mod lake;
mod lasting;
mod nodes;
mod operations;
mod passwords;
mod people;
mod reserved_ports;
mod restored;
mod shipping;
mod tokens;
mod world;
