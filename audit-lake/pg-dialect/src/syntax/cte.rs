//! Common table expressions (`WITH` queries). Each gets a unique name in the plan.

use datafusion::error::Result;
use datafusion::sql::sqlparser::ast::{TableAlias, With};
use writ_model::sqlstate::SqlState;

use super::size_limits::within;
use super::{SyntaxRewriter, exact, folded, scope};
use crate::error::{fault, quoted, unsupported};
use crate::{MARK, catalog};

/// The maximum number of `WITH` queries in one statement.
const NAMED_MAX: usize = 256;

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
    pub(super) around: Vec<CteBinding>,
    /// The number of queries seen so far.
    count: usize,
}

impl CteBinding {
    pub(super) fn columns(&self) -> Result<Vec<String>> {
        self.columns.clone().ok_or_else(|| {
            let name = quoted(&self.name);
            unsupported(format!(
                "a reference to {name} before its definition or its non-recursive term; reorder the queries"
            ))
        })
    }

    /// Sets the query's columns, unless they are already set. In a recursive query, the
    /// non-recursive term defines them.
    pub(super) fn has(&mut self, columns: &[String]) -> Result<()> {
        if self.columns.is_none() {
            self.columns = Some(scope::renamed(&mut self.alias, columns.to_vec())?);
        }
        Ok(())
    }
}

impl CteScope {
    pub(super) fn find(&self, name: &str) -> Option<&CteBinding> {
        self.around.iter().rfind(|it| it.name == name && (it.is_recursive || it.columns.is_some()))
    }

    fn add(&mut self, with: &With) -> Result<()> {
        let first = self.around.len();
        for table in &with.cte_tables {
            self.count += 1;
            within(self.count, NAMED_MAX, "WITH queries")?;
            let name = folded(&table.alias.name);
            if self.around[first..].iter().any(|earlier| earlier.name == name) {
                let text = format!("WITH query name {} specified more than once", quoted(&name));
                return Err(fault(SqlState("42712"), text));
            }
            if name.starts_with("pg_") && catalog::has(&name) {
                return Err(unsupported(format!(
                    "{name} as the name of a WITH query, because it is a system catalog name"
                )));
            }
            let own = exact(format!("{name}{MARK}with{}", self.count));
            let alias = TableAlias { name: own, ..table.alias.clone() };
            self.around.push(CteBinding {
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
    pub(super) fn name_queries(&mut self, with: &mut With) -> Result<()> {
        let first = self.with.around.len();
        self.with.add(with)?;
        for (table, at) in with.cte_tables.iter_mut().zip(first..) {
            let columns = self.query(&mut table.query, with.recursive.then_some(at))?;
            self.with.around[at].has(&columns)?;
            table.alias = self.with.around[at].alias.clone();
        }
        Ok(())
    }
}
