//! Decides requests for temporary access and for deployments.

use std::collections::BTreeSet;

use cedar_policy::{ActionConstraint, Authorizer, Effect, Entities, Policy};
use writ_model::approval::access::{DURATION_MAX, RequestedAccess};
use writ_model::{
    Denial, DurationMs, GroupName, HoldTerms, Principal, PrincipalKind, RuleId, StatementFacts,
    Timestamp,
};

use crate::compile::{CompiledRule, Policies};
use crate::entities::{
    BuildError, ExtraEntities, PolicySubject, build_entities, build_temporary_access_context,
    database_uid, entity_uid, principal_entity, principal_uid,
};
use crate::evaluator::{AuthorizationResult, PolicyEvaluator};
use crate::explain::{denial_from_build_error, denial_from_forbid_rules, evaluation_error_denial};
use crate::holds;
use crate::tokens::{CedarToken, tokenize};

pub(crate) const SCHEMA: &str = include_str!("../pack/temporary.cedarschema");

const REQUEST_ACCESS_ACTION: &str = "RequestAccess";
const BREAK_GLASS_ACTION: &str = "BreakGlass";
pub(crate) const DEPLOYMENT_ACTION: &str = "RequestDeployment";

/// The longest access that a rule without `@max_duration` permits.
const DURATION_DEFAULT: DurationMs = DurationMs::from_seconds(60 * 60);

/// Returns the action of a rule that is written as `action == …`.
pub(crate) fn approval_action_of_rule(policy: &Policy) -> Option<&'static str> {
    let ActionConstraint::Eq(action) = policy.action_constraint() else { return None };
    ["WithoutApproval", REQUEST_ACCESS_ACTION, BREAK_GLASS_ACTION, DEPLOYMENT_ACTION]
        .into_iter()
        .find(|it| *it == action.id().unescaped())
}

/// Returns true if a rule names an action of temporary access. A rule about all actions does not.
pub(crate) fn is_temporary_access_rule(policy: &Policy) -> bool {
    policy.action_constraint() != ActionConstraint::Any
        && crate::limits::applies_to_any_action(policy, |action| {
            [REQUEST_ACCESS_ACTION, BREAK_GLASS_ACTION, DEPLOYMENT_ACTION].contains(&action)
        })
}

/// Parses `@max_duration`.
pub(crate) fn parse_max_duration(policy: &Policy) -> Result<DurationMs, String> {
    let permits_access = policy.effect() == Effect::Permit && is_temporary_access_rule(policy);
    match holds::parse_duration_annotation(policy, "max_duration")? {
        None => Ok(DURATION_DEFAULT),
        Some(_) if !permits_access => Err(format!(
            "@max_duration is only valid on a rule that permits {REQUEST_ACCESS_ACTION}, {BREAK_GLASS_ACTION} or {DEPLOYMENT_ACTION}; remove it"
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
    pub fn decide_access_request(
        &self,
        user: &Principal,
        access: &RequestedAccess,
        now: Timestamp,
        amr: &[String],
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
                entities: entities.map_err(BuildError::from_error)?,
                context: build_temporary_access_context(now, amr)?,
                authorizer: Authorizer::new(),
            };
            let action = if *emergency { BREAK_GLASS_ACTION } else { REQUEST_ACCESS_ACTION };
            Ok(asker.authorize(
                &principal_uid(user)?,
                action,
                &entity_uid("Group", group.as_str())?,
            ))
        };

        let what = format!("{} to {group}", if *emergency { "emergency access" } else { "access" });
        let rules = permitting_rules(ask(), user, &what, "group", *duration)?;
        let rule = rules.into_iter().min_by_key(|rule| rule.duration_max);
        rule.and_then(|rule| Some((rule.id.clone(), rule.hold.as_ref()?.terms.clone())))
            .ok_or_else(no_approvers_denial)
    }

    /// Returns the longest access of each kind that `user` may request, with its terms. `known` are the groups that exist.
    pub fn access_offers<'g>(
        &self,
        user: &Principal,
        known: impl Iterator<Item = &'g GroupName>,
        now: Timestamp,
        amr: &[String],
    ) -> Vec<(RequestedAccess, HoldTerms)> {
        let rules = || self.access.policies().filter_map(|it| self.rules.get(it.id()));
        let durations: BTreeSet<DurationMs> = rules().map(|it| it.duration_max).collect();

        let named = rules().flat_map(|it| tokenize(&it.source)).filter_map(|(_, it)| match it {
            CedarToken::Text(name) => name.parse().ok(),
            CedarToken::Word(_) | CedarToken::Sign(_) => None,
        });
        let mut groups: BTreeSet<GroupName> = known.cloned().collect();
        // A group without permanent members exists only in the rules.
        groups.extend(named.filter(|it: &GroupName| {
            rules().any(|rule| rule.source.contains(&format!("Group::\"{it}\"")))
        }));

        let longest = |(group, emergency): (&GroupName, bool)| {
            let decide = |duration| {
                let access = RequestedAccess { group: group.clone(), duration, emergency };
                let (_, terms) = self.decide_access_request(user, &access, now, amr).ok()?;
                Some((access, terms))
            };
            durations.iter().copied().map_while(decide).last()
        };
        groups.iter().flat_map(|it| [(it, false), (it, true)]).filter_map(longest).collect()
    }

    /// Decides whether a principal may request a deployment. Returns the rules that permit it, and terms that
    /// satisfy all of them.
    pub fn decide_deployment(
        &self,
        subject: &PolicySubject<'_>,
        duration: DurationMs,
        now: Timestamp,
        amr: &[String],
    ) -> Result<(Vec<RuleId>, HoldTerms), Denial> {
        let requester = &subject.actor.principal;
        let ask = || {
            let asker = PolicyEvaluator {
                policies: self,
                set: &self.access,
                entities: build_entities(subject, &[].into(), &[], &ExtraEntities::default())?,
                context: build_temporary_access_context(now, amr)?,
                authorizer: Authorizer::new(),
            };
            Ok(asker.authorize(
                &principal_uid(requester)?,
                DEPLOYMENT_ACTION,
                &database_uid(subject)?,
            ))
        };

        let what = format!("a deployment to {}", subject.database.name);
        // A long run must not escape the approvers of a rule that permits only short ones.
        permitting_rules(ask(), requester, &what, "database", duration)?;
        let rules = permitting_rules(ask(), requester, &what, "database", DurationMs(0))?;

        let holds = rules.iter().filter_map(|rule| rule.hold.clone()).collect();
        let terms =
            holds::combine_holds(holds, &subject.database.owner, &StatementFacts::default())?;
        Ok((
            rules.iter().map(|rule| rule.id.clone()).collect(),
            terms.ok_or_else(no_approvers_denial)?,
        ))
    }
}

fn no_approvers_denial() -> Denial {
    Denial {
        reason: "the rule names no approvers".to_owned(),
        next_step: "ask a policy author to correct it".to_owned(),
    }
}

/// Returns the rules that permit a request of this duration. `what` describes the request, and `resource` is
/// the kind of object that it is for.
fn permitting_rules<'p>(
    answer: Result<AuthorizationResult<'p>, BuildError>,
    requester: &Principal,
    what: &str,
    resource: &str,
    duration: DurationMs,
) -> Result<Vec<&'p CompiledRule>, Denial> {
    let mut rules = match answer.map_err(|error| denial_from_build_error(&error).denial)? {
        AuthorizationResult::Yes(rules) => rules,
        AuthorizationResult::No(rules) if rules.is_empty() => {
            return Err(Denial {
                reason: format!("no rule lets {} request {what}", requester.id),
                next_step: format!(
                    "check the {resource}'s name, or ask a policy author for a rule"
                ),
            });
        }
        AuthorizationResult::No(rules) => return Err(denial_from_forbid_rules(&rules).denial),
        AuthorizationResult::Broken(rule, error) => {
            return Err(evaluation_error_denial(rule, &error).denial);
        }
    };

    let longest = rules.iter().map(|rule| rule.duration_max).max().unwrap_or_default();
    rules.retain(|rule| duration <= rule.duration_max);
    Some(rules).filter(|rules| !rules.is_empty()).ok_or_else(|| Denial {
        reason: format!("{what} can last at most {}", longest.describe()),
        next_step: "request a shorter time with --for".to_owned(),
    })
}
