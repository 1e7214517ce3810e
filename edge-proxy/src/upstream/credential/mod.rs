//! Reads the edge's database credentials from the source that a database's `credential` names, and
//! rereads them if the server rejects them.

use std::io;
use std::path::{Component, PathBuf};
#[cfg(test)]
use std::sync::Arc;

use writ_model::Secret;
use writ_model::config::{CredentialRef, Database};

use super::connection_counts::ConnectionCounters;
use super::error::ConnectError;
use super::vault::VaultClient;

/// The required prefix of environment variables that hold database passwords. Other variables must
/// never be sent to a server.
const VARIABLE_PREFIX: &str = "WRIT_CREDENTIAL_";

/// The sources of the edge's database credentials. A database's configuration only names a
/// credential. Anyone who can configure databases must not be able to send other data from the
/// edge's machine to a server of their choice.
#[derive(Debug)]
pub struct CredentialSources {
    /// The only directory from which credential files are read.
    pub dir: PathBuf,
    /// The Vault client, if one is configured.
    pub vault: Option<VaultClient>,
    /// The counts of connections opened with these credentials.
    pub opened: ConnectionCounters,
}

impl CredentialSources {
    /// Reads a file inside the credentials directory. A relative name is resolved against that
    /// directory. The error is a phrase that starts with a verb, to follow the file's name.
    pub(super) async fn read(&self, name: &str) -> Result<Vec<u8>, String> {
        let dir = &self.dir;
        let outside = || {
            format!(
                "is outside {}, the only directory from which the edge reads credentials (option credentials_dir)",
                dir.display()
            )
        };
        let unreadable = |error: io::Error| format!("cannot be read ({error})");
        let path = dir.join(name);
        // Check the path first, so that errors do not reveal whether files outside the directory
        // exist.
        let below = path.strip_prefix(dir).map_err(|_| outside())?;
        if below.components().any(|part| part == Component::ParentDir) {
            return Err(outside());
        }
        // Symbolic links are followed, and may not lead out.
        let home = tokio::fs::canonicalize(dir).await.map_err(unreadable)?;
        let path = tokio::fs::canonicalize(path).await.map_err(unreadable)?;
        if !path.starts_with(home) {
            return Err(outside());
        }
        tokio::fs::read(path).await.map_err(unreadable)
    }
}

/// A database and the sources of its credentials.
#[derive(Debug, Clone, Copy)]
pub struct ConnectTarget<'a> {
    /// The database.
    pub database: &'a Database,
    /// The edge's credential sources.
    pub credentials: &'a CredentialSources,
}

/// Credential sources for tests, which allow files anywhere.
#[cfg(test)]
pub(crate) static ANYWHERE: std::sync::LazyLock<Arc<CredentialSources>> =
    std::sync::LazyLock::new(|| {
        Arc::new(CredentialSources {
            dir: "/".into(),
            vault: None,
            opened: ConnectionCounters::default(),
        })
    });

#[cfg(test)]
impl<'a> From<&'a Database> for ConnectTarget<'a> {
    fn from(database: &'a Database) -> Self {
        Self { database, credentials: &ANYWHERE }
    }
}

/// The credentials that one login attempt used.
#[derive(Debug, Default)]
pub(super) struct UsedCredentials {
    password: Option<Secret<String>>,
    /// The contents of the client certificate file.
    pub(super) certificate: Option<Vec<u8>>,
}

impl UsedCredentials {
    /// Reads the password and remembers it.
    pub(super) async fn password(
        &mut self,
        target: ConnectTarget<'_>,
    ) -> Result<Secret<String>, ConnectError> {
        let password = password(target, false).await?;
        self.password = Some(password.clone());
        Ok(password)
    }

    /// Rereads the credentials, and returns true if they have changed. The next login uses the new
    /// values.
    pub(super) async fn is_outdated(&self, target: ConnectTarget<'_>) -> bool {
        if let Some(used) = &self.password
            && let Ok(now) = password(target, true).await
            && now != *used
        {
            return true;
        }
        let Some(used) = &self.certificate else { return false };
        let Some(certificate) = &target.database.client_certificate else { return false };
        let now = target.credentials.read(&certificate.certificate_file).await;
        now.is_ok_and(|now| now != *used)
    }
}

/// Reads the current password of the target's login.
pub(crate) async fn read_password(
    target: ConnectTarget<'_>,
) -> Result<Secret<String>, ConnectError> {
    password(target, true).await
}

/// Reads the password from the source that the database's `credential` names. If `again` is true,
/// the cache is bypassed.
async fn password(target: ConnectTarget<'_>, again: bool) -> Result<Secret<String>, ConnectError> {
    let ConnectTarget { database, credentials } = target;
    let (place, found) = match &database.credential {
        CredentialRef::File(name) => {
            let text =
                |bytes| String::from_utf8(bytes).map_err(|_| "is not valid UTF-8".to_owned());
            let read = credentials.read(name).await.and_then(text);
            (format!("file {name}"), read.map(|text| Secret::new(text.trim().to_owned())))
        }
        CredentialRef::Variable(name) => {
            let read = match name.starts_with(VARIABLE_PREFIX) {
                true => std::env::var(name).map_err(|_| "is not set, or not UTF-8".to_owned()),
                false => Err(format!("does not start with {VARIABLE_PREFIX}")),
            };
            (format!("variable {name}"), read.map(|text| Secret::new(text.trim().to_owned())))
        }
        CredentialRef::Vault(reference) => {
            let read = match &credentials.vault {
                Some(vault) => vault.secret(reference, again).await,
                None => {
                    Err("cannot be queried: the edge's configuration has no vault_address".into())
                }
            };
            (format!("the Vault for {reference}"), read)
        }
        CredentialRef::None => {
            ("the server asks for one and".to_owned(), Err("the credential is `none`".to_owned()))
        }
    };
    let missing =
        |reason| ConnectError::CredentialMissing { role: database.username.clone(), place, reason };
    match found {
        Ok(secret) if secret.expose().is_empty() => Err(missing("is empty".to_owned())),
        Ok(secret) => Ok(secret),
        Err(reason) => Err(missing(reason)),
    }
}

#[cfg(test)]
mod tests;
