//! The annotation `@owns`, which makes a principal the owner of schemas.

use std::collections::BTreeSet;

use cedar_policy::{Effect, Policy};
use writ_model::PrincipalKind;

use crate::compile::Policies;
use crate::decide::empty_facts;
use crate::entities::{PolicySubject, RequestContext, database_uid, principal_uid};
use crate::evaluator::AuthorizationResult;
use crate::limits::applies_to_action;

/// The schemas of the servers, and that of Writ's own functions.
const RESERVED_SCHEMAS: [&str; 5] =
    ["information_schema", "mysql", "performance_schema", "sys", "writ"];
/// PostgreSQL would shorten a longer name.
const SCHEMA_BYTES_MAX: usize = 63;

/// Checks that a schema can have an owner. Such a name needs no escaping inside quotes.
pub(crate) fn check_schema_name(name: &str) -> Result<(), String> {
    let is_plain = name.chars().all(|it| it.is_alphanumeric() || matches!(it, '_' | '-'));
    if name.is_empty() || name.len() > SCHEMA_BYTES_MAX || !is_plain {
        return Err(format!(
            "{name:?} is not the name of a schema; use 1 to {SCHEMA_BYTES_MAX} letters, digits, _ and -"
        ));
    }

    let lowercase = name.to_lowercase();
    if lowercase.starts_with("pg_") || RESERVED_SCHEMAS.contains(&lowercase.as_str()) {
        return Err(format!("{name} is a system schema, and cannot have an owner"));
    }
    Ok(())
}

/// Returns the schemas in a rule's `@owns`. An error is a message for the rule's author.
pub(crate) fn parse_owned_schemas(policy: &Policy) -> Result<Vec<String>, String> {
    let Some(list) = policy.annotation("owns") else { return Ok(Vec::new()) };
    if policy.effect() != Effect::Permit || !applies_to_action(policy, "Define") {
        return Err("@owns is only valid on a rule that permits Action::\"Define\"".to_owned());
    }

    let mut schemas = Vec::new();
    for name in list.split(',').map(str::trim) {
        check_schema_name(name).map_err(|problem| format!("@owns: {problem}"))?;
        schemas.push(name.to_owned());
    }
    Ok(schemas)
}

impl Policies {
    /// Returns the schemas that some rule gives an owner, in any database.
    #[must_use]
    pub fn schemas_with_owner(&self) -> BTreeSet<&str> {
        self.rules.values().flat_map(|rule| &rule.owned_schemas).map(String::as_str).collect()
    }

    /// Returns the schemas that a session's principal owns. An agent owns none, and a rule that fails gives none (C5).
    pub(crate) fn owned_schemas(
        &self,
        subject: &PolicySubject<'_>,
        context: &RequestContext,
    ) -> BTreeSet<String> {
        let principal = &subject.actor.principal;
        if self.ownerships.is_empty() || principal.id.kind() == PrincipalKind::Agent {
            return BTreeSet::new();
        }

        let evaluator = self.build_evaluator(subject, context, &empty_facts(), &[]);
        let (Ok(evaluator), Ok(principal), Ok(database)) =
            (evaluator, principal_uid(principal), database_uid(subject))
        else {
            return BTreeSet::new();
        };
        match evaluator.authorize_with_policy_set(&self.ownerships, &principal, "Define", &database)
        {
            AuthorizationResult::Yes(rules) => {
                rules.iter().flat_map(|rule| rule.owned_schemas.clone()).collect()
            }
            AuthorizationResult::No(_) | AuthorizationResult::Broken(..) => BTreeSet::new(),
        }
    }
}
