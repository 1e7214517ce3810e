//! Verifies a lake through its SQL endpoint (L2). It trusts the lake's key, and nothing else that the lake says.
//!
//! It recomputes each source's hash chain and the Merkle tree from the records' canonical bytes, and compares them with the latest
//! checkpoint. It cannot see the lake's files, so it does not show that other queries are answered from the same records.

use std::collections::{BTreeMap, BTreeSet};

use tokio_postgres::SimpleQueryRow;
use writ_audit::erasure::{ErasureOrder, SignedErasure};
use writ_audit::merkle::leaf_hash;
use writ_audit::{
    ChainHash, ChainState, ChainedRecordRef, CheckpointKeys, MerkleFrontier, MerkleHash, Record,
    RecordBody, SignedCheckpoint, SourceHead, detachable,
};

use crate::columns::{
    decode_hash, decode_hex, invalid_column_error, parse_u64, required_column_text,
};
use crate::{LakeError, LakeReader, Result};

const RECORDS_PER_QUERY: u64 = 20_000;
/// The start of the name of a control plane's stream. The lake withholds the bytes of no other source's records.
const CONTROL_PLANE_PREFIX: &str = "control-plane:";
/// The number of findings after which the verification stops.
const FINDINGS_MAX: usize = 100;

/// The result of a verification through SQL.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct RemoteReport {
    /// The lake's ID.
    pub lake: String,
    /// The number of the checkpoint that seals the records.
    pub checkpoint: u64,
    /// The number of records that it seals, including those that retention deleted.
    pub sealed: u64,
    /// The number of records that retention deleted with a valid proof.
    pub removed: u64,
    /// The number of control-plane events of which the lake gave only the hashes.
    pub withheld: u64,
    /// Every source and its last record's number.
    pub sources: BTreeMap<String, u64>,
    /// The valid erasure orders.
    pub erased: Vec<String>,
    /// The gaps that the sources recorded (L1).
    pub gaps: Vec<String>,
    /// The roots at the requested tree sizes.
    pub roots: BTreeMap<u64, MerkleHash>,
    /// The problems found. Empty if the records are intact.
    pub findings: Vec<String>,
}

/// The state of a verification. It reads nothing itself.
#[derive(Default)]
pub struct RecordVerifier {
    report: RemoteReport,
    tree_sizes: BTreeSet<u64>,
    tree: MerkleFrontier,
    heads: BTreeMap<String, ChainState>,
    erasures: Vec<ErasureOrder>,
}

impl RecordVerifier {
    /// Checks the next record and adds it to the tree. `chain` is the chain hash that the lake
    /// stores for it. Problems are recorded as findings in the report.
    pub fn add_record(&mut self, bytes: &[u8], chain: ChainHash) {
        let index = self.tree.size();
        let mut add_finding =
            |problem: String| self.report.findings.push(format!("record {index}: {problem}"));

        match Record::decode(bytes) {
            Err(error) => add_finding(error.to_string()),
            Ok(record) => {
                // A record may lack its text and values only if an erasure order covers it.
                let is_stripped = detachable::is_detachable_stripped(bytes);
                if is_stripped && !self.erasures.iter().any(|order| order.covers(index, &record)) {
                    add_finding(
                        "its text and values were removed without an erasure order".to_owned(),
                    );
                }

                // The record must continue the hash chain of its source.
                let head = self.heads.entry(record.source.clone()).or_default();
                let chained = ChainedRecordRef { seq: record.seq, bytes, chain };
                if let Err(error) = head.verify_and_advance(chained) {
                    add_finding(format!("source {}: {error}", record.source.escape_debug()));
                    // Continue from this record, so that the later ones do not fail as well.
                    *head = ChainState { seq: record.seq, chain };
                }

                if let RecordBody::Gap(gap) = &record.body {
                    self.report.gaps.push(format!("{}: {gap}", record.source));
                }
                if let RecordBody::ControlEvent(event) = &record.body {
                    self.report.gaps.extend(event.gap_reason());
                }
            }
        }

        // Even a malformed record takes up its position in the tree.
        self.add_leaf(leaf_hash(bytes));
    }

    /// Adds the next record, of which the lake gave only the hashes.
    pub fn add_withheld_record(&mut self, source: &str, next: ChainState, leaf: MerkleHash) {
        let before = self.heads.insert(source.to_owned(), next).unwrap_or_default();
        if !source.starts_with(CONTROL_PLANE_PREFIX) || before.seq.checked_add(1) != Some(next.seq)
        {
            self.report
                .findings
                .push(format!("record {}: the lake withheld its content", self.tree.size()));
        }
        self.report.withheld += 1;
        self.add_leaf(leaf);
    }

    fn add_leaf(&mut self, leaf: MerkleHash) {
        self.tree.push(leaf);
        self.keep_root_if_requested();
    }

    fn keep_root_if_requested(&mut self) {
        if self.tree_sizes.contains(&self.tree.size()) {
            self.report.roots.insert(self.tree.size(), self.tree.root());
        }
    }

    fn add_row(&mut self, row: &SimpleQueryRow) -> Result<()> {
        let hash = |column| decode_hash(required_column_text(row, column)?, column);
        let chain = ChainHash(hash("chain")?);
        match required_column_text(row, "record") {
            Ok(bytes) => self.add_record(&decode_hex(bytes, "record")?, chain),
            Err(_) => self.add_withheld_record(
                required_column_text(row, "source")?,
                ChainState { seq: parse_u64(row, "seq")?, chain },
                MerkleHash(hash("leaf")?),
            ),
        }
        Ok(())
    }

    /// Compares the records that were added with the checkpoint `signed`, and returns the report.
    ///
    /// A checkpoint is the lake's signed statement of how many records the log has, and of their
    /// Merkle root. A mismatch becomes a finding in the report.
    pub fn finish(mut self, mut signed: SignedCheckpoint, key: &CheckpointKeys) -> RemoteReport {
        let number = signed.content.number;
        let sealed_count = signed.content.tree_size;
        let read_count = self.tree.size();

        // The signature also covers the last record of each source (its head). We fill in the heads
        // that we computed, so the signature verifies only if they equal the signed ones.
        signed.content.heads = self
            .heads
            .iter()
            .map(|(source, head)| SourceHead {
                source: source.clone(),
                seq: head.seq,
                chain: head.chain,
            })
            .collect();

        // Only the first mismatch is reported.
        let findings = &mut self.report.findings;
        if read_count != sealed_count {
            findings.push(format!(
                "checkpoint {number} seals {sealed_count} records, but the lake's answers end at {read_count}"
            ));
        } else if signed.content.root != self.tree.root() {
            findings.push(format!(
                "the records are not what checkpoint {number} sealed: one of them was edited, removed, inserted or moved"
            ));
        } else if let Err(error) = signed.verify(key) {
            findings.push(format!("checkpoint {number}: {error}"));
        }

        let sources = self.heads.into_iter().map(|(source, head)| (source, head.seq)).collect();
        RemoteReport { checkpoint: number, sealed: sealed_count, sources, ..self.report }
    }
}

impl LakeReader {
    /// Returns the latest checkpoint, without its heads, and the key that the lake says it signs with.
    pub async fn latest_checkpoint(&self) -> Result<(SignedCheckpoint, CheckpointKeys)> {
        let found = self.find_checkpoint("ORDER BY number DESC").await?;
        let (signed, key) = found.ok_or_else(|| {
            LakeError("the lake has no checkpoint yet; try again in a few seconds".to_owned())
        })?;
        Ok((
            signed,
            key.and_then(|it| it.parse().ok()).ok_or_else(|| invalid_column_error("public_key"))?,
        ))
    }

    /// Verifies all sealed records against `key`. The report includes the tree's root at each of
    /// `tree_sizes`. `progress` receives the number of verified records and the total.
    pub async fn verify_records(
        &self,
        key: &CheckpointKeys,
        tree_sizes: BTreeSet<u64>,
        progress: &dyn Fn(u64, u64),
    ) -> Result<RemoteReport> {
        let (checkpoint, _) = self.latest_checkpoint().await?;
        let lake = checkpoint.content.lake.clone();
        let sealed_count = checkpoint.content.tree_size;
        let mut verifier = RecordVerifier {
            report: RemoteReport { lake, ..RemoteReport::default() },
            tree_sizes,
            ..RecordVerifier::default()
        };
        self.load_deletion_proofs(&mut verifier, key).await?;

        // Read the records in batches, and stop early if there are too many findings.
        while verifier.tree.size() < sealed_count && verifier.report.findings.len() < FINDINGS_MAX {
            let start = verifier.tree.size();
            let end = sealed_count.min(start + RECORDS_PER_QUERY);
            progress(start, sealed_count);
            let query = format!(
                "SELECT source, seq, chain, leaf, record FROM records WHERE lake_index >= {start} AND lake_index < {end} ORDER BY lake_index"
            );
            self.for_each_row(&query, |row| verifier.add_row(row)).await?;

            // The lake returned the wrong number of records, so its later answers would not line
            // up.
            if verifier.tree.size() != end {
                break;
            }
        }

        Ok(verifier.finish(checkpoint, key))
    }

    /// Starts the verifier after the records that retention deleted, and gives it the valid erasure
    /// orders.
    async fn load_deletion_proofs(
        &self,
        verifier: &mut RecordVerifier,
        key: &CheckpointKeys,
    ) -> Result<()> {
        self.load_retention_proof(verifier, key).await?;
        self.load_erasure_orders(verifier, key).await
    }

    /// Starts the verifier after the oldest records, if retention has deleted any.
    ///
    /// Deleted records cannot be hashed again, so the lake keeps a signed proof of the state that
    /// they led to. An invalid proof is reported as a finding, and verification still continues
    /// from it.
    async fn load_retention_proof(
        &self,
        verifier: &mut RecordVerifier,
        key: &CheckpointKeys,
    ) -> Result<()> {
        let Some(signed) = self.fetch_signed_retention_proof().await? else { return Ok(()) };

        // The proof holds the Merkle tree and each source's hash chain as of the last deleted
        // record.
        let retirement = &signed.content;
        verifier.tree = MerkleFrontier::from_bytes(&retirement.frontier)
            .map_err(|_| invalid_column_error("proof"))?;
        verifier.heads = retirement
            .heads
            .iter()
            .map(|head| (head.source.clone(), ChainState { seq: head.seq, chain: head.chain }))
            .collect();
        verifier.keep_root_if_requested();

        // The proof is valid only if it is signed with `key` and names this lake.
        let report = &mut verifier.report;
        let removed_count = verifier.tree.size();
        let is_valid = signed.verify(key).is_ok_and(|verified| verified.lake == report.lake);
        if is_valid {
            report.removed = removed_count;
        } else {
            report.findings.push(format!(
                "the first {removed_count} records were removed without a valid retention proof"
            ));
        }
        Ok(())
    }

    /// Gives the verifier the erasure orders that are signed with `key` and name this lake. Only
    /// those can explain a record's missing text. Any other order is reported as a finding.
    async fn load_erasure_orders(
        &self,
        verifier: &mut RecordVerifier,
        key: &CheckpointKeys,
    ) -> Result<()> {
        let erasure_rows = self.query_rows("SELECT proof FROM erasures").await?;
        for row in erasure_rows {
            let json = required_column_text(&row, "proof")?;
            let signed: SignedErasure =
                serde_json::from_str(json).map_err(|_| invalid_column_error("proof"))?;

            let is_valid = signed.is_signed_by(key) && signed.order.lake == verifier.report.lake;
            if is_valid {
                verifier.report.erased.push(signed.order.to_string());
                verifier.erasures.push(signed.order);
            } else {
                verifier.report.findings.push(format!(
                    "the lake has an erasure order that it did not sign: {}",
                    signed.order
                ));
            }
        }

        Ok(())
    }
}
