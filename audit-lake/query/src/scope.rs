//! Row-level access control: which records a reader may see.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use datafusion::catalog::TableProvider;
use datafusion::common::DFSchema;
use datafusion::error::Result;
use datafusion::functions::expr_fn::{concat, contains};
use datafusion::prelude::{DataFrame, Expr, ident, lit, when};
use serde::{Deserialize, Serialize};
pub use writ_model::principal::lake_reach::{
    ENVIRONMENT_READER_PREFIX, PrincipalReach, READER_GROUPS,
};

use crate::plan::security_barrier::SecurityBarrier;
use crate::provider::ViewAsTable;

/// The columns that only auditors may see. A statement's author was never shown the planner's row estimate (E3). A user who
/// could read digests could compare them with those of values of their own choice.
const AUDITOR_ONLY_COLUMNS: [&str; 3] = ["rows_expected", "rows_changed", "digests"];
/// The columns that quote a statement. Its constants may be unmarked copies of masked values, and
/// an approval request keeps all of them. Database owners therefore see only their own, and the
/// requests that they have decided (E3).
const STATEMENT_CONTENT_COLUMNS: [&str; 3] = ["statement_text", "bind_values", "opaque"];
/// The column that holds the requester's reason in an approval request.
const REASON_COLUMN: &str = "reason";
/// A column that only the table of approval requests has.
const APPROVERS_COLUMN: &str = "approved_by";
/// The columns that list further principals to whom a row belongs. An approver was shown the whole request.
const PRINCIPAL_LIST_COLUMNS: [&str; 3] = ["on_behalf_of", APPROVERS_COLUMN, "denied_by"];

/// The records that a reader may see: the intersection of several principals' reaches. An agent has
/// one for itself, and one for each principal in its chain. A principal that may read everything
/// adds none.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct ReadScope(Vec<PrincipalReach>);

fn audited_environments_filter(reach: &PrincipalReach, table: &DFSchema) -> Expr {
    in_list_filter("environment", &reach.environments, table)
}

/// Returns a predicate for rows that the principal audits or that are its own.
///
/// Tables without an `actor_user` column are for auditors only. `records` holds more than users
/// were shown, and a refused connection can name any database.
fn audited_or_own_rows_filter(reach: &PrincipalReach, table: &DFSchema) -> Expr {
    let person = match reach.person.as_ref() {
        Some(person) if has_actor_column(table) => person,
        _ => return audited_environments_filter(reach, table),
    };
    // Each list is comma-separated, and names contain no commas.
    let lists_them = |column: &str| {
        contains(concat(vec![lit(","), ident(column), lit(",")]), lit(format!(",{person},")))
    };
    let lists =
        PRINCIPAL_LIST_COLUMNS.into_iter().filter(|it| table.has_column_with_unqualified_name(it));
    let own = audited_environments_filter(reach, table).or(ident("actor_user").eq(lit(person)));
    lists.map(lists_them).fold(own, Expr::or)
}

/// Returns a predicate for the rows that the principal may read.
fn readable_rows_filter(reach: &PrincipalReach, table: &DFSchema) -> Expr {
    audited_or_own_rows_filter(reach, table).or(if has_actor_column(table) {
        owned_databases_filter(reach, table)
    } else {
        lit(false)
    })
}

/// Returns a predicate for the rows of the principal's databases. Another environment may have a
/// database of the same name, with another owner.
fn owned_databases_filter(reach: &PrincipalReach, table: &DFSchema) -> Expr {
    let mut by_environment: BTreeMap<&str, BTreeSet<String>> = BTreeMap::new();
    for (environment, name) in reach.databases.iter().filter_map(|it| it.rsplit_once('/')) {
        by_environment.entry(environment).or_default().insert(name.to_owned());
    }
    let in_one = |(environment, names): (&str, BTreeSet<String>)| {
        let is_there = in_list_filter("environment", &[environment.to_owned()].into(), table);
        in_list_filter("database", &names, table).and(is_there)
    };
    by_environment.into_iter().map(in_one).fold(lit(false), Expr::or)
}

fn describe_readable_scope(reach: &PrincipalReach) -> String {
    let environments = reach.environments.iter().map(|name| format!("environment {name}"));
    let databases = reach.databases.iter().map(|name| format!("database {name}"));
    let all: Vec<String> = environments.chain(databases).chain(reach.person.clone()).collect();
    format!("of {}", all.join(" or "))
}

fn has_actor_column(table: &DFSchema) -> bool {
    table.has_column_with_unqualified_name("actor_user")
}

/// Returns `column IN (names)`, or false if the table has no such column.
fn in_list_filter(column: &str, names: &BTreeSet<String>, table: &DFSchema) -> Expr {
    if names.is_empty() || !table.has_column_with_unqualified_name(column) {
        return lit(false);
    }
    ident(column).in_list(names.iter().map(lit).collect(), false)
}

impl FromIterator<PrincipalReach> for ReadScope {
    fn from_iter<I: IntoIterator<Item = PrincipalReach>>(all: I) -> Self {
        Self(all.into_iter().collect())
    }
}

impl ReadScope {
    /// All records.
    pub const ALL: Self = Self(Vec::new());

    /// No record.
    pub fn none() -> Self {
        Self(vec![PrincipalReach::default()])
    }

    /// Returns true if this scope includes everything in `other`.
    pub fn covers(&self, other: &Self) -> bool {
        self.0.iter().all(|reach| other.0.iter().any(|its| reach.covers(its)))
    }

    /// Returns true if the reader audits everything, or at least one environment.
    pub fn is_auditor(&self) -> bool {
        self.0.iter().all(|reach| !reach.environments.is_empty())
    }

    /// Describes the scope, such as `of database shop or user:dana`. Returns `None` if it is
    /// unrestricted.
    pub fn describe(&self) -> Option<String> {
        self.0
            .iter()
            .map(describe_readable_scope)
            .reduce(|one, other| format!("{one}, and also {other}"))
    }

    /// Returns `table` as a reader with this scope may see it: unreadable rows are removed, and
    /// restricted columns are NULL in the rows where the reader may not see them.
    pub(crate) fn restrict_table(&self, table: DataFrame) -> Result<Arc<dyn TableProvider>> {
        // A reader who may see everything needs no security barrier.
        if *self == Self::ALL {
            return Ok(Arc::new(ViewAsTable(table.into_view())));
        }

        // A reader may act for other principals, and may see only what all of them may. The scope
        // has one entry (a reach) for each, so a condition must hold for every entry.
        let schema = table.schema().clone();
        let for_every_reach = |build_filter: fn(&PrincipalReach, &DFSchema) -> Expr| {
            let conditions = self.0.iter().map(|reach| build_filter(reach, &schema));
            conditions.fold(lit(true), Expr::and)
        };
        let is_request_table = schema.has_column_with_unqualified_name(APPROVERS_COLUMN);

        // Some columns are visible only to auditors of the row's environment. A statement's content
        // is also visible in the reader's own rows. All other columns are unrestricted.
        let mut columns = Vec::new();
        for field in schema.fields() {
            let name = field.name().as_str();
            // The reason in an approval request is protected like the statement's text.
            let is_content = STATEMENT_CONTENT_COLUMNS.contains(&name)
                || (is_request_table && name == REASON_COLUMN);
            let is_visible = if AUDITOR_ONLY_COLUMNS.contains(&name) {
                for_every_reach(audited_environments_filter)
            } else if is_content {
                for_every_reach(audited_or_own_rows_filter)
            } else {
                columns.push(ident(name));
                continue;
            };
            let value_or_null = when(is_visible, ident(name)).end()?;
            columns.push(value_or_null.alias(name));
        }

        // The barrier keeps the reader's own expressions away from the rows that are filtered out.
        let readable_rows = table.filter(for_every_reach(readable_rows_filter))?;
        let restricted = readable_rows.select(columns)?;
        Ok(Arc::new(SecurityBarrier::new(restricted.into_unoptimized_plan())))
    }
}
