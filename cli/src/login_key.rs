//! Key-based login. This machine's login key obtains a new token whenever the previous one has
//! expired.

use aws_lc_rs::signature::{Ed25519KeyPair, KeyPair};
use writ_model::{PrincipalId, Timestamp};
use writ_node::key_proof;
use writ_node::key_proof::ProofPurpose;
use writ_proto::v1;

use crate::client;
use crate::failure::{Failure, Result};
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
    pub(crate) fn fresh() -> Result<Self> {
        Self::of(rand::random())
    }

    /// Parses a key serialized by [`LoginKey::text`].
    pub(crate) fn read(text: &str) -> Result<Self> {
        let mut seed = [0; SEED_BYTES];
        hex::decode_to_slice(text.trim(), &mut seed).map_err(|_| damaged())?;
        Self::of(seed)
    }

    fn of(seed: [u8; SEED_BYTES]) -> Result<Self> {
        let pair = Ed25519KeyPair::from_seed_unchecked(&seed).map_err(|_| damaged())?;
        Ok(Self { seed, pair })
    }

    /// Serializes the secret seed as hex, for storage in a private file.
    pub(crate) fn text(&self) -> String {
        hex::encode(self.seed)
    }

    fn proof(&self, principal: &str) -> Result<String> {
        let principal = principal.parse::<PrincipalId>();
        let principal = principal.map_err(|error| Failure::usage(error.to_string()))?;
        let pkcs8 = self.pair.to_pkcs8().map_err(|_| damaged())?;
        let now = Timestamp(now_micros());
        key_proof::make(ProofPurpose::Login, &principal, now, KEY_ID, pkcs8.as_ref())
            .map_err(|error| Failure::no(error.to_string()))
    }
}

fn damaged() -> Failure {
    Failure::no(
        "this machine's login key is damaged; ask for an invitation and run `writ login --invitation`",
    )
}

/// Redeems an invitation, which registers `key` as the invited user's login key.
pub(crate) async fn redeem(
    settings: &ClientSettings,
    invitation: &str,
    key: &LoginKey,
) -> Result<v1::LogInReply> {
    let request = v1::UseInvitationRequest {
        invitation: writ_node::secret_of(invitation).to_owned(),
        public_key: key.pair.public_key().as_ref().to_vec(),
    };
    Ok(client::anonymous(settings).await?.use_invitation(request).await?.into_inner())
}

/// Logs in with `key`, and returns a new token.
pub(crate) async fn log_in(
    settings: &ClientSettings,
    principal: &str,
    key: &LoginKey,
) -> Result<v1::LogInReply> {
    let request =
        v1::LogInRequest { principal: principal.to_owned(), proof: key.proof(principal)? };
    Ok(client::anonymous(settings).await?.log_in(request).await?.into_inner())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_key_is_read_back() {
        let key = LoginKey::fresh().expect("made");
        let again = LoginKey::read(&format!("{}\n", key.text())).expect("read");
        assert_eq!(key.pair.public_key().as_ref(), again.pair.public_key().as_ref());
        assert!(LoginKey::read("hunter2").is_err());
    }
}
