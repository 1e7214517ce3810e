//! Serves `/scim/v2`. Each request becomes a call to this node's own gRPC service, which forwards
//! it to the leader.

use std::sync::Arc;

use axum::Router;
use axum::extract::{Request, State};
use axum::http::{HeaderValue, StatusCode, header};
use axum::response::{IntoResponse, Response};
use axum::routing::any;
use tonic::metadata::MetadataMap;
use tonic::service::Routes;
use writ_proto::v1::admin_service_client::AdminServiceClient;
use writ_proto::{GRPC_MESSAGE_BYTES_MAX, v1};

use crate::auth::caller::has_scim_token;
use crate::federation::ScimError;
use crate::leader::LeaderHandle;

/// The path of the SCIM service.
const PREFIX: &str = "/scim/v2";
/// The maximum size of a request body, in bytes. It fits a group with the most members allowed.
const BODY_BYTES_MAX: usize = 6 * 1024 * 1024;

#[derive(Clone)]
struct ScimGateway {
    admin: Routes,
    leader: Arc<LeaderHandle>,
    scheme: &'static str,
}

/// Returns the routes of the SCIM service. `scheme` is used in the URLs of resources.
pub(crate) fn router(admin: Routes, leader: Arc<LeaderHandle>, scheme: &'static str) -> Router {
    let gateway = ScimGateway { admin, leader, scheme };
    Router::new().route(&format!("{PREFIX}/{{*path}}"), any(handle_request)).with_state(gateway)
}

async fn handle_request(State(gateway): State<ScimGateway>, request: Request) -> Response {
    let v1::ScimResponse { status, body, location } =
        gateway.forward_to_grpc(request).await.unwrap_or_else(Into::into);
    let status = u16::try_from(status).ok().and_then(|code| StatusCode::from_u16(code).ok());
    let status = status.unwrap_or(StatusCode::INTERNAL_SERVER_ERROR);
    let mut response =
        (status, [(header::CONTENT_TYPE, "application/scim+json")], body).into_response();
    if let Some(location) = HeaderValue::try_from(location).ok().filter(|it| !it.is_empty()) {
        response.headers_mut().insert(header::LOCATION, location);
    }
    if status == StatusCode::UNAUTHORIZED {
        response.headers_mut().insert(header::WWW_AUTHENTICATE, HeaderValue::from_static("Bearer"));
    }
    response
}

impl ScimGateway {
    /// Passes a SCIM request to the gRPC service, and returns the service's answer.
    async fn forward_to_grpc(self, request: Request) -> Result<v1::ScimResponse, ScimError> {
        let (head, body) = request.into_parts();

        // Only the token is passed on, so that a client cannot set this cluster's own headers.
        let mut headers = axum::http::HeaderMap::new();
        if let Some(token) = head.headers.get(header::AUTHORIZATION) {
            headers.insert(header::AUTHORIZATION, token.clone());
        }
        let metadata = MetadataMap::from_headers(headers);

        // Without a valid token the body is not read, and the call only records the refusal.
        if !has_scim_token(&metadata, &self.leader.state()) {
            let _ = self.call_service(metadata, v1::ScimRequest::default()).await;
            return Err(ScimError::unauthorized());
        }

        let too_large =
            |_| ScimError::new(413, "the request is too large; send fewer members at once");
        let host = head.headers.get(header::HOST).and_then(|host| host.to_str().ok());
        let message = v1::ScimRequest {
            method: head.method.to_string(),
            base_url: format!("{}://{}{PREFIX}", self.scheme, host.unwrap_or("localhost")),
            path: head.uri.path().strip_prefix(PREFIX).unwrap_or_default().to_owned(),
            query: head.uri.query().unwrap_or_default().to_owned(),
            body: axum::body::to_bytes(body, BODY_BYTES_MAX).await.map_err(too_large)?.into(),
        };
        self.call_service(metadata, message).await
    }

    /// Calls the gRPC service, and converts a failure of the call to a SCIM error.
    async fn call_service(
        self,
        metadata: MetadataMap,
        message: v1::ScimRequest,
    ) -> Result<v1::ScimResponse, ScimError> {
        let mut client =
            AdminServiceClient::new(self.admin).max_decoding_message_size(GRPC_MESSAGE_BYTES_MAX);
        let request = tonic::Request::from_parts(metadata, Default::default(), message);
        match client.scim(request).await {
            Ok(reply) => Ok(reply.into_inner()),
            Err(status) if status.code() == tonic::Code::Unauthenticated => {
                Err(ScimError::unauthorized())
            }
            Err(status) => Err(ScimError::new(503, status.message())),
        }
    }
}
