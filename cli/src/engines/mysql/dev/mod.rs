//! The MySQL database of `writ dev`: its URL, and its entry in the control plane.

use std::path::{Path, PathBuf};
use std::time::Duration;

use tokio::net::TcpStream;
use writ_edge_mysql::wire::handshake::{Greeting, capability};
use writ_model::config::{CA_FILE_TAG, DatabaseEngine};
use writ_proto::v1::{self, UpstreamTls};

use super::mariadb::PrivateMariadb;
use super::state_files::{DevSettings, SECRETS_DIRECTORY};
use crate::failure::{Failure, Result, file_error};
use crate::mysql_packets::LoginStream;
use crate::pg_client::{percent_decode, percent_encode};
use crate::settings::write_private;

/// The name of the sample shop's entry. `shop` is that of PostgreSQL.
pub(super) const SAMPLE_ENTRY: &str = "shop-mysql";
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
pub(super) struct MysqlTarget {
    pub(super) host: String,
    pub(super) port: u16,
    pub(super) user: String,
    pub(super) password: String,
    pub(super) dbname: String,
    pub(super) tls: Option<UpstreamTls>,
    pub(super) ca: Option<PathBuf>,
}

impl MysqlTarget {
    /// Parses a URL. An unknown option is an error, because it may ask for TLS in another spelling.
    pub(super) fn parse(text: &str) -> Result<Self> {
        let invalid = |what: &str| {
            Failure::usage(format!(
                "--database-url {what}; use mysql://USER:PASSWORD@HOST:PORT/DB?ssl-mode=VERIFY_IDENTITY&ssl-ca=FILE"
            ))
        };

        let url = url::Url::parse(text).map_err(|_| invalid("cannot be parsed"))?;
        let mut mode = None;
        let mut ca = None;
        for (name, value) in url.query_pairs() {
            match &*name {
                "ssl-mode" => {
                    mode = Some(
                        TLS_MODES
                            .iter()
                            .find(|it| it.0.eq_ignore_ascii_case(&value))
                            .ok_or_else(|| invalid("has an unknown ssl-mode"))?
                            .1,
                    )
                }
                "ssl-ca" => {
                    ca = Some(
                        std::path::absolute(&*value)
                            .map_err(|error| file_error(Path::new(&*value), error))?,
                    )
                }
                _ => return Err(invalid(&format!("has the unknown option {name}"))),
            }
        }

        let decode = |part: &str, what: &str| {
            percent_decode(part).ok_or_else(|| invalid(&format!("has an invalid {what}")))
        };
        let target = Self {
            host: url.host_str().ok_or_else(|| invalid("names no host"))?.to_owned(),
            port: url.port().unwrap_or(DatabaseEngine::Mysql.default_port()),
            user: decode(url.username(), "user name")?,
            password: decode(url.password().unwrap_or_default(), "password")?,
            dbname: decode(url.path().trim_start_matches('/'), "database name")?,
            tls: mode.flatten().or(ca.as_ref().map(|_| UpstreamTls::VerifyCa)),
            ca,
        };

        if target.dbname.is_empty() { Err(invalid("names no database")) } else { Ok(target) }
    }

    pub(super) fn url(&self) -> String {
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

    pub(super) async fn read_greeting(&self) -> Result<Greeting> {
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

/// Returns the name of the MySQL database's entry and the way to its server, if there is one.
pub(super) fn find_database(
    dir: &Path,
    settings: &DevSettings,
) -> Result<Option<(String, MysqlTarget)>> {
    Ok(match &settings.database_url {
        Some(url) if !settings.has_postgres() => {
            Some(MysqlTarget::parse(url)?).map(|it| (it.dbname.clone(), it))
        }
        None if settings.mysql => {
            Some((SAMPLE_ENTRY.to_owned(), PrivateMariadb { dir, settings }.app_target()?))
        }
        Some(_) | None => None,
    })
}

/// Returns the parts of the database's entry that say how to reach it.
pub(super) async fn build_entry(
    dir: &Path,
    name: String,
    target: MysqlTarget,
) -> Result<v1::Database> {
    let tls = match target.tls {
        Some(tls) => tls,
        None if target.read_greeting().await?.capabilities & capability::SSL != 0 => {
            UpstreamTls::Require
        }
        None => UpstreamTls::Disable,
    };

    let file = dir.join(SECRETS_DIRECTORY).join("mysql.password");
    write_private(&file, &target.password)?;
    let from = match target.password.is_empty() {
        true => v1::credential_ref::From::None(true),
        false => v1::credential_ref::From::File(file.display().to_string()),
    };

    Ok(v1::Database {
        name,
        engine: DatabaseEngine::Mysql.as_str().to_owned(),
        tags: target
            .ca
            .iter()
            .map(|ca| (CA_FILE_TAG.to_owned(), ca.display().to_string()))
            .collect(),
        host: target.host,
        port: target.port.into(),
        dbname: target.dbname,
        username: target.user,
        credential: Some(v1::CredentialRef { from: Some(from) }),
        tls: tls.into(),
        ..v1::Database::default()
    })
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
