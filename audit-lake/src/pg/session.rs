//! One auditor's SQL session, behind a Unix socket. Who it is for was proven before: nothing here asks, and nothing
//! that happens here reaches the process that takes records in, unless the lake was told to run both together.

use std::fmt::Debug;
use std::io;
use std::sync::Arc;

use async_trait::async_trait;
use bytes::Bytes;
use datafusion::prelude::SessionContext;
use datafusion::sql::sqlparser::ast::Statement;
use datafusion_postgres::hooks::set_show::SetShowHook;
use datafusion_postgres::hooks::transactions::TransactionStatementHook;
use datafusion_postgres::pgwire::api::auth::{
    DefaultServerParameterProvider, StartupHandler, finish_authentication, protocol_negotiation,
    save_startup_parameters_to_metadata,
};
use datafusion_postgres::pgwire::api::portal::{Portal, PortalExecutionState};
use datafusion_postgres::pgwire::api::query::{ExtendedQueryHandler, SimpleQueryHandler};
use datafusion_postgres::pgwire::api::results::{
    DescribePortalResponse, QueryResponse, Response, Tag,
};
use datafusion_postgres::pgwire::api::stmt::QueryParser;
use datafusion_postgres::pgwire::api::store::PortalStore;
use datafusion_postgres::pgwire::api::{
    ClientInfo, ClientPortalStore, ConnectionGuard, ConnectionManager, ErrorHandler,
    PgWireServerHandlers, PidSecretKeyGenerator, RandomPidSecretKeyGenerator,
};
use datafusion_postgres::pgwire::error::{PgWireError, PgWireResult};
use datafusion_postgres::pgwire::messages::extendedquery::{Execute, Parse};
use datafusion_postgres::pgwire::messages::simplequery::Query;
use datafusion_postgres::pgwire::messages::startup::SecretKey;
use datafusion_postgres::pgwire::messages::{PgWireBackendMessage, PgWireFrontendMessage};
use datafusion_postgres::pgwire::tokio::process_socket_unix;
use datafusion_postgres::{DfSessionService, QueryHook};
use futures::future::BoxFuture;
use futures::{Sink, SinkExt, StreamExt};
use tokio::io::{AsyncReadExt, Interest};
use tokio::net::UnixStream;

use super::asked::{Asked, Questions};
use super::auditor::Auditor;
use super::copy_out::CopyOut;
use super::cursors::{Cursors, Parsed, Savepoints};
use super::hooks::Hooks;
use super::larger::{SortedJoins, begun, is_query, is_too_large};
use super::read_only::ReadOnlyHook;
use super::running::{Cancellable, end_of_statement, survive};
use super::sql_states::SqlStates;
use super::time_zone::{self, TimeZone};
use super::timeout::Timeout;
use super::undo::Undo;
use super::{bound, catalog_queries, limits, printed};
use crate::asking::Asking;
use crate::bounded::rows_at_once;
use crate::functions;
use crate::resident::Resident;
use crate::shares::Share;
use crate::sql::SqlEngine;

/// The longest request to cancel, in bytes.
const CANCEL_BYTES_MAX: usize = 512;

/// Serves sessions that share an engine.
#[derive(Clone)]
pub(crate) struct SqlSessions {
    engine: SqlEngine,
    starter: Arc<Starter>,
    resident: Resident,
}

impl Debug for SqlSessions {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("SqlSessions").finish_non_exhaustive()
    }
}

impl SqlSessions {
    /// Sessions of this engine, which take the memory that `resident` tells of.
    pub(crate) fn new(engine: SqlEngine, resident: Resident) -> Self {
        Self { engine, starter: Arc::new(Starter::new()), resident }
    }

    /// Serves one connection until it ends: a session, or a request to cancel what another one runs.
    pub(crate) async fn serve(&self, mut stream: UnixStream) -> io::Result<()> {
        let auditor = Auditor::read(&mut stream).await?;
        if auditor.is_nobody() {
            return self.cancel(stream).await;
        }
        let stream = stream.into_std()?;
        let other_end = UnixStream::from_std(stream.try_clone()?)?;
        let stream = UnixStream::from_std(stream)?;
        let share = self.engine.share(&auditor.responsible);
        let context = self.engine.session_of(Arc::clone(&share), &auditor.scope).await;
        let context = context.map_err(io::Error::other)?;
        context.register_udf(functions::of_session("session_user", Some(&auditor.principal)));
        context
            .register_udf(functions::of_session("session_scope", auditor.scope.words().as_deref()));
        let questions = Questions::new(Asking::of(context.state_ref().write().config_mut()));
        let context = Arc::new(context);
        let cursors = Arc::new(Cursors::default());
        let own = Hooks(vec![
            Arc::new(ReadOnlyHook),
            Arc::new(Undo::default()),
            Arc::new(Savepoints),
            Arc::<Cursors>::clone(&cursors),
            Arc::new(CopyOut),
            Arc::new(TimeZone),
            Arc::new(Timeout),
        ]);
        let hooks: Vec<Arc<dyn QueryHook>> =
            vec![Arc::new(own), Arc::new(SetShowHook), Arc::new(TransactionStatementHook)];
        let handlers = Handlers {
            service: Arc::new(Limited {
                inner: Arc::new(DfSessionService::new_with_hooks(Arc::clone(&context), hooks)),
                context,
                cursors,
                share,
                questions,
                resident: self.resident,
            }),
            starter: Arc::clone(&self.starter),
        };
        tokio::select! {
            ended = process_socket_unix(stream, handlers) => ended,
            // Whoever asked has gone, so what still runs is for nobody.
            gone = closed(&other_end) => gone,
        }
    }
}

impl SqlSessions {
    /// Cancels what another session runs. The packet was looked at where the connection came in.
    async fn cancel(&self, mut stream: UnixStream) -> io::Result<()> {
        let length = stream.read_u32().await? as usize;
        let mut packet = vec![0; length.saturating_sub(size_of::<u32>()).min(CANCEL_BYTES_MAX)];
        stream.read_exact(&mut packet).await?;
        // The code of the request, the number of the session, and its key.
        if let Some((_, session)) = packet.split_first_chunk::<4>()
            && let Some((number, key)) = session.split_first_chunk::<4>()
        {
            let key = SecretKey::Bytes(Bytes::copy_from_slice(key));
            self.starter.running.cancel(i32::from_be_bytes(*number), &key).await;
        }
        Ok(())
    }
}

/// Returns when the other side has closed the connection, also while nobody reads from it.
async fn closed(stream: &UnixStream) -> io::Result<()> {
    while !stream.ready(Interest::READABLE).await?.is_read_closed() {
        // There is something to read, for somebody else: wait for the next event.
        let wait = || -> io::Result<()> { Err(io::ErrorKind::WouldBlock.into()) };
        let _waits = stream.try_io(Interest::READABLE, wait);
    }
    Ok(())
}

struct Handlers {
    service: Arc<Limited>,
    starter: Arc<Starter>,
}

impl PgWireServerHandlers for Handlers {
    fn simple_query_handler(&self) -> Arc<impl SimpleQueryHandler> {
        Arc::clone(&self.service)
    }
    fn extended_query_handler(&self) -> Arc<impl ExtendedQueryHandler> {
        Arc::clone(&self.service)
    }
    fn startup_handler(&self) -> Arc<impl StartupHandler> {
        Arc::clone(&self.starter)
    }
    fn error_handler(&self) -> Arc<impl ErrorHandler> {
        Arc::new(SqlStates)
    }
}

/// Begins sessions, each with a key that cancels what it runs.
struct Starter {
    running: Arc<ConnectionManager>,
    parameters: DefaultServerParameterProvider,
    keys: RandomPidSecretKeyGenerator,
}

impl Starter {
    fn new() -> Self {
        let mut parameters = DefaultServerParameterProvider::default();
        parameters.is_superuser = false;
        parameters.default_transaction_read_only = true;
        let keys = RandomPidSecretKeyGenerator::default();
        Self { running: Arc::new(ConnectionManager::new()), parameters, keys }
    }
}

#[async_trait]
impl StartupHandler for Starter {
    async fn on_startup<C>(
        &self,
        client: &mut C,
        message: PgWireFrontendMessage,
    ) -> PgWireResult<()>
    where
        C: ClientInfo + Sink<PgWireBackendMessage> + Unpin + Send + Sync,
        C::Error: Debug,
        PgWireError: From<<C as Sink<PgWireBackendMessage>>::Error>,
    {
        let PgWireFrontendMessage::Startup(startup) = message else { return Ok(()) };
        protocol_negotiation(client, &startup).await?;
        save_startup_parameters_to_metadata(client, &startup);
        let (pid, secret) = self.keys.generate(client);
        client.set_pid_and_secret_key(pid, secret.clone());
        let (handle, guard) = self.running.register(pid, secret);
        // The library would cancel only the planning of a statement.
        client.session_extensions().insert(Cancellable(handle));
        client.session_extensions().insert::<ConnectionGuard>(guard);
        finish_authentication(client, &self.parameters).await
    }
}

/// Looks at a text's size before anything is made of it, and ends what runs for too long.
struct Limited {
    inner: Arc<DfSessionService>,
    context: Arc<SessionContext>,
    cursors: Arc<Cursors>,
    share: Arc<Share>,
    questions: Questions,
    resident: Resident,
}

impl Limited {
    /// A statement begins.
    fn begin(&self, text: &str, values: &[Option<Bytes>]) -> PgWireResult<()> {
        let bytes = limits::check_values(values)? + text.len();
        let state = self.context.state_ref();
        let mut state = state.write();
        let (config, rows) = (state.config_mut(), rows_at_once(bytes));
        if rows < config.batch_size() {
            // Not more again later: a cursor may have the constants of an earlier statement.
            *config = std::mem::take(config).with_batch_size(rows);
        }
        let zone = config.options().execution.time_zone.clone();
        let zone = zone.filter(|zone| zone != time_zone::UTC).unwrap_or_default();
        self.questions.begin(Asked::new(text, values, &zone));
        Ok(())
    }

    /// Runs a text up to the first row of its answer.
    async fn run<C>(&self, client: &mut C, text: &str) -> PgWireResult<Vec<Response>>
    where
        C: ClientInfo + ClientPortalStore + Sink<PgWireBackendMessage> + Unpin + Send + Sync,
        C::PortalStore: PortalStore,
        C::Error: Debug,
        PgWireError: From<<C as Sink<PgWireBackendMessage>>::Error>,
    {
        let answer = SimpleQueryHandler::do_query(&*self.inner, client, text).await;
        self.say(client).await?;
        let mut answers = answer?;
        let is_one = matches!(&answers[..], [Response::Query(_)]);
        if is_one && let Some(Response::Query(answer)) = answers.pop() {
            answers.push(Response::Query(begun(answer).await?));
        }
        Ok(answers)
    }

    /// Runs a portal up to the first row of its answer.
    async fn execute<C>(
        &self,
        client: &mut C,
        portal: &Portal<Parsed>,
        max_rows: usize,
    ) -> PgWireResult<Response>
    where
        C: ClientInfo + ClientPortalStore + Sink<PgWireBackendMessage> + Unpin + Send + Sync,
        C::PortalStore: PortalStore<Statement = Parsed>,
        C::Error: Debug,
        PgWireError: From<<C as Sink<PgWireBackendMessage>>::Error>,
    {
        let answer = ExtendedQueryHandler::do_query(&*self.inner, client, portal, max_rows).await;
        self.say(client).await?;
        match answer? {
            Response::Query(answer) => begun(answer).await.map(Response::Query),
            response => Ok(response),
        }
    }

    /// Says what was asked, where it is not said yet.
    async fn say<C>(&self, client: &mut C) -> PgWireResult<()>
    where
        C: Sink<PgWireBackendMessage> + Unpin,
        PgWireError: From<<C as Sink<PgWireBackendMessage>>::Error>,
    {
        match self.questions.to_say() {
            Some(question) => Ok(client.send(question).await?),
            None => Ok(()),
        }
    }
}

/// Sends an answer row by row as it comes: however long it is, it takes no memory.
async fn send<C>(client: &mut C, mut answer: QueryResponse) -> PgWireResult<Tag>
where
    C: Sink<PgWireBackendMessage> + Unpin,
    PgWireError: From<<C as Sink<PgWireBackendMessage>>::Error>,
{
    let mut rows = 0;
    while let Some(row) = answer.data_rows.next().await {
        client.feed(PgWireBackendMessage::DataRow(row?)).await?;
        rows += 1;
    }
    Ok(Tag::new(answer.command_tag()).with_rows(rows))
}

impl Limited {
    async fn take_query<C>(&self, client: &mut C, query: Query) -> PgWireResult<()>
    where
        C: ClientInfo + ClientPortalStore + Sink<PgWireBackendMessage> + Unpin + Send + Sync,
        C::PortalStore: PortalStore,
        C::Error: Debug,
        PgWireError: From<<C as Sink<PgWireBackendMessage>>::Error>,
    {
        let end = end_of_statement(client, &query.query, self.resident).await;
        let run = async {
            let _turn = self.share.turn().await;
            SimpleQueryHandler::_on_query(self, client, query).await
        };
        let (done, is_cut) = tokio::select! {
            biased;
            ended = end => (Err(ended), true),
            done = survive(run) => (done, false),
        };
        if is_cut {
            // As an error does in PostgreSQL: what cursors still had to do is done for nobody.
            client.portal_store().clear_portals();
        }
        // An error tells something, too, and so does how long it took.
        self.say(client).await?;
        done
    }

    async fn answer_text<C>(&self, client: &mut C, query: &str) -> PgWireResult<Vec<Response>>
    where
        C: ClientInfo + ClientPortalStore + Sink<PgWireBackendMessage> + Unpin + Send + Sync,
        C::PortalStore: PortalStore,
        C::Error: Debug,
        PgWireError: From<<C as Sink<PgWireBackendMessage>>::Error>,
    {
        limits::check(query)?;
        printed::check(query)?;
        let planned = catalog_queries::planned(query);
        planned.as_deref().map_or(Ok(()), limits::check)?;
        let query = planned.as_deref().unwrap_or(query);
        self.begin(query, &[])?;
        let answer = self.run(client, query).await;
        if !answer.as_ref().is_err_and(is_too_large) || !is_query(query) {
            return answer;
        }
        let _joins = SortedJoins::of(&self.context);
        self.run(client, query).await
    }

    async fn take_parse<C>(&self, client: &mut C, mut message: Parse) -> PgWireResult<()>
    where
        C: ClientInfo + ClientPortalStore + Sink<PgWireBackendMessage> + Unpin + Send + Sync,
        C::PortalStore: PortalStore<Statement = Parsed>,
        C::Error: Debug,
        PgWireError: From<<C as Sink<PgWireBackendMessage>>::Error>,
    {
        limits::check(&message.query)?;
        printed::check(&message.query)?;
        if let Some(planned) = catalog_queries::planned(&message.query) {
            limits::check(&planned)?;
            message.query = planned;
        }
        self.inner.on_parse(client, message).await
    }

    async fn take_execute<C>(&self, client: &mut C, message: Execute) -> PgWireResult<()>
    where
        C: ClientInfo + ClientPortalStore + Sink<PgWireBackendMessage> + Unpin + Send + Sync,
        C::PortalStore: PortalStore<Statement = Parsed>,
        C::Error: Debug,
        PgWireError: From<<C as Sink<PgWireBackendMessage>>::Error>,
    {
        let end = end_of_statement(client, "", self.resident).await;
        let run = async {
            let _turn = self.share.turn().await;
            ExtendedQueryHandler::_on_execute(self, client, message).await
        };
        let (done, is_cut) = tokio::select! {
            biased;
            ended = end => (Err(ended), true),
            done = survive(run) => (done, false),
        };
        if is_cut {
            client.portal_store().clear_portals();
        }
        self.say(client).await?;
        done
    }

    async fn describe<C>(
        &self,
        client: &mut C,
        portal: &Portal<Parsed>,
    ) -> PgWireResult<DescribePortalResponse>
    where
        C: ClientInfo + ClientPortalStore + Sink<PgWireBackendMessage> + Unpin + Send + Sync,
        C::PortalStore: PortalStore<Statement = Parsed>,
        C::Error: Debug,
        PgWireError: From<<C as Sink<PgWireBackendMessage>>::Error>,
    {
        match self.cursors.described(&portal.name) {
            Some(cursor) => {
                let parser = self.inner.query_parser();
                let format = Some(&portal.result_column_format);
                parser.get_result_schema(&cursor, format).map(DescribePortalResponse::new)
            }
            None => self.inner.do_describe_portal(client, portal).await,
        }
    }

    async fn answer_portal<C>(
        &self,
        client: &mut C,
        portal: &Portal<Parsed>,
        max_rows: usize,
    ) -> PgWireResult<Response>
    where
        C: ClientInfo + ClientPortalStore + Sink<PgWireBackendMessage> + Unpin + Send + Sync,
        C::PortalStore: PortalStore<Statement = Parsed>,
        C::Error: Debug,
        PgWireError: From<<C as Sink<PgWireBackendMessage>>::Error>,
    {
        self.begin(&portal.statement.statement.0, &portal.parameters)?;
        let planned = || self.inner.query_parser().get_parameter_types(&portal.statement.statement);
        let meant = bound::as_meant(portal, planned)?;
        let portal = meant.as_ref().unwrap_or(portal);
        let mut answer = self.execute(client, portal, max_rows).await;
        let is_query = matches!(&portal.statement.statement.1, Some((Statement::Query(_), _)));
        if answer.as_ref().is_err_and(is_too_large) && is_query {
            let _joins = SortedJoins::of(&self.context);
            answer = self.execute(client, portal, max_rows).await;
        }
        match answer? {
            // The library would gather all of it before it sends the first row.
            Response::Query(answer) if max_rows == 0 => {
                let tag = send(client, answer).await?;
                *portal.state().lock().await = PortalExecutionState::Finished;
                Ok(Response::Execution(tag))
            }
            response => Ok(response),
        }
    }
}

/// A method of the library's handlers that calls one of [`Limited`], with the signature that `#[async_trait]` gives it.
///
/// That attribute would make the future where bounds between lifetimes hold. There the compiler keeps no proofs (rust-lang/rust#157595), and shows
/// anew for each value that SQL's whole syntax tree may be sent to another thread: minutes for this file. `boxed` has no such bounds.
macro_rules! handler {
    ($name:ident($(&$life:lifetime $lent:ident: $of:ty;)? $($given:ident: $kind:ty)?) -> $answer:ty = $method:ident, $store:path) => {
        fn $name<'this, 'client, $($life,)? 'future, C>(
            &'this self,
            client: &'client mut C,
            $($lent: &$life $of,)?
            $($given: $kind)?
        ) -> BoxFuture<'future, PgWireResult<$answer>>
        where
            C: ClientInfo + ClientPortalStore + Sink<PgWireBackendMessage> + Unpin + Send + Sync + 'future,
            C::PortalStore: $store,
            C::Error: Debug,
            PgWireError: From<<C as Sink<PgWireBackendMessage>>::Error>,
            'this: 'future,
            'client: 'future,
            $($life: 'future,)?
        {
            fn boxed<'a, C>(
                this: &'a Limited,
                client: &'a mut C,
                $($lent: &'a $of,)?
                $($given: $kind)?
            ) -> BoxFuture<'a, PgWireResult<$answer>>
            where
                C: ClientInfo + ClientPortalStore + Sink<PgWireBackendMessage> + Unpin + Send + Sync,
                C::PortalStore: $store,
                C::Error: Debug,
                PgWireError: From<<C as Sink<PgWireBackendMessage>>::Error>,
            {
                Box::pin(this.$method(client, $($lent,)? $($given)?))
            }
            boxed(self, client, $($lent,)? $($given)?)
        }
    };
}

impl SimpleQueryHandler for Limited {
    handler!(on_query(query: Query) -> () = take_query, PortalStore);
    handler!(do_query(&'lent text: str;) -> Vec<Response> = answer_text, PortalStore);
}

impl ExtendedQueryHandler for Limited {
    type Statement = Parsed;
    type QueryParser = <DfSessionService as ExtendedQueryHandler>::QueryParser;

    fn query_parser(&self) -> Arc<Self::QueryParser> {
        self.inner.query_parser()
    }

    handler!(on_parse(message: Parse) -> () = take_parse, PortalStore<Statement = Parsed>);
    handler!(on_execute(message: Execute) -> () = take_execute, PortalStore<Statement = Parsed>);
    handler!(do_describe_portal(&'lent portal: Portal<Parsed>;) -> DescribePortalResponse = describe, PortalStore<Statement = Parsed>);
    handler!(do_query(&'lent portal: Portal<Parsed>; max_rows: usize) -> Response = answer_portal, PortalStore<Statement = Parsed>);
}
