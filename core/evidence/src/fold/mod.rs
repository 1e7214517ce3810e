//! Folds audit records, in lake order, into the population tables. The fold is deterministic, so a verifier can repeat
//! it.

mod accounts;
mod alerts;
mod approvals;
mod changes;
mod days;
mod deployments;
mod reviews;
mod servers;
mod sessions;
mod statements;
mod streams;

use std::collections::{BTreeMap, BTreeSet};

pub use days::DailyResult;
pub(crate) use streams::StreamCount;
use writ_audit::{ControlEvent, LakeQuery, MerkleHash, Record, RecordBody, detachable};
use writ_model::detection::DETECTION_PRINCIPAL;

use crate::checkpoints::CheckpointRange;
use crate::framework::Framework;
use crate::leavers::LeaverIndex;
use crate::merkle::MerkleTree;
use crate::moment::Moment;
use crate::options::ExportOptions;
use crate::record_line::{HashedLine, RecordLine};
use crate::redaction::{self, RedactedKind};
use crate::tables::{FailedLoginRow, PopulationTables, RecordRead};
use crate::text::{SharedStr, StringInterner};

/// An error in the sequence of records.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum FoldError {
    /// A record is missing or duplicated.
    #[error(
        "expected record {expected}{after}, found record {found}: records were removed or inserted"
    )]
    Order {
        /// The expected index.
        expected: u64,
        /// The actual index.
        found: u64,
        /// The time of the previous record, formatted for the message.
        after: String,
    },
    /// A subtree is not aligned to its size.
    #[error("the subtree at record {0} is misaligned")]
    Subtree(u64),
    /// A record cannot be decoded.
    #[error("record {index} cannot be read: {reason}")]
    Record {
        /// The record's index in the lake.
        index: u64,
        /// The cause.
        reason: String,
    },
    /// A record does not match its hash, and redaction does not explain the difference.
    #[error(
        "record {0} does not match its hash and is not a valid redaction: it may have been replaced"
    )]
    Replaced(u64),
    /// Records within the period were withheld.
    #[error("the records from {0} on were withheld although they are within the period")]
    Hidden(u64),
}

/// A control plane event.
#[derive(Debug)]
pub(crate) struct TimedEvent {
    pub(crate) at: Moment,
    pub(crate) body: ControlEvent,
}

impl TimedEvent {
    /// Parses the event's JSON payload.
    fn payload(&self) -> serde_json::Value {
        serde_json::from_str(&self.body.payload).unwrap_or_default()
    }
}

/// Record counts by level of redaction.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct RecordCounts {
    /// Complete records.
    pub complete: u64,
    /// Records without SQL text and values. Their content is still verifiable.
    pub stripped: u64,
    /// Redacted records. Only their existence is verifiable.
    pub redacted: u64,
}

/// The result of folding all records.
#[derive(Debug)]
pub(crate) struct FoldOutput {
    pub(crate) tables: PopulationTables,
    pub(crate) days: Vec<DailyResult>,
    pub(crate) streams: BTreeMap<String, StreamCount>,
    pub(crate) roots: BTreeMap<u64, MerkleHash>,
    pub(crate) size: u64,
    pub(crate) counts: RecordCounts,
    pub(crate) redacted_counts: BTreeMap<RedactedKind, usize>,
    pub(crate) unknown_leavers: Vec<String>,
    pub(crate) first_record: Option<Moment>,
    pub(crate) events_missing: Option<(u64, u64)>,
    pub(crate) uncounted_databases: BTreeSet<String>,
    pub(crate) without_accounts: BTreeSet<String>,
}

/// Consumes the lines of `records.jsonl.gz` in order.
#[derive(Debug)]
pub(crate) struct RecordFold<'s> {
    options: &'s ExportOptions,
    /// The index from which every record must be present.
    start_index: u64,
    tree: MerkleTree,
    /// The tree sizes at which to keep the Merkle root.
    root_sizes: BTreeSet<u64>,
    roots: BTreeMap<u64, MerkleHash>,
    counts: RecordCounts,
    redacted_counts: BTreeMap<RedactedKind, usize>,
    last_record_at: Option<Moment>,
    first_record: Option<Moment>,
    names: StringInterner,
    statements: statements::StatementFold,
    sessions: sessions::SessionFold<'s>,
    streams: streams::StreamFold,
    failed_logins: Vec<FailedLoginRow>,
    reads: Vec<RecordRead>,
    servers: servers::ServerFold,
    events: Vec<TimedEvent>,
}

impl<'s> RecordFold<'s> {
    /// Creates a fold that also keeps the Merkle root at each tree size in `root_sizes`.
    pub(crate) fn new(
        options: &'s ExportOptions,
        checkpoints: &CheckpointRange,
        mut root_sizes: BTreeSet<u64>,
    ) -> Self {
        // The roots that the two checkpoints sign are always needed.
        root_sizes.extend([checkpoints.start_index(), checkpoints.end_index()]);

        let leavers = options.leavers.as_deref().unwrap_or_default();
        let leaver_index = LeaverIndex::from_leavers(leavers, options.settings.period_end);

        Self {
            options,
            start_index: checkpoints.start_index(),
            tree: MerkleTree::default(),
            root_sizes,
            roots: BTreeMap::new(),
            counts: RecordCounts::default(),
            redacted_counts: BTreeMap::new(),
            last_record_at: None,
            first_record: None,
            names: StringInterner::default(),
            statements: statements::StatementFold::default(),
            sessions: sessions::SessionFold::new(leaver_index),
            streams: streams::StreamFold::default(),
            failed_logins: Vec::new(),
            reads: Vec::new(),
            servers: servers::ServerFold::default(),
            events: Vec::new(),
        }
    }

    /// Consumes the next line of an evidence export's records: adds its hash to the Merkle tree,
    /// and its record to the tables.
    ///
    /// A line holds a `Whole` record, a redacted (`Partial`) one, or only the root of a subtree of
    /// 2^`level` omitted records (`Elsewhere`). Lines must arrive in the order of the audit log.
    pub(crate) fn push(&mut self, line: impl Into<HashedLine>) -> Result<(), FoldError> {
        /// The level of a single record in the Merkle tree.
        const LEAF_LEVEL: u32 = 0;

        let (line, hash) = line.into().into_parts();
        let index = line.first_record_index();
        self.check_is_next_index(index)?;

        let (level, record) = match line {
            RecordLine::Whole { record: bytes, .. } => {
                (LEAF_LEVEL, Some(self.accept_whole_record(index, &bytes)?))
            }
            RecordLine::Partial { record: bytes, .. } => {
                (LEAF_LEVEL, Some(self.accept_redacted_record(index, &bytes)?))
            }
            // The export must be complete from its first checkpoint (`start_index`) on, so only
            // earlier records may be omitted.
            RecordLine::Elsewhere { level, .. } if index < self.start_index => (level, None),
            RecordLine::Elsewhere { .. } => return Err(FoldError::Hidden(index)),
        };

        // Keep the roots that are later compared with checkpoints.
        self.tree.push(level, hash).ok_or(FoldError::Subtree(index))?;
        if self.root_sizes.contains(&self.tree.size()) {
            self.roots.insert(self.tree.size(), self.tree.root());
        }

        if let Some(record) = record {
            self.apply_record(index, record);
        }
        Ok(())
    }

    /// Checks that the lines cover the records in order, without gaps or repetitions.
    fn check_is_next_index(&self, index: u64) -> Result<(), FoldError> {
        let expected = self.tree.size();
        if index == expected {
            return Ok(());
        }
        let after = match self.last_record_at {
            Some(time) => format!(" after {}", time.short()),
            None => String::new(),
        };
        Err(FoldError::Order { expected, found: index, after })
    }

    /// Counts and decodes a record that matches its hash.
    fn accept_whole_record(&mut self, index: u64, bytes: &[u8]) -> Result<Record, FoldError> {
        if detachable::is_detachable_stripped(bytes) {
            self.counts.stripped += 1;
        } else {
            self.counts.complete += 1;
        }
        Self::decode_record_at(index, bytes)
    }

    /// Counts and decodes a record that differs from its hash. Fails unless the cause is a known
    /// kind of redaction.
    fn accept_redacted_record(&mut self, index: u64, bytes: &[u8]) -> Result<Record, FoldError> {
        let record = Self::decode_record_at(index, bytes)?;
        let kind = redaction::classify_redacted_record(&record, self.options.with_text)
            .ok_or(FoldError::Replaced(index))?;
        *self.redacted_counts.entry(kind).or_default() += 1;
        self.counts.redacted += 1;
        Ok(record)
    }

    /// Decodes a record. An error names its position `index`.
    fn decode_record_at(index: u64, bytes: &[u8]) -> Result<Record, FoldError> {
        Record::decode(bytes)
            .map_err(|error| FoldError::Record { index, reason: error.to_string() })
    }

    /// Adds the record at position `index` of the lake to the tables that it feeds.
    fn apply_record(&mut self, index: u64, record: Record) {
        let at = Moment::from(record.at);
        self.last_record_at = Some(at);
        self.first_record = Some(self.first_record.unwrap_or(at).min(at));

        // The pack has every record only from its first checkpoint on.
        let is_after_checkpoint = index >= self.start_index;
        if is_after_checkpoint {
            self.streams.add_record(&record, at);
        }

        let settings = &self.options.settings;
        let is_before_end = at < settings.period_end;
        let in_period = is_after_checkpoint && at >= settings.period_start && is_before_end;

        let Record { source, seq, at: _, body } = record;
        match body {
            // These records count only within the period.
            RecordBody::Intent(intent) if in_period => {
                let source = self.names.intern(&source);
                let position = statements::RecordPosition { at, index, source, seq };
                self.statements.add_intent(&mut self.names, position, &intent);
            }
            RecordBody::ConnectionRefused(refused) if in_period => {
                self.failed_logins.push(FailedLoginRow {
                    time: at,
                    lake_index: index,
                    client_address: refused.client_address.into(),
                    claimed_user: self.names.intern(&refused.user),
                    database: self.names.intern(&refused.database),
                    sqlstate: self.names.intern(&refused.sqlstate),
                })
            }

            // Earlier records of these kinds also count, because they determine a state such as
            // the last use of an account.
            RecordBody::SessionOpened(opened) if is_before_end => {
                self.sessions.on_session_opened(&mut self.names, at, index, &opened, in_period);
            }
            RecordBody::Question(query) if is_before_end => {
                self.add_lake_query(at, index, &query, in_period);
            }
            RecordBody::ControlEvent(body) if is_before_end => {
                self.events.push(TimedEvent { at, body });
            }
            RecordBody::ServerRoles(body) if is_before_end => self.servers.record_roles(body),

            // These records can complete the period's rows even after the period has ended.
            RecordBody::Outcome(outcome) => self.statements.apply_outcome(at, &outcome),
            RecordBody::SessionClosed(closed) => {
                self.sessions.on_session_closed(at, &closed.session)
            }
            RecordBody::ServerSessions(body) => {
                self.servers.add_counter_reading(at, &source, &body)
            }

            // These records are outside the period or feed no table.
            RecordBody::Intent(_)
            | RecordBody::SessionOpened(_)
            | RecordBody::ConnectionRefused(_)
            | RecordBody::Question(_)
            | RecordBody::ControlEvent(_)
            | RecordBody::SourceStarted(_)
            | RecordBody::Gap(_)
            | RecordBody::Retention(_)
            | RecordBody::Facts(_)
            | RecordBody::Disclosure(_)
            | RecordBody::Flow(_)
            | RecordBody::ServerRoles(_) => {}
        }
    }

    fn add_lake_query(
        &mut self,
        time: Moment,
        lake_index: u64,
        query: &LakeQuery,
        in_period: bool,
    ) {
        let reader = self.names.intern(&query.principal.to_string());
        self.sessions.record_use(reader.clone(), time);

        // `detection_days` counts the queries of detection rules.
        if in_period && &*reader != DETECTION_PRINCIPAL {
            let statement_text = statements::recorded_sql(&query.text);
            self.reads.push(RecordRead { time, lake_index, reader, statement_text });
        }
    }

    /// Builds the tables of the audit period, on which the compliance tests run, from all the audit
    /// records that were consumed. `events` are the control plane's administrative events among
    /// them.
    pub(crate) fn finish(mut self) -> FoldOutput {
        let Self { options, mut events, mut names, statements, mut sessions, streams, .. } = self;
        let mut servers = self.servers;
        let settings = &options.settings;

        // Causing an event of the control plane counts as a use of the actor's account.
        sort_and_deduplicate_events(&mut events);
        for event in &events {
            sessions.record_use(names.intern(&event.body.actor), event.at);
        }

        // Accounts, approvals and changes are reconstructed from those events.
        let histories = accounts::account_histories(&events);
        let accounts = accounts::account_rows(&histories, &sessions, settings, &mut names);
        let (approvals, approval_uses) = approvals::approval_rows(&events, settings, &mut names);
        let (account_changes, rule_changes) = changes::change_rows(&events, settings, &mut names);

        let principals = accounts.iter().map(|account| &*account.principal);
        let unknown_leavers = sessions.leavers().leavers_without_principal(principals);

        // Records arrive grouped by edge, but readers expect time order.
        let (mut statement_rows, mut access) = statements.into_rows(&events);
        let mut session_rows = sessions.take_rows();
        statement_rows.sort_by_key(|row| row.time);
        access.sort_by_key(|row| row.time);
        session_rows.sort_by_key(|row| row.time);
        self.failed_logins.sort_by_key(|row| row.time);
        self.reads.sort_by_key(|row| row.time);

        let edges = streams::enrolled_edges(&events);
        let is_day = false;
        let tables = PopulationTables {
            settings: settings.clone(),
            statements: statement_rows,
            access,
            sessions: session_rows,
            connections_refused: self.failed_logins,
            approvals,
            approval_uses,
            accounts,
            account_changes,
            rule_changes,
            crypto_modules: changes::crypto_module_rows(&events, settings),
            refused_commands: changes::refused_command_rows(&events, settings, &mut names),
            streams: streams.stream_rows(&edges, settings, is_day),
            server_sessions: servers.daily_rows(settings, &mut names),
            server_roles: servers.role_rows(&mut names),
            record_reads: self.reads,
            alerts: alerts::alert_rows(&events, settings, &mut names),
            detection_days: alerts::detection_days(&events, settings),
            review_items: reviews::review_item_rows(&events, settings, &mut names),
            deployments: deployments::deployment_rows(&events, settings, &mut names),
        };

        // Only FedRAMP requires the result of each test for each day.
        let mut days = Vec::new();
        if options.framework == Framework::Fedramp {
            let history =
                days::DailyHistory { accounts: histories, sessions, streams: &streams, edges };
            days = history.daily_results(&tables, &mut names);
        }

        let without_accounts = servers::databases_without_accounts(&events, settings.period_start);
        let uncounted_databases =
            servers.databases_without_final_reading(&tables.sessions, settings.period_end);

        FoldOutput {
            uncounted_databases,
            without_accounts,
            tables,
            days,
            streams: streams.into_totals(),
            roots: self.roots,
            size: self.tree.size(),
            counts: self.counts,
            redacted_counts: self.redacted_counts,
            unknown_leavers,
            first_record: self.first_record,
            events_missing: first_event_sequence_gap(&events),
        }
    }
}

/// Puts the events in time order and keeps one copy of each.
fn sort_and_deduplicate_events(events: &mut Vec<TimedEvent>) {
    // Several nodes may ship the same event, and a restored log ships its events again.
    events.sort_by_key(|event| (event.at, event.body.event_seq));
    events.dedup_by_key(|event| event.body.hash);
}

/// Returns the first gap in the event numbers, which start at 1.
fn first_event_sequence_gap(events: &[TimedEvent]) -> Option<(u64, u64)> {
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

/// Returns the string at `path`, or an empty string.
fn json_str_at<'v>(value: &'v serde_json::Value, path: &str) -> &'v str {
    value.pointer(path).and_then(serde_json::Value::as_str).unwrap_or_default()
}

/// Returns the integer at `path`, or 0.
fn json_int_at(value: &serde_json::Value, path: &str) -> i64 {
    value.pointer(path).and_then(serde_json::Value::as_i64).unwrap_or_default()
}

/// Returns the strings in the array at `path`.
fn json_strings_at<'v>(value: &'v serde_json::Value, path: &str) -> Vec<&'v str> {
    let items = value.pointer(path).and_then(serde_json::Value::as_array);
    items.into_iter().flatten().filter_map(serde_json::Value::as_str).collect()
}

/// Returns `None` for an empty string.
fn shared_str_if_non_empty(text: &str) -> Option<SharedStr> {
    (!text.is_empty()).then(|| text.into())
}
