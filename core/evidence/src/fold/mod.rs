//! From records, in the lake's order, to the tables that auditors ask for. The same records always give the same tables, so a pack can be made again
//! and compared.

mod accounts;
mod approvals;
mod changes;
mod days;
mod servers;
mod sessions;
mod statements;
mod streams;

use std::collections::{BTreeMap, BTreeSet};

use writ_audit::{APART_VERSION, RecordBody, ControlEvent, MerkleHash, Record, detachable};

use crate::framework::Framework;
use crate::leavers::Gone;
use crate::line::{Hashed, Line};
use crate::moment::Moment;
use crate::seals::Seals;
use crate::setup::Setup;
use crate::tables::{RecordRead, Refused, Tables};
use crate::text::{Names, Text};
use crate::travel::{self, Unproven};
use crate::tree::Tree;

pub use days::DayValue;
pub(crate) use streams::StreamCount;

/// Why the records of a pack cannot be read on.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum Broken {
    /// A record is missing, or there twice.
    #[error(
        "record {expected} should come{after}, and record {found} does: what is between was removed, or something was put in"
    )]
    Order {
        /// The place that comes next.
        expected: u64,
        /// The place that came.
        found: u64,
        /// When the record before it was written.
        after: String,
    },
    /// A subtree that begins in the middle of another.
    #[error("what stands for the records from {0} on is no part of the lake's tree")]
    Subtree(u64),
    /// Bytes that are no record.
    #[error("record {index} cannot be read: {reason}")]
    Record {
        /// Its place.
        index: u64,
        /// What is wrong.
        reason: String,
    },
    /// Another record may have been put in its place.
    #[error(
        "record {0} stands beside a hash that it does not have, and is none that this pack leaves a part out of: it may be another one"
    )]
    Replaced(u64),
    /// Records of the period that are not shown.
    #[error("the records from {0} on are not shown, although they are of the period's time")]
    Hidden(u64),
}

/// An event of the control plane.
#[derive(Debug)]
pub(crate) struct Event {
    pub(crate) at: Moment,
    pub(crate) body: ControlEvent,
}

impl Event {
    /// Its content.
    fn payload(&self) -> serde_json::Value {
        serde_json::from_str(&self.body.payload).unwrap_or_default()
    }
}

/// How many records there are, and in which form.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Counts {
    /// Byte for byte.
    pub whole: u64,
    /// Without texts and values, and proven all the same.
    pub bare: u64,
    /// Without what does not travel.
    pub partial: u64,
}

/// What the records come to.
#[derive(Debug)]
pub(crate) struct Folded {
    pub(crate) tables: Tables,
    pub(crate) days: Vec<DayValue>,
    pub(crate) streams: BTreeMap<String, StreamCount>,
    pub(crate) roots: BTreeMap<u64, MerkleHash>,
    pub(crate) size: u64,
    pub(crate) counts: Counts,
    pub(crate) unproven: BTreeMap<Unproven, usize>,
    pub(crate) unknown_leavers: Vec<String>,
    pub(crate) first_record: Option<Moment>,
    pub(crate) events_missing: Option<(u64, u64)>,
}

/// Takes the lines of a pack, one after the other.
#[derive(Debug)]
pub(crate) struct Fold<'s> {
    setup: &'s Setup,
    /// All records from here on are shown.
    begin: u64,
    tree: Tree,
    /// The sizes at which the root is wanted.
    borders: BTreeSet<u64>,
    roots: BTreeMap<u64, MerkleHash>,
    counts: Counts,
    unproven: BTreeMap<Unproven, usize>,
    last: Option<Moment>,
    first_record: Option<Moment>,
    names: Names,
    statements: statements::Statements,
    sessions: sessions::Sessions<'s>,
    streams: streams::Streams,
    refused: Vec<Refused>,
    reads: Vec<RecordRead>,
    servers: servers::Servers,
    events: Vec<Event>,
}

impl<'s> Fold<'s> {
    /// Begins; `borders`: where else the root is wanted.
    pub(crate) fn new(setup: &'s Setup, seals: &Seals, mut borders: BTreeSet<u64>) -> Self {
        borders.extend([seals.begin(), seals.end()]);
        let leavers = setup.leavers.as_deref().unwrap_or_default();
        Self {
            setup,
            begin: seals.begin(),
            tree: Tree::default(),
            borders,
            roots: BTreeMap::new(),
            counts: Counts::default(),
            unproven: BTreeMap::new(),
            last: None,
            first_record: None,
            names: Names::default(),
            statements: statements::Statements::default(),
            sessions: sessions::Sessions::new(Gone::of(leavers, setup.settings.period_end)),
            streams: streams::Streams::default(),
            refused: Vec::new(),
            reads: Vec::new(),
            servers: servers::Servers::default(),
            events: Vec::new(),
        }
    }

    /// Takes the next line.
    pub(crate) fn push(&mut self, line: impl Into<Hashed>) -> Result<(), Broken> {
        let (line, hash) = line.into().into_parts();
        let (expected, found) = (self.tree.size(), line.index());
        if expected != found {
            let after = self.last.map_or_else(String::new, |at| format!(" after {}", at.short()));
            return Err(Broken::Order { expected, found, after });
        }
        let read = |bytes: &[u8]| {
            let reason = |error: writ_audit::DecodeError| error.to_string();
            let unreadable = |reason| Broken::Record { index: found, reason };
            Record::decode(bytes).map_err(reason).map_err(unreadable)
        };
        let (level, record) = match line {
            Line::Whole { record, .. } => {
                match detachable::is_bare(&record) {
                    true => self.counts.bare += 1,
                    false => self.counts.whole += 1,
                }
                (0, Some(read(&record)?))
            }
            // Such a record says itself what it is without a part.
            Line::Partial { record, .. } if record.first() == Some(&APART_VERSION) => {
                return Err(Broken::Replaced(found));
            }
            Line::Partial { record, .. } => {
                let record = read(&record)?;
                let kind = travel::unproven(&record, self.setup.with_text);
                *self.unproven.entry(kind.ok_or(Broken::Replaced(found))?).or_default() += 1;
                self.counts.partial += 1;
                (0, Some(record))
            }
            Line::Elsewhere { .. } if found >= self.begin => return Err(Broken::Hidden(found)),
            Line::Elsewhere { level, .. } => (level, None),
        };
        self.tree.push(level, hash).ok_or(Broken::Subtree(found))?;
        if self.borders.contains(&self.tree.size()) {
            self.roots.insert(self.tree.size(), self.tree.root());
        }
        record.into_iter().for_each(|record| self.record(found, record));
        Ok(())
    }

    fn record(&mut self, index: u64, record: Record) {
        let at = Moment::from(record.at);
        self.last = Some(at);
        self.first_record = Some(self.first_record.map_or(at, |first| first.min(at)));
        let is_late = index >= self.begin;
        if is_late {
            self.streams.take(&record, at);
        }
        let settings = &self.setup.settings;
        let in_period = is_late && at >= settings.period_start && at < settings.period_end;
        let Record { source, seq, at: _, body } = record;
        match body {
            RecordBody::Intent(intent) if in_period => {
                let place = statements::Place { at, index, source: self.names.get(&source), seq };
                self.statements.intent(&mut self.names, place, &intent);
            }
            RecordBody::Outcome(outcome) => self.statements.outcome(at, &outcome),
            RecordBody::SessionOpened(opened) if at < settings.period_end => {
                self.sessions.opened(&mut self.names, (at, index), &opened, in_period);
            }
            RecordBody::SessionClosed(closed) => self.sessions.closed(at, &closed.session),
            RecordBody::ConnectionRefused(refused) if in_period => self.refused.push(Refused {
                time: at,
                lake_index: index,
                client_address: refused.client_address.into(),
                claimed_user: self.names.get(&refused.user),
                database: self.names.get(&refused.database),
                sqlstate: self.names.get(&refused.sqlstate),
            }),
            RecordBody::Question(question) if in_period => self.reads.push(RecordRead {
                time: at,
                lake_index: index,
                reader: self.names.get(&question.principal.to_string()),
                statement_text: statements::text(&question.text),
            }),
            RecordBody::ControlEvent(body) if at < settings.period_end => {
                self.events.push(Event { at, body });
            }
            RecordBody::ServerSessions(body) => self.servers.counted(at, &source, &body),
            RecordBody::ServerRoles(body) if at < settings.period_end => self.servers.roles(body),
            // What is outside the period, and what no table is made of.
            RecordBody::Intent(_)
            | RecordBody::SessionOpened(_)
            | RecordBody::ConnectionRefused(_)
            | RecordBody::Question(_)
            | RecordBody::ControlEvent(_)
            | RecordBody::SourceStarted(_)
            | RecordBody::Gap(_)
            | RecordBody::Retention(_)
            | RecordBody::Facts(_)
            | RecordBody::ServerRoles(_) => {}
        }
    }

    /// The tables.
    pub(crate) fn finish(self) -> Folded {
        let Self { setup, mut events, mut names, statements, mut sessions, streams, .. } = self;
        let (mut refused, mut reads, mut servers) = (self.refused, self.reads, self.servers);
        // Several nodes may ship one event, and a log that was replaced is there twice.
        events.sort_by_key(|event| (event.at, event.body.event_seq));
        events.dedup_by_key(|event| event.body.hash);
        let events_missing = missing(&events);
        let settings = &setup.settings;
        let lives = accounts::lives(&events);
        let accounts = accounts::accounts(&lives, &sessions, settings, &mut names);
        let (approvals, approval_uses) = approvals::approvals(&events, settings, &mut names);
        let (account_changes, rule_changes) = changes::changes(&events, settings, &mut names);
        let principals =
            accounts.iter().map(|account: &crate::tables::Account| &*account.principal);
        let unknown_leavers = sessions.gone().unknown(principals);
        let (mut statements, mut access) = statements.rows();
        // Records of several edges come one after the other; people read by time.
        statements.sort_by_key(|row| row.time);
        access.sort_by_key(|row| row.time);
        let mut session_rows = sessions.take_rows();
        session_rows.sort_by_key(|row| row.time);
        refused.sort_by_key(|row| row.time);
        reads.sort_by_key(|row| row.time);
        let edges = streams::edges(&events);
        let tables = Tables {
            settings: settings.clone(),
            statements,
            access,
            sessions: session_rows,
            connections_refused: refused,
            approvals,
            approval_uses,
            accounts,
            account_changes,
            rule_changes,
            refused_commands: changes::refused(&events, settings, &mut names),
            streams: streams.rows(&edges, settings, false),
            server_sessions: servers.days(settings, &mut names),
            server_roles: servers.role_rows(&mut names),
            record_reads: reads,
        };
        let days = (setup.framework == Framework::Fedramp).then(|| {
            let known = days::Known { lives, sessions, streams: &streams, edges };
            known.values(&tables, &mut names)
        });
        Folded {
            tables,
            days: days.unwrap_or_default(),
            streams: streams.all(),
            roots: self.roots,
            size: self.tree.size(),
            counts: self.counts,
            unproven: self.unproven,
            unknown_leavers,
            first_record: self.first_record,
            events_missing,
        }
    }
}

/// The first events that should be there: the control plane numbers all of them, from 1 on.
fn missing(events: &[Event]) -> Option<(u64, u64)> {
    let numbers: BTreeSet<u64> = events.iter().map(|event| event.body.event_seq).collect();
    let mut due = 1;
    for number in numbers {
        if number != due {
            return Some((due, number.saturating_sub(1)));
        }
        due = number.saturating_add(1);
    }
    None
}

/// A text of an event's content; empty where there is none.
fn field<'v>(value: &'v serde_json::Value, path: &str) -> &'v str {
    value.pointer(path).and_then(serde_json::Value::as_str).unwrap_or_default()
}

/// A list of texts of an event's content.
fn list<'v>(value: &'v serde_json::Value, path: &str) -> Vec<&'v str> {
    let items = value.pointer(path).and_then(serde_json::Value::as_array);
    items.into_iter().flatten().filter_map(serde_json::Value::as_str).collect()
}

/// A text, where it is not empty.
fn some(text: &str) -> Option<Text> {
    (!text.is_empty()).then(|| text.into())
}
