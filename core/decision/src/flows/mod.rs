//! Makes tags follow data (E12).
//!
//! An engine walks a statement's SQL, and tells a [`FlowTrace`] which values it stores where. The trace compares that with
//! the recorded flows. A flow into a new column is published to all edges before the statement runs. A flow into an
//! existing column that lacks the tag is an *exposure*, and waits for a person's decision.

mod cascades;
mod computed_sql;
mod context;
mod known;
mod programs;
mod rows;
mod scope;
mod session;
mod settle;
mod trace;

pub use context::{FlowContext, ValueForm};
pub(crate) use known::KnownFlows;
pub use rows::{Row, RowColumn, Sources};
pub use scope::Scope;
pub use session::{ColumnBaseline, RunColumns, SessionFlowState};
pub use settle::{StatementFlows, hold_exposures};
pub use trace::{FlowTrace, TableName};
