//! The limited accounts of a MySQL database (E9). They can use rows, and cannot change definitions or the server.
//!
//! An account has `SELECT` only on columns. `SELECT *` still works, because it expands over the derived table that has
//! the masks.

mod closed_relations;
mod grants;
mod plan;

use writ_decision::logins::has_owner_only_kind;
use writ_model::{StatementFacts, StatementKind};

pub use self::closed_relations::adapt_to_column_grants;
pub use self::grants::{AccountGrants, GRANTS_QUERY, ServerSchemas};
pub use self::plan::{GrantPlan, GrantRepair};
use crate::catalog::MysqlCatalog;
use crate::statements::definition::skip_definition_options;
use crate::syntax::lexer::tokenize;
use crate::{NameScope, quote_name};

/// Returns an account's name as SQL.
#[must_use]
pub fn quote_account(name: &str) -> String {
    format!("{}@'%'", quote_name(name))
}

/// Returns true if the writer account lacks the privileges for a statement. Each such statement commits implicitly.
#[must_use]
pub fn needs_main_login(facts: &StatementFacts) -> bool {
    let has_privileges = facts.rows.upserts
        || [StatementKind::Lock, StatementKind::Call].iter().any(|it| facts.kinds.contains(it));
    has_owner_only_kind(facts) && !has_privileges
}

/// Returns `CREATE VIEW` with `SQL SECURITY INVOKER`, or `None` if it already has such a clause.
pub(crate) fn with_invoker_security(
    sql: &[u8],
    catalog: &MysqlCatalog,
    names: &NameScope,
) -> Option<Vec<u8>> {
    let tokens = tokenize(sql, catalog.version, names.is_latin1).ok()?;
    let kind_at = skip_definition_options(&tokens);
    if (0..kind_at).any(|at| tokens.keyword(at) == "sql") {
        return None;
    }

    let options = tokens.text(0..kind_at);
    let definition = sql.trim_ascii_start().strip_prefix(options.as_bytes())?;
    Some([options.as_bytes(), b" SQL SECURITY INVOKER ", definition].concat())
}
