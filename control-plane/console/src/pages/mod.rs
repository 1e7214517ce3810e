//! The pages. Each handler gets its data as the signed-in user, and returns markup.

pub(crate) mod access;
pub(crate) mod agents;
pub(crate) mod audit;
mod audit_filter;
pub(crate) mod compliance;
pub(crate) mod dashboard;
pub(crate) mod data;
pub(crate) mod deployment;
pub(crate) mod impact;
pub(crate) mod inbox;
pub(crate) mod request;
pub(crate) mod rules;
pub(crate) mod statement;
pub(crate) mod system;

use axum::Extension;
use axum::response::Response;

use crate::login::redirect;
use crate::user::CurrentUser;

/// Sends the user to their start page. An auditor decides nothing, and so starts at the dashboard.
pub(crate) async fn redirect_home(Extension(user): CurrentUser) -> Response {
    let only_audits = user.principal.groups == ["auditors"];
    redirect(&user.console, if only_audits { "/dashboard" } else { "/inbox" })
}
