//! A client's verified identity, whatever protocol it logged in with.

pub(crate) mod client_certificates;
pub(crate) mod verified;

use std::sync::Arc;

use writ_model::config::EdgeConfig;
use writ_model::login::LoginOptions;

/// Returns the current configuration. Call it at each use, and never keep the result while waiting
/// for a client: credentials must be checked against the configuration at the time that they arrive
/// (C6).
pub(crate) type CurrentConfigFn<'a> = &'a (dyn Fn() -> Option<Arc<EdgeConfig>> + Sync);

pub(crate) fn login_options(config: &EdgeConfig) -> Option<&LoginOptions> {
    config.environment.as_ref().map(|environment| &environment.logins)
}
