//! Holds statements for approval, and tracks pre-approved changes (C4).

pub(super) mod approval_recheck;
pub(super) mod change_progress;
pub(super) mod change_statements;
pub(super) mod deployment;
pub(super) mod dry_run;
pub(super) mod hold;
pub(super) mod pre_approval;
pub(super) mod request;
pub(super) mod settings;
mod template;
