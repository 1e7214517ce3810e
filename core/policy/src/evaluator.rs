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
                .map_err(|e| BuildError(e.to_string()))?;

        let policies = self.policies;
        let authorize = || self.authorizer.is_authorized(&request, set, &self.entities);
        let response = depth::with_stack_for_depth(policies.depth, authorize);

        // C5: Cedar skips a rule that fails to evaluate, a `forbid` too. Any error is a deny here.
        if let Some(error) = response.diagnostics().errors().next() {
            let cedar_policy::AuthorizationError::PolicyEvaluationError(inner) = error;
            let rule = self.policies.rules.get(inner.policy_id()).map(|r| r.id.clone());
            return Ok(AuthorizationResult::Broken(rule, error.to_string()));
        }

        let mut rules: Vec<&CompiledRule> =
            response.diagnostics().reason().filter_map(|id| self.policies.rules.get(id)).collect();
        rules.sort_by(|a, b| a.id.cmp(&b.id));
        Ok(match response.decision() {
            Cedar::Allow => AuthorizationResult::Yes(rules),
            Cedar::Deny => AuthorizationResult::No(rules),
        })
    }
}
