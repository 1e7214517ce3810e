//! Deployments. A deployment is one approved run of a migration tool, with the main login.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

use crate::config::DatabaseEngine;
use crate::{ColumnRef, DatabaseName, DurationMs, GroupName, Tag, Timestamp};

/// The longest deployment.
pub const DURATION_MAX: DurationMs = DurationMs::from_seconds(4 * 60 * 60);
/// The most bytes in all names of `--may-drop`. The deployment's token carries them.
pub const MAY_DROP_BYTES_MAX: usize = 1_500;
/// The most lines in each list of a report.
pub const REPORT_LINES_MAX: usize = 500;
/// The most bytes in each list of a report.
pub const REPORT_LIST_BYTES_MAX: usize = 96 * 1024;
/// The most copies in one message of an edge. See [`DeploymentReport::split`].
pub const REPORT_COPIES_MAX: usize = 500;

/// The access that an approval gives, as approvers are told.
pub const ACCESS_WARNING: &str = "This is the database owner's access. The command can read and change all data without masks, and store code.";
/// The extent of the guard, as approvers are told.
pub const GUARD_WARNING: &str = "A drop of data, or a change to roles or grants, is held unless the request names it. This guard catches mistakes. It does not see inside DO blocks or functions.";

/// The outcome that `writ migrate` reports for exit status 0.
pub const COMMAND_SUCCEEDED: &str = "the command succeeded";
/// The start of the outcome that it reports for any other status.
pub const COMMAND_FAILED: &str = "the command failed";

/// The tables in which migration tools keep their versions and locks.
#[rustfmt::skip]
const MIGRATION_HISTORY_TABLES: &[&str] = &[
    "SequelizeMeta", "__EFMigrationsHistory", "__diesel_schema_migrations", "__drizzle_migrations", "_prisma_migrations",
    "_sqlx_migrations", "alembic_version", "ar_internal_metadata", "atlas_schema_revisions", "databasechangelog",
    "databasechangeloglock", "django_migrations", "flyway_schema_history", "goose_db_version", "knex_migrations",
    "knex_migrations_lock", "pgmigrations", "schema_migration", "schema_migrations",
];

/// The guarded statements that a deployment may run without a further approval.
#[derive(Debug, Clone, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct DeploymentAllowance {
    /// The tables and columns that it may drop or truncate, as `[SCHEMA.]TABLE[.COLUMN]`. A part may be `*`.
    pub may_drop: Vec<String>,
    /// True if it may change roles and grants.
    pub may_grant: bool,
}

impl DeploymentAllowance {
    /// Returns true if the deployment may destroy a table, or the given column of it.
    #[must_use]
    pub fn allows_drop(&self, schema: &str, table: &str, column: Option<&str>) -> bool {
        let path: Vec<&str> = [schema, table].into_iter().chain(column).collect();
        let starts = |parts: &[&str], path: &[&str]| {
            parts.len() <= path.len()
                && parts.iter().zip(path).all(|(part, name)| part == name || *part == "*")
        };
        let names = |pattern: &String| {
            let parts: Vec<&str> = pattern.split('.').collect();
            starts(&parts, path.get(1..).unwrap_or_default())
                || (parts.len() > 1 && starts(&parts, &path))
        };
        MIGRATION_HISTORY_TABLES.contains(&table) || self.may_drop.iter().any(names)
    }
}

/// The deployment that a user or a service requests. Writ cannot verify the command, the commit or the plan.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct RequestedDeployment {
    /// The longest time that the run may take.
    pub duration: DurationMs,
    /// The guarded statements that it may run.
    pub allowance: DeploymentAllowance,
    /// The command line.
    pub command: String,
    /// The commit that is deployed. It may be empty.
    pub commit: String,
    /// The SQL or the description of the migration. It may be empty.
    pub plan: String,
    /// The engine of the database. The requester leaves it out, and the control plane sets it.
    pub engine: Option<DatabaseEngine>,
}

impl RequestedDeployment {
    /// Returns the terms that Writ enforces, as pairs of a title and a text.
    #[must_use]
    pub fn terms(&self) -> Vec<(&'static str, String)> {
        let DeploymentAllowance { may_drop, may_grant } = &self.allowance;
        let drops = if may_drop.is_empty() {
            "only empty tables and columns".to_owned()
        } else {
            may_drop.join(", ")
        };
        let grants = may_grant.then(|| ("May change", "roles and grants".to_owned()));
        [("May drop", drops)].into_iter().chain(grants).collect()
    }
}

/// The terms that are signed into a deployment's token.
#[derive(Debug, Clone, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct DeploymentTerms {
    /// The only database that the token opens.
    pub database: DatabaseName,
    /// The guarded statements that need no further approval.
    pub allowance: DeploymentAllowance,
    /// The groups that approve the other guarded statements.
    pub approvers: Vec<GroupName>,
    /// The number of approvals that such a statement needs.
    pub quorum: u32,
}

/// A query string from the audit log.
#[derive(Debug, Clone, Copy)]
pub struct RecordedQuery<'r> {
    /// The id of its session.
    pub session: &'r str,
    /// Its SQL.
    pub text: &'r str,
    /// Its last command tag.
    pub command_tag: &'r str,
    /// Its error code, or an empty string.
    pub sqlstate: &'r str,
}

/// A deployment that has started.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct DeploymentRun {
    /// The time at which its token ends.
    pub until: Timestamp,
    /// The time at which it ended. `None` while it runs.
    pub ended_at: Option<Timestamp>,
    /// The changes that the edges found afterwards. `None` until one has reported.
    pub report: Option<DeploymentReport>,
}

/// The differences in a database between the first session of a deployment and its end. They include the
/// changes that others made in that time.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct DeploymentReport {
    /// The changed tables, columns, indexes and other objects, such as `column orders.note: added (text)`.
    pub schema: BTreeSet<String>,
    /// The changed functions, triggers, rules, policies and views.
    pub code: BTreeSet<String>,
    /// The columns that have become sensitive.
    pub classified: BTreeSet<String>,
    /// The findings of `writ databases harden --check`. `None` if the database has no limited role.
    pub role_problems: Option<BTreeSet<String>>,
    /// The columns that hold the values of a sensitive column, with that column's tag. The control
    /// plane stores them as classifications, so the list is empty in a stored report.
    pub copies: BTreeSet<(ColumnRef, Tag)>,
    /// True if a list was cut off at [`REPORT_LINES_MAX`] or [`REPORT_LIST_BYTES_MAX`].
    pub truncated: bool,
}

impl DeploymentReport {
    /// Adds the report of another edge, and cuts each list of lines off at its limits.
    pub fn merge(&mut self, other: Self) {
        let Self { schema, code, classified, role_problems, copies, truncated } = other;
        // A copy that is left out would stay unmasked.
        self.copies.extend(copies);

        self.truncated |= truncated;
        self.truncated |= !add_lines(&mut self.schema, schema);
        self.truncated |= !add_lines(&mut self.code, code);
        self.truncated |= !add_lines(&mut self.classified, classified);
        if let Some(problems) = role_problems {
            self.truncated |= !add_lines(self.role_problems.get_or_insert_default(), problems);
        }
    }

    /// Returns one or more reports that each have all lines, and at most [`REPORT_COPIES_MAX`] of the copies.
    #[must_use]
    pub fn split(mut self) -> Vec<Self> {
        let copies: Vec<_> = std::mem::take(&mut self.copies).into_iter().collect();
        if copies.is_empty() {
            return vec![self];
        }

        // A part that is not full is the last one.
        let (parts, last_part) = copies.as_chunks::<REPORT_COPIES_MAX>();
        parts
            .iter()
            .map(|part| part.as_slice())
            .chain([last_part])
            .map(|chunk| Self { copies: chunk.iter().cloned().collect(), ..self.clone() })
            .collect()
    }

    /// Returns the report as titled lists of lines.
    #[must_use]
    pub fn sections(&self) -> Vec<(&'static str, Vec<&str>)> {
        fn lines_or_placeholder<'r>(all: &'r BTreeSet<String>, otherwise: &'r str) -> Vec<&'r str> {
            if all.is_empty() { vec![otherwise] } else { all.iter().map(String::as_str).collect() }
        }
        let roles = self.role_problems.as_ref().map(|it| lines_or_placeholder(it, "no problems"));
        let all = [
            ("Schema changes", lines_or_placeholder(&self.schema, "none")),
            ("Stored code", lines_or_placeholder(&self.code, "no changes")),
            ("Newly classified", lines_or_placeholder(&self.classified, "none")),
            ("Role check", roles.unwrap_or(vec!["the database has no limited roles"])),
        ];
        all.into_iter()
            .chain(
                self.truncated
                    .then(|| ("Incomplete", vec!["the lists are too long and were cut off"])),
            )
            .collect()
    }
}

/// Adds the lines that fit into a list of a report. Returns false if any is left out.
fn add_lines(list: &mut BTreeSet<String>, lines: BTreeSet<String>) -> bool {
    let mut bytes: usize = list.iter().map(String::len).sum();
    let mut is_complete = true;

    for line in lines {
        if list.contains(&line) {
            continue;
        }
        if list.len() < REPORT_LINES_MAX && bytes + line.len() <= REPORT_LIST_BYTES_MAX {
            bytes += line.len();
            list.insert(line);
        } else {
            is_complete = false;
        }
    }
    is_complete
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn may_drop_patterns_cover_only_the_named_tables_and_columns() {
        for (pattern, column, expected) in [
            ("orders", None, true),
            ("orders", Some("note"), true),
            ("shop.orders", None, true),
            ("shop.*", None, true),
            ("orders.note", Some("note"), true),
            ("shop.orders.note", Some("note"), true),
            ("orders.note", None, false),
            ("orders.*", None, false),
            ("orders.note", Some("total"), false),
            ("note", Some("note"), false),
            ("shop", None, false),
            ("other.orders", None, false),
        ] {
            let allowance =
                DeploymentAllowance { may_drop: vec![pattern.to_owned()], may_grant: false };
            assert_eq!(
                allowance.allows_drop("shop", "orders", column),
                expected,
                "{pattern} {column:?}"
            );
        }
    }
}
