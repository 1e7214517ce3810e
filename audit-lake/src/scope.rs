//! Whose records somebody reads.

use std::collections::BTreeSet;
use std::sync::Arc;

use datafusion::catalog::TableProvider;
use datafusion::common::DFSchema;
use datafusion::error::Result;
use datafusion::functions::expr_fn::{concat, contains};
use datafusion::prelude::{DataFrame, Expr, ident, lit, when};
use serde::{Deserialize, Serialize};
use writ_model::config::EdgeConfig;
use writ_model::{GroupName, Principal, PrincipalKind};

use crate::barrier::Barrier;
use crate::provider::Listed;

/// Members of any of these may read the whole lake.
pub(crate) const READER_GROUPS: [&str; 2] = ["auditors", "admins"];
/// Begins the names of groups whose members read one environment: `auditors-prod`.
pub(crate) const OF_ENVIRONMENT: &str = "auditors-";
/// What the database's planner knew: it was not told to whom the statement was of, so it is for auditors alone (E3).
const OF_AUDITORS: &str = "rows_expected";

/// The records that somebody reads: those that each of these may read. An agent has one for itself, and one for everybody whom it acts for;
/// who reads all has none.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Scope(Vec<Reach>);

/// The records that one principal may read, where that is not all: any of these.
#[derive(Debug, Clone, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(crate) struct Reach {
    /// Those of the environments that it audits.
    environments: BTreeSet<String>,
    /// Those of the databases that one of its groups owns.
    databases: BTreeSet<String>,
    /// Those of this person, and of who acted for them.
    person: Option<String>,
}

impl Reach {
    /// `None`: it reads all.
    pub(crate) fn of(principal: &Principal, config: &EdgeConfig) -> Option<Self> {
        let groups = || principal.groups.iter().map(GroupName::as_str);
        if groups().any(|group| READER_GROUPS.contains(&group)) {
            return None;
        }
        let audits = groups().filter_map(|group| group.strip_prefix(OF_ENVIRONMENT));
        let owns = principal.groups.iter().filter_map(|group| config.owners.get(group)).flatten();
        let is_person = principal.id.kind() == PrincipalKind::User;
        Some(Self {
            environments: audits.filter(|name| !name.is_empty()).map(str::to_owned).collect(),
            databases: owns.map(ToString::to_string).collect(),
            person: is_person.then(|| principal.id.to_string()),
        })
    }

    /// Whether there is nothing to read.
    pub(crate) fn is_empty(&self) -> bool {
        *self == Self::default()
    }

    fn covers(&self, other: &Self) -> bool {
        self.environments.is_superset(&other.environments)
            && self.databases.is_superset(&other.databases)
            && (other.person.is_none() || self.person == other.person)
    }

    fn audits(&self, table: &DFSchema) -> Expr {
        is_among("environment", &self.environments, table)
    }

    /// Whether a row is within reach. Tables that do not say who acted are for auditors alone: `records` has more than people were told,
    /// and a refused connection names any database that it likes.
    fn has(&self, table: &DFSchema) -> Expr {
        let mut has = self.audits(table);
        if !table.has_column_with_unqualified_name("actor_user") {
            return has;
        }
        has = has.or(is_among("database", &self.databases, table));
        if let Some(person) = &self.person {
            // A list with commas between, which no name has.
            let list = concat(vec![lit(","), ident("on_behalf_of"), lit(",")]);
            let for_them = contains(list, lit(format!(",{person},")));
            has = has.or(ident("actor_user").eq(lit(person))).or(for_them);
        }
        has
    }
}

/// False where the table has no such column.
fn is_among(column: &str, names: &BTreeSet<String>, table: &DFSchema) -> Expr {
    if names.is_empty() || !table.has_column_with_unqualified_name(column) {
        return lit(false);
    }
    ident(column).in_list(names.iter().map(lit).collect(), false)
}

impl FromIterator<Reach> for Scope {
    fn from_iter<I: IntoIterator<Item = Reach>>(all: I) -> Self {
        Self(all.into_iter().collect())
    }
}

impl Scope {
    /// All records.
    pub const ALL: Self = Self(Vec::new());

    /// No record.
    pub(crate) fn none() -> Self {
        Self(vec![Reach::default()])
    }

    /// Whether all that `other` shows is in this one too.
    pub(crate) fn covers(&self, other: &Self) -> bool {
        self.0.iter().all(|reach| other.0.iter().any(|its| reach.covers(its)))
    }

    /// The rows of a table that are in it.
    pub(crate) fn table(&self, mut table: DataFrame) -> Result<Arc<dyn TableProvider>> {
        let schema = table.schema().clone();
        let of_all = |is: fn(&Reach, &DFSchema) -> Expr| {
            self.0.iter().map(|reach| is(reach, &schema)).reduce(Expr::and)
        };
        let (Some(is_theirs), Some(audits)) = (of_all(Reach::has), of_all(Reach::audits)) else {
            return Ok(Arc::new(Listed(table.into_view())));
        };
        table = table.filter(is_theirs)?;
        if schema.has_column_with_unqualified_name(OF_AUDITORS) {
            table = table.with_column(OF_AUDITORS, when(audits, ident(OF_AUDITORS)).end()?)?;
        }
        Ok(Arc::new(Barrier::new(table.into_unoptimized_plan())))
    }
}
