//! Verifies JWTs from outside issuers. The keys and the time are inputs.

use jsonwebtoken::jwk::{Jwk, PublicKeyUse};
use jsonwebtoken::{AlgorithmFamily, DecodingKey, Validation};
use writ_control_core::federation::claims::Claims;
use writ_model::Timestamp;
use writ_node::token::CLOCK_SKEW_SECONDS_MAX;

/// The reason that a JWT is rejected.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub(crate) enum JwtError {
    #[error("it is not a signed JWT")]
    Malformed,
    #[error("it is signed with a shared secret, not with the issuer's key")]
    Algorithm,
    #[error("its signature does not match any of the issuer's keys")]
    Signature,
    #[error("it comes from another issuer")]
    Issuer,
    #[error("it is for another audience")]
    Audience,
    #[error("it has expired, or has no expiry time")]
    Expired,
    #[error("it is not valid yet; check the clocks")]
    NotYet,
}

/// The issuer and the audience that a token must have.
#[derive(Debug, Clone, Copy)]
pub(crate) struct ExpectedToken<'a> {
    pub(crate) issuer: &'a str,
    pub(crate) audience: &'a str,
}

/// Returns a token's claims without verifying them, in order to choose the issuer's keys.
pub(crate) fn unverified_claims(token: &str) -> Result<Claims, JwtError> {
    jsonwebtoken::dangerous::insecure_decode_claims(token).map_err(|_| JwtError::Malformed)
}

/// Checks a token's signature, issuer, audience and validity period, and returns its claims.
pub(crate) fn verify(
    token: &str,
    keys: &[Jwk],
    expected: ExpectedToken<'_>,
    now: Timestamp,
) -> Result<Claims, JwtError> {
    let claims = verify_signature(token, keys)?;
    if claims.string_claim("iss") != Some(expected.issuer) {
        return Err(JwtError::Issuer);
    }
    let audiences = claims.claim_as_strings("aud");
    if !audiences.iter().any(|audience| audience == expected.audience) {
        return Err(JwtError::Audience);
    }

    // RFC 7519 allows fractions of a second.
    let time = |claim: &str| claims.0.get(claim)?.as_f64().map(|seconds| seconds as i64);

    // A token without an expiry time counts as expired.
    if time("exp").is_none_or(|expiry| expiry <= now.seconds()) {
        return Err(JwtError::Expired);
    }

    // "Not before" and "issued at" are optional, and may be ahead by the allowed clock skew.
    let latest = now.seconds().saturating_add(CLOCK_SKEW_SECONDS_MAX);
    let is_in_future = |claim: &str| time(claim).is_some_and(|start| start > latest);
    if is_in_future("nbf") || is_in_future("iat") {
        return Err(JwtError::NotYet);
    }

    Ok(claims)
}

fn verify_signature(token: &str, keys: &[Jwk]) -> Result<Claims, JwtError> {
    // The library knows no algorithm `none`, so it rejects an unsigned token here.
    let header = jsonwebtoken::decode_header(token).map_err(|_| JwtError::Malformed)?;
    if header.alg.family() == AlgorithmFamily::Hmac {
        return Err(JwtError::Algorithm);
    }
    // The caller checks the claims, because the library would read the clock.
    let mut rules = Validation::new(header.alg);
    rules.required_spec_claims.clear();
    rules.validate_exp = false;
    rules.validate_aud = false;
    let may_have_signed = |key: &&Jwk| {
        key.common.public_key_use != Some(PublicKeyUse::Encryption)
            && (header.kid.is_none() || header.kid == key.common.key_id)
    };
    let keys = keys.iter().filter(may_have_signed);
    let mut keys = keys.filter_map(|key| DecodingKey::from_jwk(key).ok());
    let decoded = keys.find_map(|key| jsonwebtoken::decode(token, &key, &rules).ok());
    decoded.map(|token| token.claims).ok_or(JwtError::Signature)
}

#[cfg(test)]
mod tests {
    use aws_lc_rs::signature::{Ed25519KeyPair, KeyPair};
    use base64::Engine;
    use base64::engine::general_purpose::URL_SAFE_NO_PAD;
    use jsonwebtoken::{Algorithm, EncodingKey, Header};
    use serde_json::{Value, json};

    use super::*;

    const NOW: i64 = 1_700_000_000;

    fn key_pair(seed: u8) -> Ed25519KeyPair {
        Ed25519KeyPair::from_seed_unchecked(&[seed; 32]).expect("a seed")
    }

    fn valid_claims() -> Value {
        json!({ "iss": "https://id.example", "aud": ["writ"], "sub": "1", "exp": NOW + 60 })
    }

    fn sign_token(seed: u8, claims: &Value) -> String {
        let key = EncodingKey::from_ed_der(key_pair(seed).to_pkcs8().expect("PKCS#8").as_ref());
        jsonwebtoken::encode(&Header::new(Algorithm::EdDSA), claims, &key).expect("signed")
    }

    fn check(token: &str) -> Result<(), JwtError> {
        let public = URL_SAFE_NO_PAD.encode(key_pair(1).public_key());
        let keys = json!([
            { "kty": "OKP", "crv": "Ed25519", "x": public }, { "kty": "oct", "k": public }
        ]);
        let keys: Vec<Jwk> = serde_json::from_value(keys).expect("keys");
        let expected = ExpectedToken { issuer: "https://id.example", audience: "writ" };
        verify(token, &keys, expected, Timestamp(NOW * 1_000_000)).map(drop)
    }

    #[test]
    fn each_wrong_claim_is_rejected() {
        assert_eq!(check(&sign_token(1, &valid_claims())), Ok(()));
        for (claim, value, error) in [
            ("iss", json!("https://id.example/"), JwtError::Issuer),
            ("aud", json!("another"), JwtError::Audience),
            ("aud", json!([]), JwtError::Audience),
            ("exp", json!(NOW), JwtError::Expired),
            ("exp", Value::Null, JwtError::Expired),
            ("nbf", json!(NOW + 61), JwtError::NotYet),
            ("iat", json!(NOW + 61), JwtError::NotYet),
        ] {
            let mut claims = valid_claims();
            claims[claim] = value;
            assert_eq!(check(&sign_token(1, &claims)), Err(error), "{claims}");
        }
    }

    #[test]
    fn only_the_issuers_private_key_can_sign() {
        assert_eq!(check(&sign_token(2, &valid_claims())), Err(JwtError::Signature));
        let public = EncodingKey::from_secret(key_pair(1).public_key().as_ref()).expect("a key");
        let hmac = jsonwebtoken::encode(&Header::default(), &valid_claims(), &public);
        assert_eq!(check(&hmac.expect("signed")), Err(JwtError::Algorithm));
        let [header, body] = [json!({ "alg": "none" }), valid_claims()]
            .map(|part| URL_SAFE_NO_PAD.encode(part.to_string()));
        assert_eq!(check(&format!("{header}.{body}.")), Err(JwtError::Malformed));
    }
}
