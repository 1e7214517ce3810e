//! What each trigger copies from one column into another, or into its session.

use writ_model::implicit_code::ColumnDependency;
use writ_model::{ColumnMasks, ColumnRef};

use super::MysqlCatalog;

/// The result of tracing one trigger.
pub(crate) struct TriggerCopies {
    /// The trigger's schema and name.
    pub(crate) trigger: String,
    /// False if the trigger runs code that could not be read.
    pub(crate) is_complete: bool,
    /// Each target with one of its sources. A target outside the catalog is a variable or a temporary table.
    pub(crate) copies: Vec<(ColumnRef, ColumnRef)>,
}

impl MysqlCatalog {
    /// Makes each column that a trigger fills depend on its sources, so that it gets their tags.
    pub(crate) fn add_trigger_copies(&mut self, traced: Vec<TriggerCopies>) {
        let mut dependencies = Vec::new();
        for TriggerCopies { trigger, is_complete, copies } in traced {
            let mut session_sources = Vec::new();
            for (target, source) in copies {
                match self.find_dependency(&target, &source) {
                    Some(_) if target == source => {}
                    Some(dependency) => dependencies.push(dependency),
                    None => session_sources.push(source),
                }
            }

            if is_complete {
                self.traced_triggers.insert(trigger, session_sources);
            }
        }

        if !dependencies.is_empty() {
            self.build_lookups(dependencies);
        }
    }

    fn find_dependency(&self, target: &ColumnRef, source: &ColumnRef) -> Option<ColumnDependency> {
        let target_table = self.table(&target.schema, &target.relation)?;
        let source_table = self.table(&source.schema, &source.relation)?;
        Some(ColumnDependency {
            relation: target_table.oid,
            column: target_table.column(&target.column)?.number,
            source: source_table.oid,
            source_column: source_table.column(&source.column)?.number,
        })
    }

    /// Returns true if a trigger could leave a masked value where its session can read it, as in a user variable.
    pub(crate) fn may_expose_masked_value(&self, trigger: &str, masks: &ColumnMasks) -> bool {
        let Some(session_sources) = self.traced_triggers.get(trigger) else { return true };
        session_sources.iter().any(|source| {
            let of_table = masks.masks_of_relation(&source.schema, &source.relation);
            of_table.is_some_and(|masks| masks.contains_key(&source.column))
        })
    }
}
