//! A session's side of a query. The engine is elsewhere, so nothing that it does keeps the session from saying that a statement has ended;
//! and what is dropped here ends there, by itself or with its runner.

use std::io;
use std::sync::Arc;

use datafusion::error::{DataFusionError, Result};
use tokio::net::UnixStream;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;
use writ_model::sqlstate::SqlState;

use super::client::Client;
use super::link::{LONG_BYTES, Link};
use super::reading::{self, Read};
use super::rows::Column;
use super::runner::Runner;
use super::talk::{self, Fetch, OURS, Outline, Question, Reply, Request, Sees};
use super::turns::{Kept, Turns};
use crate::asking::Asking;
use crate::dialect::fault::{DISK_FULL, OUT_OF_MEMORY, fault};
use crate::disk::NEARLY_FULL;
use crate::resident::{RESIDENT_BYTES_MAX, Sizes, outgrown};
use crate::runners::{Cause, Lease, Runners};

/// How often a query is begun again whose runner ends by itself before the first row.
const LOSSES_MAX: usize = 2;
/// What an open query counts as beside its question, in bytes: so a person has no more than some thousand connections to runners.
const OPEN_BYTES: usize = 24 * 1024;
/// PostgreSQL's for an error that is not of the statement.
const SYSTEM_ERROR: SqlState = SqlState("58000");

/// Where queries run.
#[derive(Debug, Clone)]
pub(crate) enum Venue {
    /// In this process, where nothing can be killed: for tests.
    Here(Runner),
    Apart(Arc<Runners>),
}

/// What the queries of one session have in common.
#[derive(Clone)]
pub(super) struct Asker {
    pub(super) venue: Venue,
    pub(super) turns: Arc<Turns>,
    /// Noted when one reads the lake.
    pub(super) asking: Arc<Asking>,
    /// Those that have ended, while their work has not. It is closed while the session waits for that.
    pub(super) ending: TaskTracker,
    /// Whether their client has.
    pub(super) gone: CancellationToken,
}

/// A query that was planned.
pub(super) struct Answer {
    pub(super) columns: Vec<Column>,
    question: Question,
    asker: Asker,
    /// `None`: all rows were given.
    call: Option<Call>,
    /// Whether the client has anything of it.
    has_begun: bool,
    _kept: Kept,
}

/// The connection to the runner that has a query.
struct Call {
    /// There until it is dropped.
    held: Option<(Link, Option<Lease>)>,
    asker: Asker,
    /// Whether the runner owes a reply.
    is_busy: bool,
}

/// Why there is no reply.
enum Break {
    /// Its runner was killed for another statement.
    Bystander,
    /// Its runner has ended otherwise, perhaps by this statement.
    Lost,
    Failed(DataFusionError),
}

impl From<DataFusionError> for Break {
    fn from(error: DataFusionError) -> Self {
        Self::Failed(error)
    }
}

impl From<Break> for DataFusionError {
    fn from(why: Break) -> Self {
        match why {
            Break::Failed(error) => error,
            Break::Bystander => fault(
                SYSTEM_ERROR,
                "this answer is not complete: the process that ran it was killed, because another statement there did not stop; ask again",
            ),
            Break::Lost => fault(
                SYSTEM_ERROR,
                "the process that ran this statement has ended; ask again, and look at the lake's log if that goes on",
            ),
        }
    }
}

fn too_large() -> Break {
    Break::Failed(fault(
        OUT_OF_MEMORY,
        format!(
            "canceling statement: while it ran, the lake's SQL grew beyond the {} MiB of memory that it has; ask for a shorter period, \
             for fewer columns or for smaller windows, or again when others are done",
            RESIDENT_BYTES_MAX / (1024 * 1024)
        ),
    ))
}

fn unreachable(error: io::Error) -> Break {
    let text = format!("the lake has no process for this statement: {error}; ask again later");
    Break::Failed(fault(SYSTEM_ERROR, text))
}

async fn lost(lease: Option<&Lease>) -> Break {
    let Some(lease) = lease else { return Break::Lost };
    match lease.lost().await {
        Some(Cause::DiskFull) => Break::Failed(fault(DISK_FULL, NEARLY_FULL)),
        Some(Cause::Stubborn) => Break::Bystander,
        Some(Cause::TooLarge) => too_large(),
        None => Break::Lost,
    }
}

impl Break {
    /// Whether the query is begun again, where so many more runners may be lost over it.
    fn is_tried_again(&self, losses: &mut usize) -> bool {
        match self {
            Self::Bystander => true,
            Self::Lost => losses.checked_sub(1).map(|left| *losses = left).is_some(),
            Self::Failed(_) => false,
        }
    }
}

impl Call {
    async fn new(asker: &Asker) -> Result<Self, Break> {
        let (stream, lease) = match &asker.venue {
            Venue::Here(runner) => {
                let (ours, theirs) = UnixStream::pair().map_err(unreachable)?;
                tokio::spawn(runner.clone().serve(theirs));
                (ours, None)
            }
            Venue::Apart(runners) => {
                let lease = runners.lease(asker.turns.person()).map_err(unreachable)?;
                match lease.connect().await {
                    Ok(stream) => (stream, Some(lease)),
                    Err(error) if error.kind() == io::ErrorKind::ConnectionRefused => {
                        return Err(lost(Some(&lease)).await);
                    }
                    Err(error) => return Err(unreachable(error)),
                }
            }
        };
        let held = Some((Link::new(stream), lease));
        Ok(Self { held, asker: asker.clone(), is_busy: false })
    }

    /// Says a request in the person's turn, and returns its reply. What comes before that is for `to`: a client, with whether it has got anything.
    async fn ask(
        &mut self,
        request: &(impl serde::Serialize + Sync),
        mut to: Option<(&mut Client, &mut bool)>,
    ) -> Result<Reply, Break> {
        let (link, lease) = self.held.as_mut().ok_or(Break::Lost)?;
        let lease = lease.as_ref();
        let _turn = self.asker.turns.turn().await;
        self.is_busy = true;
        talk::say(link, request);
        let reply = async {
            loop {
                let long = match link.head().await {
                    Ok((_, bytes)) if bytes > LONG_BYTES && to.is_some() => {
                        self.asker.turns.sent.room(bytes).await
                    }
                    _ => None,
                };
                let Ok((kind, body)) = link.next().await else { return Err(lost(lease).await) };
                let said = (kind == OURS).then(|| serde_json::from_slice(&body)).transpose();
                let sent = match (said.map_err(|error| unreachable(error.into()))?, &mut to) {
                    (Some(Reply::Reads), Some((client, _))) => client.announce().await,
                    (Some(Reply::Reads) | None, None) => Ok(()),
                    (Some(reply), _) => return Ok(reply),
                    (None, Some((client, has_begun))) => {
                        **has_begun = true;
                        client.link().say_bytes(kind, &body);
                        drop(body);
                        client.link().long = long;
                        client.link().drain().await
                    }
                };
                sent.map_err(DataFusionError::from)?;
            }
        };
        let reply = tokio::select! {
            reply = reply => reply?,
            () = outgrown(|| lease.map_or_else(Sizes::default, Lease::sizes)) => return Err(too_large()),
        };
        link.rest();
        self.is_busy = false;
        Ok(reply)
    }

    /// A new one, with the reply to its first request.
    async fn begin(
        asker: &Asker,
        request: Request<&str, &Question>,
    ) -> Result<(Self, Reply), Break> {
        let begin = async || {
            let mut call = Self::new(asker).await?;
            call.ask(&request, None).await.map(|reply| (call, reply))
        };
        let mut losses = LOSSES_MAX;
        loop {
            match begin().await {
                Err(why) if why.is_tried_again(&mut losses) => {}
                begun => return begun,
            }
        }
    }

    async fn planned(asker: &Asker, question: &Question) -> Result<(Self, Outline), Break> {
        match Self::begin(asker, Request::Plan(question)).await? {
            (call, Reply::Planned(outline)) => Ok((call, outline)),
            (_, other) => Err(refusal(other)),
        }
    }
}

impl Asker {
    /// The statements of a text; an empty one where it has none.
    pub(super) async fn read(&self, text: &str) -> Result<Vec<Read>> {
        if let Some(plain) = reading::plain(text)? {
            return Ok(plain);
        }
        match Call::begin(self, Request::Read(text)).await?.1 {
            Reply::Statements(all) => Ok(all),
            other => Err(refusal(other).into()),
        }
    }
}

fn refusal(reply: Reply) -> Break {
    match reply {
        Reply::Failed(state, text) => Break::Failed(talk::failure(state, text)),
        _ => unreachable(io::ErrorKind::InvalidData.into()),
    }
}

impl Drop for Call {
    fn drop(&mut self) {
        let (Some((link, lease)), was_interrupted) = (self.held.take(), self.is_busy) else {
            return;
        };
        let Asker { ending, gone, .. } = self.asker.clone();
        let is_urgent = move || was_interrupted || ending.is_closed() || gone.is_cancelled();
        self.asker.ending.spawn(async move {
            let closed = link.close();
            let Some(lease) = lease else { return drop(closed.await) };
            tokio::select! {
                biased;
                _either = closed => {}
                () = lease.kill_when_overdue(is_urgent) => {}
            }
        });
    }
}

/// Notes that the lake was read, unless the runner had the time to say whether it was: how long planning takes is an answer too.
struct Unsaid<'a>(Option<&'a Asking>);

impl Drop for Unsaid<'_> {
    fn drop(&mut self) {
        self.0.inspect(|asking| asking.set());
    }
}

impl Answer {
    pub(super) async fn plan(asker: &Asker, mut question: Question) -> Result<(Self, Outline)> {
        let (call, outline) = Call::planned(asker, &question).await?;
        if let Some(moment) = &outline.moment {
            question.sees = Sees::Pinned(Some(moment.clone()));
        }
        let _kept = asker.turns.keep(OPEN_BYTES + question.bytes() + outline.bytes())?;
        let (columns, asker) = (outline.columns.clone(), asker.clone());
        Ok((Self { columns, question, asker, call: Some(call), has_begun: false, _kept }, outline))
    }

    /// Passes rows on to the client; returns how many there were. After an error there are no more.
    pub(super) async fn fetch(&mut self, fetch: Fetch, client: &mut Client) -> Result<u64> {
        let Some(mut call) = self.call.take() else { return Ok(0) };
        let (mut unsaid, mut losses) = (Unsaid(Some(&self.asker.asking)), LOSSES_MAX);
        let reply = loop {
            match call.ask(&fetch, Some((client, &mut self.has_begun))).await {
                Err(why) if !self.has_begun && why.is_tried_again(&mut losses) => {
                    call = Call::planned(&self.asker, &self.question).await?.0;
                }
                reply => break reply?,
            }
        };
        unsaid.0 = None;
        let Reply::Sent(count) = reply else { return Err(refusal(reply).into()) };
        self.has_begun |= count > 0;
        self.call = (fetch.most == Some(count)).then_some(call);
        Ok(count)
    }
}
