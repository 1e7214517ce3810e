//! The secrets and hosts that the edge's own configuration allows.
//!
//! An administrator chooses a database's host and credential. Without these lists, they could send any secret that the edge can
//! read to a server of their own.

use writ_model::config::{CredentialRef, Database};
use writ_model::credential::CloudCredential;
use writ_model::server::ServerAddress;

/// The options `credential_sources` and `credential_hosts`.
#[derive(Debug, Clone, Default)]
pub struct CredentialAllowList {
    sources: Vec<String>,
    hosts: Vec<ServerAddress>,
}

/// Returns the name under which a source must be listed. Files and variables have their own restrictions.
fn credential_allow_list_name(credential: &CredentialRef) -> Option<String> {
    match credential {
        CredentialRef::Vault(reference) => Some(format!("vault:{}", reference.path())),
        CredentialRef::Cloud(CloudCredential::RdsIam(_)) => {
            Some(CloudCredential::RdsIam(None).to_string())
        }
        CredentialRef::Cloud(source) => Some(source.to_string()),
        CredentialRef::File(_) | CredentialRef::Variable(_) | CredentialRef::None => None,
    }
}

fn parse_allowed_host_pattern(text: &str) -> Option<ServerAddress> {
    let (host, port) = match text.rsplit_once(':') {
        Some(parts) if !text.ends_with(']') => parts,
        _ => (text, "5432"),
    };
    let name = host.strip_prefix("*.").unwrap_or(host);
    let address = ServerAddress {
        host: host.trim_matches(['[', ']']).to_ascii_lowercase(),
        port: port.parse().ok()?,
    };
    (!name.is_empty() && !name.contains('*')).then_some(address)
}

/// An entry of `credential_hosts` is invalid.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("invalid entry {0:?} in credential_hosts; use HOST[:PORT] or *.DOMAIN[:PORT]")]
pub struct HostPatternError(String);

impl CredentialAllowList {
    /// Parses the options. The error names the invalid entry.
    pub fn new(sources: Vec<String>, hosts: &[String]) -> Result<Self, HostPatternError> {
        let host = |it: &String| {
            parse_allowed_host_pattern(it).ok_or_else(|| HostPatternError(it.clone()))
        };
        // An entry may be written as in `--password-from`.
        let source = |it: String| {
            it.parse().ok().and_then(|it| credential_allow_list_name(&it)).unwrap_or(it)
        };
        Ok(Self {
            sources: sources.into_iter().map(source).collect(),
            hosts: hosts.iter().map(host).collect::<Result<_, _>>()?,
        })
    }

    /// Checks that a database's credential and all of its servers are on this edge's allow lists,
    /// which limit the secrets that it reads and the hosts that receive them. The error tells the
    /// operator which entries to add.
    pub(super) fn check_database(&self, database: &Database) -> Result<(), String> {
        // An entry that ends with `*` matches every name with that prefix.
        let is_listed = |name: &str| {
            self.sources.iter().any(|source| match source.strip_suffix('*') {
                Some(prefix) => name.starts_with(prefix),
                None => source == name,
            })
        };

        let mut missing = Vec::new();
        // A credential in a file or variable has no name to list (`None`). Its hosts are checked
        // only if the operator has listed any hosts at all.
        match credential_allow_list_name(&database.credential) {
            None if self.hosts.is_empty() => return Ok(()),
            Some(name) if !is_listed(&name) => {
                missing.push(format!("{name:?} to credential_sources"))
            }
            None | Some(_) => {}
        }

        let servers = database.servers().map_err(|error| error.to_string())?;
        for server in &servers {
            if !self.has_host(server) {
                missing.push(format!("\"{server}\" to credential_hosts"));
            }
        }

        if missing.is_empty() {
            return Ok(());
        }
        let additions = missing.join(" and ");
        Err(format!("if it should, add {additions} in edge.toml, and restart the edge"))
    }

    fn has_host(&self, server: &ServerAddress) -> bool {
        let host = server.host.to_ascii_lowercase();
        let is_name = host.bytes().all(|it| it.is_ascii_alphanumeric() || b"-._".contains(&it));
        let matches = |own: &str| {
            own.strip_prefix('*')
                .map_or(own.eq_ignore_ascii_case(&host), |domain| is_name && host.ends_with(domain))
        };
        self.hosts.iter().any(|it| it.port == server.port && matches(&it.host))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::engines::postgres::upstream::testing::test_database;

    #[test]
    fn only_listed_sources_reach_only_listed_hosts() {
        let list = CredentialAllowList::new(
            vec!["azure".into(), "aws-secret:shop/*".into()],
            &["*.db.example".into(), "pg:6432".into()],
        )
        .expect("valid");
        for (is_allowed, source, host) in [
            (true, "azure", "One.db.example"),
            (true, "aws-secret:shop/main", "pg:6432"),
            (false, "aws-secret:shops", "pg:6432"),
            (false, "cloud-sql", "one.db.example"),
            (false, "azure", "pg"),
            (false, "azure", "evildb.example"),
            (false, "azure", "one.db.example.evil"),
            (false, "azure", "one.db.example,evil"),
            (false, "azure", "/tmp/one.db.example"),
        ] {
            let database = Database {
                host: host.into(),
                port: 5432,
                credential: source.parse().expect(source),
                ..test_database()
            };
            assert_eq!(list.check_database(&database).is_ok(), is_allowed, "{source} to {host}");
            assert!(CredentialAllowList::default().check_database(&database).is_err());
        }
    }
}
