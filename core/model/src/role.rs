//! Maps principals to database roles.

use std::fmt;
use std::str::FromStr;

use serde::{Deserialize, Serialize};

use crate::ids::{GroupName, PrincipalId};
use crate::principal::{Actor, Principal};

/// The maximum number of role rules per database.
pub const ROLE_RULES_MAX: usize = 256;
/// The maximum length of a role name, in bytes (NAMEDATALEN - 1).
pub const ROLE_BYTES_MAX: usize = 63;
/// The wildcard for principals that no other rule matches.
const WILDCARD: &str = "*";
/// The prefix of a group name in a rule.
const GROUP_PREFIX: &str = "group:";

/// The principals to which a role rule applies.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum RoleRuleSubject {
    /// One principal.
    Principal(PrincipalId),
    /// The members of a group.
    Group(GroupName),
    /// Any principal that no other rule matches.
    Anyone,
}

impl fmt::Display for RoleRuleSubject {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Principal(id) => id.fmt(f),
            Self::Group(name) => write!(f, "{GROUP_PREFIX}{name}"),
            Self::Anyone => f.write_str(WILDCARD),
        }
    }
}

/// One rule, written `WHOM=ROLE`, such as `group:analysts=analyst_ro`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub struct RoleRule {
    /// The principals to which the rule applies.
    pub subject: RoleRuleSubject,
    /// The role, by its exact name.
    pub role: String,
}

impl fmt::Display for RoleRule {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}={}", self.subject, self.role)
    }
}

/// The error for an invalid role rule.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("`{text}` {problem}; write user:NAME=ROLE, group:NAME=ROLE or *=ROLE")]
pub struct RoleRuleError {
    text: String,
    problem: String,
}

impl FromStr for RoleRule {
    type Err = RoleRuleError;
    fn from_str(text: &str) -> Result<Self, RoleRuleError> {
        let wrong = |problem: String| RoleRuleError { text: text.to_owned(), problem };

        let (subject, role) = text.split_once('=').ok_or_else(|| wrong("names no role".into()))?;
        let subject = match subject.strip_prefix(GROUP_PREFIX) {
            _ if subject == WILDCARD => RoleRuleSubject::Anyone,
            Some(group) => RoleRuleSubject::Group(
                group.parse().map_err(|e| wrong(format!("is invalid: {e}")))?,
            ),
            None => RoleRuleSubject::Principal(
                subject.parse().map_err(|e| wrong(format!("is invalid: {e}")))?,
            ),
        };

        // PostgreSQL reserves `none` to mean no role.
        let named = !role.is_empty() && role.len() <= ROLE_BYTES_MAX && !role.contains('\0');
        if !named || role.eq_ignore_ascii_case("none") {
            return Err(wrong(format!(
                "does not name a valid role of 1 to {ROLE_BYTES_MAX} bytes"
            )));
        }

        Ok(Self { subject, role: role.to_owned() })
    }
}

impl TryFrom<String> for RoleRule {
    type Error = RoleRuleError;
    fn try_from(text: String) -> Result<Self, RoleRuleError> {
        text.parse()
    }
}

impl From<RoleRule> for String {
    fn from(rule: RoleRule) -> String {
        rule.to_string()
    }
}

/// The result of applying a database's role rules to an actor.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum RoleAssignment<'a> {
    /// The database has no rules, so the actor uses the edge's login role.
    Login,
    /// The actor uses this role.
    Role(&'a str),
    /// The database has rules, but none matches the actor.
    Nobody,
}

/// Returns the role that `actor` uses.
///
/// A rule for a principal takes precedence over a rule for a group. Among group rules, the first
/// match wins. An agent without a rule of its own inherits the rule of the principal that it acts
/// for.
#[must_use]
pub fn resolve_role<'a>(rules: &'a [RoleRule], actor: &Actor) -> RoleAssignment<'a> {
    if rules.is_empty() {
        return RoleAssignment::Login;
    }
    let named = |who: &Principal| {
        let by_id =
            rules.iter().find(|rule| rule.subject == RoleRuleSubject::Principal(who.id.clone()));
        by_id.or_else(|| {
            rules
                .iter()
                .find(|rule| matches!(&rule.subject, RoleRuleSubject::Group(group) if who.groups.contains(group)))
        })
    };
    let chain = std::iter::once(&actor.principal).chain(&actor.chain);
    let found = chain.into_iter().find_map(named);
    let found = found.or_else(|| rules.iter().find(|rule| rule.subject == RoleRuleSubject::Anyone));
    found.map_or(RoleAssignment::Nobody, |rule| RoleAssignment::Role(&rule.role))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse_rules(of: &[&str]) -> Vec<RoleRule> {
        of.iter().map(|text| text.parse().expect("a rule")).collect()
    }

    fn principal(id: &str, groups: &[&str]) -> Principal {
        Principal {
            id: id.parse().expect("an id"),
            display_name: id.to_owned(),
            groups: groups.iter().map(|g| g.parse().expect("a name")).collect(),
            on_behalf_of: None,
            disabled: false,
            token_generation: 0,
            temporary: Vec::new(),
        }
    }

    fn actor(id: &str, groups: &[&str], chain: &[(&str, &[&str])]) -> Actor {
        let chain = chain.iter().map(|(id, groups)| principal(id, groups)).collect();
        Actor { principal: principal(id, groups), chain }
    }

    #[test]
    fn the_most_specific_role_rule_wins_and_agents_inherit_their_users_role() {
        let rules = parse_rules(&[
            "group:analysts=analyst",
            "group:dba=admin",
            "user:ada=ada_own",
            "*=app",
        ]);
        for (who, expected) in [
            (actor("user:ada", &["analysts"], &[]), "ada_own"),
            (actor("user:bob", &["dba", "analysts"], &[]), "analyst"),
            (actor("user:eve", &["dba"], &[]), "admin"),
            (actor("service:x", &[], &[]), "app"),
            // An agent acts as the person whom it acts for, unless something is said of the agent.
            (actor("agent:a", &[], &[("user:ada", &[])]), "ada_own"),
            (actor("agent:a", &["analysts"], &[("user:ada", &[])]), "analyst"),
            (actor("agent:a", &[], &[("agent:b", &[]), ("user:eve", &["dba"])]), "admin"),
        ] {
            assert_eq!(resolve_role(&rules, &who), RoleAssignment::Role(expected), "{who:?}");
        }
    }

    #[test]
    fn an_unmatched_actor_gets_the_login_role_only_if_there_are_no_role_rules() {
        let ada = actor("user:ada", &[], &[]);
        assert_eq!(resolve_role(&[], &ada), RoleAssignment::Login);
        assert_eq!(resolve_role(&parse_rules(&["user:bob=x"]), &ada), RoleAssignment::Nobody);
        assert_eq!(
            resolve_role(&parse_rules(&["user:bob=x", "*=y"]), &ada),
            RoleAssignment::Role("y")
        );
    }

    #[test]
    fn role_rules_round_trip_as_text_and_invalid_ones_are_rejected() {
        for text in ["user:ada=a role", "group:dba=x=y", "*=app", "agent:a=ä"] {
            assert_eq!(text.parse::<RoleRule>().expect("a rule").to_string(), text);
        }
        let long = format!("*={}", "x".repeat(64));
        for wrong in ["ada=x", "user:ada", "user:ada=", "group:=x", "*=none", "*=NONE", "", &long] {
            assert!(wrong.parse::<RoleRule>().is_err(), "{wrong}");
        }
    }
}
