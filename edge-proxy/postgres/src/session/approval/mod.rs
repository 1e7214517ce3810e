//! Holds statements for approval, and tracks pre-approved changes (C4).

pub(crate) mod approval_recheck;
pub(crate) mod change_progress;
pub(super) mod change_proposal;
pub(crate) mod change_statements;
pub(crate) mod deployment;
pub(crate) mod dry_run;
pub(crate) mod pre_approval;
pub(crate) mod settings;
pub(crate) mod template;
