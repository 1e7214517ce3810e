//! Common table expressions (`WITH` queries). Each gets a unique name in the plan.

use datafusion::error::Result;
use datafusion::sql::sqlparser::ast::{TableAlias, With};
use writ_model::sqlstate::SqlState;

use super::size_limits::check_limit;
use super::{SyntaxRewriter, fold_ident, quoted_ident, scope};
use crate::error::{pg_error, quote_for_error, unsupported};
use crate::{SUFFIX_MARKER, catalog};

/// The maximum number of `WITH` queries in one statement.
const CTES_MAX: usize = 256;

/// A `WITH` query.
pub(super) struct CteBinding {
    name: String,
    /// The alias used in the plan.
    pub(super) alias: TableAlias,
    /// The column names, or `None` if the query has not been rewritten yet.
    columns: Option<Vec<String>>,
    /// True if the name is in scope even before the query has been rewritten.
    is_recursive: bool,
}

/// The `WITH` queries of one statement.
#[derive(Default)]
pub(super) struct CteScope {
    /// The queries that are in scope, innermost last.
    pub(super) in_scope: Vec<CteBinding>,
    /// The number of queries seen so far.
    count: usize,
}

impl CteBinding {
    pub(super) fn columns(&self) -> Result<Vec<String>> {
        self.columns.clone().ok_or_else(|| {
            let name = quote_for_error(&self.name);
            unsupported(format!(
                "a reference to {name} before its definition or its non-recursive term; reorder the queries"
            ))
        })
    }

    /// Sets the query's columns, unless they are already set. In a recursive query, the
    /// non-recursive term defines them.
    pub(super) fn set_columns_once(&mut self, columns: &[String]) -> Result<()> {
        if self.columns.is_none() {
            self.columns = Some(scope::apply_column_aliases(&mut self.alias, columns.to_vec())?);
        }
        Ok(())
    }
}

impl CteScope {
    pub(super) fn find(&self, name: &str) -> Option<&CteBinding> {
        self.in_scope
            .iter()
            .rfind(|it| it.name == name && (it.is_recursive || it.columns.is_some()))
    }

    /// Adds the queries of a `WITH` clause to the scope. Their columns are filled in later, when
    /// each query is rewritten.
    fn add_bindings(&mut self, with: &With) -> Result<()> {
        const DUPLICATE_ALIAS: SqlState = SqlState("42712");

        let clause_start = self.in_scope.len();
        for table in &with.cte_tables {
            self.count += 1;
            check_limit(self.count, CTES_MAX, "WITH queries")?;

            // A name may hide one from an enclosing query, but must be unique within its clause.
            let name = fold_ident(&table.alias.name);
            let siblings = &self.in_scope[clause_start..];
            if siblings.iter().any(|sibling| sibling.name == name) {
                let message =
                    format!("WITH query name {} specified more than once", quote_for_error(&name));
                return Err(pg_error(DUPLICATE_ALIAS, message));
            }
            if name.starts_with("pg_") && catalog::has_relation(&name) {
                return Err(unsupported(format!(
                    "{name} as the name of a WITH query, because it is a system catalog name"
                )));
            }

            // The number makes the name unique in the whole plan.
            let plan_name = quoted_ident(format!("{name}{SUFFIX_MARKER}with{}", self.count));
            let alias = TableAlias { name: plan_name, ..table.alias.clone() };
            self.in_scope.push(CteBinding {
                name,
                alias,
                columns: None,
                is_recursive: with.recursive,
            });
        }

        Ok(())
    }
}

impl SyntaxRewriter {
    /// Rewrites the queries of a `WITH` clause and brings them into scope.
    pub(super) fn rewrite_with_clause(&mut self, with: &mut With) -> Result<()> {
        let first = self.ctes.in_scope.len();
        self.ctes.add_bindings(with)?;
        for (table, at) in with.cte_tables.iter_mut().zip(first..) {
            let columns = self.rewrite_query(&mut table.query, with.recursive.then_some(at))?;
            self.ctes.in_scope[at].set_columns_once(&columns)?;
            table.alias = self.ctes.in_scope[at].alias.clone();
        }
        Ok(())
    }
}
