//! Finds the columns of OLD and NEW that the body of a trigger may read.

use std::collections::BTreeSet;

use writ_model::{Relation, RelationUse};

use crate::sql_text::template::normalized_words;

/// Returns the read of OLD and NEW by a trigger on `table` with this `body`.
pub(super) fn row_columns_read(table: &Relation, body: &str) -> RelationUse {
    let fields = named_fields(body);
    let names = table.columns.iter().map(|column| &column.name);
    let read = names.filter(|name| fields.as_ref().is_none_or(|fields| fields.contains(*name)));

    RelationUse {
        oid: table.oid,
        schema: table.schema.clone(),
        name: table.name.clone(),
        columns: read.cloned().collect(),
        through_view: false,
    }
}

/// Returns the fields of OLD and NEW that `body` names, or `None` if it may read any.
fn named_fields(body: &str) -> Option<BTreeSet<String>> {
    let owned_words = normalized_words(body)?;
    let words: Vec<&str> = owned_words.iter().map(String::as_str).collect();

    // Scan the words from left to right. Each arm either decides, or continues with the words `after` its own.
    let mut fields = BTreeSet::new();
    let mut remaining = words.as_slice();
    loop {
        remaining = match remaining {
            [] => return Some(fields),
            // Returning the row is not a read.
            ["return", row, ";", after @ ..] if is_old_or_new(row) => after,
            ["return", "coalesce", "(", "new", ",", "old", ")", ";", after @ ..] => after,
            [row, ".", field, after @ ..] if is_old_or_new(row) && is_plain_name(field) => {
                fields.insert(field.trim_matches('"').to_owned());
                after
            }
            // Any other use of the row counts as a read. So does a name such as `$1`, which could refer to the row.
            [word, ..] if is_old_or_new(word) || is_numbered_or_escaped_name(word) => return None,
            [_, after @ ..] => after,
        };
    }
}

/// Returns true if `word` names the row of a trigger.
fn is_old_or_new(word: &str) -> bool {
    matches!(word.trim_matches('"'), "new" | "old")
}

fn is_plain_name(word: &str) -> bool {
    word.trim_matches('"').chars().all(|c| c.is_alphanumeric() || c == '_')
}

/// Returns true if a word could name a variable in another way: by its number, or with escapes.
fn is_numbered_or_escaped_name(word: &str) -> bool {
    word.get(1..).is_some_and(|rest| {
        rest.starts_with("&\"") || word.starts_with('$') && rest.parse::<u32>().is_ok()
    })
}
