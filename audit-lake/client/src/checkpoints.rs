//! Reads signed checkpoints, their cosignatures, and the proof for records that retention has removed.

use tokio_postgres::SimpleQueryRow;
use writ_audit::witness::CheckpointNote;
use writ_audit::{
    ChainHash, Checkpoint, CheckpointHash, KeyId, MerkleHash, Retirement, SignedCheckpoint,
    SignedRetirement, SourceHead,
};

use crate::columns::{
    decode_hash, decode_hex, invalid_column_error, parse_timestamp, parse_u64, required_column_text,
};
use crate::{LakeError, LakeReader, Result};

/// Selects checkpoints without their source heads.
const SELECT_CHECKPOINTS_SQL: &str = "SELECT lake, number, tree_size, root, time, previous, key, signature, public_key FROM checkpoints";

impl LakeReader {
    /// Returns the first checkpoint that matches `condition`, and the lake's public key. The
    /// checkpoint's source heads are left empty.
    pub async fn find_checkpoint(
        &self,
        condition: &str,
    ) -> Result<Option<(SignedCheckpoint, Option<String>)>> {
        let mut first_match = None;
        let read_row = |row: &SimpleQueryRow| {
            let content = Self::parse_checkpoint_content(row)?;
            let key = KeyId(required_column_text(row, "key")?.to_owned());
            let signature_hex = required_column_text(row, "signature")?;
            let signature = decode_hex(signature_hex, "signature")?;
            let checkpoint = SignedCheckpoint { content, key, signature };

            let public_key = row.try_get("public_key").ok().flatten().map(str::to_owned);
            first_match = Some((checkpoint, public_key));
            Ok::<_, LakeError>(())
        };

        let query = format!("{SELECT_CHECKPOINTS_SQL} {condition} LIMIT 1");
        self.for_each_row(&query, read_row).await?;
        Ok(first_match)
    }

    /// Parses the signed part of a checkpoint, except for its source heads.
    fn parse_checkpoint_content(row: &SimpleQueryRow) -> Result<Checkpoint> {
        let lake = required_column_text(row, "lake")?.to_owned();
        let number = parse_u64(row, "number")?;
        let tree_size = parse_u64(row, "tree_size")?;
        let root_hex = required_column_text(row, "root")?;
        let root = MerkleHash(decode_hash(root_hex, "root")?);
        let time = parse_timestamp(row, "time")?;

        // The first checkpoint has no predecessor.
        let previous = match row.try_get("previous") {
            Ok(Some(hex)) => Some(CheckpointHash(decode_hash(hex, "previous")?)),
            _ => None,
        };

        Ok(Checkpoint { lake, number, tree_size, root, heads: Vec::new(), at: time, previous })
    }

    /// Returns the proof for records removed by retention, if any were removed.
    pub async fn fetch_retention_proof(&self) -> Result<Option<Retirement>> {
        Ok(self.fetch_signed_retention_proof().await?.map(|it| it.content))
    }

    /// Returns the notes for witnesses that match `condition`.
    pub async fn fetch_notes(&self, condition: &str) -> Result<Vec<CheckpointNote>> {
        let rows =
            self.query_rows(&format!("SELECT note FROM witnessed_checkpoints {condition}")).await?;
        rows.iter()
            .map(|row| {
                required_column_text(row, "note")?.parse().map_err(|_| invalid_column_error("note"))
            })
            .collect()
    }

    pub(crate) async fn fetch_signed_retention_proof(&self) -> Result<Option<SignedRetirement>> {
        if self.query_number("SELECT min(lake_index) FROM records").await?.unwrap_or(0) == 0 {
            return Ok(None);
        }
        let mut found = None;
        let take = |row: &SimpleQueryRow| {
            let proof = decode_hex(required_column_text(row, "proof")?, "proof")?;
            found =
                Some(SignedRetirement::decode(&proof).map_err(|_| invalid_column_error("proof"))?);
            Ok::<_, LakeError>(())
        };
        self.for_each_row("SELECT proof FROM retirement", take).await?;
        let signed = found
            .ok_or_else(|| invalid_column_error("proof for the records removed by retention"))?;
        Ok(Some(signed))
    }

    /// Returns each source's last record among the first `record_count` records, sorted by source.
    /// `retirement` describes the records that retention has removed, if there are any.
    pub async fn fetch_source_heads(
        &self,
        record_count: u64,
        retirement: Option<&Retirement>,
    ) -> Result<Vec<SourceHead>> {
        // Read the last stored record of each source.
        let query = format!(
            "SELECT r.source, r.seq, r.chain FROM records r JOIN (SELECT max(lake_index) AS last FROM records WHERE lake_index < {record_count} GROUP BY source) l ON r.lake_index = l.last"
        );
        let mut heads = Vec::new();
        let add_head = |row: &SimpleQueryRow| {
            heads.push(SourceHead {
                source: required_column_text(row, "source")?.to_owned(),
                seq: parse_u64(row, "seq")?,
                chain: ChainHash(decode_hash(required_column_text(row, "chain")?, "chain")?),
            });
            Ok::<_, LakeError>(())
        };
        self.for_each_row(&query, add_head).await?;

        // If all records of a source were removed, only the retirement still has its head.
        if let Some(retirement) = retirement {
            for retired_head in &retirement.heads {
                let has_later_record = heads.iter().any(|head| head.source == retired_head.source);
                if !has_later_record {
                    heads.push(retired_head.clone());
                }
            }
        }

        heads.sort_by(|left, right| left.source.cmp(&right.source));
        Ok(heads)
    }
}
