//! Detects whether a statement reads the lake.
//!
//! Inspecting the client's SQL could disagree with what is planned, so each scan of the lake's
//! files sets a flag in its session instead.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use datafusion::prelude::SessionConfig;

/// A per-session flag that every scan of the lake sets.
#[derive(Debug, Default)]
pub struct LakeReadFlag(AtomicBool);

impl LakeReadFlag {
    /// Notes that the session with this configuration reads the lake, or is about to.
    pub(crate) fn set_in_config(config: &SessionConfig) {
        // The lake's internal queries have no flag, and are not recorded.
        if let Some(asking) = config.get_extension::<Self>() {
            asking.set();
        }
    }

    /// Sets the flag, to note that the session reads the lake.
    pub fn set(&self) {
        self.0.store(true, Ordering::Relaxed);
    }

    /// Installs a new flag in the configuration, and returns it.
    pub fn install(config: &mut SessionConfig) -> Arc<Self> {
        let asking = Arc::<Self>::default();
        config.set_extension(Arc::clone(&asking));
        asking
    }

    /// Clears the flag, and returns true if it was set.
    pub fn take(&self) -> bool {
        self.0.swap(false, Ordering::Relaxed)
    }
}
