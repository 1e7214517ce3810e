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
    BuildError, ExtraEntities, PolicySubject, RequestContext, build_entities,
    build_temporary_access_context, database_uid, entity_uid, principal_entity, principal_uid,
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
    /// Returns the first error in evaluating the subject's request for a deployment, or for a group that a rule names.
    #[must_use]
    pub fn find_request_error(
        &self,
        subject: &PolicySubject<'_>,
        context: &RequestContext,
    ) -> Option<String> {
        let requester = &subject.actor.principal;
        let amr = Vec::from_iter(context.authentication.iter().flat_map(|it| it.amr.clone()));
        let mut answers = vec![self.authorize_deployment_request(subject, context.now, &amr)];

        if requester.id.kind() == PrincipalKind::User {
            for group in BTreeSet::from_iter(groups_named_in_rules(&self.access_rules())) {
                for emergency in [false, true] {
                    let access = RequestedAccess {
                        group: group.clone(),
                        duration: DURATION_DEFAULT,
                        emergency,
                    };
                    answers.push(self.authorize_access_request(
                        requester,
                        &access,
                        context.now,
                        &amr,
                    ));
                }
            }
        }

        answers.into_iter().find_map(|answer| match answer {
            Ok(AuthorizationResult::Broken(Some(rule), error)) => {
                Some(format!("rule {rule}: {error}"))
            }
            Ok(AuthorizationResult::Broken(None, error)) | Err(BuildError(error)) => Some(error),
            Ok(AuthorizationResult::Yes(_) | AuthorizationResult::No(_)) => None,
        })
    }

    fn access_rules(&self) -> Vec<&CompiledRule> {
        self.access.policies().filter_map(|policy| self.rules.get(policy.id())).collect()
    }

    /// Decides whether `user` may request `access`, which is temporary membership in a group.
    /// Returns the rule that permits the request, and the terms on which it must be approved.
    ///
    /// `amr` has the authentication methods of the user's login.
    pub fn decide_access_request(
        &self,
        user: &Principal,
        access: &RequestedAccess,
        now: Timestamp,
        amr: &[String],
    ) -> Result<(RuleId, HoldTerms), Denial> {
        // Services and agents cannot request temporary access.
        if user.id.kind() != PrincipalKind::User {
            return Err(Denial {
                reason: format!("{} is not a user", user.id),
                next_step: "ask an administrator to change its groups".to_owned(),
            });
        }

        let access_kind = if access.emergency { "emergency access" } else { "access" };
        let description = format!("{access_kind} to {}", access.group);
        let answer = self.authorize_access_request(user, access, now, amr);
        let rules = permitting_rules(answer, user, &description, "group", access.duration)?;

        // If several rules permit the duration, the one with the shortest `@max_duration` applies.
        let shortest_rule = rules.into_iter().min_by_key(|rule| rule.duration_max);
        let rule = shortest_rule.ok_or_else(no_approvers_denial)?;
        // A rule's `hold` names the approvers. Without it, nobody could approve the request.
        let hold = rule.hold.as_ref().ok_or_else(no_approvers_denial)?;
        Ok((rule.id.clone(), hold.terms.clone()))
    }

    /// Asks Cedar which rules let `user` request `access`, whatever its duration.
    fn authorize_access_request(
        &self,
        user: &Principal,
        access: &RequestedAccess,
        now: Timestamp,
        amr: &[String],
    ) -> Result<AuthorizationResult<'_>, BuildError> {
        let user_entity = principal_entity(user)?;
        let entities =
            Entities::from_entities([user_entity], None).map_err(BuildError::from_error)?;
        let evaluator = self.temporary_access_evaluator(entities, now, amr)?;

        let principal = principal_uid(user)?;
        let action = if access.emergency { BREAK_GLASS_ACTION } else { REQUEST_ACCESS_ACTION };
        let resource = entity_uid("Group", access.group.as_str())?;
        Ok(evaluator.authorize(&principal, action, &resource))
    }

    /// Returns an evaluator of the rules about temporary access and deployments.
    fn temporary_access_evaluator(
        &self,
        entities: Entities,
        now: Timestamp,
        amr: &[String],
    ) -> Result<PolicyEvaluator<'_>, BuildError> {
        Ok(PolicyEvaluator {
            policies: self,
            set: &self.access,
            entities,
            context: build_temporary_access_context(now, amr)?,
            authorizer: Authorizer::new(),
        })
    }

    /// Returns the longest normal and the longest emergency access to each group that `user` may
    /// request, with its terms. `amr` has the authentication methods of the user's login.
    pub fn access_offers<'g>(
        &self,
        user: &Principal,
        existing_groups: impl Iterator<Item = &'g GroupName>,
        now: Timestamp,
        amr: &[String],
    ) -> Vec<(RequestedAccess, HoldTerms)> {
        let rules = self.access_rules();

        // The longest permitted duration is always the maximum of some rule.
        let durations: BTreeSet<DurationMs> = rules.iter().map(|rule| rule.duration_max).collect();

        // A group without permanent members exists only in the rules.
        let mut groups: BTreeSet<GroupName> = existing_groups.cloned().collect();
        groups.extend(groups_named_in_rules(&rules));

        let mut offers = Vec::new();
        for group in &groups {
            for emergency in [false, true] {
                // The durations ascend, so the last one before a refusal is the longest.
                let mut longest_offer = None;
                for &duration in &durations {
                    let access = RequestedAccess { group: group.clone(), duration, emergency };
                    match self.decide_access_request(user, &access, now, amr) {
                        Ok((_, terms)) => longest_offer = Some((access, terms)),
                        Err(_) => break,
                    }
                }
                offers.extend(longest_offer);
            }
        }
        offers
    }

    /// Decides whether a principal may request a deployment that lasts `duration`. Returns the
    /// rules that permit it, and approval terms that satisfy all of them.
    ///
    /// `amr` has the authentication methods of the principal's login.
    pub fn decide_deployment(
        &self,
        subject: &PolicySubject<'_>,
        duration: DurationMs,
        now: Timestamp,
        amr: &[String],
    ) -> Result<(Vec<RuleId>, HoldTerms), Denial> {
        let requester = &subject.actor.principal;
        let description = format!("a deployment to {}", subject.database.name);
        let rules_permitting = |length: DurationMs| {
            let answer = self.authorize_deployment_request(subject, now, amr);
            permitting_rules(answer, requester, &description, "database", length)
        };

        // At least one rule must permit the requested duration.
        rules_permitting(duration)?;

        // A long deployment must not escape the approvers of a rule that permits only short ones.
        // The terms therefore combine every rule that permits some duration. All of those permit 0.
        let rules = rules_permitting(DurationMs(0))?;
        let rule_holds = rules.iter().filter_map(|rule| rule.hold.clone()).collect();
        let owner = &subject.database.owner;
        let Some(terms) = holds::combine_holds(rule_holds, owner, &StatementFacts::default())?
        else {
            return Err(no_approvers_denial());
        };

        let rule_ids = rules.iter().map(|rule| rule.id.clone()).collect();
        Ok((rule_ids, terms))
    }

    /// Asks Cedar which rules let the subject request a deployment, whatever its duration.
    fn authorize_deployment_request(
        &self,
        subject: &PolicySubject<'_>,
        now: Timestamp,
        amr: &[String],
    ) -> Result<AuthorizationResult<'_>, BuildError> {
        let entities = build_entities(subject, &[].into(), &[], &ExtraEntities::default())?;
        let evaluator = self.temporary_access_evaluator(entities, now, amr)?;

        let principal = principal_uid(&subject.actor.principal)?;
        let database = database_uid(subject)?;
        Ok(evaluator.authorize(&principal, DEPLOYMENT_ACTION, &database))
    }
}

/// Returns the groups that `rules` name as `Group::"name"`.
fn groups_named_in_rules(rules: &[&CompiledRule]) -> Vec<GroupName> {
    let mut groups = Vec::new();
    for (_, token) in rules.iter().flat_map(|rule| tokenize(&rule.source)) {
        let CedarToken::Text(text) = token else { continue };
        let Ok(group) = text.parse::<GroupName>() else { continue };
        let entity = format!("Group::\"{group}\"");
        if rules.iter().any(|rule| rule.source.contains(&entity)) {
            groups.push(group);
        }
    }
    groups
}

fn no_approvers_denial() -> Denial {
    Denial {
        reason: "the rule names no approvers".to_owned(),
        next_step: "ask an administrator to correct it".to_owned(),
    }
}

/// Returns the rules that permit a request of this duration, given Cedar's `answer` to it.
///
/// `what` describes the request, and `resource` is the kind of object that it is for. Both are used
/// only in the text of a denial.
fn permitting_rules<'p>(
    answer: Result<AuthorizationResult<'p>, BuildError>,
    requester: &Principal,
    what: &str,
    resource: &str,
    duration: DurationMs,
) -> Result<Vec<&'p CompiledRule>, Denial> {
    let answer = answer.map_err(|error| denial_from_build_error(&error).denial)?;
    let mut rules = match answer {
        AuthorizationResult::Yes(rules) => rules,
        // No rule forbids the request, but none permits it either.
        AuthorizationResult::No(rules) if rules.is_empty() => {
            return Err(Denial {
                reason: format!("no rule lets {} request {what}", requester.id),
                next_step: format!(
                    "check the {resource}'s name, or ask an administrator for a rule"
                ),
            });
        }
        AuthorizationResult::No(rules) => return Err(denial_from_forbid_rules(&rules).denial),
        AuthorizationResult::Broken(rule, error) => {
            return Err(evaluation_error_denial(rule, &error).denial);
        }
    };

    // A rule permits the request only up to its own maximum duration.
    let longest_permitted = rules.iter().map(|rule| rule.duration_max).max().unwrap_or_default();
    rules.retain(|rule| duration <= rule.duration_max);
    if rules.is_empty() {
        return Err(Denial {
            reason: format!("{what} can last at most {}", longest_permitted.describe()),
            next_step: "request a shorter time with --for".to_owned(),
        });
    }

    Ok(rules)
}
