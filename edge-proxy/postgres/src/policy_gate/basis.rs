//! Computes the basis of a decision (E5, C4), which is needed only for held statements.
//!
//! The basis is one digest over the policy set, the principals in the chain with their groups, and
//! the objects that the statement's names resolve to, including their implicit code and
//! classifications.

use std::collections::HashSet;
use std::fmt::Debug;

use sha2::{Digest, Sha256};
use writ_model::config::PolicyFile;
use writ_model::{Actor, BasisDigest, Catalog, Principal, Relation, StatementFacts};
use writ_policy::ColumnSensitivity;
use writ_postgres::{CatalogDependencies, NameContext, find_dependencies, named_relations};

use crate::gate::PostgresDecision;
use crate::policy_gate::evaluation::can_planner_estimate_rows;
use crate::policy_gate::{StatementEvaluator, stored_form};

/// The maximum number of relations that one locking statement names. A longer list is split.
const RELATIONS_PER_LOCK_QUERY_MAX: usize = 100;

/// The inputs that a decision on a statement depends on.
pub(super) struct BasisInputs<'a> {
    pub(super) policies: &'a [PolicyFile],
    pub(super) actor: &'a Actor,
    pub(super) catalog: &'a Catalog,
    pub(super) names: &'a NameContext,
    pub(super) sensitive: &'a [ColumnSensitivity],
}

impl StatementEvaluator {
    /// Returns the session's current decision inputs.
    pub(super) fn basis_inputs(&self) -> BasisInputs<'_> {
        BasisInputs {
            policies: &self.state.config.policies,
            actor: self.authorization.actor(),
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
        BasisInputs { catalog: &self.state.catalog, ..basis }
            .digest_dependencies(&texts, &facts, &replaced)
    }
}

/// Returns a digest of the attributes of the delegation chain that policy can read.
pub(super) fn delegation_chain_digest(actor: &Actor) -> BasisDigest {
    let mut parts = BasisDigestBuilder::default();
    parts.add_delegation_chain(actor);
    parts.digest()
}

/// The parts of a basis. They are sorted before hashing, because the server may return them in any
/// order.
#[derive(Default)]
struct BasisDigestBuilder(Vec<String>);

impl BasisDigestBuilder {
    /// Adds a part. `Debug` escapes strings, so different parts never have the same representation.
    /// The names of types and fields are therefore part of stored digests, which `stored_digests.rs` pins.
    fn add(&mut self, part: &dyn Debug) {
        self.0.push(format!("{part:?}"));
    }

    /// Adds the attributes of each principal that policy can read. Display names and token
    /// revocation are excluded.
    fn add_delegation_chain(&mut self, actor: &Actor) {
        for principal in std::iter::once(&actor.principal).chain(&actor.chain) {
            let Principal {
                id,
                groups,
                on_behalf_of,
                display_name: _,
                disabled: _,
                token_generation: _,
                temporary: _,
            } = principal;
            self.add(&("principal", id, groups, on_behalf_of));
            if principal.is_in_observe_mode() {
                self.add(&("observed", id));
            }
        }
    }

    fn digest(mut self) -> BasisDigest {
        self.0.sort_unstable();
        let mut hash = Sha256::new();
        for part in &self.0 {
            hash.update((part.len() as u64).to_be_bytes());
            hash.update(part);
        }
        BasisDigest(hash.finalize().into())
    }
}

impl BasisInputs<'_> {
    /// Returns the basis digest for `text` and for the prepared statements that it `executes`.
    pub(super) fn digest(
        &self,
        text: &[u8],
        executes: &[&[u8]],
        facts: &StatementFacts,
    ) -> BasisDigest {
        let texts: Vec<_> =
            std::iter::once(&text).chain(executes).map(|t| String::from_utf8_lossy(t)).collect();
        let texts: Vec<&str> = texts.iter().map(|text| &**text).collect();
        let mut parts = BasisDigestBuilder::default();
        parts.add(&("texts", &texts));
        for file in self.policies {
            parts.add(&("policy", &file.name, &file.text));
        }
        parts.add_delegation_chain(self.actor);
        let reached = find_dependencies(&texts, facts, self.catalog, self.names);
        add_dependencies(self.catalog, &reached, &mut parts);
        self.add_classifications(&reached, &mut parts);
        parts.digest()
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
        let mut parts = BasisDigestBuilder::default();
        let mut reached = find_dependencies(&texts, facts, self.catalog, self.names);
        reached.relations.retain(|_, relation| !without(relation));

        add_dependencies(self.catalog, &reached, &mut parts);
        parts.digest()
    }

    fn add_classifications(
        &self,
        reached: &CatalogDependencies<'_>,
        parts: &mut BasisDigestBuilder,
    ) {
        let names: HashSet<(&str, &str)> =
            reached.relations.values().map(|r| (r.schema.as_str(), r.name.as_str())).collect();
        for ColumnSensitivity { column, tag } in self.sensitive {
            if names.contains(&(column.schema.as_str(), column.relation.as_str())) {
                parts.add(&(column, tag));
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

/// Adds each part of each dependency.
fn add_dependencies(
    catalog: &Catalog,
    reached: &CatalogDependencies<'_>,
    parts: &mut BasisDigestBuilder,
) {
    let CatalogDependencies { relations, functions, operators, casts, domains } = reached;
    let behind = catalog.implicit_code();

    for (oid, relation) in relations {
        add_relation_definition(relation, parts);
        let version = behind.versions.relations.get(oid).map_or("", String::as_str);
        let (code, defaults) = version.split_once('|').unwrap_or((version, ""));
        if !code.is_empty() {
            parts.add(&("code", oid, code));
        }
        if !defaults.is_empty() {
            parts.add(&("defaults", oid, defaults));
        }

        catalog.relation_hooks(*oid).for_each(|hook| parts.add(hook));
        let own = catalog.constraints(*oid).filter(|key| key.relation == *oid || key.has_action);
        for key in own {
            parts.add(&stored_form::of_constraint(key));
        }
    }

    for (oid, function) in functions {
        let version = behind.versions.functions.get(oid);
        parts.add(&(
            function,
            catalog.function_body(*oid).map(stored_form::of_function_body),
            version,
        ));
    }

    operators.iter().for_each(|one| parts.add(one));
    casts.iter().for_each(|cast| parts.add(cast));
    domains.iter().for_each(|domain| parts.add(domain));
}

/// Returns one digest of the definitions that `sql` may use under `search_path`.
#[must_use]
pub fn definitions_digest(sql: &str, search_path: &[String], catalog: &Catalog) -> [u8; 32] {
    let names = NameContext { search_path: search_path.to_vec(), ..NameContext::default() };
    let mut parts = BasisDigestBuilder::default();
    let reached = find_dependencies(&[sql], &StatementFacts::default(), catalog, &names);
    add_dependencies(catalog, &reached, &mut parts);
    parts.digest().0
}

/// Adds a relation's definition, excluding the planner's row estimate.
fn add_relation_definition(relation: &Relation, parts: &mut BasisDigestBuilder) {
    let Relation {
        oid,
        schema,
        name,
        kind,
        owner,
        columns,
        definition,
        parents,
        has_triggers,
        row_security,
        row_estimate: _,
    } = relation;
    parts.add(&(oid, schema, name, kind, owner));
    parts.add(&(oid, columns, parents, has_triggers, row_security));
    if definition.is_some() {
        parts.add(&(oid, definition));
    }
}

fn empty_select_from_sql(relations: &[&Relation]) -> String {
    let quoted = |name: &str| format!("\"{}\"", name.replace('"', "\"\""));
    let names = relations.iter().map(|r| format!("{}.{}", quoted(&r.schema), quoted(&r.name)));
    format!("SELECT FROM {}", names.collect::<Vec<_>>().join(", "))
}
