//! Decides whether the stored code that a statement runs can give a masked value to its session (E3).
//!
//! A trigger is otherwise trusted, because storing it needs an approval (E9).

use writ_model::{ColumnMasks, OpaqueReason};

use super::masks_user_data;
use crate::analyzer::StatementAnalyzer;
use crate::catalog::{MysqlCatalog, MysqlTable};

/// Returns the fired triggers that could leave a masked value in the session. Policy can permit each by its name.
pub(super) fn untrusted_triggers(
    masks: &ColumnMasks,
    analyzer: &StatementAnalyzer<'_>,
) -> Vec<OpaqueReason> {
    let mut untrusted = Vec::new();
    for trigger in &analyzer.fired_triggers {
        if masks_user_data(masks) && analyzer.catalog.may_expose_masked_value(trigger, masks) {
            untrusted.push(OpaqueReason::UntrustedFunction(trigger.clone()));
        }
    }
    untrusted
}

/// Returns true if a stored function or a trigger that the statement runs can see a masked value, and quote it with `SIGNAL`.
pub(super) fn may_signal_masked_value(
    masks: &ColumnMasks,
    analyzer: &StatementAnalyzer<'_>,
) -> bool {
    let StatementAnalyzer { facts, catalog, fired_triggers, .. } = analyzer;
    let calls_function =
        facts.opaque.iter().any(|reason| matches!(reason, OpaqueReason::UntrustedFunction(_)));

    // If changes are uncounted, the known triggers may fire unknown ones.
    let may_see_masked_value =
        |name: &String| facts.uncounted_changes || !is_harmless_trigger(name, catalog, masks);
    masks_user_data(masks) && (calls_function || fired_triggers.iter().any(may_see_masked_value))
}

/// Returns true if `qualified` is the name of a trigger that can see no masked value.
fn is_harmless_trigger(qualified: &str, catalog: &MysqlCatalog, masks: &ColumnMasks) -> bool {
    let Some((schema, name)) = qualified.split_once('.') else { return false };

    for table in catalog.tables_of(schema) {
        if let Some([_, _, body]) = table.triggers.iter().find(|[known, ..]| known == name) {
            return !may_show_masked_value(table, masks)
                && !may_name_masked_source(&body.to_lowercase(), catalog, masks);
        }
    }
    false
}

fn may_show_masked_value(table: &MysqlTable, masks: &ColumnMasks) -> bool {
    table.definition.is_some() || masks.masks_of_relation(&table.schema, &table.name).is_some()
}

/// Returns true if a body in lowercase names a masked table, a view or a routine, or reads an earlier error.
///
/// Strings are searched too, because the server lists a body without the escapes of its literals.
fn may_name_masked_source(body: &str, catalog: &MysqlCatalog, masks: &ColumnMasks) -> bool {
    let words: Vec<&str> = body.split(is_separator).filter(|it| !it.is_empty()).collect();
    if words.is_empty() || words.iter().any(|it| matches!(*it, "call" | "diagnostics")) {
        return true;
    }

    let is_named = |table: &MysqlTable| {
        let name = table.name.to_lowercase();
        name.split(is_separator).all(|part| part.is_empty() || words.contains(&part))
    };
    catalog.schemas().any(|schema| {
        words.iter().any(|word| catalog.may_have_function(schema, word))
            || catalog.tables_of(schema).any(|it| may_show_masked_value(it, masks) && is_named(it))
    })
}

fn is_separator(character: char) -> bool {
    !character.is_alphanumeric() && !matches!(character, '_' | '$')
}
