//! How planning and functions learn that their statement has ended. They do not wait for anything, so they cannot be dropped;
//! what does not look here ends with its [runner](crate::runners), which costs the next statement a new one.

use std::any::Any;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use datafusion::common::config::{ConfigEntry, ConfigExtension, ConfigOptions, ExtensionOptions};
use datafusion::error::Result;
use datafusion::execution::session_state::SessionState;

use super::fault::{ENDED, fault, unsupported};

/// It is among the options of a session: nothing else of it reaches a function.
#[derive(Debug, Clone, Default)]
pub(crate) struct Stop(Arc<AtomicBool>);

impl Stop {
    /// Makes it that of all that is planned in this state from now on.
    pub(crate) fn of(&self, state: &mut SessionState) {
        state.config_mut().options_mut().extensions.insert(self.clone());
        // Functions get the options as they are at this call.
        state.mark_start_execution();
    }

    /// That of these options; where they have none, one that is never set.
    pub(super) fn within(options: &ConfigOptions) -> Self {
        options.extensions.get::<Self>().cloned().unwrap_or_default()
    }

    pub(crate) fn set(&self) {
        self.0.store(true, Ordering::Relaxed);
    }

    pub(crate) fn check(&self) -> Result<()> {
        match self.0.load(Ordering::Relaxed) {
            true => Err(fault(ENDED, "canceling statement")),
            false => Ok(()),
        }
    }
}

impl ConfigExtension for Stop {
    const PREFIX: &'static str = "stop";
}

impl ExtensionOptions for Stop {
    fn as_any(&self) -> &dyn Any {
        self
    }

    fn as_any_mut(&mut self) -> &mut dyn Any {
        self
    }

    fn cloned(&self) -> Box<dyn ExtensionOptions> {
        Box::new(self.clone())
    }

    fn set(&mut self, key: &str, _: &str) -> Result<()> {
        Err(unsupported(key))
    }

    fn entries(&self) -> Vec<ConfigEntry> {
        Vec::new()
    }
}
