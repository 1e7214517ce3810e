//! Key-based login. This machine's login key obtains a new token whenever the previous one has
//! expired.

use aws_lc_rs::digest::{SHA256, digest};
use aws_lc_rs::signature::{Ed25519KeyPair, KeyPair};
use rustls_pki_types::CertificateDer;
use rustls_pki_types::pem::PemObject;
use writ_model::{PrincipalId, Timestamp};
use writ_node::key_proof;
use writ_node::key_proof::ProofPurpose;
use writ_proto::v1;

use crate::client;
use crate::failure::{Failure, Result, file_error};
use crate::output::now_micros;
use crate::settings::ClientSettings;

/// The key ID in login proofs.
const KEY_ID: &str = "login";
const SEED_BYTES: usize = 32;

/// An Ed25519 login key. It is generated on this machine and never leaves it.
pub(crate) struct LoginKey {
    seed: [u8; SEED_BYTES],
    pair: Ed25519KeyPair,
}

impl LoginKey {
    /// Generates a new key.
    pub(crate) fn generate() -> Result<Self> {
        Self::from_seed(writ_node::random::bytes())
    }

    /// Parses a key serialized by [`LoginKey::to_hex`].
    pub(crate) fn from_hex(text: &str) -> Result<Self> {
        let mut seed = [0; SEED_BYTES];
        hex::decode_to_slice(text.trim(), &mut seed).map_err(|_| damaged_key_error())?;
        Self::from_seed(seed)
    }

    fn from_seed(seed: [u8; SEED_BYTES]) -> Result<Self> {
        let pair = Ed25519KeyPair::from_seed_unchecked(&seed).map_err(|_| damaged_key_error())?;
        Ok(Self { seed, pair })
    }

    /// Serializes the secret seed as hex, for storage in a private file.
    pub(crate) fn to_hex(&self) -> String {
        hex::encode(self.seed)
    }

    /// Returns the fingerprint that the key's owner reads out to have the key confirmed.
    pub(crate) fn fingerprint(&self) -> String {
        writ_model::config::login_key_fingerprint(self.pair.public_key().as_ref())
    }

    fn sign_login_proof(&self, principal: &str) -> Result<String> {
        let principal = principal.parse::<PrincipalId>();
        let principal = principal.map_err(|error| Failure::usage(error.to_string()))?;
        let pkcs8 = self.pair.to_pkcs8().map_err(|_| damaged_key_error())?;
        let now = Timestamp(now_micros());
        key_proof::sign(ProofPurpose::Login, &principal, now, KEY_ID, pkcs8.as_ref())
            .map_err(|error| Failure::other(error.to_string()))
    }
}

fn damaged_key_error() -> Failure {
    Failure::other(
        "this machine's login key is damaged; ask for an invitation and run `writ login --invitation`",
    )
}

/// Redeems an invitation, which registers `key` as the invited user's login key.
pub(crate) async fn redeem_invitation(
    settings: &ClientSettings,
    invitation: &str,
    key: &LoginKey,
) -> Result<v1::LogInReply> {
    let trusted_cas = digest_trusted_cas(settings)?;
    let message = key_proof::invitation_message(invitation, &trusted_cas);
    let request = v1::UseInvitationRequest {
        invitation: writ_node::token_secret(invitation).to_owned(),
        public_key: key.pair.public_key().as_ref().to_vec(),
        signature: key.pair.sign(message.as_bytes()).as_ref().to_vec(),
        trusted_cas,
    };
    Ok(client::connect_anonymous(settings).await?.use_invitation(request).await?.into_inner())
}

/// Returns the SHA-256 of each certificate in the CA file.
fn digest_trusted_cas(settings: &ClientSettings) -> Result<Vec<Vec<u8>>> {
    let path = settings.ca_path()?;
    let pem = std::fs::read(path).map_err(|error| file_error(path, error))?;
    let certificates = CertificateDer::pem_slice_iter(&pem).flatten();
    Ok(certificates.map(|der| digest(&SHA256, &der).as_ref().to_vec()).collect())
}

/// Logs in with `key`, and returns a new token.
pub(crate) async fn log_in(
    settings: &ClientSettings,
    principal: &str,
    key: &LoginKey,
) -> Result<v1::LogInReply> {
    let request = v1::LogInRequest {
        principal: principal.to_owned(),
        proof: key.sign_login_proof(principal)?,
    };
    Ok(client::connect_anonymous(settings).await?.log_in(request).await?.into_inner())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_login_key_round_trips_through_hex() {
        let key = LoginKey::generate().expect("made");
        let again = LoginKey::from_hex(&format!("{}\n", key.to_hex())).expect("read");
        assert_eq!(key.pair.public_key().as_ref(), again.pair.public_key().as_ref());
        assert!(LoginKey::from_hex("hunter2").is_err());
    }
}
