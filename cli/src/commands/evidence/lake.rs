//! Reads records and checkpoints from the lake through SQL, with an auditor's privileges. The lake logs each query.

use std::collections::BTreeSet;
use std::pin::pin;
use std::time::{Duration, Instant};

use futures::TryStreamExt;
use tokio_postgres::{SimpleQueryMessage, SimpleQueryRow};
use writ_audit::{
    ChainHash, Checkpoint, CheckpointHash, ControlEvent, KeyId, MerkleFrontier, MerkleHash, Record,
    RecordBody, Retirement, SignedCheckpoint, SignedRetirement, SourceHead,
};
use writ_evidence::checkpoints::BEFORE_US;
use writ_evidence::moment::DAY_US;
use writ_evidence::tables::PeriodSettings as Period;
use writ_evidence::{
    Anchor, CheckpointRange, Evidence, ExportOptions, Moment, PackWriter, StoredRecord,
};
use writ_model::Timestamp;

use super::directory::StagingDirectory;
use crate::args::LakeAddress;
use crate::commands::audit;
use crate::failure::{Failure, Result};
use crate::output::note;
use crate::pg_client;
use crate::settings::ClientSettings;

/// Number of records fetched per query.
const RECORDS_AT_ONCE: u64 = 20_000;
/// Interval between progress messages.
const SAID_EVERY: Duration = Duration::from_secs(5);
/// Maximum wait for the lake's next checkpoint. The lake normally signs every few seconds.
const SIGNED_WITHIN: Duration = Duration::from_secs(60);
const ASKED_EVERY: Duration = Duration::from_secs(1);
/// Time allowed for late records to arrive after the period ends, in microseconds.
const AFTER_US: i64 = DAY_US;
/// Selects checkpoints without their source heads.
const CHECKPOINT: &str = "SELECT lake, number, tree_size, root, time, previous, key, signature, public_key FROM checkpoints";

/// A connection to a lake.
pub(super) struct LakeReader {
    client: tokio_postgres::Client,
    /// Included in the first query, so that the audit log records the purpose.
    purpose: String,
}

/// Returns the error for a missing or malformed column.
fn strange(what: &str) -> Failure {
    Failure::no(format!(
        "the lake's response has no valid {what}; upgrade the lake if it runs an older version"
    ))
}

fn text<'r>(row: &'r SimpleQueryRow, column: &str) -> Result<&'r str> {
    row.try_get(column).ok().flatten().ok_or_else(|| strange(column))
}

fn number(row: &SimpleQueryRow, column: &str) -> Result<u64> {
    text(row, column)?.parse().map_err(|_| strange(column))
}

/// Decodes hexadecimal digits, with or without PostgreSQL's `bytea` prefix.
fn bytes(text: &str, column: &str) -> Result<Vec<u8>> {
    hex::decode(text.strip_prefix("\\x").unwrap_or(text)).map_err(|_| strange(column))
}

fn hash(text: &str, column: &str) -> Result<[u8; 32]> {
    bytes(text, column)?.try_into().map_err(|_| strange(column))
}

/// Parses a UTC timestamp column.
fn time(row: &SimpleQueryRow, column: &str) -> Result<Timestamp> {
    let text = text(row, column)?;
    let moment: Moment = text.trim_end_matches("+00").parse().map_err(|_| strange(column))?;
    Ok(Timestamp(moment.micros()))
}

/// Converts a row to a record. The lake redacts events that contain database addresses.
fn stored(row: &SimpleQueryRow) -> Result<StoredRecord> {
    let (index, leaf) = (number(row, "lake_index")?, MerkleHash(hash(text(row, "leaf")?, "leaf")?));
    let given = |column: &str| row.try_get(column).ok().flatten();
    if let Some(record) = given("record") {
        return Ok(StoredRecord { index, leaf, bytes: Some(bytes(record, "record")?) });
    }
    let Some(payload) = given("payload") else {
        return Ok(StoredRecord { index, leaf, bytes: None });
    };
    let event = ControlEvent {
        event_seq: number(row, "event_seq")?,
        kind: text(row, "event_kind")?.to_owned(),
        actor: text(row, "actor")?.to_owned(),
        payload: payload.to_owned(),
        hash: hash(text(row, "event_hash")?, "event_hash")?,
    };
    let record = Record {
        source: text(row, "source")?.to_owned(),
        seq: number(row, "seq")?,
        at: time(row, "at")?,
        body: RecordBody::ControlEvent(event),
    };
    Ok(StoredRecord { index, leaf, bytes: Some(record.to_bytes()) })
}

impl LakeReader {
    /// Connects as the signed-in user, who must be allowed to read all records.
    pub(super) async fn connect(
        settings: &ClientSettings,
        lake: &LakeAddress,
        purpose: &str,
    ) -> Result<Self> {
        let client = audit::connect(settings, lake).await?;
        if let Some(scope) = audit::scope(&client).await {
            return Err(Failure::no(format!(
                "you can read only records that are {scope}, but evidence needs all records; members of `auditors` and `admins` may export it"
            )));
        }
        Ok(Self { client, purpose: format!("writ evidence: {purpose}") })
    }

    /// Streams the rows of a query to `take`.
    async fn each(
        &self,
        query: &str,
        mut take: impl FnMut(&SimpleQueryRow) -> Result<()>,
    ) -> Result<()> {
        let failed = |error: tokio_postgres::Error| Failure::no(pg_client::explain(&error));
        let mut answer = pin!(self.client.simple_query_raw(query).await.map_err(failed)?);
        while let Some(message) = answer.try_next().await.map_err(failed)? {
            if let SimpleQueryMessage::Row(row) = message {
                take(&row)?;
            }
        }
        Ok(())
    }

    /// Returns the first number in the query's result, if any.
    async fn one(&self, query: &str) -> Result<Option<u64>> {
        let mut found = None;
        let take = |row: &SimpleQueryRow| {
            found = found.or(row.get(0).and_then(|number| number.parse().ok()));
            Ok(())
        };
        self.each(query, take).await?;
        Ok(found)
    }

    /// Returns the principal that this connection is authenticated as.
    pub(super) async fn current_user(&self) -> Result<Option<String>> {
        let mut user = None;
        let take = |row: &SimpleQueryRow| {
            user = row.get(0).map(str::to_owned);
            Ok(())
        };
        self.each("SELECT current_user", take).await?;
        Ok(user)
    }

    /// Returns the first checkpoint that matches `condition`, and the lake's public key.
    async fn checkpoint(
        &self,
        condition: &str,
    ) -> Result<Option<(SignedCheckpoint, Option<String>)>> {
        let mut found = None;
        let take = |row: &SimpleQueryRow| {
            let previous: Option<&str> = row.try_get("previous").ok().flatten();
            let content = Checkpoint {
                lake: text(row, "lake")?.to_owned(),
                number: number(row, "number")?,
                tree_size: number(row, "tree_size")?,
                root: MerkleHash(hash(text(row, "root")?, "root")?),
                heads: Vec::new(),
                at: time(row, "time")?,
                previous: previous
                    .map(|previous| hash(previous, "previous").map(CheckpointHash))
                    .transpose()?,
            };
            let (key, signature) = (KeyId(text(row, "key")?.to_owned()), text(row, "signature")?);
            let signed =
                SignedCheckpoint { content, key, signature: bytes(signature, "signature")? };
            found = Some((signed, row.try_get("public_key").ok().flatten().map(str::to_owned)));
            Ok(())
        };
        self.each(&format!("{CHECKPOINT} {condition} LIMIT 1"), take).await?;
        Ok(found)
    }

    /// Returns the proof for records removed by retention, if any were removed.
    async fn retired(&self) -> Result<Option<Retirement>> {
        if self.one("SELECT min(lake_index) FROM records").await?.unwrap_or(0) == 0 {
            return Ok(None);
        }
        let mut found = None;
        let take = |row: &SimpleQueryRow| {
            let proof = bytes(text(row, "proof")?, "proof")?;
            found = Some(SignedRetirement::decode(&proof).map_err(|_| strange("proof"))?);
            Ok(())
        };
        self.each("SELECT proof FROM retirement", take).await?;
        let signed = found.ok_or_else(|| strange("proof for the records removed by retention"))?;
        Ok(Some(signed.content))
    }

    /// Returns each source's last record among the first `records`, including removed ones.
    async fn heads(&self, records: u64, gone: Option<&Retirement>) -> Result<Vec<SourceHead>> {
        let mut heads = Vec::new();
        let query = format!(
            "SELECT r.source, r.seq, r.chain FROM records r JOIN (SELECT max(lake_index) AS last FROM records WHERE lake_index < {records} GROUP BY source) l ON r.lake_index = l.last"
        );
        let take = |row: &SimpleQueryRow| {
            heads.push(SourceHead {
                source: text(row, "source")?.to_owned(),
                seq: number(row, "seq")?,
                chain: ChainHash(hash(text(row, "chain")?, "chain")?),
            });
            Ok(())
        };
        self.each(&query, take).await?;
        for head in gone.into_iter().flat_map(|gone| &gone.heads) {
            if !heads.iter().any(|later| later.source == head.source) {
                heads.push(head.clone());
            }
        }
        heads.sort_by(|one, other| one.source.cmp(&other.source));
        Ok(heads)
    }

    /// Waits for a checkpoint that covers all current records and is dated `end` or later.
    async fn signed(&self, end: Moment) -> Result<()> {
        let purpose = self.purpose.replace('\'', "''");
        // The lake logs this query with the user's name.
        let count = format!("SELECT max(lake_index) + 1, '{purpose}' AS purpose FROM records");
        let records = self.one(&count).await?.unwrap_or(0);
        // This query is itself logged, so a new checkpoint will follow.
        let signed = format!("SELECT max(tree_size) FROM checkpoints WHERE time >= '{end}'");
        let begun = Instant::now();
        while self.one(&signed).await?.unwrap_or(0) < records {
            if begun.elapsed() > SIGNED_WITHIN {
                return Err(Failure::no(
                    "timed out waiting for a signed checkpoint; only members of `auditors` and `admins` may read checkpoints",
                ));
            }
            tokio::time::sleep(ASKED_EVERY).await;
        }
        Ok(())
    }

    /// Returns an anchor for the latest checkpoint.
    pub(super) async fn anchor(&self) -> Result<Anchor> {
        self.signed(Moment::at(0)).await?;
        let newest = self.checkpoint("ORDER BY number DESC").await?;
        let (signed, _) = newest.ok_or_else(|| Failure::no("the lake has no records"))?;
        Ok(Anchor::of(&signed.content, &signed.key))
    }

    /// Returns the checkpoints that enclose the period, and the subtree roots of removed records.
    pub(super) async fn seals(&self, period: &Period) -> Result<(CheckpointRange, MerkleFrontier)> {
        self.signed(period.period_end).await?;
        let retired = self.retired().await?;
        let gone =
            retired.as_ref().map(|gone| MerkleFrontier::from_bytes(&gone.frontier)).transpose();
        let gone = gone.map_err(|_| strange("proof"))?.unwrap_or_default();
        let before = period.period_start.plus(-BEFORE_US);
        let after = period.period_end.plus(AFTER_US);
        let left = format!("tree_size >= {}", gone.size());
        let first = format!("WHERE time < '{before}' AND {left} ORDER BY number DESC");
        let first = self.checkpoint(&first).await?;
        if first.is_none() && gone.size() > 0 {
            let next = self.checkpoint(&format!("WHERE {left} ORDER BY number")).await?;
            let since = next.map_or_else(String::new, |(next, _)| {
                format!("; the log is complete from {}", Moment::from(next.content.at).short())
            });
            return Err(Failure::no(format!(
                "retention has removed records of this period{since}; choose a later --from"
            )));
        }
        let last =
            match self.checkpoint(&format!("WHERE time >= '{after}' ORDER BY number")).await? {
                None => self.checkpoint("ORDER BY number DESC").await?,
                last => last,
            };
        let (mut last, key) = last.ok_or_else(|| Failure::no("the lake has no records"))?;
        last.content.heads = self.heads(last.content.tree_size, retired.as_ref()).await?;
        let mut first = first.map(|(first, _)| first);
        if let Some(first) = &mut first {
            first.content.heads = self.heads(first.content.tree_size, retired.as_ref()).await?;
        }
        let key = key.map(|key| key.parse().map_err(|_| strange("public_key"))).transpose()?;
        Ok((CheckpointRange { first, last, key }, gone))
    }

    /// Writes a pack with all records between the checkpoints and the earlier records that the tests need.
    pub(super) async fn pack(
        &self,
        setup: &ExportOptions,
        (seals, gone): (&CheckpointRange, &MerkleFrontier),
        borders: BTreeSet<u64>,
        beside: &StagingDirectory,
    ) -> Result<Evidence> {
        let failed = |error: writ_evidence::pack::PackError| Failure::no(error.to_string());
        let create = Box::new(|name: &str| beside.create(name));
        let mut pack = PackWriter::new(setup, seals, borders, create).map_err(failed)?;
        let (begin, end, since) = (seals.begin(), seals.end(), setup.uses_since());
        pack.go_on_after(gone).map_err(failed)?;
        let (mut from, mut said) = (gone.size(), Instant::now());
        while from < end {
            let to = end.min(from + RECORDS_AT_ONCE);
            let hidden = "event_kind = 'database_set'";
            let query = format!(
                "SELECT lake_index, leaf, CASE WHEN lake_index >= {begin} OR kind = 'control_event' OR kind IN ('session_opened', 'server_roles') AND \"at\" >= '{since}' THEN record END AS record, \
                 CASE WHEN {hidden} THEN payload END AS payload, CASE WHEN {hidden} THEN event_seq END AS event_seq, CASE WHEN {hidden} THEN event_kind END AS event_kind, \
                 CASE WHEN {hidden} THEN actor END AS actor, CASE WHEN {hidden} THEN event_hash END AS event_hash, CASE WHEN {hidden} THEN source END AS source, \
                 CASE WHEN {hidden} THEN seq END AS seq, CASE WHEN {hidden} THEN \"at\" END AS \"at\" \
                 FROM records WHERE lake_index >= {from} AND lake_index < {to} ORDER BY lake_index"
            );
            self.each(&query, |row| pack.push(stored(row)?).map_err(failed)).await?;
            from = to;
            if said.elapsed() >= SAID_EVERY {
                said = Instant::now();
                note(&format!("read up to record {from} of {end}"));
            }
        }
        pack.finish().map_err(failed)
    }
}
