//! Wraps a node's data key with a key that stays in AWS KMS or in Vault's Transit engine (ADR 36).
//!
//! A process asks that service only while it starts, so an outage does not affect running nodes.

use std::path::{Path, PathBuf};
use std::str::FromStr;
use std::time::Duration;
use std::{fmt, io};

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use reqwest::StatusCode;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use writ_model::Secret;

use super::key_files::{DATA_KEY_FILE, DataKey, KeyFiles};
use super::random;
use super::store::{RESPONSE_WAIT_MAX, SecretStoreError};
use super::vault::VaultServer;
use crate::directory::{self, DirectoryKind};
use crate::{Backoff, NodeError, files};

/// The waits of a service whose key service is unavailable.
const RETRY_BACKOFF: Backoff = Backoff::new(Duration::from_secs(1), Duration::from_secs(10));

/// A key in a key management service.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub enum WrappingKey {
    /// `aws-kms:KEY`, where the key is an ARN, an ID or `alias/NAME`.
    AwsKms(String),
    /// `vault-transit:MOUNT/NAME`.
    VaultTransit {
        /// The path at which the Transit engine is mounted.
        mount: String,
        /// The key's name.
        name: String,
    },
}

/// The error for text that names no wrapping key.
#[derive(Debug, thiserror::Error)]
#[error("invalid wrapping key; use aws-kms:ARN or vault-transit:MOUNT/NAME")]
pub struct InvalidWrappingKey;

impl FromStr for WrappingKey {
    type Err = InvalidWrappingKey;

    fn from_str(text: &str) -> Result<Self, InvalidWrappingKey> {
        let (service, key) = text.split_once(':').ok_or(InvalidWrappingKey)?;
        let is_allowed = |c: char| c.is_ascii_alphanumeric() || "-_.:".contains(c);
        let is_segment =
            |it: &str| !it.is_empty() && !it.starts_with('.') && it.chars().all(is_allowed);
        if !key.split('/').all(is_segment) {
            return Err(InvalidWrappingKey);
        }

        match (service, key.rsplit_once('/')) {
            ("aws-kms", _) => Ok(Self::AwsKms(key.to_owned())),
            ("vault-transit", Some((mount, name))) => {
                Ok(Self::VaultTransit { mount: mount.to_owned(), name: name.to_owned() })
            }
            _ => Err(InvalidWrappingKey),
        }
    }
}

impl fmt::Display for WrappingKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::AwsKms(key) => write!(f, "aws-kms:{key}"),
            Self::VaultTransit { mount, name } => write!(f, "vault-transit:{mount}/{name}"),
        }
    }
}

impl TryFrom<String> for WrappingKey {
    type Error = InvalidWrappingKey;

    fn try_from(text: String) -> Result<Self, InvalidWrappingKey> {
        text.parse()
    }
}

impl From<WrappingKey> for String {
    fn from(key: WrappingKey) -> Self {
        key.to_string()
    }
}

/// The reason that a node cannot use its key files.
#[derive(Debug, thiserror::Error)]
pub enum WrappingError {
    /// The key service has refused.
    #[error("the wrapping key {key} cannot be used: its service {reason}. Nothing was changed")]
    Refused {
        /// The wrapping key.
        key: WrappingKey,
        /// What the service did, and what to do about it.
        reason: String,
    },
    /// The key service does not work at the moment.
    #[error("the wrapping key {key} is unavailable: its service {reason}")]
    Unavailable {
        /// The wrapping key.
        key: WrappingKey,
        /// What the service did.
        reason: String,
    },
    /// The files are encrypted, but no wrapping key is configured.
    #[error("the keys in {data_dir} are wrapped with {key}; set `wrapping_key` to that value")]
    NotConfigured {
        /// The data directory.
        data_dir: PathBuf,
        /// The key that wraps the data key.
        key: WrappingKey,
    },
    /// The data key's file is invalid.
    #[error("{0} is damaged; restore it from a copy of this disk, or replace the node")]
    Damaged(PathBuf),
    /// A key file cannot be encrypted.
    #[error(transparent)]
    KeyFile(#[from] io::Error),
    /// The data directory cannot be used.
    #[error(transparent)]
    Directory(#[from] NodeError),
}

/// The contents of [`DATA_KEY_FILE`].
#[derive(Serialize, Deserialize)]
struct WrappedDataKey {
    wrapping_key: WrappingKey,
    ciphertext: String,
}

impl WrappedDataKey {
    fn load(path: &Path) -> Result<Option<Self>, WrappingError> {
        let Some(bytes) = files::read(path)? else { return Ok(None) };
        serde_json::from_slice(&bytes).map_err(|_| WrappingError::Damaged(path.to_owned()))
    }

    fn to_bytes(&self) -> io::Result<Vec<u8>> {
        Ok(serde_json::to_vec(self)?)
    }
}

/// A node's settings for protecting its key files.
#[derive(Debug)]
pub struct KeyWrapping {
    /// The key that wraps the data key. With `None`, the key files are plain.
    pub key: Option<WrappingKey>,
    /// The server of a Transit key.
    pub vault: Option<VaultServer>,
}

impl KeyWrapping {
    /// Opens the key files of `data_dir` for a command. It changes nothing, and does not wait for the key service.
    pub async fn open(&self, data_dir: &Path) -> Result<KeyFiles, WrappingError> {
        Ok(self.open_with_data_key(data_dir).await?.0)
    }

    /// Opens the key files for the service that owns `data_dir`, and encrypts those that are plain. It waits for
    /// as long as the key service is unavailable.
    pub async fn open_for_service(&self, data_dir: &Path) -> Result<KeyFiles, WrappingError> {
        let mut backoff = RETRY_BACKOFF;
        loop {
            match self.open_and_rewrap(data_dir).await {
                Err(error @ WrappingError::Unavailable { .. }) => {
                    tracing::error!(%error, "cannot start yet; will try again");
                    backoff.wait().await;
                }
                result => return result,
            }
        }
    }

    async fn open_and_rewrap(&self, data_dir: &Path) -> Result<KeyFiles, WrappingError> {
        let (key_files, stored_data_key) = self.open_with_data_key(data_dir).await?;
        let Some(key) = &self.key else { return Ok(key_files) };

        // Wrapping the data key again moves it to a new wrapping key, or to the latest version of the same one.
        // If that fails, the node does not start, because the operator may be about to delete the old key.
        if let Some(data_key) = stored_data_key {
            let wrapped = self.wrap(key, &data_key).await?;
            files::write(&data_dir.join(DATA_KEY_FILE), &wrapped.to_bytes()?)?;
        }
        key_files.encrypt_existing(data_dir)?;
        Ok(key_files)
    }

    /// Returns the key files, and the data key if the directory already had one.
    async fn open_with_data_key(
        &self,
        data_dir: &Path,
    ) -> Result<(KeyFiles, Option<DataKey>), WrappingError> {
        directory::check_format(data_dir, DirectoryKind::Server)?;
        let path = data_dir.join(DATA_KEY_FILE);

        match (&self.key, WrappedDataKey::load(&path)?) {
            (None, None) => Ok((KeyFiles::PLAIN, None)),
            (None, Some(stored)) => Err(WrappingError::NotConfigured {
                data_dir: data_dir.to_owned(),
                key: stored.wrapping_key,
            }),
            (Some(_), Some(stored)) => {
                let data_key = self.unwrap(&stored).await?;
                Ok((KeyFiles::encrypted(&data_key, None)?, Some(data_key)))
            }
            (Some(key), None) => {
                let data_key = Secret::new(random::bytes());
                let wrapped = self.wrap(key, &data_key).await?;
                Ok((KeyFiles::encrypted(&data_key, Some((path, wrapped.to_bytes()?)))?, None))
            }
        }
    }

    /// Wraps `data_key`, and checks that this node can unwrap it. A node that may only encrypt would lose its keys.
    async fn wrap(
        &self,
        key: &WrappingKey,
        data_key: &DataKey,
    ) -> Result<WrappedDataKey, WrappingError> {
        let answer =
            self.call(key, Operation::Encrypt, &STANDARD.encode(data_key.expose())).await?;

        // KMS answers with the key's ARN. An alias may later name another key.
        let wrapping_key = match (key, answer["KeyId"].as_str()) {
            (WrappingKey::AwsKms(_), Some(arn)) => format!("aws-kms:{arn}").parse(),
            _ => Ok(key.clone()),
        };
        let wrapping_key = wrapping_key.map_err(|_| not_understood(key))?;
        let ciphertext =
            answer["CiphertextBlob"].as_str().or(answer["data"]["ciphertext"].as_str());
        let ciphertext = ciphertext.ok_or_else(|| not_understood(key))?.to_owned();

        let wrapped = WrappedDataKey { wrapping_key, ciphertext };
        if self.unwrap(&wrapped).await? != *data_key {
            return Err(not_understood(key));
        }
        Ok(wrapped)
    }

    async fn unwrap(&self, wrapped: &WrappedDataKey) -> Result<DataKey, WrappingError> {
        let key = &wrapped.wrapping_key;
        let answer = self.call(key, Operation::Decrypt, &wrapped.ciphertext).await?;

        let plaintext = answer["Plaintext"].as_str().or(answer["data"]["plaintext"].as_str());
        let bytes = plaintext.and_then(|text| STANDARD.decode(text).ok());
        let data_key = bytes.and_then(|bytes| bytes.try_into().ok());
        data_key.map(Secret::new).ok_or_else(|| not_understood(key))
    }

    /// Has the key's service encrypt or decrypt `input`, and returns the body of its response.
    async fn call(
        &self,
        key: &WrappingKey,
        operation: Operation,
        input: &str,
    ) -> Result<Value, WrappingError> {
        let request = async {
            match key {
                WrappingKey::AwsKms(id) => call_kms(id, operation, input).await,
                WrappingKey::VaultTransit { mount, name } => {
                    call_transit(self.vault.as_ref(), mount, name, operation, input).await
                }
            }
        };

        let reason = match tokio::time::timeout(RESPONSE_WAIT_MAX, request).await {
            Ok(Ok(answer)) => return Ok(answer),
            Ok(Err(SecretStoreError::Refused(reason))) => {
                return Err(WrappingError::Refused { key: key.clone(), reason });
            }
            Ok(Err(SecretStoreError::Unavailable(reason))) => reason,
            Err(_) => format!("did not answer within {RESPONSE_WAIT_MAX:?}"),
        };
        Err(WrappingError::Unavailable { key: key.clone(), reason })
    }
}

#[derive(Clone, Copy)]
enum Operation {
    Encrypt,
    Decrypt,
}

fn not_understood(key: &WrappingKey) -> WrappingError {
    let reason = "gave an answer that is not understood".to_owned();
    WrappingError::Refused { key: key.clone(), reason }
}

#[cfg(feature = "aws")]
async fn call_kms(id: &str, operation: Operation, input: &str) -> Result<Value, SecretStoreError> {
    use super::aws::{AwsIdentity, AwsService};

    let (name, input_field) = match operation {
        Operation::Encrypt => ("Encrypt", "Plaintext"),
        Operation::Decrypt => ("Decrypt", "CiphertextBlob"),
    };
    let body =
        json!({ "KeyId": id, input_field: input, "EncryptionContext": { "writ": "data-key" } });
    let (status, answer) = AwsIdentity::default().call(AwsService::KMS, name, id, &body).await?;
    if status.is_success() {
        return Ok(answer);
    }

    Err(match super::store::provider_error(status, &answer["__type"]) {
        SecretStoreError::Refused(reason) => SecretStoreError::Refused(format!(
            "{reason}; check that the key is enabled, and that this machine has kms:Encrypt and kms:Decrypt on it"
        )),
        unavailable @ SecretStoreError::Unavailable(_) => unavailable,
    })
}

#[cfg(not(feature = "aws"))]
async fn call_kms(_: &str, _: Operation, _: &str) -> Result<Value, SecretStoreError> {
    Err(SecretStoreError::Refused("cannot be used by the client build of writ".to_owned()))
}

async fn call_transit(
    vault: Option<&VaultServer>,
    mount: &str,
    name: &str,
    operation: Operation,
    input: &str,
) -> Result<Value, SecretStoreError> {
    let Some(vault) = vault else {
        let reason = "is not configured; set vault_address and vault_token_file";
        return Err(SecretStoreError::Refused(reason.to_owned()));
    };
    let (action, body) = match operation {
        Operation::Encrypt => ("encrypt", json!({ "plaintext": input })),
        Operation::Decrypt => ("decrypt", json!({ "ciphertext": input })),
    };
    let path = format!("{mount}/{action}/{name}");
    let (status, answer) = vault.request(&path, Some(&body)).await?;

    match status {
        StatusCode::OK => Ok(answer),
        StatusCode::BAD_REQUEST | StatusCode::FORBIDDEN | StatusCode::NOT_FOUND => {
            Err(SecretStoreError::Refused(format!(
                "returned {status}; check that the key and its version are usable, and that the token may update {path}"
            )))
        }
        // Vault is sealed, in standby or overloaded.
        _ => Err(SecretStoreError::Unavailable(format!("returned {status}"))),
    }
}
