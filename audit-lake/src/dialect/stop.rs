//! How planning and functions learn that their statement has ended. They do not wait for anything, so they cannot be dropped.

use std::any::Any;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use datafusion::common::config::{ConfigEntry, ConfigExtension, ConfigOptions, ExtensionOptions};
use datafusion::error::Result;

use super::fault::{ENDED, fault, unsupported};

/// It is among the options of a session: nothing else of it reaches a function.
#[derive(Debug, Clone, Default)]
pub(crate) struct Stop(Arc<AtomicBool>);

impl Stop {
    /// A new one, for all that is planned with these options from now on.
    pub(crate) fn of(options: &mut ConfigOptions) -> Self {
        let stop = Self::default();
        options.extensions.insert(stop.clone());
        stop
    }

    /// That of these options; where they have none, one that is never set.
    pub(super) fn within(options: &ConfigOptions) -> Self {
        options.extensions.get::<Self>().cloned().unwrap_or_default()
    }

    pub(crate) fn set(&self, is_ended: bool) {
        self.0.store(is_ended, Ordering::Relaxed);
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
