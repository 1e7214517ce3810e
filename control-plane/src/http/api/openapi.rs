//! Generates the OpenAPI document from the routes and the descriptors.

use std::collections::BTreeMap;

use prost_reflect::{FieldDescriptor, FileDescriptor, Kind, MessageDescriptor};
use serde_json::{Value, json};

use super::endpoint::ApiEndpoint;
use super::pages::{DEFAULT_PAGE_ITEMS, PAGE_ITEMS_MAX};
use super::problem;
use crate::operations::Credential;

pub(super) const PREFIX: &str = "/api/v1";
pub(super) const STREAM_MEDIA_TYPE: &str = "application/x-ndjson";
pub(super) const IDEMPOTENCY_KEY_BYTES_MAX: usize = 255;
const ERROR_STATUSES: [&str; 11] =
    ["400", "401", "403", "404", "409", "413", "415", "429", "500", "503", "504"];

/// Returns the OpenAPI document that describes `endpoints`.
pub(super) fn build_document(endpoints: &[ApiEndpoint]) -> Value {
    // Describe the operations, by path and then by HTTP method.
    let mut schemas = SchemaSet::default();
    let mut paths = BTreeMap::<_, BTreeMap<_, _>>::new();
    for endpoint in endpoints {
        let operations = paths.entry(endpoint.route.path).or_default();
        let verb = endpoint.route.verb.to_lowercase();
        operations.insert(verb, schemas.describe_operation(endpoint));
    }

    // The two shared responses have the fields of an error. A pending change also has the ID of
    // its approval request.
    let text_schema = |description: &str| json!({"type": "string", "description": description});
    let error_fields = json!({
        "title": text_schema("The name of the HTTP status."),
        "status": {"type": "integer", "description": "The HTTP status."},
        "code": text_schema("The kind of error, for programs."),
        "detail": text_schema("The cause and the next step, for people."),
    });
    let approval_field = text_schema("The ID of the request.");
    let pending_fields = with_field(error_fields.clone(), "approval", Some(approval_field));

    let pending_schema = json!({
        "type": "object",
        "properties": pending_fields,
        "required": ["detail", "approval"],
    });
    let error_schema = json!({
        "type": "object",
        "properties": error_fields,
        "required": ["title", "status", "code", "detail"],
    });
    let pending_reference = schemas.add_and_reference("PendingChange", pending_schema);
    let error_reference = schemas.add_and_reference("Problem", error_schema);

    json!({
        "openapi": "3.1.0",
        "info": {"title": "Writ API", "version": "1"},
        "servers": [{"url": PREFIX}],
        "security": [{"token": []}],
        "paths": paths,
        "components": {
            "securitySchemes": {"token": {"type": "http", "scheme": "bearer"}},
            "responses": {
                "Problem": {
                    "description": "An error.",
                    "content": {problem::MEDIA_TYPE: {"schema": error_reference}},
                },
                "PendingChange": {
                    "description": "The change waits for a second administrator.",
                    "content": {"application/json": {"schema": pending_reference}},
                },
            },
            "schemas": schemas.0,
        },
    })
}

/// Returns the comment of the definition at `path` as one line.
fn proto_comment(file: &FileDescriptor, path: &[i32]) -> String {
    let mut locations =
        file.file_descriptor_proto().source_code_info.iter().flat_map(|it| &it.location);
    let texts = locations
        .find(|it| it.path == path)
        .map(|it| [it.leading_comments(), it.trailing_comments()]);
    texts.into_iter().flatten().flat_map(str::split_whitespace).collect::<Vec<_>>().join(" ")
}

fn with_field(mut object: Value, key: &str, value: Option<impl Into<Value>>) -> Value {
    if let Some((object, value)) = object.as_object_mut().zip(value) {
        object.insert(key.to_owned(), value.into());
    }
    object
}

fn with_description(schema: Value, text: &str) -> Value {
    with_field(schema, "description", Some(text.trim()).filter(|it| !it.is_empty()))
}

fn describe_parameter(place: &str, name: &str, schema: &Value) -> Value {
    json!({"in": place, "name": name, "required": place == "path", "schema": schema})
}

/// The named schemas that the operations use.
#[derive(Default)]
struct SchemaSet(BTreeMap<String, Value>);

impl SchemaSet {
    /// Adds a schema, and returns a reference to it.
    fn add_and_reference(&mut self, name: &str, schema: Value) -> Value {
        self.0.insert(name.to_owned(), schema);
        json!({"$ref": format!("#/components/schemas/{name}")})
    }

    /// Returns the OpenAPI operation object for `endpoint`, and adds the schemas that it refers to.
    fn describe_operation(&mut self, endpoint: &ApiEndpoint) -> Value {
        let ApiEndpoint { operation, route, .. } = endpoint;

        // The first sentence is the summary. The description has the rest and the permitted groups.
        let (summary, details) = route.description.split_once('.').unwrap_or_default();
        let mut description = details.to_owned();
        if let Some(groups) = operation.groups
            && !groups.is_empty()
        {
            description += &format!(" For `{}`.", groups.join("`, `"));
        }

        let responses = self.describe_responses(endpoint);
        let request_body = self.describe_request_body(endpoint);
        let parameters = self.describe_parameters(endpoint);
        let mut object = json!({
            "operationId": route.id,
            "tags": [route.path.split('/').nth(1)],
            "summary": summary,
            "parameters": parameters,
            "responses": responses,
        });

        // An operation whose credential is in the message needs no bearer token.
        if operation.credential == Credential::InMessage {
            object = with_field(object, "security", Some(json!([])));
        }
        object = with_field(object, "requestBody", request_body);
        with_description(object, &description)
    }

    /// Returns the OpenAPI descriptions of an endpoint's responses, by HTTP status.
    fn describe_responses(&mut self, endpoint: &ApiEndpoint) -> BTreeMap<&'static str, Value> {
        let ApiEndpoint { route, method, .. } = endpoint;

        // The reply of a paged list has an extra field for the token of the next page.
        let page_token_schema = json!({
            "type": "string",
            "description": "the `page_token` of the next page; empty: this is the last one",
        });
        let page_token = route.list.is_some().then_some(page_token_schema);
        let reply_schema = self.message_schema(&method.output(), page_token);
        let (media_type, success_text) = if method.is_server_streaming() {
            (STREAM_MEDIA_TYPE, "One object on each line.")
        } else {
            ("application/json", "Success.")
        };
        let success =
            json!({"description": success_text, "content": {media_type: {"schema": reply_schema}}});

        // Any call can fail. A call that is not a GET can also wait for an approval (202).
        let mut responses = BTreeMap::new();
        for status in ERROR_STATUSES {
            responses.insert(status, json!({"$ref": "#/components/responses/Problem"}));
        }
        responses.insert("200", success);
        if route.verb != "GET" {
            responses.insert("202", json!({"$ref": "#/components/responses/PendingChange"}));
        }
        responses
    }

    /// Describes an endpoint's body, which has the fields of the input that the path does not set.
    fn describe_request_body(&mut self, endpoint: &ApiEndpoint) -> Option<Value> {
        if !endpoint.has_body() {
            return None;
        }
        let schema = if endpoint.path_fields.is_empty() {
            self.message_schema(&endpoint.input, None)
        } else {
            self.object_schema(endpoint.other_fields.iter().cloned(), None)
        };
        Some(json!({"required": true, "content": {"application/json": {"schema": schema}}}))
    }

    /// Returns the OpenAPI descriptions of an endpoint's path, query and header parameters.
    fn describe_parameters(&mut self, endpoint: &ApiEndpoint) -> Vec<Value> {
        let mut parameters = Vec::new();
        for (name, field) in &endpoint.path_fields {
            let schema = self.type_schema(&field.kind());
            parameters.push(describe_parameter("path", name, &schema));
        }

        // Without a body, the fields that are not in the path are query parameters.
        if !endpoint.has_body() {
            for field in &endpoint.other_fields {
                let schema = self.field_schema(field);
                parameters.push(describe_parameter("query", field.name(), &schema));
            }
        }

        // A list is returned in pages.
        if endpoint.route.list.is_some() {
            let size_schema = json!({
                "type": "integer",
                "minimum": 1,
                "maximum": PAGE_ITEMS_MAX,
                "default": DEFAULT_PAGE_ITEMS,
            });
            parameters.push(describe_parameter("query", "page_size", &size_schema));
            parameters.push(describe_parameter("query", "page_token", &json!({"type": "string"})));
        }

        // A call that can change something accepts a key that makes a retry safe.
        if endpoint.route.verb != "GET" {
            let key_schema =
                json!({"type": "string", "minLength": 1, "maxLength": IDEMPOTENCY_KEY_BYTES_MAX});
            parameters.push(describe_parameter("header", "Idempotency-Key", &key_schema));
        }

        parameters
    }

    fn object_schema(
        &mut self,
        fields: impl Iterator<Item = FieldDescriptor>,
        page_token: Option<Value>,
    ) -> Value {
        let properties = fields.map(|it| (it.name().to_owned(), self.field_schema(&it))).collect();
        json!({"type": "object", "properties": with_field(properties, "next_page_token", page_token), "additionalProperties": false})
    }

    fn message_schema(&mut self, message: &MessageDescriptor, page_token: Option<Value>) -> Value {
        let mut text = proto_comment(&message.parent_file(), message.path());
        for choice in message.oneofs().filter(|it| it.fields().len() > 1) {
            let names: Vec<_> = choice.fields().map(|it| it.name().to_owned()).collect();
            text += &format!(" It has one of `{}`.", names.join("`, `"));
        }
        let schema = with_description(self.object_schema(message.fields(), page_token), &text);
        self.add_and_reference(message.name(), schema)
    }

    fn field_schema(&mut self, field: &FieldDescriptor) -> Value {
        let schema = match field.kind() {
            Kind::Message(entry) if field.is_map() => {
                json!({"type": "object", "additionalProperties": self.type_schema(&entry.map_entry_value_field().kind())})
            }
            kind if field.is_list() => json!({"type": "array", "items": self.type_schema(&kind)}),
            kind => self.type_schema(&kind),
        };
        with_description(schema, &proto_comment(&field.parent_file(), field.path()))
    }

    /// Returns the JSON schema of a protobuf type. For a message or an enum, this is a reference.
    fn type_schema(&mut self, kind: &Kind) -> Value {
        match kind {
            Kind::Double | Kind::Float => json!({"type": "number"}),
            Kind::Int32 | Kind::Sint32 | Kind::Sfixed32 => {
                json!({"type": "integer", "format": "int32"})
            }
            Kind::Int64 | Kind::Sint64 | Kind::Sfixed64 => {
                json!({"type": "integer", "format": "int64"})
            }
            Kind::Uint32 | Kind::Fixed32 => {
                json!({"type": "integer", "format": "int64", "minimum": 0, "maximum": u32::MAX})
            }
            Kind::Uint64 | Kind::Fixed64 => {
                json!({"type": "integer", "format": "uint64", "minimum": 0})
            }
            Kind::Bool => json!({"type": "boolean"}),
            Kind::String => json!({"type": "string"}),
            Kind::Bytes => json!({"type": "string", "format": "byte"}),
            Kind::Message(message) => self.message_schema(message, None),
            Kind::Enum(choices) => {
                let names: Vec<_> =
                    choices.values().map(|choice| choice.name().to_owned()).collect();
                self.add_and_reference(choices.name(), json!({"type": "string", "enum": names}))
            }
        }
    }
}
