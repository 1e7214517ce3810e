//! The sensitive sources of values, and of the columns of a query's result.

use std::collections::{BTreeMap, BTreeSet};

use writ_model::flow::is_same_column_name;
use writ_model::{ColumnRef, Tag};

/// The sensitive columns that a value is computed from, each with the tags that it passes on.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Sources(BTreeMap<ColumnRef, BTreeSet<Tag>>);

impl Sources {
    pub(super) const NONE: Self = Self(BTreeMap::new());

    /// Returns true if the value has no sensitive source.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Adds the sources of another value.
    pub fn add(&mut self, other: &Self) {
        for (column, tags) in &other.0 {
            self.0.entry(column.clone()).or_default().extend(tags.iter().cloned());
        }
    }

    pub(super) fn add_tag(&mut self, column: &ColumnRef, tag: &Tag) {
        self.0.entry(column.clone()).or_default().insert(tag.clone());
    }

    pub(super) fn includes(&self, other: &Self) -> bool {
        other
            .iter()
            .all(|(column, tags)| self.0.get(column).is_some_and(|own| own.is_superset(tags)))
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = (&ColumnRef, &BTreeSet<Tag>)> {
        self.0.iter()
    }
}

/// One column of a table or of a query's result.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct RowColumn {
    /// The column's name, or `None` if it is not known.
    pub name: Option<String>,
    /// The sources of its values.
    pub sources: Sources,
    /// True if `*` leaves the column out, as it does with MySQL's invisible columns.
    pub is_hidden: bool,
}

/// The columns of a table or of a query's result. Where the SQL does not tell them apart, each gets the sources of all.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Row {
    /// The known columns, in order.
    pub columns: Vec<RowColumn>,
    /// The sources of further columns, if the row may have any. The positions in `columns` are then not certain.
    pub rest: Option<Sources>,
}

impl Row {
    /// Returns a row of any number of columns with these sources.
    #[must_use]
    pub fn unknown(sources: Sources) -> Self {
        Self { columns: Vec::new(), rest: Some(sources) }
    }

    /// Returns a row whose columns have these names, and no sources.
    pub fn from_names(names: impl IntoIterator<Item = String>) -> Self {
        let mut row = Self::default();
        for name in names {
            row.push(Some(name), Sources::default());
        }
        row
    }

    /// Adds a column at the end.
    pub fn push(&mut self, name: Option<String>, sources: Sources) {
        self.columns.push(RowColumn { name, sources, is_hidden: false });
    }

    /// Adds the columns of `other` that `*` selects.
    pub fn append(&mut self, other: &Self) {
        self.columns.extend(other.columns.iter().filter(|it| !it.is_hidden).cloned());
        if let Some(rest) = &other.rest {
            self.rest.get_or_insert_default().add(rest);
        }
    }

    /// Notes that the columns may be in another order.
    pub fn forget_positions(&mut self) {
        self.rest.get_or_insert_default();
    }

    /// Returns the sources of all columns.
    #[must_use]
    pub fn all_sources(&self) -> Sources {
        let mut all = self.rest.clone().unwrap_or_default();
        for column in &self.columns {
            all.add(&column.sources);
        }
        all
    }

    /// Returns the sources of the column at `position`, counted from 0.
    #[must_use]
    pub fn sources_at(&self, position: usize) -> Sources {
        if self.rest.is_some() {
            return self.all_sources();
        }
        self.columns.get(position).map(|it| it.sources.clone()).unwrap_or_default()
    }

    /// Returns the sources of the columns with this name, or `None` if no column is known to have it.
    #[must_use]
    pub fn sources_named(&self, name: &str) -> Option<Sources> {
        let mut found: Option<Sources> = None;
        for column in &self.columns {
            if column.name.as_deref().is_some_and(|own| is_same_column_name(own, name)) {
                found.get_or_insert_default().add(&column.sources);
            }
        }
        found
    }

    /// Returns the sources of the columns whose names are not known.
    #[must_use]
    pub fn unnamed_sources(&self) -> Sources {
        let mut unnamed = self.rest.clone().unwrap_or_default();
        for column in self.columns.iter().filter(|it| it.name.is_none()) {
            unnamed.add(&column.sources);
        }
        unnamed
    }

    /// Gives the first columns these names, as an alias list does.
    #[must_use]
    pub fn renamed(mut self, names: &[String]) -> Self {
        if self.rest.is_none() {
            for (column, name) in self.columns.iter_mut().zip(names) {
                column.name = Some(name.clone());
            }
            return self;
        }

        let all = self.all_sources();
        for name in names {
            self.push(Some(name.clone()), all.clone());
        }
        self
    }

    /// Adds the values of `other` by position, as `UNION` does.
    pub fn merge(&mut self, other: &Self) {
        let Some(rest) = &mut self.rest else {
            for (position, column) in self.columns.iter_mut().enumerate() {
                column.sources.add(&other.sources_at(position));
            }
            return;
        };

        let all = other.all_sources();
        rest.add(&all);
        for column in &mut self.columns {
            column.sources.add(&all);
        }
    }
}
