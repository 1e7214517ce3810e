//! The state files of `writ dev`: its ports, its passwords and the IDs of its running processes.

use std::fs::Permissions;
use std::net::{Ipv4Addr, SocketAddr, TcpListener};
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};

use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use writ_node::NodeError;
use writ_node::directory::{self, DirectoryKind};

use crate::args::Plane;
use crate::failure::{Failure, Result, file_error};
use crate::settings::write_private;

/// The subdirectory that holds passwords.
pub(crate) const SECRETS_DIRECTORY: &str = "secrets";
/// The default first port.
pub(crate) const PORT_BASE: u16 = 7400;
/// Maximum number of consecutive ports used.
const PORT_COUNT: u16 = 12;

/// The contents of `dev.toml`: settings that are chosen at the first start and reused afterwards.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct DevSettings {
    /// The first port.
    pub(crate) port_base: u16,
    /// The URL of an external database. `None` selects a private PostgreSQL with the sample shop.
    pub(crate) database_url: Option<String>,
    /// Where the private database servers keep their data.
    pub(crate) postgres_dir: PathBuf,
    /// True once the directory has been started with `--oidc`.
    pub(crate) oidc: bool,
    /// True once the directory has been started with `--mysql`.
    pub(crate) mysql: bool,
    /// A superuser's URL for the server that holds the sample shop, if it is not a private one.
    pub(crate) sample_server: Option<String>,
    /// True if the planes listen on all addresses.
    pub(crate) in_container: bool,
}

impl DevSettings {
    /// Returns settings that are good only for describing the database at `url`.
    #[cfg(feature = "edge")]
    pub(crate) fn for_external_database(url: &str) -> Self {
        Self {
            port_base: PORT_BASE,
            database_url: Some(url.to_owned()),
            postgres_dir: PathBuf::new(),
            oidc: false,
            mysql: false,
            sample_server: None,
            in_container: false,
        }
    }

    fn addr_at_port_offset(&self, offset: u16) -> SocketAddr {
        (Ipv4Addr::LOCALHOST, self.port_base + offset).into()
    }
    pub(crate) fn control_plane_addr(&self) -> SocketAddr {
        self.addr_at_port_offset(0)
    }
    pub(crate) fn edge_addr(&self) -> SocketAddr {
        self.addr_at_port_offset(1)
    }
    pub(crate) fn lake_ingest_addr(&self) -> SocketAddr {
        self.addr_at_port_offset(2)
    }
    pub(crate) fn lake_sql_addr(&self) -> SocketAddr {
        self.addr_at_port_offset(3)
    }
    pub(crate) fn postgres_addr(&self) -> SocketAddr {
        self.addr_at_port_offset(4)
    }
    /// Returns a plane's address for metrics. All three use one port, on different loopback addresses.
    pub(crate) fn metrics_addr(&self, plane: Plane) -> SocketAddr {
        let host = match plane {
            Plane::Edge => 1,
            Plane::ControlPlane => 2,
            Plane::Lake => 3,
        };
        (Ipv4Addr::new(127, 0, 0, host), self.addr_at_port_offset(5).port()).into()
    }
    /// Returns the listen address for a port that clients use.
    pub(crate) fn client_listen_addr(&self, address: SocketAddr) -> SocketAddr {
        if self.in_container { (Ipv4Addr::UNSPECIFIED, address.port()).into() } else { address }
    }
    pub(crate) fn oidc_addr(&self) -> SocketAddr {
        self.addr_at_port_offset(6)
    }
    pub(crate) fn http_addr(&self) -> SocketAddr {
        self.addr_at_port_offset(7)
    }
    pub(crate) fn console_addr(&self) -> SocketAddr {
        self.addr_at_port_offset(8)
    }
    pub(crate) fn mcp_addr(&self) -> SocketAddr {
        self.addr_at_port_offset(9)
    }
    pub(crate) fn edge_mysql_addr(&self) -> SocketAddr {
        self.addr_at_port_offset(10)
    }
    pub(crate) fn mariadb_addr(&self) -> SocketAddr {
        self.addr_at_port_offset(11)
    }

    /// Fails if one of the planes' ports or of the edge's `database_ports` is in use, and names the first such port.
    pub(crate) fn check_ports_free(
        &self,
        database_ports: impl Iterator<Item = SocketAddr>,
    ) -> Result<()> {
        let planes = [
            self.control_plane_addr(),
            self.edge_addr(),
            self.lake_ingest_addr(),
            self.lake_sql_addr(),
            self.metrics_addr(Plane::Edge),
        ];
        planes
            .into_iter()
            .chain(self.oidc.then(|| [self.oidc_addr(), self.http_addr()]).into_iter().flatten())
            .chain(database_ports)
            .try_for_each(check_port_free)
    }
}

/// Checks that this version can use the `writ dev` directory and the subdirectories of `planes`,
/// without changing them.
pub(crate) fn check_formats(dir: &Path, planes: &[Plane]) -> Result<()> {
    directory::check_format(dir, DirectoryKind::Dev)
        .map_err(|error| format_failure(dir, &error))?;
    for plane in planes {
        directory::check_format(&dir.join(plane.name()), DirectoryKind::Server)?;
    }
    Ok(())
}

/// Returns the failure for a refused directory. If the advice is to delete it, also names the
/// databases outside it, which are unusable without the passwords inside it.
fn format_failure(dir: &Path, error: &NodeError) -> Failure {
    if matches!(error, NodeError::DevelopmentBuild { .. })
        && let Ok(databases) = super::server_user::data_dir(dir)
        && !databases.starts_with(dir)
        && databases.exists()
    {
        return Failure::other(format!("{error} and {}", databases.display()));
    }
    Failure::other(error.to_string())
}

/// Checks the `writ dev` directory, creates it if needed, and restricts it to its owner. If `passable`
/// is set, other users may traverse it to reach their own subdirectories.
pub(crate) fn prepare_directory(dir: &Path, passable: bool) -> Result<()> {
    check_formats(dir, &Plane::ALL)?;
    directory::ensure_format(dir, DirectoryKind::Dev)?;

    let mode = if passable { 0o711 } else { 0o700 };
    std::fs::set_permissions(dir, Permissions::from_mode(mode))
        .map_err(|error| file_error(dir, error))
}

/// Fails if `address` is in use.
pub(crate) fn check_port_free(address: SocketAddr) -> Result<()> {
    TcpListener::bind(address).map(drop).map_err(|error| {
        Failure::other(format!(
            "port {} is taken ({error}); stop the process that uses it, or choose another --port-base (up to {PORT_COUNT} consecutive ports are needed)",
            address.port()
        ))
    })
}

/// Loads or creates the settings for this run, and saves them. The ports of an existing directory
/// and the password may change, but its database may not.
pub(crate) fn resolve_settings(
    dir: &Path,
    port_base: Option<u16>,
    database_url: Option<&str>,
) -> Result<DevSettings> {
    let path = dir.join("dev.toml");
    let saved: Option<DevSettings> = read_toml(&path)?;

    let is_new_directory = saved.is_none();
    let mut settings = match saved {
        Some(settings) => settings,
        None => DevSettings {
            port_base: PORT_BASE,
            database_url: None,
            postgres_dir: super::server_user::data_dir(dir)?,
            oidc: false,
            mysql: false,
            sample_server: None,
            in_container: false,
        },
    };

    if let Some(url) = database_url {
        // In an existing directory, the URL may differ from the saved one only in its password.
        let saved_database = settings.database_url.as_deref().map(url_without_password);
        let is_same_database = saved_database == Some(url_without_password(url));
        if !is_new_directory && !is_same_database {
            return Err(Failure::usage(format!(
                "{} was created for another database; use another --data-dir",
                dir.display()
            )));
        }
        settings.database_url = Some(url.to_owned());
    }

    // All ports that follow the base must be valid port numbers.
    const PORT_BASE_MAX: u16 = u16::MAX - PORT_COUNT;
    settings.port_base = port_base.unwrap_or(settings.port_base);
    if settings.port_base > PORT_BASE_MAX {
        return Err(Failure::usage(format!("--port-base must be at most {PORT_BASE_MAX}")));
    }

    write_toml(&path, &settings)?;
    Ok(settings)
}

fn url_without_password(url: &str) -> String {
    let removed = |mut url: url::Url| url.set_password(None).ok().map(|()| url.into());
    url::Url::parse(url).ok().and_then(removed).unwrap_or_else(|| url.to_owned())
}

/// Loads the settings of a directory that was started before.
pub(crate) fn load_settings(dir: &Path) -> Result<DevSettings> {
    read_toml(&dir.join("dev.toml"))?.ok_or_else(|| super::not_running_error(dir))
}

/// The contents of `run.toml`: the IDs of the running processes.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct RunFile {
    /// The process that runs all planes, or that waits for Ctrl-C.
    pub(crate) supervisor: Option<u32>,
    /// With `--separate`, each plane's process.
    pub(crate) control_plane: Option<u32>,
    pub(crate) edge: Option<u32>,
    pub(crate) lake: Option<u32>,
    /// With `--oidc`, the identity provider's process.
    pub(crate) identity_provider: Option<u32>,
    /// With `--demo`, the process that generates traffic.
    pub(crate) demo: Option<u32>,
}

impl RunFile {
    pub(crate) fn load(dir: &Path) -> Result<Option<Self>> {
        read_toml(&dir.join("run.toml"))
    }
    pub(crate) fn save(&self, dir: &Path) -> Result<()> {
        write_toml(&dir.join("run.toml"), self)
    }
    pub(crate) fn pid_mut(&mut self, plane: Plane) -> &mut Option<u32> {
        match plane {
            Plane::ControlPlane => &mut self.control_plane,
            Plane::Edge => &mut self.edge,
            Plane::Lake => &mut self.lake,
        }
    }
    /// Returns all process IDs in shutdown order, with the edge before the planes that it depends
    /// on.
    pub(crate) fn pids(&self) -> impl Iterator<Item = u32> {
        [
            self.demo,
            self.supervisor,
            self.edge,
            self.lake,
            self.control_plane,
            self.identity_provider,
        ]
        .into_iter()
        .flatten()
    }
}

fn read_toml<T: DeserializeOwned>(path: &Path) -> Result<Option<T>> {
    match std::fs::read_to_string(path) {
        Ok(text) => {
            toml::from_str(&text).map(Some).map_err(|error| file_error(path, error.message()))
        }
        Err(error) if error.kind() == std::io::ErrorKind::NotFound => Ok(None),
        Err(error) => Err(file_error(path, error)),
    }
}

/// Writes a TOML file that only its owner can read.
pub(crate) fn write_toml(path: &Path, value: &impl Serialize) -> Result<()> {
    let text = toml::to_string(value).map_err(|error| file_error(path, error))?;
    write_private(path, &text)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn settings_persist_and_the_database_cannot_change() {
        let dir = tempfile::tempdir().expect("a directory");
        let first = resolve_settings(dir.path(), Some(9000), None).expect("chosen");
        assert_eq!(first.edge_addr().port(), 9001);
        assert_eq!(resolve_settings(dir.path(), None, None).expect("kept"), first);
        assert_eq!(
            resolve_settings(dir.path(), None, Some("postgresql://h/d"))
                .expect_err("other")
                .exit_code(),
            2
        );
        assert_eq!(
            resolve_settings(dir.path(), Some(u16::MAX), None).expect_err("no room").exit_code(),
            2
        );
    }

    #[test]
    fn only_the_password_of_a_saved_database_url_can_change() {
        let dir = tempfile::tempdir().expect("a directory");
        let url = |url| resolve_settings(dir.path(), None, url).ok().and_then(|it| it.database_url);
        assert!(url(Some("postgresql://u:wrong@h/d")).is_some());
        assert!(url(Some("postgresql://u:right@h/d")).is_some());
        assert_eq!(url(None).as_deref(), Some("postgresql://u:right@h/d"));
        assert_eq!(url(Some("postgresql://u:right@h/other")), None);
    }

    #[test]
    fn the_port_in_use_error_names_the_port() {
        let taken = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).expect("a port");
        let address = taken.local_addr().expect("bound");
        let message = check_port_free(address).expect_err("taken").to_string();
        assert!(message.contains(&address.port().to_string()), "{message}");
        drop(taken);
        check_port_free(address).expect("free");
    }
}
