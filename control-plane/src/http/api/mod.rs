//! Serves the JSON API under `/api/v1`.
//!
//! Each request becomes a call to this node's own gRPC service, which authorizes it and forwards it to the leader. The
//! API therefore has no rights and no rules of its own.

mod codec;
mod endpoint;
mod openapi;
mod pages;
mod problem;

use std::collections::BTreeMap;
use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

use axum::body::{Body, Bytes};
use axum::extract::{FromRequestParts, RawPathParams, Request};
use axum::http::{HeaderMap, Method, StatusCode, header};
use axum::response::{IntoResponse, Response};
use axum::routing::{MethodFilter, get, on};
use axum::{Json, Router};
use codec::{DynamicCodec, to_json};
use endpoint::ApiEndpoint;
use openapi::{IDEMPOTENCY_KEY_BYTES_MAX, PREFIX, STREAM_MEDIA_TYPE};
use pages::PageRequest;
use problem::ApiProblem;
use prost_reflect::DynamicMessage;
use serde_json::json;
use tonic::metadata::MetadataMap;
use tonic::service::Routes;
use tonic::{Status, Streaming};
use writ_node::idempotent_retry::REQUEST_ID_HEADER;
use writ_proto::GRPC_MESSAGE_BYTES_MAX;

use crate::auth::{Authenticator, PresentedCredentials};
use crate::ids::request_id_for_idempotency_key;

/// A silent stream gets an empty line this often, because the listener and proxies close idle connections.
const KEEP_ALIVE_INTERVAL: Duration = Duration::from_secs(15);

struct RouteHandler {
    endpoint: ApiEndpoint,
    services: Routes,
    authenticator: Authenticator,
}

/// Returns the API's routes. Fails with the id of a route that is wrong in the table.
pub(crate) fn router(
    services: &Routes,
    authenticator: &Authenticator,
) -> Result<Router, &'static str> {
    let endpoints = endpoint::resolve_all()?;
    let document = Bytes::from(openapi::build_document(&endpoints).to_string());
    let document_response = ([(header::CONTENT_TYPE, "application/json")], document);

    // Serve the OpenAPI document, and give each endpoint a handler whose replies are not cached.
    let mut router = Router::new().route("/openapi.json", get(document_response));
    for endpoint in endpoints {
        let route = endpoint.route;
        let method = route.verb.parse::<Method>().map_err(|_| route.id)?;
        let method_filter = MethodFilter::try_from(method).map_err(|_| route.id)?;

        let handler = Arc::new(RouteHandler {
            endpoint,
            services: services.clone(),
            authenticator: authenticator.clone(),
        });
        let serve = move |request| async move {
            let response = handler.handle_request(request).await;
            ([(header::CACHE_CONTROL, "no-store")], response)
        };
        router = router.route(route.path, on(method_filter, serve));
    }

    // An unknown path or method gets an error that points to the document.
    let refuse_with = |status, code| {
        move || async move {
            let detail = format!("there is no such operation; {PREFIX}/openapi.json lists them");
            ApiProblem::new(status, code, detail)
        }
    };
    let not_found = refuse_with(StatusCode::NOT_FOUND, "not_found");
    let method_not_allowed = refuse_with(StatusCode::METHOD_NOT_ALLOWED, "method_not_allowed");
    let router = router.fallback(not_found).method_not_allowed_fallback(method_not_allowed);
    Ok(Router::new().nest(PREFIX, router))
}

/// Returns the headers that are passed on. A cookie never is, and a client cannot set this cluster's own headers.
fn forwarded_metadata(headers: &HeaderMap) -> Result<MetadataMap, ApiProblem> {
    let mut passed: HeaderMap = headers
        .get(header::AUTHORIZATION)
        .map(|it| (header::AUTHORIZATION, it.clone()))
        .into_iter()
        .collect();
    if let Some(key) = headers.get("idempotency-key") {
        let invalid = || {
            ApiProblem::invalid(format!(
                "Idempotency-Key must have 1 to {IDEMPOTENCY_KEY_BYTES_MAX} bytes"
            ))
        };
        if !(1..=IDEMPOTENCY_KEY_BYTES_MAX).contains(&key.len()) {
            return Err(invalid());
        }

        let id = request_id_for_idempotency_key(key.as_bytes()).parse().ok();
        passed.insert(REQUEST_ID_HEADER, id.ok_or_else(invalid)?);
    }
    Ok(MetadataMap::from_headers(passed))
}

async fn read_body(headers: &HeaderMap, body: Body, bytes_max: usize) -> Result<Bytes, ApiProblem> {
    let too_large =
        |_| Status::out_of_range(format!("the body exceeds the limit of {bytes_max} bytes"));
    let body = axum::body::to_bytes(body, bytes_max).await.map_err(too_large)?;
    let media_type =
        headers.get(header::CONTENT_TYPE).and_then(|it| it.to_str().ok()?.split(';').next());
    if body.is_empty()
        || media_type.is_some_and(|it| it.trim().eq_ignore_ascii_case("application/json"))
    {
        return Ok(body);
    }
    Err(ApiProblem::new(
        StatusCode::UNSUPPORTED_MEDIA_TYPE,
        "unsupported_media_type",
        "send the body with `Content-Type: application/json`",
    ))
}

impl RouteHandler {
    /// Translates an HTTP request into a gRPC call, and the reply into JSON.
    async fn handle_request(&self, request: Request) -> Result<Response, ApiProblem> {
        let ApiEndpoint { operation, method, .. } = &self.endpoint;
        let (mut head, body) = request.into_parts();

        // Authenticate before reading the body, because the size limit depends on the sender.
        let metadata = forwarded_metadata(&head.headers)?;
        let presented = PresentedCredentials { metadata, certificate: None };
        let sender = self.authenticator.authenticate(operation, &presented);
        let size_limit = self.authenticator.request_size_limit(operation, sender)?;
        let body = read_body(&head.headers, body, size_limit.bytes()).await?;
        let (message, page) = self.parse_request(&mut head, &body).await?;

        // Call the gRPC method with the client's credentials.
        let request = tonic::Request::from_parts(presented.metadata, Default::default(), message);
        let grpc_path = operation
            .path()
            .parse()
            .map_err(|_| Status::internal("the method has no valid path"))?;
        let codec = DynamicCodec(method.output());
        let mut client = tonic::client::Grpc::new(self.services.clone())
            .max_decoding_message_size(GRPC_MESSAGE_BYTES_MAX);
        if method.is_server_streaming() {
            let replies = client.server_streaming(request, grpc_path, codec).await?;
            return Ok(stream_json_lines(replies.into_inner()));
        }

        let reply = client.unary(request, grpc_path, codec).await?.into_inner();
        let reply_json = self.reply_to_json(reply, page)?;
        Ok(Json(reply_json).into_response())
    }

    /// Builds the gRPC message from the path, the query and the body. Returns the paging
    /// parameters separately, because this handler does the paging.
    async fn parse_request(
        &self,
        head: &mut axum::http::request::Parts,
        body: &[u8],
    ) -> Result<(DynamicMessage, Option<PageRequest>), ApiProblem> {
        let path_parameters = RawPathParams::from_request_parts(head, &())
            .await
            .map_err(|error| ApiProblem::invalid(error.body_text()))?;
        let path_values = path_parameters.iter().map(|(_, value)| value.to_owned()).collect();

        let query_text = head.uri.query().unwrap_or_default();
        let mut query: BTreeMap<_, _> =
            url::form_urlencoded::parse(query_text.as_bytes()).into_owned().collect();
        let page = if self.endpoint.route.list.is_some() {
            Some(PageRequest::take_from_query(&mut query)?)
        } else {
            None
        };

        let message = self.endpoint.build_request(path_values, query, body)?;
        Ok((message, page))
    }

    /// Converts a reply to JSON. A method returns its whole list, so only `page` of it is kept.
    fn reply_to_json(
        &self,
        mut reply: DynamicMessage,
        page: Option<PageRequest>,
    ) -> Result<serde_json::Value, Status> {
        let Some((page, (list, key_fields))) = page.zip(self.endpoint.route.list) else {
            return to_json(&reply);
        };

        let next_page_token = page.trim_to_page(&mut reply, list, key_fields);
        let mut reply_json = to_json(&reply)?;
        if let Some(object) = reply_json.as_object_mut() {
            object.insert("next_page_token".to_owned(), next_page_token.into());
        }
        Ok(reply_json)
    }
}

/// Sends each message as one line. If the stream fails, its last line is `{"error": PROBLEM}`.
fn stream_json_lines(messages: Streaming<DynamicMessage>) -> Response {
    let lines = futures::stream::unfold(Some(messages), async |messages| {
        let mut messages = messages?;
        let (line, rest) = match tokio::time::timeout(KEEP_ALIVE_INTERVAL, messages.message()).await
        {
            Err(_) => (String::new(), Some(messages)),
            Ok(next) => match next.transpose()?.and_then(|it| to_json(&it)) {
                Ok(value) => (value.to_string(), Some(messages)),
                Err(status) => (json!({"error": ApiProblem::from(status)}).to_string(), None),
            },
        };
        Some((Ok::<_, Infallible>(line + "\n"), rest))
    });
    ([(header::CONTENT_TYPE, STREAM_MEDIA_TYPE)], Body::from_stream(lines)).into_response()
}
