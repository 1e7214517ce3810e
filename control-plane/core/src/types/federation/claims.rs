//! Reads the claims of a JWT, and compares them with conditions.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use serde_json::{Map, Value};
use writ_model::AuthenticationFacts;

use crate::types::refusal::Refusal;
use crate::types::text::check_text;

/// The maximum length of a subject, in bytes. OpenID Connect allows 255, and the subjects of CI
/// platforms can be longer.
const SUBJECT_BYTES_MAX: usize = 1_024;
/// The maximum number of conditions in a rule.
const CONDITIONS_MAX: usize = 16;
/// The limits on `acr` and `amr`, which are copied into every token. Longer values are dropped.
const ACR_BYTES_MAX: usize = 256;
const AMR_VALUE_BYTES_MAX: usize = 32;
const AMR_VALUES_MAX: usize = 8;
/// The time by which `auth_time` may be later than `iat`, because a provider has several clocks.
const SKEW_SECONDS_MAX: i64 = 60;

/// The claims of a JWT, or of a provider's UserInfo response.
#[derive(Debug, Clone, Default, PartialEq, Eq, Deserialize)]
pub struct Claims(pub Map<String, Value>);

/// The required value of each of some claims. A value that ends in `*` matches by prefix.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ClaimConditions(pub BTreeMap<String, String>);

/// Finds a claim by its exact name, or else by a path such as `realm_access.roles`. Names can contain dots too.
fn find_claim<'a>(claims: &'a Map<String, Value>, path: &str) -> Option<&'a Value> {
    let nested = |(name, value): (&String, &'a Value)| {
        find_claim(value.as_object()?, path.strip_prefix(name)?.strip_prefix('.')?)
    };
    claims.get(path).or_else(|| claims.iter().find_map(nested))
}

/// Returns true if `path` leads into a value that is not an object.
fn path_hits_non_object(claims: &Map<String, Value>, path: &str) -> bool {
    claims.iter().any(|(name, value)| {
        let rest = path.strip_prefix(name).and_then(|it| it.strip_prefix('.'));
        rest.is_some_and(|rest| {
            value.as_object().map_or(!value.is_null(), |it| path_hits_non_object(it, rest))
        })
    })
}

impl Claims {
    /// Returns true if the provider sent nothing in the place of a claim.
    pub(crate) fn is_absent(&self, claim: &str) -> bool {
        self.get(claim).is_none() && !path_hits_non_object(&self.0, claim)
    }

    /// Returns a claim, unless it is absent or null.
    pub(super) fn get(&self, claim: &str) -> Option<&Value> {
        find_claim(&self.0, claim).filter(|it| !it.is_null())
    }

    /// Returns a claim, if it is a string.
    #[must_use]
    pub fn string_claim(&self, claim: &str) -> Option<&str> {
        self.get(claim)?.as_str()
    }

    /// Returns the elements of a list claim, or the only value of another claim. Numbers and
    /// booleans are converted to text.
    #[must_use]
    pub fn claim_as_strings(&self, claim: &str) -> Vec<String> {
        let scalar = |value: &Value| match value {
            Value::String(text) => Some(text.clone()),
            Value::Bool(_) | Value::Number(_) => Some(value.to_string()),
            Value::Null | Value::Array(_) | Value::Object(_) => None,
        };
        match self.get(claim) {
            Some(Value::Array(list)) => list.iter().filter_map(scalar).collect(),
            other => other.and_then(scalar).into_iter().collect(),
        }
    }

    /// Returns the `sub` claim.
    pub fn subject(&self) -> Result<&str, Refusal> {
        self.require_identifier("sub")
    }

    pub(super) fn require_identifier(&self, claim: &str) -> Result<&str, Refusal> {
        let is_valid = |subject: &&str| (1..=SUBJECT_BYTES_MAX).contains(&subject.len());
        let subject = self.string_claim(claim).filter(is_valid);
        subject.ok_or_else(|| Refusal::Login(format!("the token has no valid `{claim}` claim")))
    }

    /// Returns the facts of the login that policies can use.
    #[must_use]
    pub fn authentication_facts(&self) -> AuthenticationFacts {
        let acr = self.string_claim("acr").filter(|acr| acr.len() <= ACR_BYTES_MAX);
        let amr = self
            .claim_as_strings("amr")
            .into_iter()
            .filter(|method| method.len() <= AMR_VALUE_BYTES_MAX);
        let seconds = |claim: &str| self.0.get(claim).and_then(Value::as_i64);
        // A time in the future would satisfy every rule about a recent login.
        let latest = seconds("iat").map_or(i64::MAX, |iat| iat.saturating_add(SKEW_SECONDS_MAX));
        AuthenticationFacts {
            auth_time: seconds("auth_time").filter(|at| (0..=latest).contains(at)).unwrap_or(0),
            acr: acr.unwrap_or_default().to_owned(),
            amr: amr.take(AMR_VALUES_MAX).collect(),
        }
    }
}

impl ClaimConditions {
    /// Returns the first claim whose condition `claims` does not meet.
    #[must_use]
    pub fn first_unmet(&self, claims: &Claims) -> Option<&str> {
        let is_met = |claim: &str, wanted: &str| {
            claims.claim_as_strings(claim).iter().any(|value| match wanted.strip_suffix('*') {
                Some(prefix) => value.starts_with(prefix),
                None => value == wanted,
            })
        };
        self.0.iter().find(|(claim, wanted)| !is_met(claim, wanted)).map(|(claim, _)| &**claim)
    }

    /// Checks that the conditions are well formed, and that no wildcard matches too much.
    pub(super) fn validate(&self) -> Result<(), Refusal> {
        if self.0.len() > CONDITIONS_MAX {
            return Err(Refusal::Invalid(format!("use at most {CONDITIONS_MAX} claim conditions")));
        }

        for (claim, wanted) in &self.0 {
            check_text("the name of a claim", claim)?;
            check_text("the value of a claim", wanted)?;

            // A wildcard must come last and follow a separator. Otherwise `repo:acme*` would also
            // match `repo:acme-evil`.
            let prefix = wanted.strip_suffix('*');
            let lacks_separator = prefix.is_some_and(|prefix| !prefix.ends_with(['/', ':']));
            let has_inner_wildcard = prefix.unwrap_or(wanted).contains('*');
            if lacks_separator || has_inner_wildcard {
                return Err(Refusal::Invalid(format!(
                    "invalid condition {claim}={wanted}; `*` is allowed only at the end, after `/` or `:`"
                )));
            }

            // A prefix that ends in `:` must have more than one component, because `repo:*` and
            // `project_path:*` match every customer of the platform.
            let scope = prefix.and_then(|prefix| prefix.strip_suffix(':'));
            let is_too_broad = scope.is_some_and(|scope| !scope.contains([':', '/']));
            if is_too_broad {
                return Err(Refusal::Invalid(format!(
                    "the condition {claim}={wanted} is too broad; name your organization before the `*`"
                )));
            }
        }

        Ok(())
    }
}
