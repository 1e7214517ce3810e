//! `writ audit verify`: verifies a lake from its files, its bucket or its SQL endpoint, and compares it with its witnesses.

#[cfg(feature = "lake")]
mod files;
mod remote;
pub(crate) mod witnesses;

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

use serde_json::{Value, json};
use writ_audit::witness::{CheckpointNote, WitnessPolicy, WitnessTestimony};
use writ_audit::{CheckpointKeys, MerkleHash};
use writ_evidence::Anchor;

use crate::args::VerifyArgs;
use crate::failure::{CommandOutcome, Failure, Result, file_error};
use crate::output::print_result;
use crate::settings::ClientSettings;

const WITHOUT_WITNESSES: &str = "a rollback, or a new history signed with the lake's key; use --witness-policy FILE or --anchor LINE";
const WITH_ANCHOR_ONLY: &str =
    "a rollback or a new history after your latest anchor or checkpoint; use --witness-policy FILE";
const WITHOUT_ASKING: &str =
    "a rollback to an earlier cosigned state, because no witness was asked";

/// A way to read a lake.
trait LakeSource {
    /// Returns the key that the lake says it signs with.
    async fn own_key(&self) -> Result<CheckpointKeys>;

    /// Returns the latest notes for witnesses.
    async fn latest_notes(&self) -> Result<Vec<CheckpointNote>>;

    /// Verifies the records against `key`, and returns the roots at `tree_sizes` with the result.
    async fn verify(&self, key: &CheckpointKeys, tree_sizes: BTreeSet<u64>)
    -> Result<VerifiedLake>;
}

/// The result of verifying a lake's records.
struct VerifiedLake {
    id: String,
    /// The number of records that a checkpoint seals, including the `removed` ones.
    sealed: u64,
    /// The number of records that retention has deleted.
    removed: u64,
    roots: BTreeMap<u64, MerkleHash>,
    /// The lines of the report, with the findings.
    text: String,
    findings: Vec<String>,
    /// The kinds of tampering that the verification could not have found.
    not_excluded: Vec<String>,
    /// The other fields of the JSON result.
    json: Value,
}

impl VerifiedLake {
    fn add_line(&mut self, line: &str) {
        self.text += &format!("{line}\n");
    }

    fn add_finding(&mut self, finding: String) {
        self.add_line(&format!("FAILED: {finding}"));
        self.findings.push(finding);
    }

    fn check_anchor(&mut self, anchor: &Anchor) {
        let Anchor { lake, records, root, .. } = anchor;
        if *lake != self.id {
            self.add_finding(format!("your anchor is for lake {lake}, not for this one"));
        } else if *records < self.removed {
            self.not_excluded.push(format!(
                "a change since your anchor of {records} records, which retention has deleted"
            ));
        } else if self.roots.get(records) != Some(root) {
            self.add_finding(format!("the lake does not extend your anchor of {records} records: it was rewritten or rolled back"));
        }
    }

    fn check_witnesses(&mut self, testimony: &WitnessTestimony<'_>) {
        let (cosigned, findings) = testimony.judge(&self.roots, self.removed);
        testimony.unconfirmed().iter().for_each(|line| self.add_line(line));
        if let Some(tree) = &cosigned {
            self.add_line(&format!(
                "witnessed: the first {} records, by {}",
                tree.size,
                witnesses::describe_cosigners(tree)
            ));
            if self.sealed > tree.size {
                self.not_excluded.push(format!(
                    "a change to the last {} records, which no quorum has cosigned yet",
                    self.sealed - tree.size
                ));
            }
        }
        self.json["witnessed"] = json!(cosigned.map(|it| it.size));
        findings.iter().for_each(|it| self.add_finding(it.to_string()));
    }
}

/// Runs `writ audit verify`, and prints whether the lake is intact.
pub(crate) async fn run(settings: &ClientSettings, args: &VerifyArgs) -> Result<CommandOutcome> {
    // With a directory, the lake's files are read. Otherwise the running lake is queried.
    let mut lake = match &args.dir {
        None => {
            let source = remote::RemoteLake::connect(settings, &args.lake).await?;
            verify_source(&source, args).await?
        }
        #[cfg(feature = "lake")]
        Some(dir) => {
            let source = files::StoredLake::open(dir, args)?;
            verify_source(&source, args).await?
        }
        #[cfg(not(feature = "lake"))]
        Some(_) => {
            return Err(Failure::other(
                "this build cannot read a lake's files; leave out DIR to verify the lake with your login",
            ));
        }
    };

    // If nothing was found, list the kinds of tampering that could not have been found.
    let is_intact = lake.findings.is_empty();
    if is_intact {
        for tampering in lake.not_excluded.clone() {
            lake.add_line(&format!("not excluded: {tampering}"));
        }
    }

    // A trusted key comes from `--key` or from a witness policy.
    let is_key_from_lake = args.key.is_none() && args.witness_policy.is_none();
    if is_key_from_lake {
        lake.add_line("The key was read from the lake itself; use --key FILE to verify against a key that you trust.");
    }

    let VerifiedLake { id, sealed, text, findings, not_excluded, mut json, .. } = lake;
    json["intact"] = json!(is_intact);
    json["key_of_the_lake"] = json!(is_key_from_lake);
    json["lake"] = json!(id);
    json["sealed"] = json!(sealed);
    json["findings"] = json!(findings);
    json["not_excluded"] = json!(not_excluded);

    let verdict = if is_intact { "intact" } else { "NOT intact" };
    print_result(settings.format, &format!("{text}the lake is {verdict}"), &json);
    Ok(if is_intact { CommandOutcome::Done } else { CommandOutcome::No })
}

/// Reads a public checkpoint key.
pub(crate) fn read_public_key(path: &Path) -> Result<CheckpointKeys> {
    let text = std::fs::read_to_string(path).map_err(|error| file_error(path, error))?;
    text.parse().map_err(|error| file_error(path, error))
}

/// Verifies the hashes and signatures of the audit log in the lake `source`.
///
/// Whoever has the lake's key could sign a rewritten log, so the log is also compared with the
/// outside evidence that `args` names. An anchor is an earlier hash of the log that an auditor has
/// kept. A witness is an independent server that cosigns the log's hashes.
async fn verify_source(source: &impl LakeSource, args: &VerifyArgs) -> Result<VerifiedLake> {
    let anchors = super::evidence::parse_anchors(&args.anchor)?;
    let witness_policy = args.witness_policy.as_deref().map(witnesses::read_policy).transpose()?;
    let key = match &args.key {
        Some(path) => read_public_key(path)?,
        None => {
            // The lake could list any retired key, so a policy must have that one too.
            let mut keys = source.own_key().await?;
            if let Some(policy) = &witness_policy {
                keys.retired.retain(|retired| policy.lake_with_key(retired.key).is_ok());
            }
            keys
        }
    };
    let testimony = match &witness_policy {
        Some(witness_policy) => Some(collect_testimony(source, witness_policy, &key, args).await?),
        None => None,
    };

    // Each witness and anchor vouches for the log's Merkle root at some size. The verification
    // computes the roots at those sizes, so that they can be compared below.
    let witnessed_sizes = testimony.iter().flat_map(WitnessTestimony::tree_sizes);
    let anchored_sizes = anchors.iter().map(|anchor| anchor.records);
    let tree_sizes = witnessed_sizes.chain(anchored_sizes).collect();
    let mut lake = source.verify(&key, tree_sizes).await?;

    // Whoever has a retired key could have written everything up to its rotation.
    if key.is_before_last_rotation(lake.sealed) {
        lake.add_finding("the lake has no records from after the last key rotation: it has not been started since, or it was rolled back or rewritten with a retired key".to_owned());
    }

    for anchor in &anchors {
        lake.check_anchor(anchor);
    }
    if let Some(testimony) = &testimony {
        lake.check_witnesses(testimony);
    }

    // Only a witness that is asked now knows the log's latest state, and so rules out every
    // rollback. Otherwise the report says which tampering would have gone unnoticed.
    let has_anchor = !anchors.is_empty() || !args.checkpoint.is_empty();
    let possible_tampering = match &witness_policy {
        Some(witness_policy) if can_ask_witnesses(witness_policy, args) => None,
        Some(_) => Some(WITHOUT_ASKING),
        None if has_anchor => Some(WITH_ANCHOR_ONLY),
        None => Some(WITHOUT_WITNESSES),
    };
    lake.not_excluded.extend(possible_tampering.map(str::to_owned));
    Ok(lake)
}

/// Collects the cosigned notes that the lake has stored. If possible, also asks the witnesses to
/// confirm that these are their latest.
async fn collect_testimony<'p>(
    source: &impl LakeSource,
    policy: &'p WitnessPolicy,
    key: &CheckpointKeys,
    args: &VerifyArgs,
) -> Result<WitnessTestimony<'p>> {
    let origin =
        policy.lake_with_key(key.current).map_err(|error| Failure::other(error.to_string()))?;
    let mut testimony = WitnessTestimony::new(policy, origin);
    testimony.add_notes(source.latest_notes().await?);

    if can_ask_witnesses(policy, args) {
        witnesses::ask_all(policy, &mut testimony, source).await?;
    }
    Ok(testimony)
}

/// Returns true if some witness has a URL, and `--offline` was not given.
fn can_ask_witnesses(policy: &WitnessPolicy, args: &VerifyArgs) -> bool {
    let has_url = policy.witnesses().iter().any(|witness| witness.submission_url.is_some());
    has_url && !args.offline
}
