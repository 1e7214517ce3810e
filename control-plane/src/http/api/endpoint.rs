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
    /// Works out how the HTTP `route` maps to the gRPC method of `operation`, from the protobuf
    /// descriptors in `pool`: which request fields come from the URL's path, and which from its
    /// query or body.
    ///
    /// Returns `None` if the route names something that the descriptors lack, or a field of an
    /// unsuitable type.
    fn resolve(
        pool: &DescriptorPool,
        operation: &'static Operation,
        route: &'static HttpRoute,
    ) -> Option<Self> {
        let service = pool.get_service_by_name(&format!("writ.v1.{}", operation.service))?;
        let method = service.methods().find(|method| method.name() == operation.method)?;

        // A route may fill only a nested part of the gRPC request, which `route.field` names, as in
        // `a.b`. Follow those names. `input` ends as the innermost message, and `wrappers` lists
        // the fields that enclose it. `scalar_field` is set if the last name is not a message.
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

        // The query or the body sets the fields that the URL does not, unless the route fills only
        // a scalar.
        let path_fields = Self::resolve_path_fields(route.path, &input, scalar_field.as_ref())?;
        let mut other_fields = Vec::new();
        if scalar_field.is_none() {
            other_fields.extend(input.fields());
            other_fields.retain(|field| path_fields.iter().all(|(_, in_path)| in_path != field));
        }

        // A route that returns a list in pages must name a suitable list in the reply.
        if let Some((list_name, key_names)) = route.list
            && !Self::has_pageable_list(&method.output(), list_name, key_names)
        {
            return None;
        }

        Some(Self { operation, route, method, wrappers, input, path_fields, other_fields })
    }

    /// Pairs each `{name}` in a URL path with the field that it sets: `scalar_field` if there is
    /// one, or else the field of `input` with that name.
    fn resolve_path_fields(
        path: &'static str,
        input: &MessageDescriptor,
        scalar_field: Option<&FieldDescriptor>,
    ) -> Option<Vec<(&'static str, FieldDescriptor)>> {
        let mut path_fields = Vec::new();
        for segment in path.split('/') {
            if let Some(after_brace) = segment.strip_prefix('{')
                && let Some(name) = after_brace.strip_suffix('}')
            {
                let field = scalar_field.cloned().or(input.get_field_by_name(name))?;
                path_fields.push((name, field));
            }
        }
        Some(path_fields)
    }

    /// Returns true if `reply` has the named list, and its keys are strings or unsigned integers.
    fn has_pageable_list(reply: &MessageDescriptor, list_name: &str, key_names: &[&str]) -> bool {
        let Some(list) = reply.get_field_by_name(list_name).filter(FieldDescriptor::is_list) else {
            return false;
        };
        let item_kind = list.kind();
        key_names.iter().all(|name| {
            let key = item_kind.as_message().and_then(|item| item.get_field_by_name(name));
            key.is_some_and(|key| matches!(key.kind(), Kind::String | Kind::Uint32 | Kind::Uint64))
        })
    }

    /// Returns true if the other fields are in the body, and false if they are in the query.
    pub(super) fn has_body(&self) -> bool {
        matches!(self.route.verb, "POST" | "PUT") && !self.other_fields.is_empty()
    }

    /// Builds the gRPC request from the parts of an HTTP request. `path` holds the values of the
    /// placeholders in the route's URL, in the order of `self.path_fields`.
    pub(super) fn build_request(
        &self,
        path: Vec<String>,
        query: BTreeMap<String, String>,
        body: &[u8],
    ) -> Result<DynamicMessage, ApiProblem> {
        // Collect the fields from the body, the query and the path in one JSON object.
        let mut fields = self.parse_body(body)?;
        for (name, text) in query {
            let value = self.parse_query_parameter(&name, &text)?;
            fields.insert(name, value);
        }

        // The body may repeat a value from the path, but must not contradict it.
        for ((name, field), text) in self.path_fields.iter().zip(path) {
            let body_value = fields.insert(field.name().to_owned(), json!(text));
            if body_value.is_some_and(|value| value != text) {
                return Err(ApiProblem::invalid(format!(
                    "`{name}` in the body differs from the path; leave it out"
                )));
            }
        }

        // A route may fill only a nested message of the gRPC request. Wrap that message in the
        // enclosing ones, innermost first.
        let mut message = self.deserialize_input(fields)?;
        for field in self.wrappers.iter().rev() {
            let mut wrapper = DynamicMessage::new(field.parent_message().clone());
            wrapper.set_field(field, prost_reflect::Value::Message(message));
            message = wrapper;
        }
        Ok(message)
    }

    /// Parses the body as a JSON object, which must be empty if the operation takes no body.
    fn parse_body(&self, body: &[u8]) -> Result<Map<String, Value>, ApiProblem> {
        if body.is_empty() && !self.has_body() {
            return Ok(Map::new());
        }

        let fields: Map<String, Value> = serde_json::from_slice(body).map_err(|error| {
            ApiProblem::invalid(format!("the body must be a JSON object: {error}"))
        })?;
        if !self.has_body()
            && let Some(name) = fields.keys().next()
        {
            return Err(ApiProblem::invalid(format!(
                "unknown field `{name}`; this operation takes no body"
            )));
        }
        Ok(fields)
    }

    /// Converts a query parameter to JSON. An operation that has a body accepts no parameters.
    fn parse_query_parameter(&self, name: &str, text: &str) -> Result<Value, ApiProblem> {
        let field = match self.other_fields.iter().find(|field| field.name() == name) {
            Some(field) if !self.has_body() => field,
            _ => return Err(ApiProblem::invalid(format!("unknown query parameter `{name}`"))),
        };
        match text.parse::<bool>() {
            Ok(flag) if field.kind() == Kind::Bool => Ok(Value::Bool(flag)),
            _ => Ok(json!(text)),
        }
    }

    /// Converts JSON fields to the input message. An error names the field at fault.
    fn deserialize_input(&self, fields: Map<String, Value>) -> Result<DynamicMessage, ApiProblem> {
        let mut track = serde_path_to_error::Track::new();
        let deserializer =
            serde_path_to_error::Deserializer::new(Value::Object(fields), &mut track);
        let parsed = DynamicMessage::deserialize(self.input.clone(), deserializer);
        parsed.map_err(|error| match track.path().to_string().as_str() {
            // This is the path of the whole message.
            "." => ApiProblem::invalid(error.to_string()),
            path => ApiProblem::invalid(format!("{path}: {error}")),
        })
    }
}
