//! Short-lived proofs of key possession.
//!
//! A user's machine uses one to log in, and a command uses one to show that it runs on a control
//! plane host. A token is never accepted as a proof, nor a proof as a token (C6).

use jsonwebtoken::{Algorithm, DecodingKey, EncodingKey, Header, Validation};
use serde::{Deserialize, Serialize};
use writ_model::config::TokenKey;
use writ_model::{PrincipalId, Timestamp};

use crate::token::{CLOCK_SKEW_SECONDS_MAX, TOKEN_BYTES_MAX, TokenError};

/// The lifetime of a proof, in seconds.
const PROOF_LIFETIME_SECONDS: i64 = 60;

/// The operation that a proof authorizes.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum ProofPurpose {
    /// Logging in from a user's machine.
    Login,
    /// Inviting a user, or confirming their login key, from a control plane host.
    ControlPlaneMachine,
    /// Making a backup from a control plane host.
    Backup,
    /// Inviting another control plane node from a control plane host.
    NodeInvitation,
    /// Turning off the two-administrator rule from a control plane host.
    Recovery,
}

#[derive(Serialize, Deserialize)]
struct ProofClaims {
    /// The purpose. This claim distinguishes proofs from tokens.
    purpose: ProofPurpose,
    sub: PrincipalId,
    iat: i64,
    /// A random number. Two proofs from the same second differ in it.
    jti: String,
}

/// Signs a proof for `principal` with a PKCS#8 Ed25519 key.
pub fn sign(
    purpose: ProofPurpose,
    principal: &PrincipalId,
    now: Timestamp,
    key_id: &str,
    pkcs8: &[u8],
) -> Result<String, TokenError> {
    let mut header = Header::new(Algorithm::EdDSA);
    header.kid = Some(key_id.to_owned());

    let mut nonce = [0; 16];
    aws_lc_rs::rand::fill(&mut nonce).map_err(|_| TokenError::Malformed)?;
    let jti = u128::from_be_bytes(nonce).to_string();

    let claims = ProofClaims { purpose, sub: principal.clone(), iat: now.seconds(), jti };
    jsonwebtoken::encode(&header, &claims, &EncodingKey::from_ed_der(pkcs8))
        .map_err(|_| TokenError::Malformed)
}

/// Returns the message that a new login key signs when it redeems `invitation`.
///
/// `trusted_cas` has the SHA-256 of each CA that the client accepts for the control plane. A relay needs a CA of its own
/// among them, and cannot remove that from the signed message (C7).
#[must_use]
pub fn invitation_message(invitation: &str, trusted_cas: &[Vec<u8>]) -> String {
    let cas: String =
        trusted_cas.iter().map(|digest| format!(" {}", hex::encode(digest))).collect();
    format!("writ invitation {}{cas}", crate::token_secret(invitation))
}

/// Returns true if the sender of `request` has the private half of its public key.
#[must_use]
pub fn has_signed_invitation(request: &writ_proto::v1::UseInvitationRequest) -> bool {
    use aws_lc_rs::signature::{ED25519, UnparsedPublicKey};

    let message = invitation_message(&request.invitation, &request.trusted_cas);
    let key = UnparsedPublicKey::new(&ED25519, &request.public_key);
    key.verify(message.as_bytes(), &request.signature).is_ok()
}

/// Returns the signed part of a proof. Unlike the signature, it has only one valid encoding.
#[must_use]
pub fn signed_part(proof: &str) -> &str {
    proof.rsplit_once('.').map_or(proof, |(signed, _signature)| signed)
}

/// Verifies that `proof` is recent, is signed by one of `keys`, and names `principal` and
/// `purpose`.
pub fn verify(
    proof: &str,
    purpose: ProofPurpose,
    principal: &PrincipalId,
    keys: &[TokenKey],
    now: Timestamp,
) -> Result<(), TokenError> {
    if verified_subject(proof, purpose, keys, now)? == *principal {
        Ok(())
    } else {
        Err(TokenError::Signature)
    }
}

/// Verifies that `proof` is recent, is signed by one of `keys`, and is for `purpose`. Returns the
/// principal that it names.
pub fn verified_subject(
    proof: &str,
    purpose: ProofPurpose,
    keys: &[TokenKey],
    now: Timestamp,
) -> Result<PrincipalId, TokenError> {
    if proof.len() > TOKEN_BYTES_MAX {
        return Err(TokenError::Malformed);
    }

    // The proof is a JWT, whose header names the signing key.
    let header = jsonwebtoken::decode_header(proof).map_err(|_| TokenError::Malformed)?;
    let Some(key) = keys.iter().find(|key| header.kid.as_ref() == Some(&key.id)) else {
        return Err(TokenError::Signature);
    };

    // A proof has no expiry or audience claim, so the library checks only its signature.
    let mut rules = Validation::new(Algorithm::EdDSA);
    rules.validate_exp = false;
    rules.validate_aud = false;
    rules.required_spec_claims.clear();

    let decoding_key = DecodingKey::from_ed_der(&key.ed25519_public);
    let decoded = jsonwebtoken::decode::<ProofClaims>(proof, &decoding_key, &rules);
    let claims = decoded.map_err(|_| TokenError::Signature)?.claims;
    if claims.purpose != purpose {
        return Err(TokenError::Signature);
    }

    // A proof is valid for a fixed time after it was issued. The signer's clock may be a bit ahead.
    let age = now.seconds().saturating_sub(claims.iat);
    if age >= PROOF_LIFETIME_SECONDS {
        return Err(TokenError::Expired(age.saturating_sub(PROOF_LIFETIME_SECONDS)));
    }
    if age < -CLOCK_SKEW_SECONDS_MAX {
        return Err(TokenError::NotYet);
    }

    Ok(claims.sub)
}

#[cfg(test)]
mod tests {
    use aws_lc_rs::signature::{Ed25519KeyPair, KeyPair};

    use super::*;

    const NOW: Timestamp = Timestamp(1_700_000_000_000_000);

    #[test]
    fn a_key_proof_is_bound_to_its_purpose_and_principal_and_expires_in_a_minute() {
        let pair = Ed25519KeyPair::from_seed_unchecked(&[9; 32]).expect("a seed");
        let key = TokenKey { id: "k".into(), ed25519_public: pair.public_key().as_ref().to_vec() };
        let pkcs8 = pair.to_pkcs8().expect("pkcs8");
        let [dana, eve] = ["user:dana", "user:eve"].map(|id| id.parse().expect("an id"));
        let proof = sign(ProofPurpose::Login, &dana, NOW, "k", pkcs8.as_ref()).expect("made");
        let keys = [key];
        let check = |purpose, who, seconds: i64| {
            verify(&proof, purpose, who, &keys, Timestamp(NOW.0 + seconds * 1_000_000))
        };
        assert_eq!(check(ProofPurpose::Login, &dana, 59), Ok(()));
        assert_eq!(check(ProofPurpose::Login, &dana, 61), Err(TokenError::Expired(1)));
        assert_eq!(check(ProofPurpose::Login, &dana, -61), Err(TokenError::NotYet));
        assert_eq!(check(ProofPurpose::Login, &eve, 0), Err(TokenError::Signature));
        assert_eq!(check(ProofPurpose::ControlPlaneMachine, &dana, 0), Err(TokenError::Signature));
        let nobodys = verify(&proof, ProofPurpose::Login, &dana, &[], NOW);
        assert_eq!(nobodys, Err(TokenError::Signature));
    }
}
