//! The web console: server-rendered pages over the control plane and the lake.
//!
//! The console has no rights of its own. Every call carries the signed-in user's token, so the
//! control plane and the lake decide what the user may see and do. Group checks in this crate only
//! choose which links to show.

mod access_control;
mod assets;
mod error;
mod evidence_export;
mod lake;
mod login;
mod oauth;
mod pages;
mod session;
mod user;
mod view;

use std::path::PathBuf;
use std::sync::Arc;

use axum::routing::{get, post};
use axum::{Router, middleware};
use tokio::sync::Semaphore;
use writ_lake_client::SubtreeCache;
use writ_model::Timestamp;

use crate::error::PageError;
use crate::pages::{
    access, agents, audit, compliance, dashboard, data, inbox, request, rules, statement, system,
};
use crate::session::SessionStore;

/// The settings of the console.
#[derive(Debug, Clone)]
pub struct ConsoleSettings {
    /// The origin at which browsers reach the console, such as `https://writ.example.com`.
    pub url: String,
    /// The host and port of the lake's SQL endpoint. Without it, pages that need the lake say so.
    pub lake: Option<(String, u16)>,
    /// The file with the CA certificates that verify the lake.
    pub ca_file: PathBuf,
    /// The `writ` binary, which exports evidence packs.
    pub program: PathBuf,
    /// A directory for exports in progress. The console creates it, and deletes its content.
    pub export_dir: PathBuf,
}

/// The injected dependencies of the console.
pub struct ConsolePorts {
    /// The control plane's `AdminService`.
    pub admin_service: tonic::service::Routes,
    /// Returns the proof with which the console identifies itself in sign-in calls.
    pub proof: Arc<dyn Fn() -> String + Send + Sync>,
    /// The current time.
    pub clock: writ_node::Clock,
    /// Returns bytes from a cryptographic random number generator.
    pub random: Arc<dyn Fn() -> [u8; 32] + Send + Sync>,
}

/// The state that all requests share.
struct Console {
    settings: ConsoleSettings,
    ports: ConsolePorts,
    sessions: SessionStore,
    subtrees: SubtreeCache,
    /// Limits the number of concurrent evidence exports.
    exports: Semaphore,
}

impl Console {
    fn now(&self) -> Timestamp {
        (self.ports.clock)()
    }

    /// Returns 256 random bits in hexadecimal.
    fn secret(&self) -> String {
        hex::encode((self.ports.random)())
    }
}

/// Returns the console's routes.
pub fn router(settings: ConsoleSettings, ports: ConsolePorts) -> Router {
    // A crash may have left an unfinished export. Usually the directory does not exist.
    let _ = std::fs::remove_dir_all(&settings.export_dir);
    let console = Arc::new(Console {
        settings,
        ports,
        sessions: SessionStore::default(),
        subtrees: SubtreeCache::default(),
        exports: Semaphore::new(evidence_export::CONCURRENT_EXPORTS_MAX),
    });
    let signed_in = Router::new()
        .route("/", get(pages::home))
        .route("/inbox", get(inbox::show))
        .route("/inbox/changes", get(inbox::changes))
        .route("/approvals/{id}", get(request::show).post(request::vote))
        .route("/approvals/{id}/end", post(pages::deployment::end))
        .route("/dashboard", get(dashboard::show))
        .route("/audit", get(audit::statements))
        .route("/audit/approvals", get(audit::approvals))
        .route("/audit/completeness", get(audit::completeness))
        .route("/audit/statements/{index}", get(statement::show))
        .route("/audit/statements/{index}/proof", get(statement::download_proof))
        .route("/agents", get(agents::show))
        .route("/agents/stop", post(agents::stop))
        .route(oauth::consent::PATH, get(oauth::consent::show).post(oauth::consent::decide))
        .route("/rules", get(rules::show))
        .route("/data", get(data::columns))
        .route("/data/readers", get(data::readers))
        .route("/access", get(access::sessions))
        .route("/access/principals", get(access::principals))
        .route("/access/end-session", get(access::confirm_end).post(access::end_session))
        .route("/access/disable", get(access::confirm_disable).post(access::disable))
        .route("/compliance", get(compliance::show).post(compliance::run_again))
        .route("/compliance/pack", post(compliance::download))
        .route("/system", get(system::show))
        .fallback(async || PageError::not_found("There is no page at this address."))
        .layer(middleware::from_fn_with_state(Arc::clone(&console), access_control::require_user));
    Router::new()
        .route("/login", get(login::show))
        .route("/login/link", get(login::redeem_link))
        .route("/login/sso", get(login::start))
        .route("/login/callback", get(login::callback))
        .route("/logout", post(login::sign_out))
        .route("/assets/{name}", get(assets::serve))
        .merge(signed_in)
        .layer(middleware::from_fn_with_state(Arc::clone(&console), access_control::protect))
        .merge(oauth::routes())
        .with_state(console)
}
