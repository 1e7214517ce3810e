//! What a pack needs of the lake, asked in SQL as any auditor may: each question is a record too.

use std::collections::BTreeSet;
use std::pin::pin;
use std::time::{Duration, Instant};

use futures::TryStreamExt;
use tokio_postgres::{SimpleQueryMessage, SimpleQueryRow};
use writ_audit::{
    RecordBody, ChainHash, Checkpoint, CheckpointHash, ControlEvent, MerkleFrontier, MerkleHash, KeyId, Record,
    Retirement, SignedCheckpoint, SignedRetirement, SourceHead,
};
use writ_evidence::moment::DAY_US;
use writ_evidence::seals::BEFORE_US;
use writ_evidence::tables::Settings as Period;
use writ_evidence::{Anchor, Evidence, Moment, PackWriter, Seals, Setup, StoredRecord};
use writ_model::Timestamp;

use super::directory::Beside;
use crate::args::LakeAddress;
use crate::commands::audit;
use crate::failure::{Failure, Result};
use crate::pg_client;
use crate::output::note;
use crate::settings::ClientSettings;

/// So many records are asked for at once.
const RECORDS_AT_ONCE: u64 = 20_000;
/// How often it is said how far it is.
const SAID_EVERY: Duration = Duration::from_secs(5);
/// How long the lake may take to sign what it has now. It signs every few seconds.
const SIGNED_WITHIN: Duration = Duration::from_secs(60);
const ASKED_EVERY: Duration = Duration::from_secs(1);
/// Records of the period's last moments come later; in microseconds.
const AFTER_US: i64 = DAY_US;
/// A checkpoint, without the heads of its sources.
const CHECKPOINT: &str = "SELECT lake, number, tree_size, root, time, previous, key, signature, public_key FROM checkpoints";

/// A connection to a lake.
pub(super) struct Lake {
    client: tokio_postgres::Client,
    /// Stands in the first question, and so in the lake's records.
    purpose: String,
}

/// What the lake answered is not what it should be.
fn strange(what: &str) -> Failure {
    Failure::no(format!(
        "the lake's answer has no {what}; is it an older version? Upgrade it first"
    ))
}

fn text<'r>(row: &'r SimpleQueryRow, column: &str) -> Result<&'r str> {
    row.try_get(column).ok().flatten().ok_or_else(|| strange(column))
}

fn number(row: &SimpleQueryRow, column: &str) -> Result<u64> {
    text(row, column)?.parse().map_err(|_| strange(column))
}

/// Bytes as PostgreSQL writes them, or hexadecimal digits alone.
fn bytes(text: &str, column: &str) -> Result<Vec<u8>> {
    hex::decode(text.strip_prefix("\\x").unwrap_or(text)).map_err(|_| strange(column))
}

fn hash(text: &str, column: &str) -> Result<[u8; 32]> {
    bytes(text, column)?.try_into().map_err(|_| strange(column))
}

/// A time as the lake writes it, with its zone.
fn time(row: &SimpleQueryRow, column: &str) -> Result<Timestamp> {
    let text = text(row, column)?;
    let moment: Moment = text.trim_end_matches("+00").parse().map_err(|_| strange(column))?;
    Ok(Timestamp(moment.micros()))
}

/// A record as the lake shows it. Of events that say where databases are it shows less than it has.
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

impl Lake {
    /// Connects as who asks.
    pub(super) async fn connect(
        settings: &ClientSettings,
        lake: &LakeAddress,
        purpose: &str,
    ) -> Result<Self> {
        let client = audit::connect(settings, lake).await?;
        if let Some(scope) = audit::scope(&client).await {
            return Err(Failure::no(format!(
                "you read only what is {scope}, and evidence is of all records: members of `auditors` and `admins` may"
            )));
        }
        Ok(Self { client, purpose: format!("writ evidence: {purpose}") })
    }

    /// Hands each row of an answer on, one at a time.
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

    /// The first number of an answer; `None`: there is none.
    async fn one(&self, query: &str) -> Result<Option<u64>> {
        let mut found = None;
        let take = |row: &SimpleQueryRow| {
            found = found.or(row.get(0).and_then(|number| number.parse().ok()));
            Ok(())
        };
        self.each(query, take).await?;
        Ok(found)
    }

    /// A checkpoint that meets a condition, put together with the heads of its sources, and the lake's key.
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

    /// What proves the records that the lake's rule removed; `None`: all are there.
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
        let signed = found.ok_or_else(|| strange("proof of the records that it has no more"))?;
        Ok(Some(signed.content))
    }

    /// The last record of each source among the first `records`, of which some may be gone.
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

    /// Waits until the lake has signed all that it has now, and something that came after `end`.
    async fn signed(&self, end: Moment) -> Result<()> {
        let purpose = self.purpose.replace('\'', "''");
        // It stands in the lake's records with the name of who asks.
        let count = format!("SELECT max(lake_index) + 1, '{purpose}' AS purpose FROM records");
        let records = self.one(&count).await?.unwrap_or(0);
        // This question is a record too, so there will be one.
        let signed = format!("SELECT max(tree_size) FROM checkpoints WHERE time >= '{end}'");
        let begun = Instant::now();
        while self.one(&signed).await?.unwrap_or(0) < records {
            if begun.elapsed() > SIGNED_WITHIN {
                return Err(Failure::no(
                    "the lake has not signed its last records, or you may not read its checkpoints: members of `auditors` and `admins` may",
                ));
            }
            tokio::time::sleep(ASKED_EVERY).await;
        }
        Ok(())
    }

    /// Where the lake is now.
    pub(super) async fn anchor(&self) -> Result<Anchor> {
        self.signed(Moment::at(0)).await?;
        let newest = self.checkpoint("ORDER BY number DESC").await?;
        let (signed, _) = newest.ok_or_else(|| Failure::no("the lake has no records"))?;
        Ok(Anchor::of(&signed.content, &signed.key))
    }

    /// The checkpoints around a period, and what stands for records that the lake has no more.
    pub(super) async fn seals(&self, period: &Period) -> Result<(Seals, MerkleFrontier)> {
        self.signed(period.period_end).await?;
        let retired = self.retired().await?;
        let gone = retired.as_ref().map(|gone| MerkleFrontier::from_bytes(&gone.frontier)).transpose();
        let gone = gone.map_err(|_| strange("proof"))?.unwrap_or_default();
        let before = period.period_start.plus(-BEFORE_US);
        let after = period.period_end.plus(AFTER_US);
        let left = format!("tree_size >= {}", gone.size());
        let first = format!("WHERE time < '{before}' AND {left} ORDER BY number DESC");
        let first = self.checkpoint(&first).await?;
        if first.is_none() && gone.size() > 0 {
            let next = self.checkpoint(&format!("WHERE {left} ORDER BY number")).await?;
            let since = next.map_or_else(String::new, |(next, _)| {
                format!(", and has all since {}", Moment::from(next.content.at).short())
            });
            return Err(Failure::no(format!(
                "the lake has removed records of this period by its rule{since}; choose a later --from"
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
        Ok((Seals { first, last, key }, gone))
    }

    /// Writes a pack of all records between two checkpoints, and of those before that it rests on.
    pub(super) async fn pack(
        &self,
        setup: &Setup,
        (seals, gone): (&Seals, &MerkleFrontier),
        borders: BTreeSet<u64>,
        beside: &Beside,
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
