//! Decides whether a statement runs stored code that can see a masked value, and quote it with `SIGNAL` (E3).

use writ_model::{ColumnMasks, OpaqueReason, StatementFacts};

use super::masks_user_data;
use crate::catalog::{MysqlCatalog, MysqlTable};

/// Returns true if a stored function or a trigger that the statement runs can see a masked value.
pub(super) fn may_signal_masked_value(
    facts: &StatementFacts,
    catalog: &MysqlCatalog,
    masks: &ColumnMasks,
) -> bool {
    facts.opaque.iter().any(|reason| {
        let OpaqueReason::UntrustedFunction(name) = reason else { return false };

        // The bodies of functions are not analyzed. If changes are uncounted, some triggers may be unknown too.
        let is_unknown = facts.functions.contains(name) || facts.uncounted_changes;
        masks_user_data(masks) && (is_unknown || !is_harmless_trigger(name, catalog, masks))
    })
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
