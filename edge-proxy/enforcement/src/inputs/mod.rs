//! The inputs under which a session decides its statements, and the code that keeps them current (E5).

mod basis;
pub(crate) mod refresh;
pub(crate) mod source;
pub mod staleness;

use std::sync::Arc;

use writ_model::label::LabelText;
use writ_model::limits::SessionTerms;
use writ_model::{BasisDigest, Denial, Timestamp};
use writ_policy::session::PolicyContext;
use writ_policy::{Policies, PolicySubject, RequestContext};

use self::source::{EngineState, InputSource};
use self::staleness::Staleness;
use crate::authorization::{Authorization, AuthorizationError, ConnectingClient, PolicyInputs};
use crate::decision::DecisionVersion;

/// The maximum age of a cached decision if rules depend on time or recent usage, in microseconds.
const DECISION_CACHE_TTL_US: i64 = 10_000_000;

/// Returns the cache period that `now` falls in. If no rule depends on time, there is a single endless period.
#[inline]
fn cache_period(policies: &Policies, now: Timestamp) -> i64 {
    // Row estimates change with the data.
    let expires = policies.depends_on_time()
        || policies.needs_usage_counters()
        || policies.needs_row_estimates();
    if expires { now.0.div_euclid(DECISION_CACHE_TTL_US) } else { 0 }
}

/// A session's authorization, with the state of its database as of the last refresh. Every engine's gate has one.
pub struct SessionInputs<S: EngineState> {
    source: Arc<S::Source>,
    state: Arc<S>,
    authorization: Authorization,
    chain_digest: Arc<BasisDigest>,
    refreshed_at: Timestamp,
    period: i64,
    staleness: Staleness,
    version: DecisionVersion,
    has_access_changed: bool,
    /// True if the next refresh must check the session again, even if nothing else has changed.
    must_reauthorize: bool,
}

impl<S: EngineState> SessionInputs<S> {
    /// Checks that the client may connect under the database's latest state, and returns the
    /// inputs of its new session.
    pub fn connect(
        source: Arc<S::Source>,
        client: ConnectingClient,
        now: Timestamp,
    ) -> Result<Self, Denial> {
        let state = S::latest(&source).ok_or_else(|| Denial {
            reason: AuthorizationError::DatabaseRemoved.to_string(),
            next_step: "run `writ databases list` to see the available databases".into(),
        })?;

        let inputs = state.policy_inputs();
        let authorization = Authorization::connect(inputs, client, source.ledger(), now)?;

        // Later refreshes compare against these values to detect a change.
        let period = cache_period(inputs.policies, now);
        let staleness = Staleness::at(now, inputs.config, &*source, authorization.client());

        Ok(Self {
            chain_digest: Arc::new(basis::delegation_chain_digest(authorization.actor())),
            source,
            state,
            authorization,
            refreshed_at: now,
            period,
            staleness,
            version: DecisionVersion::default(),
            has_access_changed: false,
            must_reauthorize: false,
        })
    }

    /// Returns the source of the database's states.
    #[must_use]
    pub fn source(&self) -> &S::Source {
        &self.source
    }

    /// Returns the state under which statements are decided.
    #[must_use]
    pub fn state(&self) -> &Arc<S> {
        &self.state
    }

    /// Returns the proof that the client may connect.
    #[must_use]
    pub fn authorization(&self) -> &Authorization {
        &self.authorization
    }

    /// Returns a digest of the principal and its delegation chain. A cache that sessions share needs it in its key.
    #[must_use]
    pub fn chain_digest(&self) -> &Arc<BasisDigest> {
        &self.chain_digest
    }

    /// Returns the cache period, for rules that depend on time. A cache that sessions share needs it in its key.
    #[must_use]
    pub fn period(&self) -> i64 {
        self.period
    }

    /// Returns the time of the last refresh.
    #[must_use]
    pub fn refreshed_at(&self) -> Timestamp {
        self.refreshed_at
    }

    /// Returns the inputs that were stale at the last refresh.
    #[must_use]
    pub fn staleness(&self) -> Staleness {
        self.staleness
    }

    /// Returns the current version of the inputs.
    #[must_use]
    pub fn version(&self) -> DecisionVersion {
        self.version
    }

    /// Raises the version. An engine calls this if an input of its own has changed, such as the session's names.
    pub fn note_change(&mut self) {
        self.version.0 += 1;
    }

    /// Returns to an earlier version, after the engine has undone each of its own changes since then.
    pub fn restore_version(&mut self, version: DecisionVersion) {
        self.version = version;
    }

    /// Returns true if the principal, the policies, an override or the period of time rules changed since the last call.
    pub fn take_access_change(&mut self) -> bool {
        std::mem::take(&mut self.has_access_changed)
    }

    /// Returns true if any rule or delegation reads or limits usage over time, so that rows must be counted.
    #[must_use]
    pub fn counts_usage(&self) -> bool {
        self.policy_inputs().policies.needs_usage_counters()
            || self.authorization.client().delegating_person().is_some()
    }

    /// Returns the subject of a question to policy.
    #[must_use]
    pub fn subject(&self) -> PolicySubject<'_> {
        self.policy_inputs().subject(self.authorization.actor())
    }

    /// Returns the context of a request at the time of the last refresh.
    #[must_use]
    pub fn context_at_refresh(&self) -> RequestContext {
        self.authorization.request_context(self.refreshed_at)
    }

    /// Returns everything that deciding a statement needs, other than its facts.
    #[must_use]
    pub fn policy_context<'a>(
        &'a self,
        context: &'a RequestContext,
        label: Option<&'a LabelText>,
    ) -> PolicyContext<'a> {
        self.authorization.policy_context(self.policy_inputs(), context, label)
    }

    /// Returns the limits and the notices of a session that starts now.
    #[must_use]
    pub fn session_terms(&self) -> SessionTerms {
        let context = self.context_at_refresh();
        self.policy_inputs().policies.session_terms(&self.subject(), &context)
    }

    fn policy_inputs(&self) -> PolicyInputs<'_> {
        self.state.policy_inputs()
    }
}
