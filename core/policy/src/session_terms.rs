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
    if let Some(key) = ANNOTATIONS.iter().find(|it| policy.annotation(it).is_some())
        && (policy.effect() == Effect::Forbid || !applies_to_action(policy, "Connect"))
    {
        return Err(format!(
            "@{key} applies to a whole session; write it on a rule that permits Action::\"Connect\""
        ));
    }

    let duration = |key: &str| {
        match policy.annotation(key) {
        None => Ok(None),
        Some("never") => Ok(Some(NO_TIME_LIMIT)),
        Some(text) => text.parse().ok().filter(|it: &DurationMs| it.0 >= 1_000).map(Some).ok_or_else(|| {
            format!("@{key}({text:?}) is not a duration of a second or more; write a value such as \"15m\", \"8h\" or \"never\"")
        }),
    }
    };

    let notice = policy.annotation("notice");
    if notice.is_some_and(|it| {
        it.trim().is_empty()
            || it.len() > NOTICE_BYTES_MAX
            || it.contains(|it: char| it.is_control() && it != '\n')
    }) {
        return Err(format!(
            "@notice must have 1 to {NOTICE_BYTES_MAX} bytes of text, without control characters"
        ));
    }

    Ok(SessionTerms {
        idle_timeout: duration("idle_timeout")?,
        max_session: duration("max_session")?,
        lock_timeout: duration("lock_timeout")?,
        statement_timeout: duration("statement_timeout")?,
        idle_transaction_timeout: duration("idle_transaction_timeout")?,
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
            self.rules.values().filter(|it| it.session != SessionTerms::default()).collect();
        if !rules.is_empty() {
            let matching = self.decide_connect(subject, context).rules;
            rules.retain(|it| matching.contains(&it.id));
            rules.sort_by_key(|it| &it.id);
        }

        let kind = subject.actor.principal.id.kind();
        let is_user = kind == PrincipalKind::User;
        let is_guarded = subject.is_protected && kind != PrincipalKind::Service;
        let limit = |of: fn(&SessionTerms) -> Option<DurationMs>, default: Option<DurationMs>| {
            let smallest = rules.iter().filter_map(|it| of(&it.session)).min();
            smallest.or(default).filter(|it| *it != NO_TIME_LIMIT && context.deployment().is_none())
        };

        let lock_timeout = if context.deployment().is_some() && subject.is_protected {
            let of_rules = rules.iter().filter_map(|it| it.session.lock_timeout).min();
            Some(of_rules.unwrap_or_default().max(DEPLOYMENT_LOCK_TIMEOUT))
                .filter(|it| *it != NO_TIME_LIMIT)
        } else {
            limit(|it| it.lock_timeout, is_guarded.then_some(LOCK_TIMEOUT))
        };

        let mut notices: Vec<_> = rules.iter().flat_map(|it| it.session.notices.clone()).collect();
        notices.dedup();
        SessionTerms {
            idle_timeout: limit(|it| it.idle_timeout, is_user.then_some(USER_IDLE_TIMEOUT)),
            max_session: limit(|it| it.max_session, is_user.then_some(USER_MAX_SESSION)),
            lock_timeout,
            statement_timeout: limit(
                |it| it.statement_timeout,
                is_guarded.then_some(STATEMENT_TIMEOUT),
            ),
            idle_transaction_timeout: limit(
                |it| it.idle_transaction_timeout,
                is_guarded.then_some(IDLE_TRANSACTION_TIMEOUT),
            ),
            notices,
        }
    }
}
