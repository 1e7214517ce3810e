//! An engine's part of `writ agent run`: the settings that its clients read.

use tempfile::TempDir;
use writ_proto::v1;

use crate::failure::Result;
use crate::settings::ClientSettings;

/// Tells an engine's clients in an agent's program where to connect.
#[tonic::async_trait(?Send)]
pub(crate) trait AgentConfigurator: Sync {
    /// Returns the variables through which a client would find another login or server. The program does not inherit them.
    fn overriding_variables(&self) -> &'static [&'static str];

    /// Adds the settings for the engine's `databases` in the delegation's environment. The list may be empty.
    async fn configure_clients(
        &self,
        login: &AgentLogin<'_>,
        databases: &[v1::Database],
        environment: &mut ProgramEnvironment,
    ) -> Result<()>;
}

/// The credentials of a delegation.
pub(crate) struct AgentLogin<'a> {
    pub(crate) settings: &'a ClientSettings,
    pub(crate) user: &'a str,
    pub(crate) token: &'a str,
    /// The absolute path of the CA certificate.
    pub(crate) ca_file: &'a str,
    /// The main port of the edge that the user chose.
    pub(crate) edge: Option<&'a str>,
}

/// The variables and the files that a program gets.
#[derive(Default)]
pub(crate) struct ProgramEnvironment {
    pub(crate) variables: Vec<(&'static str, String)>,
    /// The directories that the variables name. Each is deleted when it is dropped.
    pub(crate) directories: Vec<TempDir>,
}
