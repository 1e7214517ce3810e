//! Whether a statement reads the lake. Nobody else can know: whoever reads what a client says, in place of what is planned, will one day
//! understand it otherwise. So each scan of the lake's files says it to the session that it is for.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use datafusion::prelude::SessionConfig;

/// Noted by all scans of one session.
#[derive(Debug, Default)]
pub(crate) struct Asking(AtomicBool);

impl Asking {
    /// A session of this configuration reads the lake, or will.
    pub(crate) fn note(config: &SessionConfig) {
        // The lake's own queries are nobody's question.
        if let Some(asking) = config.get_extension::<Self>() {
            asking.set();
        }
    }

    pub(crate) fn set(&self) {
        self.0.store(true, Ordering::Relaxed);
    }

    /// Has the sessions of this configuration say it here.
    pub(crate) fn of(config: &mut SessionConfig) -> Arc<Self> {
        let asking = Arc::<Self>::default();
        config.set_extension(Arc::clone(&asking));
        asking
    }

    /// Whether it was noted since this was asked last.
    pub(crate) fn take(&self) -> bool {
        self.0.swap(false, Ordering::Relaxed)
    }
}
