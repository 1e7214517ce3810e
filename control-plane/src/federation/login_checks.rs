//! The leader's task that keeps asking the identity providers about the logins that are in use (ADR 37).

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::sync::Arc;
use std::time::{Duration, Instant};

use futures::StreamExt;
use openraft::ReadPolicy;
use writ_control_core::monitoring::MonitoringCommand;
use writ_control_core::monitoring::alerts::AlertSource;
use writ_control_core::{ActorName, Command, ControlState};
use writ_model::config::PrincipalLookup;
use writ_model::detection::{Finding, Severity};
use writ_model::{DurationMs, EdgeId, ProviderName, Timestamp};

use super::oidc::OidcClient;
use super::refresh::ProviderAnswer;
use super::stored_logins::StoredLogin;
use super::{FederationService, LoginError, is_login_id};
use crate::fleet::FleetTracker;
use crate::leader::refusal_log::truncate_reason;
use crate::pki::tokens::CONNECTION_TOKEN_LIFETIME;

/// The longest time between two checks of a login that is in use.
const CHECK_INTERVAL_MAX: DurationMs = DurationMs::from_seconds(5 * 60);
/// The time after which a login that is not in use is forgotten.
const IDLE_LOGIN_RETENTION: DurationMs = DurationMs::from_seconds(7 * 24 * 60 * 60);
/// The maximum number of concurrent checks at one provider.
const CONCURRENT_CHECKS_MAX: usize = 16;
/// The most unknown logins that one round revokes for each edge.
const UNKNOWN_LOGINS_PER_ROUND_MAX: usize = 100;
/// The most unknown logins that one leader revokes for each edge. An edge may lie, and each revocation is an event.
const UNKNOWN_LOGINS_PER_TERM_MAX: usize = 10_000;
/// The most logins that one round forgets.
const UNUSED_LOGINS_PER_ROUND_MAX: usize = 10_000;
/// The time before the alert about a provider is repeated.
const ALERT_INTERVAL: Duration = Duration::from_hours(1);
/// The rule name of the alerts. No file can have this name.
const RULE: &str = "(single sign-on)";

/// The periods in the life of a federated login.
#[derive(Debug, Clone, Copy)]
pub struct LoginTiming {
    /// The lifetime of a token from single sign-on or workload identity.
    pub token_valid: DurationMs,
    /// The time for which a login goes on after a check was due, while its provider does not answer.
    pub grace: DurationMs,
}

impl Default for LoginTiming {
    fn default() -> Self {
        Self {
            token_valid: DurationMs::from_seconds(10 * 60),
            grace: DurationMs::from_seconds(4 * 60 * 60),
        }
    }
}

impl LoginTiming {
    fn check_interval(self) -> DurationMs {
        DurationMs(self.token_valid.0 / 2).min(CHECK_INTERVAL_MAX)
    }

    fn round_interval(self) -> Duration {
        Duration::from_millis(self.check_interval().0 / 10).max(Duration::from_secs(1))
    }

    fn next_check(self, login: &StoredLogin) -> Timestamp {
        login.confirmed_at.plus(self.check_interval())
    }

    /// Returns true if `login` needs a check. A confirmation from the future means that the clock went back.
    fn is_due(self, login: &StoredLogin, now: Timestamp) -> bool {
        !(login.confirmed_at..self.next_check(login)).contains(&now)
    }

    pub(super) fn end_of_grace(self, login: &StoredLogin) -> Timestamp {
        self.next_check(login).plus(self.grace)
    }

    /// Returns true if a token of `login` could still open a session.
    fn may_have_valid_token(self, login: &StoredLogin, now: Timestamp) -> bool {
        now < login.renewed_at.plus(self.token_valid).plus(CONNECTION_TOKEN_LIFETIME)
    }
}

/// The work of one round.
#[derive(Debug, Default, PartialEq, Eq)]
struct RoundPlan {
    /// The logins to ask about, by the name and the issuer of their provider.
    due: BTreeMap<(ProviderName, String), Vec<String>>,
    /// The logins to forget, because they are idle or revoked.
    unused: Vec<String>,
}

impl RoundPlan {
    fn new(
        state: &ControlState,
        timing: LoginTiming,
        logins: &BTreeMap<String, StoredLogin>,
        with_sessions: &BTreeSet<String>,
        now: Timestamp,
    ) -> Self {
        let with_delegations: BTreeSet<&String> =
            state.active_delegations(now).filter_map(|(_, it)| it.login.as_ref()).collect();

        let mut plan = Self::default();
        for (id, login) in logins {
            let is_in_use = with_sessions.contains(id)
                || with_delegations.contains(id)
                || timing.may_have_valid_token(login, now);
            let is_idle = !is_in_use && now >= login.confirmed_at.plus(IDLE_LOGIN_RETENTION);

            // A revoked login that stayed in the table would work again after its revocation is forgotten.
            if is_idle || state.is_revoked(id) {
                plan.unused.push(id.clone());
            } else if is_in_use && timing.is_due(login, now) && needs_checks(state, login) {
                let provider = (login.provider.clone(), login.issuer.clone());
                plan.due.entry(provider).or_default().push(id.clone());
            }
        }
        plan.unused.truncate(UNUSED_LOGINS_PER_ROUND_MAX);
        plan
    }
}

/// Counts, for each edge, the logins that it has reported and that the table lacks, as after a restore.
#[derive(Default)]
struct UnknownLogins {
    counts: HashMap<EdgeId, usize>,
}

impl UnknownLogins {
    /// Returns the `reported` logins to end in this round, because nobody could check them.
    fn select(
        &mut self,
        reported: &HashMap<EdgeId, BTreeSet<String>>,
        is_known: impl Fn(&str) -> bool,
    ) -> BTreeSet<String> {
        let mut selected = BTreeSet::new();
        for (edge, logins) in reported {
            let count = self.counts.entry(edge.clone()).or_default();
            let remaining = UNKNOWN_LOGINS_PER_TERM_MAX.saturating_sub(*count);
            let unknown = logins.iter().filter(|id| is_login_id(id) && !is_known(id));

            for id in unknown.take(remaining.min(UNKNOWN_LOGINS_PER_ROUND_MAX)) {
                selected.insert(id.clone());
                *count += 1;
            }
            if remaining > 0 && *count == UNKNOWN_LOGINS_PER_TERM_MAX {
                tracing::error!(%edge, "an edge has reported too many unknown logins; it may be compromised");
            }
        }
        selected
    }
}

/// Returns false if `login` has ended, or if it has no refresh token and SCIM reports the user's deactivation instead.
fn needs_checks(state: &ControlState, login: &StoredLogin) -> bool {
    let provider = state.credentials.federation.provider(&login.provider);
    let is_provisioned = provider.is_ok_and(|it| it.directory.has_user(&login.principal));
    !login.is_revoked(state) && (login.provider_token.is_some() || !is_provisioned)
}

/// The state of the task during one term of leadership.
struct LoginChecker {
    service: Arc<FederationService>,
    fleet: Arc<FleetTracker>,
    leading_since: Instant,
    alerted_at: HashMap<ProviderName, Instant>,
    unknown_logins: UnknownLogins,
}

/// Checks the logins that are in use, while this node is the leader.
pub(crate) async fn check_logins(service: Arc<FederationService>, fleet: Arc<FleetTracker>) {
    loop {
        service.leader.wait_until_leader().await;
        let mut checker = LoginChecker {
            service: Arc::clone(&service),
            fleet: Arc::clone(&fleet),
            leading_since: Instant::now(),
            alerted_at: HashMap::new(),
            unknown_logins: UnknownLogins::default(),
        };

        while service.leader.cluster_view().borrow().is_leader() {
            if let Err(error) = checker.run_round().await {
                tracing::warn!(%error, "could not check the single sign-on logins; will try again");
            }
            tokio::time::sleep(service.timing.round_interval()).await;
        }
    }
}

impl LoginChecker {
    async fn run_round(&mut self) -> Result<(), LoginError> {
        let service = Arc::clone(&self.service);

        // A login is stored before it can have a session. The table is read after the reports, and with every
        // acknowledged write, so a new login never looks unknown.
        let reported = self.fleet.logins_with_sessions();
        let confirmed = service.leader.raft().ensure_linearizable(ReadPolicy::ReadIndex).await;
        confirmed.map_err(|error| LoginError::Internal(error.to_string()))?;
        let logins = service.logins.all().await?;

        let state = service.leader.state();
        let with_sessions = reported.values().flatten().cloned().collect();
        let plan =
            RoundPlan::new(&state, service.timing, &logins, &with_sessions, service.leader.now());
        let is_known = |id: &str| logins.contains_key(id) || state.is_revoked(id);
        let unknown = self.unknown_logins.select(&reported, is_known);
        drop(logins);
        drop(state);

        let mut checks = Vec::new();
        for ((provider, issuer), ids) in &plan.due {
            checks.push(self.check_provider(provider, issuer, ids));
        }
        let problems = futures::future::join_all(checks).await;
        for ((provider, _), problem) in plan.due.keys().zip(problems) {
            if let Some(problem) = problem {
                self.raise_alert(provider, &problem).await?;
            }
        }

        for id in unknown {
            tracing::warn!(login = id, "ending the sessions of an unknown single sign-on login");
            service.revoke_login(id).await?;
        }
        service.logins.remove(plan.unused).await
    }

    /// Checks the logins `ids` of one provider. Returns a problem that has outlasted a brief outage.
    async fn check_provider(
        &self,
        provider: &ProviderName,
        issuer: &str,
        ids: &[String],
    ) -> Option<String> {
        let client =
            self.service.reachable_client(provider, issuer, &self.service.issuers_for_checks).await;
        let checks: Vec<_> = ids.iter().map(|id| self.check_one(id, &client)).collect();
        let mut results = futures::stream::iter(checks).buffer_unordered(CONCURRENT_CHECKS_MAX);

        let mut lasting_problem = None;
        while let Some(result) = results.next().await {
            match result {
                Ok(problem) => lasting_problem = lasting_problem.or(problem),
                // The login has ended, and the log has the reason.
                Err(LoginError::Refused(_)) => {}
                Err(error) => tracing::warn!(%error, "could not check a single sign-on login"),
            }
        }
        lasting_problem
    }

    async fn check_one(
        &self,
        id: &str,
        client: &Result<OidcClient, LoginError>,
    ) -> Result<Option<String>, LoginError> {
        let FederationService { logins, leader, timing, .. } = &*self.service;

        // The client may have renewed the login since the round began.
        let _lock = logins.lock(id).await;
        let Some(mut login) = logins.find(id)? else { return Ok(None) };
        if !timing.is_due(&login, leader.now()) {
            return Ok(None);
        }
        let ProviderAnswer::Missing(problem) = self.service.check_login(&mut login, client).await?
        else {
            return Ok(None);
        };

        // After an outage of the control plane itself, one failed request must not end every session.
        let interval = timing.check_interval();
        let has_tried = self.leading_since.elapsed() >= Duration::from_millis(interval.0);
        let now = leader.now();
        if has_tried && now >= timing.end_of_grace(&login) {
            let reason = format!("the grace period of this login is over: {problem}");
            return match self.service.end_login(&login, &reason).await {
                LoginError::Refused(_) => Ok(Some(problem)),
                error => Err(error),
            };
        }

        let is_lasting = now >= timing.next_check(&login).plus(interval);
        Ok(is_lasting.then_some(problem))
    }

    async fn raise_alert(
        &mut self,
        provider: &ProviderName,
        problem: &str,
    ) -> Result<(), LoginError> {
        if self.alerted_at.get(provider).is_some_and(|at| at.elapsed() < ALERT_INTERVAL) {
            return Ok(());
        }

        let minutes = self.service.timing.grace.0.div_ceil(60_000);
        let summary = format!(
            "Writ cannot ask {provider} whether its users are still enabled. Their open sessions end after a grace period of {}. The reason: {}",
            writ_model::text::pluralize(minutes, "minute"),
            truncate_reason(problem).replace(char::is_control, " ")
        );
        let at = self.service.leader.log_time();
        let finding = Finding {
            key: vec![provider.to_string()],
            summary,
            at,
            count: 1,
            ..Finding::default()
        };

        let title = "An identity provider does not confirm logins".to_owned();
        let source = AlertSource { rule: RULE.to_owned(), title, severity: Severity::High };
        let command =
            MonitoringCommand::ReportFindings { source, findings: vec![finding], progress: None };
        self.service.leader.submit(ActorName::System, Command::Monitoring(command)).await?;

        self.alerted_at.insert(provider.clone(), Instant::now());
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use writ_model::{AuthenticationFacts, Epoch, Principal, PrincipalId};

    use super::*;
    use crate::federation::{ID_DIGITS, LOGIN_ID_PREFIX};

    const MINUTE: u64 = 60;
    const DAY: u64 = 24 * 60 * MINUTE;

    /// Returns the plan at `seconds` after Dana's login. `with_sessions` are the logins that edges report.
    fn plan_after(seconds: u64, with_sessions: &[&str]) -> RoundPlan {
        plan_in_state(ControlState::default(), seconds, with_sessions)
    }

    fn plan_in_state(mut state: ControlState, seconds: u64, with_sessions: &[&str]) -> RoundPlan {
        let dana: PrincipalId = "user:dana".parse().expect("an id");
        let principal = Principal {
            id: dana.clone(),
            display_name: String::new(),
            groups: BTreeSet::new(),
            on_behalf_of: None,
            disabled: false,
            token_generation: 0,
            temporary: Vec::new(),
        };
        state.principals.insert_mut(dana.clone(), principal);

        let start = Timestamp(0);
        let login = StoredLogin {
            id: "dana".to_owned(),
            provider: "okta".parse().expect("a name"),
            issuer: String::new(),
            subject: String::new(),
            generation: state.resolve_actor_chain(&dana).expect("enabled").token_generation(),
            principal: dana,
            authentication: AuthenticationFacts::default(),
            expires_at: start.plus(DurationMs::from_seconds(30 * DAY)),
            epoch: Epoch(0),
            provider_token: None,
            was_interrupted: false,
            confirmed_at: start,
            renewed_at: start,
            serial: 0,
        };

        let timing = LoginTiming::default();
        let logins = BTreeMap::from([(login.id.clone(), login)]);
        let with_sessions = with_sessions.iter().map(ToString::to_string).collect();
        let now = start.plus(DurationMs::from_seconds(seconds));
        RoundPlan::new(&state, timing, &logins, &with_sessions, now)
    }

    #[test]
    fn a_login_is_checked_while_it_has_a_session_or_could_open_one() {
        let is_due = |seconds, with_sessions| !plan_after(seconds, with_sessions).due.is_empty();
        assert!(!is_due(4 * MINUTE, &["dana"]));
        assert!(is_due(5 * MINUTE, &["dana"]));
        assert!(is_due(69 * MINUTE, &[]), "a token from the console lasts an hour");
        assert!(!is_due(70 * MINUTE, &[]));
        assert!(is_due(8 * DAY, &["dana"]));
    }

    #[test]
    fn an_idle_or_revoked_login_is_forgotten() {
        assert_eq!(plan_after(6 * DAY, &[]), RoundPlan::default());
        assert_eq!(plan_after(7 * DAY, &[]).unused, ["dana"]);
        assert!(plan_after(7 * DAY, &["dana"]).unused.is_empty());

        let mut state = ControlState::default();
        let retention = serde_json::from_str(r#"{"deadline":0,"age":0}"#).expect("a retention");
        state.credentials.tokens.revoked.insert_mut("dana".to_owned(), retention);
        assert_eq!(plan_in_state(state, 0, &["dana"]).unused, ["dana"]);
    }

    #[test]
    fn invented_logins_are_bounded_and_delay_no_other_edge() {
        let login = |number: usize| format!("{LOGIN_ID_PREFIX}-{number:0ID_DIGITS$}");
        let lost = login(999);
        let reported = HashMap::from([
            ("liar".parse().expect("a name"), (0..200).map(login).collect()),
            ("honest".parse().expect("a name"), BTreeSet::from([lost.clone()])),
        ]);

        let mut unknown = UnknownLogins::default();
        assert!(unknown.select(&reported, |_| true).is_empty());

        let mut invented = 0;
        for _ in 0..150 {
            let mut selected = unknown.select(&reported, |_| false);
            assert!(selected.remove(&lost));
            invented += selected.len();
        }
        assert_eq!(invented, UNKNOWN_LOGINS_PER_TERM_MAX);
    }
}
