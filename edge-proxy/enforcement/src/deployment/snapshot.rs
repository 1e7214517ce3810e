//! Compares a database before and after a deployment.
//!
//! Copies of sensitive columns are found by their values, because a migration can make them in a DO block or in its
//! own program. The edge reads only hashes of the values. Copies that Writ can see in the SQL are tagged before they are made (E12).

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use serde::{Deserialize, Serialize};
use writ_decision::flows::ColumnBaseline;
use writ_decision::sensitivity::KnownColumns;
use writ_model::approval::deployment::DeploymentReport;
use writ_model::approval::impact::display_name;
use writ_model::flow::is_deployment_source;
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
    /// The columns that exist.
    pub columns: Arc<ColumnBaseline>,
    objects: BTreeMap<String, ObjectDefinition>,
    #[serde(serialize_with = "to_pairs", deserialize_with = "from_pairs")]
    tags: BTreeMap<ColumnRef, Tag>,
    /// The columns from which others have inherited their tags.
    #[serde(skip)]
    sources: BTreeMap<ColumnRef, ColumnRef>,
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
        known: &KnownColumns,
        objects: impl IntoIterator<Item = [String; 6]>,
    ) -> Self {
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
            // The report ends these tags, so it must search their columns for copies like any others.
            let programs = known.program_sources(&sensitivity.column, &sensitivity.tag);
            if !programs.is_empty() && programs.into_iter().all(is_deployment_source) {
                continue;
            }

            if sensitivity.tag.as_str() == UNCLASSIFIED {
                unclassified.insert(sensitivity.column.clone());
            } else {
                tags.insert(sensitivity.column.clone(), sensitivity.tag.clone());
            }
        }

        let with_source =
            |(column, tag)| Some((ColumnRef::clone(column), known.source_of_tag(column, tag)?));
        let sources = tags.iter().filter_map(with_source).collect();

        Self {
            sources,
            catalog: Arc::clone(catalog),
            columns: Arc::new(ColumnBaseline::new(catalog)),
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
                let is_new = before.is_some_and(|before| !before.columns.contains(table, column));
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

    /// Returns the column among `candidates` that has most of these values in this snapshot.
    fn find_source_among<'t>(
        &self,
        candidates: &'t BTreeMap<ColumnRef, Tag>,
        values: &BTreeSet<i64>,
    ) -> Option<(&'t ColumnRef, &'t Tag)> {
        let has_most = |own: &BTreeSet<i64>| {
            own.intersection(values).count() >= COMMON_VALUES_MIN.max(values.len() / 2 + 1)
        };
        candidates.iter().find(|(column, _)| self.samples.get(column).is_some_and(has_most))
    }

    /// Returns the sensitive column that has most of these values.
    fn find_sensitive_source_column(&self, values: &BTreeSet<i64>) -> Option<(&ColumnRef, &Tag)> {
        self.find_source_among(&self.tags, values)
    }

    /// Returns the column that a newly tagged one was filled from, according to a flow or else to its values.
    fn source_of<'s>(&'s self, column: &ColumnRef, before: &'s Self) -> Option<&'s ColumnRef> {
        if let Some(source) = self.sources.get(column) {
            return Some(source);
        }

        let values = self.samples.get(column)?;
        let old_source = before.find_sensitive_source_column(values);
        let (source, _) = old_source.or_else(|| self.find_source_among(&before.tags, values))?;
        (source != column).then_some(source)
    }

    /// Returns the changes since `before`.
    #[must_use]
    pub fn report_changes(
        &self,
        before: &Self,
        role_problems: Option<BTreeSet<String>>,
    ) -> DeploymentReport {
        let mut report = DeploymentReport { role_problems, ..DeploymentReport::default() };
        self.report_object_changes(before, &mut report);
        self.report_sensitive_columns(before, &mut report);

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
    fn report_sensitive_columns(&self, before: &Self, report: &mut DeploymentReport) {
        let name_of = |column: &ColumnRef| display_name(&column.to_string());

        // Report the columns whose tag is new or has changed.
        for (column, tag) in &self.tags {
            if before.tags.get(column) != Some(tag) {
                let source = self.source_of(column, before);
                let origin = source.map(|it| format!(", a copy of {}", name_of(it)));
                let origin = origin.unwrap_or_default();
                report.classified.insert(format!("{}: {tag}{origin}", name_of(column)));
            }
        }

        // An untagged column is sensitive too if it has the sampled values of a tagged one.
        for (column, sample) in self.samples.iter().filter(|(it, _)| !self.tags.contains_key(it)) {
            let old_source = before.find_sensitive_source_column(sample);
            let Some((source, tag)) =
                old_source.or_else(|| self.find_sensitive_source_column(sample))
            else {
                continue;
            };

            let line = format!("{}: {tag}, a copy of {}", name_of(column), name_of(source));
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
