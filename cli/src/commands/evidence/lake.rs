//! Reads records and checkpoints from the lake through SQL, with an auditor's privileges. The lake logs each query.

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use tokio_postgres::SimpleQueryRow;
use writ_audit::witness::CheckpointNote;
use writ_audit::{
    ControlEvent, MerkleFrontier, MerkleHash, NO_SALT, Record, RecordBody, SignedCheckpoint,
};
use writ_evidence::checkpoints::CLOCK_SKEW_MARGIN_US;
use writ_evidence::moment::DAY_US;
use writ_evidence::tables::PeriodSettings as Period;
use writ_evidence::{
    Anchor, CheckpointRange, Evidence, ExportOptions, Moment, PackWriter, StoredRecord,
};
use writ_lake_client::LakeReader;
use writ_lake_client::columns::{
    decode_hash, decode_hex, invalid_column_error, parse_timestamp, parse_u64, required_column_text,
};

use super::directory::StagingDirectory;
use crate::args::LakeAddress;
use crate::commands::audit;
use crate::failure::{Failure, Result};
use crate::output::print_note;
use crate::settings::ClientSettings;

/// Number of records fetched per query.
const RECORDS_PER_QUERY: u64 = 20_000;
/// Interval between progress messages.
const PROGRESS_INTERVAL: Duration = Duration::from_secs(5);
/// Maximum wait for the lake's next checkpoint. The lake normally signs every few seconds.
const CHECKPOINT_TIMEOUT: Duration = Duration::from_secs(60);
/// Maximum wait for the cosignatures of a checkpoint. The lake normally submits one every minute.
const COSIGNATURE_TIMEOUT: Duration = Duration::from_secs(90);
const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// Time allowed for late records to arrive after the period ends, in microseconds.
const LATE_RECORD_GRACE_US: i64 = DAY_US;
/// A connection to a lake, for one export.
pub(super) struct EvidenceReader {
    lake: LakeReader,
    /// Included in the first query, so that the audit log records the purpose.
    purpose: String,
}

/// Returns the query for the records from index `from` up to, but not including, `to`.
///
/// Before `start_index`, it selects only the content of control events, and that of sessions and
/// server roles since `dormancy_start`. For events that the lake redacts, it also selects the
/// columns from which [`record_from_row`] rebuilds them.
fn export_query(from: u64, to: u64, start_index: u64, dormancy_start: Moment) -> String {
    let hidden = "event_kind = 'database_set'";
    format!(
        "SELECT lake_index, leaf, CASE WHEN lake_index >= {start_index} OR kind = 'control_event' OR kind IN ('session_opened', 'server_roles') AND \"at\" >= '{dormancy_start}' THEN record END AS record, \
         CASE WHEN {hidden} THEN payload END AS payload, CASE WHEN {hidden} THEN event_seq END AS event_seq, CASE WHEN {hidden} THEN event_kind END AS event_kind, \
         CASE WHEN {hidden} THEN actor END AS actor, CASE WHEN {hidden} THEN event_hash END AS event_hash, CASE WHEN {hidden} THEN source END AS source, \
         CASE WHEN {hidden} THEN seq END AS seq, CASE WHEN {hidden} THEN \"at\" END AS \"at\" \
         FROM records WHERE lake_index >= {from} AND lake_index < {to} ORDER BY lake_index"
    )
}

/// Converts a row that was exported from the lake (the audit log's server) to a record.
///
/// Every row has the record's index and its leaf hash in the log's Merkle tree. The content is
/// complete, redacted, or absent if the export needs only the hash.
fn record_from_row(row: &SimpleQueryRow) -> Result<StoredRecord> {
    let index = parse_u64(row, "lake_index")?;
    let leaf_hex = required_column_text(row, "leaf")?;
    let leaf = MerkleHash(decode_hash(leaf_hex, "leaf")?);
    let optional_column = |column: &str| row.try_get(column).ok().flatten();

    // Normally the row has the complete record.
    if let Some(record_hex) = optional_column("record") {
        let bytes = decode_hex(record_hex, "record")?;
        return Ok(StoredRecord { index, leaf, bytes: Some(bytes) });
    }

    // With neither `record` nor `payload`, the row has no content.
    let Some(payload) = optional_column("payload") else {
        return Ok(StoredRecord { index, leaf, bytes: None });
    };

    // The lake withholds the original bytes of a control-plane event that contains database
    // addresses, and returns a redacted payload. The record is rebuilt from the separate columns.
    let event = ControlEvent {
        event_seq: parse_u64(row, "event_seq")?,
        kind: required_column_text(row, "event_kind")?.to_owned(),
        actor: required_column_text(row, "actor")?.to_owned(),
        payload: payload.to_owned(),
        hash: decode_hash(required_column_text(row, "event_hash")?, "event_hash")?,
    };
    let record = Record {
        source: required_column_text(row, "source")?.to_owned(),
        seq: parse_u64(row, "seq")?,
        at: parse_timestamp(row, "at")?,
        body: RecordBody::ControlEvent(event),
    };
    Ok(StoredRecord { index, leaf, bytes: Some(record.to_bytes(NO_SALT)) })
}

impl EvidenceReader {
    /// Connects as the signed-in user, who must be allowed to read all records.
    pub(super) async fn connect(
        settings: &ClientSettings,
        lake: &LakeAddress,
        purpose: &str,
    ) -> Result<Self> {
        let client = audit::connect(settings, lake).await?;
        if let Some(scope) = audit::query_read_restriction(&client).await? {
            return Err(Failure::other(format!(
                "you can read only records that are {scope}, but evidence needs all records; members of `auditors` and `admins` may export it"
            )));
        }
        Ok(Self { lake: LakeReader::new(client), purpose: format!("writ evidence: {purpose}") })
    }

    /// Returns the principal that this connection is authenticated as.
    pub(super) async fn current_user(&self) -> Result<Option<String>> {
        let mut user = None;
        let take = |row: &SimpleQueryRow| {
            user = row.get(0).map(str::to_owned);
            Ok::<_, Failure>(())
        };
        self.lake.for_each_row("SELECT current_user", take).await?;
        Ok(user)
    }

    /// Waits for a checkpoint that covers all current records and is dated `end` or later.
    async fn wait_for_checkpoint(&self, end: Moment) -> Result<()> {
        let purpose = self.purpose.replace('\'', "''");
        // The lake logs this query with the user's name.
        let count = format!("SELECT max(lake_index) + 1, '{purpose}' AS purpose FROM records");
        let records = self.lake.query_number(&count).await?.unwrap_or(0);
        // This query is itself logged, so a new checkpoint will follow.
        let signed = format!("SELECT max(tree_size) FROM checkpoints WHERE time >= '{end}'");
        let begun = Instant::now();
        while self.lake.query_number(&signed).await?.unwrap_or(0) < records {
            if begun.elapsed() > CHECKPOINT_TIMEOUT {
                return Err(Failure::other(
                    "timed out waiting for a signed checkpoint; only members of `auditors` and `admins` may read checkpoints",
                ));
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
        Ok(())
    }

    /// Waits until enough witnesses have cosigned a checkpoint that covers at least `records`
    /// records. A checkpoint is a signed hash of the audit log, and witnesses are independent
    /// servers that confirm it.
    ///
    /// Returns the cosigned checkpoint, which is called a note. Returns `None` if there are no
    /// witnesses, if they are all failing, or after a timeout.
    async fn wait_for_cosignatures(&self, records: u64) -> Result<Option<CheckpointNote>> {
        // The origin is the log's name in a note. Notes with an earlier origin date from before the
        // lake was restored, so only the origin that the witnesses now follow is accepted.
        let is_current = "origin IN (SELECT origin FROM witnessed_checkpoints WHERE tree_size IN (SELECT tree_size FROM witnesses))";
        let condition = format!(
            "WHERE has_quorum AND tree_size >= {records} AND {is_current} ORDER BY tree_size LIMIT 1"
        );

        let started = Instant::now();
        let mut has_announced_wait = false;
        loop {
            let mut notes = self.lake.fetch_notes(&condition).await?;
            if let Some(note) = notes.pop() {
                return Ok(Some(note));
            }

            let failures_query = "SELECT min(failures) FROM witnesses";
            let Some(fewest_failures) = self.lake.query_number(failures_query).await? else {
                // The lake has no witnesses.
                return Ok(None);
            };

            // `failures` counts the rounds that a witness has missed in a row. If even the best
            // witness has missed more than one, waiting for the timeout is pointless.
            let are_all_failing = fewest_failures > 1;
            if are_all_failing || started.elapsed() > COSIGNATURE_TIMEOUT {
                print_note(
                    "warning: the pack has no cosignatures, because too few witnesses cosign; see the lake's table `witnesses`",
                );
                return Ok(None);
            }

            if !has_announced_wait {
                has_announced_wait = true;
                print_note("waiting for the witnesses to cosign the last checkpoint");
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }

    /// Returns an anchor for the latest checkpoint.
    pub(super) async fn latest_checkpoint_anchor(&self) -> Result<Anchor> {
        self.wait_for_checkpoint(Moment::from_micros(0)).await?;
        let newest = self.lake.find_checkpoint("ORDER BY number DESC").await?;
        let (signed, _) = newest.ok_or_else(|| Failure::other("the lake has no records"))?;
        Ok(Anchor::from_checkpoint(&signed.content, &signed.key))
    }

    /// Returns the two checkpoints (signed Merkle roots of the audit log) that enclose `period`. An
    /// export contains the records between them.
    ///
    /// Also returns the hashes that stand in for the oldest records if retention has deleted those.
    /// A verifier needs them to recompute the roots.
    pub(super) async fn enclosing_checkpoints(
        &self,
        period: &Period,
    ) -> Result<(CheckpointRange, MerkleFrontier)> {
        self.wait_for_checkpoint(period.period_end).await?;

        // When retention deletes the oldest records, it leaves a proof with their subtree hashes.
        let retention_proof = self.lake.fetch_retention_proof().await?;
        let removed_prefix = match &retention_proof {
            Some(proof) => MerkleFrontier::from_bytes(&proof.frontier)
                .map_err(|_| invalid_column_error("proof"))?,
            None => MerkleFrontier::default(),
        };

        let mut first = self.checkpoint_before(period, removed_prefix.size()).await?;
        let (mut last, key_text) = self.checkpoint_after(period).await?;

        // Witnesses are independent servers that cosign checkpoints. A cosigned checkpoint is
        // stronger evidence, so one that covers at least the same records replaces `last`.
        let cosigned = self.wait_for_cosignatures(last.content.tree_size).await?;
        if let Some(note) = &cosigned {
            let same_tree = format!("WHERE tree_size = {} AND root = '{}'", note.size, note.root);
            let Some((checkpoint, _)) = self.lake.find_checkpoint(&same_tree).await? else {
                return Err(Failure::other(
                    "the lake does not have the checkpoint that its witnesses cosigned; run `writ audit verify`",
                ));
            };
            last = checkpoint;
        }

        // A checkpoint also has `heads`, the last record of each source. The queries above do not
        // return those, so they are fetched separately.
        let proof = retention_proof.as_ref();
        last.content.heads = self.lake.fetch_source_heads(last.content.tree_size, proof).await?;
        if let Some(first) = &mut first {
            let tree_size = first.content.tree_size;
            first.content.heads = self.lake.fetch_source_heads(tree_size, proof).await?;
        }

        let key = match key_text {
            Some(text) => Some(text.parse().map_err(|_| invalid_column_error("public_key"))?),
            None => None,
        };
        Ok((CheckpointRange { first, last, key, cosigned }, removed_prefix))
    }

    /// Returns the last checkpoint (a signed hash of the audit log) before `period`, or `None` if
    /// the log started later.
    ///
    /// Retention has deleted the first `removed_count` records. An export can start only at a
    /// checkpoint after which every record remains, so this fails if there is no such checkpoint.
    async fn checkpoint_before(
        &self,
        period: &Period,
        removed_count: u64,
    ) -> Result<Option<SignedCheckpoint>> {
        // Clocks can differ, so the checkpoint must precede the period by a margin.
        let cutoff = period.period_start.plus_micros(-CLOCK_SKEW_MARGIN_US);
        let is_retained = format!("tree_size >= {removed_count}");
        let latest_before =
            format!("WHERE time < '{cutoff}' AND {is_retained} ORDER BY number DESC");
        if let Some((checkpoint, _)) = self.lake.find_checkpoint(&latest_before).await? {
            return Ok(Some(checkpoint));
        }

        // If nothing was removed, the pack can start with the lake's first record.
        if removed_count == 0 {
            return Ok(None);
        }

        // Otherwise the period is incomplete. Tell the user from when the log is complete.
        let earliest_retained = format!("WHERE {is_retained} ORDER BY number");
        let mut hint = String::new();
        if let Some((checkpoint, _)) = self.lake.find_checkpoint(&earliest_retained).await? {
            let time = Moment::from(checkpoint.content.at);
            hint = format!("; the log is complete from {}", time.short());
        }
        Err(Failure::other(format!(
            "retention has removed records of this period{hint}; choose a later --from"
        )))
    }

    /// Returns the first checkpoint after the period and the grace time for late records, or else
    /// the newest checkpoint. Also returns the lake's public key.
    async fn checkpoint_after(
        &self,
        period: &Period,
    ) -> Result<(SignedCheckpoint, Option<String>)> {
        let cutoff = period.period_end.plus_micros(LATE_RECORD_GRACE_US);
        let earliest_after = format!("WHERE time >= '{cutoff}' ORDER BY number");
        if let Some(checkpoint_and_key) = self.lake.find_checkpoint(&earliest_after).await? {
            return Ok(checkpoint_and_key);
        }

        let newest = self.lake.find_checkpoint("ORDER BY number DESC").await?;
        newest.ok_or_else(|| Failure::other("the lake has no records"))
    }

    /// Writes an evidence pack, a directory that an auditor can verify offline, into `staging`. It
    /// has all audit records between `checkpoints`, and the earlier ones that the compliance tests
    /// need.
    ///
    /// `removed` has the Merkle hashes that stand in for the records that retention has deleted.
    /// `borders` lists further log sizes at which a verifier must be able to compute the Merkle
    /// root.
    pub(super) async fn write_pack(
        &self,
        options: &ExportOptions,
        checkpoints: &CheckpointRange,
        removed: &MerkleFrontier,
        borders: BTreeSet<u64>,
        staging: &StagingDirectory,
    ) -> Result<Evidence> {
        let to_failure = |error: writ_evidence::pack::PackError| Failure::other(error.to_string());
        let create = Box::new(|name: &str| staging.create_file(name));
        let mut pack =
            PackWriter::new(options, checkpoints, borders, create).map_err(to_failure)?;
        pack.add_retired_subtree_roots(removed).map_err(to_failure)?;

        let start_index = checkpoints.start_index();
        let end_index = checkpoints.end_index();

        // The test for dormant accounts also needs the sessions since this time.
        let dormancy_start = options.dormancy_window_start();

        // The Merkle root depends on every record, so reading starts at the oldest one that
        // remains. Before `start_index`, the query returns only the hash of most records.
        let mut from = removed.size();
        let mut last_progress_note = Instant::now();
        while from < end_index {
            let to = end_index.min(from + RECORDS_PER_QUERY);
            let query = export_query(from, to, start_index, dormancy_start);
            let add_row = |row: &SimpleQueryRow| {
                let record = record_from_row(row)?;
                pack.push(record).map_err(to_failure)
            };
            self.lake.for_each_row(&query, add_row).await?;
            from = to;

            if last_progress_note.elapsed() >= PROGRESS_INTERVAL {
                last_progress_note = Instant::now();
                print_note(&format!("read up to record {from} of {end_index}"));
            }
        }

        pack.finish().map_err(to_failure)
    }
}
