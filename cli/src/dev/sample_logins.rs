//! Logs in the sample users the same way as real users: each redeems an invitation and gets a login
//! key. The invitations are issued with the control plane's own keys, and the event log records
//! that.

use std::path::Path;

use writ_node::token::Audience;
use writ_proto::v1;

use super::bootstrap::{ENVIRONMENT, SAMPLE_PRINCIPALS, SamplePrincipal};
use super::launch::config_path;
use crate::args::Plane;
use crate::client::{self, AdminClient};
use crate::failure::{Failure, Result};
use crate::login_key;
use crate::login_key::LoginKey;
use crate::planes::{self, ControlPlaneFile};
use crate::settings::{ClientSettings, write_private};

/// The first administrator. There is no second one, so that changes need no approval until one is added.
pub(super) const ADMIN: &str = "user:ada";

/// The tokens of one sample principal.
pub(super) struct SampleTokens {
    /// The token for the control plane.
    pub(super) control_plane: String,
    /// The token for the edge, used as a password.
    pub(super) edge: String,
    /// The token for the lake, used as a password. Only the auditor has one.
    pub(super) lake: Option<String>,
}

/// Returns a client that is logged in as the first administrator.
pub(super) async fn admin_client(dir: &Path) -> Result<AdminClient> {
    Ok(log_in(dir, ADMIN).await?.0)
}

/// Returns a client of an administrator other than the first, for a change that needs one.
async fn second_admin_client(dir: &Path) -> Result<AdminClient> {
    let all = admin_client(dir).await?.list_identities(v1::Empty {}).await?.into_inner().principals;
    let is_second = |it: &&v1::Principal| {
        it.id != ADMIN
            && it.id.starts_with("user:")
            && !it.disabled
            && it.groups.iter().any(|group| group == "admins")
    };
    let none = || {
        Failure::other(
            "this change needs a second administrator, and there is none; use another --data-dir",
        )
    };
    Ok(log_in(dir, &all.iter().find(is_second).ok_or_else(none)?.id).await?.0)
}

/// Makes a call as the first administrator. If it needs a second one, approves it. The call must be idempotent,
/// because it is then repeated for its reply.
pub(super) async fn call_and_approve<T>(
    dir: &Path,
    call: impl AsyncFn(&mut AdminClient) -> client::CallResult<T>,
) -> Result<T> {
    let mut first = admin_client(dir).await?;
    let id = match call(&mut first).await {
        Ok(reply) => return Ok(reply.into_inner()),
        Err(status) => client::pending_approval_id(&status).map(str::to_owned).ok_or(status)?,
    };
    let vote = v1::VoteApproval { id, approve: true, reason: "writ dev".to_owned(), sessions: 0 };
    client::submit(&mut second_admin_client(dir).await?, v1::command::Command::VoteApproval(vote))
        .await?;
    Ok(call(&mut first).await?.into_inner())
}

/// Logs in as `id`, and returns the client and its token.
pub(super) async fn log_in(dir: &Path, id: &str) -> Result<(AdminClient, String)> {
    let config: ControlPlaneFile = planes::load(&config_path(dir, Plane::ControlPlane))?;
    let machine = planes::key_access_client_settings(&config, id).await?;
    let path = dir.join("login-keys").join(format!("{}.key", id.replace([':', '/'], "-")));
    let known = std::fs::read_to_string(&path).ok();
    let session = match &known {
        Some(key) => login_key::log_in(&machine, id, &LoginKey::from_hex(key)?).await.ok(),
        None => None,
    };
    let token = match session {
        Some(session) => session.token,
        // This is the first login, or the user was disabled since the last one.
        None => enroll_new_login_key(&machine, id, &path).await?,
    };
    Ok((client::connect(&machine.with_token(token.clone())).await?, token))
}

async fn enroll_new_login_key(machine: &ClientSettings, id: &str, path: &Path) -> Result<String> {
    let request = v1::InviteRequest { principal: id.to_owned(), valid_ms: 0 };
    let invitation = client::connect(machine).await?.invite(request).await?.into_inner().invitation;
    let key = LoginKey::generate()?;
    write_private(path, &key.to_hex())?;
    Ok(login_key::redeem_invitation(machine, &invitation, &key).await?.token)
}

/// Issues the tokens of each sample principal, in the order of [`SAMPLE_PRINCIPALS`].
pub(super) async fn issue_all_tokens(dir: &Path) -> Result<Vec<SampleTokens>> {
    let mut tokens = Vec::new();
    for sample in &SAMPLE_PRINCIPALS {
        tokens.push(issue_tokens_for(dir, sample).await?);
    }
    Ok(tokens)
}

async fn issue_tokens_for(dir: &Path, sample: &SamplePrincipal) -> Result<SampleTokens> {
    if !sample.on_behalf_of.is_empty() {
        let token = start_delegation(dir, sample).await?;
        return Ok(SampleTokens { control_plane: token.clone(), edge: token, lake: None });
    }
    let (mut client, control_plane) = log_in(dir, sample.id).await?;
    let edge = format!("edge/{ENVIRONMENT}").parse::<Audience>()?;
    let edge = issue_token(&mut client, sample, &edge).await?;
    let lake = match sample.role {
        "AUDITOR" => Some(issue_token(&mut client, sample, &Audience::Lake).await?),
        _ => None,
    };
    Ok(SampleTokens { control_plane, edge, lake })
}

/// Starts a delegation to a sample agent, and returns its token. The budget is large, because this
/// one delegation serves every experiment of a day.
async fn start_delegation(dir: &Path, agent: &SamplePrincipal) -> Result<String> {
    let budget = v1::DelegationAmounts {
        rows: 10_000_000,
        bytes: 10_000_000_000,
        rows_changed: 1_000_000,
        statements: 1_000_000,
    };
    let request = v1::StartDelegationRequest {
        agent: agent.id.to_owned(),
        environment: ENVIRONMENT.to_owned(),
        purpose: "try Writ".to_owned(),
        valid_ms: 12 * 3_600_000,
        budget: Some(budget),
        ..Default::default()
    };
    let (mut person, _) = log_in(dir, agent.on_behalf_of).await?;
    Ok(person.start_delegation(request).await?.into_inner().token)
}

async fn issue_token(
    client: &mut AdminClient,
    sample: &SamplePrincipal,
    audience: &Audience,
) -> Result<String> {
    let principal = sample.id.to_owned();
    let audience = audience.to_string();
    let request = v1::IssueTokenRequest { principal, valid_ms: 0, audience };
    Ok(client.issue_token(request).await?.into_inner().token)
}
