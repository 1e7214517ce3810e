//! The commands for environments, databases and column classifications.

use writ_model::config::{ColumnClassification, Database, Environment};
use writ_model::flow::ColumnFlow;
use writ_model::{ColumnRef, DatabaseKey, DatabaseName, Epoch, PrincipalId, Tag};

/// A command that acts on environments or databases. A user may give a database's name as
/// `ENVIRONMENT/NAME`.
#[allow(missing_docs)] // the fields carry the model's own names
#[derive(Debug, Clone, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
pub enum DatabaseCommand {
    SetEnvironment {
        environment: Environment,
    },
    SetDatabase {
        database: Database,
    },
    RemoveDatabase {
        name: DatabaseName,
    },
    /// Replaces the detected classifications with an edge's report. Overrides are kept.
    ReportClassification {
        database: DatabaseName,
        columns: Vec<ColumnClassification>,
    },
    /// Tags the new columns that `principal` is about to fill from sensitive ones.
    RecordFlows {
        database: DatabaseName,
        flows: Vec<ColumnFlow>,
        principal: PrincipalId,
    },
    /// Reports that every edge has the epoch `through`, or cannot serve statements.
    ConfirmFlows {
        database: DatabaseKey,
        through: Epoch,
    },
    /// Declares harmless the flows from the program of `job` into these tables and columns, except those that are `kept`.
    ConfirmDerived {
        database: DatabaseName,
        job: writ_model::ids::JobName,
        names: Vec<String>,
        kept: Vec<String>,
        reason: String,
    },
    OverrideClassification {
        database: DatabaseName,
        column: ColumnRef,
        tag: Option<Tag>,
        reason: String,
        /// True if the column and the tag need not exist yet.
        allow_unknown: bool,
        allow_unknown_tag: bool,
    },
    /// Removes an override, so that the detected classification applies again.
    ResetClassification {
        database: DatabaseName,
        column: ColumnRef,
    },
}
