//! Tests of the control plane's rules. Each submits commands and checks the resulting events or
//! refusals.

mod ahead;
mod alone;
mod any_order;
mod approvals;
mod console;
mod delegations;
mod enrolment;
mod federation;
mod fleet;
mod identities;
mod invitations;
mod joining;
mod key_rotation;
mod leaving;
mod log;
mod operations;
mod oversight;
mod passwords;
mod restored;
mod running;
mod stored;
mod tokens;
mod voters;
mod world;
