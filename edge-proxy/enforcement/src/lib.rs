//! Enforces decisions on statements, whatever the database engine. The crate is pure, and it has no SQL analyzer and
//! no wire code.
//!
//! An engine's gate has [`SessionInputs`]. For each request, [`Enforcer::begin_request`] applies the rate limit and refreshes
//! those inputs. The engine then turns bytes into a [`StatementDecision`], and [`try_admit_statement`] turns that into a
//! [`Permit`], a refusal or a wait. The session's [`Enforcer`] meters the statement and records its outcome.
//! `tests/toy_engine/` has a complete example.

mod admission;
mod approval;
mod authorization;
pub mod cache;
mod decision;
pub mod deployment;
mod diagnostic;
pub mod disclosure;
mod disclosure_plan;
mod end_reason;
mod inputs;
pub mod login;
mod metering;
pub mod profile;
mod recording;
pub mod screening;
pub mod script;
pub mod secrets;
mod session_control;
pub mod throttle;
pub mod trace_context;
pub mod usage;

pub use admission::attempt::{
    abandon_pending_admission, admit_fetch_under_used_grant, record_unrunnable_statement,
    try_admit_statement, try_refuse_statement,
};
pub use admission::enforcer::Enforcer;
pub use admission::engine::{
    AdmissionEvent, AdmissionKind, Engine, EngineContext, HoldCheck, HoldPlan, SubmissionResult,
    TemplateSubmission,
};
pub use admission::flows::FlowPublication;
pub use admission::hold::{HeldStatement, RecheckState};
pub use admission::permit::{Permit, PreparePermit, UsedGrant};
pub use admission::start::{ReadyRequest, RequestStart};
pub use admission::{Admission, AdmissionOutcome};
pub use approval::{
    ApprovalPurpose, ApprovalSubmission, ApprovalUpdate, ApprovedTemplate, ApproverView,
    RequestContent, RequestDetails,
};
pub use authorization::connect_cache::ConnectCache;
pub use authorization::{
    Authorization, AuthorizationError, ConnectingClient, LostAccess, PolicyInputs,
};
pub use decision::{
    DecisionVersion, EngineDecision, RecordedKeys, StatementDecision, TouchedColumn,
    set_recorded_decision,
};
pub use diagnostic::{DiagnosticMessage, ReportedDecision};
pub use end_reason::EndReason;
pub use inputs::refresh::{EngineGate, RefreshInputs};
pub use inputs::source::{CatalogFreshness, EngineState, InputSource};
pub use inputs::{SessionInputs, staleness};
pub use metering::cutoff::CutoffReason;
pub use metering::meter::{MeterPlan, MeterStage, StatementMeter};
pub use metering::review::WriteReview;
pub use metering::row_limit::{ApprovedLimits, LimitedStatement, RowCheck, RowLimit};
pub use metering::session_usage::SessionUsage;
pub use recording::{
    BindValues, IntentParts, Journal, JournalFull, RunningStatement, StatementRecorder,
};
pub use session_control::{
    ActivitySnapshot, CancelRequest, FIRST_PROCESS_ID, OwnSessionPredicate, SessionState,
    StopRequest,
};
pub use throttle::{RequestKind, StatementThrottle, ThrottleOutcome};
pub use usage::accounts::UsageAccounts;
pub use usage::{BudgetBalance, Budgets, LeakBudgetBalance, RemainingBudgets};
