//! Applies PATCH requests (RFC 7644, section 3.5.2), including the forms that Okta and Entra ID
//! send.

use scim_v2::filter::{PatchPath, ValFilter};
use serde_json::{Value, json};

use crate::types::federation::scim::filter::{as_equality, element_matches};
use crate::types::federation::scim::schema::{
    AttributeType, Attributes, ResourceKind, get_field_ignore_case, normalize_value, scim_refusal,
    value_as_slice,
};
use crate::types::refusal::Refusal;

/// The maximum number of operations in a request.
const OPERATIONS_MAX: usize = 10_000;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum PatchAction {
    Add,
    Replace,
    Remove,
}

/// One operation on one attribute: `attribute[filter].part`.
pub(super) struct PatchOperation<'a> {
    pub(super) action: PatchAction,
    pub(super) attribute: String,
    pub(super) filter: Option<ValFilter>,
    sub_attribute: Option<String>,
    /// The operand. It is null if the operation has none.
    pub(super) value: &'a Value,
}

/// Parses the body of a SCIM PATCH request for a user or a group into operations on single
/// attributes. Operations on the attributes of other schemas are dropped.
pub(super) fn parse(kind: ResourceKind, body: &Value) -> Result<Vec<PatchOperation<'_>>, Refusal> {
    let Some(operations) = get_field_ignore_case(body, "Operations").and_then(Value::as_array)
    else {
        return Err(scim_refusal("invalidSyntax", "Operations must be a list"));
    };

    // One operation can name several attributes, so each is expanded before the limit is checked.
    let mut targets = Vec::new();
    for operation in operations {
        let action = parse_action(operation)?;
        for (path, value) in list_paths_and_values(kind, action, operation)? {
            targets.push((action, path, value));
        }
    }
    if targets.len() > OPERATIONS_MAX {
        return Err(scim_refusal("tooMany", format!("send at most {OPERATIONS_MAX} operations")));
    }

    // `parse_operation` returns `None` for an attribute that is to be dropped.
    let mut parsed = Vec::new();
    for (action, path, value) in targets {
        if let Some(operation) = parse_operation(kind, action, path, value)? {
            parsed.push(operation);
        }
    }
    Ok(parsed)
}

/// Returns the path and the value of every attribute that `operation` names.
fn list_paths_and_values(
    kind: ResourceKind,
    action: PatchAction,
    operation: &Value,
) -> Result<Vec<(&str, &Value)>, Refusal> {
    let value = get_field_ignore_case(operation, "value").unwrap_or(&Value::Null);
    if let Some(path) = get_field_ignore_case(operation, "path").and_then(Value::as_str) {
        return Ok(vec![(path, value)]);
    }

    // Without a path, the value must be an object, and each of its keys is a path.
    let attributes = match value {
        Value::Object(attributes) if action != PatchAction::Remove => attributes,
        _ => return Err(scim_refusal("noTarget", "the operation needs a path")),
    };
    let mut entries: Vec<_> = attributes.iter().collect();

    // The attributes may also be nested under the URN of their schema.
    if let Some(Value::Object(nested)) = get_field_ignore_case(value, &kind.urn()) {
        entries.extend(nested);
    }
    Ok(entries.into_iter().map(|(path, value)| (path.as_str(), value)).collect())
}

/// Returns the action that an operation names in `op`, in any letter case.
fn parse_action(operation: &Value) -> Result<PatchAction, Refusal> {
    let name = get_field_ignore_case(operation, "op").and_then(Value::as_str);
    match name.map(str::to_ascii_lowercase).as_deref() {
        Some("add") => Ok(PatchAction::Add),
        Some("replace") => Ok(PatchAction::Replace),
        Some("remove") => Ok(PatchAction::Remove),
        _ => Err(scim_refusal("invalidSyntax", "op must be add, replace or remove")),
    }
}

fn parse_operation<'a>(
    kind: ResourceKind,
    action: PatchAction,
    path: &str,
    value: &'a Value,
) -> Result<Option<PatchOperation<'a>>, Refusal> {
    let invalid = |_| scim_refusal("invalidPath", format!("invalid path {path:?}"));
    let (attribute, filter, sub_attribute) = match path.parse().map_err(invalid)? {
        PatchPath::Attr(path) => (path.clone(), None, path.sub_attr),
        PatchPath::Value(path) => (path.attr, Some(path.filter), path.sub_attr),
    };
    let is_ours = attribute.uri.is_none_or(|uri| uri.eq_ignore_ascii_case(&kind.urn()));
    Ok(is_ours.then_some(PatchOperation {
        action,
        attribute: attribute.name,
        filter,
        sub_attribute,
        value,
    }))
}

/// Returns the attributes after the operations. Operations on unknown attributes are ignored, as
/// those attributes are when a resource is created.
pub(super) fn apply(
    kind: ResourceKind,
    attributes: &Attributes,
    operations: &[PatchOperation<'_>],
) -> Result<Attributes, Refusal> {
    let mut patched = json!(attributes);
    for operation in operations {
        let mut definitions = kind.attributes().iter();
        let known = definitions.find(|(name, _)| name.eq_ignore_ascii_case(&operation.attribute));
        let Some(&(name, shape)) = known else { continue };
        if operation.is_removal() && name == kind.unique_attribute_name() {
            return Err(scim_refusal(
                "mutability",
                format!("{name} is required, and cannot be removed"),
            ));
        }

        let value = operation.apply_to_value(shape, patched[name].take())?;
        patched[name] =
            if value.is_null() { value } else { normalize_value((name, shape), &value)? };
    }

    kind.normalize(&patched)
}

impl PatchOperation<'_> {
    fn is_removal(&self) -> bool {
        self.action == PatchAction::Remove || self.value.is_null()
    }

    /// Returns an attribute's new value. Null means that it has none.
    fn apply_to_value(&self, shape: AttributeType, current: Value) -> Result<Value, Refusal> {
        let is_whole = self.filter.is_none() && self.sub_attribute.is_none();
        Ok(match shape {
            _ if is_whole && self.is_removal() => Value::Null,
            AttributeType::Object(_) => self.merge_into(&current),
            AttributeType::List(_) if !is_whole => self.apply_to_elements(current)?,
            AttributeType::List(_) if self.action == PatchAction::Add => {
                let known = current.as_array().map_or(&[][..], Vec::as_slice);
                let new = value_as_slice(self.value).iter().filter(|value| !known.contains(value));
                known.iter().chain(new).cloned().collect()
            }
            _ if is_whole => self.value.clone(),
            _ => {
                return Err(scim_refusal(
                    "invalidPath",
                    format!("{} has no parts", self.attribute),
                ));
            }
        })
    }

    /// Returns an object with the operation's part, or all parts of its value, set or removed.
    fn merge_into(&self, current: &Value) -> Value {
        let changes = match &self.sub_attribute {
            Some(part) if self.is_removal() => json!({ part: null }),
            Some(part) => json!({ part: self.value }),
            None => self.value.clone(),
        };
        let Value::Object(mut merged) = changes else { return changes };
        for (name, value) in current.as_object().into_iter().flatten() {
            if !merged.keys().any(|changed| changed.eq_ignore_ascii_case(name)) {
                merged.insert(name.clone(), value.clone());
            }
        }
        Value::Object(merged)
    }

    fn apply_to_elements(&self, current: Value) -> Result<Value, Refusal> {
        let mut list = if let Value::Array(list) = current { list } else { Vec::new() };
        let is_target = |it: &Value| self.filter.as_ref().is_none_or(|f| element_matches(f, it));
        if self.is_removal() && self.sub_attribute.is_none() {
            list.retain(|element| !is_target(element));
        } else if !self.is_removal() && !list.iter().any(is_target) {
            // Entra ID sets `emails[type eq "work"].value` and expects the element to be created.
            let Some(ValFilter::Attr(test)) = &self.filter else { return Err(no_target_refusal()) };
            let (name, text) = as_equality(test).ok_or_else(no_target_refusal)?;
            list.push(self.merge_into(&json!({ name: text })));
        } else {
            list.iter_mut().filter(|it| is_target(it)).for_each(|it| *it = self.merge_into(it));
        }
        Ok(Value::Array(list))
    }
}

fn no_target_refusal() -> Refusal {
    scim_refusal("noTarget", "no value matches the path")
}
