//! The gRPC service for Raft membership: control plane nodes join, become voters, take over
//! leadership and leave. It also rotates the keys that they share.

use std::collections::BTreeSet;
use std::sync::Arc;

use openraft::errors::{ClientWriteError, RaftError};
use openraft::{BasicNode, ChangeMembers};
use tonic::{Request, Response, Status};
use writ_control_core::{ActorName, Command, Event, EventHash, cluster, fleet};
use writ_model::DurationMs;
use writ_proto::v1;
use writ_proto::v1::cluster_service_server::ClusterService;

use crate::convert::{invalid_argument, to_status};
use crate::federation::node_admission::NodeAdmission;
use crate::ids::IdGenerator;
use crate::leader::{CommandOutcome, LeaderHandle};
use crate::local_settings::LocalSettings;
use crate::pki::keys::ControlPlaneKeys;
use crate::raft::Types;
use crate::raft::cluster_view::{ReplicationProgress, replication_progress};
use crate::raft::member_identity::MemberIdentity;
use crate::rotation::{KeyRotator, RotationError};
use crate::{auth, backup, raft};

/// Default lifetime of a node's invitation.
const DEFAULT_INVITATION_LIFETIME: DurationMs = DurationMs::from_seconds(60 * 60);

/// Maximum replication lag, in log entries, of a node that is to become a voter or the leader.
const REPLICATION_LAG_ENTRIES_MAX: u64 = 100;

/// The implementation of `ClusterService`.
pub(crate) struct ClusterHandler {
    pub(crate) leader: Arc<LeaderHandle>,
    pub(crate) keys: Arc<ControlPlaneKeys>,
    pub(crate) ids: IdGenerator,
    pub(crate) identity: MemberIdentity,
    pub(crate) local: Arc<LocalSettings>,
    pub(crate) admission: NodeAdmission,
    pub(crate) rotator: KeyRotator,
    /// Held during a membership change, because Raft refuses a second change at the same time.
    pub(crate) membership_lock: tokio::sync::Mutex<()>,
}

impl From<RotationError> for Status {
    fn from(error: RotationError) -> Self {
        match error {
            RotationError::Submit(error) => to_status(&error),
            RotationError::Keys(_) => Self::internal(error.to_string()),
            RotationError::Node { .. } | RotationError::Staging(_) => {
                Self::failed_precondition(error.to_string())
            }
        }
    }
}

type MembershipResult<T> = Result<T, RaftError<Types, ClientWriteError<Types>>>;

impl ClusterHandler {
    /// Submits a `join` command whose token is not valid. That succeeds only as the retry of an
    /// earlier request, whose outcome it returns.
    async fn retry_join(&self, join: Command) -> Result<CommandOutcome, Status> {
        let outcome =
            self.leader.submit(ActorName::System, join).await.map_err(|e| to_status(&e))?;

        // C6: retrying an earlier request must not readmit a node that has since been removed.
        let state = self.leader.state();
        if joined_node_id(&outcome).is_some_and(|id| state.log.nodes.removed.contains(&id)) {
            return Err(Status::permission_denied(
                "this node was removed; invite it again with `writ join-token control-plane`",
            ));
        }
        Ok(outcome)
    }

    /// Runs a membership change after the earlier ones have finished.
    async fn change_membership<T>(
        &self,
        change: impl Future<Output = MembershipResult<T>>,
    ) -> Result<(), Status> {
        let _turn = self.membership_lock.lock().await;
        change.await.map(drop).map_err(|error| match error {
            RaftError::APIError(ClientWriteError::ForwardToLeader(_)) => {
                Status::unavailable("the control plane's leader changed; try again")
            }
            RaftError::APIError(error) => Status::failed_precondition(error.to_string()),
            RaftError::Fatal(error) => Status::unavailable(error.to_string()),
        })
    }

    /// Refuses to remove voter `id` unless a majority of the remaining voters answers.
    fn check_quorum_without(&self, id: u64) -> Result<(), Status> {
        let mut voters: Vec<u64> =
            self.leader.cluster_view().borrow().voters.iter().copied().collect();
        voters.retain(|voter| *voter != id);
        let is_silent = |voter: &&u64| {
            **voter != self.identity.id
                && replication_progress(self.leader.raft(), **voter).is_silent
        };
        let silent: Vec<String> = voters.iter().filter(is_silent).map(u64::to_string).collect();
        if 2 * silent.len() < voters.len() {
            return Ok(());
        }
        Err(Status::failed_precondition(format!(
            "removing node {id} would leave no majority, because node {} does not answer; start or remove that one first",
            silent.join(" and ")
        )))
    }

    /// Checks that node `id` responds and has caught up with the log, so that it could lead.
    fn check_caught_up(&self, id: u64) -> Result<(), Status> {
        let ReplicationProgress { lag, is_silent } = replication_progress(self.leader.raft(), id);
        match is_silent || lag > REPLICATION_LAG_ENTRIES_MAX {
            false => Ok(()),
            true => Err(Status::failed_precondition(format!(
                "node {id} is unreachable or has not caught up ({lag} log entries behind); check that it is running, and try again"
            ))),
        }
    }

    /// Returns true if node `id` is a voter and false if it is a learner. Fails if it is not a
    /// member.
    fn is_voter(&self, id: u64) -> Result<bool, Status> {
        let standing = self.leader.cluster_view().borrow().clone();
        match standing.nodes.contains_key(&id) {
            true => Ok(standing.voters.contains(&id)),
            false => Err(Status::not_found(format!(
                "the control plane has no node {id}; `writ cluster status` lists them"
            ))),
        }
    }
}

/// Returns the id that was assigned to the joining node.
fn joined_node_id(joined: &CommandOutcome) -> Option<u64> {
    joined.events.iter().find_map(|event| match event {
        Event::ControlNodeJoined { id, .. } => Some(*id),
        _ => None,
    })
}

#[tonic::async_trait]
impl ClusterService for ClusterHandler {
    async fn invite_node(
        &self,
        request: Request<v1::InviteNodeRequest>,
    ) -> Result<Response<v1::InviteNodeReply>, Status> {
        let v1::InviteNodeRequest { valid_ms } = request.into_inner();
        let valid = if valid_ms == 0 { DEFAULT_INVITATION_LIFETIME } else { DurationMs(valid_ms) };
        let join_token = self.keys.derive_retry_stable_secret("writ-join", &self.ids);
        let expires_at = self.leader.log_time().plus(valid);
        let hash = EventHash::digest(join_token.as_bytes());
        let command = Command::Cluster(cluster::ClusterCommand::InviteNode { hash, expires_at });
        self.leader.submit(ActorName::System, command).await.map_err(|e| to_status(&e))?;
        let cluster = Some(self.local.cluster_address(&self.leader, &self.keys));
        Ok(Response::new(v1::InviteNodeReply {
            join_token,
            expires_at_micros: expires_at.0,
            cluster,
        }))
    }

    async fn show_ca(&self, _: Request<v1::Empty>) -> Result<Response<v1::ShowCaReply>, Status> {
        let urls = self.local.cluster_address(&self.leader, &self.keys).urls;
        Ok(Response::new(v1::ShowCaReply {
            ca_pem: self.keys.current_key_set().trusted_pem.clone(),
            urls,
        }))
    }

    async fn admit_workload(
        &self,
        request: Request<v1::AdmitWorkloadRequest>,
    ) -> Result<Response<v1::AdmitWorkloadReply>, Status> {
        // The pod's token is the caller's only credential. A refusal is recorded in the log.
        let verified = self
            .admission
            .verify_pod_token(request.get_ref().token.trim(), self.leader.now())
            .await;
        if let Err(error) = &verified {
            let command = "enroll with workload identity".to_owned();
            self.leader.record_anonymous_refusal(command, &error.to_string()).await;
        }
        let workload = verified?;

        // The workload receives a join token. The log stores only its hash.
        let join_token = self.keys.derive_retry_stable_secret("writ-join", &self.ids);
        let hash = EventHash::digest(join_token.as_bytes());

        // A join that is in progress finishes first, so that its node is among the members.
        let _membership_guard = self.membership_lock.lock().await;
        let members = self.leader.cluster_view().borrow().nodes.keys().copied().collect();
        let command = fleet::FleetCommand::AdmitWorkload { hash, workload, members };
        self.leader.submit(ActorName::System, command.into()).await.map_err(|e| to_status(&e))?;

        Ok(Response::new(v1::AdmitWorkloadReply { join_token }))
    }

    /// Adds a control plane node that presents a join token to the Raft cluster. Returns the node's
    /// id, and the cluster's keys encrypted to the node's public key `recipient`.
    ///
    /// A join token works once, but a node that missed the reply may repeat its request.
    async fn join_cluster(
        &self,
        request: Request<v1::JoinClusterRequest>,
    ) -> Result<Response<v1::JoinClusterReply>, Status> {
        let v1::JoinClusterRequest { join_token, address, recipient } = request.into_inner();
        let hash = EventHash::digest(join_token.trim().as_bytes());
        let nodes = self.leader.cluster_view().borrow().nodes.clone();
        let highest_node_id = nodes.keys().last().copied().unwrap_or(self.identity.id);
        let join = Command::Cluster(cluster::ClusterCommand::JoinNode {
            hash,
            address: address.clone(),
            highest_node_id,
        });

        // An unknown token is either wrong or was used up by an earlier attempt of this request.
        // `retry_join` fails in the first case, and returns that attempt's outcome in the second.
        let is_token_valid = self.leader.state().log.nodes.invitations.contains_key(&hash);
        let earlier_outcome =
            if is_token_valid { None } else { Some(self.retry_join(join.clone()).await?) };

        // Encrypt the keys first, so that a failure here does not consume the token.
        let keys = backup::encrypt_keys(&self.local.data_dir, &recipient, &self.keys.files)
            .map_err(invalid_argument)?;

        // The Raft log may lack early events, so purge it to make the new node receive a snapshot.
        raft::snapshot_and_purge(self.leader.raft()).await.map_err(Status::unavailable)?;

        // Record the join, which assigns the node's id. A retry skips the check of the address,
        // because its first attempt may have taken it.
        let outcome = match earlier_outcome {
            Some(outcome) => outcome,
            None => {
                if let Some((id, _)) = nodes.iter().find(|(_, taken)| **taken == address) {
                    return Err(Status::already_exists(format!(
                        "node {id} already uses the address {address}; choose another host name or port, or, if that node no longer exists, run `writ cluster remove {id}` first"
                    )));
                }
                self.leader.submit(ActorName::System, join).await.map_err(|e| to_status(&e))?
            }
        };
        let id = joined_node_id(&outcome)
            .ok_or_else(|| Status::internal("no id was assigned to the node"))?;

        // The node starts as a Raft learner.
        let node = BasicNode { addr: address };
        let wait_until_caught_up = false;
        let add_learner = self.leader.raft().add_learner(id, node, wait_until_caught_up);
        self.change_membership(add_learner).await?;

        let log = self.identity.log.clone();
        let founder_id = self.identity.founder_id;
        Ok(Response::new(v1::JoinClusterReply { id, log, founder_id, keys }))
    }

    async fn promote_node(
        &self,
        request: Request<v1::NodeRequest>,
    ) -> Result<Response<v1::Empty>, Status> {
        let id = request.into_inner().id;
        if !self.is_voter(id)? {
            // An unresponsive voter could stall the whole cluster.
            self.check_caught_up(id)?;
            let voter = ChangeMembers::AddVoterIds(BTreeSet::from([id]));
            self.change_membership(self.leader.raft().change_membership(voter, true)).await?;
        }
        Ok(Response::new(v1::Empty {}))
    }

    /// Removes a control plane node from the Raft cluster, and then records the removal in the log,
    /// which makes the other nodes refuse it. A call that failed between the steps can be repeated.
    async fn remove_node(
        &self,
        request: Request<v1::NodeRequest>,
    ) -> Result<Response<v1::Empty>, Status> {
        let caller = auth::caller(&request)?;
        let id = request.into_inner().id;
        if id == self.identity.id {
            return Err(Status::failed_precondition(format!(
                "node {id} is the leader; transfer leadership first with `writ cluster transfer`"
            )));
        }

        // Remove the node from Raft. A voter may leave only if the others still form a quorum.
        match self.is_voter(id) {
            Ok(is_voter) => {
                let ids = BTreeSet::from([id]);
                let removal = if is_voter {
                    self.check_quorum_without(id)?;
                    ChangeMembers::RemoveVoters(ids)
                } else {
                    ChangeMembers::RemoveNodes(ids)
                };

                let retain_as_learner = false;
                let change = self.leader.raft().change_membership(removal, retain_as_learner);
                self.change_membership(change).await?;
            }
            // The node is no Raft member, but the log still lists it. An earlier attempt therefore
            // failed between the two steps, and only the second remains.
            Err(_) if self.leader.state().log.nodes.is_admitted(id) => {}
            Err(unknown_node) => return Err(unknown_node),
        }

        // Record the removal last, because the change of membership may need the node's vote.
        let command = Command::Cluster(cluster::ClusterCommand::RemoveNode { id });
        self.leader.submit(caller.actor_name(), command).await.map_err(|e| to_status(&e))?;
        Ok(Response::new(v1::Empty {}))
    }

    async fn finalize_upgrade(
        &self,
        request: Request<v1::Empty>,
    ) -> Result<Response<v1::Empty>, Status> {
        let caller = auth::caller(&request)?;
        let command = Command::Cluster(cluster::ClusterCommand::FinalizeUpgrade);
        self.leader.submit(caller.actor_name(), command).await.map_err(|e| to_status(&e))?;
        Ok(Response::new(v1::Empty {}))
    }

    async fn rotate_keys(
        &self,
        request: Request<v1::RotateKeysRequest>,
    ) -> Result<Response<v1::KeyStatus>, Status> {
        let caller = auth::caller(&request)?;
        let v1::RotateKeysRequest { overlap_ms } = request.into_inner();
        let overlap = overlap_ms.map(DurationMs);
        Ok(Response::new(self.rotator.rotate(caller.actor_name(), overlap).await?))
    }

    async fn retire_keys(
        &self,
        request: Request<v1::Empty>,
    ) -> Result<Response<v1::KeyStatus>, Status> {
        let caller = auth::caller(&request)?;
        Ok(Response::new(self.rotator.retire_previous_keys(caller.actor_name()).await?))
    }

    async fn transfer_leadership(
        &self,
        request: Request<v1::NodeRequest>,
    ) -> Result<Response<v1::Empty>, Status> {
        let id = request.into_inner().id;
        if !self.is_voter(id)? {
            return Err(Status::failed_precondition(format!(
                "node {id} is not a voter; promote it first with `writ cluster promote {id}`"
            )));
        }

        // This node is the leader, so a transfer to it has nothing to do.
        if id == self.identity.id {
            return Ok(Response::new(v1::Empty {}));
        }

        // The new leader must have an up-to-date log and an accurate clock.
        self.check_caught_up(id)?;
        if self.leader.peers().last_report(id).exceeds_clock_skew() {
            return Err(Status::failed_precondition(format!(
                "the clock of node {id} differs from the leader's; correct it and try again"
            )));
        }

        // The transfer is spawned so that it completes: this request is cancelled when the node
        // stops leading, and is then retried on the next leader.
        let transfer = tokio::spawn(raft::transfer_leadership(self.leader.raft().clone(), id));
        let outcome = transfer.await.map_err(|error| Status::unavailable(error.to_string()))?;
        outcome.map_err(Status::unavailable)?;

        Ok(Response::new(v1::Empty {}))
    }
}
