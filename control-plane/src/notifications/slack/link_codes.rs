//! The one-time codes with which users link their Slack accounts.

use std::collections::HashMap;

use parking_lot::Mutex;
use writ_control_core::EventHash;
use writ_model::{DurationMs, PrincipalId, Timestamp};

const CODE_LIFETIME: DurationMs = DurationMs::from_seconds(10 * 60);

/// The facts about the login that got a code.
#[derive(Debug, Clone, Copy)]
pub(crate) struct CodeOrigin {
    /// The user's token generation.
    pub(crate) generation: u32,
    pub(crate) single_sign_on: bool,
}

struct PendingCode {
    hash: EventHash,
    origin: CodeOrigin,
    expires_at: Timestamp,
}

/// The latest unused code of each user. Only the leader has them, so a failover voids them.
#[derive(Default)]
pub(crate) struct LinkCodes(Mutex<HashMap<PrincipalId, PendingCode>>);

impl LinkCodes {
    /// Replaces the user's code with `code`, and returns its expiry time.
    pub(crate) fn insert(
        &self,
        user: PrincipalId,
        code: &str,
        origin: CodeOrigin,
        now: Timestamp,
    ) -> Timestamp {
        let mut codes = self.0.lock();
        let expires_at = now.plus(CODE_LIFETIME);
        codes.retain(|_, it| now < it.expires_at);
        codes.insert(
            user,
            PendingCode { hash: EventHash::digest(code.as_bytes()), origin, expires_at },
        );
        expires_at
    }

    /// Voids the user's code.
    pub(crate) fn remove(&self, user: &PrincipalId) {
        self.0.lock().remove(user);
    }

    /// Uses up a code, and returns its user.
    pub(super) fn redeem(&self, code: &str, now: Timestamp) -> Option<(PrincipalId, CodeOrigin)> {
        let hash = EventHash::digest(code.as_bytes());
        let (user, pending) = self.0.lock().extract_if(|_, it| it.hash == hash).next()?;
        (now < pending.expires_at).then_some((user, pending.origin))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_code_works_once_until_it_expires_or_is_replaced() {
        let codes = LinkCodes::default();
        let user = "user:dana".parse::<PrincipalId>().expect("an id");
        let origin = CodeOrigin { generation: 0, single_sign_on: false };
        let insert = |code| codes.insert(user.clone(), code, origin, Timestamp(0));
        let works = |code, at| codes.redeem(code, at).is_some();
        let end = insert("a");
        assert_eq!(["b", "a", "a"].map(|it| works(it, Timestamp(1))), [false, true, false]);
        insert("c");
        insert("d");
        assert!(!works("c", Timestamp(1)) && !works("d", end));
    }
}
