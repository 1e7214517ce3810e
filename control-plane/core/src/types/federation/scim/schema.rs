//! The attributes that Writ keeps for users and groups. Other attributes are dropped, because the
//! log is never erased and must not collect passwords or other personal data.

use std::collections::BTreeMap;

use serde_json::{Map, Value, json};

use self::AttributeType::{Flag, List, Object, Text};
use crate::types::refusal::Refusal;

/// The maximum length of a string attribute, in bytes.
const TEXT_BYTES_MAX: usize = 1_024;
/// The maximum number of values of a multi-valued attribute, other than `members`.
const VALUES_MAX: usize = 16;

/// The two kinds of resource.
#[allow(missing_docs)]
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ResourceKind {
    User,
    Group,
}

/// An attribute's name and type.
pub(crate) type AttributeDefinition = (&'static str, AttributeType);

#[derive(Debug, Clone, Copy)]
pub(crate) enum AttributeType {
    Text,
    Flag,
    Object(&'static [AttributeDefinition]),
    List(&'static [AttributeDefinition]),
}

// Names are in alphabetical order, so that objects serialize identically whether or not
// `serde_json` preserves insertion order (C1).
const USER_ATTRIBUTES: &[AttributeDefinition] = &[
    ("active", Flag),
    ("displayName", Text),
    ("emails", List(&[("primary", Flag), ("type", Text), ("value", Text)])),
    ("externalId", Text),
    ("name", Object(&[("familyName", Text), ("formatted", Text), ("givenName", Text)])),
    ("userName", Text),
];
const GROUP_ATTRIBUTES: &[AttributeDefinition] = &[("displayName", Text), ("externalId", Text)];

impl ResourceKind {
    /// Both kinds.
    pub const ALL: [Self; 2] = [Self::User, Self::Group];

    /// Returns the name of the resource type.
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            Self::User => "User",
            Self::Group => "Group",
        }
    }

    fn list_method_and_path(self) -> &'static str {
        match self {
            Self::User => "GET /Users",
            Self::Group => "GET /Groups",
        }
    }

    /// Returns the URN of the schema.
    #[must_use]
    pub fn urn(self) -> String {
        format!("urn:ietf:params:scim:schemas:core:2.0:{}", self.name())
    }

    pub(crate) fn attributes(self) -> &'static [AttributeDefinition] {
        match self {
            Self::User => USER_ATTRIBUTES,
            Self::Group => GROUP_ATTRIBUTES,
        }
    }

    /// Returns the attribute that is required and unique.
    pub(crate) fn unique_attribute_name(self) -> &'static str {
        match self {
            Self::User => "userName",
            Self::Group => "displayName",
        }
    }

    /// Returns the known attributes of a request body, with canonical names and types.
    pub(crate) fn normalize(self, body: &Value) -> Result<Attributes, Refusal> {
        let attributes = normalize_object(self.attributes(), body)?;
        if !attributes.contains_key(self.unique_attribute_name()) {
            return Err(scim_refusal(
                "invalidValue",
                format!("{} is required", self.unique_attribute_name()),
            ));
        }
        Ok(attributes.into_iter().collect())
    }

    /// Describes the attributes for the `/Schemas` endpoint (RFC 7643, section 7).
    #[must_use]
    pub fn describe_attributes(self) -> Vec<Value> {
        // `externalId` is common to all resources, and is not part of a schema.
        let own = self.attributes().iter().filter(|(name, _)| *name != "externalId");
        let mut all: Vec<Value> = own.map(describe_attribute).collect();
        for key in all.iter_mut().filter(|it| it["name"] == self.unique_attribute_name()) {
            key["required"] = json!(true);
            key["uniqueness"] = json!("server");
        }
        if self == Self::Group {
            let mut members = describe_attribute(&("members", List(&[])));
            let mut link = describe_attribute(&("$ref", Text));
            link["type"] = json!("reference");
            link["referenceTypes"] = json!(["User"]);
            members["subAttributes"] = json!([describe_attribute(&("value", Text)), link]);
            all.push(members);
        }
        all
    }
}

/// A resource's attributes, with the names and types of its schema.
pub type Attributes = BTreeMap<String, Value>;

fn describe_attribute((name, kind): &AttributeDefinition) -> Value {
    let mut described = json!({
        "name": name, "type": "string", "multiValued": matches!(kind, List(_)), "required": false,
        "caseExact": false, "mutability": "readWrite", "returned": "default", "uniqueness": "none",
    });
    match kind {
        Text => {}
        Flag => described["type"] = json!("boolean"),
        Object(parts) | List(parts) => {
            described["type"] = json!("complex");
            described["subAttributes"] = parts.iter().map(describe_attribute).collect();
        }
    }
    described
}

/// Returns a member of a JSON object. Attribute names are case-insensitive in SCIM.
#[must_use]
pub fn get_field_ignore_case<'a>(object: &'a Value, name: &str) -> Option<&'a Value> {
    let found = object.as_object()?.iter().find(|(key, _)| key.eq_ignore_ascii_case(name));
    found.map(|(_, value)| value).filter(|value| !value.is_null())
}

/// Returns the elements of a list, or a single value by itself.
pub(crate) fn value_as_slice(value: &Value) -> &[Value] {
    value.as_array().map_or(std::slice::from_ref(value), Vec::as_slice)
}

fn normalize_object(
    definitions: &[AttributeDefinition],
    object: &Value,
) -> Result<Map<String, Value>, Refusal> {
    if !object.is_object() {
        return Err(scim_refusal("invalidSyntax", "expected a JSON object"));
    }
    let mut normalized = Map::new();
    for definition in definitions {
        let given = get_field_ignore_case(object, definition.0)
            .map(|value| normalize_value(*definition, value));
        let is_empty = |value: &Value| [json!(""), json!([]), json!({})].contains(value);
        if let Some(value) = given.transpose()?.filter(|value| !is_empty(value)) {
            normalized.insert(definition.0.to_owned(), value);
        }
    }
    Ok(normalized)
}

/// Converts a value to an attribute's type.
pub(crate) fn normalize_value(
    (name, kind): AttributeDefinition,
    value: &Value,
) -> Result<Value, Refusal> {
    let invalid =
        || scim_refusal("invalidValue", format!("{name} has the wrong type or is too long"));
    match (kind, value) {
        (Text, Value::String(text)) if text.len() <= TEXT_BYTES_MAX => Ok(value.clone()),
        (Flag, Value::Bool(_)) => Ok(value.clone()),
        // Entra ID sends "True" and "False".
        (Flag, Value::String(text)) => {
            text.to_ascii_lowercase().parse().map(Value::Bool).map_err(|_| invalid())
        }
        (Object(parts), _) => normalize_object(parts, value).map(Value::Object),
        (List(parts), _) if value_as_slice(value).len() <= VALUES_MAX => value_as_slice(value)
            .iter()
            .map(|it| normalize_object(parts, it).map(Value::Object))
            .collect(),
        _ => Err(invalid()),
    }
}

/// Returns a refusal with one of the `scimType` values of RFC 7644, section 3.12.
pub fn scim_refusal(scim_type: &'static str, detail: impl Into<String>) -> Refusal {
    Refusal::Scim { scim_type, detail: detail.into() }
}

pub(crate) fn resource_not_found(kind: ResourceKind, id: &str) -> Refusal {
    Refusal::NotFound { kind: kind.name(), name: id.to_owned(), list: kind.list_method_and_path() }
}
