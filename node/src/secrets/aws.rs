//! Signs requests to AWS with Signature Version 4.

use std::collections::BTreeMap;
use std::sync::{Arc, OnceLock};

use object_store::aws::{AmazonS3Builder, AwsCredential, AwsCredentialProvider};
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};
use reqwest::StatusCode;
use serde_json::Value;
use time::OffsetDateTime;
use writ_model::credential::is_aws_region;
use writ_model::crypto::{Sha256, hmac_sha256};

use super::store::{self, SecretStoreError, non_empty_env};

const ALGORITHM: &str = "AWS4-HMAC-SHA256";
const PERCENT_ENCODED_CHARS: &AsciiSet =
    &NON_ALPHANUMERIC.remove(b'-').remove(b'_').remove(b'.').remove(b'~');

/// An AWS service that uses the JSON protocol.
#[derive(Debug, Clone, Copy)]
pub struct AwsService {
    /// Its name in host names and signatures.
    name: &'static str,
    /// The text before an operation's name in the header `X-Amz-Target`.
    target_prefix: &'static str,
    /// The environment variable that can replace its URL.
    endpoint_variable: &'static str,
}

impl AwsService {
    /// AWS Secrets Manager.
    pub const SECRETS_MANAGER: Self = Self {
        name: "secretsmanager",
        target_prefix: "secretsmanager",
        endpoint_variable: "AWS_ENDPOINT_URL_SECRETS_MANAGER",
    };
    /// AWS Key Management Service.
    pub const KMS: Self = Self {
        name: "kms",
        target_prefix: "TrentService",
        endpoint_variable: "AWS_ENDPOINT_URL_KMS",
    };

    /// Returns the service's URL in `region`, unless the environment names another.
    fn url(self, region: &str) -> Result<reqwest::Url, SecretStoreError> {
        let domain = if region.starts_with("cn-") { "amazonaws.com.cn" } else { "amazonaws.com" };
        let endpoint = non_empty_env(self.endpoint_variable)
            .or_else(|| non_empty_env("AWS_ENDPOINT_URL"))
            .unwrap_or_else(|| format!("https://{}.{region}.{domain}", self.name));
        reqwest::Url::parse(&endpoint).map_err(|why| {
            SecretStoreError::Refused(format!("has an invalid endpoint URL ({why})"))
        })
    }
}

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
        let mac = |key: Vec<u8>, part: &str| hmac_sha256(&key, &[part.as_bytes()]).to_vec();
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

/// Returns the region `named`, or else that of the environment. The error follows the name of what needs the region.
pub fn resolve_region(named: Option<&str>) -> Result<String, String> {
    let region = named
        .map(str::to_owned)
        .or_else(|| non_empty_env("AWS_REGION"))
        .or_else(|| non_empty_env("AWS_DEFAULT_REGION"));
    region
        .filter(|it| is_aws_region(it))
        .ok_or_else(|| "has no valid region; set AWS_REGION for the service".to_owned())
}

/// This process's AWS identity: keys in the environment, a web identity, a container's role or an instance's role.
#[derive(Debug, Default)]
pub struct AwsIdentity(OnceLock<Result<AwsCredentialProvider, String>>);

impl AwsIdentity {
    async fn load_access_keys(&self) -> Result<Arc<AwsCredential>, String> {
        let provider = self.0.get_or_init(|| {
            // Only the client's chain of credential providers is used.
            let client = AmazonS3Builder::from_env().with_bucket_name("unused").build();
            client.map(|it| Arc::clone(it.credentials())).map_err(|it| it.to_string())
        });
        let missing = |why: String| {
            format!(
                "needs AWS credentials, and none were found ({why}); give the service an IAM role"
            )
        };
        let provider = provider.clone().map_err(missing)?;
        let keys =
            tokio::time::timeout(store::RESPONSE_WAIT_MAX * 4 / 5, provider.get_credential()).await;
        keys.map_err(|_| missing("no provider answered".to_owned()))?
            .map_err(|it| missing(it.to_string()))
    }

    /// Returns the token with which `user` logs in to the RDS server at `address`, which is `host:port`.
    pub async fn rds_token(
        &self,
        region: &str,
        address: &str,
        user: &str,
    ) -> Result<String, String> {
        let keys = self.load_access_keys().await?;
        let signer = RequestSigner::new(&keys, region, "rds-db", OffsetDateTime::now_utc());
        Ok(signer.rds_token(address, user))
    }

    /// Calls an operation on `resource`, and returns the response's status and body. The call goes to
    /// the region in `resource` if that is an ARN.
    pub async fn call(
        &self,
        service: AwsService,
        operation: &str,
        resource: &str,
        body: &Value,
    ) -> Result<(StatusCode, Value), SecretStoreError> {
        // An ARN has the form `arn:partition:service:region:...`.
        let region =
            resolve_region(resource.split(':').nth(3)).map_err(SecretStoreError::Refused)?;
        let url = service.url(&region)?;
        let keys = self.load_access_keys().await.map_err(SecretStoreError::Unavailable)?;
        let signer = RequestSigner::new(&keys, &region, service.name, OffsetDateTime::now_utc());

        let target = format!("{}.{operation}", service.target_prefix);
        let mut headers = BTreeMap::from([
            ("content-type", "application/x-amz-json-1.1"),
            ("host", url.authority()),
            ("x-amz-date", &signer.time),
            ("x-amz-target", &target),
        ]);
        if let Some(token) = keys.token.as_deref() {
            headers.insert("x-amz-security-token", token);
        }

        let body = body.to_string();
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
        store::fetch_json(request).await
    }
}
