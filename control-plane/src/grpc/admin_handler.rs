//! The state that the calls of `AdminService` share.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Instant;

use tokio::sync::watch;
use tokio_util::sync::CancellationToken;
use tonic::Status;
use writ_control_core::{Event, GROUP_ADMINS};
use writ_model::{DurationMs, PrincipalId};
use writ_proto::v1;

use crate::auth::caller::Caller;
use crate::auth::rate_limits::CallLimits;
use crate::auth::secret_guesses::OfferedSecret;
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
use crate::leader::refusal_log::truncate_reason;
use crate::leader::{CommandOutcome, LeaderHandle};
use crate::local_settings::LocalSettings;
use crate::notifications::Notifier;
use crate::operations::RateLimit;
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
    /// Counts a call of this `kind`, and fails if `caller` has made too many.
    pub(crate) fn count_call(
        &self,
        caller: &Caller,
        kind: &'static str,
        rate: RateLimit,
    ) -> Result<(), Status> {
        let id = caller.id();
        let is_administrator = self.leader.state().is_member(id, &[GROUP_ADMINS]);
        let acts_for = caller.delegation().map(|it| &it.person);
        self.limits.check_principal_rate(kind, rate, id, acts_for, is_administrator, Instant::now())
    }

    /// Counts a submitted command. The revocation of all of the caller's own tokens has a separate limit, which the
    /// thief of a token cannot use up without losing that token.
    pub(crate) fn count_command(&self, caller: &Caller, wire: &v1::Command) -> Result<(), Status> {
        let revokes_own_tokens = matches!(
            &wire.command,
            Some(v1::command::Command::RevokeAllTokens(it)) if it.principal == caller.id().to_string()
        );
        let kind = if revokes_own_tokens { "RevokeAllTokens" } else { "Submit" };
        self.count_call(caller, kind, RateLimit::Commands)
    }

    /// Counts the values that a request gives for secrets. Fails, and records that, if `caller` has tried too many.
    pub(crate) async fn count_secret_guesses(
        &self,
        caller: &Caller,
        secrets: &[OfferedSecret],
    ) -> Result<(), Status> {
        for secret in secrets {
            let counted = self.limits.secret_guesses.count(caller.id(), secret, Instant::now());
            if let Err(reason) = counted {
                let command = "set secret".to_owned();
                self.leader.record_refusal(caller.id(), command, truncate_reason(&reason)).await;
                return Err(Status::resource_exhausted(reason));
            }
        }
        Ok(())
    }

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
