//! `writ login`, `writ logout`, `writ whoami` and `writ token`.

use std::io::IsTerminal;

use serde_json::json;
use writ_model::config::DatabaseEngine;
use writ_proto::v1;
use writ_proto::v1::command::Command;

use super::databases::print_submit_result;
use crate::args::{LoginArgs, TokenCommand};
use crate::failure::{CommandOutcome, Failure, Result, file_error};
use crate::login_key::LoginKey;
use crate::output::{
    OutputFormat, format_relative, format_time, now_micros, print_note, print_object, print_result,
    print_rows,
};
use crate::settings::{ClientSettings, SavedLogin, saved_login_path};
use crate::setup::token::ClusterToken;
use crate::{client, engines, federated_login, login_key, token_exchange};

/// Logs in, and saves the result. Without options, uses the first of these that exists: a given
/// token, this machine's login key, the identity provider, a pasted token.
pub(crate) async fn login(settings: &ClientSettings, login: &LoginArgs) -> Result<CommandOutcome> {
    // `--invitation` without a value reads the invitation from standard input.
    let mut invitation = login.invitation.clone();
    if invitation.as_deref() == Some("") {
        invitation = Some(read_secret_from_stdin("invitation")?);
    }

    // An invitation with a dot is a cluster token, which also identifies the cluster.
    let settings = &match invitation.as_deref() {
        Some(token) if token.contains('.') => {
            ClusterToken::parse(token)?.settings_for_user(settings).await?
        }
        _ => settings.clone(),
    };

    let is_invited = invitation.is_some();
    let (saved_login, name, expires_at) = authenticate(settings, login, invitation).await?;

    // Only one process at a time may change the saved login.
    let _lock = federated_login::lock_saved_login().await?;
    if let Some(backup_path) = SavedLogin::back_up_if_key_replaced(&saved_login)? {
        let path = backup_path.display();
        print_note(&format!("Your previous login and its key are in {path} until you log out."));
    }
    saved_login.save()?;

    // Connecting saves the addresses of all nodes. The login is valid even if this fails.
    let saved_settings = ClientSettings::from_login(saved_login.clone());
    let _ = client::connect_anonymous(&saved_settings).await;

    if saved_login.refresh_token.is_some() {
        crate::output::say!("You are {name}.");
    } else if saved_login.key.is_some() {
        crate::output::say!(
            "You are {name}. This machine's login key renews itself, and expires if it is not used for 60 days."
        );
    } else {
        let until = format_time(expires_at);
        crate::output::say!("You are {name}. The token is valid until {until}.");
    }

    if is_invited
        && let Ok(mut admin) = client::connect(&saved_settings).await
        && let Ok(caller) = admin.who_am_i(v1::Empty {}).await
        && let Some(key) = OwnKey::find(&saved_settings, caller.get_ref())
    {
        key.print_advice(&name);
    }
    Ok(CommandOutcome::Done)
}

/// The login key that this machine has for the caller.
struct OwnKey {
    /// Computed from the key itself. The control plane also knows keys that somebody else has.
    fingerprint: String,
    is_confirmed: bool,
}

impl OwnKey {
    fn find(settings: &ClientSettings, caller: &v1::WhoAmIReply) -> Option<Self> {
        let (principal, key) = settings.principal_and_key()?;
        if principal != caller.principal.as_ref()?.id {
            return None;
        }

        let fingerprint = LoginKey::from_hex(key).ok()?.fingerprint();
        let is_confirmed = !caller.unconfirmed_keys.contains(&fingerprint);
        Some(Self { fingerprint, is_confirmed })
    }

    fn print_advice(&self, user: &str) {
        if !self.is_confirmed {
            print_note(&format!(
                "note: this key is unconfirmed, so you and your inviter count as one person in approvals. Read out its fingerprint to another administrator, who runs: writ identities confirm {user} --fingerprint {}",
                self.fingerprint
            ));
        }
    }
}

/// Logs in with the first method that applies: an invitation, a token that the user gave, this
/// machine's login key (a private key), single sign-on, or a token that the user pastes.
///
/// Returns the login to save, the user's name, and the time at which the token expires.
async fn authenticate(
    settings: &ClientSettings,
    login: &LoginArgs,
    invitation: Option<String>,
) -> Result<(SavedLogin, String, i64)> {
    // Every method adds its credentials to `base_login`, which says how to reach the control plane.
    let ca_path = settings.ca_path()?;
    let ca = std::path::absolute(ca_path).map_err(|error| file_error(ca_path, error))?;
    let control_plane = settings.control_plane_url()?.to_owned();
    let base_login =
        SavedLogin { control_plane: Some(control_plane), ca: Some(ca), ..SavedLogin::default() };

    // An invitation registers a new login key for this machine.
    if let Some(invitation) = invitation {
        let key = LoginKey::generate()?;
        let reply = login_key::redeem_invitation(settings, &invitation, &key).await?;
        return Ok(saved_login_from_key(base_login, key.to_hex(), reply));
    }

    // An existing token or key is used unless an option asks for single sign-on.
    let wants_sso = federated_login::has_sso_option(login);
    if !wants_sso && let Some(token) = settings.explicit_token() {
        return saved_login_from_token(settings, base_login, token.to_owned()).await;
    }
    if !wants_sso && let Some((principal, key_hex)) = settings.principal_and_key() {
        let key = LoginKey::from_hex(key_hex)?;
        let refusal = match login_key::log_in(settings, principal, &key).await {
            Ok(reply) => return Ok(saved_login_from_key(base_login, key_hex.to_owned(), reply)),
            Err(refusal) => refusal,
        };

        // The user may have been moved to single sign-on, so that is tried next. If there is no
        // identity provider, the key's refusal is the error.
        let sso_reply = federated_login::log_in(settings, login).await?.ok_or(refusal)?;
        return Ok(saved_login_from_sso_reply(base_login, sso_reply));
    }

    // `None` means that the cluster has no identity provider.
    if let Some(sso_reply) = federated_login::log_in(settings, login).await? {
        return Ok(saved_login_from_sso_reply(base_login, sso_reply));
    }

    print_note("Single sign-on is not set up. Give a token, or run `writ login --invitation`.");
    let token = read_secret_from_stdin("token")?;
    saved_login_from_token(settings, base_login, token).await
}

async fn saved_login_from_token(
    settings: &ClientSettings,
    place: SavedLogin,
    token: String,
) -> Result<(SavedLogin, String, i64)> {
    let mut admin = client::connect(&settings.with_token(token.clone())).await?;
    let me = admin.who_am_i(v1::Empty {}).await?.into_inner();
    let name = me.principal.map(|p| p.id).unwrap_or_default();
    Ok((SavedLogin { token: Some(token), ..place }, name, me.token_expires_at_micros))
}

fn saved_login_from_sso_reply(
    place: SavedLogin,
    reply: v1::FederatedLoginReply,
) -> (SavedLogin, String, i64) {
    let v1::FederatedLoginReply { principal, token, expires_at_micros, refresh_token, .. } = reply;
    if refresh_token.is_empty() {
        print_note(
            "The identity provider issued no refresh token, so this login cannot be renewed. An administrator can enable refresh tokens there.",
        );
    }
    let stored = SavedLogin {
        token: Some(token),
        principal: Some(principal.clone()),
        refresh_token: Some(refresh_token).filter(|token| !token.is_empty()),
        ..place
    };
    (stored, principal, expires_at_micros)
}

fn saved_login_from_key(
    place: SavedLogin,
    key: String,
    reply: v1::LogInReply,
) -> (SavedLogin, String, i64) {
    let v1::LogInReply { principal, token, expires_at_micros, key_fingerprint: _ } = reply;
    let name = principal.clone();
    let stored =
        SavedLogin { token: Some(token), principal: Some(principal), key: Some(key), ..place };
    (stored, name, expires_at_micros)
}

/// Deletes the saved login. A single sign-on login is also revoked, which ends its sessions.
pub(crate) async fn logout(settings: &ClientSettings) -> Result<CommandOutcome> {
    let _lock = federated_login::lock_saved_login().await?;
    let SavedLogin { control_plane, ca, refresh_token, .. } = SavedLogin::load()?;

    // Only a single sign-on login has a refresh token to revoke.
    let mut is_revoked = false;
    if let Some(refresh_token) = refresh_token
        && let Some(control_plane) = control_plane
        && let Some(ca) = ca
    {
        // The refresh token goes only to the control plane that issued it.
        let issuer = ClientSettings::from_parts(control_plane, ca, String::new());
        match revoke_refresh_token(&issuer, refresh_token).await {
            Ok(()) => is_revoked = true,
            Err(error) => print_note(&format!("Your login could not be revoked: {error}")),
        }
    }

    // The login is deleted from this machine even if the revocation failed.
    delete_saved_logins()?;

    let text = if is_revoked {
        "You are logged out, and the sessions of this login have ended."
    } else {
        "You are logged out on this machine."
    };
    print_result(settings.format, text, &json!({ "revoked": is_revoked }));
    Ok(CommandOutcome::Done)
}

fn delete_saved_logins() -> Result<()> {
    let current = saved_login_path()
        .ok_or_else(|| Failure::usage("could not locate the saved login; set HOME"))?;
    [current.with_file_name(crate::settings::PREVIOUS_LOGIN_FILE), current].iter().try_for_each(
        |path| match std::fs::remove_file(path) {
            Err(error) if error.kind() != std::io::ErrorKind::NotFound => {
                Err(file_error(path, error))
            }
            _ => Ok(()),
        },
    )
}

/// Reads a secret from standard input.
pub(crate) fn read_secret_from_stdin(what: &str) -> Result<String> {
    if std::io::stdin().is_terminal() {
        eprint!("Paste your {what}: ");
    }
    let mut line = String::new();
    std::io::stdin().read_line(&mut line).map_err(|error| Failure::usage(error.to_string()))?;
    match line.trim() {
        "" => Err(Failure::usage(format!("no {what} was given on standard input"))),
        text => Ok(text.to_owned()),
    }
}

/// Reads a line from standard input. A terminal does not show it.
#[cfg(feature = "server")]
pub(crate) fn read_without_echo(what: &str) -> Result<String> {
    use rustix::termios::{LocalModes, OptionalActions, tcgetattr, tcsetattr};

    let input = std::io::stdin();
    if !input.is_terminal() {
        return read_secret_from_stdin(what);
    }
    let Ok(visible) = tcgetattr(&input) else {
        return read_secret_from_stdin(what);
    };
    let mut hidden = visible.clone();
    hidden.local_modes = (hidden.local_modes - LocalModes::ECHO) | LocalModes::ECHONL;
    let _ = tcsetattr(&input, OptionalActions::Now, &hidden);
    let line = read_secret_from_stdin(what);
    let _ = tcsetattr(&input, OptionalActions::Now, &visible);
    line
}

/// Reads a line from standard input. A client-only build cannot turn off a terminal's echo.
#[cfg(not(feature = "server"))]
pub(crate) fn read_without_echo(what: &str) -> Result<String> {
    read_secret_from_stdin(what)
}

/// Creates a one-time link to the console, and opens or prints it.
pub(crate) async fn open_console(settings: &ClientSettings, print: bool) -> Result<CommandOutcome> {
    let mut admin = client::connect(settings).await?;
    let v1::ConsoleLink { url, expires_at_micros } =
        admin.create_console_link(v1::Empty {}).await?.into_inner();
    let text = match print {
        true => url.clone(),
        false => {
            crate::federated_login::open_browser(&url);
            format!(
                "Opening the console. If no browser opens, use this link within two minutes; it works once:\n\n    {url}"
            )
        }
    };
    print_result(
        settings.format,
        &text,
        &json!({ "url": url, "expires_at": format_time(expires_at_micros) }),
    );
    Ok(CommandOutcome::Done)
}

/// Prints the principal behind the token. With `database`, also prints its role in that database.
pub(crate) async fn whoami(
    settings: &ClientSettings,
    database: Option<String>,
) -> Result<CommandOutcome> {
    let caller = client::connect(settings).await?.who_am_i(v1::Empty {}).await?.into_inner();
    let key = OwnKey::find(settings, &caller);
    let principal = caller.principal.unwrap_or_default();
    let expires_at = caller.token_expires_at_micros;

    let mut value = json!({
        "principal": principal.id,
        "display_name": principal.display_name,
        "groups": principal.shown_groups(now_micros()),
        "on_behalf_of": caller.on_behalf_of,
        "token_expires_at": format_time(expires_at),
    });

    // The table also shows how much time remains.
    if settings.format == OutputFormat::Table {
        let absolute = format_time(expires_at);
        let relative = format_relative(expires_at, now_micros());
        value["token_expires_at"] = json!(format!("{absolute} ({relative})"));
    }

    let mut fields = vec![
        ("You are", "principal"),
        ("Name", "display_name"),
        ("On behalf of", "on_behalf_of"),
        ("Groups", "groups"),
        ("Token expires", "token_expires_at"),
    ];

    if let Some(key) = &key {
        value["key_fingerprint"] = json!(key.fingerprint);
        value["key_status"] = json!(if key.is_confirmed { "confirmed" } else { "unconfirmed" });
        fields.extend([("Login key", "key_fingerprint"), ("Key status", "key_status")]);
    }

    // The database role is read from a session with the database.
    if let Some(database) = database {
        let credentials = token_exchange::for_database(settings, &database).await?;
        let engine = credentials.engine.unwrap_or(DatabaseEngine::USER_DEFAULT);
        let queries = engines::commands_for(engine).queries;
        let login = queries.query_session_login(settings, &database).await?;

        value["database_role"] = json!(login.role);
        value["barrier"] = json!(login.barrier);
        fields.extend([("Database role", "database_role"), ("Barrier", "barrier")]);
    }

    print_object(settings.format, &fields, &value);
    if let Some(key) = key {
        key.print_advice(&principal.id);
    }
    Ok(CommandOutcome::Done)
}

/// Runs a `writ token` subcommand.
pub(crate) async fn run_token_command(
    settings: &ClientSettings,
    command: TokenCommand,
) -> Result<CommandOutcome> {
    match command {
        TokenCommand::Issue { principal, audience, valid } => {
            let request = v1::IssueTokenRequest {
                principal: principal.unwrap_or_default(),
                valid_ms: valid.unwrap_or(0),
                audience: audience.as_ref().map(ToString::to_string).unwrap_or_default(),
            };
            issue_token(settings, request).await
        }
        TokenCommand::Print => {
            let token = settings.session_token().await?;
            print_result(settings.format, &token, &json!({ "token": token }));
            Ok(CommandOutcome::Done)
        }
        TokenCommand::List => list_tokens(settings).await,
        TokenCommand::Revoke { id, all } => revoke_by_id_or_principal(settings, id, all).await,
    }
}

/// Prints the issued tokens that are still valid.
async fn list_tokens(settings: &ClientSettings) -> Result<CommandOutcome> {
    let reply = client::connect(settings).await?.list_tokens(v1::Empty {}).await?.into_inner();

    let mut rows = Vec::new();
    for token in reply.tokens {
        let v1::IssuedToken {
            id,
            principal,
            audience,
            issued_by,
            issued_at_micros,
            expires_at_micros,
        } = token;
        rows.push(json!({
            "id": id,
            "principal": principal,
            "audience": audience,
            "by": issued_by,
            "given_at": format_time(issued_at_micros),
            "expires_at": format_time(expires_at_micros),
        }));
    }

    let columns = [
        ("ID", "id"),
        ("WHOSE", "principal"),
        ("FOR", "audience"),
        ("GIVEN BY", "by"),
        ("ENDS", "expires_at"),
    ];
    let empty_text = "no valid tokens; issue one with `writ token issue`";
    print_rows(settings.format, &columns, &rows, empty_text);
    Ok(CommandOutcome::Done)
}

async fn revoke_by_id_or_principal(
    settings: &ClientSettings,
    id: String,
    all: bool,
) -> Result<CommandOutcome> {
    let (what, command) = match all {
        true => (
            format!("all tokens of {id} are revoked, and their sessions ended"),
            Command::RevokeAllTokens(v1::RevokeAllTokens { principal: id }),
        ),
        false => (
            format!("token {id} is revoked, and its sessions ended"),
            Command::RevokeToken(v1::RevokeToken { id }),
        ),
    };
    let mut admin = client::connect(settings).await?;
    print_submit_result(settings, &what, client::submit(&mut admin, command).await?)
}

/// Issues a token and prints it alone on its line, so that it can be captured.
async fn issue_token(
    settings: &ClientSettings,
    request: v1::IssueTokenRequest,
) -> Result<CommandOutcome> {
    let mut admin = client::connect(settings).await?;
    let reply = client::fetch_approved_secret(&mut admin, async |admin| {
        admin.issue_token(request.clone()).await
    })
    .await?;
    let value = json!({ "token": reply.token, "expires_at": format_time(reply.expires_at_micros) });
    print_result(settings.format, &reply.token, &value);
    Ok(CommandOutcome::Done)
}

/// Revokes a single sign-on login at the control plane that issued it.
async fn revoke_refresh_token(issuer: &ClientSettings, refresh_token: String) -> Result<()> {
    let mut connection = client::connect_anonymous(issuer).await?;
    connection.log_out(v1::RefreshLoginRequest { refresh_token }).await?;
    Ok(())
}
