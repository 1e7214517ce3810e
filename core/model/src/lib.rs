//! The domain types shared by all of Writ: IDs, principals, time, catalogs, statement facts, masks,
//! decisions, approvals and SQLSTATEs.
//!
//! The crate is pure. It does no I/O and uses no clock or randomness.

pub mod approval;
pub mod catalog;
pub mod channel;
pub mod config;
pub mod credential;
pub mod crypto;
pub mod database_reference;
pub mod decision;
pub mod delegation;
pub mod detection;
pub mod digest;
pub mod disclosure;
pub mod engine;
pub mod facts;
pub mod flow;
pub mod ids;
pub mod implicit_code;
pub mod label;
pub mod limited_role;
pub mod limits;
pub mod lineage;
pub mod login;
pub mod mask;
pub mod password;
pub mod principal;
pub mod role;
pub mod row_images;
pub mod secret;
pub mod server;
pub mod sqlstate;
pub mod text;
pub mod time;

pub use approval::{BasisDigest, BindingDigest, GrantBinding, JointDigest};
pub use catalog::{Catalog, Column, Function, Relation, RelationKind};
pub use channel::SessionChannel;
pub use decision::{ApprovalStep, Decision, Denial, HoldTerms, Verdict};
pub use delegation::{DelegatedContext, Delegation, DelegationAmounts};
pub use facts::{OpaqueReason, RelationUse, StatementFacts, StatementKind};
pub use ids::{
    ApprovalId, ChannelName, ColumnRef, DatabaseKey, DatabaseName, DelegationId, EdgeId,
    EnvironmentName, Epoch, EventSeq, GroupName, PrincipalId, PrincipalKind, ProviderName, RuleId,
    SessionId, StatementId, Tag, WorkloadName,
};
pub use implicit_code::ImplicitCode;
pub use limits::{Budget, BudgetWindow, LeakLimit, Limits, Usage, UsageCounter};
pub use lineage::Lineage;
pub use login::AuthenticationFacts;
pub use mask::{ColumnMasks, MaskKind};
pub use principal::{Actor, Principal};
pub use secret::Secret;
pub use time::{DurationMs, Timestamp};
