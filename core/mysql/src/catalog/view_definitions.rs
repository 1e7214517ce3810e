//! The definitions of the views that a statement reads, in a form that can be compared with the server's.

use writ_model::{StatementFacts, StatementKind};

use super::{MysqlCatalog, TextRow};

/// The definition of one view, as a decision has assumed it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ViewDefinition {
    /// The query that selects the current definition. It needs the default SQL mode.
    pub query: String,
    assumed: String,
}

impl ViewDefinition {
    /// Returns true if `rows`, the result of the query, show the assumed definition.
    #[must_use]
    pub fn is_confirmed_by(&self, rows: &[TextRow]) -> bool {
        rows.iter().flatten().eq([&self.assumed])
    }
}

impl MysqlCatalog {
    /// Returns the definitions of the views whose rows a statement reads, including nested ones.
    #[must_use]
    pub fn definitions_of_read_views(&self, facts: &StatementFacts) -> Vec<ViewDefinition> {
        // These statements can replace a view themselves.
        let defines_code = facts.ddl.kinds.iter().any(|kind| kind != "table");
        if defines_code || facts.kinds.contains(&StatementKind::Call) {
            return Vec::new();
        }

        let mut definitions = Vec::new();
        for view in facts.reads.iter().filter_map(|read| self.table(&read.schema, &read.name)) {
            let Some(assumed) = view.definition.clone() else { continue };
            let query = format!(
                "SELECT view_definition FROM information_schema.views WHERE table_schema = {} AND table_name = {}",
                quote_string(&view.schema),
                quote_string(&view.name)
            );
            definitions.push(ViewDefinition { query, assumed });
        }
        definitions
    }
}

fn quote_string(text: &str) -> String {
    format!("'{}'", text.replace('\\', "\\\\").replace('\'', "''"))
}
