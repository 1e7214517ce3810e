//! Limits the values that an administrator can compare with a stored secret.
//!
//! A change that repeats the stored secret has no effect, and the reply says so. A dry run therefore tests a guess
//! and leaves no event. Only different values count, so a job may apply the same file as often as it likes.

use std::collections::{HashMap, HashSet};
use std::hash::{BuildHasher, RandomState};
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use writ_model::PrincipalId;
use writ_proto::v1;

/// The different values that a principal can give for one secret within [`WINDOW`].
const VALUES_PER_SECRET_MAX: usize = 20;
/// The secrets for which a principal can give values within [`WINDOW`].
const SECRETS_MAX: usize = 5_000;
const WINDOW: Duration = Duration::from_secs(60 * 60);

/// A value that a request gives for a secret.
pub(crate) struct OfferedSecret {
    /// The object that has the secret, such as `channel ops`.
    owner: String,
    value: Vec<u8>,
}

impl OfferedSecret {
    /// Returns a channel's whole target, because that is compared as one value.
    pub(crate) fn of_channel(request: &v1::AddChannelRequest) -> Option<Self> {
        let mut value = Vec::new();
        request.target.as_ref()?.encode(&mut value);
        Some(Self { owner: format!("channel {}", request.name), value })
    }

    /// Returns a provider's client secret. It belongs to the client, under whichever name the provider is added.
    pub(crate) fn of_trust_change(request: &v1::FederationChange) -> Option<Self> {
        let Some(v1::federation_change::Change::Add(setting)) = &request.change else {
            return None;
        };
        let Some(v1::federation_setting::Kind::Provider(provider)) = &setting.kind else {
            return None;
        };
        let value = provider.client_secret.clone().into_bytes();
        Some(Self { owner: format!("client {}", provider.client_id), value })
    }
}

/// The hashes of the values that one principal has given, by the hash of the secret's owner.
#[derive(Debug)]
struct GuessWindow {
    started_at: Instant,
    values: HashMap<u64, HashSet<u64>>,
}

/// The values that this node has counted.
#[derive(Debug, Default)]
pub(crate) struct SecretGuesses {
    hasher: RandomState,
    windows: Mutex<HashMap<PrincipalId, GuessWindow>>,
}

impl SecretGuesses {
    /// Counts `secret`, or returns the reason for refusing it. The answer does not depend on the stored secret.
    pub(crate) fn count(
        &self,
        principal: &PrincipalId,
        secret: &OfferedSecret,
        now: Instant,
    ) -> Result<(), String> {
        let mut windows = self.windows.lock();
        windows.retain(|_, window| now < window.started_at + WINDOW);
        let new_window = || GuessWindow { started_at: now, values: HashMap::new() };
        let window = windows.entry(principal.clone()).or_insert_with(new_window);

        let owner = self.hasher.hash_one(&secret.owner);
        if window.values.len() >= SECRETS_MAX && !window.values.contains_key(&owner) {
            return Err(format!(
                "{principal} has sent more than {SECRETS_MAX} secrets within an hour; try again later"
            ));
        }

        let values = window.values.entry(owner).or_default();
        let value = self.hasher.hash_one(&secret.value);
        if values.len() >= VALUES_PER_SECRET_MAX && !values.contains(&value) {
            return Err(format!(
                "{principal} has sent more than {VALUES_PER_SECRET_MAX} different secrets for {} within an hour; try again later, or ask another administrator",
                secret.owner
            ));
        }
        values.insert(value);
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_different_values_for_one_secret_count_as_guesses() {
        let guesses = SecretGuesses::default();
        let start = Instant::now();
        let admits = |principal: &str, owner: &str, value: u8, after| {
            let secret = OfferedSecret { owner: owner.to_owned(), value: vec![value] };
            guesses.count(&principal.parse().expect("an ID"), &secret, start + after).is_ok()
        };

        assert!((0..20).all(|value| admits("user:ada", "channel ops", value, Duration::ZERO)));
        assert!(!admits("user:ada", "channel ops", 20, Duration::ZERO));

        assert!(admits("user:ada", "channel ops", 0, Duration::ZERO));
        assert!(admits("user:ada", "channel mail", 20, Duration::ZERO));
        assert!(admits("user:ben", "channel ops", 20, Duration::ZERO));
        assert!(admits("user:ada", "channel ops", 20, WINDOW));
    }
}
