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

    /// Reads the actions of `ALTER TABLE`, which are in `body`.
    pub(super) fn find_discards_of_alter(&mut self, table: &MysqlTable, body: Range<usize>) {
        let tokens = self.tokens;
        for at in tokens.top_level(body) {
            match (tokens.keyword(at), tokens.keyword(at + 1)) {
                ("drop" | "truncate" | "discard" | "exchange", "partition" | "tablespace") => {
                    self.discard(table, None)
                }
                ("drop", "system") if tokens.keyword(at + 2) == "versioning" => {
                    self.discard(table, None)
                }
                (
                    "drop",
                    "index" | "key" | "primary" | "foreign" | "check" | "constraint" | "default",
                ) => {}
                ("drop", _) => {
                    let name = self.column_after(at);
                    for column in columns_named(table, tokens.identifier(name).unwrap_or_default())
                    {
                        self.discard(table, Some(column));
                    }
                }
                _ => {}
            }
        }
    }
}
