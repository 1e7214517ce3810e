//! Builds the statements that ask the optimizer how many rows a held statement examines.

use writ_mysql::catalog::TextRow;

use crate::wire::parameters::BoundValues;

/// The statements to run on a connection of the edge's own. The result of the last one is a plan.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RowEstimateQuery {
    /// The default database. It can be empty.
    pub database: String,
    /// The statements, in order.
    pub statements: Vec<String>,
}

/// The source of the row count that approvers see.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum RowEstimate {
    /// The statement changed this many rows in a run that was rolled back.
    Counted(u64),
    /// The optimizer has to be asked.
    Planned(RowEstimateQuery),
}

/// Returns a string literal that means the same in every SQL mode.
fn text_literal(bytes: &[u8]) -> String {
    let digits: String = bytes.iter().map(|it| format!("{it:02x}")).collect();
    format!("{}x'{digits}'", if std::str::from_utf8(bytes).is_ok() { "_utf8mb4 " } else { "" })
}

impl RowEstimateQuery {
    /// `sql_mode` must be one that the edge supports.
    pub(crate) fn new(
        database: &str,
        sql_mode: &str,
        sql: &[u8],
        values: Option<&BoundValues>,
    ) -> Self {
        let values = values.map(|it| it.literals(text_literal)).unwrap_or_default();
        let names: Vec<_> = (0..values.len()).map(|index| format!("@p{index}")).collect();
        let mut set = format!("SET @plan = {}", text_literal(&[b"EXPLAIN ", sql].concat()));
        for (name, value) in names.iter().zip(values) {
            set += &format!(", {name} = {value}");
        }
        let using =
            if names.is_empty() { String::new() } else { format!(" USING {}", names.join(", ")) };
        let statements = vec![
            format!("{set}, sql_mode = '{sql_mode}'"),
            "PREPARE plan FROM @plan".to_owned(),
            format!("EXECUTE plan{using}"),
        ];
        Self { database: database.to_owned(), statements }
    }
}

/// Returns the rows that the outermost query of a plan examines: the product over the tables that it joins.
#[must_use]
pub fn rows_in_plan(plan: &[TextRow]) -> Option<f64> {
    let outermost = plan.first()?.first()?;
    let steps = plan.iter().filter(|row| row.first() == Some(outermost));
    let rows = steps.filter_map(|row| match row.as_slice() {
        // MySQL has the columns `partitions` and `filtered`, and MariaDB does not.
        [_, _, _, _, _, _, _, _, _, rows, _, _] | [_, _, _, _, _, _, _, _, rows, _] => {
            rows.parse::<f64>().ok()
        }
        _ => None,
    });
    rows.reduce(|product, rows| product * rows)
}
