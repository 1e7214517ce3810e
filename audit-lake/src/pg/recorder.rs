//! What the lake itself writes down: what auditors ask, who is refused, and for how long records stay. Nobody gets an answer before the record is
//! committed.
//!
//! Edges know what the lake has acknowledged, and notice where it goes back. Of its own records nobody else knows: so where they end is
//! kept beside the keys, and whoever takes the newest away leaves a gap (L1).

use std::collections::HashMap;
use std::path::{Path, PathBuf};
use std::sync::{Arc, OnceLock};
use std::time::{Duration, Instant};

use parking_lot::Mutex as Lock;
use serde::{Deserialize, Serialize};
use tokio::sync::Mutex;
use writ_audit::{
    Body, ChainState, ConnectionRefused, Framed, Gap, Question, Record, RetentionRule,
    SourceStarted,
};
use writ_model::{PrincipalId, Timestamp};
use writ_proto::node::Clock;

use super::refusals::Refusals;
use crate::error::IngestError;
use crate::ingest::{Ingest, IngestPort, Pending, blocking};
use crate::kept_file;
use crate::peer::LAKE_PREFIX;

/// The file that says where the lake's own records end.
const FILE: &str = "own_records.json";
/// So many bytes of questions one principal has recorded in [`SHARE_LASTS`].
const SHARE_BYTES_MAX: usize = 64 * 1024 * 1024;
const SHARE_LASTS: Duration = Duration::from_secs(3_600);

/// What is in the queue, and where the chain is after it.
type Written = Result<(Pending, ChainState), IngestError>;

/// Where the lake's own records end.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
struct End {
    seq: u64,
    /// Its chain hash, in hexadecimal.
    chain: String,
    /// Whether the lake was stopped in order after it.
    clean: bool,
}

impl End {
    fn of(state: ChainState) -> Self {
        Self { seq: state.seq, chain: hex::encode(state.chain.0), clean: false }
    }

    /// What is missing in a lake that is at `state`.
    fn lost_in(&self, state: ChainState) -> Option<Gap> {
        let other = state.seq == self.seq && hex::encode(state.chain.0) != self.chain;
        let first = if other { state.seq } else { state.seq + 1 };
        let reason =
            "they are not in the tables any more: these were put back to how they were before";
        (self.seq > 0 && first <= self.seq).then(|| Gap {
            first,
            last: self.seq,
            reason: reason.to_owned(),
        })
    }
}

/// Keeps where the lake's own records end.
#[derive(Debug)]
pub(crate) struct Ends {
    file: PathBuf,
    /// What the file says.
    last: Lock<End>,
}

impl Ends {
    /// In this directory, which only the lake writes.
    pub(crate) fn read(private: &Path) -> Arc<Self> {
        let file = private.join(FILE);
        let last = std::fs::read(&file).ok();
        let last = last.and_then(|bytes| serde_json::from_slice(&bytes).ok());
        // The first one begins after nothing.
        let last = Lock::new(last.unwrap_or(End { clean: true, ..End::default() }));
        Arc::new(Self { file, last })
    }

    /// The lake has stopped in order.
    pub(crate) fn finish(&self) {
        let last = self.last.lock().clone();
        self.keep(End { clean: true, ..last });
    }

    fn keep(&self, end: End) {
        let mut last = self.last.lock();
        // Others may have come after it, and are committed, too.
        if end.seq < last.seq {
            return;
        }
        let kept = serde_json::to_vec(&end).unwrap_or_default();
        if let Err(error) = kept_file::replace(&self.file, &kept) {
            tracing::warn!(%error, path = %self.file.display(), "where the lake's own records end cannot be kept");
        }
        *last = end;
    }
}

/// Writes what was asked.
pub(crate) struct Recorder {
    ingest: Ingest,
    source: String,
    clock: Clock,
    rule: RetentionRule,
    /// Where its chain is; `None`: it has to be asked for.
    head: Mutex<Option<ChainState>>,
    /// Where the last process left it, as far as this machine knows.
    left: End,
    /// Where it was when this one began.
    began: OnceLock<u64>,
    ends: Arc<Ends>,
    /// Since when each asks, and how many bytes that were.
    shares: Lock<HashMap<PrincipalId, (Instant, usize)>>,
    refusals: Lock<Refusals>,
}

impl Recorder {
    /// For the lake of this name.
    pub(crate) fn new(
        ingest: Ingest,
        (lake, ends): (&str, &Arc<Ends>),
        clock: Clock,
        rule: RetentionRule,
    ) -> Arc<Self> {
        let (source, left) = (format!("{LAKE_PREFIX}{lake}"), ends.last.lock().clone());
        let (head, shares, ends) = (Mutex::default(), Lock::default(), Arc::clone(ends));
        Arc::new(Self {
            ingest,
            source,
            clock,
            rule,
            head,
            left,
            began: OnceLock::new(),
            ends,
            shares,
            refusals: Lock::default(),
        })
    }

    /// Writes down that the lake runs, and for how long it keeps records. What comes in afterwards stands behind it; the rest is to be
    /// waited for.
    pub(crate) async fn begin(self: &Arc<Self>) -> impl Future<Output = ()> + Send + 'static {
        let (recorder, written) = (Arc::clone(self), self.put(None).await);
        async move {
            if let Err(error) = recorder.settle(written).await {
                tracing::warn!(%error, "for how long records stay is recorded with the next question");
            }
        }
    }

    /// Whether `id` may have a question of so many bytes recorded.
    pub(super) fn has_room(&self, id: &PrincipalId, bytes: usize) -> bool {
        let mut shares = self.shares.lock();
        shares.retain(|_, (since, _)| since.elapsed() < SHARE_LASTS);
        let (_, used) = shares.entry(id.clone()).or_insert_with(|| (Instant::now(), 0));
        *used = used.saturating_add(bytes);
        *used <= SHARE_BYTES_MAX
    }

    /// Records a question. It is committed afterwards, and the lake can't lose it unnoticed.
    pub(super) async fn write(&self, question: Question) -> Result<(), IngestError> {
        let written = self.put(Some(Body::Question(question))).await;
        self.settle(written).await
    }

    /// Records a login that was refused, or counts it.
    pub(super) async fn refused(&self, refused: ConnectionRefused) {
        let recorded = self.refusals.lock().count(refused);
        self.write_refused(recorded).await;
    }

    /// Records how many were only counted, and begins another period.
    pub(super) async fn sum_up_refusals(&self) {
        let rest = std::mem::take(&mut *self.refusals.lock()).rest();
        self.write_refused(rest).await;
    }

    async fn write_refused(&self, refused: Option<ConnectionRefused>) {
        let Some(refused) = refused else { return };
        tracing::info!(peer = %refused.client_address, reason = ?refused.reason, "login refused");
        if let Err(error) =
            self.settle(self.put(Some(Body::ConnectionRefused(refused))).await).await
        {
            tracing::warn!(%error, "a refused login could not be recorded");
        }
    }

    /// Waits until what was written is committed.
    async fn settle(&self, written: Written) -> Result<(), IngestError> {
        let committed = async {
            let (pending, state) = written?;
            pending.committed().await?;
            Ok(state)
        };
        match committed.await {
            Ok(state) => {
                // These threads hear the edges too.
                blocking(|| self.ends.keep(End::of(state)));
                Ok(())
            }
            Err(error) => {
                // What was not committed takes all after it with it: the next question begins where the lake is.
                *self.head.lock().await = None;
                Err(error)
            }
        }
    }

    async fn put(&self, body: Option<Body>) -> Written {
        let mut head = self.head.lock().await;
        let mut bodies = Vec::new();
        let mut state = match *head {
            Some(known) => known,
            None => {
                let state = self.ingest.resume(&self.source).await?;
                bodies = self.opening(state);
                state
            }
        };
        bodies.extend(body);
        let at = (self.clock)();
        let framed = bodies.into_iter().map(|body| self.frame(&mut state, at, body)).collect();
        // Only what is in the queue counts.
        *head = None;
        let pending = self.ingest.submit_soon(&self.source, framed).await?;
        *head = Some(state);
        Ok((pending, state))
    }

    /// What comes first where its chain is at `state`: nothing, once the lake has heard that this process runs.
    fn opening(&self, state: ChainState) -> Vec<Body> {
        if state.seq > *self.began.get_or_init(|| state.seq) {
            return Vec::new();
        }
        let (version, environment) = (env!("CARGO_PKG_VERSION").to_owned(), String::new());
        // What went on on another machine is not known to have ended in order.
        let clean = self.left.clean && (self.left.seq > 0 || state.seq == 0);
        let mut bodies = vec![Body::SourceStarted(SourceStarted { version, environment, clean })];
        let mut end = self.ends.last.lock();
        if let Some(gap) = end.lost_in(state) {
            tracing::error!(%gap, "the lake's tables lack what it had recorded itself");
            bodies.push(Body::Gap(gap));
            // It goes on from there.
            *end = End::of(state);
        }
        bodies.push(Body::Retention(self.rule.clone()));
        bodies
    }

    fn frame(&self, state: &mut ChainState, at: Timestamp, body: Body) -> Framed {
        let record = Record { source: self.source.clone(), seq: state.seq + 1, at, body };
        let bytes = record.to_bytes_apart(rand::random());
        let (seq, chain) = state.append(&bytes);
        Framed { seq, bytes, chain }
    }
}
