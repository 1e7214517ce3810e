//! Writes the SQL that creates a database's restricted role, and the query that checks it (docs/guides/restricted-role.md).
//!
//! Only the edge knows both the catalog and what is masked, so `writ databases harden` asks it with a call that the edge answers
//! itself: `SELECT * FROM writ.hardening_script('ROLE')` or `writ.hardening_check('ROLE')`.

use std::collections::BTreeSet;

use writ_decision::sensitivity::holds_rows;
use writ_model::facts::WriteExtent;
use writ_model::mask::ColumnMask;
use writ_model::{
    Catalog, ColumnMasks, MaskKind, Relation, RelationKind, RelationUse, StatementFacts,
    StatementKind,
};
use writ_sql::NameContext;

use crate::policy_gate::state::DatabaseState;

/// The longest role name, in bytes.
const NAME_BYTES_MAX: usize = 63;
/// Yields the columns `problem` and `object`, one row for each difference between the role and the script.
const CHECK: &str = include_str!("check.sql");

/// A call that asks for the script or the check.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct HardeningCall<'t> {
    function: &'t str,
    role: &'t str,
}

impl<'t> HardeningCall<'t> {
    /// Reads a statement that is such a call and nothing else.
    pub(crate) fn read(text: &'t str) -> Option<Self> {
        let call = text.strip_prefix("SELECT * FROM writ.")?.strip_suffix("')")?;
        let (function, role) = call.split_once("('")?;
        let is_known = matches!(function, "hardening_script" | "hardening_check");
        (is_known && is_role_name(role)).then_some(Self { function, role })
    }

    /// Returns the facts for policy evaluation. The result contains only names, which every session
    /// can read in the catalog.
    pub(crate) fn facts(self) -> StatementFacts {
        StatementFacts {
            kinds: BTreeSet::from([StatementKind::Select]),
            statements: 1,
            extent: WriteExtent::Bounded,
            functions: BTreeSet::from([format!("writ.{}", self.function)]),
            ..StatementFacts::default()
        }
    }

    /// Returns the query that the server gets instead. `search_path` is that of the edge's main login.
    pub(crate) fn sent(self, state: &DatabaseState, search_path: &[String]) -> String {
        let mut masks = ColumnMasks::default();
        for found in state.sensitive() {
            let (column, tag) = (&found.column, found.tag.clone());
            let mask = ColumnMask { kind: MaskKind::Redact, tag };
            masks.insert(&column.schema, &column.relation, &column.column, mask);
        }
        let plan = HardeningPlan { catalog: &state.catalog, masks: &masks, role: self.role };
        if self.function == "hardening_check" {
            return plan.check();
        }
        returning(&plan.script(&state.database.dbname, search_path), "script")
    }
}

/// Returns a query whose only value is `text`. Hexadecimal digits mean the same under every setting of the session.
pub(crate) fn returning(text: &str, column: &str) -> String {
    let digits = text.bytes().flat_map(|byte| [byte >> 4, byte & 15]);
    let digits: String = digits.filter_map(|digit| char::from_digit(digit.into(), 16)).collect();
    format!(
        "SELECT pg_catalog.convert_from(pg_catalog.decode('{digits}', 'hex'), 'UTF8') AS {column}"
    )
}

/// Returns true if `name` can appear in a string literal without escaping.
fn is_role_name(name: &str) -> bool {
    let is_plain = |byte: u8| byte.is_ascii_alphanumeric() || b"_-.@".contains(&byte);
    (1..=NAME_BYTES_MAX).contains(&name.len()) && name.bytes().all(is_plain)
}

/// The privileges of a role that cannot read any column in `masks`.
#[derive(Debug, Clone, Copy)]
pub struct HardeningPlan<'a> {
    /// The database.
    pub catalog: &'a Catalog,
    /// Its masked columns.
    pub masks: &'a ColumnMasks,
    /// The role's name: letters, digits and `_-.@`.
    pub role: &'a str,
}

impl HardeningPlan<'_> {
    /// Returns the script that creates the role and sets its privileges. It runs in one transaction and can be applied again.
    #[must_use]
    pub fn script(&self, database: &str, search_path: &[String]) -> String {
        let (name, role, database) = (self.role, quoted(self.role), quoted(database));
        let mut lines = vec![
            format!("-- The restricted role {name} may read the unmasked columns and nothing else."),
            "-- Run this as a role that may create roles and owns the tables. It is safe to run again.".to_owned(),
            "BEGIN;".to_owned(),
            format!(
                "DO $$ BEGIN\n  IF NOT EXISTS (SELECT FROM pg_catalog.pg_roles WHERE rolname = '{name}') THEN\n    \
                 CREATE ROLE {role} LOGIN NOINHERIT;\n  END IF;\nEND $$;"
            ),
            format!("GRANT CONNECT ON DATABASE {database} TO {role};"),
        ];
        if !search_path.is_empty() {
            let path =
                search_path.iter().map(|schema| quoted(schema)).collect::<Vec<_>>().join(", ");
            lines.push(format!(
                "ALTER ROLE {role} IN DATABASE {database} SET search_path = {path};"
            ));
        }
        let mut relations: Vec<&Relation> = self.relations().collect();
        relations.sort_by_key(|relation| (&relation.schema, &relation.name));
        for in_schema in relations.chunk_by(|a, b| a.schema == b.schema) {
            let schema = in_schema.first().map(|first| quoted(&first.schema)).unwrap_or_default();
            lines.push(format!("\nGRANT USAGE ON SCHEMA {schema} TO {role};"));
            lines.push(format!("REVOKE ALL ON ALL TABLES IN SCHEMA {schema} FROM {role};"));
            for relation in in_schema {
                let columns: Vec<String> =
                    self.readable(relation).iter().map(|c| quoted(c)).collect();
                if !columns.is_empty() {
                    let (columns, table) = (columns.join(", "), quoted(&relation.name));
                    lines.push(format!("GRANT SELECT ({columns}) ON {schema}.{table} TO {role};"));
                }
            }
        }
        lines.push("\nCOMMIT;\n".to_owned());
        lines.join("\n")
    }

    /// Returns the query that lists the differences between the role and the script.
    #[must_use]
    pub fn check(&self) -> String {
        let (mut relations, mut numbers, mut wanted) = (Vec::new(), Vec::new(), Vec::new());
        for relation in self.relations() {
            // A view needs no grant. One that shows nothing masked may have one.
            if relation.kind == RelationKind::View && !self.view_reads_masked(relation) {
                continue;
            }
            let readable = self.readable(relation);
            for column in &relation.columns {
                relations.push(relation.oid.to_string());
                numbers.push(column.number.to_string());
                wanted.push(if readable.contains(&column.name) { "t" } else { "f" });
            }
        }
        CHECK
            .replace("$relations", &relations.join(","))
            .replace("$numbers", &numbers.join(","))
            .replace("$wanted", &wanted.join(","))
            .replace("$role", self.role)
    }

    fn relations(&self) -> impl Iterator<Item = &Relation> {
        let has_rows = |r: &&Relation| holds_rows(r.kind) || r.kind == RelationKind::View;
        self.catalog.relations().iter().filter(|r| !r.is_system()).filter(has_rows)
    }

    /// A view would read with its owner's privileges, so it gets no grant. The edge replaces it with its definition.
    fn readable(&self, relation: &Relation) -> Vec<String> {
        match holds_rows(relation.kind) {
            true => writ_sql::readable_columns(self.catalog, self.masks, relation),
            false => Vec::new(),
        }
    }

    fn view_reads_masked(&self, view: &Relation) -> bool {
        let all = format!("TABLE {}.{}", quoted(&view.schema), quoted(&view.name));
        let analysis = writ_sql::analyze(&all, self.catalog, &NameContext::default());
        let is_masked = |read: &RelationUse| {
            let masked = self.masks.relation(&read.schema, &read.name);
            masked.is_some_and(|masked| read.columns.iter().any(|c| masked.contains_key(c)))
        };
        !analysis.facts().opaque.is_empty() || analysis.facts().reads.iter().any(is_masked)
    }
}

fn quoted(name: &str) -> String {
    format!("\"{}\"", name.replace('"', "\"\""))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_call_alone_is_a_request() {
        assert!(
            HardeningCall::read("SELECT * FROM writ.hardening_check('shop_restricted')").is_some()
        );
        for text in [
            "SELECT * FROM writ.hardening_check('a'), customers WHERE ('a')",
            "SELECT * FROM writ.hardening_check('a''; DROP TABLE orders; --')",
            "SELECT * FROM writ.hardening_script('a$$')",
            "SELECT * FROM writ.hardening_script('')",
            "SELECT * FROM writ.other('a')",
        ] {
            assert_eq!(HardeningCall::read(text), None, "{text}");
        }
    }
}
