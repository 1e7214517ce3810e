//! Cooperative cancellation for planning and function evaluation.
//!
//! Both are synchronous, so they cannot be cancelled by dropping a future. Code that does not check
//! the flag stops only when its [runner](writ_lake_pg_server::runners) is terminated, and the next statement must
//! then start a new runner.

use std::any::Any;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use datafusion::common::config::{ConfigEntry, ConfigExtension, ConfigOptions, ExtensionOptions};
use datafusion::error::Result;
use datafusion::execution::session_state::SessionState;

use super::error::{QUERY_CANCELED, pg_error, unsupported};

/// A statement's cancellation flag. It is stored in the session's options, the only session state
/// that functions receive.
#[derive(Debug, Clone, Default)]
pub struct CancelFlag(Arc<AtomicBool>);

impl CancelFlag {
    /// Installs this flag for everything that is planned with `state` from now on.
    pub fn install(&self, state: &mut SessionState) {
        state.config_mut().options_mut().extensions.insert(self.clone());
        // Functions receive a snapshot of the options, taken by this call.
        state.mark_start_execution();
    }

    /// Returns the flag in `options` or, if there is none, a flag that is never set.
    pub(super) fn from_options(options: &ConfigOptions) -> Self {
        options.extensions.get::<Self>().cloned().unwrap_or_default()
    }

    /// Sets the flag, which cancels the statement at its next check.
    pub fn set(&self) {
        self.0.store(true, Ordering::Relaxed);
    }

    pub(crate) fn check_not_cancelled(&self) -> Result<()> {
        match self.0.load(Ordering::Relaxed) {
            true => Err(pg_error(QUERY_CANCELED, "canceling statement")),
            false => Ok(()),
        }
    }
}

impl ConfigExtension for CancelFlag {
    const PREFIX: &'static str = "stop";
}

impl ExtensionOptions for CancelFlag {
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
