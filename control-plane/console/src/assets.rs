//! The stylesheet, the scripts and the icon, which are part of the binary.

use std::sync::LazyLock;

use axum::extract::Path;
use axum::http::header::{CACHE_CONTROL, CONTENT_TYPE};
use axum::response::{IntoResponse, Response};
use writ_model::crypto::Sha256;

use crate::error::PageError;

/// The name, media type and content of each asset.
const ASSETS: [(&str, &str, &str); 5] = [
    ("console.css", "text/css; charset=utf-8", include_str!("../assets/console.css")),
    ("console.js", "text/javascript; charset=utf-8", include_str!("../assets/console.js")),
    ("query.js", "text/javascript; charset=utf-8", include_str!("../assets/query.js")),
    ("sign-in.js", "text/javascript; charset=utf-8", include_str!("../assets/sign-in.js")),
    ("icon.svg", "image/svg+xml", include_str!("../assets/icon.svg")),
];

static CONTENT_HASH: LazyLock<String> = LazyLock::new(|| {
    let digest = Sha256::digest(ASSETS.map(|(_, _, content)| content).concat());
    hex::encode(&digest[..6])
});

/// Returns an asset's URL. It changes with the content, so browsers can cache it.
pub(crate) fn versioned_url(name: &str) -> String {
    format!("/assets/{name}?v={}", *CONTENT_HASH)
}

pub(crate) async fn serve(Path(name): Path<String>) -> Response {
    match ASSETS.into_iter().find(|(known, ..)| *known == name) {
        Some((_, media_type, content)) => {
            ([(CONTENT_TYPE, media_type), (CACHE_CONTROL, "max-age=86400")], content)
                .into_response()
        }
        None => PageError::not_found("There is no file at this address.").into_response(),
    }
}
