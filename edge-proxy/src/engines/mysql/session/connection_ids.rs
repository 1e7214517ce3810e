//! Maps the connection ids that MySQL clients know to sessions of this edge.
//!
//! A client knows two ids: that of the edge's greeting, and the server's own from `CONNECTION_ID()`.

use std::collections::HashMap;
use std::sync::Arc;

use parking_lot::Mutex;

/// The process id in the registry, by connection id. Each database has its own.
#[derive(Debug, Default)]
pub(crate) struct ConnectionIds(Mutex<HashMap<u64, i32>>);

/// Keeps the ids of one session until it is dropped.
pub(crate) struct SessionIds {
    all: Arc<ConnectionIds>,
    own: [u32; 2],
    process_id: i32,
}

/// Returns the id for a greeting. It is random, because a `KILL` can reach another edge behind a load balancer. It is
/// above the ids of most servers, and fits the signed integers of some drivers.
pub(crate) fn greeting_id(random: [u8; 4]) -> u32 {
    u32::from_le_bytes(random) >> 2 | 1 << 30
}

impl ConnectionIds {
    pub(crate) fn register(self: &Arc<Self>, own: [u32; 2], process_id: i32) -> SessionIds {
        self.0.lock().extend(own.map(|id| (id.into(), process_id)));
        SessionIds { all: Arc::clone(self), own, process_id }
    }
}

impl SessionIds {
    /// Returns the process id of any session of the same database.
    pub(super) fn find_process(&self, connection_id: u64) -> Option<i32> {
        self.all.0.lock().get(&connection_id).copied()
    }
}

impl Drop for SessionIds {
    fn drop(&mut self) {
        let mut all = self.all.0.lock();
        // A server that has restarted may have given the id to a newer session.
        for id in self.own.map(u64::from) {
            if all.get(&id) == Some(&self.process_id) {
                all.remove(&id);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_session_that_ends_keeps_an_id_that_a_newer_session_has() {
        let ids = Arc::<ConnectionIds>::default();
        let old = ids.register([100, 7], 1);
        let new = ids.register([200, 7], 2);
        drop(old);
        assert_eq!([100, 7, 200].map(|id| new.find_process(id)), [None, Some(2), Some(2)]);
    }
}
