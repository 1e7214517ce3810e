//! Statements that the lake answers itself, before the library does. Each hook says once what it does, for both protocols.
//!
//! They do not implement the library's own trait one by one: for each of its methods the compiler proves anew that SQL's whole syntax tree may be
//! sent to another thread, which takes it seconds.

use std::sync::Arc;

use async_trait::async_trait;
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
    async fn answer(
        &self,
        run: Run<'_>,
        client: &mut dyn HookClient,
    ) -> Option<PgWireResult<Response>> {
        for hook in &self.0 {
            if let Some(answer) = hook.answer(run, client).await {
                return Some(answer);
            }
        }
        None
    }
}

#[async_trait]
impl QueryHook for Hooks {
    async fn handle_simple_query(
        &self,
        statement: &Statement,
        context: &SessionContext,
        client: &mut dyn HookClient,
    ) -> Option<PgWireResult<Response>> {
        self.answer(Run { statement, context, bound: None }, client).await
    }

    async fn handle_extended_parse_query(
        &self,
        statement: &Statement,
        _context: &SessionContext,
        _client: &(dyn ClientInfo + Send + Sync),
    ) -> Option<PgWireResult<LogicalPlan>> {
        let schema = self.0.iter().find_map(|hook| hook.describe(statement))?;
        Some(schema.map(|schema| {
            LogicalPlan::EmptyRelation(EmptyRelation { produce_one_row: false, schema })
        }))
    }

    async fn handle_extended_query(
        &self,
        statement: &Statement,
        plan: &LogicalPlan,
        parameters: &ParamValues,
        context: &SessionContext,
        client: &mut dyn HookClient,
    ) -> Option<PgWireResult<Response>> {
        self.answer(Run { statement, context, bound: Some((plan, parameters)) }, client).await
    }
}
