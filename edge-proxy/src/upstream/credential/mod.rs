//! Reads the edge's database credentials from the source that a database's `credential` names, and
//! rereads them if the server rejects them.

mod access_tokens;
mod allow_list;
mod aws;
pub(super) mod store;
pub(super) mod vault;

use std::io;
use std::path::{Component, PathBuf};
#[cfg(test)]
use std::sync::Arc;
use std::time::Duration;

use futures::FutureExt;
use writ_model::Secret;
use writ_model::config::{CredentialRef, Database};
use writ_model::credential::CloudCredential;
use writ_model::crypto::hmac_sha256;

pub use self::allow_list::{CredentialAllowList, HostPatternError};
use self::store::{SecretCache, StoredLogin};
use self::vault::{VaultClient, VaultConfig};
use super::chosen_servers::ChosenServers;
use super::connection_counts::ConnectionCounters;
use super::error::ConnectError;

/// The required prefix of environment variables that hold database passwords. Other variables must
/// never be sent to a server.
const VARIABLE_PREFIX: &str = "WRIT_CREDENTIAL_";
/// The pauses before a rejected password is read again. A rotation changes the database before the store.
const ROTATION_PAUSES_MS: [u64; 4] = [0, 100, 400, 1_000];
/// The most further logins after a rejection, each with a credential that has changed.
const LOGIN_RETRIES_MAX: u32 = 3;

/// The settings of [`CredentialSources`].
#[derive(Debug, Clone)]
pub struct CredentialsConfig {
    /// Base directory of password files.
    pub dir: PathBuf,
    /// The Vault server, for databases whose credential is a `vault` reference.
    pub vault: Option<VaultConfig>,
    /// The secrets and hosts that may be used.
    pub allowed: CredentialAllowList,
}

/// The sources of the edge's database credentials. A database's configuration only names a
/// credential. Anyone who can configure databases must not be able to send other data from the
/// edge's machine to a server of their choice.
#[derive(Debug, Default)]
pub struct CredentialSources {
    /// The only directory from which credential files are read.
    pub dir: PathBuf,
    /// The Vault client, if one is configured.
    pub vault: Option<VaultClient>,
    /// The counts of connections opened with these credentials.
    pub connection_counts: ConnectionCounters,
    pub(crate) chosen_servers: ChosenServers,
    allowed: CredentialAllowList,
    aws: aws::AwsLogins,
    cloud_cache: SecretCache,
}

impl CredentialSources {
    /// Creates the sources. The error describes an invalid setting.
    pub fn new(
        CredentialsConfig { dir, vault, allowed }: CredentialsConfig,
    ) -> Result<Self, vault::VaultAddressError> {
        Ok(Self {
            dir,
            vault: vault.map(VaultClient::new).transpose()?,
            allowed,
            ..Self::default()
        })
    }

    /// Returns sources that have only the files in `dir`.
    pub(crate) fn in_directory(dir: PathBuf) -> Self {
        Self { dir, ..Self::default() }
    }

    /// Returns the login that a cloud provider issues or stores for `database`.
    async fn fetch_cloud_login(
        &self,
        source: &CloudCredential,
        database: &Database,
        bypass_cache: bool,
    ) -> Result<StoredLogin, String> {
        let cache_key = source.to_string();
        let cache = &self.cloud_cache;
        match source {
            // An RDS token is signed for one server, so it is generated for each login.
            CloudCredential::RdsIam(region) => {
                self.aws.generate_rds_iam_login(database, region.as_deref()).await
            }
            CloudCredential::AwsSecret(id) => {
                let fetch = self.aws.fetch_secret(id, aws::CURRENT_VERSION_STAGE);
                cache.get_or_fetch(&cache_key, bypass_cache, fetch).await
            }
            CloudCredential::CloudSql => {
                let fetch = access_tokens::fetch_cloud_sql_token();
                cache.get_or_fetch(&cache_key, bypass_cache, fetch).await
            }
            CloudCredential::Azure => {
                let fetch = access_tokens::fetch_azure_token();
                cache.get_or_fetch(&cache_key, bypass_cache, fetch).await
            }
        }
    }

    /// Reads a file inside the credentials directory. A relative name is resolved against that
    /// directory. The error is a phrase that starts with a verb, to follow the file's name.
    pub(super) async fn read_credential_file(&self, name: &str) -> Result<Vec<u8>, String> {
        let dir = &self.dir;
        let outside_error = || {
            format!(
                "is outside {}, the only directory from which the edge reads credentials (option credentials_dir)",
                dir.display()
            )
        };
        let unreadable_error = |error: io::Error| format!("cannot be read ({error})");

        let path = dir.join(name);
        // Check the path first, so that errors do not reveal whether files outside the directory
        // exist.
        let relative_path = path.strip_prefix(dir).map_err(|_| outside_error())?;
        if relative_path.components().any(|part| part == Component::ParentDir) {
            return Err(outside_error());
        }

        // Symbolic links are followed, but must not lead out of the directory.
        let real_dir = tokio::fs::canonicalize(dir).await.map_err(unreadable_error)?;
        let real_path = tokio::fs::canonicalize(path).await.map_err(unreadable_error)?;
        if !real_path.starts_with(real_dir) {
            return Err(outside_error());
        }

        tokio::fs::read(real_path).await.map_err(unreadable_error)
    }
}

/// The way in which a login's password follows from its database's `credential`.
#[derive(Debug, Clone, Copy)]
pub enum PasswordSource<'a> {
    /// The credential is the password.
    Stored,
    /// The credential is the secret from which the password is derived.
    Derived {
        /// The server and the role that the password is for.
        purpose: &'a str,
        /// The length below which the secret is refused.
        secret_bytes_min: usize,
    },
    /// The credential is not used.
    Given(&'a Secret<String>),
}

/// A database and the sources of its credentials.
#[derive(Debug, Clone, Copy)]
pub struct ConnectTarget<'a> {
    /// The database.
    pub database: &'a Database,
    /// The edge's credential sources.
    pub credentials: &'a CredentialSources,
    /// The source of the password.
    pub password: PasswordSource<'a>,
}

impl<'a> ConnectTarget<'a> {
    /// Returns the target for the login that `database` names.
    #[must_use]
    pub fn new(database: &'a Database, credentials: &'a CredentialSources) -> Self {
        Self { database, credentials, password: PasswordSource::Stored }
    }

    /// Returns false if the login is configured to have no password.
    pub(crate) fn has_password(&self) -> bool {
        matches!(self.password, PasswordSource::Given(_))
            || self.database.credential != CredentialRef::None
    }
}

/// Credential sources for tests, which allow files anywhere.
#[cfg(test)]
pub(crate) static UNRESTRICTED_SOURCES: std::sync::LazyLock<Arc<CredentialSources>> =
    std::sync::LazyLock::new(|| {
        Arc::new(CredentialSources { dir: "/".into(), vault: None, ..Default::default() })
    });

#[cfg(test)]
impl<'a> From<&'a Database> for ConnectTarget<'a> {
    fn from(database: &'a Database) -> Self {
        Self::new(database, &UNRESTRICTED_SOURCES)
    }
}

/// The credentials of one login, which may take several attempts.
#[derive(Debug, Default)]
pub(crate) struct UsedCredentials {
    /// The login of the current attempt, once it is read.
    login: Option<StoredLogin>,
    rejected: Vec<StoredLogin>,
    retries: u32,
    /// The contents of the client certificate file.
    pub(super) certificate: Option<Vec<u8>>,
}

fn check_target_on_allow_list(target: ConnectTarget<'_>) -> Result<(), ConnectError> {
    target.credentials.allowed.check_database(target.database).map_err(ConnectError::NotAllowed)
}

impl UsedCredentials {
    /// Prepares an attempt on one server. Returns the user that the secret names, if it is not the configured one.
    pub(crate) async fn prepare_login_attempt(
        &mut self,
        target: ConnectTarget<'_>,
    ) -> Result<Option<String>, ConnectError> {
        check_target_on_allow_list(target)?;
        let is_needed = match target.database.credential {
            // It is signed for one server.
            CredentialRef::Cloud(CloudCredential::RdsIam(_)) => true,
            CredentialRef::Cloud(_) | CredentialRef::Vault(_) => self.login.is_none(),
            CredentialRef::File(_) | CredentialRef::Variable(_) | CredentialRef::None => false,
        };
        if is_needed {
            self.login = Some(read_stored_credential(target, false).await?);
        }
        Ok(self
            .login
            .as_ref()
            .and_then(|it| it.username.clone())
            .filter(|it| !target.database.logs_in_as(it)))
    }

    /// Returns the password of the current attempt.
    pub(crate) async fn password(
        &mut self,
        target: ConnectTarget<'_>,
    ) -> Result<Secret<String>, ConnectError> {
        let login = match self.login.take() {
            Some(login) => login,
            None => read_stored_credential(target, false).await?,
        };
        Ok(self.login.insert(login).password.clone())
    }

    /// Returns true if the server has rejected the credential, and its source now has another.
    pub(crate) async fn should_retry(
        &mut self,
        error: &ConnectError,
        target: ConnectTarget<'_>,
    ) -> bool {
        self.retries += 1;
        let retries = error.is_credential_rejection()
            && self.retries <= LOGIN_RETRIES_MAX
            && self.reload_after_rejection(target).await;
        if retries {
            tracing::info!(database = %target.database.name, "the credential has changed; retrying the login");
        }
        retries
    }

    /// Rereads the credentials after a rejection. Returns true if there are others for the next attempt.
    pub(super) async fn reload_after_rejection(&mut self, target: ConnectTarget<'_>) -> bool {
        if let Some(used) = self.login.take() {
            self.rejected.push(used);
            self.login = self.fetch_untried_credential(target).await;
        }
        match (&self.login, &self.certificate, &target.database.client_certificate) {
            (None, Some(used), Some(files)) => target
                .credentials
                .read_credential_file(&files.certificate_file)
                .await
                .is_ok_and(|now| now != *used),
            (login, ..) => login.is_some(),
        }
    }

    /// Rereads the credential after the server has rejected it, in case it was just rotated.
    /// Returns a login that has not been rejected yet, or `None` if the source has none or cannot
    /// be read.
    async fn fetch_untried_credential(&self, target: ConnectTarget<'_>) -> Option<StoredLogin> {
        let ConnectTarget { database: Database { credential, .. }, credentials, password } = target;
        let bypass_cache = true;

        // Decide how many times the source is worth reading.
        let read_count = match credential {
            // Only a stored password changes by itself.
            _ if !matches!(password, PasswordSource::Stored) => 1,
            // An RDS token is generated for each attempt, so another would be no better.
            CredentialRef::Cloud(CloudCredential::RdsIam(_)) => 0,
            // These tokens are cached. Only the first rejected one can have been a stale copy.
            CredentialRef::Cloud(CloudCredential::CloudSql | CloudCredential::Azure) => {
                if self.rejected.len() == 1 { 1 } else { 0 }
            }
            // A rotation changes the password in the database before it does in the secret store,
            // so the store is read several times, with pauses.
            other if other.is_rotated_automatically() => ROTATION_PAUSES_MS.len(),
            _ => 1,
        };

        for pause in ROTATION_PAUSES_MS.into_iter().take(read_count) {
            tokio::time::sleep(Duration::from_millis(pause)).await;
            let current = read_stored_credential(target, bypass_cache).await.ok()?;
            if !self.rejected.contains(&current) {
                return Some(current);
            }

            // During a rotation, AWS keeps the new password in the secret's pending version.
            let (CredentialRef::Cloud(CloudCredential::AwsSecret(id)), PasswordSource::Stored) =
                (credential, password)
            else {
                continue;
            };
            let cache_key = format!("{id} (pending)");
            let fetch = credentials.aws.fetch_secret(id, aws::PENDING_VERSION_STAGE).boxed();
            let pending =
                credentials.cloud_cache.get_or_fetch(&cache_key, bypass_cache, fetch).await;
            if let Ok(pending) = pending
                && !self.rejected.contains(&pending)
            {
                return Some(pending);
            }
        }
        None
    }
}

/// Reads the current password of the target's login.
pub(crate) async fn read_password(
    target: ConnectTarget<'_>,
) -> Result<Secret<String>, ConnectError> {
    Ok(read_stored_credential(target, true).await?.password)
}

/// Returns the password for `purpose`. It reveals nothing about `secret` or about other passwords.
fn derive_password(secret: &Secret<String>, purpose: &str) -> String {
    let message = [b"writ role password 1\0", purpose.as_bytes()];
    let mac = hmac_sha256(secret.expose().as_bytes(), &message);

    // A server's password policy can demand a character of each class.
    format!("{}-Aa1", hex::encode(mac))
}

/// Returns the target's login.
async fn read_stored_credential(
    target: ConnectTarget<'_>,
    bypass_cache: bool,
) -> Result<StoredLogin, ConnectError> {
    check_target_on_allow_list(target)?;
    match target.password {
        PasswordSource::Stored => read_from_source(target, bypass_cache).await,
        PasswordSource::Derived { purpose, secret_bytes_min } => {
            let secret = read_from_source(target, bypass_cache).await?.password;
            if secret.expose().len() < secret_bytes_min {
                return Err(ConnectError::CredentialMissing {
                    role: target.database.username.clone(),
                    location: "the role secret".to_owned(),
                    reason: format!("has fewer than {secret_bytes_min} characters"),
                });
            }
            Ok(StoredLogin::new(None, &derive_password(&secret, purpose)))
        }
        PasswordSource::Given(password) => Ok(StoredLogin::new(None, password.expose())),
    }
}

/// Reads the login from the source that the database's `credential` names.
async fn read_from_source(
    target: ConnectTarget<'_>,
    bypass_cache: bool,
) -> Result<StoredLogin, ConnectError> {
    let ConnectTarget { database, credentials, .. } = target;

    // If the read fails, `location` and the reason are joined into one sentence.
    let (location, outcome) = match &database.credential {
        CredentialRef::File(name) => {
            let read = match credentials.read_credential_file(name).await {
                Ok(bytes) => String::from_utf8(bytes).map_err(|_| "is not valid UTF-8".to_owned()),
                Err(reason) => Err(reason),
            };
            (format!("file {name}"), read.map(|text| StoredLogin::new(None, text.trim())))
        }
        CredentialRef::Variable(name) => {
            // The edge's other environment variables must never be sent to a server.
            let read = if name.starts_with(VARIABLE_PREFIX) {
                std::env::var(name).map_err(|_| "is not set, or not UTF-8".to_owned())
            } else {
                Err(format!("does not start with {VARIABLE_PREFIX}"))
            };
            (format!("variable {name}"), read.map(|text| StoredLogin::new(None, text.trim())))
        }
        CredentialRef::Vault(reference) => {
            let read = match &credentials.vault {
                Some(vault) => vault.read_secret(reference, bypass_cache).boxed().await,
                None => {
                    Err("cannot be queried: the edge's configuration has no vault_address".into())
                }
            };
            (format!("the Vault for {reference}"), read)
        }
        CredentialRef::Cloud(source) => {
            let read = credentials.fetch_cloud_login(source, database, bypass_cache).boxed().await;
            (format!("the source {source}"), read)
        }
        CredentialRef::None => {
            ("the server asks for one and".to_owned(), Err("the credential is `none`".to_owned()))
        }
    };

    let reason = match outcome {
        Ok(secret) if secret.password.expose().is_empty() => "is empty".to_owned(),
        Ok(secret) => return Ok(secret),
        Err(reason) => reason,
    };
    Err(ConnectError::CredentialMissing { role: database.username.clone(), location, reason })
}

#[cfg(test)]
mod tests;
