//! References to database credentials. They never contain the credentials themselves.

use std::fmt;
use std::str::FromStr;

use serde::{Deserialize, Serialize};

use crate::config::CredentialRef;

/// The longest reference, in bytes.
pub const VAULT_REF_BYTES_MAX: usize = 512;
/// An optional prefix that distinguishes a Vault reference from other credential references.
const VAULT_PREFIX: &str = "vault:";

const STATIC_ROLE_ENDPOINT: &str = "static-creds";

/// The reason that a text is not a reference to a credential.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum CredentialRefError {
    /// A reference to a Vault secret is malformed.
    #[error("`{text}` {problem}; write it as secret/data/PATH#FIELD or database/static-creds/ROLE")]
    InvalidVaultRef {
        /// The reference.
        text: String,
        /// The part that is wrong.
        problem: &'static str,
    },
    /// A reference to a Vault secret is longer than [`VAULT_REF_BYTES_MAX`].
    #[error("a reference has at most {} bytes", VAULT_REF_BYTES_MAX)]
    TooLong,
    /// The text names no supported source.
    #[error(
        "{0:?} is not a password source; use rds-iam[:REGION], aws-secret:NAME, cloud-sql, azure or vault:PATH"
    )]
    UnknownSource(String),
}

/// Returns the part of a Vault path between the mount and the secret's name, if it is a supported one.
fn vault_endpoint(path: &str) -> Option<&str> {
    path.rsplit_once('/')?
        .0
        .split('/')
        .skip(1)
        .find(|it| ["data", STATIC_ROLE_ENDPOINT].contains(it))
}

/// A field of a secret in a Vault (KV version 2), written `secret/data/PATH#FIELD`, or a static role, written
/// `database/static-creds/ROLE`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub struct VaultRef {
    path: String,
    field: String,
}

impl VaultRef {
    /// Returns the API path after `/v1/`, such as `secret/data/shop`.
    #[must_use]
    pub fn path(&self) -> &str {
        &self.path
    }

    /// Returns true for a static role of the database secrets engine.
    #[must_use]
    pub fn is_static_role(&self) -> bool {
        vault_endpoint(&self.path) == Some(STATIC_ROLE_ENDPOINT)
    }

    /// The secret's field, such as `password`.
    #[must_use]
    pub fn field(&self) -> &str {
        &self.field
    }
}

impl fmt::Display for VaultRef {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}#{}", self.path, self.field)
    }
}

impl FromStr for VaultRef {
    type Err = CredentialRefError;
    /// Parses `[vault:]PATH#FIELD`. For a static role, the field defaults to `password`.
    fn from_str(text: &str) -> Result<Self, CredentialRefError> {
        let invalid = |problem: &'static str| CredentialRefError::InvalidVaultRef {
            text: text.to_owned(),
            problem,
        };

        let reference = text.strip_prefix(VAULT_PREFIX).unwrap_or(text);
        let is_static_role = vault_endpoint(reference) == Some(STATIC_ROLE_ENDPOINT);
        let (path, field) = match reference.split_once('#') {
            Some((path, field)) => (path, field),
            None if is_static_role => (reference, "password"),
            None => return Err(invalid("names no field")),
        };
        if text.len() > VAULT_REF_BYTES_MAX {
            return Err(CredentialRefError::TooLong);
        }

        // The path goes into the HTTP request line, so it must not need escaping.
        let is_plain = |c: char| c.is_ascii_alphanumeric() || matches!(c, '-' | '_' | '.' | '/');
        let needs_escaping = !path.chars().all(is_plain);
        let has_invalid_segment = path.split('/').any(|segment| matches!(segment, "" | "." | ".."));
        if needs_escaping || has_invalid_segment {
            return Err(invalid("has an invalid path (only letters, digits and -_./ are allowed)"));
        }

        if vault_endpoint(path).is_none() {
            return Err(invalid("is not the path of a KV version 2 secret or of a static role"));
        }
        if field.is_empty() {
            return Err(invalid("names no field"));
        }

        Ok(Self { path: path.to_owned(), field: field.to_owned() })
    }
}

impl TryFrom<String> for VaultRef {
    type Error = CredentialRefError;
    fn try_from(text: String) -> Result<Self, CredentialRefError> {
        text.parse()
    }
}

impl From<VaultRef> for String {
    fn from(reference: VaultRef) -> String {
        reference.to_string()
    }
}

/// A credential that a cloud provider issues to the edge's own identity.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub enum CloudCredential {
    /// `rds-iam`, or `rds-iam:REGION` if the host's name has no region.
    RdsIam(Option<String>),
    /// `aws-secret:NAME` or `aws-secret:ARN`, in AWS Secrets Manager.
    AwsSecret(String),
    /// `cloud-sql`: an access token for Cloud SQL's IAM authentication.
    CloudSql,
    /// `azure`: an access token from Microsoft Entra ID.
    Azure,
}

impl fmt::Display for CloudCredential {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::RdsIam(None) => f.write_str("rds-iam"),
            Self::RdsIam(Some(region)) => write!(f, "rds-iam:{region}"),
            Self::AwsSecret(name) => write!(f, "aws-secret:{name}"),
            Self::CloudSql => f.write_str("cloud-sql"),
            Self::Azure => f.write_str("azure"),
        }
    }
}

/// Returns true for a name such as `eu-west-1`. It becomes part of a host name.
#[must_use]
pub fn is_aws_region(text: &str) -> bool {
    let is_word = |it: &str| !it.is_empty() && it.bytes().all(|it| it.is_ascii_lowercase());
    text.rsplit_once('-').is_some_and(|(words, number)| {
        words.contains('-')
            && words.split('-').all(is_word)
            && matches!(number.as_bytes(), [b'1'..=b'9'])
    })
}

impl TryFrom<String> for CloudCredential {
    type Error = CredentialRefError;
    fn try_from(text: String) -> Result<Self, CredentialRefError> {
        let is_name = |it: &str| {
            (1..=VAULT_REF_BYTES_MAX).contains(&it.len())
                && it.bytes().all(|it| it.is_ascii_alphanumeric() || b"/_+=.@-:!".contains(&it))
        };
        match (text.as_str(), text.split_once(':')) {
            ("rds-iam", _) => Ok(Self::RdsIam(None)),
            ("cloud-sql", _) => Ok(Self::CloudSql),
            ("azure", _) => Ok(Self::Azure),
            (_, Some(("rds-iam", region))) if is_aws_region(region) => {
                Ok(Self::RdsIam(Some(region.to_owned())))
            }
            (_, Some(("aws-secret", name))) if is_name(name) => {
                Ok(Self::AwsSecret(name.to_owned()))
            }
            _ => Err(CredentialRefError::UnknownSource(text.clone())),
        }
    }
}

impl From<CloudCredential> for String {
    fn from(credential: CloudCredential) -> String {
        credential.to_string()
    }
}

impl FromStr for CredentialRef {
    type Err = CredentialRefError;

    /// Parses a reference to a secret store or to a cloud provider.
    fn from_str(text: &str) -> Result<Self, CredentialRefError> {
        match text.starts_with(VAULT_PREFIX) || (text.contains('/') && !text.contains(':')) {
            true => text.parse().map(Self::Vault),
            false => text.to_owned().try_into().map(Self::Cloud),
        }
    }
}

impl CredentialRef {
    /// Returns true if its source changes or issues it without a person's help.
    #[must_use]
    pub fn is_rotated_automatically(&self) -> bool {
        match self {
            Self::Cloud(_) => true,
            Self::Vault(reference) => reference.is_static_role(),
            Self::File(_) | Self::Variable(_) | Self::None => false,
        }
    }
}

/// The client certificate and key that the edge presents to a database. Both are PEM files on the
/// edge's machine, read for each connection.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ClientCertificate {
    /// The certificate, followed by any intermediate certificates.
    pub certificate_file: String,
    /// Its private key.
    pub key_file: String,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn vault_references_parse_into_path_and_field_with_an_optional_prefix() {
        for text in ["secret/data/shop#password", "vault:secret/data/shop#password"] {
            let read: VaultRef = text.parse().expect(text);
            assert_eq!((read.path(), read.field()), ("secret/data/shop", "password"));
            assert_eq!(read.to_string(), "secret/data/shop#password");
        }
        let nested: VaultRef = "kv/data/a/b-c_d.e#x y".parse().expect("a reference");
        assert_eq!((nested.path(), nested.field()), ("kv/data/a/b-c_d.e", "x y"));
    }

    #[test]
    fn malformed_vault_references_are_rejected() {
        for wrong in [
            "",
            "secret/data/shop",
            "secret/data/shop#",
            "secret/shop#password",
            "secret/data#password",
            "secret/data/#password",
            "/secret/data/shop#password",
            "secret/data/../../sys/seal#password",
            "secret/data/a b#password",
            "secret/data/a?version=1#password",
            "secret/data/a\r\nX: y#password",
            "secret/data/a%2e#password",
        ] {
            assert!(wrong.parse::<VaultRef>().is_err(), "{wrong:?}");
        }
        assert!(format!("secret/data/{}#p", "x".repeat(600)).parse::<VaultRef>().is_err());
    }
}
