//! Short-lived signed tokens, used as passwords for edges and lakes and as bearer tokens for the
//! control plane.
//!
//! A token is a JWT signed with EdDSA. It is verified offline against the keys and principals of
//! the current epoch.

use std::collections::HashMap;
use std::fmt;
use std::ops::Range;
use std::str::FromStr;

use jsonwebtoken::{Algorithm, DecodingKey, EncodingKey, Header, Validation};
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use writ_model::config::{
    ActorError, EdgeConfig, PrincipalLookup, TokenKey, resolve_actor, resolve_delegated_actor,
};
use writ_model::crypto::Sha256;
use writ_model::{
    Actor, AuthenticationFacts, Delegation, EnvironmentName, Epoch, PrincipalId, Timestamp,
};

/// The longest token accepted, in bytes.
pub const TOKEN_BYTES_MAX: usize = 4_096;
/// The maximum amount by which an issuer's clock may be ahead of this machine's, in seconds.
pub const CLOCK_SKEW_SECONDS_MAX: i64 = 60;
const ISSUER: &str = "writ";
/// The capacity of the signature cache. The cache is cleared when it is full.
const CACHED_SIGNATURES_MAX: usize = 1_024;

/// The service that a token is valid for. All others reject it, so a server cannot replay a token
/// elsewhere (C6).
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub enum Audience {
    /// The control plane's admin API: `control-plane`.
    ControlPlane,
    /// The edges of one environment: `edge/prod`.
    Edge(EnvironmentName),
    /// The lake's SQL interface: `lake`.
    Lake,
}

impl fmt::Display for Audience {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::ControlPlane => f.write_str("control-plane"),
            Self::Edge(environment) => write!(f, "edge/{environment}"),
            Self::Lake => f.write_str("lake"),
        }
    }
}

/// The error for an unknown audience.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("invalid audience `{0}`; use control-plane, edge/ENVIRONMENT or lake")]
pub struct InvalidAudience(String);

impl FromStr for Audience {
    type Err = InvalidAudience;
    fn from_str(text: &str) -> Result<Self, InvalidAudience> {
        match (text, text.strip_prefix("edge/").map(EnvironmentName::from_str)) {
            ("control-plane", _) => Ok(Self::ControlPlane),
            ("lake", _) => Ok(Self::Lake),
            (_, Some(Ok(environment))) => Ok(Self::Edge(environment)),
            _ => Err(InvalidAudience(text.to_owned())),
        }
    }
}

impl TryFrom<String> for Audience {
    type Error = InvalidAudience;
    fn try_from(text: String) -> Result<Self, InvalidAudience> {
        text.parse()
    }
}

impl From<Audience> for String {
    fn from(audience: Audience) -> Self {
        audience.to_string()
    }
}

/// The claims in a token.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct TokenClaims {
    /// The issuer, which is always `writ`.
    pub iss: String,
    /// The principal.
    pub sub: PrincipalId,
    /// The service that the token is valid for.
    pub aud: Audience,
    /// The issue time, in seconds since the Unix epoch.
    pub iat: i64,
    /// The expiry time, in seconds since the Unix epoch.
    pub exp: i64,
    /// The token's id. All tokens of one federated login share an id, so they are revoked together.
    pub jti: String,
    /// The principal that requested the token, if it is not the subject. Revoking that principal's
    /// tokens also revokes this one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub requested_by: Option<PrincipalId>,
    /// The number of times that these principals' tokens had been revoked when this token was
    /// issued.
    pub generation: u64,
    /// The control plane's epoch at the issue. If its clock goes back in a later one, `iat` and `exp` are corrected.
    pub epoch: Epoch,
    /// Present if the token comes from a federated login: single sign-on or workload identity.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub authentication: Option<AuthenticationFacts>,
    /// Present if the subject is an agent that runs under a delegation.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub delegation: Option<Delegation>,
}

impl TokenClaims {
    /// Creates the claims of a token for `actor`. `by` is the requester, if that is a different
    /// principal.
    #[must_use]
    pub fn new(
        actor: &Actor,
        by: Option<&Actor>,
        aud: Audience,
        now: Timestamp,
        expires_at: Timestamp,
        token_id: String,
    ) -> Self {
        Self {
            iss: ISSUER.to_owned(),
            sub: actor.principal.id.clone(),
            aud,
            iat: now.seconds(),
            exp: expires_at.seconds(),
            jti: token_id,
            requested_by: by.map(|by| by.principal.id.clone()),
            generation: combined_token_generation(actor, by),
            epoch: Epoch::default(),
            authentication: None,
            delegation: None,
        }
    }

    /// Returns the times of the issue and the expiry, corrected for the control plane's clock having gone back since.
    fn validity(&self, principals: &dyn PrincipalLookup) -> Range<Timestamp> {
        let mut issued_at = Timestamp(self.iat.saturating_mul(1_000_000));
        let mut expires_at = Timestamp(self.exp.saturating_mul(1_000_000));
        for step in principals.clock_set_backs().iter().filter(|step| step.epoch > self.epoch) {
            let correction = step.correction_for(issued_at);
            issued_at = issued_at.minus(correction);
            expires_at = expires_at.minus(correction);
        }
        issued_at..expires_at
    }

    /// Returns the token's actor, if the token is valid at `now` and not revoked.
    fn actor_if_valid(
        &self,
        principals: &dyn PrincipalLookup,
        now: Timestamp,
    ) -> Result<Actor, TokenError> {
        let now = now.seconds();
        let validity = self.validity(principals);
        if validity.end.seconds() <= now {
            return Err(TokenError::Expired(now.saturating_sub(validity.end.seconds())));
        }
        if validity.start.seconds() > now.saturating_add(CLOCK_SKEW_SECONDS_MAX) {
            return Err(TokenError::NotYet);
        }
        self.actor_if_not_revoked(principals)
    }

    /// Returns the token's actor if the token is not revoked. Ignores expiry.
    fn actor_if_not_revoked(&self, principals: &dyn PrincipalLookup) -> Result<Actor, TokenError> {
        let person = self.delegation.as_ref().and_then(Delegation::acts_for);
        let actor = resolve_delegated_actor(principals, &self.sub, person)?;
        let by = self.requested_by.as_ref().map(|by| resolve_actor(principals, by)).transpose()?;
        // C6: a revoked token stays revoked, even if its principals are enabled again.
        if self.generation != combined_token_generation(&actor, by.as_ref())
            || principals.is_revoked(&self.jti)
        {
            return Err(TokenError::Ended);
        }
        Ok(actor)
    }
}

fn combined_token_generation(actor: &Actor, by: Option<&Actor>) -> u64 {
    actor.token_generation().saturating_add(by.map_or(0, Actor::token_generation))
}

/// The reason that a token is rejected.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum TokenError {
    /// The input is not a token.
    #[error("this is not a Writ token; get one with `writ login`")]
    Malformed,
    /// No trusted key signed the token.
    #[error("the token's signature does not verify; get a new one with `writ login`")]
    Signature,
    /// The token is for a different audience.
    #[error(
        "the token is for {found}, not for {expected}; `writ connect` and `writ audit sql` get the right one themselves, and `writ token issue --for {expected}` prints it"
    )]
    Audience {
        /// The token's audience.
        found: Audience,
        /// The service that the token was presented to.
        expected: Audience,
    },
    /// The token has expired.
    #[error("the token expired {0} s ago; get a new one with `writ login`")]
    Expired(i64),
    /// The token's issue time is in the future.
    #[error("the token is not valid yet; check this machine's clock")]
    NotYet,
    /// The token's principal or requester is not allowed to act.
    #[error(transparent)]
    Actor(#[from] ActorError),
    /// The token was revoked, or its principal or requester has since been disabled or become an
    /// approver who needs confirmation.
    #[error(
        "the token is no longer valid: it was revoked, or its principal or issuer has since been disabled or become an approver; get a new one (`writ login`; for a program, `writ token issue`)"
    )]
    Ended,
}

/// A verified token and its actor. Only [`TokenVerifier::verify`] creates one.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct VerifiedToken {
    claims: TokenClaims,
    actor: Actor,
    expires_at: Timestamp,
}

impl VerifiedToken {
    /// Returns the principal together with the principals that it acts for.
    #[must_use]
    pub fn actor(&self) -> &Actor {
        &self.actor
    }

    /// Checks that the token is still unexpired and not revoked. For work that continues after
    /// authentication.
    pub fn check_still_valid(
        &self,
        principals: &dyn PrincipalLookup,
        now: Timestamp,
    ) -> Result<(), TokenError> {
        self.claims.actor_if_valid(principals, now).map(drop)
    }

    /// Checks that the token is not revoked, and that its principal and requester may still act.
    /// Ignores expiry, because a session may outlive its token.
    pub fn check_not_revoked(&self, principals: &dyn PrincipalLookup) -> Result<(), TokenError> {
        self.claims.actor_if_not_revoked(principals).map(drop)
    }

    /// The token's own id.
    #[must_use]
    pub fn id(&self) -> &str {
        &self.claims.jti
    }

    /// Returns the principal that requested the token, if it is not the subject.
    #[must_use]
    pub fn issued_by(&self) -> Option<&PrincipalId> {
        self.claims.requested_by.as_ref()
    }

    /// Returns the facts of the login, if the token comes from a federated login.
    #[must_use]
    pub fn authentication(&self) -> Option<&AuthenticationFacts> {
        self.claims.authentication.as_ref()
    }

    /// Returns the delegation that the token was issued for, if any.
    #[must_use]
    pub fn delegation(&self) -> Option<&Delegation> {
        self.claims.delegation.as_ref()
    }

    /// Returns the audience that the token was issued for.
    #[must_use]
    pub fn audience(&self) -> &Audience {
        &self.claims.aud
    }

    /// Returns the token's principal.
    #[must_use]
    pub fn principal(&self) -> &PrincipalId {
        &self.claims.sub
    }

    /// Returns the token's expiry time.
    #[must_use]
    pub fn expires_at(&self) -> Timestamp {
        self.expires_at
    }
}

/// Signs `claims` with a PKCS#8 Ed25519 key; for the control plane.
pub fn issue(claims: &TokenClaims, key_id: &str, pkcs8: &[u8]) -> Result<String, TokenError> {
    let mut header = Header::new(Algorithm::EdDSA);
    header.kid = Some(key_id.to_owned());
    jsonwebtoken::encode(&header, claims, &EncodingKey::from_ed_der(pkcs8))
        .map_err(|_| TokenError::Malformed)
}

/// Returns the id of the key that `token` names. This does not verify the token.
pub fn key_id(token: &str) -> Result<String, TokenError> {
    let header = jsonwebtoken::decode_header(token).map_err(|_| TokenError::Malformed)?;
    header.kid.ok_or(TokenError::Malformed)
}

/// A verifier that checks tokens against the keys and principals of one epoch.
#[derive(Clone, Copy)]
pub struct TokenVerifier<'a> {
    /// The trusted signing keys.
    pub keys: &'a [TokenKey],
    /// The known principals.
    pub principals: &'a dyn PrincipalLookup,
}

impl<'a> From<&'a EdgeConfig> for TokenVerifier<'a> {
    fn from(config: &'a EdgeConfig) -> Self {
        Self { keys: &config.token_keys, principals: config }
    }
}

impl TokenVerifier<'_> {
    /// Checks the token's format, signature, audience, validity period and revocation status, in
    /// that order.
    pub fn verify(
        &self,
        token: &str,
        expected: &Audience,
        now: Timestamp,
    ) -> Result<VerifiedToken, TokenError> {
        self.validate_claims(verify_signature(token, self.keys)?.1, expected, now)
    }

    /// Like [`Self::verify`], but skips the signature check for tokens cached in `known`. All other
    /// checks still run.
    pub fn verify_cached(
        &self,
        token: &str,
        expected: &Audience,
        now: Timestamp,
        known: &SignatureCache,
    ) -> Result<VerifiedToken, TokenError> {
        self.validate_claims(known.verified_claims(token, self.keys)?, expected, now)
    }

    fn validate_claims(
        &self,
        claims: TokenClaims,
        expected: &Audience,
        now: Timestamp,
    ) -> Result<VerifiedToken, TokenError> {
        if claims.aud != *expected {
            return Err(TokenError::Audience { found: claims.aud, expected: expected.clone() });
        }
        let actor = claims.actor_if_valid(self.principals, now)?;
        let expires_at = claims.validity(self.principals).end;
        Ok(VerifiedToken { claims, actor, expires_at })
    }
}

/// A cache of tokens with verified signatures. It maps a token's SHA-256 to its signing key and
/// claims.
#[derive(Debug, Default)]
pub struct SignatureCache(Mutex<HashMap<[u8; 32], (TokenKey, TokenClaims)>>);

impl SignatureCache {
    fn verified_claims(&self, token: &str, keys: &[TokenKey]) -> Result<TokenClaims, TokenError> {
        let digest: [u8; 32] = Sha256::digest(token);
        // C6: ignore a cached entry if its key is no longer trusted.
        if let Some((_, claims)) = self.0.lock().get(&digest).filter(|(key, _)| keys.contains(key))
        {
            return Ok(claims.clone());
        }
        let (key, claims) = verify_signature(token, keys)?;
        let mut known = self.0.lock();
        if known.len() >= CACHED_SIGNATURES_MAX {
            known.clear();
        }
        known.insert(digest, (key.clone(), claims.clone()));
        Ok(claims)
    }
}

fn verify_signature<'k>(
    token: &str,
    keys: &'k [TokenKey],
) -> Result<(&'k TokenKey, TokenClaims), TokenError> {
    if token.len() > TOKEN_BYTES_MAX {
        return Err(TokenError::Malformed);
    }
    let id = key_id(token)?;
    let key = keys.iter().find(|k| k.id == id).ok_or(TokenError::Signature)?;
    // Time is an input here, so the library must not read the clock. The audience is checked
    // separately, as an `Audience`.
    let mut rules = Validation::new(Algorithm::EdDSA);
    rules.validate_exp = false;
    rules.validate_aud = false;
    rules.set_issuer(&[ISSUER]);
    let public = DecodingKey::from_ed_der(&key.ed25519_public);
    let decoded = jsonwebtoken::decode::<TokenClaims>(token, &public, &rules);
    Ok((key, decoded.map_err(|_| TokenError::Signature)?.claims))
}

#[cfg(test)]
mod tests {
    use aws_lc_rs::signature::{Ed25519KeyPair, KeyPair};
    use writ_model::Principal;

    use super::*;

    const NOW: Timestamp = Timestamp(1_700_000_000_000_000);

    /// One key, dana with her agent, and an administrator.
    struct World {
        pkcs8: Vec<u8>,
        config: EdgeConfig,
        cache: SignatureCache,
    }

    fn id(text: &str) -> PrincipalId {
        text.parse().expect("an id")
    }

    fn edge_audience(environment: &str) -> Audience {
        Audience::Edge(environment.parse().expect("a name"))
    }

    impl World {
        fn new() -> Self {
            let pair = Ed25519KeyPair::from_seed_unchecked(&[9; 32]).expect("a seed");
            let key =
                TokenKey { id: "t1".into(), ed25519_public: pair.public_key().as_ref().to_vec() };
            let people = [("user:dana", None), ("agent:a", Some("user:dana")), ("user:ada", None)];
            let people = people.map(|(name, behind)| Principal {
                id: id(name),
                display_name: name.to_owned(),
                groups: [].into(),
                on_behalf_of: behind.map(id),
                disabled: false,
                token_generation: 0,
                temporary: Vec::new(),
            });
            let principals = people.map(|p| (p.id.clone(), p)).into();
            let config = EdgeConfig { token_keys: vec![key], principals, ..EdgeConfig::default() };
            let pkcs8 = pair.to_pkcs8().expect("pkcs8").as_ref().to_vec();
            Self { pkcs8, config, cache: SignatureCache::default() }
        }

        fn issue_token(&self, who: &str, by: Option<&str>, lasts_seconds: i64) -> String {
            let actor = |who: &str| self.config.actor(&id(who)).expect("an actor");
            let expires_at = Timestamp(NOW.0 + lasts_seconds * 1_000_000);
            let by = by.map(actor);
            let claims = TokenClaims::new(
                &actor(who),
                by.as_ref(),
                edge_audience("prod"),
                NOW,
                expires_at,
                "j".into(),
            );
            issue(&claims, "t1", &self.pkcs8).expect("issued")
        }

        /// Verifies a token, and asserts that the cached path gives the same result.
        fn verify(&self, token: &str, now: Timestamp) -> Result<VerifiedToken, TokenError> {
            let verifier = TokenVerifier::from(&self.config);
            let expected = edge_audience("prod");
            let anew = verifier.verify(token, &expected, now);
            assert_eq!(verifier.verify_cached(token, &expected, now, &self.cache), anew);
            anew
        }

        /// As the control plane's log does it.
        fn disable_and_enable(&mut self, who: &str) {
            self.config.principals.get_mut(&id(who)).expect("known").token_generation += 1;
        }
    }

    #[test]
    fn a_token_from_before_a_step_back_keeps_its_lifetime() {
        const HOUR: i64 = 3_600_000_000;
        let actor = resolve_actor(&World::new().config, &id("user:dana")).expect("known");
        let hours_of_validity = |issued_at: i64, epoch: u64, step_hours: i64| {
            let step = writ_model::time::ClockSetBack {
                epoch: Epoch(5),
                from: Timestamp(step_hours * HOUR),
                to: Timestamp(0),
                wrong_since: Some(Timestamp(0)),
            };
            let config = EdgeConfig { clock_set_backs: vec![step], ..EdgeConfig::default() };

            let issued_at = Timestamp(issued_at * HOUR);
            let claims = TokenClaims::new(
                &actor,
                None,
                Audience::Lake,
                issued_at,
                Timestamp(issued_at.0 + 10 * HOUR),
                "j".into(),
            );
            let validity = TokenClaims { epoch: Epoch(epoch), ..claims }.validity(&config);
            validity.start.0 / HOUR..validity.end.0 / HOUR
        };

        assert_eq!(hours_of_validity(8, 4, 8), 0..10, "issued while the clock was ahead");
        assert_eq!(hours_of_validity(8, 5, 8), 8..18, "issued after the step");
        assert_eq!(hours_of_validity(9_000, 4, 9_000), 0..10);
        assert_eq!(hours_of_validity(-1, 4, 9_000), -1..9, "issued before a large error");
    }

    #[test]
    fn a_token_verifies_only_within_its_validity_period() {
        let world = World::new();
        let token = world.issue_token("user:dana", None, 60);
        let seen = world.verify(&token, NOW).expect("verified");
        assert_eq!(seen.principal().to_string(), "user:dana");
        let later = Timestamp(NOW.0 + 61_000_000);
        assert_eq!(world.verify(&token, later), Err(TokenError::Expired(1)));
        let earlier = Timestamp(NOW.0 - 61_000_000);
        assert_eq!(world.verify(&token, earlier), Err(TokenError::NotYet));
    }

    #[test]
    fn tampered_tokens_and_untrusted_keys_are_rejected_even_when_cached() {
        let mut world = World::new();
        let token = world.issue_token("user:dana", None, 60);
        assert!(world.verify(&token, NOW).is_ok(), "the control, and known from now on");
        let (head, rest) = token.split_once('.').expect("three parts");
        let (body, signature) = rest.split_once('.').expect("three parts");
        let swapped = format!("{head}.{}.{signature}", &body[..body.len() - 2]);
        assert_eq!(world.verify(&swapped, NOW), Err(TokenError::Signature));
        assert_eq!(world.verify("hunter2", NOW), Err(TokenError::Malformed));
        world.config.token_keys[0].ed25519_public[0] ^= 1;
        assert_eq!(world.verify(&token, NOW), Err(TokenError::Signature));
        world.config.token_keys.clear();
        assert_eq!(world.verify(&token, NOW), Err(TokenError::Signature));
    }

    #[test]
    fn a_token_is_rejected_for_any_other_audience() {
        let world = World::new();
        let token = world.issue_token("user:dana", None, 60);
        let verifier = TokenVerifier::from(&world.config);
        assert!(verifier.verify(&token, &edge_audience("prod"), NOW).is_ok());
        for expected in [Audience::ControlPlane, Audience::Lake, edge_audience("staging")] {
            let refused = verifier.verify(&token, &expected, NOW);
            assert_eq!(
                refused,
                Err(TokenError::Audience { found: edge_audience("prod"), expected })
            );
        }
    }

    #[test]
    fn tokens_stay_revoked_after_their_user_or_issuer_is_re_enabled() {
        let mut world = World::new();
        let own = world.issue_token("user:dana", None, 60);
        let agents = world.issue_token("agent:a", Some("user:dana"), 60);
        let issued = world.issue_token("agent:a", Some("user:ada"), 60);
        let others = world.issue_token("user:ada", None, 60);
        assert!([&own, &agents, &issued].iter().all(|token| world.verify(token, NOW).is_ok()));
        world.disable_and_enable("user:dana");
        for token in [&own, &agents, &issued] {
            assert_eq!(world.verify(token, NOW), Err(TokenError::Ended));
        }
        assert!(world.verify(&others, NOW).is_ok());
        let fresh = world.issue_token("agent:a", Some("user:ada"), 60);
        assert!(world.verify(&fresh, NOW).is_ok());
        // Who issued it counts too: a thief must not keep what a stolen token brought.
        let opened = world.verify(&fresh, NOW).expect("control");
        assert_eq!(opened.check_not_revoked(&world.config.principals), Ok(()));
        world.disable_and_enable("user:ada");
        assert_eq!(world.verify(&fresh, NOW), Err(TokenError::Ended));
        assert_eq!(opened.check_not_revoked(&world.config.principals), Err(TokenError::Ended));
    }

    #[test]
    fn audience_names_round_trip_and_invalid_ones_are_rejected() {
        for name in ["control-plane", "edge/prod", "lake"] {
            assert_eq!(name.parse::<Audience>().expect("one").to_string(), name);
        }
        for name in ["", "edge", "edge/", "edge/a b", "lake/x"] {
            assert!(name.parse::<Audience>().is_err(), "{name}");
        }
    }
}
