//! Starts and lists delegations.

pub(crate) mod deployments;

use std::collections::{BTreeMap, BTreeSet};

use tonic::Status;
use writ_control_core::identity::delegations::IssuedDelegation;
use writ_control_core::{ControlState, IssuedToken};
use writ_model::config::resolve_delegated_actor;
use writ_model::delegation::{DelegationUsage, RUN_ID_PREFIX};
use writ_model::{Delegation, DelegationAmounts, DurationMs, PrincipalId, Timestamp};
use writ_node::token::{Audience, TokenClaims};
use writ_proto::v1;

use crate::auth::caller::Caller;
use crate::convert::{invalid_argument, parse_id, to_strings};
use crate::grpc::admin_handler::AdminHandler;
use crate::operations::READERS;

impl AdminHandler {
    /// Starts a delegation, which lets an agent act for the caller, and returns the agent's token.
    ///
    /// The delegation may outlast the caller's own token, which lasts only minutes with single
    /// sign-on. In exchange, it is listed in the log, and ends when the person logs out or is
    /// disabled (C6).
    pub(crate) async fn delegate_to_agent(
        &self,
        caller: &Caller,
        request: v1::StartDelegationRequest,
    ) -> Result<v1::StartDelegationReply, Status> {
        let now = self.leader.now();
        let requested = self.describe_agent_token(caller, &request, now)?;

        // Record the token in the log. From here on, only the recorded values are used.
        let (issued, state) = self.record_token(caller, requested).await?;
        let Some(recorded) = &issued.delegation else {
            return Err(Status::internal("no delegation was started"));
        };
        let terms = recorded.terms.clone();

        let actor = resolve_delegated_actor(&*state, &issued.principal, terms.acts_for())
            .map_err(|error| Status::failed_precondition(error.to_string()))?;
        let audience: Audience = issued.audience.parse().map_err(invalid_argument)?;
        let delegation =
            Some(delegation_to_proto(&issued, &terms, now, &DelegationUsage::default()));

        // Sign the token for the agent, which acts on behalf of the person.
        let claims = TokenClaims {
            // Policy sees how the person logged in, as it does in the person's own sessions.
            authentication: caller.authentication_facts().cloned(),
            delegation: Some(terms),
            ..TokenClaims::new(&actor, None, audience, now, issued.expires_at, issued.id)
        };
        let token =
            self.sign_for_caller(caller, &claims).map_err(|e| Status::internal(e.to_string()))?;

        // An agent that logs in with OAuth gets a one-time code in place of the token. It exchanges
        // the code for the token by presenting the same `oauth_binding`.
        if request.oauth_binding.is_empty() {
            return Ok(v1::StartDelegationReply { delegation, token, code: String::new() });
        }
        let (code, _) =
            self.issue_one_time_code(caller, &token, issued.expires_at, request.oauth_binding)?;
        Ok(v1::StartDelegationReply { delegation, token: String::new(), code })
    }

    /// Describes the token that the requested agent will present to the edges of one environment.
    fn describe_agent_token(
        &self,
        caller: &Caller,
        request: &v1::StartDelegationRequest,
        now: Timestamp,
    ) -> Result<IssuedToken, Status> {
        let state = self.leader.state();
        let is_run = !request.job.is_empty();
        let mut terms = Delegation {
            id: parse_id("id", &self.ids.new_id(if is_run { RUN_ID_PREFIX } else { "dlg" }, now))?,
            person: caller.id().clone(),
            purpose: request.purpose.trim().to_owned(),
            budget: request.budget.map_or(DelegationAmounts::DEFAULT_BUDGET, Into::into),
            expires_at: now.plus(DurationMs(request.valid_ms)),
            deployment: None,
            job: None,
            is_mcp_only: !request.oauth_binding.is_empty(),
        };

        // A run's starter acts for itself. Its records name the job as their purpose.
        let mut labels = BTreeMap::new();
        let principal = if is_run {
            terms.job = Some(parse_id("job", &request.job)?);
            terms.purpose.clone_from(&request.job);
            terms.budget = DelegationAmounts::default();
            for label in &request.labels {
                let (name, value) = label
                    .split_once('=')
                    .ok_or_else(|| invalid_argument("write each label as NAME=VALUE"))?;
                labels.insert(name.to_owned(), value.to_owned());
            }
            caller.id().clone()
        } else {
            choose_agent(&state, caller.id(), &request.agent)?
        };

        let environment = self.choose_environment(&state, caller, &request.environment)?;
        let login = if is_run { Some(caller.token_id()) } else { caller.login_id() };
        let login = login.map(str::to_owned);
        Ok(IssuedToken {
            id: terms.id.to_string(),
            principal,
            audience: format!("edge/{environment}"),
            expires_at: terms.expires_at,
            delegation: Some(Box::new(IssuedDelegation { terms, login, labels })),
        })
    }

    /// Returns the environments in which the caller may connect to a database.
    fn accessible_environments(&self, state: &ControlState, caller: &Caller) -> BTreeSet<String> {
        let databases = self.visibility.visible_databases(state, caller, self.leader.now());
        databases.into_iter().map(|database| database.environment).collect()
    }

    fn choose_environment(
        &self,
        state: &ControlState,
        caller: &Caller,
        wanted: &str,
    ) -> Result<String, Status> {
        let known: Vec<String> = self.accessible_environments(state, caller).into_iter().collect();
        match known.as_slice() {
            [] => Err(Status::failed_precondition(format!(
                "{} may not connect to any database, so an agent or a run could not either",
                caller.id()
            ))),
            [only] if wanted.is_empty() => Ok(only.clone()),
            _ if known.iter().any(|name| name == wanted) => Ok(wanted.to_owned()),
            _ => Err(invalid_argument(format!(
                "choose one environment with --environment: {}",
                known.join(", ")
            ))),
        }
    }

    /// Returns the active delegations that the caller may see, oldest first, and the agents and MCP
    /// endpoints that the caller can use. In a delegation, a person lets an agent act for them for
    /// a limited time and within a budget.
    pub(crate) fn visible_delegations(&self, caller: &Caller) -> v1::ListDelegationsReply {
        let state = self.leader.state();
        let now = self.leader.now();

        // Members of `READERS` see every delegation, unless they act under a delegation themselves.
        let callers_delegation = caller.delegation().map(|delegation| &delegation.id);
        let sees_all = callers_delegation.is_none() && state.is_member(caller.id(), &READERS);

        let counters = self.fleet.usage_counts();
        let mut delegations = Vec::new();
        for (issued, IssuedDelegation { terms, .. }) in state.active_delegations(now) {
            // Other callers see the delegations that they started and the one that they act under.
            let is_visible =
                sees_all || terms.person == *caller.id() || callers_delegation == Some(&terms.id);
            // A schema migration also runs under a delegation, but is not listed here.
            let is_deployment = terms.deployment.is_some();
            if is_deployment || !is_visible {
                continue;
            }

            // Add up the delegation's usage from the counters of its agent.
            let token = &issued.token;
            let environment_and_agent =
                (token_environment(token).to_owned(), token.principal.clone());
            let mut usage = DelegationUsage::default();
            for (counter, total) in counters.get(&environment_and_agent).into_iter().flatten() {
                usage.add(&terms.id, counter, *total);
            }
            delegations.push(delegation_to_proto(token, terms, issued.at, &usage));
        }

        let environments = self.accessible_environments(&state, caller);
        let mut endpoints = self.fleet.mcp_endpoints(&state);
        endpoints.retain(|endpoint| environments.contains(&endpoint.environment));

        // A caller that acts under a delegation is offered no agents.
        let mut agents = Vec::new();
        if callers_delegation.is_none() {
            let (enabled_agents, _) = state.enabled_agents_default_first(caller.id());
            agents = to_strings(enabled_agents);
        }

        let (delegations, runs) = delegations.into_iter().partition(|it| it.job.is_empty());
        v1::ListDelegationsReply { delegations, runs, agents, endpoints }
    }
}

fn choose_agent(
    state: &ControlState,
    person: &PrincipalId,
    wanted: &str,
) -> Result<PrincipalId, Status> {
    match (wanted, state.enabled_agents_default_first(person)) {
        ("", (agents, has_default)) => match agents.first() {
            Some(first) if has_default => Ok((*first).clone()),
            Some(_) => Err(invalid_argument(format!(
                "choose one agent with --agent: {}",
                to_strings(agents).join(", ")
            ))),
            None => Err(Status::failed_precondition(format!(
                "there is no agent yet; an administrator adds one for everybody with `writ identities add agent:assistant --on-behalf-of {person}`"
            ))),
        },
        (name, _) if name.contains(':') => parse_id("agent", name),
        (name, _) => parse_id("agent", &format!("agent:{name}")),
    }
}

fn token_environment(token: &IssuedToken) -> &str {
    token.audience.strip_prefix("edge/").unwrap_or_default()
}

fn delegation_to_proto(
    token: &IssuedToken,
    terms: &Delegation,
    started_at: Timestamp,
    usage: &DelegationUsage,
) -> v1::Delegation {
    v1::Delegation {
        id: terms.id.to_string(),
        agent: token.principal.to_string(),
        person: terms.person.to_string(),
        environment: token_environment(token).to_owned(),
        purpose: terms.purpose.clone(),
        budget: Some(terms.budget.into()),
        used: Some(usage.used.into()),
        tags_read: to_strings(&usage.has_read),
        started_at_micros: started_at.0,
        expires_at_micros: terms.expires_at.0,
        job: terms.job.as_ref().map(ToString::to_string).unwrap_or_default(),
    }
}
