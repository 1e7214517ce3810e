//! The annotations of `Connect` rules that apply to a whole session.

use cedar_policy::{Effect, Policy};
use writ_model::limits::SessionTerms;
use writ_model::{DurationMs, PrincipalKind};

use crate::compile::{CompiledRule, Policies};
use crate::entities::{PolicySubject, RequestContext};
use crate::limits::applies_to_action;

pub(crate) const ANNOTATIONS: [&str; 7] = [
    "idle_timeout",
    "max_session",
    "lock_timeout",
    "statement_timeout",
    "idle_transaction_timeout",
    "notice",
    "row_images",
];
/// The limits of a user for whom no rule sets them.
const USER_IDLE_TIMEOUT: DurationMs = DurationMs::from_seconds(60 * 60);
const USER_MAX_SESSION: DurationMs = DurationMs::from_seconds(12 * 60 * 60);
/// The limits of a user or an agent in a protected environment, if no rule sets them.
const LOCK_TIMEOUT: DurationMs = DurationMs::from_seconds(10);
const STATEMENT_TIMEOUT: DurationMs = DurationMs::from_seconds(5 * 60);
const IDLE_TRANSACTION_TIMEOUT: DurationMs = DurationMs::from_seconds(5 * 60);
/// The least lock timeout of a deployment in a protected environment. Building an index waits for older transactions.
const DEPLOYMENT_LOCK_TIMEOUT: DurationMs = DurationMs::from_seconds(5 * 60);
/// The value `"never"`, which replaces a default and loses to any other value.
const NO_TIME_LIMIT: DurationMs = DurationMs(u64::MAX);
/// libpq accepts about 30 kB in a message during login.
const NOTICE_BYTES_MAX: usize = 4_000;

/// Parses the annotations with which a rule sets the timeouts and the login notice of a session.
pub(crate) fn parse_session_terms(policy: &Policy) -> Result<SessionTerms, String> {
    // The terms are fixed when a session starts, so only a rule that permits it can set them.
    let first_key = ANNOTATIONS.iter().find(|key| policy.annotation(key).is_some());
    let permits_connect = policy.effect() == Effect::Permit && applies_to_action(policy, "Connect");
    if !permits_connect && let Some(key) = first_key {
        return Err(format!(
            "@{key} applies to a whole session; write it on a rule that permits Action::\"Connect\""
        ));
    }

    let mut notices = Vec::new();
    if let Some(text) = policy.annotation("notice") {
        let has_control_character = text.contains(|c: char| c.is_control() && c != '\n');
        if text.trim().is_empty() || text.len() > NOTICE_BYTES_MAX || has_control_character {
            return Err(format!(
                "@notice must have 1 to {NOTICE_BYTES_MAX} bytes of text, without control characters"
            ));
        }
        notices.push(text.to_owned());
    }

    let row_images = policy.annotation("row_images");
    if row_images.is_some_and(|value| !value.is_empty()) {
        return Err("@row_images takes no value".to_owned());
    }

    Ok(SessionTerms {
        has_row_images: row_images.is_some(),
        idle_timeout: parse_time_limit(policy, "idle_timeout")?,
        max_session: parse_time_limit(policy, "max_session")?,
        lock_timeout: parse_time_limit(policy, "lock_timeout")?,
        statement_timeout: parse_time_limit(policy, "statement_timeout")?,
        idle_transaction_timeout: parse_time_limit(policy, "idle_transaction_timeout")?,
        notices,
    })
}

impl Policies {
    /// Returns the timeouts and notices of a new session. If several rules set a limit, the
    /// smallest applies. If none does, the default applies.
    #[must_use]
    pub fn session_terms(
        &self,
        subject: &PolicySubject<'_>,
        context: &RequestContext,
    ) -> SessionTerms {
        let rules = self.matching_rules_with_session_terms(subject, context);

        let mut notices = Vec::new();
        for rule in &rules {
            notices.extend_from_slice(&rule.session.notices);
        }
        notices.dedup();

        // A deployment has at most a lock timeout, because its own end limits everything else.
        if context.deployment().is_some() {
            let lock_timeout = deployment_lock_timeout(subject, &rules);
            return SessionTerms { lock_timeout, notices, ..SessionTerms::default() };
        }

        // A run can change millions of rows, also if a person has started it.
        let is_run = context.delegated.as_ref().is_some_and(|it| it.delegation.job.is_some());
        let defaults = default_session_terms(subject);
        let has_row_images = (defaults.has_row_images && !is_run)
            || rules.iter().any(|rule| rule.session.has_row_images);

        SessionTerms {
            has_row_images,
            idle_timeout: effective_limit(&rules, &defaults, |terms| terms.idle_timeout),
            max_session: effective_limit(&rules, &defaults, |terms| terms.max_session),
            lock_timeout: effective_limit(&rules, &defaults, |terms| terms.lock_timeout),
            statement_timeout: effective_limit(&rules, &defaults, |terms| terms.statement_timeout),
            idle_transaction_timeout: effective_limit(&rules, &defaults, |terms| {
                terms.idle_transaction_timeout
            }),
            notices,
        }
    }

    /// Returns the rules that match the connection and set terms for its session, ordered by id.
    fn matching_rules_with_session_terms(
        &self,
        subject: &PolicySubject<'_>,
        context: &RequestContext,
    ) -> Vec<&CompiledRule> {
        let mut rules: Vec<_> =
            self.rules.values().filter(|rule| rule.session != SessionTerms::default()).collect();
        if !rules.is_empty() {
            let matching_ids = self.decide_connect(subject, context).rules;
            rules.retain(|rule| matching_ids.contains(&rule.id));
            rules.sort_by_key(|rule| &rule.id);
        }
        rules
    }
}

/// Reads an annotation whose value is a duration of a second or more, or `never`.
fn parse_time_limit(policy: &Policy, key: &str) -> Result<Option<DurationMs>, String> {
    let Some(text) = policy.annotation(key) else { return Ok(None) };
    if text == "never" {
        return Ok(Some(NO_TIME_LIMIT));
    }

    match text.parse::<DurationMs>() {
        Ok(duration) if duration.0 >= 1_000 => Ok(Some(duration)),
        _ => Err(format!(
            "@{key}({text:?}) is not a duration of a second or more; write a value such as \"15m\", \"8h\" or \"never\""
        )),
    }
}

/// Returns the limits that apply where no rule sets them.
fn default_session_terms(subject: &PolicySubject<'_>) -> SessionTerms {
    let kind = subject.actor.principal.id.kind();
    let is_user = kind == PrincipalKind::User;
    let is_guarded = subject.is_protected && kind != PrincipalKind::Service;
    SessionTerms {
        idle_timeout: is_user.then_some(USER_IDLE_TIMEOUT),
        max_session: is_user.then_some(USER_MAX_SESSION),
        lock_timeout: is_guarded.then_some(LOCK_TIMEOUT),
        statement_timeout: is_guarded.then_some(STATEMENT_TIMEOUT),
        idle_transaction_timeout: is_guarded.then_some(IDLE_TRANSACTION_TIMEOUT),
        notices: Vec::new(),
        has_row_images: kind != PrincipalKind::Service,
    }
}

/// Returns the smallest value that `rules` set for the limit `field`, or else its default.
fn effective_limit(
    rules: &[&CompiledRule],
    defaults: &SessionTerms,
    field: fn(&SessionTerms) -> Option<DurationMs>,
) -> Option<DurationMs> {
    let smallest = rules.iter().filter_map(|rule| field(&rule.session)).min();
    smallest.or(field(defaults)).filter(|duration| *duration != NO_TIME_LIMIT)
}

/// Returns the lock timeout of a deployment, which has one only in a protected environment.
fn deployment_lock_timeout(
    subject: &PolicySubject<'_>,
    rules: &[&CompiledRule],
) -> Option<DurationMs> {
    if !subject.is_protected {
        return None;
    }
    let smallest = rules.iter().filter_map(|rule| rule.session.lock_timeout).min();
    let timeout = smallest.unwrap_or_default().max(DEPLOYMENT_LOCK_TIMEOUT);
    if timeout == NO_TIME_LIMIT { None } else { Some(timeout) }
}
