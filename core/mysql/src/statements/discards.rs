//! Finds the data that DDL discards, for the guard of a deployment.

use std::collections::BTreeSet;
use std::ops::Range;

use writ_model::{StatementFacts, StatementKind};

use super::definition::column_after;
use crate::DiscardedData;
use crate::catalog::MysqlTable;
use crate::column_uses::columns_named;
use crate::syntax::lexer::Tokens;

/// Returns true for `TRUNCATE`, and for `DROP` and `CREATE OR REPLACE` of a table or a sequence, once the kind is known.
pub(super) fn discards_named_tables(facts: &StatementFacts) -> bool {
    let kinds = &facts.kinds;
    kinds.contains(&StatementKind::Truncate)
        || (kinds.contains(&StatementKind::Drop) && !facts.ddl.kinds.contains("index"))
}

pub(super) fn discard(
    discards: &mut BTreeSet<DiscardedData>,
    table: &MysqlTable,
    column: Option<&String>,
) {
    if table.definition.is_none() {
        discards.insert(DiscardedData {
            schema: table.schema.clone(),
            table: table.name.clone(),
            column: column.cloned(),
        });
    }
}

/// Records the rows and columns of `table` that `ALTER TABLE` discards. Its actions are the
/// tokens in `body`.
pub(super) fn find_discards_of_alter(
    tokens: &Tokens,
    discards: &mut BTreeSet<DiscardedData>,
    table: &MysqlTable,
    body: Range<usize>,
) {
    const OBJECTS_WITHOUT_DATA: [&str; 7] =
        ["index", "key", "primary", "foreign", "check", "constraint", "default"];

    for at in tokens.top_level(body) {
        match (tokens.keyword(at), tokens.keyword(at + 1)) {
            // These actions remove whole rows.
            ("drop" | "truncate" | "discard" | "exchange", "partition" | "tablespace") => {
                discard(discards, table, None)
            }
            // Dropping system versioning removes the historical rows.
            ("drop", "system") if tokens.keyword(at + 2) == "versioning" => {
                discard(discards, table, None)
            }
            ("drop", object) if OBJECTS_WITHOUT_DATA.contains(&object) => {}
            // Any other DROP removes a column, because the word COLUMN is optional.
            ("drop", _) => {
                let name = tokens.identifier(column_after(tokens, at)).unwrap_or_default();
                for column in columns_named(table, name) {
                    discard(discards, table, Some(column));
                }
            }
            _ => {}
        }
    }
}
