//! Compares a database before and after a deployment.
//!
//! Copies of sensitive columns are found by their values, because a migration can make them in a DO block or in its
//! own program. The edge reads only hashes of the values. Computed copies are found in the SQL.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use serde::{Deserialize, Serialize};
use writ_model::approval::deployment::DeploymentReport;
use writ_model::approval::impact::display_name;
use writ_model::lineage::{AssignedColumn, ColumnAssignment};
use writ_model::mask::UNCLASSIFIED;
use writ_model::{Catalog, Column, ColumnRef, Relation, RelationKind, Tag};

use super::UsedColumns;

/// The number of rows that are sampled from a table.
pub const SAMPLE_ROWS: usize = 2_000;
/// The most tables that are sampled.
const SAMPLED_TABLES_MAX: usize = 2_000;
/// Shorter values, such as small numbers, are equal in unrelated columns.
pub const VALUE_CHARS_MIN: usize = 4;
/// One common value, such as `admin`, does not make a column a copy.
const COMMON_VALUES_MIN: usize = 2;
/// The number of values by which a possible copy is judged.
const COMPARED_VALUES_MAX: usize = 100;
/// The number of rows in which those values are sought, in a sensitive column that the deployment has read.
const SEARCHED_ROWS_MAX: usize = 2_000_000;
/// The same, in a column that only its code may have read.
const INDIRECT_READ_SEARCH_ROWS_MAX: usize = 50_000;

#[derive(Debug, PartialEq, Eq, Serialize, Deserialize)]
struct ObjectDefinition {
    name: String,
    /// The table that the object is part of, or the role that it is granted to.
    owner: String,
    is_code: bool,
    display_text: String,
    digest: String,
}

/// The definitions and the sensitive values of a database at one time.
/// A stored one serves only as the earlier of two snapshots.
#[derive(Debug, Serialize, Deserialize)]
pub struct DatabaseSnapshot {
    #[serde(skip)]
    catalog: Arc<Catalog>,
    /// The table's OID, the number and the name of each column.
    columns: BTreeSet<(u32, i16, String)>,
    objects: BTreeMap<String, ObjectDefinition>,
    #[serde(serialize_with = "to_pairs", deserialize_with = "from_pairs")]
    tags: BTreeMap<ColumnRef, Tag>,
    /// The columns that are masked until the edge has seen enough of their values.
    unclassified: BTreeSet<ColumnRef>,
    /// Never stored, because a short value can be guessed from its hash.
    #[serde(skip)]
    samples: BTreeMap<ColumnRef, BTreeSet<i64>>,
}

/// A search for some values in the sensitive columns of one table. Pass its result to [`DatabaseSnapshot::add_samples`].
#[derive(Debug)]
pub struct CopySourceSearch {
    /// The columns to read.
    pub columns: Vec<ColumnRef>,
    /// The most rows to read.
    pub rows_max: usize,
    /// The hashes of the values to find.
    pub hashes: Arc<[i64]>,
}

fn to_pairs<S: serde::Serializer>(
    tags: &BTreeMap<ColumnRef, Tag>,
    out: S,
) -> Result<S::Ok, S::Error> {
    out.collect_seq(tags)
}

fn from_pairs<'d, D: serde::Deserializer<'d>>(
    input: D,
) -> Result<BTreeMap<ColumnRef, Tag>, D::Error> {
    Ok(Vec::<(ColumnRef, Tag)>::deserialize(input)?.into_iter().collect())
}

fn is_user_table(relation: &&Relation) -> bool {
    matches!(relation.kind, RelationKind::Table | RelationKind::PartitionedTable)
        && !relation.is_system()
}

fn column_key(table: &Relation, column: &Column) -> (u32, i16, String) {
    (table.oid, column.number, column.name.clone())
}

fn column_ref(table: &Relation, column: &Column) -> ColumnRef {
    ColumnRef {
        schema: table.schema.clone(),
        relation: table.name.clone(),
        column: column.name.clone(),
    }
}

/// Returns a value from the database as text for a report. NULL becomes the empty string.
#[must_use]
pub fn printable_text(value: &Option<impl AsRef<[u8]>>) -> String {
    let text = String::from_utf8_lossy(value.as_ref().map_or(&[][..], AsRef::as_ref));
    // A name must not start a line of the report.
    text.replace(char::is_control, "?")
}

/// Returns the report lines that describe how one object has changed. `old` and `new` are `None`
/// if it did not exist before or after the deployment.
fn describe_object_changes(
    old: Option<&ObjectDefinition>,
    new: Option<&ObjectDefinition>,
    is_owner_renamed: bool,
) -> Vec<String> {
    let describe = |object: &ObjectDefinition, verb: &str| match object.display_text.as_str() {
        "" => format!("{}: {verb}", object.name),
        display_text => format!("{}: {verb} ({display_text})", object.name),
    };
    let (old, new) = match (old, new) {
        (Some(old), Some(new)) => (old, new),
        (Some(old), None) => return vec![format!("{}: dropped", old.name)],
        (None, Some(new)) => return vec![describe(new, "added")],
        (None, None) => return Vec::new(),
    };
    let mut lines = Vec::new();

    // A new name of the owner, such as a table, does not count as a rename of its parts.
    let is_renamed = if is_owner_renamed {
        unqualified_column_name(old) != unqualified_column_name(new)
    } else {
        old.name != new.name
    };
    if is_renamed {
        let (_kind, new_name) = new.name.split_once(' ').unwrap_or_default();
        lines.push(format!("{}: renamed to {new_name}", old.name));
    }

    // The digest reveals changes that the displayed text does not show.
    let has_new_text = old.display_text != new.display_text;
    if has_new_text && !old.display_text.is_empty() {
        lines.push(format!("{}, was {}", describe(new, "changed"), old.display_text));
    } else if has_new_text || old.digest != new.digest {
        lines.push(describe(new, "changed"));
    }
    lines
}

impl DatabaseSnapshot {
    /// Creates a snapshot without samples. Each object has its identity, its name, its owner's identity, `t` if it is
    /// code, its definition as reports show it, and a digest of its whole definition.
    #[must_use]
    pub fn from_objects(
        catalog: &Arc<Catalog>,
        sensitive: &[writ_policy::ColumnSensitivity],
        objects: impl IntoIterator<Item = [String; 6]>,
    ) -> Self {
        let mut columns = BTreeSet::new();
        for table in catalog.relations().iter().filter(is_user_table) {
            for column in &table.columns {
                columns.insert(column_key(table, column));
            }
        }

        let mut definitions = BTreeMap::new();
        for row in objects {
            let [identity, name, owner, code_flag, display_text, digest] =
                row.map(|value| printable_text(&Some(value)));
            // PostgreSQL prints a true boolean as `t`.
            let is_code = code_flag == "t";
            let definition = ObjectDefinition { name, owner, is_code, display_text, digest };
            definitions.insert(identity, definition);
        }

        let mut unclassified = BTreeSet::new();
        let mut tags = BTreeMap::new();
        for sensitivity in sensitive {
            if sensitivity.tag.as_str() == UNCLASSIFIED {
                unclassified.insert(sensitivity.column.clone());
            } else {
                tags.insert(sensitivity.column.clone(), sensitivity.tag.clone());
            }
        }

        Self {
            catalog: Arc::clone(catalog),
            columns,
            objects: definitions,
            unclassified,
            tags,
            samples: BTreeMap::new(),
        }
    }

    /// Returns the columns whose values must be sampled to detect copies of sensitive data, grouped
    /// by table. `before` is the snapshot from the start of the deployment, if this is a later one.
    #[must_use]
    pub fn columns_to_sample(
        &self,
        before: Option<&Self>,
        used: &UsedColumns,
    ) -> Vec<Vec<ColumnRef>> {
        let uses = used.lock();
        let mut groups = Vec::new();
        for table in self.catalog.relations().iter().filter(is_user_table) {
            if groups.len() == SAMPLED_TABLES_MAX {
                break;
            }

            let mut sampled = Vec::new();
            for column in &table.columns {
                let name = column_ref(table, column);
                let is_new = before
                    .is_some_and(|before| !before.columns.contains(&column_key(table, column)));
                let is_written = uses.written.contains(&(table.oid, column.name.clone()));
                let is_sensitive = self.tags.contains_key(&name);

                // A new or written column can be a copy, and a sensitive one can be its source.
                if is_new || is_written || is_sensitive {
                    sampled.push(name);
                }
            }

            if !sampled.is_empty() {
                groups.push(sampled);
            }
        }
        groups
    }

    /// Adds hashes of values. Each row has a position in `columns`, and that column's sorted hashes as `{1,2}`.
    pub fn add_samples(&mut self, columns: &[ColumnRef], rows: &[Vec<Option<impl AsRef<[u8]>>>]) {
        for row in rows {
            let [position, hashes] = row.as_slice() else { continue };
            let Some(column) =
                printable_text(position).parse().ok().and_then(|it: usize| columns.get(it))
            else {
                continue;
            };
            // They are sorted, so the first ones are a random choice.
            let count =
                if self.tags.contains_key(column) { usize::MAX } else { COMPARED_VALUES_MAX };
            let hashes = printable_text(hashes);
            let hashes = hashes.split(['{', ',', '}']).filter_map(|it| it.parse::<i64>().ok());
            self.samples.entry(column.clone()).or_default().extend(hashes.take(count));
        }
    }

    /// Plans the queries that check whether a deployment (a migration) has copied sensitive values
    /// into other columns. A column is sensitive if it has a tag.
    ///
    /// `self.samples` holds hashes of a few values of each column. Samples of a large table and of
    /// its copy need not overlap, so each returned search looks for the hashes of all possible
    /// copies in many rows of one table's sensitive columns.
    #[must_use]
    pub fn copy_source_searches(&self, used: &UsedColumns) -> Vec<CopySourceSearch> {
        // Every sampled column without a tag is a possible copy.
        let mut sought_hashes: Vec<i64> = Vec::new();
        for (column, hashes) in &self.samples {
            if !self.tags.contains_key(column) {
                sought_hashes.extend(hashes);
            }
        }
        if sought_hashes.is_empty() {
            return Vec::new();
        }

        // A sensitive column is a possible source if the deployment has read it. If the list of
        // reads is incomplete, the other ones are searched too, but in fewer rows.
        let uses = used.lock();
        let mut columns_by_table_and_limit = BTreeMap::<_, Vec<ColumnRef>>::new();
        for column in self.tags.keys().filter(|column| self.samples.contains_key(column)) {
            let Some(table) = self.catalog.relation(&column.schema, &column.relation) else {
                continue;
            };
            let was_read = uses.read.contains(&(table.oid, column.column.clone()));
            if !was_read && !uses.is_incomplete {
                continue;
            }
            let rows_max = if was_read { SEARCHED_ROWS_MAX } else { INDIRECT_READ_SEARCH_ROWS_MAX };
            columns_by_table_and_limit
                .entry((table.oid, rows_max))
                .or_default()
                .push(column.clone());
        }

        // One search covers the columns that share a table and a row limit.
        let hashes: Arc<[i64]> = sought_hashes.into();
        let mut searches = Vec::new();
        for ((_table_oid, rows_max), columns) in columns_by_table_and_limit {
            searches.push(CopySourceSearch { columns, rows_max, hashes: Arc::clone(&hashes) });
        }
        searches
    }

    /// Returns the sensitive column that has most of these values.
    fn find_sensitive_source_column(&self, values: &BTreeSet<i64>) -> Option<(&ColumnRef, &Tag)> {
        let has_most = |own: &BTreeSet<i64>| {
            own.intersection(values).count() >= COMMON_VALUES_MIN.max(values.len() / 2 + 1)
        };
        self.tags.iter().find(|(column, _)| self.samples.get(column).is_some_and(has_most))
    }

    /// Returns the columns that are new since `before` and that a deployment's SQL has computed
    /// from a sensitive (tagged) column. Each comes with its origin: that sensitive column and its
    /// tag.
    ///
    /// The recorded assignments are replayed in order, so a value is followed through any number of
    /// intermediate columns.
    fn columns_derived_from_sensitive<'s>(
        &'s self,
        before: &'s Self,
        used: &UsedColumns,
    ) -> BTreeMap<ColumnRef, Origin<'s>> {
        // `origins` maps table and column to an origin, and starts with each sensitive column as
        // its own. Tables are tracked by name, because values may pass through one that no longer
        // exists.
        let mut origins = BTreeMap::<&str, ColumnOrigins<'s>>::new();
        for (column, tag) in before.tags.iter().chain(&self.tags) {
            let table_origins = origins.entry(&column.relation).or_default();
            table_origins.insert(AssignedColumn::Named(column.column.clone()), (column, tag));
        }

        // A filled column inherits its source's origin, so that later assignments can pass it on.
        let uses = used.lock();
        let mut derived = BTreeMap::new();
        for assignment in &uses.assignments {
            for (filled, origin) in columns_filled_from_known_origin(assignment, &origins) {
                let table_origins = origins.entry(&assignment.table).or_default();
                // `filled` may be only a position. If it is a new column in the catalog, report it,
                // and record its origin under its name as well.
                for (table, column) in self.find_new_columns(before, &assignment.table, &filled) {
                    table_origins.insert(AssignedColumn::Named(column.name.clone()), origin);
                    derived.insert(column_ref(table, column), origin);
                }
                table_origins.insert(filled, origin);
            }
        }
        derived
    }

    /// Returns the columns that `filled` refers to in the tables named `table_name`, if they are
    /// new since `before` and could hold a copy of a value.
    fn find_new_columns<'a>(
        &'a self,
        before: &Self,
        table_name: &'a str,
        filled: &'a AssignedColumn,
    ) -> Vec<(&'a Relation, &'a Column)> {
        let mut columns = Vec::new();
        for table in self.catalog.relations_named(table_name).filter(is_user_table) {
            let column = match filled {
                AssignedColumn::Named(name) => table.column(name),
                AssignedColumn::Position(position) => table.columns.get(*position),
                AssignedColumn::All | AssignedColumn::AllByName => None,
            };
            let Some(column) = column else { continue };

            // A flag such as `has_email` is not a copy. Existing columns are not reported, because
            // applications rely on them.
            let is_boolean = column.type_category == 'B';
            let is_new = !before.columns.contains(&column_key(table, column));
            if is_new && !is_boolean {
                columns.push((table, column));
            }
        }
        columns
    }

    /// Returns the changes since `before`.
    #[must_use]
    pub fn report_changes(
        &self,
        before: &Self,
        used: &UsedColumns,
        role_problems: Option<BTreeSet<String>>,
    ) -> DeploymentReport {
        let mut report = DeploymentReport { role_problems, ..DeploymentReport::default() };
        self.report_object_changes(before, &mut report);
        self.report_sensitive_columns(before, used, &mut report);

        // Merging applies the size limits of a report.
        let mut bounded = DeploymentReport::default();
        bounded.merge(report);
        bounded
    }

    /// Adds the objects that were added, changed or dropped since `before` to `report`.
    fn report_object_changes(&self, before: &Self, report: &mut DeploymentReport) {
        for (identity, object) in before.objects.iter().chain(&self.objects) {
            let old_owner = before.objects.get(&object.owner).map(|owner| &owner.name);
            let new_owner = self.objects.get(&object.owner).map(|owner| &owner.name);

            // The line of an added or dropped table stands for its parts.
            let is_owner_added_or_dropped = old_owner.is_some() != new_owner.is_some();
            if object.owner.starts_with("table ") && is_owner_added_or_dropped {
                continue;
            }

            let old = before.objects.get(identity);
            let new = self.objects.get(identity);
            let is_owner_renamed = old_owner != new_owner;
            let lines = describe_object_changes(old, new, is_owner_renamed);
            if object.is_code {
                report.code.extend(lines);
            } else {
                report.schema.extend(lines);
            }
        }
    }

    /// Adds to a deployment's `report` the columns that have become sensitive since the snapshot
    /// `before`. A column is sensitive if it has a tag, such as one for e-mail addresses.
    fn report_sensitive_columns(
        &self,
        before: &Self,
        used: &UsedColumns,
        report: &mut DeploymentReport,
    ) {
        let name_of = |column: &ColumnRef| display_name(&column.to_string());

        // Report the columns whose tag is new or has changed.
        for (column, tag) in &self.tags {
            if before.tags.get(column) != Some(tag) {
                report.classified.insert(format!("{}: {tag}", name_of(column)));
            }
        }

        // An untagged column is sensitive too if it derives from a tagged one. A copy is recognized
        // by its sampled values, and a computed column by the SQL that filled it.
        let computed = self.columns_derived_from_sensitive(before, used);
        for column in self.samples.keys().chain(computed.keys()) {
            if self.tags.contains_key(column) {
                continue;
            }
            let copied_from = self.samples.get(column).and_then(|sample| {
                let old_source = before.find_sensitive_source_column(sample);
                old_source.or_else(|| self.find_sensitive_source_column(sample))
            });
            let computed_from = computed.get(column).copied();
            let Some((source, tag)) = copied_from.or(computed_from) else { continue };

            let derivation = if copied_from.is_some() { "a copy of" } else { "computed from" };
            let line = format!("{}: {tag}, {derivation} {}", name_of(column), name_of(source));
            report.classified.insert(line);
            report.copies.insert((column.clone(), tag.clone()));
        }

        // An unclassified column is masked until enough of its values have been seen. A new one
        // gets a line, unless it was already reported above.
        for column in self.unclassified.difference(&before.unclassified) {
            let is_copy = report.copies.iter().any(|(copy, _)| copy == column);
            if !is_copy {
                let line = format!("{}: masked until it is classified", name_of(column));
                report.classified.insert(line);
            }
        }
    }
}

/// Returns the name of a column without its table, or `None` for any other object.
fn unqualified_column_name(object: &ObjectDefinition) -> Option<&str> {
    let qualified = object.name.strip_prefix("column ")?;
    qualified.rsplit('.').next()
}

/// The sensitive column that another column's values come from, and its tag.
type Origin<'s> = (&'s ColumnRef, &'s Tag);

/// The known origins of one table's columns.
type ColumnOrigins<'s> = BTreeMap<AssignedColumn, Origin<'s>>;

/// Returns the columns that `assignment` fills from a column with a known origin, each with that
/// origin. The keys of `origins` are table names.
fn columns_filled_from_known_origin<'s>(
    assignment: &ColumnAssignment,
    origins: &BTreeMap<&str, ColumnOrigins<'s>>,
) -> Vec<(AssignedColumn, Origin<'s>)> {
    use AssignedColumn::{All, AllByName, Named};
    let ColumnAssignment { column, source_tables, source_columns, .. } = assignment;

    let mut filled_columns = Vec::new();
    let source_origins = source_tables.iter().filter_map(|name| origins.get(name.as_str()));
    for (source, origin) in source_origins.flatten() {
        let filled = match (column, source) {
            // A copy of whole rows fills the column that corresponds to the source.
            (All, _) | (AllByName, Named(_)) => source,
            (_, Named(name)) if source_columns.contains(name) => column,
            _ => continue,
        };
        filled_columns.push((filled.clone(), *origin));
    }
    filled_columns
}
