//! The pages. Each handler gets its data as the signed-in user, and returns markup.

mod access;
mod agents;
mod alerts;
mod audit;
pub(crate) mod compliance;
mod dashboard;
mod data;
mod declarations;
mod disclosures;
pub(crate) mod home;
pub(crate) mod inbox;
mod lineage;
mod query;
pub(crate) mod request;
pub(crate) mod reviews;
mod rules;
mod runs;
mod setup;
mod system;

use std::sync::Arc;

use axum::Router;
use axum::response::Response;
use axum::routing::{get, post};

use crate::Console;
use crate::error::PageResult;
use crate::login::redirect;

/// Returns the routes that need a signed-in user.
pub(crate) fn routes() -> Router<Arc<Console>> {
    work_routes().merge(audit_and_administration_routes())
}

fn work_routes() -> Router<Arc<Console>> {
    Router::new()
        // The start page, and the pages that it links to.
        .route("/", get(home::show_home))
        .route("/connect", get(home::connect::show_settings).post(home::connect::issue_token))
        .route("/slack", get(home::slack::show_link).post(home::slack::issue_code))
        .route("/slack/unlink", post(home::slack::remove_link))
        .route("/connect/writ-ca.pem", get(home::connect::download_ca))
        .route(
            "/request-access",
            get(home::request_access::show_form).post(home::request_access::submit_form),
        )
        // The query editor and its runs.
        .route("/query", get(query::show_editor).post(query::run_statement))
        .route("/changes", get(query::changes::show_changes).post(query::changes::request_undo))
        .route("/query/template", post(query::run_template))
        .route("/query/runs/{id}", get(query::show_run))
        .route("/query/runs/{id}/cancel", post(query::cancel_run))
        .route("/query/runs/{id}/export", post(query::export_run))
        .route("/query/runs/{id}/csv", get(query::download_csv))
        // Approval requests and access reviews.
        .route("/inbox", get(inbox::show_inbox))
        .route("/inbox/changes", get(inbox::stream_changes))
        .route(reviews::PATH, get(reviews::show_reviews).post(reviews::submit_decisions))
        .route("/inbox/reviews/start", post(reviews::start_review))
        .route("/approvals/{id}", get(request::show_request).post(request::submit_vote))
        .route("/approvals/{id}/sample", get(query::sample::show_sample))
        .route("/approvals/{id}/run", post(query::run_script))
        .route("/approvals/{id}/end", post(request::end_request))
}

fn audit_and_administration_routes() -> Router<Arc<Console>> {
    Router::new()
        // The audit log, alerts and disclosure searches.
        .route("/dashboard", get(dashboard::show_dashboard))
        .route("/audit", get(audit::show_statements))
        .route("/audit/csv", get(audit::download_statements))
        .route("/audit/approvals", get(audit::show_approvals))
        .route("/audit/completeness", get(audit::show_completeness))
        .route("/audit/sessions", get(audit::session_list::show_sessions))
        .route("/audit/sessions/{id}", get(audit::session::show_timeline))
        .route("/audit/statements/{index}", get(audit::statement::show_statement))
        .route("/audit/statements/{index}/proof", get(audit::statement::download_proof))
        .route("/alerts", get(alerts::show_open).post(alerts::close_selected))
        .route("/alerts/closed", get(alerts::show_closed))
        .route("/alerts/rules", get(alerts::show_rules))
        .route("/alerts/{number}", get(alerts::show_alert).post(alerts::close_alert))
        .route("/disclosures", get(disclosures::show_value_form).post(disclosures::search_values))
        .route(
            "/disclosures/exposure",
            get(disclosures::show_principal_form).post(disclosures::search_principal),
        )
        // Agents, policy rules and sensitive columns.
        .route("/agents", get(agents::show_agents))
        .route("/agents/stop", post(agents::stop_delegation))
        .route("/agents/runs/{id}", get(runs::show_run).post(runs::confirm_columns))
        .route("/rules", get(rules::show_rules))
        .route(
            "/rules/access",
            get(declarations::show_declarations).post(declarations::change_declaration),
        )
        .route("/data", get(data::show_columns).post(data::tag_columns))
        .route("/data/readers", get(data::show_column_readers))
        .route("/data/lineage", get(lineage::show_lineage))
        // Principals and their sessions.
        .route("/access", get(access::show_sessions))
        .route("/access/principals", get(access::show_principals))
        .route("/access/principal", get(access::principal::show_principal))
        .route("/access/groups", post(access::principal::set_groups))
        .route("/access/enable", post(access::principal::enable_principal))
        .route("/access/invite", get(access::invite::show_form).post(access::invite::submit_form))
        .route(
            "/access/end-session",
            get(access::show_end_session_dialog).post(access::end_session),
        )
        .route("/access/disable", get(access::show_disable_dialog).post(access::disable_principal))
        // Compliance evidence, and the health of Writ itself.
        .route("/compliance", get(compliance::show_compliance).post(compliance::restart_export))
        .route("/compliance/pack", post(compliance::download_pack))
        .route(setup::PATH, get(setup::show_checklist))
        .route("/system", get(system::show_system))
        .route("/system/checks", post(system::restart_checks))
}

/// Goes to `next` after a change, or to the change's request if a second administrator must approve it.
fn redirect_after_change<T>(
    console: &Console,
    result: PageResult<T>,
    next: &str,
) -> PageResult<Response> {
    match result {
        Ok(_) => Ok(redirect(console, next)),
        Err(error) => match &error.request {
            Some(id) => Ok(redirect(console, &format!("/approvals/{id}"))),
            None => Err(error),
        },
    }
}

/// The fields of a form in which a name can occur several times.
type FormFields = Vec<(String, String)>;

fn field_values<'f>(fields: &'f FormFields, name: &'f str) -> impl Iterator<Item = &'f str> {
    fields.iter().filter(move |(own, _)| own == name).map(|(_, value)| value.as_str())
}

fn field_value<'f>(fields: &'f FormFields, name: &'f str) -> &'f str {
    field_values(fields, name).next().unwrap_or_default()
}
