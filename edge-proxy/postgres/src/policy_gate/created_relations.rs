//! Remembers the relations that a session has created, so that an approved file does not continue on another
//! relation that has taken the name (C4).

use std::collections::BTreeSet;

use writ_model::StatementFacts;

use crate::gate::PostgresDecision;
use crate::policy_gate::StatementEvaluator;

/// The most relations that a session remembers. The oldest are forgotten.
const CREATED_RELATIONS_MAX: usize = 1_000;

/// A relation that a forwarded statement creates.
pub(super) struct CreatedName {
    name: (String, String),
    /// The highest OID before the CREATE. An older relation may be renamed to this name.
    after_oid: u32,
}

impl StatementEvaluator {
    /// Returns the names that these statements created, but that refer to older relations now.
    pub(super) fn created_names_of_older_relations(
        &self,
        decisions: &[&PostgresDecision],
    ) -> BTreeSet<String> {
        let Some(earlier) = &self.earlier_statements else { return BTreeSet::new() };
        let is_replaced = |name: &&(String, String)| {
            let created = earlier.created.iter().rfind(|it| it.name == **name);
            self.catalog()
                .relation(&name.0, &name.1)
                .zip(created)
                .is_some_and(|(found, created)| found.oid <= created.after_oid)
        };
        let creations = decisions.iter().map(|it| &it.facts.ddl).filter(|it| it.moves.is_empty());
        creations
            .flat_map(|it| &it.creates)
            .filter(is_replaced)
            .map(|(_, name)| name.clone())
            .collect()
    }

    /// Remembers the relations that a statement creates.
    #[cold]
    pub(super) fn note_created_relations(&mut self, facts: &StatementFacts) {
        let after_oid = self.state.catalog.relations().iter().map(|it| it.oid).max().unwrap_or(0);
        let created = &mut self.earlier_statements.get_or_insert_default().created;
        created
            .extend(facts.ddl.creates.iter().cloned().map(|name| CreatedName { name, after_oid }));
        created.drain(..created.len().saturating_sub(CREATED_RELATIONS_MAX));
    }
}
