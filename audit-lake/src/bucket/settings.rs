//! What is wrong with the way to a bucket, in the words of who sets it up.

use std::error::Error;

use object_store::ClientConfigKey;
use object_store::aws::{AmazonS3Builder, AmazonS3ConfigKey};

/// S3's code for a bucket that is not there.
pub(super) const NO_BUCKET: &str = "NoSuchBucket";

/// What an error has in it, and what to do then. The first that fits is said.
const ADVICE: [(&str, &str); 6] = [
    (NO_BUCKET, "there is no such bucket: make it, or look at its name"),
    (
        "169.254.",
        "there are no credentials: set AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY, or give the machine a role",
    ),
    ("InvalidAccessKeyId", "AWS_ACCESS_KEY_ID is not known there"),
    ("SignatureDoesNotMatch", "AWS_SECRET_ACCESS_KEY is not that of this key"),
    (
        "AccessDenied",
        "these credentials may not do that: a lake lists, reads, writes and deletes below its prefix",
    ),
    ("edirect", "the bucket is in another region: set AWS_REGION"),
];

/// The library would find it out with its first request, and panic or not say why.
pub(super) fn check_endpoint(builder: &AmazonS3Builder) -> Result<(), &'static str> {
    let of = |key| builder.get_config_value(&key);
    let allows_http = of(AmazonS3ConfigKey::Client(ClientConfigKey::AllowHttp));
    let endpoint = of(AmazonS3ConfigKey::S3Endpoint).or_else(|| of(AmazonS3ConfigKey::Endpoint));
    let Some(endpoint) = endpoint else { return Ok(()) };
    // Errors name it, so it has no password in it.
    let url = url::Url::parse(&endpoint).ok().filter(|url| url.password().is_none());
    match url.as_ref().map(url::Url::scheme) {
        Some("http") if allows_http.as_deref() == Some("false") => {
            Err("AWS_ENDPOINT has no TLS; where that is meant, set AWS_ALLOW_HTTP=true")
        }
        Some("http" | "https") => Ok(()),
        _ => Err("write AWS_ENDPOINT as https://HOST or https://HOST:PORT"),
    }
}

/// Why a request failed, and what to do.
pub(super) fn explain(error: &dyn Error) -> String {
    let said = error.to_string();
    if let Some((_, advice)) = ADVICE.iter().find(|(part, _)| said.contains(part)) {
        return (*advice).to_owned();
    }
    let mut cause = error;
    while let Some(deeper) = cause.source() {
        cause = deeper;
    }
    format!("{cause}; check that the bucket can be reached, and AWS_ENDPOINT and AWS_REGION")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_endpoint_is_looked_at_before_it_is_used() {
        let at = |endpoint: &str| AmazonS3Builder::new().with_endpoint(endpoint);
        assert_eq!(check_endpoint(&AmazonS3Builder::new()), Ok(()));
        assert_eq!(check_endpoint(&at("https://s3.example.org:9000")), Ok(()));
        assert_eq!(check_endpoint(&at("http://localhost:9000").with_allow_http(true)), Ok(()));
        let plain = check_endpoint(&at("http://localhost:9000"));
        assert!(plain.is_err_and(|said| said.contains("AWS_ALLOW_HTTP")));
        for wrong in ["127.0.0.1:9000", "localhost:9000", "", "https://key:secret@example.org"] {
            assert!(check_endpoint(&at(wrong)).is_err_and(|said| said.contains("https://HOST")));
        }
    }
}
