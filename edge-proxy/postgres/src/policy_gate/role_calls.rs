//! Answers the calls with which `writ databases harden` and `writ whoami` ask about database roles.
//!
//! Only the edge knows both the catalog and what is masked. The results contain only names and
//! privileges, which every session can read in the catalog.

use writ_model::config::LoginKind;
use writ_model::facts::WriteExtent;
use writ_model::{StatementFacts, StatementKind};
use writ_postgres::hardening::{ReadableColumns, hex_encoded_sql_text, privileges_query};

use super::state::DatabaseState;

/// The longest role name, in bytes.
const NAME_BYTES_MAX: usize = 63;

/// A statement that the edge answers itself.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum RoleCall<'t> {
    /// `SELECT * FROM writ.role_privileges('ROLE')` returns the inputs of a `RolePlan` as JSON.
    Privileges(&'t str),
    /// `SELECT * FROM writ.session_login()` returns the kind of the session's login, and its role.
    SessionLogin,
}

impl<'t> RoleCall<'t> {
    /// Reads a statement that is such a call and nothing else.
    pub(super) fn parse(text: &'t str) -> Option<Self> {
        let call = text.strip_prefix("SELECT * FROM writ.")?;
        if call == "session_login()" {
            return Some(Self::SessionLogin);
        }
        let role = call.strip_prefix("role_privileges('")?.strip_suffix("')")?;
        let is_plain = |byte: u8| byte.is_ascii_alphanumeric() || b"_-.@".contains(&byte);
        let is_name = (1..=NAME_BYTES_MAX).contains(&role.len()) && role.bytes().all(is_plain);
        is_name.then_some(Self::Privileges(role))
    }

    /// Returns the facts for policy evaluation.
    pub(super) fn policy_facts(self) -> StatementFacts {
        let function = match self {
            Self::Privileges(_) => "writ.role_privileges",
            Self::SessionLogin => "writ.session_login",
        };
        StatementFacts {
            kinds: [StatementKind::Select].into(),
            statements: 1,
            extent: WriteExtent::Bounded,
            functions: [function.to_owned()].into(),
            ..StatementFacts::default()
        }
    }

    /// Returns the query that the server gets instead.
    pub(super) fn replacement_sql(self, state: &DatabaseState, login: LoginKind) -> Option<String> {
        let Self::Privileges(role) = self else {
            return Some(format!("SELECT '{}' AS login, SESSION_USER AS role", login.as_str()));
        };
        let readable = ReadableColumns::new(&state.catalog, state.sensitive_columns());
        let readable = hex_encoded_sql_text(&serde_json::to_string(&readable).ok()?);
        let privileges = privileges_query(role, &state.database.username);
        Some(format!("SELECT {readable} AS readable, (\n{privileges}) AS privileges"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn role_call_is_recognized_only_as_the_entire_statement() {
        let call = RoleCall::parse("SELECT * FROM writ.role_privileges('shop_writer')");
        assert_eq!(call, Some(RoleCall::Privileges("shop_writer")));
        for text in [
            "SELECT * FROM writ.role_privileges('a'), customers WHERE ('a')",
            "SELECT * FROM writ.role_privileges('a''; DROP TABLE orders; --')",
            "SELECT * FROM writ.role_privileges('a$$')",
            "SELECT * FROM writ.role_privileges('')",
            "SELECT * FROM writ.session_login(), customers",
            "SELECT * FROM writ.other('a')",
        ] {
            assert_eq!(RoleCall::parse(text), None, "{text}");
        }
    }
}
