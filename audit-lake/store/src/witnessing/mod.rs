//! Submits the lake's checkpoints to its witnesses, and stores their cosignatures. It runs beside the writer, and never delays it.
//!
//! Order: sign a note → store it → submit it → store the cosignature. A witness therefore never has a tree for which the lake has no
//! note, and a verifier can treat such a tree as a rollback.

mod files;
mod proofs;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

pub use files::{
    DIRECTORY, WitnessProgress, WitnessingState, read_archived_notes, read_latest_notes,
};
pub(crate) use files::{STATE_FILE, latest_notes_from};
use tokio_util::sync::CancellationToken;
use writ_audit::witness::{CheckpointNote, VerifierKey, Witness, WitnessPolicy, WitnessReply};
use writ_audit::{MerkleFrontier, SigningKey};
use writ_node::{Clock, http_client};

use crate::bucket::BucketMirror;
use crate::error::StoreError;
use crate::ingest::run_blocking;
use crate::lake_state::LakeState;

/// The default interval between submissions.
pub const DEFAULT_SUBMISSION_INTERVAL: Duration = Duration::from_secs(60);
/// The interval at which a lake that has just started looks for its first checkpoint.
const FIRST_CHECKPOINT_POLL_INTERVAL: Duration = Duration::from_millis(500);
/// The number of requests to a witness in one round. The first may only reveal the size of its tree.
const REQUESTS_PER_ROUND: usize = 2;

/// A lake's witnesses.
#[derive(Debug, Clone)]
pub struct WitnessConfig {
    /// The witnesses, their quorum, and the lake's origin.
    pub policy: WitnessPolicy,
    /// The interval between submissions.
    pub interval: Duration,
}

/// The task that submits checkpoints.
pub struct CheckpointSubmitter {
    config: WitnessConfig,
    origin: VerifierKey,
    key: Arc<SigningKey>,
    lake: Arc<LakeState>,
    mirror: Option<Arc<BucketMirror>>,
    clock: Clock,
    state: WitnessingState,
}

impl CheckpointSubmitter {
    /// Prepares the task that sends the lake's checkpoints to its witnesses, which are external
    /// services that cosign them. Returns `None` if no witnesses are configured.
    ///
    /// The progress of each witness is stored from earlier runs, and is adapted here to the policy,
    /// which lists the witnesses.
    pub fn open(
        config: Option<&WitnessConfig>,
        lake: &Arc<LakeState>,
        key: &Arc<SigningKey>,
        mirror: Option<Arc<BucketMirror>>,
        clock: Clock,
    ) -> Result<Option<Self>, StoreError> {
        let mut state = WitnessingState::read(&lake.directory);
        let Some(config) = config.cloned() else {
            if !state.witnesses.is_empty() {
                // Whoever removes the witnesses could be hiding tampering. We keep their entries
                // and mark them as failing, which raises the same alert as losing them.
                let problem = "is no longer asked: the lake has no `witness_policy`";
                for progress in state.witnesses.values_mut() {
                    progress.give_up(problem, clock());
                }
                state.write(&lake.directory)?;
            }
            return Ok(None);
        };

        // The origin is the name and key by which witnesses know this lake, and the policy must
        // list it. Stored checkpoints (notes) from another origin are useless, so we start over.
        let origin = config
            .policy
            .lake_with_key(key.public_key())
            .map_err(|error| StoreError::Witnesses(error.to_string()))?
            .clone();
        let has_foreign_note = state.notes.iter().any(|note| !note.is_signed_by(&origin));
        if has_foreign_note {
            state = WitnessingState::default();
        }

        // Only the witnesses that the policy names keep their progress.
        let mut stored_progress = std::mem::take(&mut state.witnesses);
        for Witness { name, submission_url, .. } in config.policy.witnesses() {
            if submission_url.is_none() {
                return Err(StoreError::Witnesses(format!(
                    "witness {name} has no URL; add it at the end of its line in the policy"
                )));
            }
            let progress = stored_progress.remove(name).unwrap_or_default();
            state.witnesses.insert(name.clone(), progress);
        }

        state.write(&lake.directory)?;
        Ok(Some(Self {
            config,
            origin,
            key: Arc::clone(key),
            lake: Arc::clone(lake),
            mirror,
            clock,
            state,
        }))
    }

    /// Submits the latest checkpoint at each interval, until `stop` is cancelled.
    pub async fn run(mut self, stop: CancellationToken) {
        let rounds = async {
            loop {
                let Some(tree) = self.lake.sealed_tree() else {
                    tokio::time::sleep(FIRST_CHECKPOINT_POLL_INTERVAL).await;
                    continue;
                };
                if let Err(error) = self.run_round(&tree, &stop).await {
                    tracing::warn!(%error, "could not store the checkpoint for the witnesses; will retry");
                }
                tokio::time::sleep(self.config.interval).await;
            }
        };
        let _stopped: Option<()> = stop.run_until_cancelled(rounds).await;
    }

    /// Asks every witness to cosign the Merkle tree `tree`, and stores the results. A witness is an
    /// external service whose signature shows that the lake has not rewritten its history.
    async fn run_round(
        &mut self,
        tree: &MerkleFrontier,
        stop: &CancellationToken,
    ) -> Result<(), StoreError> {
        // A verifier treats a tree that only a witness knows as a rollback of the lake. So we store
        // the signed statement of the tree (the note) before any witness sees it.
        let note = CheckpointNote::sign(&self.origin, tree, &self.key);
        self.state.start_round(tree, note);
        run_blocking(|| self.store_and_mirror_state())?;

        // A request must prove that `tree` extends the last tree that the witness saw. If we
        // assumed the wrong one, the reply tells us its size, and the witness stays in `waiting`
        // for another attempt.
        let policy = self.config.policy.clone();
        let mut waiting: Vec<&Witness> = policy.witnesses().iter().collect();
        for attempts_left in (0..REQUESTS_PER_ROUND).rev() {
            let requests = run_blocking(|| self.build_requests(&waiting, stop));
            let mut submissions = Vec::new();
            for (witness, request) in waiting.iter().copied().zip(requests) {
                submissions.push(submit_to_witness(witness, request));
            }
            let replies = futures::future::join_all(submissions).await;

            let may_repeat = attempts_left > 0;
            waiting = self.apply_replies(waiting, replies, tree.size(), may_repeat);
        }

        run_blocking(|| self.state.finish_round(&policy, &self.lake.directory, (self.clock)()))
    }

    /// Writes the state to the lake's directory, and updates the bucket if there is one.
    fn store_and_mirror_state(&self) -> Result<(), StoreError> {
        self.state.write(&self.lake.directory)?;
        match &self.mirror {
            Some(mirror) => mirror.sync_bucket(&self.lake),
            None => Ok(()),
        }
    }

    /// Records the reply of each witness, and returns the witnesses that must be asked again.
    fn apply_replies<'w>(
        &mut self,
        witnesses: Vec<&'w Witness>,
        replies: Vec<WitnessReply>,
        records: u64,
        may_repeat: bool,
    ) -> Vec<&'w Witness> {
        let now = (self.clock)();
        let mut still_waiting = Vec::new();
        for (witness, reply) in witnesses.into_iter().zip(replies) {
            let should_repeat = self.state.apply_reply(witness, reply, records, now, may_repeat);
            if should_repeat {
                still_waiting.push(witness);
            }
        }
        still_waiting
    }

    /// Returns the request for each witness, or the reason why there is none.
    fn build_requests(
        &self,
        witnesses: &[&Witness],
        stop: &CancellationToken,
    ) -> Vec<Result<String, String>> {
        // Witnesses usually need the same proof.
        let mut proofs_by_sizes = BTreeMap::new();
        let mut requests = Vec::new();

        for witness in witnesses {
            let Some((progress, note)) = self.state.pending_note(witness) else {
                requests.push(Err("has no checkpoint to cosign".to_owned()));
                continue;
            };

            // The proof leads from the witness's latest tree to the tree of the note.
            let old_size = progress.size;
            let prove = || {
                let known_tree = progress.known_tree();
                proofs::prove_consistency(&self.lake, known_tree, old_size, note.size, stop)
            };
            let proof_result: &Result<_, String> =
                proofs_by_sizes.entry((old_size, note.size)).or_insert_with(prove);

            let request = match proof_result {
                Ok(proof) => Ok(note.submission(old_size, proof)),
                Err(reason) => Err(reason.clone()),
            };
            requests.push(request);
        }

        requests
    }
}

/// Sends `request` to the witness. A request that could not be built counts as a failed reply.
async fn submit_to_witness(witness: &Witness, request: Result<String, String>) -> WitnessReply {
    let request = match request {
        Ok(request) => request,
        Err(reason) => return WitnessReply::Failed(reason),
    };

    let url = witness.submission_url.as_deref().unwrap_or_default();
    let response =
        http_client::post_text(url, request, WitnessReply::TIMEOUT, WitnessReply::BYTES_MAX).await;
    WitnessReply::from_response(response.map_err(|error| error.to_string()))
}
