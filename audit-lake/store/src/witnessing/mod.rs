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
    /// Loads the stored state, and adapts it to the policy. Returns `None` if the lake has no witnesses.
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
                // The entries stay, so that removing the witnesses raises the same alert as losing them.
                let problem = "is no longer asked: the lake has no `witness_policy`";
                state.witnesses.values_mut().for_each(|it| it.give_up(problem, clock()));
                state.write(&lake.directory)?;
            }
            return Ok(None);
        };

        let origin = config
            .policy
            .lake_with_key(key.public_key())
            .map_err(|it| StoreError::Witnesses(it.to_string()))?
            .clone();
        if state.notes.iter().any(|it| !it.is_signed_by(&origin)) {
            state = WitnessingState::default();
        }

        let mut known = std::mem::take(&mut state.witnesses);
        for Witness { name, submission_url, .. } in config.policy.witnesses() {
            if submission_url.is_none() {
                return Err(StoreError::Witnesses(format!(
                    "witness {name} has no URL; add it at the end of its line in the policy"
                )));
            }
            state.witnesses.insert(name.clone(), known.remove(name).unwrap_or_default());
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

    async fn run_round(
        &mut self,
        tree: &MerkleFrontier,
        stop: &CancellationToken,
    ) -> Result<(), StoreError> {
        let note = CheckpointNote::sign(&self.origin, tree, &self.key);
        self.state.start_round(tree, note);
        run_blocking(|| {
            self.state.write(&self.lake.directory)?;
            self.mirror.as_ref().map_or(Ok(()), |it| it.sync_bucket(&self.lake))
        })?;

        let policy = self.config.policy.clone();
        let mut waiting: Vec<&Witness> = policy.witnesses().iter().collect();
        for attempts_left in (0..REQUESTS_PER_ROUND).rev() {
            let requests = run_blocking(|| self.build_requests(&waiting, stop));
            let submit =
                async |(witness, request): (&Witness, Result<String, String>)| match request {
                    Ok(request) => {
                        let url = witness.submission_url.as_deref().unwrap_or_default();
                        WitnessReply::from_response(
                            http_client::post_text(
                                url,
                                request,
                                WitnessReply::TIMEOUT,
                                WitnessReply::BYTES_MAX,
                            )
                            .await
                            .map_err(|error| error.to_string()),
                        )
                    }
                    Err(reason) => WitnessReply::Failed(reason),
                };

            let mut calls = Vec::new();
            for call in waiting.iter().copied().zip(requests) {
                calls.push(submit(call));
            }
            let mut replies = futures::future::join_all(calls).await.into_iter();

            let records = tree.size();
            let now = (self.clock)();
            waiting.retain(|witness| {
                replies.next().is_some_and(|reply| {
                    self.state.apply_reply(witness, reply, records, now, attempts_left > 0)
                })
            });
        }

        run_blocking(|| self.state.finish_round(&policy, &self.lake.directory, (self.clock)()))
    }

    /// Returns the request for each witness, or the reason why there is none.
    fn build_requests(
        &self,
        witnesses: &[&Witness],
        stop: &CancellationToken,
    ) -> Vec<Result<String, String>> {
        // Witnesses usually need the same proof.
        let mut proofs = BTreeMap::new();
        let mut build = |witness: &Witness| {
            let (progress, note) =
                self.state.pending_note(witness).ok_or("has no checkpoint to cosign")?;
            let prove = || {
                proofs::prove_consistency(
                    &self.lake,
                    progress.known_tree(),
                    progress.size,
                    note.size,
                    stop,
                )
            };
            let proof: &Result<_, String> =
                proofs.entry((progress.size, note.size)).or_insert_with(prove);
            Ok(note.submission(progress.size, proof.as_ref().map_err(String::clone)?))
        };

        witnesses.iter().map(|it| build(it)).collect()
    }
}
