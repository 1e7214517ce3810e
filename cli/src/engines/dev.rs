//! An engine's part of `writ dev`: its sample server, or the external database of `--database-url`.

use std::net::SocketAddr;
use std::path::{Path, PathBuf};

use writ_model::config::DatabaseEngine;
use writ_proto::v1;

use super::commands_for;
use crate::client::AdminClient;
use crate::dev_support::env::EnvFile;
use crate::dev_support::state_files::DevSettings;
use crate::failure::Result;
use crate::pg_client::PgTarget;
use crate::planes::EdgeFile;

/// The sample database.
pub(super) const SHOP_DATABASE: &str = "shop";

/// An engine's database in `writ dev`. It is the external one if the settings have a URL, and otherwise the sample shop.
#[tonic::async_trait(?Send)]
pub(crate) trait DevDatabase: Sync {
    /// Fails if the URL of an external database is invalid, or has another engine's scheme.
    fn check_url(&self, url: &str) -> Result<()>;

    /// Returns true if the settings ask for the sample shop on this engine.
    fn has_sample(&self, settings: &DevSettings) -> bool;

    /// Creates the sample server, starts it and loads the shop. It skips the steps that are already done.
    async fn start_sample_server(&self, dir: &Path, settings: &DevSettings) -> Result<()>;

    /// Stops the sample server if it is running.
    fn stop_sample_server(&self, dir: &Path, settings: &DevSettings) -> Result<()>;

    /// Returns the database's name in Writ.
    fn entry_name(&self, settings: &DevSettings) -> Result<String>;

    /// Returns the database's entry, without an environment and an owner.
    async fn build_entry(&self, dir: &Path, settings: &DevSettings) -> Result<v1::Database>;

    /// Returns the edge's port for the database's clients.
    fn edge_port(&self, settings: &DevSettings) -> EdgePort;

    /// Makes the edge open that port for the database `name`.
    fn configure_edge(&self, edge: &mut EdgeFile, settings: &DevSettings, name: &str);

    /// Does what must precede the edge's start, and returns the steps that follow it.
    async fn prepare_edge_start(
        &self,
        dir: &Path,
        settings: &DevSettings,
        administrator: &SampleLogin,
    ) -> Result<Box<dyn EdgeStartup>>;

    /// Sets the database's URLs: the direct one, and one through the edge for each login.
    fn set_url_variables(
        &self,
        env: &mut EnvFile,
        dir: &Path,
        settings: &DevSettings,
        logins: &[SampleLogin],
    ) -> Result<()>;

    /// Returns the database's entries in the connection service file that psql reads.
    fn pg_services(
        &self,
        settings: &DevSettings,
        logins: &[SampleLogin],
    ) -> Result<Vec<(String, PgTarget)>>;

    /// Returns the lines of the guide that show how to use the database.
    fn guide_examples(&self, settings: &DevSettings) -> String;
}

/// The steps between the edge's start and a database's first use. `writ dev` repeats each check until it succeeds.
#[tonic::async_trait(?Send)]
pub(crate) trait EdgeStartup {
    /// Returns true if the edge will report a classification of the database, and `writ dev` must wait for it.
    async fn check_reached(&self, admin: AdminClient) -> Result<bool>;

    /// Succeeds if clients can use the database. The edge has applied the newest configuration by now.
    async fn check_serves_clients(&self) -> Result<()>;

    /// Sets up the limited roles of the sample database. An external database is not changed.
    async fn set_up_roles(&self) -> Result<()>;
}

/// A port on which the edge accepts database clients.
pub(crate) struct EdgePort {
    /// Its name in the guide.
    pub(crate) label: &'static str,
    pub(crate) address: SocketAddr,
}

/// A sample principal's credentials for the edge or the lake.
pub(crate) struct SampleLogin {
    /// The suffix of the principal's variables in `dev.env`.
    pub(crate) role: &'static str,
    pub(crate) host: String,
    pub(crate) user: String,
    pub(crate) password: String,
    pub(crate) ca: PathBuf,
}

impl SampleLogin {
    /// Returns the target for a port that speaks PostgreSQL's protocol.
    pub(crate) fn pg_target(&self, port: u16, dbname: &str) -> PgTarget {
        PgTarget {
            host: self.host.clone(),
            port,
            user: self.user.clone(),
            password: self.password.clone(),
            dbname: dbname.to_owned(),
            ca: Some(self.ca.clone()),
        }
    }
}

/// Returns the database that a URL names. The default engine gets a URL with an unknown scheme, and refuses it.
pub(crate) fn database_for_url(url: &str) -> &'static dyn DevDatabase {
    commands_for(DatabaseEngine::from_url(url).unwrap_or(DatabaseEngine::USER_DEFAULT)).dev
}

/// Returns the databases that the settings ask for.
pub(crate) fn databases_in_use(settings: &DevSettings) -> Vec<&'static dyn DevDatabase> {
    if let Some(url) = &settings.database_url {
        return vec![database_for_url(url)];
    }

    let all = DatabaseEngine::ALL.map(|engine| commands_for(engine).dev);
    all.into_iter().filter(|it| it.has_sample(settings)).collect()
}

/// Stops the sample servers that are running, in the reverse order of their start.
pub(crate) fn stop_sample_servers(dir: &Path, settings: &DevSettings) -> Result<()> {
    for engine in DatabaseEngine::ALL.into_iter().rev() {
        commands_for(engine).dev.stop_sample_server(dir, settings)?;
    }
    Ok(())
}
