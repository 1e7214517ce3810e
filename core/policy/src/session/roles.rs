//! Session-wide rules: permission to connect, limits, and the database role that the session uses.

use writ_model::config::Database;
use writ_model::label::LabelText;
use writ_model::role::{RoleAssignment, resolve_role};
use writ_model::{
    Actor, DelegatedContext, Denial, Limits, OpaqueReason, StatementFacts, StatementKind, Verdict,
};

use crate::{Policies, PolicySubject, RequestContext};

/// The rule ID reported when a statement could change the session's role.
pub const ROLE_RULE: &str = "mapped-role";

/// The rules that apply to every statement of a session, in addition to policy.
#[derive(Debug, Clone, Copy)]
pub struct SessionRules<'a> {
    /// The limits set by the rules that permitted the connection.
    pub limits: &'a Limits,
    /// True if the session may change nothing, not even in a schema of its own.
    pub read_only: bool,
    /// The session's database role, if the database maps principals to roles.
    pub role: Option<&'a str>,
    /// The prefix of `application_name`, if the database uses labels.
    pub label: Option<&'a LabelText>,
}

/// Returns the limits of an actor's session, or the denial if the actor may not connect.
pub fn authorize_connection(
    policies: &Policies,
    subject: &PolicySubject<'_>,
    context: &RequestContext,
) -> Result<Limits, Denial> {
    let is_mcp_only = context.delegated.as_ref().is_some_and(|it| it.delegation.is_mcp_only);
    if is_mcp_only && context.channel == writ_model::SessionChannel::Native {
        return Err(Denial {
            reason: "this token was issued to an MCP client, and works only with the MCP server"
                .into(),
            next_step: "start the agent with `writ agent run` to give it a database login".into(),
        });
    }

    let decision = policies.decide_connect(subject, context);
    match decision.verdict {
        Verdict::Allow => {}
        Verdict::Deny(denial) => return Err(denial),
        Verdict::Hold(_) => {
            return Err(Denial {
                reason: "policy requires an approval to connect, which is not supported".into(),
                next_step: "change the policy to permit Connect without approval".into(),
            });
        }
    }

    let Some(deployment) = context.deployment() else {
        let owned_schemas = policies.owned_schemas(subject, context);
        return Ok(Limits { owned_schemas, ..decision.limits });
    };

    // A deployment runs without limits, but only on the database for which it was approved.
    if deployment.database != subject.database.name {
        return Err(Denial {
            reason: format!(
                "this deployment was approved only for the database {}",
                deployment.database
            ),
            next_step: "run `writ migrate` for each database".into(),
        });
    }
    Ok(Limits::default())
}

/// Returns the database role as which the session of `actor` must run. `None` means that it keeps
/// the role with which the edge proxy logs in. Fails if the mappings give the actor no role.
///
/// `delegated` is set if the actor works on behalf of someone else.
pub fn mapped_role(
    database: &Database,
    actor: &Actor,
    delegated: Option<&DelegatedContext>,
) -> Result<Option<String>, Denial> {
    // Role mappings do not apply to a deployment.
    let is_deployment = delegated.is_some_and(|context| context.delegation.deployment.is_some());
    if is_deployment {
        return Ok(None);
    }

    // Any user can delegate to any agent, so using the agent's role would let every user gain it.
    // The role is therefore that of the person who delegated, who is first in `actor.chain`.
    let delegator = match actor.chain.split_first() {
        Some((principal, chain)) if delegated.is_some() => {
            Some(Actor { principal: principal.clone(), chain: chain.to_vec() })
        }
        _ => None,
    };
    let role_holder = delegator.as_ref().unwrap_or(actor);

    match resolve_role(&database.roles, role_holder) {
        RoleAssignment::Login => Ok(None),
        RoleAssignment::Role(role) => Ok(Some(role.to_owned())),
        RoleAssignment::Nobody => Err(Denial {
            reason: format!(
                "database {} has no role mapped to {} or to its groups",
                database.name, role_holder.principal.id
            ),
            next_step: "an administrator can map one with `writ databases add --role WHOM=ROLE`; *=ROLE sets the default".into(),
        }),
    }
}

/// Returns the rule ID and denial if the statement could run as a role other than the session's
/// mapped role. `reported_role` is the current role according to the database.
///
/// The edge proxy logs in with its own account and then switches to the role that is mapped to the
/// user. Leaving that role could give the user more privileges.
pub(crate) fn role_change_denial(
    mapped_role: Option<&str>,
    reported_role: &str,
    facts: &StatementFacts,
) -> Option<(&'static str, Denial)> {
    // A session without a mapped role has no role to keep.
    let role = mapped_role?;
    let denial = |reason: String, next_step: &str| {
        Some((ROLE_RULE, Denial { reason, next_step: next_step.to_owned() }))
    };

    // The server's report is authoritative, whatever happened earlier on the connection.
    if reported_role != role {
        return denial(
            format!(
                "this session acts as role {role}, but the database reports role {reported_role}"
            ),
            "connect again",
        );
    }

    if facts.kinds.contains(&StatementKind::SetRole) {
        return denial(
            format!("this session acts as role {role} and cannot switch roles"),
            "do not use SET ROLE, SET SESSION AUTHORIZATION or definitions that set their own role",
        );
    }

    // Code that was not analyzed could switch to any role that the edge's login can assume.
    if let Some(opaque_reason) = facts.opaque.iter().find(|reason| !is_fully_analyzed(reason)) {
        return denial(
            format!(
                "this session acts as role {role}, and Writ cannot verify that {} keeps that role",
                opaque_reason.detail()
            ),
            "remove it; this session runs only statements that are known not to change the role",
        );
    }

    None
}

/// Returns true if `reason` describes a statement whose effects are all known.
fn is_fully_analyzed(reason: &OpaqueReason) -> bool {
    use OpaqueReason as R;
    matches!(reason, R::Oracle(_) | R::Comparison(_) | R::Replacement(_) | R::StoredCode(_))
}
