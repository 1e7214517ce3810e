//! Determines which columns are sensitive, from overrides, detection results and, for columns not
//! yet classified, their types.

use std::collections::{BTreeMap, BTreeSet, HashMap, HashSet};

use writ_model::config::{ClassificationSource, ColumnClassification};
use writ_model::delegation::untrusted_text;
use writ_model::lineage::{DerivedColumn, SourceColumn};
pub use writ_model::mask::UNCLASSIFIED;
use writ_model::{Catalog, Column, ColumnRef, Relation, RelationKind, Tag};
use writ_policy::ColumnSensitivity;

/// The tag of system catalog columns that expose other users' data, SQL or secrets.
pub const SYSTEM_SENSITIVE: &str = "system.sensitive";

pub use writ_model::config::CONCLUSIVE_PERCENT_MIN;

/// A column of the server's own data. In policy evaluation, it can stand for a kind of server activity.
#[derive(Debug, Clone, Copy)]
pub struct ServerColumn {
    /// The schema, the relation and the column.
    pub path: (&'static str, &'static str, &'static str),
    /// Its tag.
    pub tag: &'static str,
}

impl ServerColumn {
    /// Returns the column as policy evaluation takes it, or `None` if its tag is invalid.
    #[must_use]
    pub fn sensitivity(&self) -> Option<ColumnSensitivity> {
        let (schema, relation, column) = self.path;
        let tag = self.tag.parse::<Tag>().ok()?;
        Some(column_sensitivity(schema, relation, column, &tag))
    }
}

/// Returns true if a classification is conclusive. Otherwise the column's values are screened in
/// results.
#[must_use]
pub fn is_conclusive(finding: &ColumnClassification) -> bool {
    finding.is_conclusive()
}

/// The tags of each known column, with its main tag last. A column that was found harmless has none.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct KnownColumns {
    tags: HashMap<String, HashMap<String, BTreeMap<String, Vec<Tag>>>>,
    /// Columns that an override marks as harmless.
    harmless: HashSet<ColumnRef>,
    /// Columns that an override gives a tag.
    tagged_by_override: HashSet<ColumnRef>,
    /// Columns classified as harmless with low confidence, such as free text.
    low_confidence: HashSet<ColumnRef>,
    /// Columns that an override marks as untrusted or trusted text.
    pub(crate) trust_markers: HashMap<ColumnRef, Tag>,
}

impl KnownColumns {
    /// Merges classifications. Overrides take precedence over this edge's findings, which take
    /// precedence over findings reported earlier.
    #[must_use]
    pub fn new(configured: &[ColumnClassification], found: &[ColumnClassification]) -> Self {
        let detected = configured.iter().filter(|c| c.source == ClassificationSource::Detected);
        let overrides = configured.iter().filter(|c| c.source == ClassificationSource::Override);

        let mut known = Self::default();
        for entry in detected.chain(found).chain(overrides) {
            let ColumnRef { schema, relation, column } = &entry.column;
            // A marker says nothing about sensitivity, so detection still applies to its column.
            if let Some(marker) = entry.tag.clone().filter(untrusted_text::is_text_trust_tag) {
                known.trust_markers.insert(entry.column.clone(), marker);
                continue;
            }

            if entry.source == ClassificationSource::Override && entry.tag.is_none() {
                known.harmless.insert(entry.column.clone());
            }
            if entry.source == ClassificationSource::Override && entry.tag.is_some() {
                known.tagged_by_override.insert(entry.column.clone());
            }

            if is_conclusive(entry) {
                known.low_confidence.remove(&entry.column);
            } else {
                known.low_confidence.insert(entry.column.clone());
            }

            known
                .tags
                .entry(schema.clone())
                .or_default()
                .entry(relation.clone())
                .or_default()
                .insert(
                    column.clone(),
                    entry.other_tags.iter().chain(&entry.tag).cloned().collect(),
                );
        }

        known
    }

    /// Returns true if an override gives this column name a tag.
    pub(crate) fn has_override_tag(&self, column: &ColumnRef) -> bool {
        self.tagged_by_override.contains(column)
    }

    /// Returns true if an override marks this column name as harmless.
    pub(crate) fn has_harmless_override(&self, column: &ColumnRef) -> bool {
        self.harmless.contains(column)
    }

    /// Extends "harmless" overrides from partitioned tables to their partitions.
    ///
    /// This covers every classified partition, including those created later, unless an override
    /// tags the partition's column. ATTACH PARTITION cannot be used to unmask data, because it
    /// reads the rows and policy decides on that read.
    #[must_use]
    pub fn extend_overrides_to_partitions(mut self, catalog: &Catalog) -> Self {
        for cleared in self.harmless.clone() {
            let table = catalog.relation(&cleared.schema, &cleared.relation);
            let Some(table) = table.filter(|t| t.kind == RelationKind::PartitionedTable) else {
                continue;
            };

            let mut parts = catalog.child_relation_oids(table.oid).to_vec();
            while let Some(oid) = parts.pop() {
                parts.extend(catalog.child_relation_oids(oid));
                let Some(part) = catalog.relation_by_oid(oid) else { continue };
                let here = column_ref(part, &cleared.column);
                let columns = self.tags.get_mut(&part.schema).and_then(|of| of.get_mut(&part.name));
                if let Some(columns) = columns
                    && !self.tagged_by_override.contains(&here)
                {
                    columns.insert(cleared.column.clone(), Vec::new());
                    self.low_confidence.remove(&here);
                    self.harmless.insert(here);
                }
            }
        }

        self
    }

    /// Returns the classifications under the names in `now`, or `None` if no name has changed since
    /// `before`.
    ///
    /// Findings follow a relation's OID and a column's number, so they survive a swap of names. A
    /// new object under a known name does not inherit them.
    #[must_use]
    pub fn follow_renames(&self, before: &Catalog, now: &Catalog) -> Option<Self> {
        let mut carried: Option<Self> = None;
        for relation in now.relations().iter().filter(|relation| has_own_rows(relation.kind)) {
            let old = before.relation_by_oid(relation.oid);
            let changed = match old {
                Some(old) => !has_unchanged_names(old, relation),
                None => self.column_tags_of_relation(&relation.schema, &relation.name).is_some(),
            };
            if changed {
                carried
                    .get_or_insert_with(|| self.clone())
                    .copy_classifications(self, old, relation);
            }
        }
        carried
    }

    /// Copies the classifications of `old` in `known` to the names of `relation`.
    fn copy_classifications(&mut self, known: &Self, old: Option<&Relation>, relation: &Relation) {
        let old_tags = old.and_then(|old| known.column_tags_of_relation(&old.schema, &old.name));
        let tags_by_new_name = known.column_tags_of_relation(&relation.schema, &relation.name);

        let mut columns = BTreeMap::new();
        for column in &relation.columns {
            let new_name = column_ref(relation, &column.name);
            let mut inherited = None;
            if let Some(old) = old
                && let Some(old_column) =
                    old.columns.iter().find(|other| other.number == column.number)
                && let Some(tags) = old_tags.and_then(|old_tags| old_tags.get(&old_column.name))
            {
                inherited = Some((column_ref(old, &old_column.name), tags.clone()));
            }

            // A "harmless" override applies only to the column that had the name.
            let keeps_name = inherited.as_ref().is_some_and(|(old_name, _)| *old_name == new_name);
            if !keeps_name {
                self.harmless.remove(&new_name);
            }
            self.low_confidence.remove(&new_name);

            let mut override_tags = Vec::new();
            if known.tagged_by_override.contains(&new_name)
                && let Some(tags) = tags_by_new_name.and_then(|by_name| by_name.get(&column.name))
            {
                override_tags.clone_from(tags);
            }

            if let Some((old_name, tags)) = inherited {
                if known.low_confidence.contains(&old_name) {
                    self.low_confidence.insert(new_name);
                }
                let tags = if tags.is_empty() { override_tags } else { tags };
                columns.insert(column.name.clone(), tags);
            } else if !override_tags.is_empty() {
                columns.insert(column.name.clone(), override_tags);
            }
        }

        let schema_tags = self.tags.entry(relation.schema.clone()).or_default();
        if old_tags.is_none() && columns.is_empty() {
            schema_tags.remove(&relation.name);
        } else {
            schema_tags.insert(relation.name.clone(), columns);
        }
    }

    /// Copies the classifications of renamed relations to their new names, unless the new name is
    /// already classified. Returns `None` if there is nothing to copy.
    #[must_use]
    pub fn copy_to_renamed(&self, before: &Catalog, now: &Catalog) -> Option<Self> {
        let mut known = None;
        for relation in now.relations().iter().filter(|relation| has_own_rows(relation.kind)) {
            let schema = &relation.schema;
            let name = &relation.name;
            let Some(old) = before.relation_by_oid(relation.oid) else { continue };
            if (&old.schema, &old.name) == (schema, name)
                || self.column_tags_of_relation(schema, name).is_some()
            {
                continue;
            }
            let Some(columns) = self.column_tags_of_relation(&old.schema, &old.name).cloned()
            else {
                continue;
            };

            let known: &mut Self = known.get_or_insert_with(|| self.clone());
            for column in columns.keys() {
                if self.low_confidence.contains(&column_ref(old, column)) {
                    known.low_confidence.insert(column_ref(relation, column));
                }
            }
            known.tags.entry(schema.clone()).or_default().insert(name.clone(), columns);
        }

        known
    }

    fn column_tags_of_relation(
        &self,
        schema: &str,
        name: &str,
    ) -> Option<&BTreeMap<String, Vec<Tag>>> {
        self.tags.get(schema)?.get(name)
    }
}

/// Adds the sensitive columns of users' tables to `found`, which has those of the engine's own. `is_own` identifies
/// relations that this session created in its open transaction, and which therefore hold only the session's own data.
#[must_use]
pub fn add_sensitive_user_columns(
    catalog: &Catalog,
    known: &KnownColumns,
    derived: &[DerivedColumn],
    is_own: impl Fn(&Relation) -> bool,
    mut found: Vec<ColumnSensitivity>,
) -> Vec<ColumnSensitivity> {
    for relation in catalog.relations() {
        if has_own_rows(relation.kind) && !relation.is_system() && !is_temporary(relation) {
            let known = known.column_tags_of_relation(&relation.schema, &relation.name);
            // The rows of a foreign table exist before the table is created.
            let own = relation.kind != RelationKind::ForeignTable && is_own(relation);
            if known.is_some() || !own {
                collect_sensitive_columns(relation, known, &mut found);
            }
        }
    }
    add_derived_columns(catalog, known, derived, found)
}

/// Adds columns that are derived from sensitive ones, with the tags of their sources, unless an
/// override marks them as harmless.
pub(crate) fn add_derived_columns(
    catalog: &Catalog,
    known: &KnownColumns,
    derived: &[DerivedColumn],
    found: Vec<ColumnSensitivity>,
) -> Vec<ColumnSensitivity> {
    if derived.is_empty() {
        return found;
    }

    let mut tags: HashMap<SourceColumn, BTreeSet<Tag>> = HashMap::new();
    for ColumnSensitivity { column, tag } in &found {
        if let Some(at) = resolve_source_column(catalog, column) {
            tags.entry(at).or_default().insert(tag.clone());
        }
    }

    let mut more = Vec::new();
    loop {
        let before = more.len();
        for pair in derived {
            let Some(column) = resolve_column_name(catalog, pair.column) else { continue };
            if known.harmless.contains(&column) {
                continue;
            }
            for tag in tags.get(&pair.from).cloned().unwrap_or_default() {
                if tags.entry(pair.column).or_default().insert(tag.clone()) {
                    more.push(ColumnSensitivity { column: column.clone(), tag });
                }
            }
        }
        if more.len() == before {
            break;
        }
    }

    // Audit records use a column's last tag, so its own tag goes last.
    more.extend(found);
    more
}

/// Returns true if the values of a non-sensitive column must be screened in results.
pub(crate) fn needs_result_screening(
    relation: &Relation,
    column: &Column,
    known: &KnownColumns,
) -> bool {
    if !has_own_rows(relation.kind) {
        return false;
    }
    // A table that the session created holds only the session's own data.
    let Some(columns) = known.column_tags_of_relation(&relation.schema, &relation.name) else {
        return false;
    };

    let name = ColumnRef {
        schema: relation.schema.clone(),
        relation: relation.name.clone(),
        column: column.name.clone(),
    };
    let doubtful = !columns.contains_key(&column.name) || known.low_confidence.contains(&name);
    doubtful && can_hold_text(column.type_category) && !known.harmless.contains(&name)
}

pub(super) fn resolve_source_column(catalog: &Catalog, column: &ColumnRef) -> Option<SourceColumn> {
    let relation = catalog.relation(&column.schema, &column.relation)?;
    let column = relation.column(&column.column)?.number;
    Some(SourceColumn { relation: relation.oid, column })
}

pub(super) fn resolve_column_name(catalog: &Catalog, at: SourceColumn) -> Option<ColumnRef> {
    let relation = catalog.relation_by_oid(at.relation)?;
    let column = relation.columns.iter().find(|c| c.number == at.column)?;
    Some(ColumnRef {
        schema: relation.schema.clone(),
        relation: relation.name.clone(),
        column: column.name.clone(),
    })
}

/// Returns the full name of a relation's column.
#[must_use]
pub fn column_ref(of: &Relation, column: &str) -> ColumnRef {
    ColumnRef { schema: of.schema.clone(), relation: of.name.clone(), column: column.to_owned() }
}

/// Returns true if neither the relation nor its existing columns were renamed.
fn has_unchanged_names(before: &Relation, now: &Relation) -> bool {
    let kept = |column: &Column| {
        before.columns.iter().all(|old| (old.number == column.number) == (old.name == column.name))
    };
    (&before.schema, &before.name) == (&now.schema, &now.name) && now.columns.iter().all(kept)
}

/// Returns true if a relation of this kind has rows of its own.
#[must_use]
pub fn has_own_rows(kind: RelationKind) -> bool {
    matches!(
        kind,
        RelationKind::Table
            | RelationKind::PartitionedTable
            | RelationKind::MaterializedView
            | RelationKind::ForeignTable
    )
}

fn is_temporary(relation: &Relation) -> bool {
    relation.schema.starts_with("pg_temp") || relation.schema.starts_with("pg_toast")
}

fn collect_sensitive_columns(
    relation: &Relation,
    known: Option<&BTreeMap<String, Vec<Tag>>>,
    found: &mut Vec<ColumnSensitivity>,
) {
    let unclassified = UNCLASSIFIED.parse::<Tag>().ok();
    let personal = known.is_some_and(|columns| columns.values().any(|tags| !tags.is_empty()));

    for column in &relation.columns {
        let entry = known.and_then(|columns| columns.get(&column.name));
        let tags = match entry {
            Some(tags) => tags.as_slice(),
            // New in a table with personal data: masked until it is classified.
            None if personal => unclassified.as_slice(),
            // The table has not been classified yet.
            None if known.is_none() && can_type_hold_personal_data(column.type_category) => {
                unclassified.as_slice()
            }
            None => &[],
        };

        for tag in tags {
            found.push(column_sensitivity(&relation.schema, &relation.name, &column.name, tag));
        }
    }
}

/// Returns true for all type categories except numeric, date/time, timespan, boolean, enum,
/// geometric and bit string.
#[must_use]
pub fn can_hold_text(category: char) -> bool {
    !matches!(category, 'N' | 'D' | 'T' | 'B' | 'E' | 'G' | 'V')
}

/// Returns true if a column of this type category is masked until it is classified. Text can hold
/// anything, and dates can be personal. Numbers are mostly keys.
#[must_use]
pub fn can_type_hold_personal_data(category: char) -> bool {
    category == 'D' || can_hold_text(category)
}

fn column_sensitivity(schema: &str, relation: &str, column: &str, tag: &Tag) -> ColumnSensitivity {
    ColumnSensitivity {
        column: ColumnRef {
            schema: schema.to_owned(),
            relation: relation.to_owned(),
            column: column.to_owned(),
        },
        tag: tag.clone(),
    }
}
