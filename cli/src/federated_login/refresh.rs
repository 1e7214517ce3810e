//! Keeps the saved token of a single sign-on login valid.

use std::fs::File;

use writ_proto::v1;

use crate::client;
use crate::failure::{Failure, Result, file_error};
use crate::settings::{ClientSettings, SavedLogin, decode_claims, path_beside_saved_login};

/// Locks the saved login until the result is dropped.
///
/// Providers treat a second use of a refresh token as theft, so only one process may refresh at a
/// time.
pub(crate) async fn lock_saved_login() -> Result<File> {
    let path = path_beside_saved_login("login.lock")?;
    let lock = move || {
        let locked = || {
            path.parent().map(std::fs::create_dir_all).transpose()?;
            let lock = File::create(&path)?;
            lock.lock().map(|()| lock)
        };
        locked().map_err(|error| file_error(&path, error))
    };
    tokio::task::spawn_blocking(lock).await.map_err(|error| Failure::other(error.to_string()))?
}

/// Returns the access token of the saved single sign-on login, after refreshing it if half of its
/// lifetime has passed. If the refresh fails for a temporary reason, the old token is used until it
/// expires.
///
/// `original` is the saved login as of this command's start. Another process may have changed the
/// file since then, so it is read again.
pub(crate) async fn current_token(
    settings: &ClientSettings,
    original: &SavedLogin,
) -> Result<String> {
    // A refresh token may be used only once, so only one process may refresh at a time.
    let _lock = lock_saved_login().await?;
    let mut saved = SavedLogin::load()?;

    // The command does not follow a later login of another user.
    let is_same_login =
        saved.principal == original.principal && saved.control_plane == original.control_plane;
    let login_ended = || Failure::other("your login has ended; run `writ login`");
    if !is_same_login {
        return Err(login_ended());
    }

    let old_token = saved.token.clone().ok_or_else(login_ended)?;
    let refresh_token = saved.refresh_token.clone().ok_or_else(login_ended)?;
    if decode_claims(&old_token).is_some_and(|claims| claims.is_before_half_lifetime()) {
        return Ok(old_token);
    }

    // The outer error means that the control plane was not reached. The inner result is its answer.
    let answer = match redeem_refresh_token(settings, refresh_token).await {
        Ok(answer) => answer,
        Err(connect_error) => return old_token_if_unexpired(old_token, &connect_error),
    };
    let reply = match answer {
        Ok(reply) => reply,
        // A refusal ends the login. Any other error counts as temporary.
        Err(status) if status.code() == tonic::Code::PermissionDenied => {
            SavedLogin { token: None, refresh_token: None, ..saved }.save()?;
            return Err(status.into());
        }
        Err(status) => return old_token_if_unexpired(old_token, &status.into()),
    };

    // The old refresh token is used up, so the new one must be saved even if the reply reports a
    // problem instead of an access token.
    saved.refresh_token = Some(reply.refresh_token);
    if reply.token.is_empty() {
        saved.save()?;
        return old_token_if_unexpired(old_token, &Failure::other(reply.problem));
    }

    saved.token = Some(reply.token.clone());
    saved.save()?;
    Ok(reply.token)
}

/// Calls the control plane. The outer error means that it could not be reached.
async fn redeem_refresh_token(
    settings: &ClientSettings,
    refresh_token: String,
) -> Result<std::result::Result<v1::FederatedLoginReply, tonic::Status>> {
    let mut admin = client::connect_anonymous(settings).await?;
    let reply = admin.refresh_login(v1::RefreshLoginRequest { refresh_token }).await;
    Ok(reply.map(tonic::Response::into_inner))
}

/// Falls back to the old `token` after a refresh has failed with `problem`.
fn old_token_if_unexpired(token: String, problem: &Failure) -> Result<String> {
    if decode_claims(&token).is_some_and(|claims| claims.is_unexpired()) {
        return Ok(token);
    }
    Err(Failure::other(format!("your token has expired and cannot be renewed now: {problem}")))
}
