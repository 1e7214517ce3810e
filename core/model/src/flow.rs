//! Flows of sensitive data from one column into another, which make tags follow data (E12).

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

use crate::DurationMs;
use crate::approval::impact::display_name;
use crate::delegation::untrusted_text::is_text_trust_tag;
use crate::ids::{ColumnRef, Tag};
use crate::mask::{UNCLASSIFIED, is_safe_view_tag};

/// The column name of a target that stands for every column of its table. It is used if the names are not known.
pub const ALL_COLUMNS: &str = "*";

/// The rule that holds a write of sensitive data into an existing column that lacks its tag.
pub const EXPOSURE_RULE: &str = "flow.exposure";

/// The rule that the record of such a write names if observe mode has let it run.
pub const OBSERVED_EXPOSURE_RULE: &str = "observe.exposure";

/// The rule that the record of a write names if it was refused because some edge might not have masked its target.
pub const UNPUBLISHED_RULE: &str = "flow.unpublished";

/// The longest time without the control plane for which an edge lets a run write. A keepalive arrives at least every four seconds.
pub const RUN_CONTACT_AGE_MAX: DurationMs = DurationMs::from_seconds(10);

/// Returns true if a column that is filled from a column with this tag inherits the tag.
#[must_use]
pub fn is_inherited_tag(tag: &Tag) -> bool {
    tag.as_str() != UNCLASSIFIED
        && !tag.as_str().starts_with("system.")
        && !is_text_trust_tag(tag)
        && !is_safe_view_tag(tag)
}

/// Returns true if two column names are equal without regard to case, as MySQL compares them. On PostgreSQL, that can
/// only tag one column more.
#[must_use]
pub fn is_same_column_name(left: &str, right: &str) -> bool {
    if left.is_ascii() && right.is_ascii() {
        return left.eq_ignore_ascii_case(right);
    }
    left.to_lowercase() == right.to_lowercase()
}

const JOB_KIND: &str = "job";
const DEPLOYMENT_KIND: &str = "deployment";

/// Returns the source that stands for the sensitive data which the program of a job has received.
///
/// No SQL shows where a program's values come from. Such a *program source* has an empty schema, which no column has.
#[must_use]
pub fn job_source(job: &str) -> ColumnRef {
    ColumnRef { schema: String::new(), relation: JOB_KIND.to_owned(), column: job.to_owned() }
}

/// Like [`job_source`], for the deployment `id`.
#[must_use]
pub fn deployment_source(id: &str) -> ColumnRef {
    ColumnRef { relation: DEPLOYMENT_KIND.to_owned(), ..job_source(id) }
}

/// Returns true if `source` stands for a program, and not for a column.
#[must_use]
pub fn is_program_source(source: &ColumnRef) -> bool {
    source.schema.is_empty()
}

/// Returns true if `source` stands for the program of a deployment.
#[must_use]
pub fn is_deployment_source(source: &ColumnRef) -> bool {
    is_program_source(source) && source.relation == DEPLOYMENT_KIND
}

/// Returns `schema.table.column` for a column, and a name such as `job nightly` for a program.
#[must_use]
pub fn qualified_source_name(source: &ColumnRef) -> String {
    if is_program_source(source) {
        format!("{} {}", source.relation, source.column)
    } else {
        source.to_string()
    }
}

const FILLED_REASON: &str = "filled from ";
const DERIVED_REASON: &str = "may derive from ";

/// Returns true if a classification's reason is that of an inherited tag.
#[must_use]
pub fn is_inheritance_reason(reason: &str) -> bool {
    reason.starts_with(FILLED_REASON) || reason.starts_with(DERIVED_REASON)
}

/// A column that SQL fills from a sensitive column. Both are identified by name, so the target need not exist yet.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct ColumnFlow {
    /// The column that is filled. Its name can be [`ALL_COLUMNS`].
    pub target: ColumnRef,
    /// The sensitive column, or a [program](job_source).
    pub source: ColumnRef,
    /// The tags of the source that pass to the target.
    pub tags: BTreeSet<Tag>,
}

impl ColumnFlow {
    /// Returns true if this flow is between the same columns as `other`, and has all of its tags.
    #[must_use]
    pub fn covers(&self, other: &Self) -> bool {
        self.target == other.target
            && self.source == other.source
            && self.tags.is_superset(&other.tags)
    }

    /// Returns true if the flow fills the column `name` of the target's table.
    #[must_use]
    pub fn fills_column(&self, name: &str) -> bool {
        self.target.column == ALL_COLUMNS || is_same_column_name(&self.target.column, name)
    }

    /// Returns the source's name for display.
    #[must_use]
    pub fn source_name(&self) -> String {
        if is_program_source(&self.source) {
            return format!("what {} has read", qualified_source_name(&self.source));
        }
        display_name(&self.source.to_string())
    }

    /// Returns the reason why the target has the tags.
    #[must_use]
    pub fn reason(&self) -> String {
        let start = if is_program_source(&self.source) { DERIVED_REASON } else { FILLED_REASON };
        format!("{start}{}", self.source_name())
    }

    /// Returns the target's name for display.
    #[must_use]
    pub fn target_name(&self) -> String {
        display_name(&self.target.to_string())
    }

    /// Describes the flow, as in "staff.salary (pii.salary) into scores.pay".
    #[must_use]
    pub fn describe(&self) -> String {
        let tags: Vec<&str> = self.tags.iter().map(Tag::as_str).collect();
        format!("{} ({}) into {}", self.source_name(), tags.join(", "), self.target_name())
    }
}

/// Describes the first few of `flows`, and counts the others.
#[must_use]
pub fn describe_flows(flows: &[ColumnFlow]) -> String {
    const DESCRIBED_MAX: usize = 3;

    let described: Vec<String> =
        flows.iter().take(DESCRIBED_MAX).map(ColumnFlow::describe).collect();
    match flows.len().saturating_sub(DESCRIBED_MAX) {
        0 => described.join(", "),
        more => format!("{} and {more} more", described.join(", ")),
    }
}

/// The way in which sensitive data gets from a source to a target, as the audit log records it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum FlowKind {
    /// SQL fills the target from the source.
    Copy,
    /// A job's program, which is the target, receives the source's real values.
    Read,
    /// A job's program, which is the source, has created the target after such a read. The target has the tags.
    Derived,
    /// A job's program, which is the source, writes to an existing column after such a read. The target gets no tag.
    Possible,
}

impl FlowKind {
    /// Returns the name used in the lake.
    #[must_use]
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Copy => "copy",
            Self::Read => "read",
            Self::Derived => "may_derive",
            Self::Possible => "possible",
        }
    }
}

/// The effect of a recorded flow.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum FlowStatus {
    /// The target has the tags, but some edge may not know that yet. No data may take this flow.
    Pending,
    /// The target has the tags on every edge.
    InForce,
    /// A person has decided that the target needs no tag because of this flow.
    Harmless,
}

/// A flow that the control plane has recorded.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct RecordedFlow {
    /// The columns and the tags.
    pub flow: ColumnFlow,
    /// Its effect.
    pub status: FlowStatus,
}
