//! Scripts: several statements that are approved together, and that an edge runs once (C4).

use serde::{Deserialize, Serialize};

use crate::text::pluralize;
use crate::{BindingDigest, EdgeId, SessionId};

/// The `application_name` of a script's session. A client with this name sends the edge a script instead of SQL.
pub const SCRIPT_APPLICATION_NAME: &str = "writ-script";

/// The most statements in one script.
pub const STATEMENTS_MAX: u32 = 1_000;

/// The terms of a script. Its SQL is the statement of its approval request.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Script {
    /// The number of statements.
    pub statements: u32,
    /// True if all statements commit together. Otherwise each commits by itself.
    pub is_transaction: bool,
    /// True if a statement needs the main login. The whole script then uses it.
    pub uses_main_login: bool,
    /// A digest of the definitions that the statements use.
    pub definitions: BindingDigest,
}

/// The stage that a script's run has reached.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum ScriptStatus {
    /// The edge has not reported an end.
    #[default]
    Running,
    /// Every statement has committed.
    Succeeded,
    /// A statement failed or was stopped.
    Failed,
    /// The edge or its connection was lost while something could commit.
    Unknown,
}

impl ScriptStatus {
    /// Returns the name that users see.
    #[must_use]
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Running => "running",
            Self::Succeeded => "succeeded",
            Self::Failed => "failed",
            Self::Unknown => "interrupted",
        }
    }
}

/// An edge's report on a script.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ScriptProgress {
    /// The stage.
    pub status: ScriptStatus,
    /// The number of statements, from the first one, that are known to have committed.
    pub committed: u32,
}

/// The one run of an approved script.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ScriptRun {
    /// The edge that runs it.
    pub edge: EdgeId,
    /// The session that has the script's audit records.
    pub session: SessionId,
    /// The latest report.
    pub progress: ScriptProgress,
}

impl Script {
    /// Describes how the script runs, such as "3 statements in one transaction, on the main login".
    #[must_use]
    pub fn describe(&self) -> String {
        let statements = pluralize(self.statements.into(), "statement");
        let mode = if self.is_transaction { "in one transaction" } else { "without a transaction" };
        let login = if self.uses_main_login { ", on the main login" } else { "" };
        format!("{statements} {mode}{login}")
    }

    /// Says what has committed, and which outcome is unknown.
    #[must_use]
    pub fn describe_progress(&self, progress: ScriptProgress) -> String {
        // A transaction has one outcome for all of its statements.
        if self.is_transaction {
            let outcome = match progress.status {
                ScriptStatus::Succeeded => "The whole script was committed.",
                ScriptStatus::Failed => "The script was rolled back.",
                ScriptStatus::Unknown => {
                    "It is unknown whether the script's transaction was committed."
                }
                ScriptStatus::Running => {
                    "The script is running. If its edge has stopped, its outcome is unknown."
                }
            };
            return outcome.to_owned();
        }

        // Otherwise each statement commits by itself, and the status applies to the next one.
        let next = progress.committed.saturating_add(1);
        let committed = match progress.committed {
            0 => String::new(),
            1 => "Statement 1 was committed. ".to_owned(),
            count => format!("Statements 1 to {count} were committed. "),
        };
        match progress.status {
            ScriptStatus::Succeeded => "The whole script was committed.".to_owned(),
            ScriptStatus::Failed => {
                format!("{committed}Statement {next} did not succeed, and no later one ran.")
            }
            ScriptStatus::Unknown => format!(
                "{committed}The outcome of statement {next} is unknown, and no later one ran."
            ),
            ScriptStatus::Running => format!(
                "{committed}Statement {next} is running. If its edge has stopped, its outcome is unknown."
            ),
        }
    }
}
