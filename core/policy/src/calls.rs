//! Authorizes the functions that a statement calls.
//!
//! A built-in function that is known to be harmless needs no `permit`, but a `forbid` denies it.
//! Any other function makes the statement opaque (E2) unless `Call` is permitted on it.

use std::borrow::Cow;

use cedar_policy::EntityUid;
use writ_model::config::DatabaseEngine;
use writ_model::{OpaqueReason, PrincipalId, StatementFacts};

use crate::decide::{DecisionBuilder, record_matched_rules};
use crate::entities::{CalledFunction, PolicySubject, function_uid};
use crate::evaluator::{AuthorizationResult, PolicyEvaluator};
use crate::explain::{
    PolicyDenial, denial_from_build_error, denial_from_forbid_rules, evaluation_error_denial,
};

/// Returns the functions to authorize. If `all` is true, harmless functions are included.
pub(crate) fn functions_to_authorize(
    facts: &StatementFacts,
    engine: DatabaseEngine,
    all: bool,
) -> Vec<CalledFunction> {
    let mut found: Vec<CalledFunction> =
        facts.opaque.iter().filter_map(|reason| untrusted_function(reason, engine)).collect();
    if all {
        let harmless =
            facts.functions.iter().filter_map(|name| parse_function_name(name, engine, true));
        for function in harmless {
            if !found.iter().any(|f| f.schema == function.schema && f.name == function.name) {
                found.push(function);
            }
        }
    }
    found
}

/// Returns the function that makes a statement opaque, if its name is unambiguous.
fn untrusted_function(reason: &OpaqueReason, engine: DatabaseEngine) -> Option<CalledFunction> {
    match reason {
        OpaqueReason::UntrustedFunction(name) => parse_function_name(name, engine, false),
        _ => None,
    }
}

/// Parses `schema.name`, or the bare name of a built-in function. Returns `None` if `text` is
/// ambiguous or is not a function name.
fn parse_function_name(
    text: &str,
    engine: DatabaseEngine,
    trusted: bool,
) -> Option<CalledFunction> {
    if text.contains(char::is_whitespace) {
        return None;
    }
    let (schema, name) = match text.split('.').collect::<Vec<_>>().as_slice() {
        [name] => (engine.properties().built_in_schema, *name),
        [schema, name] => (*schema, *name),
        _ => return None,
    };
    Some(CalledFunction { schema: schema.to_owned(), name: name.to_owned(), trusted })
}

/// Authorizes every function. Returns the facts without the opaque reasons of the functions that
/// policy permits.
pub(crate) fn authorize_calls<'f>(
    asker: &PolicyEvaluator<'_>,
    principals: &[(PrincipalId, EntityUid)],
    s: &PolicySubject<'_>,
    facts: &'f StatementFacts,
    tally: &mut DecisionBuilder,
) -> Result<Cow<'f, StatementFacts>, PolicyDenial> {
    let engine = s.database.engine;
    let mut open = Cow::Borrowed(facts);
    for function in functions_to_authorize(facts, engine, asker.policies.forbids_calls) {
        if is_call_permitted(asker, principals, s, &function, tally)? {
            let opened = |reason: &OpaqueReason| {
                untrusted_function(reason, engine).as_ref() == Some(&function)
            };
            if open.opaque.iter().any(opened) {
                open.to_mut().opaque.retain(|reason| !opened(reason));
            }
        }
    }
    Ok(open)
}

/// Returns true if every principal in the chain may call the function. Fails if a rule forbids the
/// call.
fn is_call_permitted(
    asker: &PolicyEvaluator<'_>,
    principals: &[(PrincipalId, EntityUid)],
    s: &PolicySubject<'_>,
    function: &CalledFunction,
    tally: &mut DecisionBuilder,
) -> Result<bool, PolicyDenial> {
    let resource = function_uid(s, function).map_err(|e| denial_from_build_error(&e))?;
    let mut all = true;
    for (id, principal) in principals {
        tally.current_principal = Some(id.clone());
        match asker.authorize(principal, "Call", &resource) {
            AuthorizationResult::Yes(rules) => record_matched_rules(&rules, tally),
            AuthorizationResult::No(rules) if rules.is_empty() => all = false,
            AuthorizationResult::No(rules) => return Err(denial_from_forbid_rules(&rules)),
            AuthorizationResult::Broken(rule, error) => {
                return Err(evaluation_error_denial(rule, &error));
            }
        }
    }

    Ok(all)
}
