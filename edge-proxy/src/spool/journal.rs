//! The implementation of the session core's `Journal`, which writes audit records to the spool.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicI64, AtomicU64, Ordering};

use writ_audit::disclosure::{DisclosureRef, PossibleDisclosure, encode_disclosure};
use writ_audit::lineage::{FlowRef, encode_flow};
use writ_audit::record::{
    ConnectionRefused, RecordGap, SessionClosed, SessionOpened, SourceStarted,
};
use writ_audit::{
    EncodedInputs, IntentRef, NO_SALT, OutcomeRef, Record, RecordBody, RecordHeader, SaltedDigest,
    SessionProfile, encode_facts, encode_intent, encode_outcome, is_unnumbered_stream,
};
use writ_enforcement::{Journal, JournalFull};
use writ_model::Timestamp;
use writ_model::config::DatabaseEngine;
use writ_node::Clock;

use crate::database::AuditRecordSink;
use crate::spool::facts_dedup::{WrittenFacts, period_number};
use crate::spool::quotas::{SpoolQuota, SpoolQuotas};
use crate::spool::{Spool, SpoolFull, SpoolRecoveryReport};
use crate::telemetry::metrics::{EdgeMetrics, StatementMetrics};
use crate::telemetry::{SessionTrace, Telemetry};

/// Percentage of the spool that intents may not use. It leaves room for their outcomes and for
/// session records.
const RESERVE_PERCENT: u64 = 5;

/// Length at which an unauthenticated client's user and database names are truncated in records, in
/// bytes. Valid names are shorter.
const UNAUTHENTICATED_NAME_BYTES_MAX: usize = 256;

/// Minimum interval between gap records, in microseconds, so that repeated refusals cannot fill the
/// spool with them.
const GAP_RECORD_INTERVAL_US: i64 = 10_000_000;

/// The state that all sessions' journals share.
struct JournalState {
    spool: Spool,
    metrics: Arc<EdgeMetrics>,
    quotas: SpoolQuotas,
    /// Number of refused connections that went unrecorded since the last recorded one.
    refusals_unwritten: AtomicU64,
    /// Number of records dropped for lack of space since the last gap record.
    lost_since_gap: AtomicU64,
    /// Time of the last gap record, in microseconds of Unix time.
    last_gap_at: AtomicI64,
    telemetry: Option<Telemetry>,
    facts: WrittenFacts,
    /// Set once the `SourceStarted` record is written. Server records are rejected until then.
    has_started: AtomicBool,
}

/// Writes audit records to the spool. It is cheap to clone.
#[derive(Clone)]
pub struct SpoolJournal {
    shared: Arc<JournalState>,
    statement_metrics: Arc<StatementMetrics>,
    /// The spool quota of the session's user. Outside a session, it is the quota of all
    /// unauthenticated clients.
    quota: SpoolQuota,
    /// The session's trace, if tracing is enabled.
    trace: Option<Box<SessionTrace>>,
    /// Tells the session's client what each intent records as masked.
    pub(crate) masked_columns_report: Option<tokio::sync::watch::Sender<Vec<String>>>,
}

impl SpoolJournal {
    /// Creates a journal on `spool`. With `telemetry`, recorded statements also produce spans.
    #[must_use]
    pub fn new(spool: Spool, metrics: Arc<EdgeMetrics>, telemetry: Option<Telemetry>) -> Self {
        let common = JournalState {
            spool,
            metrics,
            quotas: SpoolQuotas::default(),
            refusals_unwritten: AtomicU64::new(0),
            lost_since_gap: AtomicU64::new(0),
            last_gap_at: AtomicI64::new(i64::MIN),
            telemetry,
            facts: WrittenFacts::default(),
            has_started: AtomicBool::new(false),
        };

        let statement_metrics = Arc::default();
        let quota = SpoolQuota::default();
        Self {
            shared: Arc::new(common),
            statement_metrics,
            quota,
            trace: None,
            masked_columns_report: None,
        }
    }

    /// Returns the span sink, if tracing is enabled.
    #[must_use]
    pub fn telemetry(&self) -> Option<&Telemetry> {
        self.shared.telemetry.as_ref()
    }

    /// Returns a journal for one session, with that session's metrics, spool quota and trace.
    #[must_use]
    pub fn for_session(&self, profile: &SessionProfile, engine: DatabaseEngine) -> Self {
        let shared = Arc::clone(&self.shared);
        let statement_metrics =
            Arc::new(shared.metrics.statement_metrics(&profile.database, &profile.principal));
        let quota = shared.quotas.for_session(profile);
        let trace = shared
            .telemetry
            .as_ref()
            .map(|telemetry| Box::new(telemetry.trace_session(profile, engine)));
        Self { shared, statement_metrics, quota, trace, masked_columns_report: None }
    }

    /// Returns the session's trace, if tracing is enabled.
    pub fn trace(&mut self) -> Option<&mut SessionTrace> {
        self.trace.as_deref_mut()
    }

    /// Returns the metrics that count the session's statements.
    #[must_use]
    pub fn statement_metrics(&self) -> &StatementMetrics {
        &self.statement_metrics
    }

    /// Writes a record that is not on the hot path.
    pub fn write_record(&self, at: Timestamp, body: RecordBody) {
        self.shared.write_gap_record(at);
        let counts = SpoolQuotas::are_enforced(&self.shared.spool);
        let salt = writ_node::random::bytes();
        let mut bytes = 0;
        let written = self.shared.spool.append(at, |header, out| {
            let before = out.len();
            let record = Record { source: header.source.to_owned(), seq: header.seq, at, body };
            record.encode(salt, out);
            bytes = out.len() - before;
        });
        match written {
            Ok(seq) if counts => self.quota.charge(seq, bytes),
            Ok(_) => {}
            Err(_full) => self.count_lost_record(),
        }
    }

    /// Writes this process's start to the audit log. If `recovered` shows that records may have
    /// been lost from the spool (the log's files on local disk), a gap record follows to disclose
    /// that.
    pub fn record_process_start(
        &self,
        at: Timestamp,
        environment: &str,
        recovered: &SpoolRecoveryReport,
    ) {
        let SpoolRecoveryReport { was_clean_shutdown, is_empty, torn_bytes, .. } = *recovered;
        let last_seq_before_start = self.shared.spool.last_seq();
        let version = env!("CARGO_PKG_VERSION").to_owned();
        let environment = environment.to_owned();
        let started = SourceStarted { version, environment, was_clean_shutdown };
        self.write_record(at, RecordBody::SourceStarted(started));

        if torn_bytes > 0 {
            let reason = format!("the last {torn_bytes} bytes of the spool were damaged");
            self.record_loss_of_unknown_size(at, reason);
        }

        // An empty spool is normal at the first start, but otherwise suggests a lost disk. A
        // nonzero sequence number shows that the central store has earlier records of this edge. An
        // "unnumbered" stream is used when the store could not be asked, so a loss is possible too.
        let may_have_lost_disk = is_empty
            && (last_seq_before_start > 0 || is_unnumbered_stream(self.shared.spool.source_name()));
        if may_have_lost_disk {
            let reason = "the edge began with an empty disk: what it had not shipped before, if there was any".to_owned();
            self.record_loss_of_unknown_size(at, reason);
        }

        // Records about database servers are accepted from now on.
        self.shared.has_started.store(true, Ordering::Relaxed);
    }

    /// Writes a gap record with a count of 0, which means that the number of records is unknown.
    fn record_loss_of_unknown_size(&self, at: Timestamp, reason: String) {
        self.write_record(at, RecordBody::Gap(RecordGap::unnumbered(0, reason)));
        self.shared.metrics.spool_losses.add(1);
    }

    /// Returns a sink for records about database servers. It rejects them until the start is
    /// recorded.
    #[must_use]
    pub fn database_server_record_sink(&self, clock: &Clock) -> AuditRecordSink {
        let journal = self.clone();
        let clock = Arc::clone(clock);
        Arc::new(move |body| {
            let is_taken = journal.shared.has_started.load(Ordering::Relaxed);
            if is_taken {
                journal.write_record(clock(), body);
            }
            is_taken
        })
    }

    /// Records a refused connection.
    ///
    /// Unauthenticated clients cannot be limited individually, so they share one spool quota.
    /// Refusals beyond the quota are only counted, and the next one that is recorded includes the
    /// count.
    pub fn record_connection_refused(&self, at: Timestamp, mut refused: ConnectionRefused) {
        self.shared.metrics.connections_refused.add(1);

        // The client chose these names, so their length is limited.
        for name in [&mut refused.user, &mut refused.database] {
            if name.len() > UNAUTHENTICATED_NAME_BYTES_MAX {
                name.truncate(name.floor_char_boundary(UNAUTHENTICATED_NAME_BYTES_MAX));
                name.push('…');
            }
        }

        let unwritten = &self.shared.refusals_unwritten;
        let spool = &self.shared.spool;
        let is_over_quota = SpoolQuotas::are_enforced(spool) && !self.quota.has_room(spool);
        if is_over_quota {
            unwritten.fetch_add(1, Ordering::Relaxed);
            return;
        }

        let unwritten_count = unwritten.swap(0, Ordering::Relaxed);
        if unwritten_count > 0 {
            let note = format!(
                "; before it {unwritten_count} others were refused, and the spool had no room for them"
            );
            refused.reason.push_str(&note);
        }
        self.write_record(at, RecordBody::ConnectionRefused(refused));
    }

    /// Records that a session opened.
    pub fn record_session_opened(&self, at: Timestamp, opened: SessionOpened) {
        self.write_record(at, RecordBody::SessionOpened(opened));
    }

    /// Records that a session closed.
    pub fn record_session_closed(&self, at: Timestamp, closed: SessionClosed) {
        self.write_record(at, RecordBody::SessionClosed(closed));
    }

    /// Writes the facts that an intent refers to, unless the spool already has them.
    #[cold]
    fn write_statement_facts_once(
        &self,
        at: Timestamp,
        inputs: &EncodedInputs,
        reserve_bytes: u64,
        counts: bool,
    ) -> Result<(), SpoolFull> {
        self.shared.facts.write_once_per_period(inputs, period_number(at), || {
            let mut bytes = 0;
            let encode = |header: RecordHeader<'_>, out: &mut Vec<u8>| {
                let before = out.len();
                encode_facts(header, inputs, out);
                bytes = out.len() - before;
            };
            let seq = self.shared.spool.append_leaving_free_bytes(reserve_bytes, at, encode)?;
            if counts {
                self.quota.charge(seq, bytes);
            }
            Ok(())
        })
    }

    /// Appends an intent, the audit record that is written before a statement runs, and returns its
    /// sequence number.
    ///
    /// Fails unless `reserve_bytes` of the spool (the log's disk space) stay free. If
    /// `is_quota_enforced`, the record's size is charged to the user's share of that space.
    fn append_intent(
        &self,
        at: Timestamp,
        intent: &IntentRef<'_>,
        reserve_bytes: u64,
        is_quota_enforced: bool,
    ) -> Result<u64, SpoolFull> {
        // The inputs of the policy decision are a separate record that many intents refer to. It is
        // written once per period of time, before the first of them.
        if let Some(inputs) = intent.inputs
            && inputs.written_period() != period_number(at)
        {
            self.write_statement_facts_once(at, inputs, reserve_bytes, is_quota_enforced)?;
        }

        // The seal is a salted digest for the record. It is computed before the spool is locked, so
        // that other sessions do not wait for it.
        let seal = SaltedDigest::for_intent(intent, writ_node::random::bytes());

        // Measure the record while encoding it, so that the quota can be charged for it.
        let mut record_bytes = 0;
        let encode = |header: RecordHeader<'_>, out: &mut Vec<u8>| {
            let start = out.len();
            encode_intent(header, intent, seal.as_ref(), out);
            record_bytes = out.len() - start;
        };

        let seq = self.shared.spool.append_leaving_free_bytes(reserve_bytes, at, encode)?;
        if is_quota_enforced {
            self.quota.charge(seq, record_bytes);
        }
        Ok(seq)
    }

    fn count_lost_record(&self) {
        // E6: a loss is never silent. It shows in the metrics, and statements are refused while the
        // spool is full.
        self.shared.metrics.records_lost.add(1);
        self.shared.lost_since_gap.fetch_add(1, Ordering::Relaxed);
        tracing::error!("the audit spool is full or has failed: a record was not written");
    }
}

impl JournalState {
    fn bytes_reserved_for_outcomes(&self) -> u64 {
        self.spool.bytes_max() / 100 * RESERVE_PERCENT
    }

    /// Writes a gap record, which tells the audit log's readers how many records were dropped
    /// because the local spool was full (L1). Does nothing if none were dropped.
    fn write_gap_record(&self, at: Timestamp) {
        if self.lost_since_gap.load(Ordering::Relaxed) == 0 {
            return;
        }

        // Gap records are spaced out, so that repeated refusals cannot fill the spool with them.
        let previous_gap_at = self.last_gap_at.load(Ordering::Relaxed);
        let is_due = at.0.saturating_sub(previous_gap_at) >= GAP_RECORD_INTERVAL_US;
        if !is_due {
            return;
        }

        // Several threads can get here. The one that updates `last_gap_at` writes the record.
        let claim = self.last_gap_at.compare_exchange(
            previous_gap_at,
            at.0,
            Ordering::Relaxed,
            Ordering::Relaxed,
        );
        if claim.is_err() {
            return;
        }

        let lost_count = self.lost_since_gap.swap(0, Ordering::Relaxed);
        let reason = "the spool had no room; statements among them were refused".to_owned();
        let body = RecordBody::Gap(RecordGap::unnumbered(lost_count, reason));
        let reserve_bytes = self.bytes_reserved_for_outcomes();
        let written = self.spool.append_leaving_free_bytes(reserve_bytes, at, |header, out| {
            let record = Record { source: header.source.to_owned(), seq: header.seq, at, body };
            record.encode(NO_SALT, out);
        });

        // If there is still no space, undo the claim so that a later call tries again.
        if written.is_err() {
            self.lost_since_gap.fetch_add(lost_count, Ordering::Relaxed);
            self.last_gap_at.store(previous_gap_at, Ordering::Relaxed);
        }
    }

    /// Counts a statement that is refused because it cannot be recorded.
    fn count_spool_full_refusal(&self) -> JournalFull {
        self.metrics.statements_unrecorded.add(1);
        self.lost_since_gap.fetch_add(1, Ordering::Relaxed);
        JournalFull
    }
}

impl Journal for SpoolJournal {
    /// Writes an intent, the audit record that precedes a statement, and returns its sequence
    /// number. Fails if the spool (the audit log's local disk space) has no room for it.
    fn write_intent(&mut self, at: Timestamp, intent: &IntentRef<'_>) -> Result<u64, JournalFull> {
        // If records were dropped earlier, the log must say so first.
        self.shared.write_gap_record(at);

        // Running statements must be able to record their outcomes, so an intent leaves room for
        // those. When space is short, it must also fit the user's share of the spool.
        let reserve_bytes = self.shared.bytes_reserved_for_outcomes();
        let is_quota_enforced = SpoolQuotas::are_enforced(&self.shared.spool);
        if is_quota_enforced && !self.quota.has_room(&self.shared.spool) {
            return Err(self.shared.count_spool_full_refusal());
        }

        let Ok(seq) = self.append_intent(at, intent, reserve_bytes, is_quota_enforced) else {
            return Err(self.shared.count_spool_full_refusal());
        };

        // Count the statement under its decision.
        self.shared.metrics.statements.add(1);
        let decision_counter = match intent.decision_label {
            "mask" => &self.statement_metrics.masked,
            "hold" => &self.statement_metrics.held,
            "deny" => &self.statement_metrics.denied,
            _ => &self.statement_metrics.allowed,
        };
        decision_counter.add(1);

        if let Some(trace) = &mut self.trace {
            trace.record_intent(at, intent);
        }

        // Tell a client that has asked for it which columns the intent records as masked.
        if let Some(report) = &self.masked_columns_report {
            let profile = intent.profile.decode_profile();
            let masked_columns = profile.map(|profile| profile.masked_columns).unwrap_or_default();
            report.send_replace(masked_columns);
        }
        Ok(seq)
    }

    fn write_outcome(&mut self, at: Timestamp, outcome: &OutcomeRef<'_>) {
        self.statement_metrics.statement.observe_us(outcome.duration_us);
        if let Some(trace) = &mut self.trace {
            trace.record_outcome(at, outcome);
        }
        self.shared.write_gap_record(at);
        if self.shared.spool.append(at, |header, out| encode_outcome(header, outcome, out)).is_err()
        {
            self.count_lost_record();
        }
    }

    fn write_flow(&mut self, at: Timestamp, flow: &FlowRef<'_>) {
        let reserve_bytes = self.shared.bytes_reserved_for_outcomes();
        let appended =
            self.shared.spool.append_leaving_free_bytes(reserve_bytes, at, |header, out| {
                encode_flow(header, flow, out)
            });
        if appended.is_err() {
            self.count_lost_record();
        }
    }

    fn write_disclosure(&mut self, at: Timestamp, disclosure: &DisclosureRef<'_>) {
        let spool = &self.shared.spool;
        let counts = SpoolQuotas::are_enforced(spool);
        let salt = writ_node::random::bytes();
        let append = |disclosure: &DisclosureRef<'_>, reserve_bytes| {
            let mut bytes = 0;
            let seq = spool.append_leaving_free_bytes(reserve_bytes, at, |header, out| {
                let before = out.len();
                encode_disclosure(header, disclosure, salt, out);
                bytes = out.len() - before;
            });
            if let (Ok(seq), true) = (&seq, counts) {
                self.quota.charge(*seq, bytes);
            }
            seq.is_ok()
        };

        let is_written = (!counts || self.quota.has_room(spool))
            && append(disclosure, self.shared.bytes_reserved_for_outcomes());
        let possible = disclosure.possible.or(Some(PossibleDisclosure::Limit));
        if !is_written && !append(&DisclosureRef { digests: &[], possible, ..*disclosure }, 0) {
            self.count_lost_record();
        }
    }
}

#[cfg(test)]
mod tests {
    use writ_audit::{ServerDatabase, ServerRoles};

    use super::*;
    use crate::spool::SpoolConfig;

    /// A journal on a small spool.
    fn journal() -> (tempfile::TempDir, Spool, SpoolJournal) {
        let directory = tempfile::tempdir().expect("a directory");
        let config = SpoolConfig {
            dir: directory.path().to_owned(),
            source: "edge-1".into(),
            bytes_max: 1024 * 1024,
            segment_bytes: 16 * 1024,
        };
        let (spool, _) = Spool::open(config).expect("open");
        let journal = SpoolJournal::new(spool.clone(), Arc::default(), None);
        (directory, spool, journal)
    }

    fn gaps(spool: &Spool) -> Vec<String> {
        let framed = spool.read_after(spool.acknowledged_position().seq, usize::MAX).expect("read");
        let records = framed.iter().map(|frame| Record::decode(&frame.bytes).expect("a record"));
        let gap = |record: Record| match record.body {
            RecordBody::Gap(gap) => Some(gap.to_string()),
            _ => None,
        };
        records.filter_map(gap).collect()
    }

    #[test]
    fn dropped_records_get_one_gap_record_once_space_is_free() {
        let (_directory, spool, journal) = journal();
        let closed = |n: i64| {
            let reason = "x".repeat(4_000);
            let session = "s-1".parse().expect("an id");
            let closed = SessionClosed { session, reason, statements: 1, duration_us: 1 };
            journal.record_session_closed(Timestamp(n), closed);
        };
        while journal.shared.metrics.records_lost.get() < 7 {
            closed(0);
        }
        assert_eq!(gaps(&spool), [""; 0], "there is no room to say so");
        spool.acknowledge(spool.last_seq());
        while !spool.has_free_bytes(spool.bytes_max() / 2) {
            std::thread::yield_now();
        }
        closed(1);
        closed(2);
        let text = "7 records were lost: the spool had no room; statements among them were refused";
        assert_eq!(gaps(&spool), [text], "once");
    }

    #[test]
    fn startup_writes_gap_records_for_losses_found_in_recovery() {
        let (_directory, spool, journal) = journal();
        let found = |is_empty, torn_bytes| SpoolRecoveryReport {
            last_seq: 0,
            was_clean_shutdown: false,
            torn_bytes,
            is_empty,
        };
        journal.record_process_start(Timestamp(0), "prod", &found(true, 0));
        assert_eq!(gaps(&spool), [""; 0], "the first start of all");
        journal.record_process_start(Timestamp(0), "prod", &found(false, 0));
        assert_eq!(gaps(&spool), [""; 0], "a process was killed, and nothing is lost");
        journal.record_process_start(Timestamp(0), "prod", &found(true, 12));
        let expected = [
            "records were lost: the last 12 bytes of the spool were damaged",
            "records were lost: the edge began with an empty disk: what it had not shipped before, if there was any",
        ];
        assert_eq!(gaps(&spool), expected);
    }

    #[test]
    fn server_records_are_rejected_until_the_start_is_recorded() {
        let (_directory, spool, journal) = journal();
        let clock: Clock = Arc::new(|| Timestamp(1));
        let records = journal.database_server_record_sink(&clock);
        let server_record = || {
            let target = ServerDatabase {
                database: "shop".parse().expect("an id"),
                environment: "prod".parse().expect("an id"),
                server: "db:5432/shop".into(),
            };
            RecordBody::ServerRoles(ServerRoles {
                target,
                main_login: Default::default(),
                limited_roles: Default::default(),
                roles: Default::default(),
                omitted_count: Default::default(),
            })
        };
        assert!(!records(server_record()), "the start comes first");
        let found = SpoolRecoveryReport {
            last_seq: 0,
            was_clean_shutdown: true,
            torn_bytes: 0,
            is_empty: true,
        };
        journal.record_process_start(Timestamp(0), "prod", &found);
        let before = spool.last_seq();
        assert!(records(server_record()));
        assert_eq!(spool.last_seq(), before + 1);
    }

    #[test]
    fn refused_connections_cannot_fill_the_spool() {
        let (_directory, spool, journal) = journal();
        let refused = || ConnectionRefused {
            client_address: "10.0.0.1:1".into(),
            user: "u".repeat(5_000),
            database: "d".repeat(5_000),
            sqlstate: "28000".into(),
            reason: "this edge requires TLS".into(),
        };
        for _ in 0..10_000 {
            journal.record_connection_refused(Timestamp(0), refused());
        }
        let left = spool.bytes_max() / 100 * 30;
        assert!(spool.has_free_bytes(left), "{:?}", spool.stats());
        assert_eq!(journal.shared.metrics.records_lost.get(), 0);
        let unwritten = || journal.shared.refusals_unwritten.load(Ordering::Relaxed);
        assert!(unwritten() > 1_000);
        spool.acknowledge(spool.last_seq());
        journal.record_connection_refused(Timestamp(0), refused());
        assert_eq!(unwritten(), 0, "the next record tells");
    }
}
