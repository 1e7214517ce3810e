//! PostgreSQL's SQL semantics on top of DataFusion, which differs from them in many places.
//!
//! A statement is parsed once and never converted back to SQL. [`syntax`] resolves names and
//! rewrites each operator, cast and function as a named call. [`typing`] resolves these calls while
//! DataFusion plans, using PostgreSQL's type rules and the tables in [`functions`]. Anything else
//! is refused, so no result depends on DataFusion's behavior by accident. `tests/lake/test_sql_answers.py`
//! compares the results with PostgreSQL's.

mod cancel;
pub mod catalog;
pub mod error;
pub mod functions;
mod grammar;
pub mod materialize;
pub mod optimizer;
pub mod passthrough_exec;
pub mod semi_join_dedup;
mod subqueries;
mod syntax;
pub mod to_char;
pub mod tokens;
mod typing;
pub mod values;

use std::sync::Arc;

pub use cancel::CancelFlag;
use datafusion::error::Result;
use datafusion::execution::SessionStateBuilder;
use datafusion::execution::context::SQLOptions;
use datafusion::execution::session_state::SessionState;
use datafusion::logical_expr::{Expr, LogicalPlan, LogicalPlanBuilder};
use datafusion::sql::parser;
use datafusion::sql::sqlparser::ast::{Query, Statement};
use futures::future::BoxFuture;
pub use grammar::BoundedDialect;
use serde::{Deserialize, Serialize};
pub use syntax::read_only_error;
use typing::TypeResolver;
use values::{PgTimeZone, PgType, PgValue};

/// The database's name as clients see it.
pub const DATABASE: &str = "writ";

/// Starts a suffix that only distinguishes a column or table from others with the same name.
pub const SUFFIX_MARKER: char = '\u{1f}';

/// The maximum length of an identifier, in bytes.
const NAME_BYTES_MAX: usize = 63;

/// Returns a column name as the client sees it: without its suffix, and truncated.
fn client_column_name(name: &str) -> &str {
    &name[..name
        .find(SUFFIX_MARKER)
        .unwrap_or(name.len())
        .min(name.floor_char_boundary(NAME_BYTES_MAX))]
}

/// Removes the internal name suffixes from a DataFusion message.
pub fn strip_internal_name_suffixes(text: &str) -> String {
    let mut parts = text.split(SUFFIX_MARKER);
    let mut plain = parts.next().unwrap_or_default().to_owned();
    for part in parts {
        // The name of a generated column consists only of its suffix.
        match plain.ends_with(|last: char| last.is_alphanumeric() || "_?".contains(last)) {
            true => plain.push_str(part.trim_start_matches(|it: char| it.is_ascii_alphanumeric())),
            false => plain.extend(["#", part]),
        }
    }
    plain
}

/// The session state that affects the meaning of a statement.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct StatementContext {
    /// The session's time zone.
    pub zone: PgTimeZone,
    /// The start times of the transaction and of the statement, in microseconds since the Unix
    /// epoch.
    pub start_times: (i64, i64),
    /// The session's settings, as (name, value).
    pub settings: Vec<(String, String)>,
    /// The session's identity.
    pub identity: SessionIdentity,
}

/// The attributes of a session that never change.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub struct SessionIdentity {
    /// The user's name.
    pub user: String,
    /// The scope that the user may read, or `None` for everything.
    pub scope: Option<String>,
    /// The database name that the client connected with.
    pub database: String,
    /// The session's number, which `pg_backend_pid()` returns.
    pub session: i32,
}

/// A parameter of a statement.
#[derive(Debug, Clone)]
pub struct QueryParameter {
    /// The parameter's type. If it is unknown, it is inferred from the parameter's use in the
    /// statement.
    pub kind: PgType,
    /// The parameter's value.
    pub value: PgValue<'static>,
}

/// A setting change that `set_config` applies when its statement runs.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct SettingChange {
    /// The setting's name.
    pub name: String,
    /// The new value, or `None` to reset to the default.
    pub value: Option<String>,
    /// True if the change lasts only until the end of the transaction.
    pub is_local: bool,
}

/// A planned query that is ready to run.
#[derive(Debug, Clone)]
pub struct PlannedQuery {
    /// The logical plan.
    pub plan: LogicalPlan,
    /// The parameter types. A type that could not be inferred is unknown.
    pub parameters: Vec<PgType>,
    /// The setting changes to apply when the query runs.
    pub changes: Vec<SettingChange>,
    /// The settings that the query reads, with their values.
    pub settings: Vec<(String, String)>,
}

impl PlannedQuery {
    /// Returns the name and type of each result column.
    pub fn result_columns(&self) -> Vec<(String, PgType)> {
        let fields = self.plan.schema().fields();
        fields
            .iter()
            .map(|field| {
                (client_column_name(field.name()).to_owned(), PgType::from_arrow(field.data_type()))
            })
            .collect()
    }

    /// Wraps the plan in `EXPLAIN`, or in `EXPLAIN ANALYZE` if `analyze` is set.
    pub fn into_explain(self, verbose: bool, analyze: bool) -> Result<Self> {
        let plan = LogicalPlanBuilder::from(self.plan).explain(verbose, analyze)?.build()?;
        Ok(Self { plan, changes: Vec::new(), ..self })
    }
}

/// Plans a query with PostgreSQL's semantics. Refuses a query that would modify anything.
///
/// DataFusion's own rules for names and types differ from PostgreSQL's, so the query is adapted
/// before, during and after DataFusion plans it.
pub fn plan_read_only_query(
    mut query: Query,
    state: SessionState,
    context: StatementContext,
    parameters: Vec<QueryParameter>,
) -> BoxFuture<'static, Result<PlannedQuery>> {
    Box::pin(async move {
        // Before planning: resolve names, and turn each operator, cast and function into a
        // placeholder call that DataFusion does not interpret.
        syntax::rewrite_for_datafusion(&mut query)?;

        // During planning: DataFusion passes each placeholder to `resolver`, which chooses the real
        // expression by PostgreSQL's type rules.
        let resolver = Arc::new(TypeResolver::new(state.clone(), context, parameters));
        let builder = SessionStateBuilder::new_from_existing(state)
            .with_expr_planners(vec![Arc::<TypeResolver>::clone(&resolver)])
            .with_relation_planners(vec![Arc::<TypeResolver>::clone(&resolver)]);
        let mut state = builder.build();
        let unresolved_call = typing::unresolved_call_udf();
        datafusion::execution::FunctionRegistry::register_udf(&mut state, unresolved_call)?;

        // Plan the query, and then replace the subqueries that DataFusion cannot run itself.
        let sql_statement = Statement::Query(Box::new(query));
        let statement = parser::Statement::Statement(Box::new(sql_statement));
        let plan = state.statement_to_plan(statement).await?;
        let plan = subqueries::rewrite_subqueries_as_joins(plan, &resolver)?;

        // The syntax tree was already checked for writes. This is DataFusion's own check of the
        // plan.
        SQLOptions::new()
            .with_allow_ddl(false)
            .with_allow_dml(false)
            .with_allow_statements(false)
            .verify_plan(&plan)?;

        Ok(resolver.build_planned_query(plan))
    })
}

/// Returns true if `holds` is true for `expr` or any of its subexpressions.
fn any_subexpr(expr: &Expr, holds: impl Fn(&Expr) -> bool) -> bool {
    datafusion::common::tree_node::TreeNode::exists(expr, |part| Ok(holds(part))).unwrap_or(true)
}

/// Returns the current time in microseconds since the Unix epoch.
pub fn now_micros() -> i64 {
    let since =
        std::time::SystemTime::now().duration_since(std::time::UNIX_EPOCH).unwrap_or_default();
    i64::try_from(since.as_micros()).unwrap_or(i64::MAX)
}
