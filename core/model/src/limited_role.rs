//! The names of a database's limited roles, and the source of their passwords (E9).

use serde::{Deserialize, Serialize};

use crate::config::{CredentialRef, DatabaseEngine};
use crate::credential::CloudCredential;

/// The number of hexadecimal digits that tell an extended role from others of its kind.
pub const ROLE_DIGEST_DIGITS: usize = 8;

/// One of the kinds of login that the edge has for a database.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum LoginKind {
    /// The login that can do everything. Only the edge limits its sessions.
    Main,
    /// Reads one set of columns, changes rows and creates temporary tables.
    Writer,
    /// Reads one set of columns.
    Restricted,
}

impl LoginKind {
    /// The logins whose privileges the server limits.
    pub const LIMITED: [Self; 2] = [Self::Restricted, Self::Writer];

    /// Returns the name used in messages, such as `writer role`.
    #[must_use]
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Main => "main login",
            Self::Writer => "writer role",
            Self::Restricted => "restricted role",
        }
    }

    fn name_suffix(self) -> &'static str {
        match self {
            Self::Main => "_main",
            Self::Writer => "_writer",
            Self::Restricted => "_restricted",
        }
    }
}

/// The settings of a database's limited roles.
///
/// Each kind has a *base role*, such as `shop_writer`, which reads no sensitive column. An *extended role*, such as
/// `shop_writer_1a2b3c4d`, is a member of its base role and also reads some sensitive columns.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct RoleSettings {
    /// The start of every role's name.
    pub prefix: String,
    /// The secret from which the edges derive the roles' passwords, or a source of tokens with which the roles log in.
    /// `None` stands for the main login's credential.
    pub secret: Option<CredentialRef>,
}

impl RoleSettings {
    /// Returns the longest prefix that the engine's role names have room for, in bytes.
    #[must_use]
    pub fn prefix_bytes_max(engine: DatabaseEngine) -> usize {
        let suffix_bytes = LoginKind::Restricted.name_suffix().len() + 1 + ROLE_DIGEST_DIGITS;
        engine.properties().roles.name_bytes_max - suffix_bytes
    }

    /// Returns true if a character may be in a prefix. Such a name needs no escaping in SQL.
    #[must_use]
    pub fn is_prefix_character(character: char) -> bool {
        matches!(character, 'a'..='z' | '0'..='9' | '_')
    }

    /// Returns the default settings of the database `name`.
    #[must_use]
    pub fn for_database(name: &str, engine: DatabaseEngine) -> Self {
        let characters = name.chars().map(|character| character.to_ascii_lowercase());
        let plain = characters.map(|it| if Self::is_prefix_character(it) { it } else { '_' });
        let mut prefix: String = plain.collect();

        // PostgreSQL reserves the names that start with `pg_`.
        if format!("{prefix}_").starts_with("pg_") {
            prefix.insert_str(0, "writ_");
        }
        prefix.truncate(Self::prefix_bytes_max(engine));
        Self { prefix, secret: None }
    }

    /// Returns the name of the base role of a kind.
    #[must_use]
    pub fn base_role_name(&self, kind: LoginKind) -> String {
        format!("{}{}", self.prefix, kind.name_suffix())
    }

    /// Returns the name of the role that owns the tables of a schema. It cannot log in. `digest` identifies the schema.
    #[must_use]
    pub fn owner_role_name(&self, digest: &str) -> String {
        format!("{}_owner_{digest}", self.prefix)
    }

    /// Returns the kind of the role `name`, or `None` if no base role or extended role can have that name.
    #[must_use]
    pub fn kind_of_role(&self, name: &str) -> Option<LoginKind> {
        let is_digest = |text: &str| {
            text.len() == ROLE_DIGEST_DIGITS && text.bytes().all(|byte| byte.is_ascii_hexdigit())
        };
        let after_prefix = name.strip_prefix(&self.prefix)?;

        LoginKind::LIMITED.into_iter().find(|kind| {
            let rest = after_prefix.strip_prefix(kind.name_suffix());
            rest.is_some_and(|rest| {
                rest.is_empty() || rest.strip_prefix('_').is_some_and(is_digest)
            })
        })
    }
}

impl CredentialRef {
    /// Returns true if the source issues login tokens, and so has no secret from which to derive a password.
    #[must_use]
    pub fn issues_tokens(&self) -> bool {
        use CloudCredential as C;
        match self {
            Self::Cloud(C::RdsIam(_) | C::CloudSql | C::Azure) => true,
            Self::Cloud(C::AwsSecret(_))
            | Self::Vault(_)
            | Self::File(_)
            | Self::Variable(_)
            | Self::None => false,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn default_prefix_needs_no_quotes_and_fits_the_engine() {
        let prefix = |name: &str, engine| RoleSettings::for_database(name, engine).prefix;
        assert_eq!(prefix("Orders-EU.2", DatabaseEngine::Postgresql), "orders_eu_2");
        assert_eq!(prefix("pg-main", DatabaseEngine::Postgresql), "writ_pg_main");
        assert_eq!(prefix(&"é".repeat(60), DatabaseEngine::Postgresql).len(), 43);
        assert_eq!(prefix(&"a".repeat(60), DatabaseEngine::Mysql).len(), 12);
    }

    #[test]
    fn only_generated_names_are_recognized_as_roles() {
        let settings = RoleSettings::for_database("shop", DatabaseEngine::Postgresql);
        assert_eq!(settings.kind_of_role("shop_writer"), Some(LoginKind::Writer));
        assert_eq!(settings.kind_of_role("shop_restricted_0123abcd"), Some(LoginKind::Restricted));
        for name in ["shop_app", "shop_main", "shop_writers", "shop_writer_clone", "shop2_writer"] {
            assert_eq!(settings.kind_of_role(name), None, "{name}");
        }
    }
}
