//! The middleware around every page: security headers, the defence against cross-site requests,
//! and the sign-in check. It also puts each [`Page`] into its layout.

use std::sync::Arc;

use axum::body::Body;
use axum::extract::{Request, State};
use axum::http::{HeaderMap, HeaderName, HeaderValue, Method, StatusCode, header};
use axum::middleware::Next;
use axum::response::{IntoResponse, Response};
use writ_model::crypto::Sha256;

use crate::error::{PageError, PageResult};
use crate::user::SignedInUser;
use crate::view::layout;
use crate::view::{Page, query_url};
use crate::{Console, login};

/// The maximum size of a form, in bytes.
const FORM_BYTES_MAX: usize = 256 * 1024;
/// The name of the form field that holds the session's CSRF token.
pub(crate) const CSRF_FIELD: &str = "csrf";

const SECURITY_HEADERS: [(&str, &str); 6] = [
    (
        "content-security-policy",
        "default-src 'none'; script-src 'self'; style-src 'self'; img-src 'self'; connect-src 'self'; \
         form-action 'self'; base-uri 'none'; frame-ancestors 'none'",
    ),
    ("x-content-type-options", "nosniff"),
    ("referrer-policy", "same-origin"),
    ("cross-origin-opener-policy", "same-origin"),
    ("cross-origin-resource-policy", "same-origin"),
    ("cache-control", "no-store"),
];

/// Refuses cross-site forms, renders pages that have no layout yet, and adds the security headers.
pub(crate) async fn apply_security_and_layout(
    State(console): State<Arc<Console>>,
    request: Request,
    next: Next,
) -> Response {
    let mut response = match check_csrf(&console, request).await {
        Ok(request) => next.run(request).await,
        Err(error) => error.into_response(),
    };
    if let Some(page) = response.extensions_mut().remove::<Page>() {
        *response.body_mut() = layout::render_signed_out(&page, console.now()).into_string().into();
    }
    add_security_headers(State(console), response).await
}

/// Adds the security headers that a response does not set itself.
pub(crate) async fn add_security_headers(
    State(console): State<Arc<Console>>,
    mut response: Response,
) -> Response {
    let is_https = console.settings.url.starts_with("https:");
    let hsts = is_https.then_some(("strict-transport-security", "max-age=31536000"));
    for (name, value) in SECURITY_HEADERS.into_iter().chain(hsts) {
        let entry = response.headers_mut().entry(HeaderName::from_static(name));
        entry.or_insert(HeaderValue::from_static(value));
    }
    response
}

/// Passes a request that changes nothing, or a form that comes from one of the session's own pages.
async fn check_csrf(console: &Console, request: Request) -> PageResult<Request> {
    if matches!(*request.method(), Method::GET | Method::HEAD) {
        return Ok(request);
    }

    // The browser's headers must not show that another site sent the form.
    let (head, body) = request.into_parts();
    if is_cross_site(&head.headers, &console.settings.url) {
        return Err(forged_form_error());
    }

    // The form must also contain the CSRF token of the session.
    let session = console.session_from_cookie(&head.headers).ok_or_else(session_ended_error)?;
    let Ok(form) = axum::body::to_bytes(body, FORM_BYTES_MAX).await else {
        return Err(PageError::invalid("The form is too large; shorten its text."));
    };
    let csrf_field = url::form_urlencoded::parse(&form).find(|(name, _)| name == CSRF_FIELD);

    // Comparing digests keeps the time independent of the token.
    let given_digest = csrf_field.map(|(_, token)| Sha256::digest(&*token));
    let expected_digest = Sha256::digest(&session.csrf);
    if given_digest != Some(expected_digest) {
        return Err(forged_form_error());
    }

    // Reading the form consumed the body, so the handler gets a rebuilt request.
    Ok(Request::from_parts(head, Body::from(form)))
}

fn forged_form_error() -> PageError {
    PageError::forbidden(
        "This form did not come from your current console session, so nothing was changed. Reload the page and try again.",
    )
}

fn is_cross_site(headers: &HeaderMap, origin: &str) -> bool {
    headers.get(header::ORIGIN).is_some_and(|value| value != origin)
        || headers.get("sec-fetch-site").is_some_and(|value| value != "same-origin")
}

fn session_ended_error() -> PageError {
    let message = "Your session has ended, so nothing was changed. Sign in and try again.";
    PageError::new(StatusCode::UNAUTHORIZED, "Signed out", message)
}

/// Middleware for the console's pages that need a login. It passes the [`SignedInUser`] to the
/// handler, or redirects the browser to the sign-in page. It then renders the handler's result
/// inside the common page layout.
pub(crate) async fn require_signed_in_user(
    State(console): State<Arc<Console>>,
    mut request: Request,
    next: Next,
) -> Response {
    let user = match SignedInUser::authenticate(&console, request.headers()).await {
        Ok(user) => user,
        Err(error) if error.is_unauthenticated() => {
            // A redirect cannot repeat a form after the sign-in, so a form gets an error.
            if request.method() == Method::POST {
                return session_ended_error().into_response();
            }
            let return_path = request.uri().path_and_query().map_or("/", |path| path.as_str());
            return login::redirect(&console, &query_url("/login", &[("next", return_path)]));
        }
        Err(error) => return error.into_response(),
    };

    let path = request.uri().path().to_owned();
    request.extensions_mut().insert(user.clone());
    let mut response = next.run(request).await;

    // An extractor or the router rejects a request in plain text. An error page replaces that text.
    let has_page = response.extensions().get::<Page>().is_some();
    if response.status().is_client_error() && !has_page {
        let message = "The address or the form is incomplete or has an invalid value.";
        response = PageError::new(response.status(), "Invalid request", message).into_response();
    }

    // A handler returns its content as a `Page` in the response's extensions, not in the body. The
    // body is built from it here.
    if let Some(page) = response.extensions_mut().remove::<Page>() {
        let html = layout::render_signed_in(&page, &user, &path).await;
        *response.body_mut() = html.into_string().into();
    }
    response
}
