//! The MySQL database of `writ dev`: its URLs, and its entry in the control plane.

mod server;

use std::path::{Path, PathBuf};
use std::time::Duration;

use tokio::net::TcpStream;
use writ_decision::limited_roles::{AdministratorLogin, RoleAction, RoleRequest};
use writ_edge_mysql::wire::handshake::{Greeting, capability};
use writ_model::config::{CA_FILE_TAG, DatabaseEngine};
use writ_proto::v1::{self, UpstreamTls};

use self::server::PrivateMariadb;
use super::MysqlEngine;
use super::packets::LoginStream;
use crate::client::AdminClient;
use crate::dev_support::env::EnvFile;
use crate::dev_support::state_files::{DevSettings, SECRETS_DIRECTORY};
use crate::engines::dev::SHOP_DATABASE;
use crate::engines::dev::{DevDatabase, EdgePort, EdgeStartup, SampleLogin};
use crate::failure::{Failure, Result, file_error};
use crate::pg_client::{PgTarget, percent_decode, percent_encode};
use crate::planes::EdgeFile;
use crate::settings::write_private;

/// The name of the sample shop's entry. `shop` is that of PostgreSQL.
const SAMPLE_ENTRY: &str = "shop-mysql";
/// The time in which a server must send its greeting.
const GREETING_TIMEOUT: Duration = Duration::from_secs(10);
/// The values of `ssl-mode`, as MySQL's own programs spell them. `None` leaves the choice to the server.
const TLS_MODES: [(&str, Option<UpstreamTls>); 5] = [
    ("DISABLED", Some(UpstreamTls::Disable)),
    ("PREFERRED", None),
    ("REQUIRED", Some(UpstreamTls::Require)),
    ("VERIFY_CA", Some(UpstreamTls::VerifyCa)),
    ("VERIFY_IDENTITY", Some(UpstreamTls::VerifyFull)),
];

/// The parts of a `mysql://` URL.
#[derive(Debug, Clone, PartialEq, Eq)]
struct MysqlTarget {
    host: String,
    port: u16,
    user: String,
    password: String,
    dbname: String,
    tls: Option<UpstreamTls>,
    ca: Option<PathBuf>,
}

impl MysqlTarget {
    /// Parses the `mysql://` URL that the user gave with `--database-url`.
    fn parse(text: &str) -> Result<Self> {
        let url = url::Url::parse(text).map_err(|_| invalid_url("cannot be parsed"))?;

        let mut tls = None;
        let mut ca = None;
        for (name, value) in url.query_pairs() {
            match &*name {
                "ssl-mode" => tls = parse_ssl_mode(&value)?,
                "ssl-ca" => {
                    let path = Path::new(&*value);
                    let absolute_path =
                        std::path::absolute(path).map_err(|error| file_error(path, error))?;
                    ca = Some(absolute_path);
                }
                // An unknown option is an error, because it may ask for TLS in another spelling.
                _ => return Err(invalid_url(&format!("has the unknown option {name}"))),
            }
        }

        // A CA file implies that the server's certificate is to be verified.
        if tls.is_none() && ca.is_some() {
            tls = Some(UpstreamTls::VerifyCa);
        }

        let host = url.host_str().ok_or_else(|| invalid_url("names no host"))?;
        let port = url.port().unwrap_or(DatabaseEngine::Mysql.default_port());
        let user = decode_url_part(url.username(), "user name")?;
        let password = decode_url_part(url.password().unwrap_or_default(), "password")?;
        let dbname = decode_url_part(url.path().trim_start_matches('/'), "database name")?;
        if dbname.is_empty() {
            return Err(invalid_url("names no database"));
        }

        Ok(Self { host: host.to_owned(), port, user, password, dbname, tls, ca })
    }

    fn url(&self) -> String {
        let [user, password, dbname] =
            [&self.user, &self.password, &self.dbname].map(|it| percent_encode(it));
        let mode = TLS_MODES.iter().find(|it| it.1 == self.tls).map_or("", |it| it.0);
        let options = self.ca.as_ref().map(|ca| {
            format!("?ssl-mode={mode}&ssl-ca={}", percent_encode(&ca.display().to_string()))
        });
        format!(
            "mysql://{user}:{password}@{}:{}/{dbname}{}",
            self.host,
            self.port,
            options.unwrap_or_default()
        )
    }

    async fn read_greeting(&self) -> Result<Greeting> {
        let Self { host, port, .. } = self;
        let read = async {
            let stream = TcpStream::connect((host.trim_matches(['[', ']']), *port)).await;
            LoginStream::new(stream.map_err(|it| Failure::other(it.to_string()))?)
                .read_greeting()
                .await
        };
        let greeting = tokio::time::timeout(GREETING_TIMEOUT, read)
            .await
            .unwrap_or_else(|late| Err(Failure::other(late.to_string())));
        greeting.map_err(|error| {
            Failure::other(format!("the database at {host}:{port} cannot be reached: {error}"))
        })
    }
}

/// Returns the usage error for a `--database-url` that has `problem`.
fn invalid_url(problem: &str) -> Failure {
    Failure::usage(format!(
        "the database URL {problem}; use mysql://USER:PASSWORD@HOST:PORT/DB?ssl-mode=VERIFY_IDENTITY&ssl-ca=FILE"
    ))
}

/// Percent-decodes one part of a URL. `part_name` is for the error message.
fn decode_url_part(part: &str, part_name: &str) -> Result<String> {
    percent_decode(part).ok_or_else(|| invalid_url(&format!("has an invalid {part_name}")))
}

/// Parses a value of `ssl-mode`. Returns `None` if it leaves the choice to the server.
fn parse_ssl_mode(value: &str) -> Result<Option<UpstreamTls>> {
    match TLS_MODES.iter().find(|(name, _)| name.eq_ignore_ascii_case(value)) {
        Some((_, tls)) => Ok(*tls),
        None => Err(invalid_url("has an unknown ssl-mode")),
    }
}

/// Returns the way to the database's server.
fn direct_target(dir: &Path, settings: &DevSettings) -> Result<MysqlTarget> {
    match &settings.database_url {
        Some(url) => MysqlTarget::parse(url),
        None => PrivateMariadb { dir, settings }.app_target(),
    }
}

#[tonic::async_trait(?Send)]
impl DevDatabase for MysqlEngine {
    fn check_url(&self, url: &str) -> Result<()> {
        MysqlTarget::parse(url).map(drop)
    }

    fn has_sample(&self, settings: &DevSettings) -> bool {
        settings.mysql
    }

    async fn start_sample_server(&self, dir: &Path, settings: &DevSettings) -> Result<()> {
        let server = PrivateMariadb { dir, settings };
        server.start().await
    }

    fn stop_sample_server(&self, dir: &Path, settings: &DevSettings) -> Result<()> {
        PrivateMariadb { dir, settings }.stop();
        Ok(())
    }

    fn entry_name(&self, settings: &DevSettings) -> Result<String> {
        match &settings.database_url {
            Some(url) => Ok(MysqlTarget::parse(url)?.dbname),
            None => Ok(SAMPLE_ENTRY.to_owned()),
        }
    }

    async fn build_entry(&self, dir: &Path, settings: &DevSettings) -> Result<v1::Database> {
        let target = direct_target(dir, settings)?;

        // If the URL leaves the choice to the server, TLS is required when the server offers it.
        let tls = match target.tls {
            Some(tls) => tls,
            None => {
                let greeting = target.read_greeting().await?;
                let offers_tls = greeting.capabilities & capability::SSL != 0;
                if offers_tls { UpstreamTls::Require } else { UpstreamTls::Disable }
            }
        };

        // The entry does not contain the password. It refers to a file that does.
        let password_file = dir.join(SECRETS_DIRECTORY).join("mysql.password");
        write_private(&password_file, &target.password)?;
        let password_source = if target.password.is_empty() {
            v1::credential_ref::From::None(true)
        } else {
            v1::credential_ref::From::File(password_file.display().to_string())
        };

        let mut entry = v1::Database {
            name: self.entry_name(settings)?,
            engine: DatabaseEngine::Mysql.as_str().to_owned(),
            host: target.host,
            port: target.port.into(),
            dbname: target.dbname,
            username: target.user,
            credential: Some(v1::CredentialRef { from: Some(password_source) }),
            tls: tls.into(),
            ..v1::Database::default()
        };
        if let Some(ca) = target.ca {
            entry.tags.insert(CA_FILE_TAG.to_owned(), ca.display().to_string());
        }

        // Limited accounts are created only in the private MariaDB, not in an external database.
        match settings.database_url {
            None => SHOP_DATABASE.clone_into(&mut entry.role_prefix),
            Some(_) => entry.no_roles = true,
        }

        Ok(entry)
    }

    fn edge_port(&self, settings: &DevSettings) -> EdgePort {
        EdgePort { label: "edge (MySQL)", address: settings.edge_mysql_addr() }
    }

    fn configure_edge(&self, edge: &mut EdgeFile, settings: &DevSettings, name: &str) {
        let address = settings.client_listen_addr(settings.edge_mysql_addr());
        edge.mysql_listen.push(format!("{name}={address}"));
    }

    async fn prepare_edge_start(
        &self,
        dir: &Path,
        settings: &DevSettings,
        administrator: &SampleLogin,
    ) -> Result<Box<dyn EdgeStartup>> {
        let server_administrator = match settings.database_url {
            None => Some(PrivateMariadb { dir, settings }.administrator()?),
            Some(_) => None,
        };

        let name = self.entry_name(settings)?;
        let main_port = administrator.pg_target(settings.edge_addr().port(), &name);
        let startup: Box<dyn EdgeStartup> =
            Box::new(MysqlStartup { name, main_port, server_administrator });
        Ok(startup)
    }

    fn set_url_variables(
        &self,
        env: &mut EnvFile,
        dir: &Path,
        settings: &DevSettings,
        logins: &[SampleLogin],
    ) -> Result<()> {
        // The direct URL bypasses the edge. A URL that the user gave is kept as written.
        let server = direct_target(dir, settings)?;
        let direct_url = match &settings.database_url {
            Some(url) => url.clone(),
            None => server.url(),
        };
        env.set("WRIT_MYSQL_DIRECT_URL", direct_url);

        // Each sample login gets a URL that reaches the same database through the edge.
        for login in logins {
            let edge = MysqlTarget {
                host: login.host.clone(),
                port: settings.edge_mysql_addr().port(),
                user: login.user.clone(),
                password: login.password.clone(),
                dbname: server.dbname.clone(),
                tls: Some(UpstreamTls::VerifyFull),
                ca: Some(login.ca.clone()),
            };
            env.set(format!("WRIT_MYSQL_URL_{}", login.role), edge.url());
        }
        Ok(())
    }

    fn pg_services(&self, _: &DevSettings, _: &[SampleLogin]) -> Result<Vec<(String, PgTarget)>> {
        Ok(Vec::new())
    }

    fn guide_examples(&self, settings: &DevSettings) -> String {
        let Ok(name) = self.entry_name(settings) else { return String::new() };

        // Only the sample shop has known tables.
        let sql = match settings.database_url {
            None => "SELECT id, full_name, ssn, email FROM customers LIMIT 3",
            Some(_) => "SHOW TABLES",
        };
        format!(
            "    # A developer uses MySQL, under the same rules. $WRIT_MYSQL_URL_DEVELOPER is for other clients.\n    WRIT_TOKEN=$WRIT_TOKEN_DEVELOPER writ connect {name} -- -e '{sql}'\n"
        )
    }
}

/// The database that `writ dev` waits for while the edge starts.
struct MysqlStartup {
    name: String,
    /// The administrator's way to the edge's main port.
    main_port: PgTarget,
    /// The login that creates the sample shop's accounts. An external database has none.
    server_administrator: Option<AdministratorLogin>,
}

#[tonic::async_trait(?Send)]
impl EdgeStartup for MysqlStartup {
    /// An external database may have no tables, and so no classification.
    async fn check_reached(&self, admin: AdminClient) -> Result<bool> {
        check_database_reached(admin, &self.name).await?;
        Ok(self.server_administrator.is_some())
    }

    /// The edge has reached the database, and its port is open from the start.
    async fn check_serves_clients(&self) -> Result<()> {
        Ok(())
    }

    async fn set_up_roles(&self) -> Result<()> {
        let Some(administrator) = self.server_administrator.clone() else { return Ok(()) };

        // The passwords depend on the server's port, which another --port-base changes.
        let request = RoleRequest {
            administrator: Some(administrator),
            takes_over: true,
            ..RoleRequest::new(RoleAction::Apply)
        };
        crate::role_client::send_request(&self.main_port, &request).await??;
        Ok(())
    }
}

/// Succeeds if the edge has read the database's catalog. Otherwise the error is the edge's.
async fn check_database_reached(mut admin: AdminClient, database: &str) -> Result<()> {
    let nodes = admin.list_edges(v1::Empty {}).await?.into_inner().edges;
    if let Some(error) = nodes.iter().find_map(|it| it.database_errors.get(database)) {
        return Err(Failure::other(error));
    }
    let has_reached = |it: &v1::EdgeStatus| {
        it.kind() == v1::NodeKind::Edge
            && it.connected
            && it.served_epoch > 0
            && it.unreachable_databases.is_empty()
    };
    nodes
        .iter()
        .any(has_reached)
        .then_some(())
        .ok_or_else(|| Failure::other("it has not read the database yet"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_url_keeps_its_tls_mode_and_an_unknown_option_is_refused() {
        let parse = |query: &str| MysqlTarget::parse(&format!("mysql://u:p%40@h/d{query}"));
        assert_eq!(parse("").expect("a URL").url(), "mysql://u:p%40@h:3306/d");
        assert_eq!(parse("?ssl-mode=required").expect("a URL").tls, Some(UpstreamTls::Require));
        assert_eq!(
            parse("?ssl-ca=/ca.pem").expect("a URL").url(),
            "mysql://u:p%40@h:3306/d?ssl-mode=VERIFY_CA&ssl-ca=%2Fca.pem"
        );
        for query in ["?sslmode=verify-full", "?ssl-mode=on"] {
            assert!(parse(query).is_err(), "{query}");
        }
    }
}
