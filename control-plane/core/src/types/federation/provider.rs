//! Reads the claims of a JWT: the subject, the user's name and groups, and the facts of the login.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};
use serde_json::{Map, Value};
use writ_model::ids::IdError;
use writ_model::{AuthenticationFacts, PrincipalId, PrincipalKind};

use super::IdentityProvider;
use super::trust::{GroupMapping, check_text};
use crate::refusal::Refusal;
use crate::scim::group_id_from_mapping;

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

/// One element of a groups claim. A plain text is both an ID and a name.
struct ClaimedGroup {
    ids: Vec<String>,
    names: Vec<String>,
}

impl ClaimedGroup {
    fn from_text(text: String) -> Self {
        Self { ids: vec![text.clone()], names: vec![text] }
    }

    /// Returns `None` for an unknown form.
    fn parse(group: &Value) -> Option<Self> {
        let text = |value: &Value| {
            value.as_str().map(str::to_owned).or_else(|| value.as_number().map(ToString::to_string))
        };
        let Value::Object(fields) = group else { return text(group).map(Self::from_text) };
        let texts = |keys: &[&str]| -> Vec<_> {
            keys.iter().filter_map(|key| text(fields.get(*key)?)).collect()
        };
        let ids = texts(&["value", "id"]);
        let names = texts(&["name", "display", "displayName"]);
        let names = if names.is_empty() { ids.clone() } else { names };
        let ids = if ids.is_empty() { names.clone() } else { ids };
        (!names.is_empty()).then_some(Self { ids, names })
    }

    /// Returns true if a mapping that refers to a name probably means an ID: it is this group's ID, or this group has it as a
    /// name in the form of its own ID.
    fn is_name_mapping_likely_an_id(&self, value: &str) -> bool {
        let is_number = |it: &str| it.bytes().all(|it| it.is_ascii_digit());
        let is_code =
            |it: &str| it.len() == value.len() && it.contains(|it: char| it.is_ascii_digit());
        let is_alike =
            |id: &String| (is_number(id) && is_number(value)) || (is_code(id) && is_code(value));
        let [is_id, is_name] = [&self.ids, &self.names].map(|all| all.iter().any(|it| it == value));
        group_id_from_mapping(value).is_none()
            && is_id != is_name
            && (is_id || self.ids.iter().any(is_alike))
    }

    /// C6: a mapping refers to an ID or to a name, because a group's owner could rename it to the ID of another group.
    fn matches_mapping_value(&self, value: &str) -> bool {
        let (texts, wanted) =
            group_id_from_mapping(value).map_or((&self.names, value), |id| (&self.ids, id));
        texts.iter().any(|it| it == wanted)
    }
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
    pub(super) fn is_absent(&self, claim: &str) -> bool {
        self.get(claim).is_none() && !path_hits_non_object(&self.0, claim)
    }

    /// Returns a claim, unless it is absent or null.
    fn get(&self, claim: &str) -> Option<&Value> {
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

    fn require_identifier(&self, claim: &str) -> Result<&str, Refusal> {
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

    pub(super) fn validate(&self) -> Result<(), Refusal> {
        if self.0.len() > CONDITIONS_MAX {
            return Err(Refusal::Invalid(format!("use at most {CONDITIONS_MAX} claim conditions")));
        }

        for (claim, wanted) in &self.0 {
            check_text("the name of a claim", claim)?;
            check_text("the value of a claim", wanted)?;
            // `repo:acme*` would also match `repo:acme-evil`.
            let prefix = wanted.strip_suffix('*');
            let ends_well = prefix.is_none_or(|prefix| prefix.ends_with(['/', ':']));
            if !ends_well || prefix.unwrap_or(wanted).contains('*') {
                return Err(Refusal::Invalid(format!(
                    "invalid condition {claim}={wanted}; `*` is allowed only at the end, after `/` or `:`"
                )));
            }

            // `repo:*` and `project_path:*` match every customer of the platform.
            if prefix.and_then(|it| it.strip_suffix(':')).is_some_and(|it| !it.contains([':', '/']))
            {
                return Err(Refusal::Invalid(format!(
                    "the condition {claim}={wanted} is too broad; name your organization before the `*`"
                )));
            }
        }

        Ok(())
    }
}

/// Returns the ID for a user name from a provider: in lower case, with other punctuation replaced.
pub(crate) fn user_id_from_name(name: &str) -> Result<PrincipalId, IdError> {
    let is_kept = |letter: char| letter.is_alphanumeric() || ".-@".contains(letter);
    PrincipalId::new(PrincipalKind::User, &name.to_lowercase().replace(|it| !is_kept(it), "_"))
}

impl IdentityProvider {
    /// Returns the value that identifies the user at this provider.
    pub fn subject<'a>(&self, claims: &'a Claims) -> Result<&'a str, Refusal> {
        claims.require_identifier(if self.settings.subject_is_oid { "oid" } else { "sub" })
    }

    /// Returns true if `claims` lacks a claim that a login may need. Some providers send these only
    /// from their UserInfo endpoint.
    #[must_use]
    pub fn lacks_login_claims(&self, claims: &Claims) -> bool {
        self.user_id(claims).is_err()
            || self.matching_group_mappings(claims).is_err()
            || self.settings.required_claims.first_unmet(claims).is_some()
    }

    /// Returns the ID for a new user. The ID is only a name: it never selects an existing account.
    pub(super) fn user_id(&self, claims: &Claims) -> Result<PrincipalId, Refusal> {
        user_id_from_name(self.user_name(claims)?)
            .map_err(|error| Refusal::Login(format!("your user name cannot be used: {error}")))
    }

    /// Returns the user's name as the provider sent it.
    pub(super) fn user_name<'a>(&self, claims: &'a Claims) -> Result<&'a str, Refusal> {
        let verified = claims.claim_as_strings("email_verified");
        let default = if verified == ["true"] { "email" } else { "preferred_username" };
        let claim = self.settings.name_claim.as_deref().unwrap_or(default);
        let name = claims.string_claim(claim).ok_or_else(|| {
            Refusal::Login(format!(
                "the identity provider sent no `{claim}` claim to name the user; an administrator can choose another claim with --name-claim"
            ))
        })?;
        if verified == ["false"] && name.contains('@') {
            return Err(Refusal::Login(
                "your email address is not verified; verify it at the identity provider".to_owned(),
            ));
        }
        Ok(name)
    }

    /// Returns the groups in the value of a groups claim, or `None` if any part of it has an unknown form.
    fn parse_groups(&self, value: &Value) -> Option<Vec<ClaimedGroup>> {
        let is_mapped = |text: &str| {
            self.mappings.iter().any(|it| {
                group_id_from_mapping(&it.provider_group).unwrap_or(&it.provider_group) == text
            })
        };

        match value {
            Value::Array(list) if matches!(list[..], [Value::String(_)]) => {
                self.parse_groups(list.first()?)
            }
            Value::Array(list) => list.iter().map(ClaimedGroup::parse).collect(),
            // Zitadel sends each role as a key.
            Value::Object(roles)
                if roles.values().all(|it| {
                    it.as_object().is_some_and(|it| it.values().all(Value::is_string))
                }) =>
            {
                Some(roles.keys().cloned().map(ClaimedGroup::from_text).collect())
            }
            // This is either a list in one string, or one group that is named like such a list.
            Value::String(text)
                if !is_mapped(text)
                    && text.split([',', ';', '[', ']', '"']).map(str::trim).any(is_mapped) =>
            {
                None
            }
            one => Some(vec![ClaimedGroup::parse(one)?]),
        }
    }

    /// Returns the mappings that apply to the user.
    ///
    /// A missing claim is an error, not an empty list: policies can forbid things to a group, so
    /// dropping groups could widen access.
    pub(super) fn matching_group_mappings(
        &self,
        claims: &Claims,
    ) -> Result<BTreeSet<GroupMapping>, Refusal> {
        let claim = &self.settings.groups_claim;
        if self.mappings.is_empty() {
            return Ok(BTreeSet::new());
        }
        if claims.is_absent(claim) {
            return Err(Refusal::Login(format!(
                "the identity provider sent no `{claim}` claim; some providers omit it for a user with no groups or with too many. Ask an administrator to check your groups there"
            )));
        }

        let groups = claims.get(claim).and_then(|it| self.parse_groups(it)).ok_or_else(|| {
            Refusal::Login(format!("the identity provider's `{claim}` claim is not a list of groups; an administrator can change its format there, or name a nested claim with --groups-claim {claim}.NAME"))
        })?;
        let applies = |mapping: &&GroupMapping| {
            groups.iter().any(|it| it.matches_mapping_value(&mapping.provider_group))
        };

        let mut mapped = self.mappings.iter().map(|it| &it.provider_group);
        if let Some(id) =
            mapped.find(|value| groups.iter().any(|it| it.is_name_mapping_likely_an_id(value)))
        {
            return Err(Refusal::Login(format!(
                "a mapping uses {id:?} as a group's name, but the `{claim}` claim has it as an ID, or has IDs of that form; an administrator can map \"id:{id}\" instead"
            )));
        }

        Ok(self.mappings.iter().filter(applies).cloned().collect())
    }
}
