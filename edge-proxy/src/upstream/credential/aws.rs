//! RDS IAM tokens and AWS Secrets Manager.

use serde_json::{Value, json};
use writ_model::config::Database;
use writ_model::credential::is_aws_region;
use writ_node::secrets::aws::{AwsIdentity, AwsService, resolve_region};
use writ_node::secrets::store::{self, SecretStoreError};

use super::store::{SecretLifetime, StoreAnswer, StoredLogin};

/// The version of a secret that is in use.
pub(super) const CURRENT_VERSION_STAGE: &str = "AWSCURRENT";
/// The version that a running rotation may already have set in the database.
pub(super) const PENDING_VERSION_STAGE: &str = "AWSPENDING";

/// Gets logins from AWS with the edge's identity.
#[derive(Debug, Default)]
pub(super) struct AwsLogins(AwsIdentity);

impl AwsLogins {
    /// Returns a token for the user and the one server of `database`.
    pub(super) async fn generate_rds_iam_login(
        &self,
        database: &Database,
        named: Option<&str>,
    ) -> Result<StoredLogin, String> {
        let host = database.host.to_ascii_lowercase();
        let region = resolve_region(named.or_else(|| {
            if host.contains(".amazonaws.") {
                host.rsplit('.').find(|it| is_aws_region(it))
            } else {
                None
            }
        }))?;

        let address = format!("{host}:{}", database.port);
        let token = self.0.rds_token(&region, &address, &database.username).await?;
        Ok(StoredLogin::new(None, &token))
    }

    /// Reads the version `stage` of a secret from Secrets Manager. `id` is a name or an ARN.
    pub(super) async fn fetch_secret(&self, id: &str, stage: &str) -> StoreAnswer {
        let body = json!({ "SecretId": id, "VersionStage": stage });
        let (status, answer) =
            self.0.call(AwsService::SECRETS_MANAGER, "GetSecretValue", id, &body).await?;

        let secret = if status.is_success() { answer["SecretString"].as_str() } else { None };
        let text = secret.ok_or_else(|| store::provider_error(status, &answer["__type"]))?;
        Ok((Self::parse_secret_string(text)?, SecretLifetime::Unlimited))
    }

    /// Parses a secret, which is the password itself or a JSON object with a `password` field.
    fn parse_secret_string(text: &str) -> Result<StoredLogin, SecretStoreError> {
        let is_bare_password = !text.is_empty() && !text.trim_start().starts_with('{');
        if is_bare_password {
            return Ok(StoredLogin::new(None, text));
        }

        let fields: Value = serde_json::from_str(text).unwrap_or_default();
        let password = fields["password"]
            .as_str()
            .filter(|password| !password.is_empty())
            .ok_or_else(|| SecretStoreError::Unavailable("has no `password` field".to_owned()))?;
        Ok(StoredLogin::new(fields["username"].as_str(), password))
    }
}
