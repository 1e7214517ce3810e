//! RDS IAM tokens and AWS Secrets Manager. Both use Signature Version 4.

use std::collections::BTreeMap;
use std::sync::{Arc, OnceLock};

use aws_lc_rs::hmac;
use object_store::aws::{AmazonS3Builder, AwsCredential, AwsCredentialProvider};
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};
use serde_json::{Value, json};
use time::OffsetDateTime;
use writ_model::config::Database;
use writ_model::credential::is_aws_region;
use writ_model::crypto::Sha256;

use super::store::{self, SecretLifetime, StoreAnswer, StoreError, StoredLogin, non_empty_env};

const ALGORITHM: &str = "AWS4-HMAC-SHA256";
const PERCENT_ENCODED_CHARS: &AsciiSet =
    &NON_ALPHANUMERIC.remove(b'-').remove(b'_').remove(b'.').remove(b'~');
/// The version of a secret that is in use.
pub(super) const CURRENT_VERSION_STAGE: &str = "AWSCURRENT";
/// The version that a running rotation may already have set in the database.
pub(super) const PENDING_VERSION_STAGE: &str = "AWSPENDING";

/// Signs requests for the path `/` of one service.
struct RequestSigner<'a> {
    keys: &'a AwsCredential,
    /// The time, as `20260102T030405Z`.
    time: String,
    scope: String,
}

impl<'a> RequestSigner<'a> {
    fn new(keys: &'a AwsCredential, region: &str, service: &str, now: OffsetDateTime) -> Self {
        let day = format!("{:04}{:02}{:02}", now.year(), u8::from(now.month()), now.day());
        let time = format!("{day}T{:02}{:02}{:02}Z", now.hour(), now.minute(), now.second());
        Self { keys, time, scope: format!("{day}/{region}/{service}/aws4_request") }
    }

    fn key_id_with_scope(&self) -> String {
        format!("{}/{}", self.keys.key_id, self.scope)
    }

    /// Returns the names of the signed headers, and the signature.
    fn sign(
        &self,
        method: &str,
        query: &str,
        headers: &BTreeMap<&str, &str>,
        body: &str,
    ) -> (String, String) {
        let digest = |text: &str| hex::encode(Sha256::digest(text));
        let names = headers.keys().copied().collect::<Vec<_>>().join(";");
        let lines: Vec<_> =
            headers.iter().map(|(name, value)| format!("{name}:{value}\n")).collect();
        let request =
            format!("{method}\n/\n{query}\n{}\n{names}\n{}", lines.concat(), digest(body));
        let text = format!("{ALGORITHM}\n{}\n{}\n{}", self.time, self.scope, digest(&request));
        let mac = |key: Vec<u8>, part: &str| {
            hmac::sign(&hmac::Key::new(hmac::HMAC_SHA256, &key), part.as_bytes()).as_ref().to_vec()
        };
        let key =
            self.scope.split('/').fold(format!("AWS4{}", self.keys.secret_key).into_bytes(), mac);
        (names, hex::encode(mac(key, &text)))
    }

    fn rds_token(&self, address: &str, user: &str) -> String {
        let credential = self.key_id_with_scope();
        let mut query = BTreeMap::from([
            ("Action", "connect"),
            ("DBUser", user),
            ("X-Amz-Algorithm", ALGORITHM),
            ("X-Amz-Credential", &credential),
            ("X-Amz-Date", &self.time),
            ("X-Amz-Expires", "900"),
            ("X-Amz-SignedHeaders", "host"),
        ]);
        query.extend(self.keys.token.as_deref().map(|it| ("X-Amz-Security-Token", it)));
        let pairs = query
            .iter()
            .map(|(name, it)| format!("{name}={}", utf8_percent_encode(it, PERCENT_ENCODED_CHARS)));
        let query = pairs.collect::<Vec<_>>().join("&");
        let (_, signature) = self.sign("GET", &query, &[("host", address)].into(), "");
        format!("{address}/?{query}&X-Amz-Signature={signature}")
    }
}

fn resolve_region(named: Option<&str>) -> Result<String, String> {
    let region = named
        .map(str::to_owned)
        .or_else(|| non_empty_env("AWS_REGION"))
        .or_else(|| non_empty_env("AWS_DEFAULT_REGION"));
    region
        .filter(|it| is_aws_region(it))
        .ok_or_else(|| "has no valid region; set AWS_REGION for the edge".to_owned())
}

/// The edge's AWS identity: keys in the environment, a web identity, a container's role or an instance's role.
#[derive(Debug, Default)]
pub(super) struct AwsIdentity(OnceLock<Result<AwsCredentialProvider, String>>);

impl AwsIdentity {
    async fn load_access_keys(&self) -> Result<Arc<AwsCredential>, String> {
        let provider = self.0.get_or_init(|| {
            // Only the client's chain of credential providers is used.
            let client = AmazonS3Builder::from_env().with_bucket_name("unused").build();
            client.map(|it| Arc::clone(it.credentials())).map_err(|it| it.to_string())
        });
        let missing = |why: String| {
            format!("needs AWS credentials, and the edge found none ({why}); give it an IAM role")
        };
        let provider = provider.clone().map_err(missing)?;
        let keys =
            tokio::time::timeout(store::RESPONSE_WAIT_MAX * 4 / 5, provider.get_credential()).await;
        keys.map_err(|_| missing("no provider answered".to_owned()))?
            .map_err(|it| missing(it.to_string()))
    }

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
        let keys = self.load_access_keys().await?;
        let signer = RequestSigner::new(&keys, &region, "rds-db", OffsetDateTime::now_utc());
        Ok(StoredLogin::new(
            None,
            &signer.rds_token(&format!("{host}:{}", database.port), &database.username),
        ))
    }

    /// Reads the version `stage` of a secret from Secrets Manager. `id` is a name or an ARN.
    pub(super) async fn fetch_secret(&self, id: &str, stage: &str) -> StoreAnswer {
        // An ARN has the form `arn:partition:service:region:...`, so it names the region.
        let arn_region = id.split(':').nth(3);
        let region = resolve_region(arn_region).map_err(StoreError::Refused)?;

        let body = json!({ "SecretId": id, "VersionStage": stage }).to_string();
        let request = self.build_get_secret_request(&region, body).await?;
        let (status, answer) = store::fetch_json(request).await?;

        let secret = if status.is_success() { answer["SecretString"].as_str() } else { None };
        let text = secret.ok_or_else(|| store::provider_error(status, &answer["__type"]))?;
        Ok((Self::parse_secret_string(text)?, SecretLifetime::Unlimited))
    }

    /// Builds a GetSecretValue request, and signs it with AWS Signature Version 4.
    async fn build_get_secret_request(
        &self,
        region: &str,
        body: String,
    ) -> Result<reqwest::RequestBuilder, StoreError> {
        let url = Self::secrets_manager_url(region)?;
        let keys = self.load_access_keys().await.map_err(StoreError::Unavailable)?;
        let signer = RequestSigner::new(&keys, region, "secretsmanager", OffsetDateTime::now_utc());

        let mut headers = BTreeMap::from([
            ("content-type", "application/x-amz-json-1.1"),
            ("host", url.authority()),
            ("x-amz-date", &signer.time),
            ("x-amz-target", "secretsmanager.GetSecretValue"),
        ]);
        if let Some(token) = keys.token.as_deref() {
            headers.insert("x-amz-security-token", token);
        }

        let query = "";
        let (signed_headers, signature) = signer.sign("POST", query, &headers, &body);
        let authorization = format!(
            "{ALGORITHM} Credential={}, SignedHeaders={signed_headers}, Signature={signature}",
            signer.key_id_with_scope()
        );

        // The request must have the headers that were signed.
        let client = store::build_http_client(url.as_str())?;
        let mut request =
            client.post(url.clone()).header("authorization", authorization).body(body);
        for (name, value) in headers {
            request = request.header(name, value);
        }
        Ok(request)
    }

    /// Returns the URL of Secrets Manager in `region`, unless the environment names another.
    fn secrets_manager_url(region: &str) -> Result<reqwest::Url, StoreError> {
        let domain = if region.starts_with("cn-") { "amazonaws.com.cn" } else { "amazonaws.com" };
        let endpoint = non_empty_env("AWS_ENDPOINT_URL_SECRETS_MANAGER")
            .or_else(|| non_empty_env("AWS_ENDPOINT_URL"))
            .unwrap_or_else(|| format!("https://secretsmanager.{region}.{domain}"));
        reqwest::Url::parse(&endpoint)
            .map_err(|why| StoreError::Refused(format!("has an invalid endpoint URL ({why})")))
    }

    /// Parses a secret, which is the password itself or a JSON object with a `password` field.
    fn parse_secret_string(text: &str) -> Result<StoredLogin, StoreError> {
        let is_bare_password = !text.is_empty() && !text.trim_start().starts_with('{');
        if is_bare_password {
            return Ok(StoredLogin::new(None, text));
        }

        let fields: Value = serde_json::from_str(text).unwrap_or_default();
        let password = fields["password"]
            .as_str()
            .filter(|password| !password.is_empty())
            .ok_or_else(|| StoreError::Unavailable("has no `password` field".to_owned()))?;
        Ok(StoredLogin::new(fields["username"].as_str(), password))
    }
}
