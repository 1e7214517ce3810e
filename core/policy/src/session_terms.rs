//! The annotations of `Connect` rules that apply to a whole session.

use cedar_policy::{Effect, Policy};
use writ_model::limits::SessionTerms;
use writ_model::{DurationMs, PrincipalKind};

use crate::compile::Policies;
use crate::entities::{PolicySubject, RequestContext};
use crate::limits::applies_to_action;

pub(crate) const ANNOTATIONS: [&str; 6] = [
    "idle_timeout",
    "max_session",
    "lock_timeout",
    "statement_timeout",
    "idle_transaction_timeout",
    "notice",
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

/// Reads a rule's annotations.
pub(crate) fn parse_session_terms(policy: &Policy) -> Result<SessionTerms, String> {
    if let Some(key) = ANNOTATIONS.iter().find(|key| policy.annotation(key).is_some())
        && (policy.effect() == Effect::Forbid || !applies_to_action(policy, "Connect"))
    {
        return Err(format!(
            "@{key} applies to a whole session; write it on a rule that permits Action::\"Connect\""
        ));
    }

    let notice = policy.annotation("notice");
    if let Some(text) = notice {
        let has_control_character = text.contains(|c: char| c.is_control() && c != '\n');
        if text.trim().is_empty() || text.len() > NOTICE_BYTES_MAX || has_control_character {
            return Err(format!(
                "@notice must have 1 to {NOTICE_BYTES_MAX} bytes of text, without control characters"
            ));
        }
    }

    Ok(SessionTerms {
        idle_timeout: parse_time_limit(policy, "idle_timeout")?,
        max_session: parse_time_limit(policy, "max_session")?,
        lock_timeout: parse_time_limit(policy, "lock_timeout")?,
        statement_timeout: parse_time_limit(policy, "statement_timeout")?,
        idle_transaction_timeout: parse_time_limit(policy, "idle_transaction_timeout")?,
        notices: notice.map(str::to_owned).into_iter().collect(),
    })
}

impl Policies {
    /// Returns the terms of a new session. If several rules set a limit, the smallest applies. A deployment has only a lock
    /// timeout, because its own end limits everything else.
    #[must_use]
    pub fn session_terms(
        &self,
        subject: &PolicySubject<'_>,
        context: &RequestContext,
    ) -> SessionTerms {
        let mut rules: Vec<_> =
            self.rules.values().filter(|rule| rule.session != SessionTerms::default()).collect();
        if !rules.is_empty() {
            let matching = self.decide_connect(subject, context).rules;
            rules.retain(|rule| matching.contains(&rule.id));
            rules.sort_by_key(|rule| &rule.id);
        }

        let kind = subject.actor.principal.id.kind();
        let is_user = kind == PrincipalKind::User;
        let is_guarded = subject.is_protected && kind != PrincipalKind::Service;
        let is_deployment = context.deployment().is_some();
        let limit = |field: fn(&SessionTerms) -> Option<DurationMs>,
                     default: Option<DurationMs>| {
            if is_deployment {
                return None;
            }
            let smallest = rules.iter().filter_map(|rule| field(&rule.session)).min();
            smallest.or(default).filter(|duration| *duration != NO_TIME_LIMIT)
        };

        let idle_timeout = limit(|terms| terms.idle_timeout, is_user.then_some(USER_IDLE_TIMEOUT));
        let max_session = limit(|terms| terms.max_session, is_user.then_some(USER_MAX_SESSION));
        let statement_timeout =
            limit(|terms| terms.statement_timeout, is_guarded.then_some(STATEMENT_TIMEOUT));
        let idle_transaction_timeout = limit(
            |terms| terms.idle_transaction_timeout,
            is_guarded.then_some(IDLE_TRANSACTION_TIMEOUT),
        );

        let lock_timeout = if is_deployment && subject.is_protected {
            let smallest = rules.iter().filter_map(|rule| rule.session.lock_timeout).min();
            let timeout = smallest.unwrap_or_default().max(DEPLOYMENT_LOCK_TIMEOUT);
            if timeout == NO_TIME_LIMIT { None } else { Some(timeout) }
        } else {
            limit(|terms| terms.lock_timeout, is_guarded.then_some(LOCK_TIMEOUT))
        };

        let mut notices: Vec<_> =
            rules.iter().flat_map(|rule| rule.session.notices.clone()).collect();
        notices.dedup();
        SessionTerms {
            idle_timeout,
            max_session,
            lock_timeout,
            statement_timeout,
            idle_transaction_timeout,
            notices,
        }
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
