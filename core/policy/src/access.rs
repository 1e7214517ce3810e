//! Decides requests for temporary access.

use cedar_policy::{ActionConstraint, Authorizer, Effect, Entities, Policy};
use writ_model::approval::access::{DURATION_MAX, RequestedAccess};
use writ_model::{Denial, DurationMs, HoldTerms, Principal, PrincipalKind, RuleId, Timestamp};

use crate::compile::Policies;
use crate::entities::{BuildError, access_context, principal_entity, principal_uid, uid};
use crate::evaluator::{AuthorizationResult, PolicyEvaluator};
use crate::explain::{broken, errored, forbidden};
use crate::holds;

pub(crate) const SCHEMA: &str = include_str!("../pack/temporary.cedarschema");

const REQUEST: &str = "RequestAccess";
const BREAK_GLASS: &str = "BreakGlass";

/// The longest access that a rule without `@max_duration` permits.
const DURATION_DEFAULT: DurationMs = DurationMs::from_seconds(60 * 60);

/// Returns the action of a rule that is written as `action == …`.
pub(crate) fn only_action(policy: &Policy) -> Option<&'static str> {
    let ActionConstraint::Eq(action) = policy.action_constraint() else { return None };
    ["WithoutApproval", REQUEST, BREAK_GLASS].into_iter().find(|it| *it == action.id().unescaped())
}

/// Returns true if a rule names an action of temporary access. A rule about all actions does not.
pub(crate) fn is_about_access(policy: &Policy) -> bool {
    policy.action_constraint() != ActionConstraint::Any
        && crate::limits::covers_any(policy, |action| [REQUEST, BREAK_GLASS].contains(&action))
}

/// Parses `@max_duration`.
pub(crate) fn duration_max(policy: &Policy) -> Result<DurationMs, String> {
    let permits_access = policy.effect() == Effect::Permit && is_about_access(policy);
    match holds::duration(policy, "max_duration")? {
        None => Ok(DURATION_DEFAULT),
        Some(_) if !permits_access => Err(format!(
            "@max_duration is only valid on a rule that permits {REQUEST} or {BREAK_GLASS}; remove it"
        )),
        Some(long) if long > DURATION_MAX => {
            Err(format!("@max_duration can be at most {}", DURATION_MAX.describe()))
        }
        Some(duration) => Ok(duration),
    }
}

impl Policies {
    /// Decides whether `user` may request `access`, and returns the rule that permits it with its
    /// terms. `amr` has the authentication methods of the user's login.
    ///
    /// If several rules permit the duration, the one with the shortest `@max_duration` applies.
    pub fn request_access(
        &self,
        user: &Principal,
        access: &RequestedAccess,
        (now, amr): (Timestamp, &[String]),
    ) -> Result<(RuleId, HoldTerms), Denial> {
        let RequestedAccess { group, duration, emergency } = access;
        let refused = |reason, next: &str| Denial { reason, next_step: next.to_owned() };
        if user.id.kind() != PrincipalKind::User {
            let next = "ask an administrator to change its groups";
            return Err(refused(format!("{} is not a user", user.id), next));
        }
        let ask = || {
            let entities = Entities::from_entities([principal_entity(user)?], None);
            let asker = PolicyEvaluator {
                policies: self,
                set: &self.access,
                entities: entities.map_err(BuildError::of)?,
                context: access_context(now, amr)?,
                authorizer: Authorizer::new(),
            };
            let action = if *emergency { BREAK_GLASS } else { REQUEST };
            Ok(asker.ask(&principal_uid(user)?, action, &uid("Group", group.as_str())?))
        };
        let what = if *emergency { "emergency access" } else { "access" };
        let rules = match ask().map_err(|error: BuildError| broken(&error).1)? {
            AuthorizationResult::Yes(rules) => rules,
            AuthorizationResult::No(rules) if rules.is_empty() => {
                let next = "check the group's name, or ask a policy author for a rule";
                return Err(refused(
                    format!("no rule lets {} request {what} to {group}", user.id),
                    next,
                ));
            }
            AuthorizationResult::No(rules) => return Err(forbidden(&rules).1),
            AuthorizationResult::Broken(rule, error) => return Err(errored(rule, &error).1),
        };
        let long_enough = rules.iter().filter(|rule| *duration <= rule.duration_max);
        let rule = long_enough.min_by_key(|rule| rule.duration_max);
        let Some((rule, hold)) = rule.and_then(|rule| Some((rule, rule.hold.as_ref()?))) else {
            let longest = rules.iter().map(|rule| rule.duration_max).max().unwrap_or_default();
            let reason = format!("{what} to {group} can last at most {}", longest.describe());
            return Err(refused(reason, "request a shorter time with --for"));
        };
        Ok((rule.id.clone(), hold.terms.clone()))
    }
}
