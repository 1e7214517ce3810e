//! Records of a database server's session count and login roles, used to detect access that
//! bypasses Writ.
//!
//! A session that the server counted but no edge opened did not go through Writ.

use std::fmt;

use writ_model::{DatabaseName, EnvironmentName, Timestamp};

/// The maximum number of roles in one record.
pub const LOGIN_ROLES_MAX: usize = 10_000;

/// A database on a server, as an edge connects to it.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct ServerDatabase {
    /// The database's name in Writ.
    pub database: DatabaseName,
    /// The database's environment.
    pub environment: EnvironmentName,
    /// The address, as `host:port/name`, or `host:port/*` for a whole server. Several names in Writ may have the same address.
    pub server: String,
}

/// A server's session count and an edge's connection count, read at the same time.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ServerSessions {
    /// The database that the counts refer to.
    pub database: ServerDatabase,
    /// The total number of sessions according to the server. `None` if it does not
    /// count sessions, or if the edge process is exiting.
    pub server_count: Option<u64>,
    /// The time of the server's last statistics reset, if it reports one.
    pub counted_since: Option<Timestamp>,
    /// The start time of the edge process. Each process counts only its own connections.
    pub process_since: Timestamp,
    /// The number of connections that the process definitely opened before the server's count was
    /// read.
    pub opened_count: u64,
    /// `opened_count` plus the connections that the server may or may not have counted yet.
    pub opened_max: u64,
    /// True if the process will open no more connections.
    pub is_last: bool,
}

/// A role that can log in at a server.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct LoginRole {
    /// The role's name.
    pub name: String,
    /// True if the role is a superuser, which bypasses the server's permission checks.
    pub superuser: bool,
    /// The expiry time of the role's password, or `None` if it never expires.
    pub valid_until: Option<Timestamp>,
}

/// The roles that could log in to a server directly, bypassing Writ.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ServerRoles {
    /// The database that the roles were read from.
    pub target: ServerDatabase,
    /// The role that the edge logs in with.
    pub main_login: String,
    /// The restricted role and the writer role, if the edge also logs in with them.
    pub limited_roles: Vec<String>,
    /// All roles that can log in, or the first [`LOGIN_ROLES_MAX`].
    pub roles: Vec<LoginRole>,
    /// The number of roles omitted from `roles`.
    pub omitted_count: u64,
}

impl fmt::Display for ServerSessions {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { database, server_count, opened_count, .. } = self;
        match server_count {
            Some(server_count) => write!(f, "{} counted {server_count} sessions", database.server)?,
            None => write!(f, "{} was not asked for its count", database.server)?,
        }
        write!(f, "; this edge opened {opened_count} since it started")
    }
}

impl fmt::Display for ServerRoles {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let count = self.roles.len() as u64 + self.omitted_count;
        let names: Vec<&str> = self.roles.iter().map(|role| role.name.as_str()).collect();
        write!(f, "{count} roles can log in at {}: {}", self.target.server, names.join(","))
    }
}
