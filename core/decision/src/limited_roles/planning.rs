//! Lists the roles that policy needs, for a database whose edges may not create them when a session asks.

use std::collections::{BTreeMap, BTreeSet};

use writ_model::config::{EdgeConfig, LoginKind, PolicyFile};
use writ_model::limited_role::RoleSettings;
use writ_model::{Actor, GroupName, Principal, PrincipalKind, Timestamp, Verdict};
use writ_policy::{
    ColumnSensitivity, Policies, PolicySubject, ReferenceKind, RequestContext, find_references,
    with_default_pack,
};

use super::{LimitedRole, MaskEvaluator, ROLES_MAX};
use crate::logins::ddl_probes;
use crate::simulation::{SimulatedDatabase, SimulatedSession, default_agent_delegation};

/// A role that some session would use.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PlannedRole {
    /// The role.
    pub role: LimitedRole,
    /// A principal or a group whose sessions use it. Empty for a base role.
    pub needed_by: String,
}

/// The policy needs more than [`ROLES_MAX`] roles.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct TooManyRoles;

impl std::fmt::Display for TooManyRoles {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(
            f,
            "the policy needs more than {ROLES_MAX} roles, one for each set of readable columns; \
             let fewer groups, and not single users, differ in their Unmasked, Match and @mask rules"
        )
    }
}

/// The inputs from which a database's roles are planned.
#[derive(Debug, Clone, Copy)]
pub struct RolePlanner<'a> {
    /// The configuration with the principals.
    pub config: &'a EdgeConfig,
    /// The compiled policies, which may be a proposal.
    pub policies: &'a Policies,
    /// Their source, without the default pack.
    pub files: &'a [PolicyFile],
    /// The database.
    pub database: &'a SimulatedDatabase,
    /// The settings of its roles.
    pub settings: &'a RoleSettings,
    /// Its sensitive columns.
    pub sensitive: &'a [ColumnSensitivity],
    /// The time for rules and memberships that depend on it.
    pub now: Timestamp,
}

/// The names in the policy that can tell principals apart.
#[derive(Default)]
struct PolicyNames {
    groups: BTreeSet<GroupName>,
    requestable_groups: BTreeSet<GroupName>,
    principals: BTreeSet<String>,
}

impl PolicyNames {
    fn find(files: &[PolicyFile]) -> Self {
        let mut names = Self::default();
        for reference in with_default_pack(files).iter().flat_map(find_references) {
            let group = reference.name.parse::<GroupName>().ok();
            if reference.kind == ReferenceKind::Principal {
                names.principals.insert(reference.name);
            } else if reference.kind == ReferenceKind::Group {
                names.groups.extend(group);
            } else if reference.kind == ReferenceKind::RequestableGroup {
                names.requestable_groups.extend(group);
            }
        }
        names
    }

    /// Returns a value that is equal for principals which the names do not tell apart.
    fn profile_of(&self, principal: &Principal) -> (PrincipalKind, Vec<String>) {
        let groups = principal.groups.intersection(&self.groups).map(ToString::to_string);
        let own_name = self.principals.get(&principal.id.to_string()).cloned();
        (principal.id.kind(), groups.chain(own_name).collect())
    }
}

impl RolePlanner<'_> {
    /// Returns the base roles, and the roles of every principal, of every group that policy names, and of every user who
    /// joins a requestable group. A rule that depends on a session's address, time or application can need further ones.
    pub fn plan(&self) -> Result<Vec<PlannedRole>, TooManyRoles> {
        let mut planned = BTreeMap::new();
        for kind in LoginKind::LIMITED {
            let role = LimitedRole::base(self.settings, kind);
            planned.insert(role.name.clone(), PlannedRole { role, needed_by: String::new() });
        }

        for (needed_by, actor) in self.candidates() {
            for role in self.roles_of(&actor) {
                let needed_by = needed_by.clone();
                planned.entry(role.name.clone()).or_insert(PlannedRole { role, needed_by });
            }
            if planned.len() > ROLES_MAX {
                return Err(TooManyRoles);
            }
        }

        // A base role sorts before its members.
        Ok(planned.into_values().collect())
    }

    /// Returns actors that together cover the sessions which policy can tell apart, each with its description.
    fn candidates(&self) -> Vec<(String, Actor)> {
        let names = PolicyNames::find(self.files);
        let mut profiles = BTreeSet::new();
        let mut principals: Vec<(String, Principal)> = Vec::new();
        let mut add = |label: String, principal: Principal| {
            if profiles.insert(names.profile_of(&principal)) {
                principals.push((label, principal));
            }
        };

        for group in &names.groups {
            if let Some(member) = any_member_of(group) {
                add(format!("group {group}"), member);
            }
        }
        for principal in self.config.principals.values().filter(|it| !it.disabled) {
            let actor = Actor { principal: principal.clone(), chain: Vec::new() };
            let principal = actor.with_groups_at(self.now).principal;
            add(principal.id.to_string(), principal.clone());

            if principal.id.kind() == PrincipalKind::User {
                for group in &names.requestable_groups {
                    let mut member = principal.clone();
                    member.groups.insert(group.clone());
                    add(format!("{} in {group}", principal.id), member);
                }
            }
        }

        // An agent never acts alone, and any user can delegate to it.
        let (agents, others): (Vec<_>, Vec<_>) =
            principals.into_iter().partition(|(_, it)| it.id.kind() == PrincipalKind::Agent);
        let mut actors = Vec::new();
        for (label, principal) in &others {
            actors.push((label.clone(), Actor { principal: principal.clone(), chain: Vec::new() }));
        }
        for (agent_label, agent) in &agents {
            for (label, person) in &others {
                let actor = Actor { principal: agent.clone(), chain: vec![person.clone()] };
                actors.push((format!("{agent_label} for {label}"), actor));
            }
        }
        actors
    }

    /// Returns the roles that an actor's sessions can use.
    fn roles_of(&self, actor: &Actor) -> Vec<LimitedRole> {
        let mut context = RequestContext::at_time(self.now);
        context.delegated = default_agent_delegation(actor).map(Into::into);
        let subject = PolicySubject {
            actor,
            database: &self.database.entry,
            is_protected: self.database.is_protected,
            epoch: self.config.epoch,
        };

        // Sessions without masks use the main login. If the masks cannot be evaluated, no statement runs.
        let Self { policies, files, sensitive, .. } = *self;
        let masks = policies.masks(&subject, &context, sensitive).unwrap_or_default();
        if masks.is_empty() {
            return Vec::new();
        }

        let evaluator = MaskEvaluator { policies, files, subject, context: &context, sensitive };
        let access = evaluator.access_for_any_schema(&masks).unwrap_or_default();

        // A group may give only masks, while its members connect because of another group.
        let Ok(session) = SimulatedSession::connect(self.policies, actor, self.database, &context)
        else {
            return LoginKind::LIMITED
                .map(|kind| LimitedRole::new(self.settings, kind, access.clone()))
                .into();
        };

        let limits = session.policy_context().session.limits;
        let own_kind = if limits.read_only { LoginKind::Restricted } else { LoginKind::Writer };
        let kinds = self.kinds_of(actor, &session);
        let mut roles: Vec<_> = kinds
            .iter()
            .map(|kind| LimitedRole::new(self.settings, *kind, access.clone()))
            .collect();

        // Until the database has a document that is masked by key, sessions use a role without that access.
        if !limits.owned_schemas.is_empty() && kinds.contains(&own_kind) {
            let current_access = evaluator.access_for_session(&masks).unwrap_or_default();
            for access in [current_access, access] {
                roles.push(LimitedRole::owning(
                    self.settings,
                    own_kind,
                    access,
                    &limits.owned_schemas,
                ));
            }
        }
        roles
    }

    /// Returns the kinds of role that an actor's sessions can have.
    fn kinds_of(&self, actor: &Actor, session: &SimulatedSession<'_>) -> &'static [LoginKind] {
        let limits = session.policy_context().session.limits;
        if limits.read_only {
            return &[LoginKind::Restricted];
        }

        let probes =
            ddl_probes(self.files, std::iter::empty(), "any_schema", &limits.owned_schemas);
        let uses_main_login =
            probes.iter().any(|facts| session.decide_facts(facts, &[]).verdict == Verdict::Allow);

        // The MCP tool `query` and the console's export are read-only for everybody.
        match (uses_main_login, actor.principal.id.kind()) {
            (false, _) => &LoginKind::LIMITED,
            (true, PrincipalKind::User | PrincipalKind::Agent) => &[LoginKind::Restricted],
            (true, PrincipalKind::Service) => &[],
        }
    }
}

/// Returns a user who is in `group` alone, and whom no rule names.
fn any_member_of(group: &GroupName) -> Option<Principal> {
    Some(Principal {
        id: "user:writ-any-member".parse().ok()?,
        display_name: String::new(),
        groups: [group.clone()].into(),
        on_behalf_of: None,
        disabled: false,
        token_generation: 0,
        temporary: Vec::new(),
    })
}
