//! The queries that `WITH` names. In the plan each has a name that no other has.

use datafusion::error::Result;
use datafusion::sql::sqlparser::ast::{TableAlias, With};
use writ_model::sqlstate::SqlState;

use super::sizes::within;
use super::{Rewriter, exact, folded, scope};
use crate::dialect::fault::{fault, quoted, unsupported};
use crate::dialect::{MARK, catalog};

/// In one statement.
const NAMED_MAX: usize = 256;

/// One of them.
pub(super) struct Named {
    name: String,
    /// As the engine knows it.
    pub(super) alias: TableAlias,
    /// `None`: its query was not read yet.
    columns: Option<Vec<String>>,
    /// Whether its name means it before that already.
    is_recursive: bool,
}

/// Those of one statement.
#[derive(Default)]
pub(super) struct Queries {
    /// Those around what is looked at; the nearest is the last.
    pub(super) around: Vec<Named>,
    /// How many there were.
    count: usize,
}

impl Named {
    pub(super) fn columns(&self) -> Result<Vec<String>> {
        self.columns.clone().ok_or_else(|| {
            let name = quoted(&self.name);
            unsupported(format!(
                "{name} before its own query or the first part of that; reorder them"
            ))
        })
    }

    /// Its query has these columns. The first part of a recursion says them for the second.
    pub(super) fn has(&mut self, columns: &[String]) -> Result<()> {
        if self.columns.is_none() {
            self.columns = Some(scope::renamed(&mut self.alias, columns.to_vec())?);
        }
        Ok(())
    }
}

impl Queries {
    pub(super) fn find(&self, name: &str) -> Option<&Named> {
        self.around.iter().rfind(|it| it.name == name && (it.is_recursive || it.columns.is_some()))
    }

    fn add(&mut self, with: &With) -> Result<()> {
        let first = self.around.len();
        for table in &with.cte_tables {
            self.count += 1;
            within(self.count, NAMED_MAX, "queries of WITH")?;
            let name = folded(&table.alias.name);
            if self.around[first..].iter().any(|earlier| earlier.name == name) {
                let text = format!("WITH query name {} specified more than once", quoted(&name));
                return Err(fault(SqlState("42712"), text));
            }
            if name.starts_with("pg_") && catalog::has(&name) {
                return Err(unsupported(format!("{name} in WITH, which is a name of the catalog")));
            }
            let own = exact(format!("{name}{MARK}with{}", self.count));
            let alias = TableAlias { name: own, ..table.alias.clone() };
            self.around.push(Named { name, alias, columns: None, is_recursive: with.recursive });
        }
        Ok(())
    }
}

impl Rewriter {
    /// They are known from here on.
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
