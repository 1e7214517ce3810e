//! The control plane's rules, as a pure state machine without I/O.
//!
//! Deciding a command against the state yields events or a refusal. Applying the events yields the
//! next state. Time and random ids are inputs (C2). The event log is hash-chained and has no gaps
//! (C1).

pub mod approvals;
pub mod batch;
pub mod cluster;
pub mod command;
mod config;
mod confusable_names;
pub mod databases;
pub mod decide;
pub mod envelope;
pub mod event;
mod evolve;
pub mod federation;
pub mod fleet;
pub mod gate;
pub mod identity;
pub mod key_rotation;
pub mod monitoring;
pub mod notifications;
pub mod persistent_map;
pub mod policy;
pub mod refusal;
pub mod restore;
pub mod reviews;
pub mod scim;
pub mod state;

pub use approvals::approval::{
    Approval, ApprovalRequest, ApprovalStatus, RequestDelegation, RequestSubject, TouchedColumn,
    Vote,
};
pub use approvals::config_changes::ConfigChange;
pub use approvals::join::{JOIN_TIME_LEFT_PERCENT_MIN, SESSIONS_JOINED_MAX};
pub use approvals::waiters::{Waiter, WaiterList, WaitingSession};
pub use command::{Command, Submission};
pub use confusable_names::check_not_confusable;
pub use databases::classifications::ClassifiedColumns;
pub use decide::{chain_events, decide};
pub use envelope::{
    ChainError, ChainLinks, EVENT_BYTES_MAX, EventBody, EventEnvelope, EventReadError,
    NewerLogError, RecordedEvent,
};
pub use event::{ActorName, Event, EventHash, LATEST_FORMAT_LEVEL, NodeKind};
pub use fleet::departure::{DepartedNode, DepartedNodes};
pub use fleet::operations::SessionToEnd;
pub use fleet::{FleetNode, JoinToken, NodeDrain, host_names};
pub use gate::UnapprovedChange;
pub use identity::invitation::{CredentialRegistry, IssuedToken, invitation_name};
pub use persistent_map::PersistentMap;
pub use policy::PolicyCheck;
pub use refusal::{Refusal, RefusalKind};
pub use restore::HeldConfigVersion;
pub use state::{ControlState, LogStatus, STATE_FORMAT};

/// May change everything in the control plane.
pub const GROUP_ADMINS: &str = "admins";
/// May approve held statements and correct classifications.
pub const GROUP_DBA: &str = "dba";
/// May read everything that the control plane lists.
pub const GROUP_AUDITORS: &str = "auditors";
/// The groups that every control plane starts with.
pub const INITIAL_GROUPS: [&str; 4] = [GROUP_ADMINS, GROUP_AUDITORS, GROUP_DBA, "developers"];
