//! The client side of single sign-on and workload identity. The CLI talks only to the control
//! plane, which talks to the identity provider.

mod browser;
mod github;
mod refresh;

use std::time::Duration;

pub(crate) use browser::open_url as open_browser;
pub(crate) use refresh::{current_token, lock_saved_login};
use writ_proto::v1;

use crate::args::LoginArgs;
use crate::client;
use crate::failure::{Failure, Result, file_error};
use crate::output::print_note;
use crate::settings::ClientSettings;

/// The extra wait after a provider has asked for slower polling (RFC 8628, section 3.5).
const SLOW_DOWN_DELAY: Duration = Duration::from_secs(5);

/// Logs the user in at the identity provider. Returns `None` if there is no provider and `args`
/// does not ask for one.
pub(crate) async fn log_in(
    settings: &ClientSettings,
    args: &LoginArgs,
) -> Result<Option<v1::FederatedLoginReply>> {
    // A browser login needs a local port for the provider's redirect. The device flow has none.
    let callback = if args.device { None } else { Some(browser::Callback::bind().await?) };
    let callback_port = match &callback {
        Some(callback) => callback.port.into(),
        None => 0,
    };

    let request = v1::StartLoginRequest {
        provider: args.provider.clone().unwrap_or_default(),
        callback_port,
        fresh: args.fresh,
        console: String::new(),
    };
    let start_result = client::connect_anonymous(settings).await?.start_login(request).await;
    let started_login = match start_result {
        Ok(reply) => reply.into_inner(),
        Err(status) => {
            // A missing provider is an error only if the user asked for single sign-on.
            let has_no_provider = status.code() == tonic::Code::FailedPrecondition;
            if has_no_provider && !has_sso_option(args) {
                return Ok(None);
            }
            return Err(status.into());
        }
    };

    let reply = match callback {
        Some(callback) => callback.log_in(settings, started_login).await?,
        None => log_in_with_device_code(settings, started_login).await?,
    };
    Ok(Some(reply))
}

/// Returns true if `args` has an option that applies only to single sign-on.
pub(crate) fn has_sso_option(args: &LoginArgs) -> bool {
    args.device || args.fresh || args.provider.is_some()
}

async fn log_in_with_device_code(
    settings: &ClientSettings,
    start: v1::StartLoginReply,
) -> Result<v1::FederatedLoginReply> {
    let v1::StartLoginReply { attempt, url, user_code, interval_seconds, state: _ } = start;
    print_note(&format!(
        "Open this page on any device, and confirm the code {user_code}:\n\n    {url}\n"
    ));
    let mut interval = Duration::from_secs(interval_seconds.max(1).into());
    // The control plane refuses the attempt once it has expired, which ends this loop.
    loop {
        tokio::time::sleep(interval).await;
        let request = v1::FinishLoginRequest { attempt: attempt.clone(), ..Default::default() };
        let reply = finish_login(settings, request).await?;
        if !reply.token.is_empty() {
            return Ok(reply);
        }
        interval += SLOW_DOWN_DELAY * u32::from(reply.slow_down);
    }
}

/// Opens a new connection for the call, because the control plane closes an unauthenticated
/// connection after a few seconds.
async fn finish_login(
    settings: &ClientSettings,
    request: v1::FinishLoginRequest,
) -> Result<v1::FederatedLoginReply> {
    Ok(client::connect_anonymous(settings).await?.finish_login(request).await?.into_inner())
}

/// The place from which a workload's JWT is read.
#[derive(Debug, Clone)]
pub(crate) enum WorkloadToken {
    /// `WRIT_WORKLOAD_TOKEN`.
    Value(writ_model::Secret<String>),
    /// `WRIT_WORKLOAD_TOKEN_FILE`. It is read for each login, because platforms replace it.
    File(std::path::PathBuf),
    /// A job of GitHub Actions, which gets a new JWT for each login.
    GitHub(github::JobTokenSource),
}

impl WorkloadToken {
    /// Returns the source that the environment names, if any.
    pub(crate) fn from_environment() -> Option<Self> {
        let variable = |name| std::env::var(name).ok().filter(|value| !value.is_empty());
        let value = variable("WRIT_WORKLOAD_TOKEN").map(writ_model::Secret::new).map(Self::Value);
        let value = github::JobTokenSource::from_environment(variable).map(Self::GitHub).or(value);
        value.or_else(|| variable("WRIT_WORKLOAD_TOKEN_FILE").map(|path| Self::File(path.into())))
    }

    /// Exchanges the JWT for a control plane token.
    pub(crate) async fn log_in(&self, settings: &ClientSettings) -> Result<String> {
        let token = match self {
            Self::Value(token) => token.expose().clone(),
            Self::GitHub(source) => source.fetch().await?,
            Self::File(path) => {
                std::fs::read_to_string(path).map_err(|error| file_error(path, error))?
            }
        };
        let mut admin = client::connect_anonymous(settings).await?;
        let reply = admin.log_in_workload(v1::LogInWorkloadRequest { token }).await;
        let failed =
            |status| Failure::other(format!("workload login failed: {}", Failure::from(status)));
        Ok(reply.map_err(failed)?.into_inner().token)
    }
}
