//! A route together with its protobuf types, and the conversion of an HTTP request into a message.

use std::collections::BTreeMap;

use prost_reflect::{
    DescriptorPool, DynamicMessage, FieldDescriptor, Kind, MessageDescriptor, MethodDescriptor,
};
use serde_json::{Map, Value, json};

use super::problem::ApiProblem;
use crate::operations::{HttpRoute, OPERATIONS, Operation};

/// A route of the table, resolved against the descriptors.
pub(super) struct ApiEndpoint {
    pub(super) operation: &'static Operation,
    pub(super) route: &'static HttpRoute,
    pub(super) method: MethodDescriptor,
    /// The fields that lead from the gRPC request to `input`.
    wrappers: Vec<FieldDescriptor>,
    /// The message that the HTTP request fills.
    pub(super) input: MessageDescriptor,
    /// The names in the path, and the field of `input` that each one sets.
    pub(super) path_fields: Vec<(&'static str, FieldDescriptor)>,
    /// The other fields that the request may set, in its query or in its body.
    pub(super) other_fields: Vec<FieldDescriptor>,
}

/// Resolves all routes. Fails with the id of a route that names something that the descriptors lack.
pub(super) fn resolve_all() -> Result<Vec<ApiEndpoint>, &'static str> {
    let pool = DescriptorPool::decode(writ_proto::DESCRIPTORS).unwrap_or_default();
    let routes = OPERATIONS
        .iter()
        .flat_map(|operation| operation.routes.iter().map(move |route| (operation, route)));
    routes
        .map(|(operation, route)| ApiEndpoint::resolve(&pool, operation, route).ok_or(route.id))
        .collect()
}

impl ApiEndpoint {
    /// Resolves `route` against the protobuf descriptors in `pool`. Returns `None` if the route
    /// names something that the descriptors lack, or a field of an unsuitable type.
    fn resolve(
        pool: &DescriptorPool,
        operation: &'static Operation,
        route: &'static HttpRoute,
    ) -> Option<Self> {
        let service = pool.get_service_by_name(&format!("writ.v1.{}", operation.service))?;
        let method = service.methods().find(|method| method.name() == operation.method)?;

        // Follow the dotted path `route.field` to the part of the gRPC request that HTTP fills.
        // The path ends either at a message or at one scalar field.
        let mut input = method.input();
        let mut wrappers = Vec::new();
        let mut scalar_field = None;
        for name in route.field.split_terminator('.') {
            let field = input.get_field_by_name(name)?;
            match field.kind() {
                Kind::Message(inner) => {
                    input = inner;
                    wrappers.push(field);
                }
                _ => scalar_field = Some(field),
            }
        }

        // Each `{name}` in the URL sets that scalar field, or else the field of the same name.
        let mut path_fields = Vec::new();
        for segment in route.path.split('/') {
            if let Some(after_brace) = segment.strip_prefix('{')
                && let Some(name) = after_brace.strip_suffix('}')
            {
                let field = scalar_field.clone().or(input.get_field_by_name(name))?;
                path_fields.push((name, field));
            }
        }

        // The query or the body sets the remaining fields, unless the route fills only a scalar.
        let mut other_fields = Vec::new();
        for field in input.fields() {
            let is_in_path = path_fields.iter().any(|(_, path_field)| *path_field == field);
            if scalar_field.is_none() && !is_in_path {
                other_fields.push(field);
            }
        }

        // A paged reply must have a list whose items have string or unsigned integer keys.
        if let Some((list_name, key_names)) = route.list {
            let list =
                method.output().get_field_by_name(list_name).filter(FieldDescriptor::is_list)?;
            let item_kind = list.kind();
            for name in key_names {
                let key_field = item_kind.as_message()?.get_field_by_name(name)?;
                if !matches!(key_field.kind(), Kind::String | Kind::Uint32 | Kind::Uint64) {
                    return None;
                }
            }
        }

        Some(Self { operation, route, method, wrappers, input, path_fields, other_fields })
    }

    /// Returns true if the other fields are in the body, and false if they are in the query.
    pub(super) fn has_body(&self) -> bool {
        matches!(self.route.verb, "POST" | "PUT") && !self.other_fields.is_empty()
    }

    /// Builds the gRPC request. `path` has the values of the path's names, in order.
    pub(super) fn build_request(
        &self,
        path: Vec<String>,
        query: BTreeMap<String, String>,
        body: &[u8],
    ) -> Result<DynamicMessage, ApiProblem> {
        // Collect all fields in one JSON object, starting with those of the body.
        let mut fields: Map<String, Value> = if body.is_empty() && !self.has_body() {
            Map::new()
        } else {
            serde_json::from_slice(body).map_err(|error| {
                ApiProblem::invalid(format!("the body must be a JSON object: {error}"))
            })?
        };
        if !self.has_body()
            && let Some(name) = fields.keys().next()
        {
            return Err(ApiProblem::invalid(format!(
                "unknown field `{name}`; this operation takes no body"
            )));
        }

        // Add the query parameters. An operation that has a body accepts none.
        for (name, text) in query {
            let field = if self.has_body() {
                None
            } else {
                self.other_fields.iter().find(|field| field.name() == name)
            };
            let Some(field) = field else {
                return Err(ApiProblem::invalid(format!("unknown query parameter `{name}`")));
            };
            let value = match text.parse::<bool>() {
                Ok(flag) if field.kind() == Kind::Bool => Value::Bool(flag),
                _ => json!(text),
            };
            fields.insert(name, value);
        }

        // Add the values from the path. The body may repeat one, but must not contradict it.
        for ((name, field), text) in self.path_fields.iter().zip(path) {
            let body_value = fields.insert(field.name().to_owned(), json!(text));
            if body_value.is_some_and(|value| value != text) {
                return Err(ApiProblem::invalid(format!(
                    "`{name}` in the body differs from the path; leave it out"
                )));
            }
        }

        // Convert the fields to a message. An error names the field at fault; "." is the root.
        let mut track = serde_path_to_error::Track::new();
        let deserializer =
            serde_path_to_error::Deserializer::new(Value::Object(fields), &mut track);
        let parsed = DynamicMessage::deserialize(self.input.clone(), deserializer);
        let mut message = parsed.map_err(|error| match track.path().to_string().as_str() {
            "." => ApiProblem::invalid(error.to_string()),
            path => ApiProblem::invalid(format!("{path}: {error}")),
        })?;

        // Wrap the message in the enclosing messages of the gRPC request, innermost first.
        for field in self.wrappers.iter().rev() {
            let mut wrapper = DynamicMessage::new(field.parent_message().clone());
            wrapper.set_field(field, prost_reflect::Value::Message(message));
            message = wrapper;
        }
        Ok(message)
    }
}
