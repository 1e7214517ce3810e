//! Evaluates one Cedar authorization request. Any evaluation error counts as a denial (C5).

use cedar_policy::{
    Authorizer, Context, Decision as Cedar, Entities, EntityUid, PolicySet, Request,
};
use writ_model::RuleId;

use crate::compile::{CompiledRule, Policies};
use crate::depth;
use crate::entities::{BuildError, entity_uid};

/// The result of one authorization request.
#[derive(Debug)]
pub(crate) enum AuthorizationResult<'p> {
    /// Permitted by these rules.
    Yes(Vec<&'p CompiledRule>),
    /// Denied by these rules. If the list is empty, no rule permits the request.
    No(Vec<&'p CompiledRule>),
    /// A rule could not be evaluated; counts as a deny (C5).
    Broken(Option<RuleId>, String),
}

/// The parts of an authorization request other than the principal, action and resource.
pub(crate) struct PolicyEvaluator<'p> {
    pub(crate) policies: &'p Policies,
    /// The rules of `policies` that apply to this kind of request.
    pub(crate) set: &'p PolicySet,
    pub(crate) entities: Entities,
    pub(crate) context: Context,
    pub(crate) authorizer: Authorizer,
}

impl<'p> PolicyEvaluator<'p> {
    pub(crate) fn authorize(
        &self,
        principal: &EntityUid,
        action: &str,
        resource: &EntityUid,
    ) -> AuthorizationResult<'p> {
        self.authorize_with_policy_set(self.set, principal, action, resource)
    }

    /// Like [`Self::authorize`], with other rules.
    pub(crate) fn authorize_with_policy_set(
        &self,
        set: &PolicySet,
        principal: &EntityUid,
        action: &str,
        resource: &EntityUid,
    ) -> AuthorizationResult<'p> {
        match self.try_authorize(set, principal, action, resource) {
            Ok(answer) => answer,
            Err(error) => AuthorizationResult::Broken(None, error.0),
        }
    }

    /// Asks Cedar whether the rules in `set` let `principal` perform `action` on `resource`. Fails
    /// if the request cannot be built.
    fn try_authorize(
        &self,
        set: &PolicySet,
        principal: &EntityUid,
        action: &str,
        resource: &EntityUid,
    ) -> Result<AuthorizationResult<'p>, BuildError> {
        let action = entity_uid("Action", action)?;
        let request =
            Request::new(principal.clone(), action, resource.clone(), self.context.clone(), None)
                .map_err(BuildError::from_error)?;

        // Cedar evaluates recursively, so the stack must be large enough for the deepest rule.
        let policies = self.policies;
        let response = depth::with_stack_for_depth(policies.depth, || {
            self.authorizer.is_authorized(&request, set, &self.entities)
        });

        // C5: Cedar skips a rule that fails to evaluate, even a `forbid`. Any error must deny.
        if let Some(error) = response.diagnostics().errors().next() {
            let cedar_policy::AuthorizationError::PolicyEvaluationError(failure) = error;
            let rule_id = policies.rules.get(failure.policy_id()).map(|rule| rule.id.clone());
            return Ok(AuthorizationResult::Broken(rule_id, error.to_string()));
        }

        // The result lists the rules that determined the decision, in a stable order.
        let determining_ids = response.diagnostics().reason();
        let mut rules: Vec<&CompiledRule> =
            determining_ids.filter_map(|id| policies.rules.get(id)).collect();
        rules.sort_by(|a, b| a.id.cmp(&b.id));

        match response.decision() {
            Cedar::Allow => Ok(AuthorizationResult::Yes(rules)),
            Cedar::Deny => Ok(AuthorizationResult::No(rules)),
        }
    }
}
