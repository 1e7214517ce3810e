//! The dependencies that the control plane is given, so that tests can replace them.

use std::sync::Arc;
use std::time::{SystemTime, UNIX_EPOCH};

use writ_model::Timestamp;
use writ_model::config::PolicyFile;
use writ_node::{Clock, KeyFiles};
use writ_policy::PolicyError;

use crate::console::ConsoleFactory;
use crate::ids::RandomSource;
use crate::leader::PolicyPort;
use crate::raft::Durability;

/// The injected dependencies of the control plane.
#[derive(Clone)]
pub struct ControlPlanePorts {
    /// The current time.
    pub clock: Clock,
    /// Random bytes.
    pub random: RandomSource,
    /// Checks that a policy set compiles, and reports the location of any error.
    pub check_policies: PolicyPort,
    /// C3: always [`Durability::Synced`], except in tests of data loss.
    pub durability: Durability,
    /// The access to the key files. By default, they are plain.
    pub key_files: KeyFiles,
    /// Builds the console. The default has no pages.
    pub console: ConsoleFactory,
}

impl ControlPlanePorts {
    /// Returns the production dependencies: the system clock, system randomness and the policy
    /// compiler.
    #[must_use]
    pub fn production() -> Self {
        Self::with_policy_check(|files| {
            check_policies_compile(files).map_err(|error| error.to_string())
        })
    }

    /// Returns the system clock and system randomness with a custom policy check.
    #[must_use]
    pub fn with_policy_check(
        check_policies: impl Fn(&[PolicyFile]) -> Result<(), String> + Send + Sync + 'static,
    ) -> Self {
        let clock = || {
            let since = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
            Timestamp(i64::try_from(since.as_micros()).unwrap_or(i64::MAX))
        };
        Self {
            clock: Arc::new(clock),
            random: Arc::new(writ_node::random::fill),
            check_policies: Arc::new(check_policies),
            durability: Durability::Synced,
            key_files: KeyFiles::PLAIN,
            console: Arc::new(|_| axum::Router::new()),
        }
    }
}

/// Checks that a policy set compiles. The error names the location of the problem.
pub fn check_policies_compile(files: &[PolicyFile]) -> Result<(), PolicyError> {
    writ_policy::Policies::compile(&writ_policy::with_default_pack(files)).map(|_| ())
}
