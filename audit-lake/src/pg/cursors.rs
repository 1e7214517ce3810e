//! Cursors, as drivers use them that read large answers in pieces.

use std::collections::HashMap;
use std::sync::Arc;

use datafusion::common::{DFSchema, DFSchemaRef};
use datafusion::logical_expr::{EmptyRelation, LogicalPlan};
use datafusion::prelude::SessionContext;
use datafusion::sql::sqlparser::ast::{CloseCursor, Declare, FetchDirection, Statement};
use datafusion_postgres::QueryHook;
use datafusion_postgres::arrow_pg::datatypes::{arrow_schema_to_pg_fields, df};
use datafusion_postgres::hooks::HookClient;
use datafusion_postgres::hooks::cursor::CursorStatementHook;
use datafusion_postgres::pgwire::api::portal::{Format, Portal, PortalExecutionState};
use datafusion_postgres::pgwire::api::results::{QueryResponse, Response, Tag};
use datafusion_postgres::pgwire::api::stmt::StoredStatement;
use datafusion_postgres::pgwire::api::store::PortalStore;
use datafusion_postgres::pgwire::error::{ErrorInfo, PgWireError, PgWireResult};
use futures::{TryStreamExt, stream};
use parking_lot::Mutex;
use writ_model::sqlstate::SYNTAX_ERROR;

use super::hooks::{Answer, Hook, Run};
use crate::asking::Asking;

/// A statement as the library keeps it: its text, and what was made of that.
pub(super) type Parsed = (String, Option<(Statement, LogicalPlan)>);

/// So many are remembered.
const CURSORS_MAX: usize = 1_000;
/// How cursors write values.
const TEXT: Format = Format::UnifiedText;

/// One session's cursors. What they do is the library's; it does not say, before a FETCH runs, which columns come.
#[derive(Debug, Default)]
pub(super) struct Cursors(Mutex<HashMap<String, DFSchemaRef>>);

impl Cursors {
    /// Makes cursors. The engine begins with the first FETCH, so a cursor that is never asked costs nothing.
    async fn declare(
        &self,
        declared: &Declare,
        context: &SessionContext,
    ) -> PgWireResult<Portal<Parsed>> {
        let (Some(name), Some(query)) = (declared.names.first(), &declared.for_query) else {
            let text = "a cursor needs a name and a query: DECLARE c CURSOR FOR SELECT …";
            let error = ErrorInfo::new("ERROR".into(), SYNTAX_ERROR.0.into(), text.into());
            return Err(PgWireError::UserError(Box::new(error)));
        };
        let text = query.to_string();
        let frame = context.sql(&text).await.map_err(|e| PgWireError::ApiError(e.into()))?;
        // This says what is asked; the first FETCH only begins to answer it.
        Asking::note(context.state_ref().read().config());
        {
            let mut known = self.0.lock();
            if known.len() >= CURSORS_MAX {
                known.clear();
            }
            known.insert(name.value.clone(), Arc::new(frame.schema().clone()));
        }
        let columns = arrow_schema_to_pg_fields(frame.schema().as_arrow(), &TEXT, None)?;
        let begun = async move { df::encode_dataframe(frame, &TEXT, None).await };
        let rows = stream::once(begun).map_ok(|answer| answer.data_rows).try_flatten();
        let statement = StoredStatement::new(name.value.clone(), (text, None), vec![]);
        let cursor = Portal::new_cursor(name.value.clone(), Arc::new(statement));
        cursor.start(QueryResponse::new(Arc::new(columns), rows)).await;
        Ok(cursor)
    }

    /// Does what a statement says of cursors. What is not named here is the library's.
    async fn own_answer(
        &self,
        statement: &Statement,
        context: &SessionContext,
        client: &mut dyn HookClient,
    ) -> Option<PgWireResult<Response>> {
        if let Statement::Declare { stmts } = statement {
            for declared in stmts {
                match self.declare(declared, context).await {
                    Ok(cursor) => client.portal_store().put_portal(Arc::new(cursor)),
                    Err(error) => return Some(Err(error)),
                }
            }
            return Some(Ok(Response::Execution(Tag::new("DECLARE CURSOR"))));
        }
        let drained = drained(statement, client);
        rest(drained).await
    }

    /// What a cursor is asked for its columns by, in place of the statement that the library forgets.
    pub(super) fn described(&self, name: &str) -> Option<Parsed> {
        let schema = self.0.lock().get(name).cloned()?;
        let plan = LogicalPlan::EmptyRelation(EmptyRelation { produce_one_row: false, schema });
        let close = Statement::Close { cursor: CloseCursor::All };
        Some((String::new(), Some((close, plan))))
    }

    fn columns(&self, statement: &Statement) -> Option<DFSchemaRef> {
        match statement {
            Statement::Fetch { name, .. } => {
                let known = self.0.lock().get(&name.value).cloned();
                Some(known.unwrap_or_else(|| Arc::new(DFSchema::empty())))
            }
            Statement::Declare { .. } | Statement::Close { .. } => {
                Some(Arc::new(DFSchema::empty()))
            }
            _ => None,
        }
    }
}

/// The cursor of which a statement wants all that is left.
fn drained(statement: &Statement, client: &dyn HookClient) -> Option<Arc<Portal<Parsed>>> {
    match statement {
        Statement::Fetch {
            name,
            direction: FetchDirection::All | FetchDirection::ForwardAll,
            ..
        } => client.portal_store().get_portal(&name.value)?.value().cloned(),
        _ => None,
    }
}

/// All that is left of a cursor, row by row as it comes: the library would gather it first.
async fn rest(cursor: Option<Arc<Portal<Parsed>>>) -> Option<PgWireResult<Response>> {
    let state = cursor?.state();
    let mut state = state.lock().await;
    match std::mem::replace(&mut *state, PortalExecutionState::Finished) {
        PortalExecutionState::Suspended(answer) => Some(Ok(Response::Query(answer))),
        other => {
            *state = other;
            None
        }
    }
}

impl Hook for Cursors {
    fn describe(&self, statement: &Statement) -> Option<PgWireResult<DFSchemaRef>> {
        self.columns(statement).map(Ok)
    }

    fn answer<'a>(&'a self, run: Run<'a>, client: &'a mut dyn HookClient) -> Answer<'a> {
        let Run { statement, context, bound } = run;
        Box::pin(async move {
            if let Some(answer) = self.own_answer(statement, context, client).await {
                return Some(answer);
            }
            let library = CursorStatementHook;
            match bound {
                None => library.handle_simple_query(statement, context, client).await,
                Some((plan, values)) => {
                    library.handle_extended_query(statement, plan, values, context, client).await
                }
            }
        })
    }
}

/// Savepoints: nothing is changed here that could be undone, and drivers make them all the same.
#[derive(Debug)]
pub(super) struct Savepoints;

fn of_savepoint(statement: &Statement) -> Option<Response> {
    match statement {
        Statement::Savepoint { .. } => Some(Response::Execution(Tag::new("SAVEPOINT"))),
        Statement::ReleaseSavepoint { .. } => Some(Response::Execution(Tag::new("RELEASE"))),
        // The transaction goes on, also where it had failed.
        Statement::Rollback { savepoint: Some(_), .. } => {
            Some(Response::TransactionStart(Tag::new("ROLLBACK")))
        }
        _ => None,
    }
}

impl Hook for Savepoints {
    fn describe(&self, statement: &Statement) -> Option<PgWireResult<DFSchemaRef>> {
        of_savepoint(statement).map(|_| Ok(Arc::new(DFSchema::empty())))
    }

    fn answer<'a>(&'a self, run: Run<'a>, _: &'a mut dyn HookClient) -> Answer<'a> {
        Box::pin(std::future::ready(of_savepoint(run.statement).map(Ok)))
    }
}
