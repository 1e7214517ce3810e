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
    fn resolve(
        pool: &DescriptorPool,
        operation: &'static Operation,
        route: &'static HttpRoute,
    ) -> Option<Self> {
        let service = pool.get_service_by_name(&format!("writ.v1.{}", operation.service))?;
        let method = service.methods().find(|it| it.name() == operation.method)?;

        let mut input = method.input();
        let mut wrappers = Vec::new();
        let mut scalar = None;
        for name in route.field.split_terminator('.') {
            let field = input.get_field_by_name(name)?;
            match field.kind() {
                Kind::Message(inner) => {
                    input = inner;
                    wrappers.push(field);
                }
                _ => scalar = Some(field),
            }
        }

        let names = route.path.split('/').filter_map(|it| it.strip_prefix('{')?.strip_suffix('}'));
        let path_fields: Vec<_> = names
            .map(|name| Some((name, scalar.clone().or(input.get_field_by_name(name))?)))
            .collect::<Option<_>>()?;
        let other_fields = input
            .fields()
            .filter(|field| scalar.is_none() && path_fields.iter().all(|it| it.1 != *field))
            .collect();

        if let Some((list, key)) = route.list {
            let item =
                method.output().get_field_by_name(list).filter(FieldDescriptor::is_list)?.kind();
            for name in key {
                item.as_message()?
                    .get_field_by_name(name)
                    .filter(|it| matches!(it.kind(), Kind::String | Kind::Uint32 | Kind::Uint64))?;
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
        let mut fields: Map<String, Value> = match body {
            [] if !self.has_body() => Map::new(),
            _ => serde_json::from_slice(body).map_err(|error| {
                ApiProblem::invalid(format!("the body must be a JSON object: {error}"))
            })?,
        };
        if !self.has_body()
            && let Some(name) = fields.keys().next()
        {
            return Err(ApiProblem::invalid(format!(
                "unknown field `{name}`; this operation takes no body"
            )));
        }

        for (name, text) in query {
            let field = self.other_fields.iter().find(|it| it.name() == name && !self.has_body());
            let field = field
                .ok_or_else(|| ApiProblem::invalid(format!("unknown query parameter `{name}`")))?;
            let flag = if field.kind() == Kind::Bool { text.parse::<bool>().ok() } else { None };
            fields.insert(name, flag.map_or(json!(text), Value::Bool));
        }

        for ((name, field), text) in self.path_fields.iter().zip(path) {
            if fields.insert(field.name().to_owned(), json!(text)).is_some_and(|it| it != text) {
                return Err(ApiProblem::invalid(format!(
                    "`{name}` in the body differs from the path; leave it out"
                )));
            }
        }

        let mut track = serde_path_to_error::Track::new();
        let parsed = DynamicMessage::deserialize(
            self.input.clone(),
            serde_path_to_error::Deserializer::new(Value::Object(fields), &mut track),
        );
        let inner = parsed.map_err(|error| match track.path().to_string().as_str() {
            "." => ApiProblem::invalid(error.to_string()),
            path => ApiProblem::invalid(format!("{path}: {error}")),
        })?;

        Ok(self.wrappers.iter().rev().fold(inner, |inner, field| {
            let mut outer = DynamicMessage::new(field.parent_message().clone());
            outer.set_field(field, prost_reflect::Value::Message(inner));
            outer
        }))
    }
}
