//! `writ dev --oidc`: runs a local OpenID Connect provider (npm `oidc-provider`) with sample users,
//! and registers it with the control plane.

use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Child, Command};

use writ_proto::v1;
use writ_proto::v1::federation_setting::Kind;

use super::sample_logins;
use crate::commands::identity_providers::{build_add_trust_change, scim_token_trust};
use crate::dev_support::state_files::{DevSettings, SECRETS_DIRECTORY};
use crate::dev_support::{poll_until, print_progress, process};
use crate::failure::{Failure, Result};
use crate::settings::{read_or_create_secret, write_private};

const NPM_PACKAGE: &str = "oidc-provider@9.17.0";
const SCRIPT: &str = include_str!("oidc/provider.mjs");
const USERS: &str = include_str!("oidc/users.json");
/// The provider's name in Writ.
const PROVIDER_NAME: &str = "sample";
/// The provider's groups, and the groups that they grant in Writ.
const GROUP_MAPPINGS: [(&str, &str); 5] = [
    ("Engineering", "developers"),
    ("Platform", "admins"),
    ("Database Team", "dba"),
    ("Compliance", "auditors"),
    ("Analytics", "analysts"),
];

fn provider_dir(dir: &Path) -> PathBuf {
    dir.join("oidc")
}

/// Returns the provider's issuer URL.
pub(super) fn issuer_url(choices: &DevSettings) -> String {
    format!("http://{}", choices.oidc_addr())
}

/// Returns the provider's SCIM token.
pub(super) fn scim_secret(dir: &Path) -> Result<String> {
    read_or_create_secret(&dir.join(SECRETS_DIRECTORY).join("scim.token"))
}

/// Installs the provider unless it is installed. An edited `users.json` is kept.
pub(super) fn install(dir: &Path) -> Result<()> {
    let home = provider_dir(dir);
    write_private(&home.join("provider.mjs"), SCRIPT)?;
    // `users.json` is written last, so it also marks a complete installation.
    if home.join("users.json").exists() {
        return Ok(());
    }
    print_progress(&format!("identity provider: installing {NPM_PACKAGE}"));
    let mut npm = Command::new("npm");
    npm.args(["install", "--ignore-scripts", "--no-audit", "--no-fund", NPM_PACKAGE, "--prefix"]);
    let output = npm.arg(&home).output().map_err(|error| nodejs_start_error(&error))?;
    if !output.status.success() {
        let reason = String::from_utf8_lossy(&output.stderr);
        return Err(Failure::other(format!("could not install {NPM_PACKAGE}: {reason}")));
    }
    write_private(&home.join("users.json"), USERS)
}

fn nodejs_start_error(error: &std::io::Error) -> Failure {
    Failure::other(format!(
        "--oidc needs Node.js 26 and npm ({error}); install them from https://nodejs.org"
    ))
}

/// Starts the provider in the background.
pub(super) fn spawn(dir: &Path, choices: &DevSettings) -> Result<Child> {
    print_progress("identity provider: starting");
    let mut node = Command::new("node");
    // `writ dev stop` recognizes its processes by this prefix and by a path in `dir`.
    node.arg0("writ-dev-oidc").arg(provider_dir(dir).join("provider.mjs")).arg(issuer_url(choices));
    node.arg(format!("http://{}/login/callback", choices.console_addr()));
    process::detach_from_terminal(&mut node, &log_path(dir))?;
    node.spawn().map_err(|error| nodejs_start_error(&error))
}

fn log_path(dir: &Path) -> PathBuf {
    dir.join("log/oidc.log")
}

/// Waits for the identity provider that runs as `child`, and registers it with the control plane.
/// Every step is idempotent.
pub(super) async fn register(dir: &Path, settings: &DevSettings, child: &mut Child) -> Result<()> {
    // Wait until the provider accepts connections, and fail if its process exits first.
    let check_alive = || match child.try_wait() {
        Ok(None) => Ok(()),
        _ => Err(process::early_exit_error("the identity provider", &log_path(dir))),
    };
    let check_listening = || async {
        let connected = tokio::net::TcpStream::connect(settings.oidc_addr()).await;
        connected.map_err(|error| Failure::other(error.to_string()))
    };
    poll_until("the identity provider", check_alive, check_listening).await?;

    // The control plane needs the provider, its SCIM token, and its group mappings.
    let provider = Kind::Provider(v1::IdentityProvider {
        name: PROVIDER_NAME.to_owned(),
        issuer: Some(v1::TokenIssuer { url: issuer_url(settings), ca_pem: String::new() }),
        client_id: "writ".to_owned(),
        ..v1::IdentityProvider::default()
    });
    let secret = scim_secret(dir)?;
    let scim_token = scim_token_trust(PROVIDER_NAME.to_owned(), &secret);

    let mut additions = vec![provider, scim_token];
    for (provider_group, group) in GROUP_MAPPINGS {
        additions.push(Kind::Mapping(v1::GroupMapping {
            provider: PROVIDER_NAME.to_owned(),
            provider_group: provider_group.to_owned(),
            group: group.to_owned(),
        }));
    }

    for addition in additions {
        let request = v1::FederationChange { change: Some(build_add_trust_change(addition)) };
        sample_logins::call_and_approve(dir, async |admin| {
            admin.change_trust(request.clone()).await
        })
        .await?;
    }
    Ok(())
}
