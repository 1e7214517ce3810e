//! Reads a lake through its SQL endpoint, with an auditor's login.

use std::collections::BTreeSet;

use serde_json::json;
use writ_audit::CheckpointKeys;
use writ_audit::witness::CheckpointNote;
use writ_lake_client::LakeReader;
use writ_lake_client::verification::RemoteReport;

use super::{LakeSource, VerifiedLake};
use crate::args::LakeAddress;
use crate::commands::audit;
use crate::failure::{Failure, Result};
use crate::output::ProgressReporter;
use crate::settings::ClientSettings;

const WITHOUT_FILES: &str = "other answers to other queries, or altered files; verify the lake's directory or bucket to check its tables";

/// A connection to a lake.
pub(super) struct RemoteLake(LakeReader);

impl RemoteLake {
    /// Connects as the signed-in user, who must be allowed to read all records.
    pub(super) async fn connect(settings: &ClientSettings, lake: &LakeAddress) -> Result<Self> {
        let client = audit::connect(settings, lake).await?;
        match audit::query_read_restriction(&client).await? {
            None => Ok(Self(LakeReader::new(client))),
            Some(scope) => Err(Failure::other(format!(
                "you can read only the records {scope}, but verification needs all records; members of `auditors` and `admins` can read them"
            ))),
        }
    }
}

impl LakeSource for RemoteLake {
    async fn own_key(&self) -> Result<CheckpointKeys> {
        Ok(self.0.latest_checkpoint().await?.1)
    }

    async fn latest_notes(&self) -> Result<Vec<CheckpointNote>> {
        let needed = "NOT has_quorum OR tree_size IN (SELECT tree_size FROM witnesses UNION SELECT max(tree_size) FROM witnessed_checkpoints WHERE has_quorum)";
        Ok(self.0.fetch_notes(&format!("WHERE {needed}")).await?)
    }

    /// Verifies the audit log of a running lake by querying its records, and checks the signatures
    /// against `key`. The result has the Merkle root at each of `tree_sizes`.
    async fn verify(
        &self,
        key: &CheckpointKeys,
        tree_sizes: BTreeSet<u64>,
    ) -> Result<VerifiedLake> {
        let Self(reader) = self;
        let progress = ProgressReporter::new();
        let on_progress = |done, total| progress.report("verified up to record", done, total);

        let RemoteReport {
            lake,
            checkpoint,
            sealed,
            removed,
            withheld,
            sources,
            erased,
            gaps,
            roots,
            findings,
        } = reader.verify_records(key, tree_sizes, &on_progress).await?;

        // `sealed` counts the records that the signed checkpoint covers, including those that
        // retention has since `removed`.
        let records = sealed.saturating_sub(removed);

        // The report has a summary, then what could not be verified in full, then the findings.
        let mut lines = vec![format!(
            "lake {lake}: {records} records from {} sources, sealed by checkpoint {checkpoint}",
            sources.len()
        )];
        if removed > 0 {
            lines.push(format!(
                "removed by retention, with a valid proof: the first {removed} records"
            ));
        }
        for order in &erased {
            lines.push(format!("erased, by the lake's signed order: {order}"));
        }
        for gap in &gaps {
            lines.push(format!("gap: {gap}"));
        }
        if withheld > 0 {
            lines.push(format!(
                "verified by hash only, because they have database addresses: {withheld} of the records"
            ));
        }
        for finding in &findings {
            lines.push(format!("TAMPERED: {finding}"));
        }

        // The lake chose most of this text, so control characters are replaced.
        let text = lines.iter().map(|line| line.replace(char::is_control, " ") + "\n").collect();
        let json = json!({
            "records": records,
            "withheld": withheld,
            "sources": sources,
            "erased": erased,
            "gaps": gaps,
        });

        // The lake's files were not read, so the report names the tampering that this leaves
        // possible.
        let not_excluded = vec![WITHOUT_FILES.to_owned()];
        Ok(VerifiedLake { id: lake, sealed, removed, roots, text, findings, not_excluded, json })
    }
}
