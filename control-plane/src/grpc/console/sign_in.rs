//! The calls with which users sign in to the console.
//!
//! The console proves itself with its own URL, sealed by the cluster's keys. The proof grants no
//! access. It only keeps other callers from choosing a redirect URI, or from turning a link into a
//! token.

use tonic::Status;
use writ_control_core::EventHash;
use writ_control_core::cluster::STEP_BACK_TOLERANCE;
use writ_model::{DurationMs, PrincipalKind, Secret, Timestamp};
use writ_proto::v1;

use crate::auth::caller::Caller;
use crate::grpc::admin_handler::AdminHandler;
use crate::grpc::console::links::PendingLink;
use crate::pki::keys::ControlPlaneKeys;

/// The purpose under which a console's URL is sealed.
const PROOF_SEALING_PURPOSE: &str = "console";
/// The lifetime of a link.
const LINK_LIFETIME: DurationMs = DurationMs::from_seconds(2 * 60);
/// The maximum number of unused links per user.
const LINKS_PER_USER_MAX: usize = 16;

/// Returns the proof for the console at `url`. It is empty, and so invalid, if encryption fails.
pub(crate) fn create_console_proof(keys: &ControlPlaneKeys, url: &str) -> String {
    keys.current_key_set().client_values.seal(PROOF_SEALING_PURPOSE, &url).unwrap_or_default()
}

/// Returns false if the link has expired, or if the clock has gone back to before its issue.
fn is_usable(link: &PendingLink, now: Timestamp) -> bool {
    now < link.expires_at && link.expires_at <= now.plus(LINK_LIFETIME).plus(STEP_BACK_TOLERANCE)
}

impl AdminHandler {
    /// Returns the URL of the console that made `proof`.
    pub(crate) fn verify_console_proof(&self, proof: &str) -> Result<String, Status> {
        let url = self.keys.current_key_set().client_values.open(PROOF_SEALING_PURPOSE, proof);
        url.ok_or_else(|| Status::permission_denied("only the console may make this call"))
    }

    pub(crate) fn issue_sign_in_link(
        &self,
        caller: &Caller,
        token: &str,
    ) -> Result<v1::ConsoleLink, Status> {
        let console = self.links.console_url.as_ref().ok_or_else(|| {
            Status::failed_precondition(
                "the console is not enabled; set console_listen on every control plane node",
            )
        })?;
        let user = caller.id();
        if user.kind() != PrincipalKind::User {
            return Err(Status::permission_denied(format!(
                "{user} cannot use the console; only users can"
            )));
        }
        let (code, expires_at) =
            self.issue_one_time_code(caller, token, caller.token_expires_at(), String::new())?;
        let url = format!("{console}/login/link?code={code}");
        Ok(v1::ConsoleLink { url, expires_at_micros: expires_at.0 })
    }

    /// Returns a code that the console can exchange once for `token`, and the code's expiry time.
    /// The exchange must present the same `oauth_binding`, which is empty for a sign-in link.
    pub(crate) fn issue_one_time_code(
        &self,
        caller: &Caller,
        token: &str,
        token_expires_at: Timestamp,
        oauth_binding: String,
    ) -> Result<(String, Timestamp), Status> {
        let user = caller.id().clone();
        let now = self.leader.now();

        // Discard expired links, then limit the number of unused links that one user can have.
        let mut pending = self.links.pending.lock();
        pending.retain(|_, link| is_usable(link, now));
        let unused_links = pending.values().filter(|link| link.user == user).count();
        if unused_links >= LINKS_PER_USER_MAX {
            return Err(Status::failed_precondition(
                "you have too many unused links; try again in two minutes",
            ));
        }

        // The link never outlasts its token. Only the hash of the code is stored.
        let code = self.ids.new_secret("link");
        let token = Secret::new(token.to_owned());
        let expires_at = now.plus(LINK_LIFETIME).min(token_expires_at);
        let link = PendingLink { user, token, token_expires_at, expires_at, oauth_binding };
        pending.insert(EventHash::digest(code.as_bytes()), link);
        Ok((code, expires_at))
    }

    pub(crate) fn redeem_sign_in_link(
        &self,
        request: &v1::RedeemConsoleLinkRequest,
    ) -> Result<v1::LogInReply, Status> {
        self.verify_console_proof(&request.console)?;
        let link = self.links.pending.lock().remove(&EventHash::digest(request.code.as_bytes()));
        let link = link.filter(|link| link.oauth_binding == request.oauth_binding);
        let link = link.filter(|link| is_usable(link, self.leader.now())).ok_or_else(|| {
            Status::permission_denied(
                "this link was already used or has expired; run `writ console` for a new one",
            )
        })?;
        Ok(v1::LogInReply {
            principal: link.user.to_string(),
            token: link.token.expose().clone(),
            expires_at_micros: link.token_expires_at.0,
            key_fingerprint: String::new(),
        })
    }
}
