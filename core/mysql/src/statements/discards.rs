//! Finds the data that DDL discards, for the guard of a deployment.

use std::ops::Range;

use writ_model::StatementKind;

use crate::DiscardedData;
use crate::analyzer::StatementAnalyzer;
use crate::catalog::MysqlTable;
use crate::column_uses::columns_named;

impl StatementAnalyzer<'_> {
    /// Returns true for `TRUNCATE`, and for `DROP` and `CREATE OR REPLACE` of a table or a sequence, once the kind is known.
    pub(super) fn discards_named_tables(&self) -> bool {
        let kinds = &self.facts.kinds;
        kinds.contains(&StatementKind::Truncate)
            || (kinds.contains(&StatementKind::Drop) && !self.facts.ddl.kinds.contains("index"))
    }

    pub(super) fn discard(&mut self, table: &MysqlTable, column: Option<&String>) {
        if table.definition.is_none() {
            self.discards.insert(DiscardedData {
                schema: table.schema.clone(),
                table: table.name.clone(),
                column: column.cloned(),
            });
        }
    }

    /// Records the rows and columns of `table` that `ALTER TABLE` discards. Its actions are the
    /// tokens in `body`.
    pub(super) fn find_discards_of_alter(&mut self, table: &MysqlTable, body: Range<usize>) {
        const OBJECTS_WITHOUT_DATA: [&str; 7] =
            ["index", "key", "primary", "foreign", "check", "constraint", "default"];
        let tokens = self.tokens;

        for at in tokens.top_level(body) {
            match (tokens.keyword(at), tokens.keyword(at + 1)) {
                // These actions remove whole rows.
                ("drop" | "truncate" | "discard" | "exchange", "partition" | "tablespace") => {
                    self.discard(table, None)
                }
                // Dropping system versioning removes the historical rows.
                ("drop", "system") if tokens.keyword(at + 2) == "versioning" => {
                    self.discard(table, None)
                }
                ("drop", object) if OBJECTS_WITHOUT_DATA.contains(&object) => {}
                // Any other DROP removes a column, because the word COLUMN is optional.
                ("drop", _) => {
                    let name = tokens.identifier(self.column_after(at)).unwrap_or_default();
                    for column in columns_named(table, name) {
                        self.discard(table, Some(column));
                    }
                }
                _ => {}
            }
        }
    }
}
