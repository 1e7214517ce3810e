//! Lets a statement be approved although it runs a function that is not known to be harmless.
//!
//! Its author has to ask, because database tools call such functions on their own and must not hang.

use writ_decision::opaque::{
    APPROVAL_REQUEST_COMMENT, is_denied_as_opaque, suggest_approval_comment,
};
use writ_model::{Catalog, Decision, OpaqueReason, StatementFacts};

use super::request::DecisionRequest;

/// Returns the OIDs of the functions that a reason names, except built-in ones, which can reach the server's files.
fn user_function_oids(reason: &OpaqueReason, catalog: &Catalog) -> Vec<u32> {
    let (OpaqueReason::UntrustedFunction(name) | OpaqueReason::DynamicSql(name)) = reason else {
        return Vec::new();
    };
    let (schema, name) = name.split_once('.').unwrap_or(("", name));
    let named: Vec<u32> = catalog
        .functions_named(name)
        .filter(|it| schema.is_empty() || it.schema == schema)
        .map(|it| it.oid)
        .collect();
    if named.iter().all(|oid| *oid >= writ_model::catalog::FIRST_USER_OID) {
        named
    } else {
        Vec::new()
    }
}

/// Replaces the reasons for which policy would refuse the statement by those that it can hold.
pub(crate) fn make_opaque_reasons_approvable(
    request: &DecisionRequest<'_>,
    text: &str,
    facts: &mut StatementFacts,
) {
    let to_approvable =
        |reason: &OpaqueReason| approvable_form(reason, request.catalog, text, facts);
    let proposed = facts.opaque.iter().map(to_approvable).collect();
    if proposed != facts.opaque && is_denied_as_opaque(&request.evaluate_policy(facts)) {
        facts.opaque = proposed;
    }
}

/// Converts `reason`, which says why a statement's effects are unknown, to a form that policy can
/// hold for approval instead of denying. Returns a copy of `reason` if there is no such form.
///
/// Only a call of a user-defined function has one. `text` is the statement's SQL.
fn approvable_form(
    reason: &OpaqueReason,
    catalog: &Catalog,
    text: &str,
    facts: &StatementFacts,
) -> OpaqueReason {
    /// Event triggers belong to no relation, and the catalog lists them under this OID.
    const NO_RELATION: u32 = 0;
    let function_oids = user_function_oids(reason, catalog);

    // The statement does not call the function itself: its DDL fires an event trigger. That returns
    // no data to the client, so it is approved like any other stored code.
    if let [oid] = function_oids.as_slice()
        && facts.has_permanent_ddl()
        && catalog.relation_hooks(NO_RELATION).any(|hook| hook.function == *oid)
    {
        return OpaqueReason::StoredCode(format!("event trigger {}", reason.detail()));
    }

    // Database tools call functions on their own, and must not hang waiting for an approval. Any
    // other call is therefore held only if the SQL asks for that with a comment.
    if !function_oids.is_empty() && text.contains(APPROVAL_REQUEST_COMMENT) {
        return OpaqueReason::UnverifiedCall(reason.detail().to_owned());
    }

    reason.clone()
}

/// Adds the way to ask for an approval to a refusal that one could lift.
pub(crate) fn add_approval_hint(
    request: &DecisionRequest<'_>,
    facts: &StatementFacts,
    decision: &mut Decision,
) {
    let can_ask = request.policy.subject.actor.chain.is_empty()
        && facts
            .opaque
            .iter()
            .any(|reason| !user_function_oids(reason, request.catalog).is_empty());
    if can_ask {
        suggest_approval_comment(decision);
    }
}
