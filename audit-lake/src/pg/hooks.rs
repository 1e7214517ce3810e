//! Statements that the lake answers itself, before the library does. Each hook says once what it does, for both protocols.
//!
//! They do not implement the library's own trait one by one: for each future that is made in one of its methods, the compiler proves anew that SQL's
//! whole syntax tree may be sent to another thread, which takes it seconds.

use std::sync::Arc;

use datafusion::common::{DFSchemaRef, ParamValues};
use datafusion::logical_expr::{EmptyRelation, LogicalPlan};
use datafusion::prelude::SessionContext;
use datafusion::sql::sqlparser::ast::Statement;
use datafusion_postgres::QueryHook;
use datafusion_postgres::hooks::HookClient;
use datafusion_postgres::pgwire::api::ClientInfo;
use datafusion_postgres::pgwire::api::results::Response;
use datafusion_postgres::pgwire::error::PgWireResult;
use futures::future::BoxFuture;

/// `None`: it is for the next hook.
pub(super) type Answer<'a> = BoxFuture<'a, Option<PgWireResult<Response>>>;

/// A statement that is to run.
#[derive(Clone, Copy)]
pub(super) struct Run<'a> {
    pub(super) statement: &'a Statement,
    pub(super) context: &'a SessionContext,
    /// In the extended protocol: its plan and its values.
    pub(super) bound: Option<(&'a LogicalPlan, &'a ParamValues)>,
}

pub(super) trait Hook: Send + Sync {
    /// The columns of its answer, when it is prepared. `None`: it is for the next hook.
    fn describe(&self, statement: &Statement) -> Option<PgWireResult<DFSchemaRef>>;

    fn answer<'a>(&'a self, run: Run<'a>, client: &'a mut dyn HookClient) -> Answer<'a>;
}

/// The first that has an answer gives it.
pub(super) struct Hooks(pub(super) Vec<Arc<dyn Hook>>);

impl Hooks {
    fn answer<'a>(&'a self, run: Run<'a>, client: &'a mut dyn HookClient) -> Answer<'a> {
        Box::pin(async move {
            for hook in &self.0 {
                if let Some(answer) = hook.answer(run, client).await {
                    return Some(answer);
                }
            }
            None
        })
    }

    fn plan(&self, statement: &Statement) -> BoxFuture<'static, Option<PgWireResult<LogicalPlan>>> {
        let empty =
            |schema| LogicalPlan::EmptyRelation(EmptyRelation { produce_one_row: false, schema });
        let schema = self.0.iter().find_map(|hook| hook.describe(statement));
        Box::pin(std::future::ready(schema.map(|schema| schema.map(empty))))
    }
}

// As `#[async_trait]` would write it, but that no future is made here.
impl QueryHook for Hooks {
    fn handle_simple_query<'a: 'f, 'b: 'f, 'c: 'f, 'd: 'f, 'f>(
        &'a self,
        statement: &'b Statement,
        context: &'c SessionContext,
        client: &'d mut dyn HookClient,
    ) -> Answer<'f> {
        self.answer(Run { statement, context, bound: None }, client)
    }

    fn handle_extended_parse_query<'a: 'f, 'b: 'f, 'c: 'f, 'd: 'f, 'f>(
        &'a self,
        statement: &'b Statement,
        _context: &'c SessionContext,
        _client: &'d (dyn ClientInfo + Send + Sync),
    ) -> BoxFuture<'f, Option<PgWireResult<LogicalPlan>>> {
        self.plan(statement)
    }

    fn handle_extended_query<'a: 'f, 'b: 'f, 'c: 'f, 'd: 'f, 'e: 'f, 'g: 'f, 'f>(
        &'a self,
        statement: &'b Statement,
        plan: &'c LogicalPlan,
        parameters: &'d ParamValues,
        context: &'e SessionContext,
        client: &'g mut dyn HookClient,
    ) -> Answer<'f> {
        self.answer(Run { statement, context, bound: Some((plan, parameters)) }, client)
    }
}
