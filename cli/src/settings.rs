//! Where the control plane is and who asks: flags, then `WRIT_*` variables, then what `writ login` kept.

use std::os::unix::fs::{OpenOptionsExt, PermissionsExt};
use std::path::{Path, PathBuf};

use base64::Engine;
use serde::{Deserialize, Serialize};
use std::io::Write;
use writ_proto::token::Audience;

use crate::args::Connection;
use crate::failure::{Failure, Result, file};
use crate::output::{Format, now_micros};
use crate::session::{self, LoginKey};

/// A session that ends sooner is not begun anything with, in microseconds.
const SESSION_LEFT_MICROS_MIN: i64 = 60 * 1_000_000;

/// What `writ login` keeps.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub(crate) struct Stored {
    /// URL of the control plane.
    pub(crate) control_plane: Option<String>,
    /// The CA file.
    pub(crate) ca: Option<PathBuf>,
    /// The token; the file is readable by its owner alone.
    pub(crate) token: Option<String>,
    /// Whom this machine logs in, and with which key.
    pub(crate) principal: Option<String>,
    pub(crate) key: Option<String>,
}

impl Stored {
    /// Writes it in one piece: another `writ` may read it now.
    pub(crate) fn keep(&self) -> Result<()> {
        let path = stored_path()
            .ok_or_else(|| Failure::usage("set HOME, so that your login can be kept there"))?;
        let text = toml::to_string(self).map_err(|error| Failure::no(error.to_string()))?;
        let fresh = path.with_extension(std::process::id().to_string());
        write_private(&fresh, &text)?;
        std::fs::rename(&fresh, &path).map_err(|error| file(&path, error))
    }
}

/// The settings of one run.
#[derive(Debug, Clone)]
pub(crate) struct Settings {
    control_plane: Option<String>,
    ca: Option<PathBuf>,
    /// From a variable or a flag.
    token: Option<String>,
    /// Where it is from, if from a file: a command that runs for long finds the next one there.
    token_file: Option<PathBuf>,
    stored: Stored,
    /// Table or JSON.
    pub(crate) format: Format,
}

/// `~/.config/writ/login.toml`, or under `XDG_CONFIG_HOME`.
pub(crate) fn stored_path() -> Option<PathBuf> {
    // As the specification has it, an empty or relative one counts as none.
    let base = std::env::var_os("XDG_CONFIG_HOME")
        .map(PathBuf::from)
        .filter(|base| base.is_absolute())
        .or_else(|| std::env::var_os("HOME").map(|home| PathBuf::from(home).join(".config")))?;
    Some(base.join("writ/login.toml"))
}

/// Writes `text` to a file that only its owner can read.
pub(crate) fn write_private(path: &Path, text: &str) -> Result<()> {
    let write = || {
        if let Some(parent) = path.parent() {
            std::fs::create_dir_all(parent)?;
        }
        let mut open = std::fs::OpenOptions::new();
        open.write(true).create(true).truncate(true).mode(0o600);
        let mut file = open.open(path)?;
        // One that was there keeps its mode otherwise.
        file.set_permissions(std::fs::Permissions::from_mode(0o600))?;
        file.write_all(text.as_bytes())
    };
    write().map_err(|error| file(path, error))
}

impl Settings {
    /// Resolves flags, variables (clap reads those) and the kept login.
    pub(crate) fn resolve(connection: &Connection) -> Result<Self> {
        let stored = stored_path().map_or_else(|| Ok(Stored::default()), |path| load(&path))?;
        let given = given_token(connection);
        let token_file = connection.token_file.clone().filter(|_| given.is_none());
        Ok(Self {
            control_plane: connection.control_plane.clone().or(stored.control_plane.clone()),
            ca: connection.ca.clone().or(stored.ca.clone()),
            token: token_file.as_deref().map(private_text).transpose()?.or(given),
            token_file,
            stored,
            format: if connection.json { Format::Json } else { Format::Table },
        })
    }

    /// The same settings with another control plane and token: for `writ dev`, which makes its own.
    pub(crate) fn of(control_plane: String, ca: PathBuf, token: String) -> Self {
        Self {
            control_plane: Some(control_plane),
            ca: Some(ca),
            token: Some(token),
            token_file: None,
            stored: Stored::default(),
            format: Format::Table,
        }
    }

    /// The same place with another token.
    pub(crate) fn with_token(&self, token: String) -> Self {
        Self { token: Some(token), token_file: None, ..self.clone() }
    }

    /// URL of the control plane.
    pub(crate) fn control_plane(&self) -> Result<&str> {
        self.control_plane.as_deref().ok_or_else(|| {
            missing("where the control plane is", "WRIT_CONTROL_PLANE", "--control-plane")
        })
    }

    /// The CA file.
    pub(crate) fn ca(&self) -> Result<&Path> {
        self.ca.as_deref().ok_or_else(|| {
            missing("which CA the control plane's certificate is from", "WRIT_CA", "--ca")
        })
    }

    /// The token that this run was given, where it was.
    pub(crate) fn given_token(&self) -> Option<&str> {
        self.token.as_deref()
    }

    /// Whom this machine logs in, with its key.
    pub(crate) fn login(&self) -> Option<(&str, &str)> {
        self.stored.principal.as_deref().zip(self.stored.key.as_deref())
    }

    /// A token: the one given, the one kept, or a new one where this machine logs in by itself and that has ended.
    pub(crate) async fn session(&self) -> Result<String> {
        if let Some(token) = &self.token {
            // A pipe gives its token once.
            let file = self.token_file.as_deref().filter(|path| path.is_file());
            return file.map_or_else(|| Ok(token.clone()), private_text);
        }
        let kept = self.stored.token.as_ref();
        let Some((principal, key)) = self.login() else {
            let nobody = || missing("who you are", "WRIT_TOKEN", "--token-file");
            return kept.cloned().ok_or_else(nobody);
        };
        let lasts = |token: &&String| {
            let ends = claims(token).map_or(0, |claimed| claimed.exp);
            ends.saturating_mul(1_000_000) > now_micros().saturating_add(SESSION_LEFT_MICROS_MIN)
        };
        if let Some(kept) = kept.filter(lasts) {
            return Ok(kept.clone());
        }
        let reply = session::log_in(self, principal, &LoginKey::read(key)?).await?;
        Stored { token: Some(reply.token.clone()), ..self.stored.clone() }.keep()?;
        Ok(reply.token)
    }
}

/// The token of this run where it is not from a file: best from the variable, so that no process list shows it.
fn given_token(connection: &Connection) -> Option<String> {
    if let Some(token) = &connection.token {
        eprintln!(
            "writ: everyone on this machine can read --token in the process list; use WRIT_TOKEN or --token-file"
        );
        return Some(token.clone());
    }
    std::env::var("WRIT_TOKEN").ok().filter(|token| !token.is_empty())
}

/// The text of a file that nobody but its owner can read.
fn private_text(path: &Path) -> Result<String> {
    let mode = std::fs::metadata(path).map_err(|error| file(path, error))?.permissions().mode();
    if mode & 0o077 != 0 {
        let path = path.display();
        return Err(Failure::usage(format!("others can read {path}; run `chmod 600 {path}`")));
    }
    let text = std::fs::read_to_string(path).map_err(|error| file(path, error))?;
    Ok(text.trim().to_owned())
}

fn missing(what: &str, variable: &str, flag: &str) -> Failure {
    Failure::usage(format!("I don't know {what}: set {variable}, give {flag}, or run `writ login`"))
}

fn load(path: &Path) -> Result<Stored> {
    match std::fs::read_to_string(path) {
        Ok(text) => toml::from_str(&text).map_err(|error| file(path, error.message())),
        Err(error) if error.kind() == std::io::ErrorKind::NotFound => Ok(Stored::default()),
        Err(error) => Err(file(path, error)),
    }
}

/// What a token says of itself.
#[derive(Debug, PartialEq, Eq, Deserialize)]
pub(crate) struct Claimed {
    /// Whose it is.
    pub(crate) sub: String,
    /// What it opens.
    pub(crate) aud: Audience,
    /// When it ends, in seconds since 1970.
    exp: i64,
}

/// The claims of a token. Not verified: only the servers decide on them.
pub(crate) fn claims(token: &str) -> Option<Claimed> {
    let body = token.split('.').nth(1)?;
    let bytes = base64::engine::general_purpose::URL_SAFE_NO_PAD.decode(body).ok()?;
    serde_json::from_slice(&bytes).ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn claims_are_read_from_the_middle_part() {
        let body = r#"{"sub":"user:dana","aud":"lake","exp":7}"#;
        let body = base64::engine::general_purpose::URL_SAFE_NO_PAD.encode(body);
        let claimed = Claimed { sub: "user:dana".to_owned(), aud: Audience::Lake, exp: 7 };
        assert_eq!(claims(&format!("h.{body}.s")), Some(claimed));
        assert_eq!(claims("hunter2"), None);
        assert_eq!(claims("a.%%%.c"), None);
    }

    #[test]
    fn a_token_file_that_others_can_read_is_refused() {
        let dir = tempfile::tempdir().expect("a directory");
        let path = dir.path().join("token");
        write_private(&path, "x\n").expect("written");
        assert_eq!(private_text(&path).expect("private"), "x");
        std::fs::set_permissions(&path, std::fs::Permissions::from_mode(0o640)).expect("set");
        let refused = private_text(&path).expect_err("readable by a group").to_string();
        assert!(refused.contains("chmod 600"), "{refused}");
    }

    #[test]
    fn a_private_file_is_private() {
        let dir = tempfile::tempdir().expect("a directory");
        let path = dir.path().join("deep/login.toml");
        write_private(&path, "").expect("written");
        std::fs::set_permissions(&path, std::fs::Permissions::from_mode(0o644)).expect("set");
        write_private(&path, "token = \"x\"\n").expect("written again");
        let mode = std::fs::metadata(&path).expect("there").permissions().mode();
        assert_eq!(mode & 0o777, 0o600);
        assert_eq!(load(&path).expect("read").token.as_deref(), Some("x"));
    }
}
