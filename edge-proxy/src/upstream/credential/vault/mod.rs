//! Reads passwords from HashiCorp Vault: a field of a KV version 2 secret, or a static role's login.

use std::time::Duration;

use reqwest::StatusCode;
use writ_model::credential::VaultRef;
use writ_node::secrets::store::SecretStoreError;
use writ_node::secrets::vault::VaultServer;
pub use writ_node::secrets::vault::{VaultAddressError, VaultConfig};

use super::store::{SecretCache, SecretLifetime, StoreAnswer, StoredLogin};

/// A Vault client with a cache of recently read secrets.
#[derive(Debug)]
pub struct VaultClient {
    server: VaultServer,
    cache: SecretCache,
}

impl VaultClient {
    /// Creates a client with an empty cache. The error describes the invalid setting.
    pub fn new(config: VaultConfig) -> Result<Self, VaultAddressError> {
        Ok(Self { server: VaultServer::new(config)?, cache: SecretCache::default() })
    }

    /// Returns the secret that `reference` names. Rereads it if the cached copy is stale or `again`
    /// is true. The error says what is wrong and what to do.
    pub(super) async fn read_secret(
        &self,
        reference: &VaultRef,
        again: bool,
    ) -> Result<StoredLogin, String> {
        let read = async {
            self.request_secret(reference).await.map_err(|error| match error {
                SecretStoreError::Unavailable(why) => SecretStoreError::Unavailable(format!(
                    "{why}; check vault_address and the network"
                )),
                refused @ SecretStoreError::Refused(_) => refused,
            })
        };
        self.cache.get_or_fetch(&reference.to_string(), again, read).await
    }

    async fn request_secret(&self, reference: &VaultRef) -> StoreAnswer {
        let (status, answer) = self.server.request(reference.path(), None).await?;
        login_from_response(reference, status, &answer)
    }
}

/// Extracts the login from Vault's response for `reference`, which is either a static database
/// role or a KV version 2 secret.
fn login_from_response(
    reference: &VaultRef,
    status: StatusCode,
    answer: &serde_json::Value,
) -> StoreAnswer {
    check_response_status(status)?;
    let data = &answer["data"];
    if !data.is_object() {
        return Err(SecretStoreError::Unavailable(
            "did not return a KV version 2 secret or a static role".into(),
        ));
    }

    if reference.is_static_role() {
        // A static role has no lease. Its `ttl` is the time until the next rotation.
        let password = password_from_fields(reference, data)?;
        let until_rotation = Duration::from_secs(data["ttl"].as_u64().unwrap_or(0));
        let login = StoredLogin::new(data["username"].as_str(), password);
        return Ok((login, SecretLifetime::Rotates(until_rotation)));
    }

    // A KV secret has its fields one level deeper.
    let password = password_from_fields(reference, &data["data"])?;
    let lifetime = match answer["lease_duration"].as_u64() {
        None | Some(0) => SecretLifetime::Unlimited,
        Some(seconds) => SecretLifetime::Expires(Duration::from_secs(seconds)),
    };
    Ok((StoredLogin::new(None, password), lifetime))
}

/// Converts each HTTP status from Vault except OK into an error for the operator.
fn check_response_status(status: StatusCode) -> Result<(), SecretStoreError> {
    let reason = match status {
        StatusCode::OK => return Ok(()),
        StatusCode::FORBIDDEN => {
            "denied the token access to this path; renew the token, or give it a policy for the path"
        }
        StatusCode::NOT_FOUND | StatusCode::BAD_REQUEST => {
            "has no such secret, or its version was deleted"
        }
        status if status.is_redirection() => {
            "returned a redirection, which is not followed; set vault_address to the active node"
        }
        // Vault is sealed, in standby or overloaded.
        status => return Err(SecretStoreError::Unavailable(format!("returned {status}"))),
    };
    Err(SecretStoreError::Refused(reason.into()))
}

/// Returns the password from the field of a secret that `reference` names.
fn password_from_fields<'a>(
    reference: &VaultRef,
    fields: &'a serde_json::Value,
) -> Result<&'a str, SecretStoreError> {
    let refused = |reason: String| Err(SecretStoreError::Refused(reason));
    match fields[reference.field()].as_str() {
        Some(password) if !password.is_empty() => Ok(password),
        _ if fields.is_null() => refused("has no such secret, or its version was deleted".into()),
        _ => refused(format!("has no string value in the secret's field {}", reference.field())),
    }
}

#[cfg(test)]
pub(super) mod tests;
