//! Per-user quotas on spool space. While the lake is unreachable or lagging, one user and their
//! agents can fill only their own share, so that others can keep working.

use std::collections::HashMap;
use std::sync::Arc;

use parking_lot::Mutex;
use writ_audit::SessionProfile;
use writ_model::PrincipalId;

use crate::spool::Spool;

/// Quotas apply once less than this percentage of the spool is free.
const QUOTA_TRIGGER_FREE_PERCENT: u64 = 50;
/// One user's quota beyond that point, as a percentage of the spool.
const USER_QUOTA_PERCENT: u64 = 10;
/// Number of tracked users at which those without sessions are evicted.
const TRACKED_USERS_MAX: usize = 10_000;

/// The bytes that one user has written since the lake last caught up with their records.
#[derive(Debug, Default)]
struct QuotaUsage {
    bytes: u64,
    last_seq: u64,
}

/// One user's spool quota.
#[derive(Debug, Clone, Default)]
pub(crate) struct SpoolQuota(Arc<Mutex<QuotaUsage>>);

impl SpoolQuota {
    /// Returns true if the user may write another record.
    pub(crate) fn has_room(&self, spool: &Spool) -> bool {
        let mut written = self.0.lock();
        if written.last_seq <= spool.acknowledged_position().seq {
            written.bytes = 0;
        }
        written.bytes < spool.bytes_max() / 100 * USER_QUOTA_PERCENT
    }

    /// Charges a record of `bytes` bytes with sequence number `seq` to the quota.
    pub(crate) fn charge(&self, seq: u64, bytes: usize) {
        let mut written = self.0.lock();
        written.bytes = written.bytes.saturating_add(bytes as u64);
        written.last_seq = written.last_seq.max(seq);
    }
}

/// The spool quotas of all users.
#[derive(Debug, Clone, Default)]
pub(crate) struct SpoolQuotas(Arc<Mutex<HashMap<PrincipalId, SpoolQuota>>>);

impl SpoolQuotas {
    /// Returns a session's quota, which belongs to the last principal in its delegation chain.
    pub(crate) fn for_session(&self, profile: &SessionProfile) -> SpoolQuota {
        let person = profile.on_behalf_of.last().unwrap_or(&profile.principal);
        let mut shares = self.0.lock();
        if shares.len() >= TRACKED_USERS_MAX {
            shares.retain(|_, share| Arc::strong_count(&share.0) > 1);
        }
        shares.entry(person.clone()).or_default().clone()
    }

    /// Returns true if the spool is full enough for quotas to apply.
    pub(crate) fn are_enforced(spool: &Spool) -> bool {
        !spool.has_free_bytes(spool.bytes_max() / 100 * QUOTA_TRIGGER_FREE_PERCENT)
    }
}

#[cfg(test)]
mod tests {
    use writ_model::Timestamp;

    use super::*;
    use crate::spool::SpoolConfig;

    const RECORD_BYTES: usize = 4_096;

    fn profile(principal: &str, on_behalf_of: &[&str]) -> SessionProfile {
        let id = |text: &str| text.parse().expect("an id");
        SessionProfile {
            session: "ses-1".parse().expect("an id"),
            principal: id(principal),
            on_behalf_of: on_behalf_of.iter().map(|text| id(text)).collect(),
            client_address: String::new(),
            application_name: String::new(),
            database: "shop".parse().expect("an id"),
            environment: "prod".parse().expect("an id"),
            database_role: String::new(),
            delegation: None,
        }
    }

    #[test]
    fn user_over_its_spool_quota_is_refused_while_others_can_write() {
        let directory = tempfile::tempdir().expect("a directory");
        let config = SpoolConfig {
            dir: directory.path().to_owned(),
            source: "edge-1".into(),
            bytes_max: 1024 * 1024,
            segment_bytes: 16 * 1024,
        };
        let (spool, _) = Spool::open(config).expect("open");
        let shares = SpoolQuotas::default();
        let write = |share: &SpoolQuota| {
            let counts = SpoolQuotas::are_enforced(&spool);
            if counts && !share.has_room(&spool) {
                return false;
            }
            let record =
                |_: writ_audit::RecordHeader<'_>, out: &mut Vec<u8>| out.resize(RECORD_BYTES, 0);
            let Ok(seq) = spool.append(Timestamp(0), record) else { return false };
            if counts {
                share.charge(seq, RECORD_BYTES);
            }
            true
        };
        let agent = shares.for_session(&profile("agent:copilot", &["user:dana"]));
        let written = (0..1_000).take_while(|_| write(&agent)).count();
        let room = spool.bytes_max() as usize / RECORD_BYTES;
        assert!((room * 2 / 5..room * 2 / 3).contains(&written), "{written} of {room}");
        assert!(
            !write(&shares.for_session(&profile("user:dana", &[]))),
            "she and her agents are one"
        );
        assert!(write(&shares.for_session(&profile("user:bob", &[]))), "another one works");
        // The lake has all that she wrote: her share is free again, though the spool is not.
        let last = spool.last_seq();
        let bob = shares.for_session(&profile("user:bob", &[]));
        while SpoolQuotas::are_enforced(&spool) && write(&bob) {}
        spool.acknowledge(last);
        assert!(write(&agent));
    }
}
