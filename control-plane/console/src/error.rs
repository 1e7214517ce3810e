//! The errors that a user sees in place of a page or a part of one.

use axum::http::StatusCode;
use axum::response::{IntoResponse, Response};
use maud::{Html, html};
use tonic::Code;
use writ_proto::approvals::APPROVAL_METADATA_KEY;

use crate::view::Page;
use crate::view::text::Message;

/// The result of building a page or a part of one.
pub(crate) type PageResult<T = Page> = Result<T, PageError>;

/// An error with its HTTP status, a heading and an explanation.
#[derive(Debug, Clone)]
pub(crate) struct PageError {
    pub(crate) status: StatusCode,
    pub(crate) title: &'static str,
    pub(crate) message: String,
    /// The id of the request that a second administrator must approve, if that is why a change was not made.
    pub(crate) request: Option<String>,
    /// The tag that was probably meant, if an unknown tag was refused.
    pub(crate) suggested_tag: Option<String>,
}

impl PageError {
    pub(crate) fn new(status: StatusCode, title: &'static str, message: impl Into<String>) -> Self {
        Self { status, title, message: message.into(), request: None, suggested_tag: None }
    }

    pub(crate) fn not_found(message: impl Into<String>) -> Self {
        Self::new(StatusCode::NOT_FOUND, "Not found", message)
    }

    pub(crate) fn forbidden(message: impl Into<String>) -> Self {
        Self::new(StatusCode::FORBIDDEN, "Not permitted", message)
    }

    pub(crate) fn invalid(message: impl Into<String>) -> Self {
        Self::new(StatusCode::BAD_REQUEST, "Invalid request", message)
    }

    /// Returns the error for a lake that is down or failed a query.
    pub(crate) fn lake_failure(reason: impl std::fmt::Display) -> Self {
        let message = format!("This page cannot show current data: {reason}");
        Self::new(StatusCode::SERVICE_UNAVAILABLE, "The lake is not available", message)
    }

    pub(crate) fn is_unauthenticated(&self) -> bool {
        self.status == StatusCode::UNAUTHORIZED
    }

    /// Renders the error inside a page.
    pub(crate) fn render_notice(&self) -> Html {
        html! { p.notice.bad role="alert" { strong { (self.title) ". " } (Message(&self.message)) } }
    }
}

/// Returns the tag that the metadata of `status` suggests in place of an unknown one.
fn suggested_tag(status: &tonic::Status) -> Option<String> {
    let value = status.metadata().get_bin(writ_proto::SUGGESTED_TAG_METADATA_KEY)?;
    let bytes = value.to_bytes().ok()?;
    String::from_utf8(bytes.to_vec()).ok()
}

/// Returns the id of the approval request that the metadata of `status` names.
fn approval_request_id(status: &tonic::Status) -> Option<String> {
    let id = status.metadata().get(APPROVAL_METADATA_KEY)?.to_str().ok()?;
    if id.is_empty() { None } else { Some(id.to_owned()) }
}

impl From<tonic::Status> for PageError {
    fn from(status: tonic::Status) -> Self {
        let message = status.message();
        match status.code() {
            Code::Unauthenticated => Self::new(StatusCode::UNAUTHORIZED, "Signed out", message),
            Code::PermissionDenied => Self::forbidden(message),
            Code::NotFound => {
                // For an unknown tag, the control plane may name the one that was probably meant.
                Self { suggested_tag: suggested_tag(&status), ..Self::not_found(message) }
            }
            Code::InvalidArgument => Self::invalid(message),
            Code::FailedPrecondition => {
                // A change that waits for a second administrator comes with its approval request.
                let request = approval_request_id(&status);
                Self { request, ..Self::new(StatusCode::CONFLICT, "Refused", message) }
            }
            Code::ResourceExhausted => {
                Self::new(StatusCode::TOO_MANY_REQUESTS, "Too many requests", message)
            }
            Code::Aborted => {
                Self::new(StatusCode::BAD_GATEWAY, "The request did not complete", message)
            }
            _ => {
                let title = "The control plane is not available";
                Self::new(StatusCode::SERVICE_UNAVAILABLE, title, message)
            }
        }
    }
}

impl IntoResponse for PageError {
    fn into_response(self) -> Response {
        let content = html! {
            .empty.card {
                h1 { (self.title) }
                p { (Message(&self.message)) }
                p.buttons { button.back type="button" hidden { "Go back" } a.button href="/" { "Go to the console" } }
            }
        };
        let refresh_seconds = (self.status == StatusCode::SERVICE_UNAVAILABLE).then_some(5);
        let page = Page {
            status: self.status,
            is_error: true,
            refresh_seconds,
            ..Page::new(self.title, content)
        };
        page.into_response()
    }
}
