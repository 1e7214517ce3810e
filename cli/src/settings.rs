//! Client settings: the control plane's address and the user's credentials. Flags take precedence
//! over `WRIT_*` variables, which take precedence over the saved login.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use base64::Engine;
use serde::{Deserialize, Serialize};
use writ_node::atomic_file::{self, FileAccess};
use writ_node::token::Audience;

use crate::args::GlobalOptions;
use crate::failure::{Failure, Result, file_error};
use crate::federated_login::{self, WorkloadToken};
use crate::login_key;
use crate::login_key::LoginKey;
use crate::output::{OutputFormat, now_micros};

/// A saved token that expires sooner than this is renewed before use, in microseconds.
const TOKEN_REMAINING_MICROS_MIN: i64 = 60 * 1_000_000;

/// The login that `writ login` saves.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub(crate) struct SavedLogin {
    /// URL of the control plane.
    pub(crate) control_plane: Option<String>,
    /// The CA file.
    pub(crate) ca: Option<PathBuf>,
    /// The token; the file is readable by its owner alone.
    pub(crate) token: Option<String>,
    /// The principal that `key` or `refresh_token` logs in.
    pub(crate) principal: Option<String>,
    pub(crate) key: Option<String>,
    /// Renews the token of a single sign-on login.
    pub(crate) refresh_token: Option<String>,
}

impl SavedLogin {
    /// Reads the saved login. It is empty if there is none.
    pub(crate) fn load() -> Result<Self> {
        saved_login_path().map_or_else(|| Ok(Self::default()), |path| read_saved_login(&path))
    }

    /// Returns the login without its credentials if the options name both another control plane and
    /// another CA. A token goes only to the cluster that issued it.
    fn drop_secrets_if_other_cluster(self, control_plane: Option<&str>, ca: Option<&Path>) -> Self {
        let read = |path: Option<&Path>| std::fs::read(path?).ok();
        let is_other_address =
            control_plane.is_some() && control_plane != self.control_plane.as_deref();
        match is_other_address && ca.is_some() && read(ca) != read(self.ca.as_deref()) {
            true => Self { control_plane: self.control_plane, ca: self.ca, ..Self::default() },
            false => self,
        }
    }

    /// Copies the saved login if `new` would replace its key, of which there is no other copy.
    /// Returns the path of the copy.
    pub(crate) fn back_up_if_key_replaced(new: &Self) -> Result<Option<PathBuf>> {
        let old = Self::load()?;
        let is_same_user =
            (&old.control_plane, &old.principal) == (&new.control_plane, &new.principal);
        if old.key.is_none() || old.key == new.key || is_same_user {
            return Ok(None);
        }
        let path = path_beside_saved_login(PREVIOUS_LOGIN_FILE)?;
        old.write(&path).map(|()| Some(path))
    }

    /// Saves the login atomically, because another `writ` process may be reading it.
    pub(crate) fn save(&self) -> Result<()> {
        self.write(&path_beside_saved_login("login.toml")?)
    }

    fn write(&self, path: &Path) -> Result<()> {
        let text = toml::to_string(self).map_err(|error| Failure::other(error.to_string()))?;
        write_private(path, &text)
    }
}

/// The name of the file that keeps a replaced login and its key.
pub(crate) const PREVIOUS_LOGIN_FILE: &str = "login.previous.toml";

/// The client settings of one invocation.
#[derive(Debug, Clone)]
pub(crate) struct ClientSettings {
    control_plane: Option<String>,
    ca: Option<PathBuf>,
    /// The token from a variable, a flag or a token file.
    token: Option<String>,
    /// The file that the token came from. Long-running commands reread it to pick up a rotated
    /// token.
    token_file: Option<PathBuf>,
    workload: Option<WorkloadToken>,
    /// The token from the last workload login of this process.
    workload_session: Arc<tokio::sync::Mutex<Option<String>>>,
    /// Held while a token is renewed in the background. True once the process is about to exit.
    pub(crate) renewal: Arc<tokio::sync::Mutex<bool>>,
    saved_login: SavedLogin,
    /// Table or JSON.
    pub(crate) format: OutputFormat,
}

/// Returns the path of the saved login: `~/.config/writ/login.toml`, or under `XDG_CONFIG_HOME`.
pub(crate) fn saved_login_path() -> Option<PathBuf> {
    // The XDG specification says to ignore an empty or relative path.
    let base = std::env::var_os("XDG_CONFIG_HOME")
        .map(PathBuf::from)
        .filter(|base| base.is_absolute())
        .or_else(writ_node::platform::config_home)?;
    Some(base.join("writ/login.toml"))
}

/// Returns the path of a file beside the saved login.
pub(crate) fn path_beside_saved_login(name: &str) -> Result<PathBuf> {
    let login =
        saved_login_path().ok_or_else(|| Failure::usage("could not save the login; set HOME"))?;
    Ok(login.with_file_name(name))
}

/// Atomically writes `text` to a file that only its owner can read.
pub(crate) fn write_private(path: &Path, text: &str) -> Result<()> {
    std::fs::create_dir_all(atomic_file::directory_of(path))
        .and_then(|()| atomic_file::write(path, text.as_bytes(), FileAccess::Private))
        .map_err(|error| file_error(path, error))
}

/// Reads the password in `path`, or creates the file with a random password.
pub(crate) fn read_or_create_secret(path: &Path) -> Result<String> {
    if let Ok(text) = std::fs::read_to_string(path) {
        return Ok(text.trim().to_owned());
    }
    let secret = hex::encode(writ_node::random::bytes::<16>());
    write_private(path, &secret)?;
    Ok(secret)
}

impl ClientSettings {
    /// Resolves the settings from flags, variables (which clap reads) and the saved login.
    pub(crate) fn resolve(connection: &GlobalOptions) -> Result<Self> {
        let saved_login = SavedLogin::load()?.drop_secrets_if_other_cluster(
            connection.control_plane.as_deref(),
            connection.ca.as_deref(),
        );
        let given = token_from_flag_or_env(connection);
        let token_file = if given.is_none() { connection.token_file.clone() } else { None };
        Ok(Self {
            control_plane: connection.control_plane.clone().or(saved_login.control_plane.clone()),
            ca: connection.ca.clone().or(saved_login.ca.clone()),
            token: token_file.as_deref().map(read_private_file).transpose()?.or(given),
            token_file,
            workload: WorkloadToken::from_environment(),
            workload_session: Arc::default(),
            renewal: Arc::default(),
            saved_login,
            format: if connection.json { OutputFormat::Json } else { OutputFormat::Table },
        })
    }

    /// Creates settings from explicit values, ignoring the saved login.
    pub(crate) fn from_parts(control_plane: String, ca: PathBuf, token: String) -> Self {
        Self {
            control_plane: Some(control_plane),
            ca: Some(ca),
            token: Some(token),
            token_file: None,
            workload: None,
            workload_session: Arc::default(),
            renewal: Arc::default(),
            saved_login: SavedLogin::default(),
            format: OutputFormat::Table,
        }
    }

    /// Creates settings from a login alone.
    pub(crate) fn from_login(saved_login: SavedLogin) -> Self {
        let control_plane = saved_login.control_plane.clone();
        let ca = saved_login.ca.clone();
        Self {
            control_plane,
            ca,
            token: None,
            saved_login,
            ..Self::from_parts(String::new(), PathBuf::new(), String::new())
        }
    }

    /// Returns a copy of the settings with another token.
    pub(crate) fn with_token(&self, token: String) -> Self {
        Self { token: Some(token), token_file: None, ..self.clone() }
    }

    /// Returns settings for another cluster. They have none of the current credentials.
    pub(crate) fn for_cluster(&self, control_plane: String, ca: PathBuf) -> Self {
        Self {
            token: None,
            format: self.format,
            ..Self::from_parts(control_plane, ca, String::new())
        }
    }

    /// URL of the control plane.
    pub(crate) fn control_plane_url(&self) -> Result<&str> {
        self.control_plane.as_deref().ok_or_else(|| {
            missing_setting_error("control plane URL", "WRIT_CONTROL_PLANE", "--control-plane")
        })
    }

    /// Returns true if the control plane is the one in the saved login.
    pub(crate) fn is_saved_cluster(&self) -> bool {
        self.control_plane.is_some() && self.control_plane == self.saved_login.control_plane
    }

    /// The CA file.
    pub(crate) fn ca_path(&self) -> Result<&Path> {
        self.ca.as_deref().ok_or_else(|| missing_setting_error("CA certificate", "WRIT_CA", "--ca"))
    }

    /// Returns the token from a variable, a flag or a token file, if there is one.
    pub(crate) fn explicit_token(&self) -> Option<&str> {
        self.token.as_deref()
    }

    /// Returns true if a control plane and credentials for it are configured.
    pub(crate) fn has_login(&self) -> bool {
        let has_token = self.token.is_some() || self.saved_login.token.is_some();
        self.control_plane.is_some()
            && (has_token || self.principal_and_key().is_some() || self.is_federated())
    }

    /// Returns true if tokens come from single sign-on or workload identity, and so last only
    /// minutes.
    pub(crate) fn is_federated(&self) -> bool {
        self.token.is_none()
            && (self.workload.is_some() || self.saved_login.refresh_token.is_some())
    }

    /// Waits for a renewal in progress, and prevents others. An exit during a renewal would lose the refresh token.
    pub(crate) async fn stop_token_renewal(&self) {
        *self.renewal.lock().await = true;
    }

    /// Returns the principal and the login key of the saved login.
    pub(crate) fn principal_and_key(&self) -> Option<(&str, &str)> {
        self.saved_login.principal.as_deref().zip(self.saved_login.key.as_deref())
    }

    /// Returns the given token, or else the workload's, or else the saved one. A token that is about
    /// to expire is renewed first, if that is possible.
    pub(crate) async fn session_token(&self) -> Result<String> {
        if let Some(token) = &self.token {
            // A regular file is read again, because its token may have been rotated. A pipe can be
            // read only once.
            return match &self.token_file {
                Some(path) if path.is_file() => read_private_file(path),
                _ => Ok(token.clone()),
            };
        }

        if let Some(workload) = &self.workload {
            return self.workload_session_token(workload).await;
        }

        // A single sign-on login is renewed with its refresh token.
        if self.saved_login.refresh_token.is_some() {
            return federated_login::current_token(self, &self.saved_login).await;
        }

        if let Some((principal, key_hex)) = self.principal_and_key() {
            return self.login_key_session_token(principal, key_hex).await;
        }

        // The saved token cannot be renewed, so it is used as it is.
        let saved_token = self.saved_login.token.clone();
        saved_token.ok_or_else(|| missing_setting_error("token", "WRIT_TOKEN", "--token-file"))
    }

    /// Returns the saved token. If it is missing or about to expire, logs in with the key instead.
    async fn login_key_session_token(&self, principal: &str, key_hex: &str) -> Result<String> {
        if let Some(token) = &self.saved_login.token {
            let expiry_seconds = decode_claims(token).map_or(0, |claims| claims.exp);
            let needed_until_micros = now_micros().saturating_add(TOKEN_REMAINING_MICROS_MIN);
            if expiry_seconds.saturating_mul(1_000_000) > needed_until_micros {
                return Ok(token.clone());
            }
        }

        let key = LoginKey::from_hex(key_hex)?;
        let reply = login_key::log_in(self, principal, &key).await?;
        SavedLogin { token: Some(reply.token.clone()), ..self.saved_login.clone() }.save()?;
        Ok(reply.token)
    }

    /// Returns the token of the workload's session, which is renewed after half of its lifetime.
    async fn workload_session_token(&self, workload: &WorkloadToken) -> Result<String> {
        let mut session = self.workload_session.lock().await;
        if let Some(token) = session.as_ref()
            && decode_claims(token).is_some_and(|claims| claims.is_before_half_lifetime())
        {
            return Ok(token.clone());
        }

        let failure = match workload.log_in(self).await {
            Ok(token) => {
                *session = Some(token.clone());
                return Ok(token);
            }
            Err(failure) => failure,
        };

        // If the renewal fails, the old token is used until it expires.
        if let Some(token) = session.as_ref()
            && decode_claims(token).is_some_and(|claims| claims.is_unexpired())
        {
            return Ok(token.clone());
        }
        Err(failure)
    }
}

/// Returns the token from `--token` or `WRIT_TOKEN`. Warns about the flag, which is visible in the
/// process list.
fn token_from_flag_or_env(connection: &GlobalOptions) -> Option<String> {
    if let Some(token) = &connection.token {
        eprintln!(
            "writ: everyone on this machine can read --token in the process list; use WRIT_TOKEN or --token-file"
        );
        return Some(token.clone());
    }
    std::env::var("WRIT_TOKEN").ok().filter(|token| !token.is_empty())
}

/// Reads a file, and fails if anyone but its owner has access to it.
fn read_private_file(path: &Path) -> Result<String> {
    if writ_node::platform::is_open_to_others(path).map_err(|error| file_error(path, error))? {
        let path = path.display();
        return Err(Failure::usage(format!("others can read {path}; run `chmod 600 {path}`")));
    }
    let text = std::fs::read_to_string(path).map_err(|error| file_error(path, error))?;
    Ok(text.trim().to_owned())
}

fn missing_setting_error(what: &str, variable: &str, flag: &str) -> Failure {
    Failure::usage(format!(
        "no {what} is configured: set {variable}, pass {flag}, or run `writ login` (on a new machine, `writ join`)"
    ))
}

fn read_saved_login(path: &Path) -> Result<SavedLogin> {
    match std::fs::read_to_string(path) {
        Ok(text) => toml::from_str(&text).map_err(|error| file_error(path, error.message())),
        Err(error) if error.kind() == std::io::ErrorKind::NotFound => Ok(SavedLogin::default()),
        Err(error) => Err(file_error(path, error)),
    }
}

/// The claims of a token.
#[derive(Debug, PartialEq, Eq, Deserialize)]
pub(crate) struct UnverifiedClaims {
    /// The principal.
    pub(crate) sub: String,
    /// The audience.
    pub(crate) aud: Audience,
    /// The expiry time, in seconds since the Unix epoch.
    exp: i64,
    /// The issue time, in seconds since the Unix epoch.
    iat: i64,
    /// Present in the token of a delegation.
    #[serde(default)]
    pub(crate) delegation: Option<serde_json::Value>,
}

impl UnverifiedClaims {
    /// Returns true if the token is in the first half of its lifetime.
    pub(crate) fn is_before_half_lifetime(&self) -> bool {
        now_micros() / 1_000_000 < self.iat.midpoint(self.exp)
    }

    /// Returns true if the token stays valid for at least another second.
    pub(crate) fn is_unexpired(&self) -> bool {
        now_micros() / 1_000_000 + 1 < self.exp
    }
}

/// Decodes a token's claims without verifying them. Only servers make decisions based on claims.
pub(crate) fn decode_claims(token: &str) -> Option<UnverifiedClaims> {
    decode_jwt_payload(token)
}

/// Decodes the payload of any JWT, without verifying it.
pub(crate) fn decode_jwt_payload<T: serde::de::DeserializeOwned>(token: &str) -> Option<T> {
    let body = token.split('.').nth(1)?;
    let bytes = base64::engine::general_purpose::URL_SAFE_NO_PAD.decode(body).ok()?;
    serde_json::from_slice(&bytes).ok()
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::PermissionsExt;

    use super::*;

    #[test]
    fn claims_are_decoded_from_the_jwt_payload() {
        let body = r#"{"sub":"user:dana","aud":"lake","exp":7,"iat":0}"#;
        let body = base64::engine::general_purpose::URL_SAFE_NO_PAD.encode(body);
        let claimed = UnverifiedClaims {
            sub: "user:dana".to_owned(),
            aud: Audience::Lake,
            exp: 7,
            iat: 0,
            delegation: None,
        };
        assert_eq!(decode_claims(&format!("h.{body}.s")), Some(claimed));
        assert_eq!(decode_claims("hunter2"), None);
        assert_eq!(decode_claims("a.%%%.c"), None);
    }

    #[test]
    fn a_token_file_that_others_can_read_is_refused() {
        let dir = tempfile::tempdir().expect("a directory");
        let path = dir.path().join("token");
        write_private(&path, "x\n").expect("written");
        assert_eq!(read_private_file(&path).expect("private"), "x");
        std::fs::set_permissions(&path, std::fs::Permissions::from_mode(0o640)).expect("set");
        let refused = read_private_file(&path).expect_err("readable by a group").to_string();
        assert!(refused.contains("chmod 600"), "{refused}");
    }

    #[test]
    fn rewriting_a_private_file_resets_its_mode_to_0600() {
        let dir = tempfile::tempdir().expect("a directory");
        let path = dir.path().join("deep/login.toml");
        write_private(&path, "").expect("written");
        std::fs::set_permissions(&path, std::fs::Permissions::from_mode(0o644)).expect("set");
        write_private(&path, "token = \"x\"\n").expect("written again");
        let mode = std::fs::metadata(&path).expect("there").permissions().mode();
        assert_eq!(mode & 0o777, 0o600);
        assert_eq!(read_saved_login(&path).expect("read").token.as_deref(), Some("x"));
    }

    #[test]
    fn a_secret_file_is_generated_once_and_then_reused() {
        let dir = tempfile::tempdir().expect("a directory");
        let path = dir.path().join("s");
        assert_eq!(
            read_or_create_secret(&path).expect("made"),
            read_or_create_secret(&path).expect("read")
        );
    }

    #[test]
    fn a_saved_token_is_not_sent_to_another_cluster() {
        let dir = tempfile::tempdir().expect("a directory");
        let [ca, copy, other] =
            [("ca", "ours"), ("copy", "ours"), ("other", "theirs")].map(|(name, pem)| {
                write_private(&dir.path().join(name), pem).expect("written");
                dir.path().join(name)
            });
        let saved = SavedLogin {
            control_plane: Some("https://ours".into()),
            ca: Some(ca),
            refresh_token: Some("secret".into()),
            ..SavedLogin::default()
        };
        let is_sent = |url, ca| {
            saved.clone().drop_secrets_if_other_cluster(Some(url), ca).refresh_token.is_some()
        };
        assert!(!is_sent("https://theirs", Some(&other)));
        assert!(
            is_sent("https://second-node", None) && is_sent("https://second-node", Some(&copy))
        );
        assert!(is_sent("https://ours", Some(&other)), "its CA was rotated");
    }
}
