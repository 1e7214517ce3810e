//! Tests of the gate that decides statements by policy.

mod application_name;
mod basis;
mod budgets;
mod decision_cache;
mod decision_replay;
mod default_pack;
mod least_privilege;
mod records;
mod renames;
mod roles;
mod row_limits;
mod stored_digests;
