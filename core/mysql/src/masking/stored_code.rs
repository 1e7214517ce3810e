//! Decides whether the stored code that a statement runs can give a masked value to its session (E3).
//!
//! A trigger is otherwise trusted, because storing it needs an approval (E9).

use writ_model::{ColumnMasks, OpaqueReason, StatementFacts};

use super::changes::revealing_constraints;
use super::expressions::recognizable_mask;
use super::{StatementMasker, is_constant_mask, masks_user_data};
use crate::analyzer::StatementAnalyzer;
use crate::catalog::MysqlCatalog;
use crate::code_search::CodeSearch;

impl StatementMasker<'_, '_> {
    /// Fails if the statement calls a procedure that could read a masked column.
    ///
    /// Code that has the privileges of a limited account may name a column with a constant mask, because the server refuses it.
    pub(super) fn check_procedure(&mut self) -> Result<(), OpaqueReason> {
        let Some((name, search)) = &self.analyzer.procedure else { return Ok(()) };
        if let Some(gap) = search.gap
            && masks_user_data(self.masks)
        {
            let reason = format!("the procedure {name} could read masked columns, because {gap}");
            return Err(OpaqueReason::Rewrite(reason));
        }

        for read in &search.reads {
            let table = read.table;
            let Some(masks) = self.masks.masks_of_relation(&table.schema, &table.name) else {
                continue;
            };
            let has_column_grants = read.is_checked_as_caller && self.masks.is_for_limited_role();

            for column in &table.columns {
                let Some(mask) = masks.get(&column.name) else { continue };
                let is_denied = has_column_grants && is_constant_mask(column, mask);
                if read.columns.contains(&column.name) && !is_denied {
                    return Err(OpaqueReason::Rewrite(format!(
                        "the procedure {name} reads the masked column {}.{}.{}, and no mask applies inside it",
                        table.schema, table.name, column.name
                    )));
                }
                if read.may_insert {
                    self.insertable_masks.extend(recognizable_mask(column, mask));
                }
            }

            // The arguments can be guesses, as the values of an INSERT can.
            if read.may_insert {
                let constraints =
                    revealing_constraints(table, masks, &read.columns, read.may_insert);
                self.approvable.extend(constraints.map(OpaqueReason::Oracle));
            }
        }
        Ok(())
    }
}

/// Removes the masked columns from the reads of a procedure that has passed its check. The server denies them.
pub(super) fn omit_denied_reads(facts: &mut StatementFacts, masks: &ColumnMasks) {
    for mut read in std::mem::take(&mut facts.reads) {
        if read.through_view
            && let Some(of_table) = masks.masks_of_relation(&read.schema, &read.name)
        {
            read.columns.retain(|column| !of_table.contains_key(column));
        }
        facts.reads.insert(read);
    }
}

/// The ways in which the stored code of a statement could give a masked value to its session.
#[derive(Default)]
pub(super) struct CodeExposure {
    /// The fired triggers that could leave such a value in the session. Policy can permit each by its name.
    pub(super) untrusted_triggers: Vec<OpaqueReason>,
    /// True if a routine or a trigger can see such a value, and quote it with `SIGNAL`.
    pub(super) may_signal: bool,
}

impl CodeExposure {
    pub(super) fn of_statement(masks: &ColumnMasks, analyzer: &StatementAnalyzer<'_>) -> Self {
        let StatementAnalyzer { facts, catalog, fired_triggers, .. } = analyzer;
        let mut exposure = Self::default();
        if !masks_user_data(masks) {
            return exposure;
        }
        exposure.may_signal =
            facts.opaque.iter().any(|it| matches!(it, OpaqueReason::UntrustedFunction(_)));

        for trigger in fired_triggers {
            let search = search_trigger(trigger, catalog);
            let reads_masked = search.as_ref().is_none_or(|it| it.may_read_masked_column(masks));
            let mut tables = search.iter().flat_map(|it| &it.reads).map(|read| read.table);
            let names_masked_table =
                tables.any(|it| masks.masks_of_relation(&it.schema, &it.name).is_some());
            let changes_session = search.is_none_or(|it| it.changes_session);

            // A change of a table with masked columns can fail with an error that quotes its key. If changes are uncounted,
            // the known triggers may fire unknown ones.
            exposure.may_signal |= reads_masked || names_masked_table || facts.uncounted_changes;

            // The catalog has traced the values that a trigger copies into temporary tables.
            if (reads_masked && changes_session) || catalog.may_expose_masked_value(trigger, masks)
            {
                exposure.untrusted_triggers.push(OpaqueReason::UntrustedFunction(trigger.clone()));
            }
        }
        exposure
    }
}

/// Searches the trigger with the name `schema.name`. Returns `None` if the catalog lacks it.
fn search_trigger<'a>(qualified: &str, catalog: &'a MysqlCatalog) -> Option<CodeSearch<'a>> {
    let (schema, name) = qualified.split_once('.')?;
    catalog.tables_of(schema).find_map(|table| {
        let [_, _, body] = table.triggers.iter().find(|[known, ..]| known == name)?;
        Some(CodeSearch::of_trigger(body, table, catalog))
    })
}
