//! Invitations and login (C6). An administrator invites a user, the user's machine generates a key,
//! and that key logs the user in.

use tonic::Status;
use writ_control_core::identity::invitation::{Invitation, LoginKey};
use writ_control_core::{ActorName, Command, EventHash, identity, invitation_name};
use writ_model::config::{TokenKey, login_key_fingerprint};
use writ_model::{DurationMs, PrincipalId};
use writ_node::key_proof;
use writ_node::key_proof::ProofPurpose;
use writ_node::token::Audience;
use writ_proto::v1;

use crate::auth;
use crate::auth::RequestSender;
use crate::auth::caller::Caller;
use crate::convert::{parse_id, to_status};
use crate::grpc::admin_handler::{AdminHandler, outcome_to_submit_reply};
use crate::leader::LeaderHandle;
use crate::pki::tokens::{TOKEN_LIFETIME_MAX, sign};

/// Default lifetime of an invitation.
const DEFAULT_INVITATION_LIFETIME: DurationMs = DurationMs::from_seconds(24 * 60 * 60);
/// The key id of every login key in proofs.
const LOGIN_KEY_ID: &str = "login";
impl AdminHandler {
    /// Issues an invitation, a one-time secret with which the user named in `request` can register
    /// a login key.
    pub(crate) async fn invite_person(
        &self,
        request: tonic::Request<v1::InviteRequest>,
    ) -> Result<v1::InviteReply, Status> {
        let v1::InviteRequest { principal, valid_ms } = request.get_ref().clone();
        let principal: PrincipalId = parse_id("principal", &principal)?;

        // The sender is normally a logged-in administrator. For recovery, it can instead prove that
        // it runs on a control plane machine, with a proof that names the invited user. `caller` is
        // then `None`.
        let caller = match request.extensions().get() {
            Some(RequestSender::Machine(invited)) if *invited == principal => None,
            _ => Some(auth::caller(&request)?),
        };

        // Only the sender receives the invitation. The log stores its hash.
        let invitation = self.keys.derive_retry_stable_secret("writ-invitation", &self.ids);
        let hash = EventHash::digest(invitation.as_bytes());
        let lifetime =
            if valid_ms == 0 { DEFAULT_INVITATION_LIFETIME } else { DurationMs(valid_ms) };
        let expires_at = self.leader.log_time().plus(lifetime);
        let command = Command::Identity(identity::IdentityCommand::Invite {
            hash,
            principal: principal.clone(),
            expires_at,
        });

        // A caller may need an approval. A request from the machine is submitted as the system.
        let outcome = match caller {
            Some(caller) => {
                self.submit_or_request_approval(&caller, command, String::new()).await?
            }
            None => {
                self.leader.submit(ActorName::System, command).await.map_err(|e| to_status(&e))?
            }
        };

        // A retried call must report the expiry that its first attempt logged.
        let expires_at = outcome.invitation_or_token_expiry().unwrap_or(expires_at);
        Ok(v1::InviteReply {
            invitation,
            cluster: Some(self.local.cluster_address(&self.leader, &self.keys)),
            name: invitation_name(&hash),
            expires_at_micros: expires_at.0,
        })
    }

    pub(crate) async fn redeem_invitation(
        &self,
        request: v1::UseInvitationRequest,
    ) -> Result<v1::LogInReply, Status> {
        let (hash, Invitation { principal, .. }) =
            find_invitation(&self.leader, &request.invitation)?;

        // C7: an inviter could otherwise register the invited user's own key, have it confirmed, and keep the token.
        if !key_proof::has_signed_invitation(&request) {
            return Err(Status::invalid_argument("the login key has not signed the invitation"));
        }

        // An inviter could also edit the invitation so that it leads to her relay, which then sees every token.
        let keys = self.keys.current_key_set();
        if !request.trusted_cas.iter().all(|digest| keys.has_ca(digest)) {
            return Err(Status::permission_denied(
                "this machine trusts a CA that is not the cluster's, so somebody could intercept your logins; unset WRIT_CA and try again, and tell another administrator if that does not help",
            ));
        }

        let fingerprint = login_key_fingerprint(&request.public_key);
        let key = TokenKey { id: LOGIN_KEY_ID.to_owned(), ed25519_public: request.public_key };
        let by = ActorName::Principal(principal.clone());
        let command = Command::Identity(identity::IdentityCommand::UseInvitation { hash, key });
        self.leader.submit(by, command).await.map_err(|e| to_status(&e))?;
        self.issue_login_token(&principal, fingerprint)
    }

    /// Logs a user in with a proof of their key. The login is logged, so that no node accepts the proof again.
    pub(crate) async fn log_in_with_key(
        &self,
        request: &v1::LogInRequest,
    ) -> Result<v1::LogInReply, Status> {
        let principal: PrincipalId = parse_id("principal", &request.principal)?;
        let state = self.leader.state();
        let now = self.leader.now();
        let log_time = self.leader.log_time();
        // All of a user's keys have the same id in proofs, so try each one.
        let keys = state.valid_login_keys(&principal, log_time);
        let proven = keys.into_iter().find(|login| {
            let keys = [login.key.clone()];
            key_proof::verify(&request.proof, ProofPurpose::Login, &principal, &keys, now).is_ok()
        });
        let key = proven.ok_or_else(|| {
            Status::unauthenticated(format!(
                "this machine has no valid login key for {principal}; ask an administrator for an invitation (`writ identities invite {principal}`)"
            ))
        })?;

        let invitation = key.invitation;
        let proof = EventHash::digest(key_proof::signed_part(&request.proof).as_bytes());
        let command =
            Command::Identity(identity::IdentityCommand::UseLoginKey { invitation, proof });
        let submitted = self.leader.submit(ActorName::Principal(principal.clone()), command).await;
        submitted.map_err(|error| to_status(&error))?;
        self.issue_login_token(&principal, key.fingerprint())
    }

    /// Issues a login token for the control plane. The user's other tokens derive from it and
    /// expire with it. It never outlasts the login key, which has at least 60 days left (C6).
    fn issue_login_token(
        &self,
        principal: &PrincipalId,
        key_fingerprint: String,
    ) -> Result<v1::LogInReply, Status> {
        let now = self.leader.now();
        let state = self.leader.state();
        let actor = state
            .resolve_actor_chain(principal)
            .map_err(|e| Status::unauthenticated(e.to_string()))?;
        let expires_at = now.plus(self.token_valid.min(TOKEN_LIFETIME_MAX));
        let token = sign(
            &self.keys,
            &self.ids,
            &actor,
            Audience::ControlPlane,
            state.epoch,
            now,
            expires_at,
        )
        .map_err(|e| Status::internal(e.to_string()))?;
        Ok(v1::LogInReply {
            principal: principal.to_string(),
            token,
            expires_at_micros: expires_at.0,
            key_fingerprint,
        })
    }
}

/// Names the account that an invitation is for, without using the invitation.
pub(crate) fn describe_invitation(
    leader: &LeaderHandle,
    invitation: &str,
) -> Result<v1::ShowInvitationReply, Status> {
    let (_, known) = find_invitation(leader, invitation)?;
    let principal = known.principal.to_string();
    Ok(v1::ShowInvitationReply { principal, issued_by: known.issued_by.to_string() })
}

fn find_invitation(leader: &LeaderHandle, secret: &str) -> Result<(EventHash, Invitation), Status> {
    let hash = EventHash::digest(secret.trim().as_bytes());
    match leader.state().credentials.invitations.get(&hash) {
        Some(known) => Ok((hash, known.clone())),
        None => Err(Status::unauthenticated(
            "the invitation is unknown or was already used; an administrator can issue a new one with `writ identities invite`",
        )),
    }
}

/// Confirms a login key, in the name of the caller or of a control plane machine.
pub(crate) async fn confirm_key(
    leader: &LeaderHandle,
    request: tonic::Request<v1::ConfirmLoginKeyRequest>,
) -> Result<v1::SubmitReply, Status> {
    let v1::ConfirmLoginKeyRequest { principal, fingerprint } = request.get_ref().clone();
    let id: PrincipalId = parse_id("principal", &principal)?;

    let (actor, is_single_sign_on) = match request.extensions().get() {
        Some(RequestSender::Machine(named)) if *named == id => (ActorName::System, false),
        _ => {
            let caller = auth::caller(&request)?;
            (caller.actor_name(), caller.login_id().is_some())
        }
    };

    let command = identity::IdentityCommand::ConfirmLoginKey { id, fingerprint, is_single_sign_on };
    let outcome = leader.submit(actor, command.into()).await.map_err(|e| to_status(&e))?;
    Ok(outcome_to_submit_reply(&outcome))
}

/// Returns the fingerprints of the caller's unconfirmed login keys. A delegation's token learns none.
pub(crate) fn unconfirmed_keys(leader: &LeaderHandle, caller: &Caller) -> Vec<String> {
    if caller.delegation().is_some() {
        return Vec::new();
    }

    let state = leader.state();
    let at = leader.log_time();
    let mut keys = state.valid_login_keys(caller.id(), at);
    keys.retain(|key| !state.login_key_holders(caller.id(), key, at).is_empty());
    keys.into_iter().map(LoginKey::fingerprint).collect()
}
