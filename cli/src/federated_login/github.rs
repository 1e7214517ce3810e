//! Fetches the JWT of a GitHub Actions job. It lasts five minutes, so a command that waits needs new ones.

use std::time::Duration;

use serde_json::Value;
use writ_model::Secret;
use writ_node::http_client::{self, ProxyUse};

use crate::failure::{Failure, Result};
use crate::output::now_micros;
use crate::settings::decode_jwt_payload;

const TIMEOUT: Duration = Duration::from_secs(20);
const REPLY_BYTES_MAX: usize = 64 * 1024;
/// The time for which a given JWT must still be valid to be used, in seconds.
const JWT_REMAINING_SECONDS_MIN: i64 = 30;

/// The job's token endpoint.
#[derive(Debug, Clone)]
pub(crate) struct JobTokenSource {
    url: url::Url,
    bearer: Secret<String>,
    /// `WRIT_WORKLOAD_TOKEN`, which is used until it expires.
    static_token: Option<Secret<String>>,
}

impl JobTokenSource {
    /// Returns the source if the job may request tokens, and `WRIT_WORKLOAD_AUDIENCE` or a given JWT names their audience.
    pub(super) fn from_environment(
        variable: impl Fn(&'static str) -> Option<String>,
    ) -> Option<Self> {
        let mut url: url::Url = variable("ACTIONS_ID_TOKEN_REQUEST_URL")?.parse().ok()?;
        let given = variable("WRIT_WORKLOAD_TOKEN");
        let of_given =
            || decode_jwt_payload::<Value>(given.as_ref()?)?["aud"].as_str().map(str::to_owned);
        url.query_pairs_mut()
            .append_pair("audience", &variable("WRIT_WORKLOAD_AUDIENCE").or_else(of_given)?);
        Some(Self {
            url,
            bearer: Secret::new(variable("ACTIONS_ID_TOKEN_REQUEST_TOKEN")?),
            static_token: given.map(Secret::new),
        })
    }

    /// Returns a JWT of the job. The given one is used until shortly before it expires.
    pub(super) async fn fetch(&self) -> Result<String> {
        if let Some(token) = self.static_token.as_ref().map(Secret::expose) {
            let claims = decode_jwt_payload::<Value>(token);
            let expires_at = claims.and_then(|claims| claims["exp"].as_i64());
            let needed_until = now_micros() / 1_000_000 + JWT_REMAINING_SECONDS_MIN;
            if expires_at.is_some_and(|expires_at| expires_at > needed_until) {
                return Ok(token.clone());
            }
        }

        self.request_token().await.map_err(|why| {
            Failure::other(format!(
                "could not get the job's token from GitHub: {why}; the job needs `id-token: write`"
            ))
        })
    }

    /// Requests a new JWT from GitHub. The error is the reason for the failure.
    async fn request_token(&self) -> std::result::Result<String, String> {
        let builder = http_client::builder(self.url.as_str(), None, ProxyUse::ForHttps)
            .map_err(|error| error.to_string())?;
        let client = builder.timeout(TIMEOUT).build().map_err(http_client::describe_error)?;

        let request = client.get(self.url.clone()).bearer_auth(self.bearer.expose());
        let reply = request.send().await.map_err(http_client::describe_error)?;
        let reply = reply.error_for_status().map_err(http_client::describe_error)?;

        let body = http_client::read_body(reply, REPLY_BYTES_MAX).await;
        let body = body.map_err(|error| error.to_string())?;
        let document: Value = serde_json::from_slice(&body).unwrap_or_default();
        match document["value"].as_str() {
            Some(token) => Ok(token.to_owned()),
            None => Err("the reply has no token".to_owned()),
        }
    }
}
