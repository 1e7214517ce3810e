//! Reads the results of the calls, and describes them for people.

use crate::text::format_thousands;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

/// The most characters of one value that are shown.
const VALUE_CHARS_MAX: usize = 60;

/// Returns the text of a result row's column by its name, or `None` for NULL.
pub type ResultFields<'r> = &'r dyn Fn(&str) -> Option<&'r str>;
/// The columns of a row that the caller sees, in the table's order. Each value is text or null.
pub type RowValues = serde_json::Map<String, serde_json::Value>;

/// One transaction that has row images.
#[derive(Debug, Serialize)]
pub struct Change {
    /// The number by which commands name it.
    pub number: i64,
    /// The time of its last write, in microseconds since the Unix epoch.
    pub at_micros: i64,
    /// The principal that made it.
    pub principal: String,
    /// The person that an agent acted for, or who started a run.
    pub on_behalf_of: Option<String>,
    /// The ID of the delegation or the run.
    pub delegation: Option<String>,
    /// The ID of the session, unless its connection was pooled.
    pub session: Option<String>,
    /// The changes that it has reversed, if it is an undo.
    pub undoes: Vec<i64>,
    /// The undo that has reversed it.
    pub undone_by: Option<i64>,
    /// The reason why it cannot be undone, whatever its rows hold now.
    pub obstacle: Option<String>,
    /// The tables that it wrote.
    pub tables: Vec<ChangedTable>,
}

/// What a change did to one table.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ChangedTable {
    /// The name, as `schema.table`.
    pub name: String,
    /// The columns of the primary key.
    pub key_columns: Vec<String>,
    /// The number of inserted rows.
    pub inserted: u64,
    /// The number of updated rows.
    pub updated: u64,
    /// The number of deleted rows.
    pub deleted: u64,
    /// True if only triggers have written it, and only by adding rows.
    pub is_history: bool,
    /// The timestamps and the version counters that a trigger sets in each updated row.
    pub stamped_columns: Vec<String>,
}

/// One changed row.
#[derive(Debug, Serialize)]
pub struct ChangedRow {
    /// The number of its change.
    pub change: i64,
    /// Its position within that change and its table, counted from 1.
    pub number: i64,
    /// The row before the change, unless it was inserted.
    pub old: Option<RowValues>,
    /// The row after the change, unless it was deleted.
    pub new: Option<RowValues>,
    /// The columns that the caller does not see unmasked.
    pub hidden_columns: Vec<String>,
}

/// Reads a column that has a number or JSON. NULL gives the default value.
fn parse_field<T: DeserializeOwned + Default>(
    fields: ResultFields<'_>,
    name: &str,
) -> serde_json::Result<T> {
    fields(name).map_or_else(|| Ok(T::default()), serde_json::from_str)
}

impl Change {
    /// Adds a row of [`super::RowImageCall::Changes`] to `changes`. The rows of one change follow each other.
    pub fn add_result_row(
        changes: &mut Vec<Self>,
        fields: ResultFields<'_>,
    ) -> serde_json::Result<()> {
        let text = |name| fields(name).map(str::to_owned);
        let number = parse_field(fields, "change")?;

        if changes.last().is_none_or(|last| last.number != number) {
            changes.push(Self {
                number,
                at_micros: parse_field(fields, "at_micros")?,
                principal: text("principal").unwrap_or_default(),
                on_behalf_of: text("on_behalf_of"),
                delegation: text("delegation"),
                session: text("session"),
                undoes: parse_field(fields, "undoes")?,
                undone_by: parse_field(fields, "undone_by")?,
                obstacle: None,
                tables: Vec::new(),
            });
        }

        let Some(change) = changes.last_mut() else { return Ok(()) };
        change.obstacle = change.obstacle.take().or(text("obstacle"));
        if let Some(name) = text("table_name") {
            change.tables.push(ChangedTable {
                name,
                key_columns: parse_field(fields, "key_columns")?,
                inserted: parse_field(fields, "inserted")?,
                updated: parse_field(fields, "updated")?,
                deleted: parse_field(fields, "deleted")?,
                is_history: fields("is_history") == Some("t"),
                stamped_columns: parse_field(fields, "stamped_columns")?,
            });
        }
        Ok(())
    }

    /// Returns the principal, with the person that it acted for.
    #[must_use]
    pub fn describe_author(&self) -> String {
        match &self.on_behalf_of {
            Some(person) if *person != self.principal => format!("{} for {person}", self.principal),
            Some(_) | None => self.principal.clone(),
        }
    }

    /// Says what an undo has done to the change, or why none can. It is empty for an ordinary change.
    #[must_use]
    pub fn describe_state(&self) -> String {
        match (self.undone_by, &self.obstacle) {
            (Some(undo), _) => format!("was undone by {undo}"),
            (None, Some(obstacle)) => format!("cannot be undone: {obstacle}"),
            (None, None) if self.undoes.is_empty() => String::new(),
            (None, None) => format!("undoes {}", join_numbers(&self.undoes)),
        }
    }
}

impl ChangedTable {
    /// Returns true if `name`, which may lack its schema, is this table's.
    #[must_use]
    pub fn has_name(&self, name: &str) -> bool {
        self.name == name || self.name.strip_suffix(name).is_some_and(|it| it.ends_with('.'))
    }

    /// Returns the number of changed rows.
    #[must_use]
    pub fn row_count(&self) -> u64 {
        self.inserted + self.updated + self.deleted
    }

    /// Returns the table's name with its counts, as in `public.orders: 2 updated, 1 deleted`.
    #[must_use]
    pub fn describe(&self) -> String {
        let counts =
            [(self.inserted, "inserted"), (self.updated, "updated"), (self.deleted, "deleted")];
        let counts = counts.into_iter().filter(|(count, _)| *count > 0);
        let parts: Vec<String> =
            counts.map(|(count, verb)| format!("{} {verb}", format_thousands(count))).collect();

        match parts.is_empty() {
            true => self.name.clone(),
            false => format!("{}: {}", self.name, parts.join(", ")),
        }
    }
}

impl ChangedRow {
    /// Reads a row of [`super::RowImageCall::ChangedRows`].
    pub fn from_result_row(fields: ResultFields<'_>) -> serde_json::Result<Self> {
        let columns: Vec<String> = parse_field(fields, "shown_columns")?;
        let read_values = |side: &str| {
            let mut values = RowValues::new();
            for (name, position) in columns.iter().zip(1..) {
                values.insert(name.clone(), fields(&format!("{side}_{position}")).into());
            }
            (fields(&format!("has_{side}")) == Some("t")).then_some(values)
        };

        Ok(Self {
            change: parse_field(fields, "change")?,
            number: parse_field(fields, "number")?,
            old: read_values("old"),
            new: read_values("new"),
            hidden_columns: parse_field(fields, "hidden_columns")?,
        })
    }

    /// Returns the row's key, as in `id=7`, or its position if the key is hidden.
    #[must_use]
    pub fn describe_key(&self, key_columns: &[String]) -> String {
        let values = self.old.as_ref().or(self.new.as_ref());
        let describe =
            |name: &String| Some(format!("{name}={}", describe_value(values?.get(name)?)));

        match key_columns.iter().map(describe).collect::<Option<Vec<_>>>() {
            Some(parts) if !parts.is_empty() => parts.join(" "),
            Some(_) | None => format!("row {}", self.number),
        }
    }

    /// Returns each column that differs, with its old and its new value. An inserted or deleted row has only one of the
    /// two, for each column that is not NULL and not in its key.
    #[must_use]
    pub fn differences(
        &self,
        key_columns: &[String],
    ) -> Vec<(&str, Option<String>, Option<String>)> {
        let is_update = self.old.is_some() && self.new.is_some();

        let mut differences = Vec::new();
        for (name, value) in self.old.as_ref().or(self.new.as_ref()).into_iter().flatten() {
            let before = self.old.as_ref().and_then(|row| row.get(name));
            let after = self.new.as_ref().and_then(|row| row.get(name));
            let is_shown = if is_update {
                before != after
            } else {
                !value.is_null() && !key_columns.contains(name)
            };
            if is_shown {
                differences.push((
                    name.as_str(),
                    before.map(describe_value),
                    after.map(describe_value),
                ));
            }
        }
        differences
    }
}

/// Quotes a value unless it is a single word, so that it cannot pass for several values, for another line or for NULL.
fn describe_value(value: &serde_json::Value) -> String {
    let Some(whole) = value.as_str() else { return "NULL".to_owned() };

    let mut text: String = whole.chars().take(VALUE_CHARS_MAX).collect();
    if text.len() < whole.len() {
        text.push('…');
    }
    let is_word = text.chars().all(|it| it.is_alphanumeric() || "-_.".contains(it));
    if is_word && !text.is_empty() && text != "NULL" {
        return text;
    }
    format!("'{}'", text.replace('\'', "''").replace('\n', "\\n"))
}

/// Returns the numbers of changes, separated by commas.
pub fn join_numbers<'n>(numbers: impl IntoIterator<Item = &'n i64>) -> String {
    numbers.into_iter().map(i64::to_string).collect::<Vec<_>>().join(", ")
}
