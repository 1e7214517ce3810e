//! Finds the columns of a new catalog that may hold the data of columns in the previous one.
//!
//! Migrations rename columns, and replace a table or a column with a copy. The edge sees only the catalogs before and
//! after, so it guesses from names and positions. A wrong guess masks too much.

use std::collections::BTreeSet;

use writ_model::lineage::{DerivedColumn, SourceColumn};
use writ_model::{Catalog, Column, Relation};

use crate::sensitivity::has_own_rows;

/// The most tables with unrelated names from which a new table takes tags. Thousands of tables can have the same columns.
const UNRELATED_TABLES_MAX: usize = 16;

/// A column that takes over the tags of a column in the previous catalog.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Successor {
    /// The column in the new catalog.
    pub column: SourceColumn,
    /// The column in the previous catalog.
    pub from: SourceColumn,
    /// The relation between the two.
    pub succession: Succession,
}

/// The reason that a column takes over another's tags.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Succession {
    /// It is the same column.
    Same,
    /// It has the ID, the name, or the place and the type of the other column.
    Renamed,
    /// It has the name of the other column, in a new table that resembles the other's.
    Copied,
    /// It appeared while the other column disappeared or moved.
    PerhapsRenamed,
    /// Its name is not new, but the other column disappeared or moved. Only their values can show a rename.
    PerhapsOverwritten,
}

/// What the IDs in two catalogs tell.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ObjectIds {
    /// A table or column keeps its ID when it is renamed, and a new one gets a new ID.
    Stable,
    /// A table's ID stands for its name, and so does a column's.
    ByName,
}

/// A column of the previous catalog, and its possible successor.
type ColumnPair<'r> = (&'r Column, &'r Column, Succession);

/// Returns the columns that have lost a source, each as its own successor. Both lists are sorted. `is_untagged` is true for
/// a source that has just lost its tag.
#[must_use]
pub fn columns_with_lost_sources(
    before: &[DerivedColumn],
    now: &[DerivedColumn],
    is_untagged: impl Fn(SourceColumn) -> bool,
) -> Vec<Successor> {
    let lost = before.iter().filter(|it| now.binary_search(it).is_err() || is_untagged(it.from));
    let columns: BTreeSet<SourceColumn> = lost.map(|derivation| derivation.column).collect();
    columns
        .into_iter()
        .map(|column| Successor { column, from: column, succession: Succession::Same })
        .collect()
}

/// Returns each column of a partition or child table as derived from its parent's, whose masks apply until it is detached.
#[must_use]
pub fn inherited_columns(catalog: &Catalog) -> Vec<DerivedColumn> {
    let mut inherited = Vec::new();
    for child in catalog.relations() {
        for parent in child.parents.iter().filter_map(|oid| catalog.relation_by_oid(*oid)) {
            for (old, new, _) in namesakes(parent, child) {
                inherited
                    .push(DerivedColumn { column: id_of(child, new), from: id_of(parent, old) });
            }
        }
    }
    inherited
}

/// Returns the columns of `now` that may be renamed or copied columns of `before`.
#[must_use]
pub fn guess_successors(before: &Catalog, now: &Catalog, ids: ObjectIds) -> Vec<Successor> {
    let mut successors = Vec::new();
    for table in user_tables(now) {
        let mut add = |old_table: &Relation, pairs: Vec<ColumnPair<'_>>| {
            for (old, new, succession) in pairs {
                let column = id_of(table, new);
                successors.push(Successor { column, from: id_of(old_table, old), succession });
            }
        };

        let same_table = before.relation_by_oid(table.oid);
        match (same_table, ids) {
            (Some(old_table), ObjectIds::Stable) => add(old_table, changed_by_id(old_table, table)),
            (Some(old_table), ObjectIds::ByName) => {
                add(old_table, renamed_columns(old_table, table));
                add(old_table, reused_names(old_table, table));
            }
            (None, _) => {}
        }
        if same_table.is_some_and(|it| has_same_name(it, table)) {
            continue;
        }

        // A table with a new name may replace another, or be what remains of one.
        let mut unrelated_count = 0;
        for other in user_tables(before).filter(|it| it.oid != table.oid) {
            let is_dropped = now.relation_by_oid(other.oid).is_none();
            let is_replaced = has_same_name(other, table) || is_dropped && is_alike(other, table);
            if is_replaced {
                add(other, namesakes(other, table));
                // With stable IDs, this table was built anew, and its other columns are probably new too.
                let mut renamed = renamed_columns(other, table);
                renamed.retain(|it| ids == ObjectIds::ByName || it.2 == Succession::Renamed);
                add(other, renamed);
                continue;
            }

            // Without stable IDs, `other` may have got any name, and a new table its old one.
            let may_be_renamed = ids == ObjectIds::ByName && unrelated_count < UNRELATED_TABLES_MAX;
            if has_related_name(other, table) && is_alike(other, table) {
                add(other, copied_columns(other, table, ids));
            } else if may_be_renamed && has_same_columns(other, table) {
                unrelated_count += 1;
                add(other, copied_columns(other, table, ids));
            }
        }
    }
    successors
}

fn user_tables(catalog: &Catalog) -> impl Iterator<Item = &Relation> {
    catalog.relations().iter().filter(|it| has_own_rows(it.kind) && !it.is_system())
}

fn id_of(table: &Relation, column: &Column) -> SourceColumn {
    SourceColumn { relation: table.oid, column: column.number }
}

fn has_same_name(one: &Relation, other: &Relation) -> bool {
    one.name == other.name && one.schema == other.schema
}

/// Returns true for names such as `staff` and `_staff_old`.
fn has_related_name(one: &Relation, other: &Relation) -> bool {
    one.name.contains(&other.name) || other.name.contains(&one.name)
}

/// Returns false for the columns that most tables have.
fn is_telling(column: &&Column) -> bool {
    let name = column.name.as_str();
    !matches!(name, "id" | "name") && !name.ends_with("_at") && !name.ends_with("_id")
}

fn has_same_columns(one: &Relation, other: &Relation) -> bool {
    one.columns.len() == other.columns.len()
        && one.columns.iter().any(|it| is_telling(&it))
        && one.columns.iter().all(|it| other.column(&it.name).is_some())
}

/// Returns true if two tables share half of their columns, apart from those that most tables have.
fn is_alike(one: &Relation, other: &Relation) -> bool {
    let [one_count, other_count] =
        [one, other].map(|it| it.columns.iter().filter(is_telling).count());

    let shared =
        one.columns.iter().filter(is_telling).filter(|it| other.column(&it.name).is_some());
    2 * shared.count() >= one_count.max(other_count).max(1)
}

fn namesakes<'r>(before: &'r Relation, now: &'r Relation) -> Vec<ColumnPair<'r>> {
    let pair = |old: &'r Column| Some((old, now.column(&old.name)?, Succession::Renamed));
    before.columns.iter().filter_map(pair).collect()
}

/// Returns the namesakes with the same kind of type. Without stable IDs, `copy` may be the renamed original.
fn copied_columns<'r>(
    original: &'r Relation,
    copy: &'r Relation,
    ids: ObjectIds,
) -> Vec<ColumnPair<'r>> {
    let succession = match ids {
        ObjectIds::Stable => Succession::Copied,
        ObjectIds::ByName => Succession::Renamed,
    };

    let mut pairs = namesakes(original, copy);
    pairs.retain(|(old, new, _)| old.type_category == new.type_category);
    pairs.into_iter().map(|(old, new, _)| (old, new, succession)).collect()
}

/// Returns the columns of one table that have a new name or a new table name, and those that replace one of their name.
fn changed_by_id<'r>(before: &'r Relation, now: &'r Relation) -> Vec<ColumnPair<'r>> {
    let is_moved = !has_same_name(before, now);
    if !is_moved && before.columns == now.columns {
        return Vec::new();
    }

    let mut pairs = Vec::new();
    for old in &before.columns {
        match now.columns.iter().find(|it| it.number == old.number) {
            Some(same) if is_moved || same.name != old.name => {
                pairs.push((old, same, Succession::Renamed))
            }
            Some(_) => {}
            None => pairs
                .extend(now.column(&old.name).map(|new| (old, new, Succession::PerhapsRenamed))),
        }
    }
    pairs
}

/// Returns the pairs of an old column and a column with a new name that may be the same.
fn renamed_columns<'r>(before: &'r Relation, now: &'r Relation) -> Vec<ColumnPair<'r>> {
    if before.columns.iter().map(|it| &it.name).eq(now.columns.iter().map(|it| &it.name)) {
        return Vec::new();
    }
    let is_gone = |old: &Column| now.column(&old.name).is_none();
    let is_added = |new: &Column| before.column(&new.name).is_none();

    // Renames leave every column in its place, and new columns follow.
    let in_place = before.columns.iter().zip(&now.columns);
    let changed: Vec<_> = in_place.filter(|(old, new)| old.name != new.name).collect();
    let are_places_kept = before.columns.len() <= now.columns.len()
        && changed
            .iter()
            .all(|(old, new)| is_gone(old) && is_added(new) && has_same_type(old, new));
    let has_only_renames = are_places_kept && before.columns.len() == now.columns.len();

    let mut pairs = Vec::new();
    for (new_place, new) in now.columns.iter().enumerate().filter(|(_, new)| is_added(new)) {
        for (old_place, old) in before.columns.iter().enumerate() {
            let is_same_place = old_place == new_place;
            let may_be_same = match is_gone(old) {
                true => is_same_place || old.type_category == new.type_category,
                // A new column can have taken the old name.
                false => is_same_place && has_same_type(old, new),
            };

            if is_same_place && are_places_kept {
                pairs.push((old, new, Succession::Renamed));
            } else if may_be_same && !has_only_renames {
                pairs.push((old, new, Succession::PerhapsRenamed));
            }
        }
    }
    pairs
}

/// Returns the pairs of an old column and a column whose name it may have taken. `DROP b, RENAME a TO b` gives the same
/// table as `DROP a`.
fn reused_names<'r>(before: &'r Relation, now: &'r Relation) -> Vec<ColumnPair<'r>> {
    // A report has no sample that the next one could be compared with.
    let is_from_report = before.columns.iter().all(|it| it.type_name.is_empty());
    if is_from_report || before.columns == now.columns {
        return Vec::new();
    }
    let survivors: Vec<&Column> =
        now.columns.iter().filter(|new| before.column(&new.name).is_some()).collect();
    let old_order = before.columns.iter().filter(|old| now.column(&old.name).is_some());
    let is_reordered = !old_order.map(|it| &it.name).eq(survivors.iter().map(|it| &it.name));

    let mut pairs = Vec::new();
    for old in before.columns.iter().filter(|old| is_reordered || now.column(&old.name).is_none()) {
        let others = survivors
            .iter()
            .filter(|it| it.name != old.name && it.type_category == old.type_category);
        pairs.extend(others.map(|new| (old, *new, Succession::PerhapsOverwritten)));
    }
    pairs
}

/// A column of a report has only the category of its type.
fn has_same_type(old: &Column, new: &Column) -> bool {
    old.type_category == new.type_category
        && (old.type_name.is_empty() || old.type_name == new.type_name)
}
