//! Computes PostgreSQL's part of the basis of a decision (E5, C4), which is needed only for held statements.
//!
//! It covers the SQL and the objects that its names resolve to, including their implicit code and classifications.

use std::collections::HashSet;

use writ_model::digest::{DigestBuilder, UnorderedDigest};
use writ_model::{BasisDigest, Catalog, Relation, StatementFacts};
use writ_policy::ColumnSensitivity;
use writ_postgres::{CatalogDependencies, NameContext, find_dependencies, named_relations};

use crate::gate::PostgresDecision;
use crate::policy_gate::StatementEvaluator;
use crate::policy_gate::evaluation::can_planner_estimate_rows;

/// The maximum number of relations that one locking statement names. A longer list is split.
const RELATIONS_PER_LOCK_QUERY_MAX: usize = 100;

/// The inputs that determine what a statement's names stand for.
pub(super) struct BasisInputs<'a> {
    pub(super) catalog: &'a Catalog,
    pub(super) names: &'a NameContext,
    pub(super) sensitive: &'a [ColumnSensitivity],
}

impl StatementEvaluator {
    /// Returns the session's current decision inputs.
    pub(super) fn basis_inputs(&self) -> BasisInputs<'_> {
        BasisInputs {
            catalog: self.catalog(),
            names: &self.sql_names,
            sensitive: self.sensitive_columns().list(),
        }
    }

    /// See [`crate::Gate::dependency_digest`].
    pub(super) fn dependency_digest(&self, decisions: &[&PostgresDecision]) -> BasisDigest {
        let mut facts = StatementFacts::default();
        for of_one in decisions.iter().map(|decision| &decision.facts) {
            facts.reads.extend(of_one.reads.iter().cloned());
            facts.writes.extend(of_one.writes.iter().cloned());
            facts.defines.extend(of_one.defines.iter().cloned());
        }
        let texts: Vec<&[u8]> = decisions.iter().map(|decision| &*decision.text).collect();
        let basis = self.basis_inputs();

        // Names are unique within a schema, so a different OID here means that this session
        // replaced the relation.
        let replaced = |relation: &Relation| {
            let here = basis.catalog.relation(&relation.schema, &relation.name);
            here.is_some_and(|here| here.oid != relation.oid)
        };
        let committed = BasisInputs { catalog: &self.inputs.state().catalog, ..basis };

        // A relation outside the search path cannot take the place of one that the analysis has resolved. It may only
        // share a word with the SQL, as a dbt model does with its source.
        let is_resolved = decisions.iter().all(|it| has_only_resolved_names(&it.facts));
        let used = find_dependencies(&[], &facts, committed.catalog, committed.names).relations;
        let is_unrelated = |relation: &Relation| {
            is_resolved
                && !used.contains_key(&relation.oid)
                && !committed.names.effective_path().any(|schema| schema == relation.schema)
        };

        committed.digest_dependencies(&texts, &facts, &|it| replaced(it) || is_unrelated(it))
    }
}

/// Returns true if `facts` lists every relation that the statement uses.
fn has_only_resolved_names(facts: &StatementFacts) -> bool {
    facts.opaque.is_empty()
        && facts.executes.is_empty()
        && facts.cursors.is_empty()
        && !facts.may_run_user_code(crate::ENGINE)
}

impl BasisInputs<'_> {
    /// Returns the digest of `text`, of the prepared statements that it `executes`, and of the objects that they use.
    pub(super) fn digest(
        &self,
        text: &[u8],
        executes: &[&[u8]],
        facts: &StatementFacts,
    ) -> [u8; 32] {
        let texts: Vec<_> =
            std::iter::once(&text).chain(executes).map(|t| String::from_utf8_lossy(t)).collect();
        let texts: Vec<&str> = texts.iter().map(|text| &**text).collect();

        let mut parts = UnorderedDigest::default();
        parts.insert(DigestBuilder::new("texts").field(&texts));

        let reached = find_dependencies(&texts, facts, self.catalog, self.names);
        parts.insert(
            DigestBuilder::new("definitions").field(&digest_objects(self.catalog, &reached)),
        );
        self.add_classifications(&reached, &mut parts);
        parts.finish("writ postgres statement v1")
    }

    /// Returns a digest of the definitions that `texts` depend on, except for relations that match `without`.
    pub(super) fn digest_dependencies(
        &self,
        texts: &[&[u8]],
        facts: &StatementFacts,
        without: &dyn Fn(&Relation) -> bool,
    ) -> BasisDigest {
        let texts: Vec<_> = texts.iter().map(|text| String::from_utf8_lossy(text)).collect();
        let texts: Vec<&str> = texts.iter().map(|text| &**text).collect();
        let mut reached = find_dependencies(&texts, facts, self.catalog, self.names);
        reached.relations.retain(|_, relation| !without(relation));

        BasisDigest(digest_objects(self.catalog, &reached))
    }

    fn add_classifications(&self, reached: &CatalogDependencies<'_>, parts: &mut UnorderedDigest) {
        let names: HashSet<(&str, &str)> =
            reached.relations.values().map(|r| (r.schema.as_str(), r.name.as_str())).collect();
        for ColumnSensitivity { column, tag, .. } in self.sensitive {
            if names.contains(&(column.schema.as_str(), column.relation.as_str())) {
                parts
                    .insert(DigestBuilder::new("classification").field(column).field(tag.as_str()));
            }
        }
    }

    /// Returns statements that, when prepared, make the server lock the objects that a statement
    /// references. They execute nothing.
    pub(super) fn sql_to_lock_dependencies(&self, decision: &PostgresDecision) -> Vec<String> {
        if can_planner_estimate_rows(&decision.facts) {
            // Parsing a query or DML statement locks everything that it uses, including views and
            // their base relations.
            return vec![String::from_utf8_lossy(decision.sql_to_send()).into_owned()];
        }
        let text = String::from_utf8_lossy(&decision.text);
        let named = named_relations(&text, self.catalog, self.names);
        named.chunks(RELATIONS_PER_LOCK_QUERY_MAX).map(empty_select_from_sql).collect()
    }
}

/// Returns a digest of the definitions of the database objects that a statement depends on. An
/// approval is tied to this digest, so it no longer applies once one of those objects changes.
///
/// The digest does not depend on the order in which the server lists the objects.
fn digest_objects(catalog: &Catalog, dependencies: &CatalogDependencies<'_>) -> [u8; 32] {
    let CatalogDependencies { relations, functions, operators, casts, domains } = dependencies;
    let versions = &catalog.implicit_code().versions;
    let mut parts = UnorderedDigest::default();

    for (oid, relation) in relations {
        // A relation's version has two parts: one for its code, and one for its defaults.
        let version = versions.relations.get(oid).map_or("", String::as_str);
        let (code, defaults) = version.split_once('|').unwrap_or((version, ""));
        parts.insert(DigestBuilder::new("relation").field(relation).field(code).field(defaults));

        // A hook is code that is attached to the relation.
        for hook in catalog.relation_hooks(*oid) {
            parts.insert(DigestBuilder::new("hook").field(hook));
        }

        // The list includes other tables' foreign keys to this relation. Such a key counts only if
        // it has an action, such as CASCADE, through which a write here can change that table.
        for constraint in catalog.constraints(*oid) {
            if constraint.relation == *oid || constraint.has_action {
                parts.insert(DigestBuilder::new("constraint").field(constraint));
            }
        }
    }

    for (oid, function) in functions {
        let body = catalog.function_body(*oid);
        let version = versions.functions.get(oid);
        parts.insert(DigestBuilder::new("function").field(function).field(&body).field(&version));
    }

    for operator in operators {
        parts.insert(DigestBuilder::new("operator").field(operator));
    }
    for cast in casts {
        parts.insert(DigestBuilder::new("cast").field(cast));
    }
    for domain in domains {
        parts.insert(DigestBuilder::new("domain").field(domain));
    }

    parts.finish("writ postgres definitions v1")
}

/// Returns one digest of the definitions that `sql` may use under `search_path`.
#[must_use]
pub fn definitions_digest(sql: &str, search_path: &[String], catalog: &Catalog) -> [u8; 32] {
    let names = NameContext { search_path: search_path.to_vec(), ..NameContext::default() };
    let reached = find_dependencies(&[sql], &StatementFacts::default(), catalog, &names);
    digest_objects(catalog, &reached)
}

fn empty_select_from_sql(relations: &[&Relation]) -> String {
    let quoted = |name: &str| format!("\"{}\"", name.replace('"', "\"\""));
    let names = relations.iter().map(|r| format!("{}.{}", quoted(&r.schema), quoted(&r.name)));
    format!("SELECT FROM {}", names.collect::<Vec<_>>().join(", "))
}
