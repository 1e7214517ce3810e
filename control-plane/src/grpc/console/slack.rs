//! The calls with which a user manages the link to a Slack account.

use tonic::Status;
use writ_control_core::Command;
use writ_control_core::notifications::{ChannelKind, SlackCommand};
use writ_proto::v1;

use super::ConsoleRpcs;
use crate::auth::caller::Caller;
use crate::convert::to_status;
use crate::notifications::slack::CodeOrigin;

/// The length of a code, in hexadecimal digits.
const CODE_DIGITS: usize = 32;

impl ConsoleRpcs {
    pub(super) fn describe_link(
        &self,
        caller: &Caller,
        request: &v1::SlackLinkRequest,
    ) -> Result<v1::SlackLink, Status> {
        self.0.verify_console_proof(&request.console)?;
        let state = self.0.leader.state();
        let mut channels = state.log.notifications.channels.values();
        let link = state.slack_link(caller.id());
        Ok(v1::SlackLink {
            is_available: channels.any(|it| it.channel.kind == ChannelKind::SlackApp),
            slack_user: link.map(|it| it.account.user.clone()).unwrap_or_default(),
            expires_at_micros: link.map_or(0, |it| it.expires_at.0),
            is_renewed_by_login: link.is_some_and(|it| it.single_sign_on),
        })
    }

    /// Issues a short-lived code with which the caller can link a Slack account.
    pub(super) fn issue_code(
        &self,
        caller: &Caller,
        request: &v1::SlackLinkRequest,
    ) -> Result<v1::SlackLinkCode, Status> {
        let Self(admin) = self;
        if !self.describe_link(caller, request)?.is_available {
            return Err(Status::failed_precondition(
                "no Slack app is set up; ask an administrator",
            ));
        }
        if !admin.leader.state().is_individual_human(caller.id()) {
            return Err(Status::permission_denied(
                "only a person can link a Slack account; log in under your own name",
            ));
        }

        // An empty reply means that the user must log in at the identity provider again.
        if !admin.has_recent_login(caller, &request.fresh_login_token)? {
            return Ok(v1::SlackLinkCode::default());
        }

        // The code consists of the first hexadecimal digits of a random secret.
        let code: String = admin
            .ids
            .new_secret("")
            .chars()
            .filter(char::is_ascii_hexdigit)
            .take(CODE_DIGITS)
            .collect();

        // Store the code together with the facts of the login that requested it.
        let origin = CodeOrigin {
            generation: caller.actor().principal.token_generation,
            single_sign_on: caller.authentication_facts().is_some(),
        };
        let expires_at = admin.notifier.slack.codes.insert(
            caller.id().clone(),
            &code,
            origin,
            admin.leader.now(),
        );

        Ok(v1::SlackLinkCode { code, expires_at_micros: expires_at.0 })
    }

    pub(super) async fn remove_link(
        &self,
        caller: &Caller,
        request: &v1::SlackLinkRequest,
    ) -> Result<v1::SlackLink, Status> {
        self.0.verify_console_proof(&request.console)?;
        self.0.notifier.slack.codes.remove(caller.id());
        let unlink = Command::Slack(SlackCommand::UnlinkSlackAccount);
        self.0.leader.submit(caller.actor_name(), unlink).await.map_err(|it| to_status(&it))?;
        self.describe_link(caller, request)
    }
}
