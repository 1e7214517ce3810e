//! OAuth access tokens from Google Cloud and Azure, which their databases accept as passwords.

use std::time::Duration;

use aws_lc_rs::signature::{RSA_PKCS1_SHA256, RsaKeyPair};
use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use reqwest::RequestBuilder;
use rustls_pki_types::PrivatePkcs8KeyDer;
use rustls_pki_types::pem::PemObject;
use serde_json::{Value, json};
use time::OffsetDateTime;
use writ_node::secrets::store::{self, SecretStoreError, build_http_client, non_empty_env};

use super::store::{SecretLifetime, StoreAnswer, StoredLogin};

/// The scope that allows a database login and nothing else.
const CLOUD_SQL_SCOPE: &str = "https://www.googleapis.com/auth/sqlservice.login";
const AZURE_RESOURCE: &str = "https://ossrdbms-aad.database.windows.net";
const AZURE_GOVERNMENT_RESOURCE: &str = "https://ossrdbms-aad.database.usgovcloudapi.net";
const AZURE_CHINA_RESOURCE: &str = "https://ossrdbms-aad.database.chinacloudapi.cn";

async fn request_token(request: RequestBuilder) -> StoreAnswer {
    let (status, answer) = store::fetch_json(request).await?;
    let token = answer["access_token"]
        .as_str()
        .filter(|it| status.is_success() && !it.is_empty())
        .ok_or_else(|| store::provider_error(status, &answer["error"]))?;
    // Azure's managed identities send numbers as strings.
    let number = |name: &str| answer[name].as_i64().or_else(|| answer[name].as_str()?.parse().ok());
    let left = number("expires_on")
        .map(|end| end.saturating_sub(OffsetDateTime::now_utc().unix_timestamp()))
        .or_else(|| number("expires_in"));
    // The token must still be valid when the server checks it.
    let lifetime = Duration::from_secs(left.unwrap_or(0).max(0).unsigned_abs()) / 10 * 9;
    Ok((StoredLogin::new(None, token), SecretLifetime::Expires(lifetime)))
}

async fn read_credential_file(file: &str) -> Result<String, SecretStoreError> {
    tokio::fs::read_to_string(file).await.map_err(|error| {
        SecretStoreError::Unavailable(format!("cannot be queried: {file} cannot be read ({error})"))
    })
}

/// Returns the token endpoint in a service account's key file, and a signed assertion for it (RFC 7523).
fn sign_jwt_assertion(key_file: &str) -> Option<(String, String)> {
    let file: Value = serde_json::from_str(key_file).ok()?;
    let now = OffsetDateTime::now_utc().unix_timestamp();
    let key = PrivatePkcs8KeyDer::from_pem_slice(file["private_key"].as_str()?.as_bytes()).ok()?;
    let key = RsaKeyPair::from_pkcs8(key.secret_pkcs8_der()).ok()?;
    let url = file["token_uri"].as_str()?;
    let claims = json!({ "iss": file["client_email"], "scope": CLOUD_SQL_SCOPE, "aud": url, "iat": now, "exp": now + 600 });
    let signed = [json!({ "alg": "RS256", "typ": "JWT" }), claims]
        .map(|it| URL_SAFE_NO_PAD.encode(it.to_string()))
        .join(".");
    let mut signature = vec![0; key.public_modulus_len()];
    key.sign(
        &RSA_PKCS1_SHA256,
        &aws_lc_rs::rand::SystemRandom::new(),
        signed.as_bytes(),
        &mut signature,
    )
    .ok()?;
    Some((url.to_owned(), format!("{signed}.{}", URL_SAFE_NO_PAD.encode(signature))))
}

/// Gets a token with a service account's key file, or else from the metadata server.
pub(super) async fn fetch_cloud_sql_token() -> StoreAnswer {
    if let Some(file) = non_empty_env("GOOGLE_APPLICATION_CREDENTIALS") {
        let key = read_credential_file(&file).await?;
        let Some((url, assertion)) = sign_jwt_assertion(&key) else {
            let reason = format!("cannot be queried: {file} is not a service account's key");
            return Err(SecretStoreError::Unavailable(reason));
        };

        let client = build_http_client(&url)?;
        let request = client.post(url).form(&[
            ("grant_type", "urn:ietf:params:oauth:grant-type:jwt-bearer"),
            ("assertion", &assertion),
        ]);
        return request_token(request).await;
    }

    let host =
        non_empty_env("GCE_METADATA_HOST").unwrap_or_else(|| "metadata.google.internal".to_owned());
    let url = format!("http://{host}/computeMetadata/v1/instance/service-accounts/default/token");
    let client = build_http_client(&url)?;
    let request =
        client.get(url).header("Metadata-Flavor", "Google").query(&[("scopes", CLOUD_SQL_SCOPE)]);
    request_token(request).await
}

/// Gets a token with a workload identity or a client secret, or else with the machine's managed identity.
pub(super) async fn fetch_azure_token() -> StoreAnswer {
    // The authority's top-level domain tells which of Azure's clouds is in use.
    let authority_host = non_empty_env("AZURE_AUTHORITY_HOST")
        .unwrap_or_else(|| "https://login.microsoftonline.com".to_owned());
    let authority = authority_host.trim_end_matches('/');
    let resource = match authority.rsplit('.').next() {
        Some("us") => AZURE_GOVERNMENT_RESOURCE,
        Some("cn") => AZURE_CHINA_RESOURCE,
        _ => AZURE_RESOURCE,
    };

    let mut fields = Vec::new();
    if let Some(client_id) = non_empty_env("AZURE_CLIENT_ID") {
        fields.push(("client_id", client_id));
    }

    // Use the first kind of credential that the environment provides.
    if let Some(file) = non_empty_env("AZURE_FEDERATED_TOKEN_FILE") {
        let assertion = read_credential_file(&file).await?;
        let assertion_type = "urn:ietf:params:oauth:client-assertion-type:jwt-bearer";
        fields.push(("client_assertion", assertion.trim().to_owned()));
        fields.push(("client_assertion_type", assertion_type.to_owned()));
    } else if let Some(secret) = non_empty_env("AZURE_CLIENT_SECRET") {
        fields.push(("client_secret", secret));
    } else {
        // A managed identity gets its token from a local endpoint instead of the authority.
        let request = managed_identity_request()?.query(&fields).query(&[("resource", resource)]);
        return request_token(request).await;
    }

    // Exchange the credential for a token with the OAuth client credentials grant.
    let tenant = non_empty_env("AZURE_TENANT_ID").ok_or_else(|| {
        SecretStoreError::Refused("needs AZURE_TENANT_ID in the edge's environment".to_owned())
    })?;
    fields.extend([
        ("grant_type", "client_credentials".to_owned()),
        ("scope", format!("{resource}/.default")),
    ]);
    let url = format!("{authority}/{tenant}/oauth2/v2.0/token");
    let client = build_http_client(&url)?;
    request_token(client.post(url).form(&fields)).await
}

/// Starts a request to the identity endpoint of App Service and Container Apps, or else to that of a virtual machine.
fn managed_identity_request() -> Result<RequestBuilder, SecretStoreError> {
    if let Some((url, secret)) =
        non_empty_env("IDENTITY_ENDPOINT").zip(non_empty_env("IDENTITY_HEADER"))
    {
        return Ok(build_http_client(&url)?
            .get(url)
            .header("X-IDENTITY-HEADER", secret)
            .query(&[("api-version", "2019-08-01")]));
    }
    let origin = non_empty_env("AZURE_POD_IDENTITY_AUTHORITY_HOST")
        .unwrap_or_else(|| "http://169.254.169.254".to_owned());
    let url = format!("{}/metadata/identity/oauth2/token", origin.trim_end_matches('/'));
    Ok(build_http_client(&url)?
        .get(url)
        .header("Metadata", "true")
        .query(&[("api-version", "2018-02-01")]))
}
