//! Caches the decisions that allowed a client to connect. Evaluating policy is the largest cost of a login.

use std::collections::HashMap;
use std::sync::{Mutex, PoisonError};

use writ_model::{Actor, Denial, Limits, Usage};
use writ_policy::RequestContext;
use writ_policy::session::authorize_connection;

use crate::authorization::{ConnectingClient, PolicyInputs};

/// The number of clients at which the cache is emptied.
const CLIENTS_MAX: usize = 1_024;

/// The last allowed connection of each client. It is valid for only one value of [`PolicyInputs`] (E5).
#[derive(Debug, Default)]
pub struct ConnectCache(Mutex<HashMap<ConnectingClient, AllowedConnection>>);

#[derive(Debug)]
struct AllowedConnection {
    actor: Actor,
    /// The time in seconds and the usage, each only if a rule reads it.
    time_and_usage: (Option<i64>, Option<Usage>),
    limits: Limits,
}

impl PolicyInputs<'_> {
    /// Like [`authorize_connection`], but reuses the client's last allowed connection if its
    /// inputs are the same. `context` must be that of `client`.
    pub(crate) fn authorize_connection_cached(
        self,
        client: &ConnectingClient,
        actor: &Actor,
        context: &RequestContext,
    ) -> Result<Limits, Denial> {
        let lock_cache = || self.connect_cache.0.lock().unwrap_or_else(PoisonError::into_inner);

        // Time and usage outdate an entry only if a rule reads them.
        let time = self.policies.depends_on_time().then(|| context.now.seconds());
        let usage = self.policies.needs_usage_counters().then_some(context.usage);
        let time_and_usage = (time, usage);

        if let Some(cached) = lock_cache().get(client)
            && cached.actor == *actor
            && cached.time_and_usage == time_and_usage
        {
            return Ok(cached.limits.clone());
        }

        // The cache is not locked while policy is evaluated, and a denial is not cached.
        let limits = authorize_connection(self.policies, &self.subject(actor), context)?;

        // A full cache is emptied to bound its size.
        let mut cache = lock_cache();
        if cache.len() >= CLIENTS_MAX {
            cache.clear();
        }
        let allowed =
            AllowedConnection { actor: actor.clone(), time_and_usage, limits: limits.clone() };
        cache.insert(client.clone(), allowed);
        Ok(limits)
    }
}
