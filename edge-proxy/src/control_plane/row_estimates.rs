//! Deduplicates planner row estimates when many sessions are held on the same statement.

use std::collections::HashMap;
use std::sync::Arc;

use futures::FutureExt;
use futures::future::{BoxFuture, Shared, WeakShared};
use parking_lot::Mutex;
use writ_model::JointDigest;

type EstimateFuture = BoxFuture<'static, Option<f64>>;

/// The estimates in flight. Each opens a database connection, so a burst of held sessions must not
/// cause a burst of connections.
#[derive(Clone, Default)]
pub(crate) struct InFlightEstimates(Arc<Mutex<HashMap<JointDigest, WeakShared<EstimateFuture>>>>);

impl InFlightEstimates {
    /// Returns the in-flight estimate for the digest `what`, or `plan` if there is none.
    pub(crate) fn join_or_start(
        &self,
        what: JointDigest,
        plan: impl Future<Output = Option<f64>> + Send + 'static,
    ) -> Shared<EstimateFuture> {
        let mut under_way = self.0.lock();
        if let Some(asked) = under_way.get(&what).and_then(WeakShared::upgrade) {
            return asked;
        }
        under_way.retain(|_, asked| asked.upgrade().is_some());
        let plan = plan.boxed().shared();
        if let Some(weak) = plan.downgrade() {
            under_way.insert(what, weak);
        }
        plan
    }
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicU32, Ordering};

    use super::*;

    #[tokio::test]
    async fn concurrent_identical_estimates_share_one_query() {
        let estimates = InFlightEstimates::default();
        let asked = Arc::new(AtomicU32::new(0));
        let question = |rows: f64| {
            let asked = Arc::clone(&asked);
            async move {
                asked.fetch_add(1, Ordering::Relaxed);
                Some(rows)
            }
        };
        let one = JointDigest([1; 32]);
        let other = JointDigest([2; 32]);
        let first = estimates.join_or_start(one, question(1.0));
        let same = estimates.join_or_start(one, question(2.0));
        let another = estimates.join_or_start(other, question(3.0));
        assert_eq!((same.await, another.await), (Some(1.0), Some(3.0)));
        assert_eq!(first.await, Some(1.0));
        assert_eq!(asked.load(Ordering::Relaxed), 2);
        assert_eq!(
            estimates.join_or_start(one, question(4.0)).await,
            Some(4.0),
            "asked again later"
        );
    }
}
