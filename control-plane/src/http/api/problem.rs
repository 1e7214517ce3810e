//! Errors as problem details (RFC 9457).

use axum::http::{StatusCode, header};
use axum::response::{AppendHeaders, IntoResponse, Response};
use serde::Serialize;
use tonic::{Code, Status};
use writ_proto::approvals::APPROVAL_METADATA_KEY;

pub(super) const MEDIA_TYPE: &str = "application/problem+json";

/// The body of an error response, or of the response to a change that waits for approval.
#[derive(Debug, Serialize)]
pub(super) struct ApiProblem {
    title: &'static str,
    status: u16,
    code: &'static str,
    detail: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    approval: Option<String>,
}

impl ApiProblem {
    pub(super) fn new(status: StatusCode, code: &'static str, detail: impl Into<String>) -> Self {
        let title = status.canonical_reason().unwrap_or_default();
        Self { title, status: status.as_u16(), code, detail: detail.into(), approval: None }
    }

    pub(super) fn invalid(detail: impl Into<String>) -> Self {
        Status::invalid_argument(detail).into()
    }
}

impl From<Status> for ApiProblem {
    fn from(status: Status) -> Self {
        // A change that waits for a second administrator is a gRPC error with the request's id in
        // its metadata. Over HTTP it is "202 Accepted", whatever the gRPC code is.
        let approval = status
            .metadata()
            .get(APPROVAL_METADATA_KEY)
            .and_then(|value| value.to_str().ok())
            .filter(|id| !id.is_empty());

        let (http_status, code) = match status.code() {
            _ if approval.is_some() => (StatusCode::ACCEPTED, "approval_required"),
            Code::InvalidArgument => (StatusCode::BAD_REQUEST, "invalid_request"),
            Code::Unauthenticated => (StatusCode::UNAUTHORIZED, "unauthenticated"),
            Code::PermissionDenied => (StatusCode::FORBIDDEN, "permission_denied"),
            Code::NotFound => (StatusCode::NOT_FOUND, "not_found"),
            Code::FailedPrecondition | Code::AlreadyExists | Code::Aborted => {
                (StatusCode::CONFLICT, "conflict")
            }
            Code::OutOfRange => (StatusCode::PAYLOAD_TOO_LARGE, "too_large"),
            Code::ResourceExhausted => (StatusCode::TOO_MANY_REQUESTS, "too_many_requests"),
            Code::Unavailable | Code::Unimplemented => {
                (StatusCode::SERVICE_UNAVAILABLE, "unavailable")
            }
            Code::Unknown | Code::DeadlineExceeded | Code::Cancelled => {
                (StatusCode::GATEWAY_TIMEOUT, "outcome_unknown")
            }
            Code::Internal | Code::DataLoss | Code::Ok => {
                (StatusCode::INTERNAL_SERVER_ERROR, "internal")
            }
        };

        Self {
            approval: approval.map(str::to_owned),
            ..Self::new(http_status, code, status.message())
        }
    }
}

impl IntoResponse for ApiProblem {
    fn into_response(self) -> Response {
        let status = StatusCode::from_u16(self.status).unwrap_or(StatusCode::INTERNAL_SERVER_ERROR);
        let challenge =
            (status == StatusCode::UNAUTHORIZED).then_some((header::WWW_AUTHENTICATE, "Bearer"));
        let media_type = if status.is_success() { "application/json" } else { MEDIA_TYPE };
        (status, [(header::CONTENT_TYPE, media_type)], AppendHeaders(challenge), axum::Json(self))
            .into_response()
    }
}
