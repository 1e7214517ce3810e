//! Templates: parameterized statements that are approved once, and then run without a hold.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

use super::digest_list::DigestList;
use crate::{Actor, DurationMs, GroupName, Principal, PrincipalId};

/// The start of the Query that proposes a template to an edge. The template follows as JSON with its
/// quotes doubled, and then [`PROPOSAL_SQL_SUFFIX`].
pub const PROPOSAL_SQL_PREFIX: &str = "CALL writ.propose_template('";
/// See [`PROPOSAL_SQL_PREFIX`].
pub const PROPOSAL_SQL_SUFFIX: &str = "')";

/// The prefix of the rule id with which an audit record names a template.
pub const RULE_PREFIX: &str = "template.";

/// The reason with which a suspended template's request ends.
pub const SUSPENDED_REASON: &str = "suspended, because objects that it uses have changed";

/// The highest rate that a template can have. The control plane keeps each run for an hour.
pub const RUNS_PER_HOUR_MAX: u32 = 1_000;

/// The longest lifetime that a template can have.
pub const LIFETIME_MAX: DurationMs = DurationMs::from_seconds(365 * 24 * 60 * 60);

/// The names that the MCP server already uses for tools and for their common argument.
const RESERVED_NAMES: [&str; 7] =
    ["databases", "describe", "query", "propose_change", "wait", "cancel", "idempotency_key"];

const NAME_BYTES_MAX: usize = 48;
const DESCRIPTION_BYTES_MAX: usize = 300;
const LIST_ITEMS_MAX: usize = 50;

/// The terms of a template. Its SQL is the statement of its approval request.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Template {
    /// The name, which is also that of its MCP tool.
    pub name: String,
    /// The purpose, for approvers and agents.
    pub description: String,
    /// The names of `$1`, `$2` and so on.
    pub parameters: Vec<String>,
    /// The most rows that one run may return, or change in any one table.
    pub rows_max: u64,
    /// The most runs within an hour, by all users on all edges.
    pub runs_per_hour: u32,
    /// The time after its approval at which it expires.
    pub lifetime: DurationMs,
    /// The groups whose members may use it.
    pub groups: BTreeSet<GroupName>,
    /// The other principals that may use it.
    pub principals: BTreeSet<PrincipalId>,
    /// The schemas in which its names are resolved. The edge sets this.
    pub search_path: Vec<String>,
    /// One digest of the definitions that it depends on. The edge sets this.
    pub definitions: DigestList,
}

/// A template and its SQL, as a client sends them to an edge.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct TemplateProposal {
    /// One statement, with the parameters `$1`, `$2` and so on.
    pub sql: String,
    /// The terms.
    pub template: Template,
}

/// The reason why a template is invalid.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum TemplateError {
    /// The name of the template or of a parameter has the wrong syntax.
    #[error(
        "invalid name {0:?}; use up to {NAME_BYTES_MAX} lowercase letters, digits and underscores"
    )]
    InvalidName(String),
    /// A built-in tool has the same name.
    #[error("the name {0} belongs to a built-in MCP tool; choose another")]
    ReservedName(String),
    /// A parameter name is repeated or reserved.
    #[error("parameter names must be distinct, and none may be idempotency_key")]
    ParameterConflict,
    /// The description is too long.
    #[error("the description is too long; shorten it to {DESCRIPTION_BYTES_MAX} bytes")]
    DescriptionTooLong,
    /// The row limit is zero.
    #[error("max_rows must be at least 1")]
    ZeroRows,
    /// The number of runs per hour is zero or too high.
    #[error("runs_per_hour must be between 1 and {RUNS_PER_HOUR_MAX}")]
    RateOutOfRange,
    /// The lifetime is zero or too long.
    #[error("expires_in must be at most 365d")]
    LifetimeOutOfRange,
    /// No group or principal is listed.
    #[error("nobody may use the template; list groups or principals")]
    NoUsers,
    /// There are too many parameters, users or schemas.
    #[error("a template can have at most {LIST_ITEMS_MAX} parameters, users and schemas")]
    ListTooLong,
}

fn validate_name_syntax(name: &str) -> Result<(), TemplateError> {
    let is_word = name.starts_with(|c: char| c.is_ascii_lowercase())
        && name.bytes().all(|b| b.is_ascii_lowercase() || b.is_ascii_digit() || b == b'_');
    if !is_word || name.len() > NAME_BYTES_MAX {
        return Err(TemplateError::InvalidName(name.to_owned()));
    }
    Ok(())
}

impl Template {
    /// Checks the names and the limits of a template, which is a statement with parameters that is
    /// approved once and can then be run repeatedly. The error says what to correct.
    pub fn validate(&self) -> Result<(), TemplateError> {
        validate_name_syntax(&self.name)?;
        for parameter in &self.parameters {
            validate_name_syntax(parameter)?;
        }

        // A template becomes an MCP tool, so it cannot have the name of a built-in one.
        if RESERVED_NAMES.contains(&self.name.as_str()) {
            return Err(TemplateError::ReservedName(self.name.clone()));
        }

        // Its parameters become the tool's arguments, and `idempotency_key` is already one.
        let distinct_parameters: BTreeSet<&String> = self.parameters.iter().collect();
        let has_duplicate = distinct_parameters.len() < self.parameters.len();
        let has_reserved_name = self.parameters.iter().any(|name| name == "idempotency_key");
        if has_duplicate || has_reserved_name {
            return Err(TemplateError::ParameterConflict);
        }

        if self.description.len() > DESCRIPTION_BYTES_MAX {
            return Err(TemplateError::DescriptionTooLong);
        }
        if self.rows_max == 0 {
            return Err(TemplateError::ZeroRows);
        }
        if !(1..=RUNS_PER_HOUR_MAX).contains(&self.runs_per_hour) {
            return Err(TemplateError::RateOutOfRange);
        }
        if self.lifetime == DurationMs(0) || self.lifetime > LIFETIME_MAX {
            return Err(TemplateError::LifetimeOutOfRange);
        }

        // Groups and principals count as one list of users.
        let user_count = self.groups.len() + self.principals.len();
        if user_count == 0 {
            return Err(TemplateError::NoUsers);
        }
        if user_count > LIST_ITEMS_MAX
            || self.parameters.len() > LIST_ITEMS_MAX
            || self.search_path.len() > LIST_ITEMS_MAX
        {
            return Err(TemplateError::ListTooLong);
        }
        Ok(())
    }

    /// Returns true if the actor, and every principal that it acts for, may use the template.
    #[must_use]
    pub fn is_usable_by(&self, actor: &Actor) -> bool {
        let is_listed = |one: &Principal| {
            self.principals.contains(&one.id) || !self.groups.is_disjoint(&one.groups)
        };
        is_listed(&actor.principal) && actor.chain.iter().all(is_listed)
    }

    /// Returns the groups and principals that may use the template, separated by commas.
    #[must_use]
    pub fn describe_allowed_users(&self) -> String {
        let groups = self.groups.iter().map(ToString::to_string);
        groups.chain(self.principals.iter().map(ToString::to_string)).collect::<Vec<_>>().join(", ")
    }
}
