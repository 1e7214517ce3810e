//! Routes SCIM requests on the leader: reads come from the state, and writes become commands.

use serde_json::{Value, json};
use time::OffsetDateTime;
use time::format_description::well_known::Rfc3339;
use writ_control_core::federation::FederationCommand;
use writ_control_core::scim::query::{DirectoryReader, PAGE_SIZE_MAX, ScimQuery, list_response};
use writ_control_core::scim::schema::{ResourceKind, get_field_ignore_case};
use writ_control_core::scim::{ScimCommand, ScimWrite, scim_refusal};
use writ_control_core::{ActorName, EventHash, Refusal, RefusalKind};
use writ_model::Timestamp;
use writ_proto::v1::{ScimRequest, ScimResponse};

use super::FederationService;
use crate::leader::SubmitError;

const CORE_SCHEMA_URN_PREFIX: &str = "urn:ietf:params:scim:schemas:core:2.0";

const HTTP_OK: u16 = 200;
const HTTP_CREATED: u16 = 201;
const HTTP_NO_CONTENT: u16 = 204;

/// A failed SCIM request.
pub(crate) struct ScimError {
    status: u16,
    scim_type: Option<&'static str>,
    detail: String,
}

impl ScimError {
    pub(crate) fn new(status: u16, detail: impl Into<String>) -> Self {
        Self { status, scim_type: None, detail: detail.into() }
    }

    pub(crate) fn unauthorized() -> Self {
        Self::new(
            401,
            "the SCIM token is missing, revoked or not yet confirmed; see `writ identity-providers list`",
        )
    }
}

impl From<Refusal> for ScimError {
    fn from(refusal: Refusal) -> Self {
        let status = match refusal.kind() {
            RefusalKind::Forbidden => 401,
            RefusalKind::NotFound => 404,
            RefusalKind::Conflict => 409,
            RefusalKind::Invalid => 400,
        };
        let scim_type =
            if let Refusal::Scim { scim_type, .. } = refusal { Some(scim_type) } else { None };
        Self { status, scim_type, detail: refusal.to_string() }
    }
}

impl From<SubmitError> for ScimError {
    fn from(error: SubmitError) -> Self {
        match error {
            SubmitError::Refused(refusal) => refusal.into(),
            other => Self::new(503, other.to_string()),
        }
    }
}

impl From<ScimError> for ScimResponse {
    fn from(ScimError { status, scim_type, detail }: ScimError) -> Self {
        let mut body = json!({
            "schemas": ["urn:ietf:params:scim:api:messages:2.0:Error"],
            "status": status.to_string(), "detail": detail,
        });
        if let Some(scim_type) = scim_type {
            body["scimType"] = json!(scim_type);
        }
        response(status, &body)
    }
}

fn response(status: u16, body: &Value) -> ScimResponse {
    let location =
        if status == 201 { body.pointer("/meta/location").and_then(Value::as_str) } else { None };
    let location = location.unwrap_or_default().to_owned();
    let body = if body.is_null() { String::new() } else { body.to_string() };
    ScimResponse { status: status.into(), body, location }
}

impl FederationService {
    /// Answers a SCIM request. Refusals other than "not found" are recorded in the log.
    pub(crate) async fn handle_scim_request(
        &self,
        bearer: &str,
        request: ScimRequest,
    ) -> ScimResponse {
        // The hash of the bearer token identifies the provider.
        let token = EventHash::digest(bearer.as_bytes());
        let provider = self
            .leader
            .state()
            .credentials
            .federation
            .find_provider_by_scim_token(token)
            .map(|(name, _)| name.clone());

        let command = match &provider {
            Some(name) => format!("provision from {name}"),
            None => "provision".to_owned(),
        };
        let result = match provider {
            Some(_) => self.route_scim_request(token, request).await,
            None => Err(ScimError::unauthorized()),
        };

        // Record the requests that are invalid (400), unauthorized (401) or in conflict (409).
        if let Err(ScimError { status: 400 | 401 | 409, detail, .. }) = &result {
            self.leader.record_anonymous_refusal(command, detail).await;
        }
        result.unwrap_or_else(Into::into)
    }

    /// Dispatches a SCIM request, with which an identity provider reads or changes users and
    /// groups, by its method and path. `token` is the hash of the provider's bearer token.
    async fn route_scim_request(
        &self,
        token: EventHash,
        request: ScimRequest,
    ) -> Result<ScimResponse, ScimError> {
        let base_url = &request.base_url;

        // The path is `ENDPOINT` or `ENDPOINT/ID`. An empty id stands for the whole collection.
        let path = request.path.trim_matches('/');
        let (endpoint, id) = path.split_once('/').unwrap_or((path, ""));

        // `kind` is set for the endpoints `Users` and `Groups`. Any other endpoint either searches
        // both kinds or describes the service.
        let kind =
            ResourceKind::ALL.into_iter().find(|kind| endpoint == format!("{}s", kind.name()));

        let body = match (request.method.as_str(), kind) {
            ("POST", None) if endpoint == ".search" => {
                self.search_resources(token, &request, &ResourceKind::ALL).await?
            }
            (method, None) => serve_discovery(method, base_url, endpoint, id)?,
            ("GET", Some(kind)) => {
                let query = parse_url_query(&request);
                self.read_resources(token, base_url, vec![kind], id.to_owned(), query).await?
            }
            ("POST", Some(kind)) if id == ".search" => {
                self.search_resources(token, &request, &[kind]).await?
            }
            // A write chooses its own status code, whereas all reads answer with 200.
            (_, Some(kind)) => return self.write_resource(token, &request, kind, id).await,
        };
        Ok(response(HTTP_OK, &body))
    }

    /// Lists the resources of these `kinds` that match the query in the request's body.
    async fn search_resources(
        &self,
        token: EventHash,
        request: &ScimRequest,
        kinds: &[ResourceKind],
    ) -> Result<Value, ScimError> {
        let query = parse_query(&parse_json_body(request)?);
        let whole_collection = String::new();
        self.read_resources(token, &request.base_url, kinds.to_vec(), whole_collection, query).await
    }

    /// Handles a SCIM request that creates a user or group, or that replaces, patches or deletes
    /// the one with `id`. `id` is empty if the URL names the whole collection. `token` is the hash
    /// of the identity provider's bearer token.
    ///
    /// The answer shows the resource as it is stored, unless its status is 204 (No Content).
    async fn write_resource(
        &self,
        token: EventHash,
        request: &ScimRequest,
        kind: ResourceKind,
        id: &str,
    ) -> Result<ScimResponse, ScimError> {
        let parse_body = || parse_json_body(request);
        let (status, id, write) = match (request.method.as_str(), id) {
            ("POST", "") => {
                (HTTP_CREATED, self.new_retry_stable_id("scim"), ScimWrite::Create(parse_body()?))
            }
            // POST is valid only on a collection, and the other methods only on one resource.
            ("POST", _) | (_, "") => return Err(method_not_allowed_error()),
            ("PUT", _) => (HTTP_OK, id.to_owned(), ScimWrite::Replace(parse_body()?)),
            // Returning all members after each change would make a large sync quadratic.
            ("PATCH", _) if kind == ResourceKind::Group => {
                (HTTP_NO_CONTENT, id.to_owned(), ScimWrite::Patch(parse_body()?))
            }
            ("PATCH", _) => (HTTP_OK, id.to_owned(), ScimWrite::Patch(parse_body()?)),
            ("DELETE", _) => (HTTP_NO_CONTENT, id.to_owned(), ScimWrite::Delete),
            _ => return Err(method_not_allowed_error()),
        };

        let change = ScimCommand { token, kind, id: id.clone(), write };
        let command = FederationCommand::Provision { request: change };
        self.leader.submit(ActorName::System, command.into()).await?;

        if status == HTTP_NO_CONTENT {
            return Ok(response(status, &Value::Null));
        }
        let query = parse_url_query(request);
        let resource = self.read_resources(token, &request.base_url, vec![kind], id, query).await?;
        Ok(response(status, &resource))
    }

    /// Returns the resource with this id, or a list if the id is empty. A filter may read the whole
    /// directory, so this runs on a blocking thread.
    async fn read_resources(
        &self,
        token: EventHash,
        base_url: &str,
        kinds: Vec<ResourceKind>,
        id: String,
        query: ScimQuery,
    ) -> Result<Value, ScimError> {
        let state = self.leader.state();
        let base_url = base_url.to_owned();

        let read = move || {
            let federation = &state.credentials.federation;
            let (_, provider) = federation
                .find_provider_by_scim_token(token)
                .ok_or_else(ScimError::unauthorized)?;
            let reader = DirectoryReader {
                directory: &provider.directory,
                principals: &state.principals,
                base_url: &base_url,
                format_time,
            };

            let resources = match kinds[..] {
                [kind] if !id.is_empty() => reader.get(kind, &id, &query)?,
                _ => reader.list(&kinds, &query)?,
            };
            Ok(resources)
        };

        match tokio::task::spawn_blocking(read).await {
            Ok(result) => result,
            Err(task_error) => Err(ScimError::new(500, task_error.to_string())),
        }
    }
}

fn method_not_allowed_error() -> ScimError {
    ScimError::new(405, "this endpoint does not support the method")
}

fn format_time(at: Timestamp) -> String {
    let time = OffsetDateTime::from_unix_timestamp(at.seconds()).ok();
    time.and_then(|time| time.format(&Rfc3339).ok()).unwrap_or_default()
}

/// Parses the request's body as JSON.
fn parse_json_body(request: &ScimRequest) -> Result<Value, Refusal> {
    serde_json::from_slice(&request.body)
        .map_err(|error| scim_refusal("invalidSyntax", error.to_string()))
}

/// Parses the query parameters in the request's URL.
fn parse_url_query(request: &ScimRequest) -> ScimQuery {
    let pairs = url::form_urlencoded::parse(request.query.as_bytes());
    let parameters: Value = pairs.map(|(name, value)| (name, value.into_owned())).collect();
    parse_query(&parameters)
}

/// Reads the parameters of a query string or of a `SearchRequest`.
fn parse_query(parameters: &Value) -> ScimQuery {
    let number = |name| {
        let value = get_field_ignore_case(parameters, name)?;
        let number = value.as_i64().or_else(|| value.as_str()?.parse().ok())?;
        usize::try_from(number.max(0)).ok()
    };
    let list = |name| match get_field_ignore_case(parameters, name) {
        Some(Value::String(text)) => text.split(',').map(|it| it.trim().to_owned()).collect(),
        other => other.and_then(|it| serde_json::from_value(it.clone()).ok()).unwrap_or_default(),
    };
    ScimQuery {
        filter: get_field_ignore_case(parameters, "filter")
            .map(|it| it.as_str().unwrap_or_default().to_owned()),
        start_index: number("startIndex"),
        count: number("count"),
        attributes: list("attributes"),
        excluded_attributes: list("excludedAttributes"),
    }
}

/// Answers the endpoints that describe the service (RFC 7644, section 4). An empty `id` asks for
/// the whole endpoint.
fn serve_discovery(
    method: &str,
    base_url: &str,
    endpoint: &str,
    id: &str,
) -> Result<Value, ScimError> {
    let not_found = || ScimError::new(404, "there is no such endpoint or resource");
    let descriptions =
        ResourceKind::ALL.map(|kind| describe_resource_kind(base_url, endpoint, kind));
    let unsupported = json!({ "supported": false });

    match (endpoint, id) {
        ("ServiceProviderConfig" | "Schemas" | "ResourceTypes", _) if method != "GET" => {
            Err(method_not_allowed_error())
        }
        ("ServiceProviderConfig", "") => Ok(json!({
            "schemas": [format!("{CORE_SCHEMA_URN_PREFIX}:ServiceProviderConfig")],
            "patch": { "supported": true },
            "changePassword": unsupported,
            "sort": unsupported,
            "etag": unsupported,
            "filter": { "supported": true, "maxResults": PAGE_SIZE_MAX },
            "bulk": { "supported": false, "maxOperations": 0, "maxPayloadSize": 0 },
            "authenticationSchemes": [{
                "type": "oauthbearertoken", "name": "Bearer token",
                "description": "A token from `writ identity-providers scim-token`",
            }],
            "meta": discovery_meta(base_url, endpoint, endpoint),
        })),
        ("Schemas" | "ResourceTypes", "") => {
            // All descriptions fit on one page, and SCIM counts from one.
            let start_index = 1;
            Ok(list_response(&descriptions, descriptions.len(), start_index))
        }
        ("Schemas" | "ResourceTypes", _) => {
            // A schema's id is a URN, whose colons may be percent-encoded.
            let id = id.replace("%3A", ":");
            descriptions
                .into_iter()
                .find(|description| description["id"] == id)
                .ok_or_else(not_found)
        }
        _ => Err(not_found()),
    }
}

/// Describes `kind` as a schema for the `Schemas` endpoint, and as a resource type otherwise.
fn describe_resource_kind(base_url: &str, endpoint: &str, kind: ResourceKind) -> Value {
    match endpoint {
        "Schemas" => json!({
            "schemas": [format!("{CORE_SCHEMA_URN_PREFIX}:Schema")],
            "id": kind.urn(),
            "name": kind.name(),
            "attributes": kind.describe_attributes(),
            "meta": discovery_meta(base_url, "Schema", &format!("Schemas/{}", kind.urn())),
        }),
        _ => json!({
            "schemas": [format!("{CORE_SCHEMA_URN_PREFIX}:ResourceType")],
            "id": kind.name(),
            "name": kind.name(),
            "endpoint": format!("/{}s", kind.name()),
            "schema": kind.urn(),
            "meta": discovery_meta(base_url, "ResourceType", &format!("ResourceTypes/{}", kind.name())),
        }),
    }
}

/// Returns the `meta` attribute of the description at `path`.
fn discovery_meta(base_url: &str, resource_type: &str, path: &str) -> Value {
    json!({ "resourceType": resource_type, "location": format!("{base_url}/{path}") })
}
