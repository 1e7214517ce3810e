//! Diagnoses S3 configuration errors in terms that an operator can act on.

use std::error::Error;

use object_store::ClientConfigKey;
use object_store::aws::{AmazonS3Builder, AmazonS3ConfigKey};

/// S3's error code for a missing bucket.
pub(super) const NO_SUCH_BUCKET_CODE: &str = "NoSuchBucket";

/// The error for a request for versions that the store has refused.
pub(super) const VERSIONS_DENIED: &str = "access to object versions was denied";

/// Pairs of an error substring and the advice for it. The first match is used.
const ADVICE_BY_ERROR: [(&str, &str); 7] = [
    (
        VERSIONS_DENIED,
        "access denied: this needs s3:ListBucketVersions, and an erasure also s3:GetObjectVersion and s3:GetObjectRetention",
    ),
    (NO_SUCH_BUCKET_CODE, "there is no such bucket: create it, or check its name"),
    (
        "169.254.",
        "there are no credentials: set AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY, or give the machine a role",
    ),
    ("InvalidAccessKeyId", "the store does not recognize AWS_ACCESS_KEY_ID"),
    ("SignatureDoesNotMatch", "AWS_SECRET_ACCESS_KEY does not match AWS_ACCESS_KEY_ID"),
    (
        "AccessDenied",
        "access denied: the lake needs permission to list, read, write and delete under its prefix",
    ),
    ("edirect", "the bucket is in another region: set AWS_REGION"),
];

/// Validates the endpoint. `object_store` would fail only on the first request, with a panic or no
/// explanation.
pub(super) fn check_endpoint(builder: &AmazonS3Builder) -> Result<(), &'static str> {
    let of = |key| builder.get_config_value(&key);
    let allows_http = of(AmazonS3ConfigKey::Client(ClientConfigKey::AllowHttp));
    let endpoint = of(AmazonS3ConfigKey::S3Endpoint).or_else(|| of(AmazonS3ConfigKey::Endpoint));
    let Some(endpoint) = endpoint else { return Ok(()) };
    // The endpoint appears in errors, so it must not contain a password.
    let url = url::Url::parse(&endpoint).ok().filter(|url| url.password().is_none());
    match url.as_ref().map(url::Url::scheme) {
        Some("http") if allows_http.as_deref() == Some("false") => {
            Err("AWS_ENDPOINT does not use TLS; if that is intended, set AWS_ALLOW_HTTP=true")
        }
        Some("http" | "https") => Ok(()),
        _ => Err("write AWS_ENDPOINT as https://HOST or https://HOST:PORT"),
    }
}

/// Returns the cause of a failed request, with advice.
pub(super) fn explain_error(error: &dyn Error) -> String {
    let message = error.to_string();
    if let Some((_, advice)) = ADVICE_BY_ERROR.iter().find(|(part, _)| message.contains(part)) {
        return (*advice).to_owned();
    }
    let mut cause = error;
    while let Some(deeper) = cause.source() {
        cause = deeper;
    }
    format!(
        "{cause}; check that the bucket can be reached, and that AWS_ENDPOINT and AWS_REGION are correct"
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn malformed_or_plain_http_endpoint_is_rejected_with_advice() {
        let at = |endpoint: &str| AmazonS3Builder::new().with_endpoint(endpoint);
        assert_eq!(check_endpoint(&AmazonS3Builder::new()), Ok(()));
        assert_eq!(check_endpoint(&at("https://s3.example.org:9000")), Ok(()));
        assert_eq!(check_endpoint(&at("http://localhost:9000").with_allow_http(true)), Ok(()));
        let plain = check_endpoint(&at("http://localhost:9000"));
        assert!(plain.is_err_and(|message| message.contains("AWS_ALLOW_HTTP")));
        for wrong in ["127.0.0.1:9000", "localhost:9000", "", "https://key:secret@example.org"] {
            assert!(
                check_endpoint(&at(wrong)).is_err_and(|message| message.contains("https://HOST"))
            );
        }
    }
}
