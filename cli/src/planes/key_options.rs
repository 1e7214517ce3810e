//! The options with which every service protects its key files.

use std::path::{Path, PathBuf};

use serde::{Deserialize, Serialize};
use writ_node::KeyFiles;
use writ_node::secrets::vault::{VaultConfig, VaultServer};
use writ_node::secrets::wrapping::{KeyWrapping, WrappingKey};

use crate::failure::{Failure, Result};

/// The wrapping key, and the Vault server. An edge also reads database passwords from that server.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, clap::Args)]
pub(crate) struct KeyOptions {
    /// Encrypt the key files with this key: aws-kms:ARN or vault-transit:MOUNT/NAME
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[arg(long, value_name = "KEY")]
    pub(crate) wrapping_key: Option<WrappingKey>,
    /// Address of the Vault server, as https://HOST:PORT
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[arg(long, value_name = "URL", requires = "vault_token_file")]
    pub(crate) vault_address: Option<String>,
    /// File with the Vault token
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[arg(long, value_name = "FILE", requires = "vault_address", value_parser = parse_absolute_path)]
    pub(crate) vault_token_file: Option<PathBuf>,
    /// CA to trust for Vault instead of the system's CAs
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[arg(long, value_name = "FILE", requires = "vault_address", value_parser = parse_absolute_path)]
    pub(crate) vault_ca_file: Option<PathBuf>,
    /// Vault namespace
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[arg(long, value_name = "NAME", requires = "vault_address")]
    pub(crate) vault_namespace: Option<String>,
}

/// A service runs in another directory than the command that writes its configuration.
fn parse_absolute_path(text: &str) -> std::io::Result<PathBuf> {
    std::path::absolute(text)
}

impl KeyOptions {
    pub(super) fn vault_config(&self) -> Result<Option<VaultConfig>> {
        match (self.vault_address.clone(), self.vault_token_file.clone()) {
            (None, None) => Ok(None),
            (Some(address), Some(token_file)) => Ok(Some(VaultConfig {
                address,
                token_file,
                ca_file: self.vault_ca_file.clone(),
                namespace: self.vault_namespace.clone(),
            })),
            _ => Err(Failure::usage("vault_address and vault_token_file must be set together")),
        }
    }

    /// Opens the key files of `data_dir` for a command.
    pub(crate) async fn open(&self, data_dir: &Path) -> Result<KeyFiles> {
        let opened = self.wrapping()?.open(data_dir).await;
        opened.map_err(|error| Failure::other(error.to_string()))
    }

    /// Opens the key files of `data_dir` for the service that owns it. It waits for the key service.
    #[cfg(feature = "server")]
    pub(super) async fn open_for_service(&self, data_dir: &Path) -> Result<KeyFiles> {
        let opened = self.wrapping()?.open_for_service(data_dir).await;
        opened.map_err(|error| Failure::other(error.to_string()))
    }

    fn wrapping(&self) -> Result<KeyWrapping> {
        let vault = self.vault_config()?.map(VaultServer::new).transpose();
        let vault = vault.map_err(|error| Failure::usage(error.to_string()))?;
        Ok(KeyWrapping { key: self.wrapping_key.clone(), vault })
    }
}
