//! Holds statements for approval (C4).

pub(crate) mod approval_recheck;
pub(crate) mod change_tracker;
pub(crate) mod deployment;
pub(crate) mod dry_run;
pub(crate) mod settings;
pub(crate) mod template;
pub(crate) mod temporary_tables;
