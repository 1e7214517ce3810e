//! The web console: server-rendered pages over the control plane and the lake.
//!
//! The console has no rights of its own. Every call carries the signed-in user's token, so the
//! control plane and the lake decide what the user may see and do. Group checks in this crate only
//! choose which links to show.

mod access_control;
mod assets;
mod browser_login;
mod csv;
mod database_ref;
mod doctor;
mod error;
mod evidence_export;
mod lake;
mod login;
mod oauth;
mod pages;
mod query_runs;
mod result_memory;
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

pub use crate::csv::CsvFile;
use crate::error::PageError;
pub use crate::evidence_export::TestOutcome;
pub use crate::pages::compliance::control_status_from_tests;
use crate::session::SessionStore;
pub use crate::view::Tone;
pub use crate::view::text::{SqlText, Untrusted};

/// The settings of the console.
#[derive(Debug, Clone)]
pub struct ConsoleSettings {
    /// The origin at which browsers reach the console, such as `https://writ.example.com`.
    pub url: String,
    /// The URL of this node's gRPC port.
    pub control_plane_url: String,
    /// The `HOST:PORT` of the lake and its standbys, separated by commas. Without it, pages that need the lake say so.
    pub lake: Option<String>,
    /// The file with the CA certificates that verify the lake.
    pub ca_file: PathBuf,
    /// The `writ` binary, which exports evidence packs and checks the installation.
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
    /// Lets one `writ doctor` run at a time.
    doctor_runs: Semaphore,
    /// One permit for each byte that the results of queries may occupy.
    result_memory: Arc<result_memory::ResultMemory>,
}

impl Console {
    fn now(&self) -> Timestamp {
        (self.ports.clock)()
    }

    /// Returns 256 random bits in hexadecimal.
    fn random_secret(&self) -> String {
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
        doctor_runs: Semaphore::new(1),
        result_memory: Arc::default(),
    });

    // These pages need a signed-in user.
    let require_sign_in = middleware::from_fn_with_state(
        Arc::clone(&console),
        access_control::require_signed_in_user,
    );
    let consent = get(oauth::consent::show_consent).post(oauth::consent::submit_consent);
    let signed_in_pages = pages::routes()
        .route(oauth::consent::AUTHORIZE_PATH, consent)
        .fallback(async || PageError::not_found("There is no page at this address."))
        .layer(require_sign_in);

    // All pages get the CSRF check, the layout and the security headers.
    let security_and_layout = middleware::from_fn_with_state(
        Arc::clone(&console),
        access_control::apply_security_and_layout,
    );
    let all_pages = Router::new()
        .route("/login", get(login::show_sign_in))
        .route("/login/link", get(login::redeem_sign_in_link))
        .route(browser_login::INVITATION_PATH, get(browser_login::show_invitation_form))
        .route("/login/sso", get(login::redirect_to_provider))
        .route("/login/callback", get(login::handle_callback))
        .route("/logout", post(login::sign_out))
        .route("/assets/{name}", get(assets::serve))
        .merge(signed_in_pages)
        .layer(security_and_layout);

    // OAuth clients and the sign-in script have no session, so they cannot send a CSRF token.
    let security_headers = middleware::map_response_with_state(
        Arc::clone(&console),
        access_control::add_security_headers,
    );
    let script_routes = browser_login::routes().layer(security_headers);
    all_pages.merge(oauth::routes()).merge(script_routes).with_state(console)
}
