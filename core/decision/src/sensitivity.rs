//! Determines which columns are sensitive, from overrides, detection results and, for columns not
//! yet classified, their types.

use std::collections::{BTreeMap, BTreeSet, HashMap, HashSet};
use std::sync::Arc;

use writ_model::config::{ClassificationSource, ColumnClassification};
use writ_model::delegation::untrusted_text;
use writ_model::flow::{FlowStatus, RecordedFlow, is_program_source};
use writ_model::lineage::{DerivedColumn, SourceColumn};
pub use writ_model::mask::UNCLASSIFIED;
use writ_model::mask::{SAFE_VIEW_COLUMN, is_safe_view_tag};
use writ_model::{
    Catalog, Column, ColumnMasks, ColumnRef, Relation, RelationKind, StatementFacts, Tag,
};
use writ_policy::ColumnSensitivity;

use crate::flows::KnownFlows;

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
    /// The harmless keys of the tagged columns that have any.
    harmless_keys: HashMap<ColumnRef, BTreeSet<String>>,
    /// Columns that an override marks as harmless.
    harmless: HashSet<ColumnRef>,
    /// Columns that an override gives a tag.
    tagged_by_override: HashSet<ColumnRef>,
    /// Columns classified as harmless with low confidence, such as free text.
    low_confidence: HashSet<ColumnRef>,
    /// Columns that an override marks as untrusted or trusted text.
    pub(crate) trust_markers: HashMap<ColumnRef, Tag>,
    /// The tags that declare views safe.
    safe_views: BTreeMap<ColumnRef, Tag>,
    /// The flows from which columns inherit further tags.
    pub(crate) flows: KnownFlows,
    /// The columns whose sampled values are hashes, with their length in characters.
    stored_pseudonyms: Arc<BTreeMap<ColumnRef, u8>>,
}

impl KnownColumns {
    /// Merges classifications. Overrides take precedence over this edge's `findings`, which take
    /// precedence over findings reported earlier.
    #[must_use]
    pub fn new(configured: &[ColumnClassification], findings: &[ColumnClassification]) -> Self {
        let reported =
            configured.iter().filter(|entry| entry.source == ClassificationSource::Detected);
        let overrides =
            configured.iter().filter(|entry| entry.source == ClassificationSource::Override);

        // A later entry for a column replaces an earlier one.
        let mut merged = Self::default();
        for entry in reported.chain(findings).chain(overrides) {
            merged.add_classification(entry);
        }
        merged.hide_keys_named_after_tagged_columns();

        let hashed = findings
            .iter()
            .filter_map(|it| it.pseudonym_length.map(|length| (it.column.clone(), length)));
        merged.stored_pseudonyms = Arc::new(hashed.collect());
        merged
    }

    /// Returns the columns whose sampled values are hashes, with their length in characters.
    #[must_use]
    pub fn stored_pseudonyms(&self) -> Arc<BTreeMap<ColumnRef, u8>> {
        Arc::clone(&self.stored_pseudonyms)
    }

    /// Adds the recorded flows of sensitive data (E12).
    #[must_use]
    pub fn with_flows(self, flows: &[RecordedFlow]) -> Self {
        Self { flows: KnownFlows::new(flows), ..self }
    }

    /// Removes the harmless keys that have the name of a column with a manual tag. A document is often a copy of a row, and
    /// only a person could tell that this column is sensitive.
    fn hide_keys_named_after_tagged_columns(&mut self) {
        let tagged: HashSet<String> =
            self.tagged_by_override.iter().map(|it| it.column.to_lowercase()).collect();
        for keys in self.harmless_keys.values_mut() {
            keys.retain(|path| !path.split('.').any(|key| tagged.contains(&key.to_lowercase())));
        }
    }

    /// Records the classification of one column, replacing the tags that it had. A classification
    /// comes from a scan or from a manual override, and has no tag if the column is harmless.
    fn add_classification(&mut self, entry: &ColumnClassification) {
        // A trust tag tells who writes the column's text, and not whether it is sensitive. It is
        // stored separately, so that it does not replace the detected tags.
        if let Some(tag) = &entry.tag
            && untrusted_text::is_text_trust_tag(tag)
        {
            self.trust_markers.insert(entry.column.clone(), tag.clone());
            return;
        }

        // Only an administrator can declare a view safe. In a finding, such a tag is like any other.
        if let Some(tag) = &entry.tag
            && is_safe_view_tag(tag)
            && entry.column.column == SAFE_VIEW_COLUMN
            && entry.source == ClassificationSource::Override
        {
            self.safe_views.insert(entry.column.clone(), tag.clone());
            return;
        }

        if entry.source == ClassificationSource::Override {
            if entry.tag.is_some() {
                self.tagged_by_override.insert(entry.column.clone());
            } else {
                self.harmless.insert(entry.column.clone());
            }
        }

        // Remember uncertain classifications, because such columns need further checks.
        if is_conclusive(entry) {
            self.low_confidence.remove(&entry.column);
        } else {
            self.low_confidence.insert(entry.column.clone());
        }

        self.set_harmless_keys(&entry.column, Some(&entry.keys.harmless));

        // Audit records use a column's last tag, so the main tag goes last.
        let tags = entry.other_tags.iter().chain(&entry.tag).cloned().collect();
        let ColumnRef { schema, relation, column } = &entry.column;
        let relations = self.tags.entry(schema.clone()).or_default();
        let columns = relations.entry(relation.clone()).or_default();
        columns.insert(column.clone(), tags);
    }

    fn set_harmless_keys(&mut self, column: &ColumnRef, keys: Option<&BTreeSet<String>>) {
        match keys {
            Some(keys) if !keys.is_empty() => {
                self.harmless_keys.insert(column.clone(), keys.clone())
            }
            _ => self.harmless_keys.remove(column),
        };
    }

    /// Returns the name and the tag of each view that is declared safe. A manual tag on one of its columns takes precedence.
    pub fn safe_view_declarations(&self) -> impl Iterator<Item = (&ColumnRef, &Tag)> {
        self.safe_views.iter().filter(|(view, _)| {
            let mut tagged = self.tagged_by_override.iter();
            !tagged.any(|column| column.schema == view.schema && column.relation == view.relation)
        })
    }

    /// Returns the columns of a table that an override marks as harmless.
    pub(crate) fn harmless_overrides_of(&self, schema: &str, table: &str) -> Vec<&ColumnRef> {
        self.harmless.iter().filter(|it| it.schema == schema && it.relation == table).collect()
    }

    /// Returns true if the column's mask may show some keys of its documents.
    pub(crate) fn has_harmless_keys(&self, column: &ColumnRef) -> bool {
        self.harmless_keys.contains_key(column)
    }

    /// Adds to `impact` the existing columns that were filled from its written tables.
    pub fn add_downstream_copies(
        &self,
        catalog: &Catalog,
        impact: &mut writ_model::approval::impact::Impact,
    ) {
        self.flows.add_downstream_copies(catalog, impact);
    }

    /// Returns a column from which `column` has inherited `tag`.
    #[must_use]
    pub fn source_of_tag(&self, column: &ColumnRef, tag: &Tag) -> Option<ColumnRef> {
        let mut flows = self.flows.tagging(column, self.has_harmless_override(column));
        let recorded = flows.find(|it| it.flow.tags.contains(tag) && it.flow.source != *column)?;
        Some(recorded.flow.source.clone())
    }

    /// Returns the programs from which `column` may derive data with this tag, unless it also has the tag for another reason.
    #[must_use]
    pub fn program_sources(&self, column: &ColumnRef, tag: &Tag) -> Vec<&ColumnRef> {
        let columns = self.column_tags_of_relation(&column.schema, &column.relation);
        if columns
            .and_then(|columns| columns.get(&column.column))
            .is_some_and(|own| own.contains(tag))
        {
            return Vec::new();
        }

        let of_table = self.flows.of_table(&column.schema, &column.relation).iter();
        let tagging =
            of_table.filter(|it| it.status != FlowStatus::Harmless).map(|recorded| &recorded.flow);
        let with_tag =
            tagging.filter(|flow| flow.fills_column(&column.column) && flow.tags.contains(tag));
        let sources: Vec<&ColumnRef> = with_tag.map(|flow| &flow.source).collect();
        if sources.iter().all(|source| is_program_source(source)) { sources } else { Vec::new() }
    }

    /// Returns true if the column has tags from flows, and none from a scan or an override.
    pub(crate) fn has_only_inherited_tags(&self, column: &ColumnRef) -> bool {
        let columns = self.column_tags_of_relation(&column.schema, &column.relation);
        let own_tags = columns.and_then(|columns| columns.get(&column.column));
        let mut flows = self.flows.tagging(column, self.has_harmless_override(column));
        own_tags.is_none_or(Vec::is_empty) && flows.next().is_some()
    }

    /// Returns true if a person or a flow has tagged the column. Its values are then real, and do not only look so.
    #[must_use]
    pub fn has_confirmed_tag(&self, column: &ColumnRef) -> bool {
        let mut flows = self.flows.tagging(column, self.has_harmless_override(column));
        self.tagged_by_override.contains(column) || flows.next().is_some()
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
        for harmless in self.harmless.clone() {
            let Some(table) = catalog.relation(&harmless.schema, &harmless.relation) else {
                continue;
            };
            if table.kind != RelationKind::PartitionedTable {
                continue;
            }

            // A partition can have partitions of its own.
            let mut pending_oids = catalog.child_relation_oids(table.oid).to_vec();
            while let Some(oid) = pending_oids.pop() {
                pending_oids.extend(catalog.child_relation_oids(oid));
                if let Some(partition) = catalog.relation_by_oid(oid) {
                    self.inherit_harmless_override(column_ref(partition, &harmless.column));
                }
            }
        }

        self
    }

    /// Marks a partition's column as harmless, unless an override tags that column or the partition
    /// has not been classified.
    fn inherit_harmless_override(&mut self, name: ColumnRef) {
        if self.tagged_by_override.contains(&name) {
            return;
        }
        let Some(relations) = self.tags.get_mut(&name.schema) else { return };
        let Some(columns) = relations.get_mut(&name.relation) else { return };

        columns.insert(name.column.clone(), Vec::new());
        self.low_confidence.remove(&name);
        self.harmless.insert(name);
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

    /// Makes the sensitivity tags of `relation` follow a rename of the relation or of its columns.
    ///
    /// Tags are stored by name. This replaces those under the current names with the ones that
    /// `previous` has under the former names. `old` is the same relation before the rename, or
    /// `None` if it is new.
    fn copy_classifications(
        &mut self,
        previous: &Self,
        old: Option<&Relation>,
        relation: &Relation,
    ) {
        let mut columns = BTreeMap::new();
        for column in &relation.columns {
            let new_name = column_ref(relation, &column.name);
            // `inherited` has the column's former name and tags, if it was classified. The marks
            // for "harmless" and "low confidence" move with it.
            let inherited = old.and_then(|old| previous.name_and_tags(old, column));
            let old_name = inherited.as_ref().map(|(name, _)| name);
            self.carry_over_markers(previous, old_name, &new_name);

            // Inherited tags win. Without any, a manual override on the new name applies. A column
            // with neither gets no entry, unless it was classified before and had no tags.
            let override_tags = previous.override_tags(&new_name);
            let tags = match inherited {
                Some((_, old_tags)) if !old_tags.is_empty() => old_tags,
                None if override_tags.is_empty() => continue,
                _ => override_tags,
            };
            columns.insert(column.name.clone(), tags);
        }

        // A relation that was never classified must have no entry, so that it stays unclassified.
        let was_classified = old
            .is_some_and(|old| previous.column_tags_of_relation(&old.schema, &old.name).is_some());
        let schema_tags = self.tags.entry(relation.schema.clone()).or_default();
        if was_classified || !columns.is_empty() {
            schema_tags.insert(relation.name.clone(), columns);
        } else {
            schema_tags.remove(&relation.name);
        }
    }

    /// Updates the harmless keys, and the "harmless" and low-confidence markers, of a column that `previous` classified
    /// under `old_name`.
    fn carry_over_markers(
        &mut self,
        previous: &Self,
        old_name: Option<&ColumnRef>,
        new_name: &ColumnRef,
    ) {
        // A "harmless" override applies only to the column that had the name.
        if old_name != Some(new_name) {
            self.harmless.remove(new_name);
        }

        self.set_harmless_keys(
            new_name,
            old_name.and_then(|name| previous.harmless_keys.get(name)),
        );

        if old_name.is_some_and(|name| previous.low_confidence.contains(name)) {
            self.low_confidence.insert(new_name.clone());
        } else {
            self.low_confidence.remove(new_name);
        }
    }

    /// Returns the name and the tags that `column` had in `old`, or `None` if it did not exist or
    /// was not classified. A column keeps its number when it is renamed.
    fn name_and_tags(&self, old: &Relation, column: &Column) -> Option<(ColumnRef, Vec<Tag>)> {
        let old_column = old.columns.iter().find(|other| other.number == column.number)?;
        let tags = self.column_tags_of_relation(&old.schema, &old.name)?.get(&old_column.name)?;
        Some((column_ref(old, &old_column.name), tags.clone()))
    }

    /// Returns the tags of a column name that an override tags, and no tags for any other name.
    fn override_tags(&self, name: &ColumnRef) -> Vec<Tag> {
        if !self.tagged_by_override.contains(name) {
            return Vec::new();
        }
        let columns = self.column_tags_of_relation(&name.schema, &name.relation);
        columns.and_then(|columns| columns.get(&name.column)).cloned().unwrap_or_default()
    }

    /// Copies the classifications of renamed relations to their new names, unless the new name is
    /// already classified. Returns `None` if there is nothing to copy.
    #[must_use]
    pub fn copy_to_renamed(&self, before: &Catalog, now: &Catalog) -> Option<Self> {
        // `self` is cloned only when the first such relation is found.
        let mut updated: Option<Self> = None;
        for relation in now.relations().iter().filter(|relation| has_own_rows(relation.kind)) {
            // A relation keeps its OID when it is renamed.
            let Some(old) = before.relation_by_oid(relation.oid) else { continue };
            let schema = &relation.schema;
            let name = &relation.name;
            let is_renamed = old.schema != *schema || old.name != *name;
            if !is_renamed || self.column_tags_of_relation(schema, name).is_some() {
                continue;
            }
            let Some(columns) = self.column_tags_of_relation(&old.schema, &old.name) else {
                continue;
            };

            let copy = updated.get_or_insert_with(|| self.clone());
            for column in columns.keys() {
                let keys = self.harmless_keys.get(&column_ref(old, column));
                copy.set_harmless_keys(&column_ref(relation, column), keys);
                if self.low_confidence.contains(&column_ref(old, column)) {
                    copy.low_confidence.insert(column_ref(relation, column));
                }
            }
            let relations = copy.tags.entry(schema.clone()).or_default();
            relations.insert(name.clone(), columns.clone());
        }

        updated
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
    let mut inherited = BTreeSet::new();
    for relation in catalog.relations() {
        if has_own_rows(relation.kind) && !relation.is_system() && !is_temporary(relation) {
            known.flows.collect_tags(
                relation,
                |it| known.has_harmless_override(it),
                &mut inherited,
            );

            let known = known.column_tags_of_relation(&relation.schema, &relation.name);
            // The rows of a foreign table exist before the table is created.
            let own = relation.kind != RelationKind::ForeignTable && is_own(relation);
            if known.is_some() || !own {
                collect_sensitive_columns(relation, known, &mut found);
            }
        }
    }

    // The tags that a column derives from others come without keys, because the copy can be under any key.
    for entry in &mut found {
        if let Some(keys) = known.harmless_keys.get(&entry.column) {
            entry.harmless_keys.clone_from(keys);
        }
    }
    add_derived_columns(catalog, known, derived, add_inherited_tags(inherited, found))
}

/// Returns the `own` tags of all columns, after the `inherited` ones that add to them. Audit records use a column's last tag.
fn add_inherited_tags(
    mut inherited: BTreeSet<(ColumnRef, Tag)>,
    own: Vec<ColumnSensitivity>,
) -> Vec<ColumnSensitivity> {
    if inherited.is_empty() {
        return own;
    }
    for entry in own.iter().filter(|entry| entry.harmless_keys.is_empty()) {
        inherited.remove(&(entry.column.clone(), entry.tag.clone()));
    }
    inherited
        .into_iter()
        .map(|(column, tag)| ColumnSensitivity::new(column, tag))
        .chain(own)
        .collect()
}

/// Returns the `sensitive` columns together with the columns that are computed from them.
///
/// Each entry of `derived` says that its `column` takes data `from` another. Such a column gets the
/// sensitivity tags of its sources, unless `known` has a manual override that marks it as harmless.
pub(crate) fn add_derived_columns(
    catalog: &Catalog,
    known: &KnownColumns,
    derived: &[DerivedColumn],
    sensitive: Vec<ColumnSensitivity>,
) -> Vec<ColumnSensitivity> {
    if derived.is_empty() {
        return sensitive;
    }

    // Derivations refer to columns by OID and number, so index the tags in the same way.
    let mut tags_by_column: HashMap<SourceColumn, BTreeSet<Tag>> = HashMap::new();
    for ColumnSensitivity { column, tag, .. } in &sensitive {
        if let Some(source) = resolve_source_column(catalog, column) {
            tags_by_column.entry(source).or_default().insert(tag.clone());
        }
    }

    // A derived column can be the source of another, so repeat until a pass adds no tag.
    let mut result = Vec::new();
    let mut has_changed = true;
    while has_changed {
        has_changed = false;
        for derivation in derived {
            let Some(column) = resolve_column_name(catalog, derivation.column) else { continue };
            if known.harmless.contains(&column) {
                continue;
            }

            let source_tags = tags_by_column.get(&derivation.from).cloned().unwrap_or_default();
            for tag in source_tags {
                let column_tags = tags_by_column.entry(derivation.column).or_default();
                let is_new = column_tags.insert(tag.clone());
                if is_new {
                    result.push(ColumnSensitivity::new(column.clone(), tag));
                    has_changed = true;
                }
            }
        }
    }

    // Audit records use a column's last tag, so its own tag goes last.
    result.extend(sensitive);
    result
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

/// Returns the columns whose real values reach a statement through safe views, whatever their masks are.
#[must_use]
pub fn columns_read_through_safe_views<'m>(
    facts: &StatementFacts,
    masks: &'m ColumnMasks,
) -> BTreeSet<&'m ColumnRef> {
    let views = facts.reads.iter().filter_map(|read| masks.declared_view(read.oid));
    views.filter(|view| view.is_current).flat_map(|view| &view.columns).collect()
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

/// Appends an entry to `sensitive` for each sensitivity tag of each column of `relation`.
///
/// `column_tags` has the tags of the classified columns, and is `None` if the relation has not been
/// classified yet. A column that may be sensitive but is not classified gets the tag
/// `unclassified`, so that it is masked in the meantime.
fn collect_sensitive_columns(
    relation: &Relation,
    column_tags: Option<&BTreeMap<String, Vec<Tag>>>,
    sensitive: &mut Vec<ColumnSensitivity>,
) {
    let unclassified = UNCLASSIFIED.parse::<Tag>().ok();
    let has_personal_data =
        column_tags.is_some_and(|columns| columns.values().any(|tags| !tags.is_empty()));

    for column in &relation.columns {
        let classified_tags = column_tags.and_then(|columns| columns.get(&column.name));
        let tags = match classified_tags {
            Some(tags) => tags.as_slice(),
            // A new column in a table with personal data is masked until it is classified.
            None if has_personal_data => unclassified.as_slice(),
            // Until a table is classified, the type of each column decides whether it is masked.
            None if column_tags.is_none() && can_type_hold_personal_data(column.type_category) => {
                unclassified.as_slice()
            }
            None => &[],
        };

        for tag in tags {
            sensitive.push(column_sensitivity(&relation.schema, &relation.name, &column.name, tag));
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
    let column = ColumnRef {
        schema: schema.to_owned(),
        relation: relation.to_owned(),
        column: column.to_owned(),
    };
    ColumnSensitivity::new(column, tag.clone())
}
