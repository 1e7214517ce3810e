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
    /// True if the session is read-only.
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
    let decision = policies.decide_connect(subject, context);
    match decision.verdict {
        Verdict::Allow => match context.deployment() {
            None => Ok(decision.limits),
            Some(terms) if terms.database == subject.database.name => Ok(Limits::default()),
            Some(terms) => Err(Denial {
                reason: format!(
                    "this deployment was approved only for the database {}",
                    terms.database
                ),
                next_step: "run `writ migrate` for each database".into(),
            }),
        },
        Verdict::Deny(denial) => Err(denial),
        Verdict::Hold(_) => Err(Denial {
            reason: "policy requires an approval to connect, which is not supported".into(),
            next_step: "change the policy to permit Connect without approval".into(),
        }),
    }
}

/// Returns the role to which the database maps `actor`, or `None` if it has no role mappings.
///
/// Any user can delegate to any agent, so a delegation gets the role of its person and never the agent's own.
pub fn mapped_role(
    database: &Database,
    actor: &Actor,
    delegated: Option<&DelegatedContext>,
) -> Result<Option<String>, Denial> {
    if delegated.is_some_and(|context| context.delegation.deployment.is_some()) {
        return Ok(None);
    }

    let person = match actor.chain.split_first() {
        Some((principal, chain)) if delegated.is_some() => {
            Some(Actor { principal: principal.clone(), chain: chain.to_vec() })
        }
        _ => None,
    };
    let actor = person.as_ref().unwrap_or(actor);

    match resolve_role(&database.roles, actor) {
        RoleAssignment::Login => Ok(None),
        RoleAssignment::Role(role) => Ok(Some(role.to_owned())),
        RoleAssignment::Nobody => Err(Denial {
            reason: format!(
                "database {} has no role mapped to {} or to its groups",
                database.name, actor.principal.id
            ),
            next_step: "an administrator can map one with `writ databases add --role WHOM=ROLE`; *=ROLE sets the default".into(),
        }),
    }
}

/// Returns the rule ID and denial if the statement could run as a role other than `role`. `now` is
/// the current role as reported by the database.
pub(crate) fn role_change_denial(
    role: Option<&str>,
    now: &str,
    facts: &StatementFacts,
) -> Option<(&'static str, Denial)> {
    let role = role?;
    let denial = |reason: String, next_step: &str| {
        Some((ROLE_RULE, Denial { reason, next_step: next_step.to_owned() }))
    };

    // The server's report is authoritative, whatever happened earlier on the connection.
    if now != role {
        return denial(
            format!("this session acts as role {role}, but the database reports role {now}"),
            "connect again",
        );
    }
    if facts.kinds.contains(&StatementKind::SetRole) {
        return denial(
            format!("this session acts as role {role} and cannot switch roles"),
            "do not use SET ROLE, SET SESSION AUTHORIZATION or definitions that set their own role",
        );
    }

    // These reasons describe fully analyzed statements. Other opaque code could switch to any role
    // that the edge's login can assume.
    let unknown = |why: &&OpaqueReason| {
        use OpaqueReason as R;
        !matches!(why, R::Oracle(_) | R::Comparison(_) | R::Replacement(_) | R::StoredCode(_))
    };
    let why = facts.opaque.iter().find(unknown)?;
    denial(
        format!(
            "this session acts as role {role}, and Writ cannot verify that {} keeps that role",
            why.detail()
        ),
        "remove it; this session runs only statements that are known not to change the role",
    )
}
