//! The state that the calls of `AdminService` share.

use std::collections::BTreeSet;
use std::sync::Arc;

use tokio::sync::watch;
use tokio_util::sync::CancellationToken;
use tonic::Status;
use writ_control_core::Event;
use writ_model::{DurationMs, PrincipalId};
use writ_proto::v1;

use crate::auth::rate_limits::CallLimits;
use crate::deployment_leases::DeploymentLeases;
use crate::event_shipper::ShippingStatus;
use crate::federation::FederationService;
use crate::fleet::FleetTracker;
use crate::fleet::edge_connections::EdgeConnections;
use crate::fleet::query_relay::QueryRelay;
use crate::grpc::console::links::ConsoleLinks;
use crate::grpc::stream_limits::EventStreamLimiter;
use crate::grpc::visibility::DatabaseVisibility;
use crate::ids::IdGenerator;
use crate::leader::{CommandOutcome, LeaderHandle};
use crate::local_settings::LocalSettings;
use crate::notifications::Notifier;
use crate::pki::keys::ControlPlaneKeys;
use crate::raft::RaftStore;

/// The operations behind `AdminService`.
pub(crate) struct AdminHandler {
    pub(crate) leader: Arc<LeaderHandle>,
    pub(crate) keys: Arc<ControlPlaneKeys>,
    pub(crate) fleet: Arc<FleetTracker>,
    pub(crate) connections: Arc<EdgeConnections>,
    pub(crate) limits: Arc<CallLimits>,
    pub(crate) queries: Arc<QueryRelay>,
    pub(crate) store: Arc<RaftStore>,
    pub(crate) ids: IdGenerator,
    pub(crate) token_valid: DurationMs,
    pub(crate) sso: Arc<FederationService>,
    pub(crate) visibility: DatabaseVisibility,
    pub(crate) shipping: watch::Receiver<ShippingStatus>,
    pub(crate) stream_limiter: Arc<EventStreamLimiter>,
    pub(crate) links: ConsoleLinks,
    pub(crate) leases: Arc<DeploymentLeases>,
    pub(crate) notifier: Arc<Notifier>,
    pub(crate) detector: Arc<crate::detections::Detector>,
    pub(crate) reviews: Arc<crate::reviews::ReviewService>,
    pub(crate) local: Arc<LocalSettings>,
    pub(crate) stop: CancellationToken,
}

impl AdminHandler {
    /// Lists the credentials to replace, because their holder is `named` or was disabled by the command.
    pub(super) fn credential_rotation_reminders(
        &self,
        outcome: &CommandOutcome,
        named: Option<&PrincipalId>,
    ) -> Vec<String> {
        let disabled = outcome.events.iter().filter_map(|it| {
            if let Event::PrincipalDisabled { id } = it { Some(id) } else { None }
        });
        let holders: BTreeSet<_> = disabled.chain(named).collect();
        let state = self.leader.state();
        let at = self.leader.log_time();
        holders.into_iter().flat_map(|it| state.credentials_to_replace(it, at)).collect()
    }
}

pub(crate) fn not_found_error(what: &str, name: &impl std::fmt::Display, list: &str) -> Status {
    Status::not_found(format!("there is no {what} `{name}`; run `{list}` to see which exist"))
}

/// Returns the reply that reports a command's events and epoch.
pub(crate) fn outcome_to_submit_reply(outcome: &CommandOutcome) -> v1::SubmitReply {
    let count = u64::try_from(outcome.events.len()).unwrap_or(u64::MAX);
    v1::SubmitReply {
        first_event: if count == 0 { 0 } else { outcome.last.0.saturating_sub(count - 1) },
        last_event: if count == 0 { 0 } else { outcome.last.0 },
        epoch: outcome.epoch.0,
        ..v1::SubmitReply::default()
    }
}
