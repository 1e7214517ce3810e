//! SQL as PostgreSQL means it, on an engine that means much of it otherwise.
//!
//! A text is parsed once, and never printed again. [`syntax`] settles what each name means, and turns each operator, cast and function of the tree into a call by name;
//! [`typing`] answers these while the engine plans, by PostgreSQL's rules for types and from the tables of [`functions`]. What neither knows is
//! refused, so nothing is answered by an accident of the engine. `deploy/answers-test` holds the result against PostgreSQL.

pub(crate) mod catalog;
pub(crate) mod fault;
pub(crate) mod functions;
mod grammar;
pub(crate) mod optimizer;
mod stop;
mod subqueries;
mod syntax;
pub(crate) mod tokens;
mod typing;
pub(crate) mod values;

use std::sync::Arc;

use datafusion::error::Result;
use datafusion::execution::SessionStateBuilder;
use datafusion::execution::context::SQLOptions;
use datafusion::execution::session_state::SessionState;
use datafusion::logical_expr::{Expr, LogicalPlan, LogicalPlanBuilder};
use datafusion::sql::parser;
use datafusion::sql::sqlparser::ast::{Query, Statement};
use futures::future::BoxFuture;
use serde::{Deserialize, Serialize};

pub(crate) use grammar::Grammar;
pub(crate) use stop::Stop;
pub(crate) use syntax::read_only;
use typing::Typing;
use values::{Kind, Value, Zone};

/// What stands behind this in the name of a column or a table only tells it from others of that name.
pub(crate) const MARK: char = '\u{1f}';

/// The longest name, in bytes.
const NAME_BYTES_MAX: usize = 63;

/// The name of a column as a client is told it.
fn shown(name: &str) -> &str {
    &name[..name.find(MARK).unwrap_or(name.len()).min(name.floor_char_boundary(NAME_BYTES_MAX))]
}

/// A text of the engine, with the names in it as the statement has them.
pub(crate) fn unmarked(text: &str) -> String {
    let mut parts = text.split(MARK);
    let mut plain = parts.next().unwrap_or_default().to_owned();
    for part in parts {
        // A column that the statement does not have is nothing but its mark.
        match plain.ends_with(|last: char| last.is_alphanumeric() || "_?".contains(last)) {
            true => plain.push_str(part.trim_start_matches(|it: char| it.is_ascii_alphanumeric())),
            false => plain.extend(["#", part]),
        }
    }
    plain
}

/// What a statement means beyond its text.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) struct Scene {
    pub(crate) zone: Zone,
    /// When its transaction began, and when it did itself, in microseconds since 1970.
    pub(crate) began: (i64, i64),
    /// Each by its name.
    pub(crate) settings: Vec<(String, String)>,
    pub(crate) who: Who,
}

/// What stays all through a session.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub(crate) struct Who {
    pub(crate) user: String,
    /// What they read; `None`: all.
    pub(crate) scope: Option<String>,
    /// As the client calls it.
    pub(crate) database: String,
    pub(crate) session: i32,
}

/// A parameter of a statement.
#[derive(Debug, Clone)]
pub(crate) struct Parameter {
    /// Where it is unknown, its place in the statement says it.
    pub(crate) kind: Kind,
    pub(crate) value: Value<'static>,
}

/// What `set_config` is to do when its statement runs.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Change {
    pub(crate) name: String,
    /// `None`: its default.
    pub(crate) value: Option<String>,
    pub(crate) is_local: bool,
}

/// A query that can run.
#[derive(Debug, Clone)]
pub(crate) struct Planned {
    pub(crate) plan: LogicalPlan,
    /// The types of its parameters; unknown where nothing says one.
    pub(crate) parameters: Vec<Kind>,
    pub(crate) changes: Vec<Change>,
    /// Those that it reads, each with its value.
    pub(crate) settings: Vec<(String, String)>,
}

impl Planned {
    /// The name and the type of each column of its answer.
    pub(crate) fn columns(&self) -> Vec<(String, Kind)> {
        let fields = self.plan.schema().fields();
        fields
            .iter()
            .map(|field| (shown(field.name()).to_owned(), Kind::of(field.data_type())))
            .collect()
    }

    /// The one that says how it would run, or with `analyze` how it did.
    pub(crate) fn explained(self, verbose: bool, analyze: bool) -> Result<Self> {
        let plan = LogicalPlanBuilder::from(self.plan).explain(verbose, analyze)?.build()?;
        Ok(Self { plan, changes: Vec::new(), ..self })
    }
}

/// Plans a query. One that would change anything is refused.
pub(crate) fn plan(
    mut query: Query,
    state: SessionState,
    scene: Scene,
    parameters: Vec<Parameter>,
) -> BoxFuture<'static, Result<Planned>> {
    Box::pin(async move {
        syntax::rewrite(&mut query)?;
        let typing = Arc::new(Typing::new(state.clone(), scene, parameters));
        let builder = SessionStateBuilder::new_from_existing(state)
            .with_expr_planners(vec![Arc::<Typing>::clone(&typing)])
            .with_relation_planners(vec![Arc::<Typing>::clone(&typing)]);
        let mut state = builder.build();
        datafusion::execution::FunctionRegistry::register_udf(&mut state, typing::arguments())?;
        let statement = parser::Statement::Statement(Box::new(Statement::Query(Box::new(query))));
        let plan = subqueries::joined(state.statement_to_plan(statement).await?, &typing)?;
        // The tree was looked at for what writes; this is the engine's own word for it.
        SQLOptions::new()
            .with_allow_ddl(false)
            .with_allow_dml(false)
            .with_allow_statements(false)
            .verify_plan(&plan)?;
        Ok(typing.planned(plan))
    })
}

/// Whether an expression has a part of which this holds.
fn has(expr: &Expr, holds: impl Fn(&Expr) -> bool) -> bool {
    datafusion::common::tree_node::TreeNode::exists(expr, |part| Ok(holds(part))).unwrap_or(true)
}

/// In microseconds since 1970.
pub(crate) fn now() -> i64 {
    let since =
        std::time::SystemTime::now().duration_since(std::time::UNIX_EPOCH).unwrap_or_default();
    i64::try_from(since.as_micros()).unwrap_or(i64::MAX)
}
