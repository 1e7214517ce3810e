//! One PostgreSQL session as a state machine: bytes in, bytes and effects out. Frames are forwarded as they came;
//! only what must be decided, accounted for or replaced is looked into.

mod activity;
mod admit;
mod changes;
mod client;
mod estimate;
mod extended;
mod frames;
mod freshness;
mod function_call;
mod guesses;
mod held;
mod late;
mod lease;
mod messages;
mod metered;
mod named;
mod outdated;
mod overtaken;
mod pending;
mod pins;
mod planned;
mod probe;
mod progress;
mod query;
mod reading;
mod recording;
mod replies;
mod running;
mod screened;
mod seal;
mod settings;
mod steps;
mod taken;
mod throttle;
mod ticks;
mod upstream;
mod usage;
mod waiting;
mod wrap;
mod written_back;

use writ_audit::SessionProfile;
use writ_model::sqlstate::{self, SqlState};
use writ_model::{SessionId, Timestamp};

use crate::gate::Gate;
use crate::outbox::{ApprovalNews, Effect, EndReason, Journal, Outbox};
use crate::write::Message;
pub use activity::{Activity, Doing};
pub use client::client_message_bytes_max;
pub use lease::{BACKEND_STATEMENTS_MAX, Backend};
pub use settings::is_meaningful;

use admit::Admission;
use changes::Changes;
use frames::PartialFrames;
use freshness::{Freshness, Reading};
use guesses::Guesses;
use lease::Lease;
use named::PreparedNames;
use overtaken::{Described, Overtaken};
use pending::Pending;
use planned::Planned;
use recording::Recorder;
use replies::{CopyIn, Replies};
use screened::Screening;
use throttle::Throttle;
use usage::Usage;

/// The largest Query or Parse message, in bytes.
pub const STATEMENT_BYTES_MAX: usize = 16 * 1024 * 1024;
/// The largest Bind or FunctionCall message, in bytes: it is held in memory until it is decided.
pub const BIND_BYTES_MAX: usize = 64 * 1024 * 1024;
/// The largest message of the server that has to be looked into as a whole, in bytes.
pub const REPLY_BYTES_MAX: usize = 64 * 1024 * 1024;
/// The largest message that is neither statement nor data, in bytes.
pub const CONTROL_BYTES_MAX: usize = 1024 * 1024;
/// Statements that one session may PREPARE under one name before EXECUTE of it is refused.
pub const SQL_PREPARED_MAX: usize = 64;
/// The server tells portals apart by so many bytes of their names.
pub(crate) const PORTAL_NAME_BYTES: usize = 63;
/// Prepared statements and portals of one session.
pub const PREPARED_MAX: usize = 65_536;
/// Messages forwarded and not answered yet, of one session.
pub const PENDING_MAX: usize = 65_536;
/// The largest bind value that is recorded as it was, in bytes; with a larger one, only their number is.
pub const RECORDED_BIND_BYTES_MAX: usize = 64 * 1024;

/// Everything from outside that one step may use.
pub struct Cx<'a> {
    /// The current time.
    pub now: Timestamp,
    /// Where records go.
    pub journal: &'a mut dyn Journal,
    /// Where bytes and effects go.
    pub out: &'a mut Outbox,
}

/// One session. `G` decides.
pub struct Session<G> {
    pub(crate) gate: G,
    pub(crate) recorder: Recorder,
    pub(crate) replies: Replies,
    pub(crate) prepared: PreparedNames,
    pub(crate) freshness: Freshness,
    pub(crate) frames: PartialFrames,
    pub(crate) usage: Usage,
    pub(crate) admission: Option<Admission>,
    pub(crate) lease: Lease,
    pub(crate) screening: Screening,
    pub(crate) throttle: Throttle,
    pub(crate) guesses: Guesses,
    pub(crate) overtaken: Overtaken,
    pub(crate) apart: Box<Apart>,
    pub(crate) ended: Option<EndReason>,
}

/// What few sessions have, and an idle one has no room for.
#[derive(Debug, Default)]
pub(crate) struct Apart {
    pub(crate) changes: Changes,
    pub(crate) planned: Planned,
    pub(crate) described: Option<Box<Described>>,
    /// The masked columns that the client has had a notice about.
    pub(crate) noticed: std::collections::BTreeSet<writ_model::ColumnRef>,
}

impl<G: Gate> Session<G> {
    /// A session on an upstream connection that is idle, outside any transaction.
    #[must_use]
    pub fn new(gate: G, profile: SessionProfile, client_encoding: &str) -> Self {
        let mut session = Self {
            gate,
            recorder: Recorder::new(profile),
            replies: Replies::default(),
            prepared: PreparedNames::default(),
            freshness: Freshness::default(),
            frames: PartialFrames::default(),
            usage: Usage::default(),
            admission: None,
            lease: Lease::Own,
            screening: Screening::default(),
            throttle: Throttle::default(),
            guesses: Guesses::default(),
            overtaken: Overtaken::default(),
            apart: Box::default(),
            ended: None,
        };
        session.note_charset(client_encoding);
        session
    }

    /// Who and from where.
    #[must_use]
    pub fn profile(&self) -> &SessionProfile {
        &self.recorder.profile
    }

    /// The session's id.
    #[must_use]
    pub fn id(&self) -> &SessionId {
        &self.recorder.profile.session
    }

    /// Whether something is running at the server whose outcome is not known yet.
    #[must_use]
    pub fn is_running(&self) -> bool {
        !self.replies.pending.is_empty()
    }

    /// The client will send nothing more, and all that it sent was looked at. As the server itself has it, that is still
    /// run; call again when something of it is answered. Ends the session once nothing can be.
    pub fn on_client_eof(&mut self, cx: &mut Cx<'_>) {
        // A COPY from the client would wait for data, and an answer that nobody asks for is not sent.
        if self.replies.copy_in == CopyIn::Running || self.replies.drained(cx) {
            self.on_client_closed(cx);
        }
    }

    /// The gate that decides for it.
    pub fn gate_mut(&mut self) -> &mut G {
        &mut self.gate
    }

    /// How many statements were decided.
    #[must_use]
    pub fn statement_count(&self) -> u64 {
        self.recorder.statement_count
    }

    /// Whether a statement waits for an approval.
    #[must_use]
    pub fn is_held(&self) -> bool {
        matches!(self.admission, Some(Admission::Held(_)))
    }

    /// Whether what was approved as statement `number` runs, is about to, or may go on in a portal.
    #[must_use]
    pub fn runs_approved(&self, number: u64) -> bool {
        let about_to = match &self.admission {
            Some(Admission::Recorded { run, .. }) => run.number == number,
            Some(Admission::Held(_)) | None => false,
        };
        about_to
            || self.replies.pending.iter().any(|pending| pending.run_number() == Some(number))
            || self.prepared.portals.values().any(|portal| portal.granted)
    }

    /// The number of the record that has to be durable before a statement goes on (E6). `None` once it is, though the statement
    /// may wait for an answer of the server's, which nobody would read who only waits for this.
    #[must_use]
    pub fn awaits_durable(&self) -> Option<u64> {
        match self.admission {
            Some(Admission::Recorded { seq, .. }) if seq > self.recorder.durable => Some(seq),
            Some(_) | None => None,
        }
    }

    /// How large a message may be that has not come as a whole yet, in bytes: less than else where memory is short, and
    /// never less than [`CONTROL_BYTES_MAX`].
    pub fn set_message_room(&mut self, bytes: usize) {
        self.frames.set_message_room(bytes);
    }

    /// Why it ended, once it has.
    #[must_use]
    pub fn ended(&self) -> Option<EndReason> {
        self.ended
    }

    /// Whether nothing is running and no transaction is open: a good moment to end it.
    #[must_use]
    pub fn is_idle(&self) -> bool {
        self.replies.is_quiet() && self.admission.is_none()
    }

    /// The journal is durable up to `seq`. Call [`Session::on_client`] afterwards: a statement may go on.
    pub fn on_durable(&mut self, seq: u64) {
        self.recorder.durable = self.recorder.durable.max(seq);
    }

    /// The database was read again after [`Effect::RefreshDatabase`]. Call [`Session::on_client`] afterwards.
    pub fn on_database_fresh(&mut self) {
        self.freshness.stale.awaiting_database = false;
        self.freshness.reading = Reading::Done;
    }

    /// News of the approval that statement `number` waits for. Call [`Session::on_client`] afterwards.
    pub fn on_approval(&mut self, number: u64, news: ApprovalNews, cx: &mut Cx<'_>) {
        // C4: news of a request that was given up say nothing of the one that took its place.
        if let Some(Admission::Held(held)) = &mut self.admission
            && held.number == number
        {
            held.news(news, self.freshness.charset, cx.out);
        }
    }

    /// The client asked to cancel. Returns whether the server has to be asked too.
    /// Call [`Session::on_client`] afterwards: what waited for a connection waits no more.
    pub fn on_cancel(&mut self, cx: &mut Cx<'_>) -> bool {
        if self.cancel_waiting() {
            return false;
        }
        let Some(Admission::Held(held)) = &mut self.admission else {
            return self.runs_for_client();
        };
        held.end("cancelled by the client");
        let id = held.id.clone();
        cx.out.effects.push(Effect::CancelApproval { id, reason: "cancelled by the client" });
        self.is_locking()
    }

    /// Whether the server works for the client: a cancel would otherwise meet nothing, or a question of our own.
    fn runs_for_client(&self) -> bool {
        let front = self.replies.pending.front();
        front.is_some_and(|front| !matches!(front, Pending::Own { .. } | Pending::OwnSync))
    }

    /// The server's connection ended.
    pub fn on_upstream_closed(&mut self, cx: &mut Cx<'_>) {
        if self.ended.is_none() {
            let message = Message::fatal(
                sqlstate::UPSTREAM_UNREACHABLE,
                "the database closed the connection",
                "connect again; if it goes on, ask the database's owner",
            );
            message.put_in(self.freshness.charset, b'E', &mut cx.out.to_client);
        }
        self.end(EndReason::UpstreamGone, cx);
    }

    /// The client's connection ended without a Terminate message.
    pub fn on_client_closed(&mut self, cx: &mut Cx<'_>) {
        // Nobody is told.
        self.lease.call_off(sqlstate::CONNECTION_FAILURE);
        self.end(EndReason::ClientGone, cx);
    }

    /// Ends the session with an error that says why.
    pub fn end_with(&mut self, code: SqlState, message: &str, reason: EndReason, cx: &mut Cx<'_>) {
        self.end_saying(&Message::fatal(code, message, "connect again"), reason, cx);
    }

    /// Ends the session with this error.
    pub fn end_saying(&mut self, message: &Message, reason: EndReason, cx: &mut Cx<'_>) {
        if self.ended.is_none() {
            message.put_in(self.freshness.charset, b'E', &mut cx.out.to_client);
            self.lease.call_off(message.code);
        }
        self.end(reason, cx);
    }

    pub(crate) fn end(&mut self, reason: EndReason, cx: &mut Cx<'_>) {
        if self.ended.is_some() {
            return;
        }
        self.ended = Some(reason);
        self.end_waiting_with_admission();
        self.abandon_admission("the session ended", cx);
        self.leave_guesses(cx);
        self.finish_abandoned(cx);
        cx.out.effects.push(Effect::End(reason));
    }

    pub(crate) fn protocol_violation(&mut self, what: &str, cx: &mut Cx<'_>) {
        let message = Message::fatal(
            sqlstate::PROTOCOL_VIOLATION,
            format!("protocol violation: {what}"),
            "this is a fault of the client's driver; connect again",
        );
        message.put_in(self.freshness.charset, b'E', &mut cx.out.to_client);
        self.end(EndReason::Protocol, cx);
    }
}
