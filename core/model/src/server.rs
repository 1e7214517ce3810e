//! The servers of a database, and the selection of a server for a session.

use std::fmt;
use std::str::FromStr;

use serde::{Deserialize, Serialize};

use crate::config::Database;
use crate::text::UnknownChoice;

/// The maximum number of servers per database.
pub const SERVERS_MAX: usize = 16;

/// One server of a database.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ServerAddress {
    /// Host name or address.
    pub host: String,
    /// TCP port.
    pub port: u16,
}

impl fmt::Display for ServerAddress {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { host, port } = self;
        if host.contains(':') { write!(f, "[{host}]:{port}") } else { write!(f, "{host}:{port}") }
    }
}

/// The reason why a database's list of servers is invalid.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum ServerListError {
    /// An entry has an opening bracket but no closing one.
    #[error("`{0}` is missing a closing ]")]
    UnclosedBracket(String),
    /// An entry's port is not a port number.
    #[error("`{port}` in `{entry}` is not a valid port")]
    InvalidPort {
        /// The text in the place of the port.
        port: String,
        /// The whole entry.
        entry: String,
    },
    /// An entry has an empty host, or port 0.
    #[error("`{0}` lacks a host or a port")]
    Incomplete(String),
    /// The list has too many entries.
    #[error("{0} servers are listed, but the maximum is {SERVERS_MAX}")]
    TooMany(usize),
}

impl ServerAddress {
    /// Parses `host`, `host:port`, `address` or `[address]:port`.
    fn parse(text: &str, default_port: u16) -> Result<Self, ServerListError> {
        let (host, port_text) = Self::split_host_and_port(text)?;
        let port = match port_text {
            None => default_port,
            Some(port_text) => port_text.parse().map_err(|_| ServerListError::InvalidPort {
                port: port_text.to_owned(),
                entry: text.to_owned(),
            })?,
        };

        if host.is_empty() || port == 0 {
            return Err(ServerListError::Incomplete(text.to_owned()));
        }
        Ok(Self { host: host.to_owned(), port })
    }

    /// Splits an entry into its host, without brackets, and the text of its port, if it has one.
    fn split_host_and_port(text: &str) -> Result<(&str, Option<&str>), ServerListError> {
        if let Some(bracketed) = text.strip_prefix('[') {
            return match bracketed.split_once(']') {
                None => Err(ServerListError::UnclosedBracket(text.to_owned())),
                Some((host, "")) => Ok((host, None)),
                Some((host, suffix)) => match suffix.strip_prefix(':') {
                    Some(port_text) => Ok((host, Some(port_text))),
                    None => Err(ServerListError::InvalidPort {
                        port: suffix.to_owned(),
                        entry: text.to_owned(),
                    }),
                },
            };
        }

        // An entry with more than one colon is an IPv6 address without a port.
        match text.split_once(':') {
            Some((host, port_text)) if !port_text.contains(':') => Ok((host, Some(port_text))),
            _ => Ok((text, None)),
        }
    }
}

/// The kind of server that a session may use, as in libpq's `target_session_attrs`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum SessionAttrs {
    /// The first server that responds.
    #[default]
    Any,
    /// The first server that accepts writes.
    ReadWrite,
    /// The first server that is read-only.
    ReadOnly,
    /// The first server that is not in recovery.
    Primary,
    /// The first server that is in recovery.
    Standby,
    /// The first server in recovery or, failing that, the first that responds.
    PreferStandby,
}

impl SessionAttrs {
    /// All values.
    pub const ALL: [Self; 6] = [
        Self::Any,
        Self::ReadWrite,
        Self::ReadOnly,
        Self::Primary,
        Self::Standby,
        Self::PreferStandby,
    ];

    /// Returns the name that libpq uses.
    #[must_use]
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Any => "any",
            Self::ReadWrite => "read-write",
            Self::ReadOnly => "read-only",
            Self::Primary => "primary",
            Self::Standby => "standby",
            Self::PreferStandby => "prefer-standby",
        }
    }

    /// Returns true if [`Self::matches_server`] looks at `default_transaction_read_only`.
    #[must_use]
    pub fn depends_on_read_only_default(self) -> bool {
        match self {
            Self::ReadWrite | Self::ReadOnly => true,
            Self::Any | Self::Primary | Self::Standby | Self::PreferStandby => false,
        }
    }

    /// Returns true if a server qualifies, based on the parameters that it reports at login:
    /// `in_hot_standby` and `default_transaction_read_only`. PostgreSQL 14 and later report both. A
    /// server that does not qualifies only for `Any`.
    #[must_use]
    pub fn matches_server(self, parameters: &[(String, String)]) -> bool {
        let says = |name: &str, value: &str| {
            parameters.iter().any(|(known, reported)| known == name && reported == value)
        };
        let standby = says("in_hot_standby", "on");
        let primary = says("in_hot_standby", "off");
        match self {
            Self::Any => true,
            Self::ReadWrite => primary && says("default_transaction_read_only", "off"),
            Self::ReadOnly => standby || says("default_transaction_read_only", "on"),
            Self::Primary => primary,
            Self::Standby | Self::PreferStandby => standby,
        }
    }
}

impl fmt::Display for SessionAttrs {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.as_str())
    }
}

impl FromStr for SessionAttrs {
    type Err = UnknownChoice;
    fn from_str(text: &str) -> Result<Self, UnknownChoice> {
        let known = Self::ALL.into_iter().find(|one| one.as_str() == text);
        known.ok_or_else(|| UnknownChoice::new(text, &Self::ALL.map(Self::as_str)))
    }
}

impl Database {
    /// Parses `host` into the list of servers, in the order in which they are tried. Entries are
    /// separated by commas and may have their own port.
    pub fn servers(&self) -> Result<Vec<ServerAddress>, ServerListError> {
        let parts = self.host.split(',').map(str::trim);
        let servers: Result<Vec<_>, _> =
            parts.map(|part| ServerAddress::parse(part, self.port)).collect();
        let servers = servers?;
        if servers.len() > SERVERS_MAX {
            return Err(ServerListError::TooMany(servers.len()));
        }
        Ok(servers)
    }

    /// Returns a copy of this database that points to `server` only.
    #[must_use]
    pub fn with_server(&self, server: &ServerAddress) -> Self {
        Self { host: server.host.clone(), port: server.port, ..self.clone() }
    }

    /// Returns true if the entry's user name stands for `role`. A hosted service may route by a suffix, as in `role@server`
    /// or `role.project`.
    #[must_use]
    pub fn logs_in_as(&self, role: &str) -> bool {
        self.username
            .strip_prefix(role)
            .is_some_and(|rest| rest.is_empty() || rest.starts_with(['@', '.']))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn server_addresses_parse_with_a_default_port_and_invalid_ones_are_rejected() {
        for (text, expected) in [
            ("db", "db:5432"),
            ("db:6543", "db:6543"),
            ("10.0.0.1", "10.0.0.1:5432"),
            ("::1", "[::1]:5432"),
            ("[::1]", "[::1]:5432"),
            ("[fe80::1]:7", "[fe80::1]:7"),
        ] {
            let server = ServerAddress::parse(text, 5432).expect(text);
            assert_eq!(server.to_string(), expected);
        }
        for wrong in
            ["", "db:", "db:x", "db:70000", "db:0", "[::1", "[::1]x", "[::1]5432", ":5432", "[]:1"]
        {
            assert!(ServerAddress::parse(wrong, 5432).is_err(), "{wrong}");
        }
    }

    #[test]
    fn session_attrs_match_servers_by_reported_standby_and_read_only_state() {
        use SessionAttrs::{Any, PreferStandby, Primary, ReadOnly, ReadWrite, Standby};
        let server_parameters = |standby: &str, read_only: &str| {
            vec![
                ("in_hot_standby".to_owned(), standby.to_owned()),
                ("default_transaction_read_only".to_owned(), read_only.to_owned()),
            ]
        };
        for (parameters, expected) in [
            (server_parameters("off", "off"), vec![Any, ReadWrite, Primary]),
            (server_parameters("off", "on"), vec![Any, ReadOnly, Primary]),
            (server_parameters("on", "off"), vec![Any, ReadOnly, Standby, PreferStandby]),
            (vec![], vec![Any]),
        ] {
            let fitting: Vec<_> = SessionAttrs::ALL
                .into_iter()
                .filter(|attrs| attrs.matches_server(&parameters))
                .collect();
            assert_eq!(fitting, expected, "{parameters:?}");
        }
    }

    #[test]
    fn session_attrs_round_trip_through_their_names() {
        for attrs in SessionAttrs::ALL {
            assert_eq!(attrs.as_str().parse(), Ok(attrs));
        }
        assert!(
            "master"
                .parse::<SessionAttrs>()
                .expect_err("invalid")
                .to_string()
                .contains("read-write")
        );
    }
}
