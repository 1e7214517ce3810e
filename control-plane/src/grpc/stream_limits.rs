//! Limits each principal's concurrent event log streams, because a stream holds memory for as long
//! as its connection lasts.

use std::collections::BTreeMap;
use std::sync::Arc;

use parking_lot::Mutex;
use tonic::Status;
use writ_model::PrincipalId;

/// Maximum number of concurrent event log streams per principal.
const STREAMS_MAX: usize = 8;

/// The number of open streams of each principal.
#[derive(Debug, Default)]
pub(crate) struct EventStreamLimiter(Mutex<BTreeMap<PrincipalId, usize>>);

/// A permit for one stream. It counts towards the limit until it is dropped.
#[derive(Debug)]
pub(crate) struct EventStreamPermit {
    limiter: Arc<EventStreamLimiter>,
    id: PrincipalId,
}

impl EventStreamLimiter {
    /// Returns a permit for `id`, or an error if `id` is at the limit.
    pub(crate) fn acquire(self: &Arc<Self>, id: &PrincipalId) -> Result<EventStreamPermit, Status> {
        let mut open = self.0.lock();
        let own = open.entry(id.clone()).or_default();
        if *own >= STREAMS_MAX {
            return Err(Status::resource_exhausted(format!(
                "{id} already has {STREAMS_MAX} event log streams open; close one of them first"
            )));
        }
        *own += 1;
        Ok(EventStreamPermit { limiter: Arc::clone(self), id: id.clone() })
    }
}

impl Drop for EventStreamPermit {
    fn drop(&mut self) {
        let mut open = self.limiter.0.lock();
        if let Some(own) = open.get_mut(&self.id) {
            *own = own.saturating_sub(1);
            if *own == 0 {
                open.remove(&self.id);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn event_stream_limit_is_per_principal() {
        let readers = Arc::new(EventStreamLimiter::default());
        let id = |text: &str| text.parse::<PrincipalId>().expect("an id");
        let begin = |who: &str| readers.acquire(&id(who));
        let mut own: Vec<EventStreamPermit> =
            (0..STREAMS_MAX).map(|_| begin("user:olga").expect("a few")).collect();
        assert!(begin("user:olga").is_err());
        assert!(begin("user:ada").is_ok(), "others read on");
        own.pop();
        assert!(begin("user:olga").is_ok(), "one has ended");
        drop(own);
        assert!(readers.0.lock().is_empty());
    }
}
