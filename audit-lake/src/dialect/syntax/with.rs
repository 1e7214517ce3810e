//! Which names are those of `WITH`, and which are tables. In the plan a query of `WITH` has a name that no other has, and a table has its schema.

use std::ops::ControlFlow;

use datafusion::error::Result;
use datafusion::sql::sqlparser::ast::{ObjectName, Query, TableFactor, VisitMut, VisitorMut};
use writ_model::sqlstate::SqlState;

use super::relations::alias;
use super::sizes::within;
use super::{exact, folded};
use crate::dialect::fault::{fault, quoted, unsupported};
use crate::dialect::{MARK, catalog};

/// In one statement.
const NAMED_MAX: usize = 256;

/// Does this with each table that is named without a schema.
struct Bare<F>(F);

impl<F: FnMut(String, &mut TableFactor)> VisitorMut for Bare<F> {
    type Break = ();

    fn pre_visit_table_factor(&mut self, table: &mut TableFactor) -> ControlFlow<()> {
        if let TableFactor::Table { name, args: None, .. } = table
            && let [own] = &name.0[..]
            && let Some(own) = own.as_ident().map(folded)
        {
            self.0(own, table);
        }
        ControlFlow::Continue(())
    }
}

/// Those inside the query have their new names already; `count`: how many have.
pub(super) fn rename(query: &mut Query, count: &mut usize) -> Result<()> {
    let Some(mut with) = query.with.take() else { return Ok(()) };
    for at in 0..with.cte_tables.len() {
        *count += 1;
        within(*count, NAMED_MAX, "queries of WITH")?;
        let old = folded(&with.cte_tables[at].alias.name);
        if with.cte_tables[at + 1..].iter().any(|later| folded(&later.alias.name) == old) {
            return Err(fault(
                SqlState("42712"),
                format!("WITH query name {} specified more than once", quoted(&old)),
            ));
        }
        if old.starts_with("pg_") && catalog::has(&old) {
            return Err(unsupported(format!("{old} in WITH, which is a name of the catalog")));
        }
        let new = exact(format!("{old}{MARK}with{count}"));
        let mut renamed = Bare(|own, table: &mut TableFactor| {
            if let TableFactor::Table { name, alias: said, .. } = table
                && own == old
            {
                *name = ObjectName::from(vec![new.clone()]);
                said.get_or_insert_with(|| alias(&old, &[]));
            }
        });
        for later in &mut with.cte_tables[if with.recursive { 0 } else { at + 1 }..] {
            let _ = later.visit(&mut renamed);
        }
        let _ = query.visit(&mut renamed);
        with.cte_tables[at].alias.name = new;
    }
    query.with = Some(with);
    Ok(())
}

/// After all are renamed.
pub(super) fn qualify(query: &mut Query) {
    let _ = query.visit(&mut Bare(|own: String, table: &mut TableFactor| {
        if let TableFactor::Table { name, alias: said, .. } = table
            && !own.contains(MARK)
        {
            said.get_or_insert_with(|| alias(&own, &[]));
            *name = ObjectName::from(vec![exact("public"), exact(own)]);
        }
    }));
}
