//! Lists the indexed columns whose real values a statement can reveal.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use writ_audit::disclosure::{DigestKey, DisclosureSource, EncodedSource, PossibleDisclosure};
use writ_model::config::{DatabaseEngine, EdgeConfig};
use writ_model::disclosure::DisclosureSettings;
use writ_model::{
    Actor, Catalog, Column, ColumnMasks, ColumnRef, OpaqueReason, Relation, RelationUse,
    StatementFacts, Tag,
};
use writ_policy::ColumnSensitivity;

/// The ways in which a statement uses the values of one column. The default is that they at most filter or order rows.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct ValueFlow {
    /// The least number of result columns that are this column, unchanged.
    pub direct_count: usize,
    /// True if any result column of unknown origin may be computed from it.
    pub is_computed: bool,
    /// True if the statement may store its values.
    pub is_stored: bool,
}

impl ValueFlow {
    pub(crate) fn reaches_result(self) -> bool {
        self.direct_count > 0 || self.is_computed
    }
}

/// The signs by which a document or a sentence shows that it has an indexed value. Later variants cover the earlier ones.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum ValueSigns {
    /// Every value is an address, or has several digits.
    AddressOrDigits,
    /// Any text can be a value.
    Anything,
}

impl ValueSigns {
    fn of_tag(tag: &Tag) -> Self {
        match tag.as_str() {
            "pii.email" | "pii.national_id" | "pii.phone" | "payment.card" | "payment.iban" => {
                Self::AddressOrDigits
            }
            _ => Self::Anything,
        }
    }
}

/// An indexed column that the principal sees unmasked.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct WatchedColumn {
    /// The column's name. It is empty for the entry that stands for all columns with a tag.
    pub name: ColumnRef,
    /// The relation's OID and the column's number.
    pub origin: (u32, i16),
    /// True if the column's type is a kind of string.
    pub is_text: bool,
    pub(crate) flow: ValueFlow,
    pub(crate) signs: ValueSigns,
    /// The possible disclosure that is known before the statement runs.
    pub(crate) possible: Option<PossibleDisclosure>,
    pub(crate) source: EncodedSource,
}

/// The columns to watch in one statement's reply.
#[derive(Debug, Clone)]
pub struct DisclosurePlan {
    pub(crate) key: Arc<DigestKey>,
    /// The columns.
    pub columns: Vec<WatchedColumn>,
    /// The OIDs of the tables that the statement reads. A result column from one of them is that table's column.
    pub tables: BTreeSet<u32>,
}

impl PartialEq for DisclosurePlan {
    /// Ignores the key, which is the same for all plans of an edge.
    fn eq(&self, other: &Self) -> bool {
        (&self.columns, &self.tables) == (&other.columns, &other.tables)
    }
}

impl DisclosurePlan {
    /// Returns true if the rows of the result can hold values of a watched column.
    #[inline]
    #[must_use]
    pub fn watches_rows(&self) -> bool {
        self.columns.iter().any(|it| it.flow.reaches_result())
    }

    /// Returns true if a result column may be computed from a watched column.
    #[must_use]
    pub fn has_computed_column(&self) -> bool {
        self.columns.iter().any(|it| it.flow.is_computed)
    }

    /// Returns the plan for a query string that returns the results of all these statements.
    pub fn merge<'a>(plans: impl IntoIterator<Item = &'a Arc<Self>>) -> Option<Arc<Self>> {
        let mut plans = plans.into_iter();
        let mut merged = Arc::clone(plans.next()?);
        for plan in plans {
            let all = Arc::make_mut(&mut merged);
            all.tables.extend(&plan.tables);
            all.columns.extend(plan.columns.iter().cloned());
            all.columns.sort_by_key(|it| it.origin);
            all.columns.dedup_by(|one, other| one.source == other.source);
            let untraced = ValueFlow { is_computed: true, ..ValueFlow::default() };
            all.columns.iter_mut().for_each(|it| it.flow = untraced);
        }
        Some(merged)
    }
}

/// The indexed columns of one database, as one principal sees them.
#[derive(Debug)]
pub struct DisclosureScope {
    key: Arc<DigestKey>,
    groups: Vec<String>,
    /// The indexed tags that occur in the database.
    tags: BTreeSet<Tag>,
    /// The indexed columns that are not masked, by schema, relation and name, each with its indexed tags.
    unmasked: BTreeMap<String, BTreeMap<String, BTreeMap<String, Vec<Tag>>>>,
}

impl DisclosureScope {
    /// Finds the columns whose values must be logged in the disclosure index when `actor` reads
    /// them. That index records which sensitive values each principal has received unmasked.
    ///
    /// The configuration selects the principals and the sensitivity tags to index. Returns `None`
    /// if it does not cover this principal, or any tag in `sensitive`.
    #[must_use]
    pub fn new(
        config: &EdgeConfig,
        actor: &Actor,
        sensitive: &[ColumnSensitivity],
        masks: &ColumnMasks,
    ) -> Option<Self> {
        let index = config.disclosure_index.as_ref()?;
        let settings: &DisclosureSettings = &index.settings;
        if !settings.covers_principal(&actor.principal.id) {
            return None;
        }

        // The records name the groups of the principal and of its whole delegation chain.
        let principals = std::iter::once(&actor.principal).chain(&actor.chain);
        let groups: BTreeSet<String> =
            principals.flat_map(|principal| &principal.groups).map(ToString::to_string).collect();
        let mut scope = Self {
            key: Arc::new(DigestKey::new(index.key.expose())),
            groups: groups.into_iter().collect(),
            tags: BTreeSet::new(),
            unmasked: BTreeMap::new(),
        };

        // Collect the indexed tags, and those of their columns that the principal sees unmasked.
        for ColumnSensitivity { column, tag, .. } in sensitive {
            if !settings.covers_tag(tag) {
                continue;
            }
            scope.tags.insert(tag.clone());
            if !is_masked(masks, &column.schema, &column.relation, &column.column) {
                let relations = scope.unmasked.entry(column.schema.clone()).or_default();
                let columns = relations.entry(column.relation.clone()).or_default();
                columns.entry(column.column.clone()).or_default().push(tag.clone());
            }
        }

        if scope.tags.is_empty() {
            return None;
        }
        Some(scope)
    }

    /// Returns the sensitive columns to watch in a statement's reply, so that the values which the
    /// client receives can be logged. Returns `None` if it can reveal none. `facts` describe what
    /// the statement reads and writes.
    ///
    /// `relatives_of` returns a relation with its parents, partitions and children, which share its
    /// rows. `flow_of` tells whether a column's values are returned, computed with or stored. It is
    /// called only for watched columns that the statement reads.
    pub fn plan<'c>(
        &self,
        facts: &StatementFacts,
        catalog: &'c Catalog,
        masks: &ColumnMasks,
        relatives_of: impl Fn(&'c Relation) -> Vec<&'c Relation>,
        mut flow_of: impl FnMut(&Relation, &Column) -> ValueFlow,
    ) -> Option<Arc<DisclosurePlan>> {
        // PREPARE alone runs nothing.
        if facts.statements == 1 && !facts.prepares.is_empty() {
            return None;
        }

        // A statement that is not fully analysed can reveal columns that its facts do not list.
        // Each sensitivity tag then gets one entry that stands for all its columns.
        let mut watched = self.unknown_columns(facts, masks);

        // Add the sensitive columns that the user sees unmasked and that the statement can reveal.
        // `relations_to_examine` also fills `tables` with the OIDs of the statement's tables.
        let mut tables = BTreeSet::new();
        if !self.unmasked.is_empty() {
            for relation in relations_to_examine(facts, catalog, &mut tables) {
                let relatives = relatives_of(relation);
                for column in &relation.columns {
                    if let Some(tags) = self.unmasked_tags(&relatives, &column.name, masks)
                        && let Some(flow) = column_flow(facts, relation, column, &mut flow_of)
                    {
                        watched.extend(self.watch_column(relation, column, tags, flow));
                    }
                }
            }
        }

        if watched.is_empty() {
            return None;
        }
        let key = Arc::clone(&self.key);
        Some(Arc::new(DisclosurePlan { key, columns: watched, tables }))
    }

    /// Returns the indexed tags of a column that no relative masks.
    fn unmasked_tags(
        &self,
        relatives: &[&Relation],
        column: &str,
        masks: &ColumnMasks,
    ) -> Option<&Vec<Tag>> {
        let tags_in = |it: &&Relation| self.unmasked.get(&it.schema)?.get(&it.name)?.get(column);
        let tags = relatives.iter().find_map(tags_in)?;
        (!relatives.iter().any(|it| is_masked(masks, &it.schema, &it.name, column))).then_some(tags)
    }

    fn watch_column(
        &self,
        relation: &Relation,
        column: &Column,
        tags: &[Tag],
        flow: ValueFlow,
    ) -> Option<WatchedColumn> {
        let name = ColumnRef {
            schema: relation.schema.clone(),
            relation: relation.name.clone(),
            column: column.name.clone(),
        };
        Some(WatchedColumn {
            source: self.encode_source(&name, tags.last()?),
            signs: tags.iter().map(ValueSigns::of_tag).max()?,
            name,
            origin: (relation.oid, column.number),
            is_text: column.type_category == 'S',
            possible: flow.is_stored.then_some(PossibleDisclosure::Stored),
            flow,
        })
    }

    /// Returns one entry for each tag if the statement can reveal columns that its facts do not list.
    fn unknown_columns(&self, facts: &StatementFacts, masks: &ColumnMasks) -> Vec<WatchedColumn> {
        if facts.opaque.iter().any(may_read_unlisted_columns) {
            self.all_tags(PossibleDisclosure::Opaque)
        } else if facts.reads.iter().any(|it| reads_samples(it, masks)) {
            self.all_tags(PossibleDisclosure::Statistics)
        } else {
            Vec::new()
        }
    }

    /// Returns the plan for a statement that shows the server's own data, which can hold any value.
    #[must_use]
    pub fn plan_for_server_data(&self) -> Arc<DisclosurePlan> {
        let key = Arc::clone(&self.key);
        let columns = self.all_tags(PossibleDisclosure::Statistics);
        Arc::new(DisclosurePlan { key, columns, tables: BTreeSet::new() })
    }

    fn all_tags(&self, possible: PossibleDisclosure) -> Vec<WatchedColumn> {
        let name =
            ColumnRef { schema: String::new(), relation: String::new(), column: String::new() };
        let entry = |tag| WatchedColumn {
            source: self.encode_source(&name, tag),
            name: name.clone(),
            origin: (0, 0),
            is_text: false,
            signs: ValueSigns::Anything,
            flow: ValueFlow::default(),
            possible: Some(possible),
        };
        self.tags.iter().map(entry).collect()
    }

    fn encode_source(&self, column: &ColumnRef, tag: &Tag) -> EncodedSource {
        let column = column.clone();
        let tag = tag.clone();
        let groups = self.groups.clone();
        EncodedSource::from(&DisclosureSource { column, tag, groups })
    }
}

/// Returns the ways in which a statement uses a column, or `None` if it cannot reveal the column.
fn column_flow(
    facts: &StatementFacts,
    relation: &Relation,
    column: &Column,
    flow_of: &mut impl FnMut(&Relation, &Column) -> ValueFlow,
) -> Option<ValueFlow> {
    let is_this_relation =
        |used: &RelationUse| used.schema == relation.schema && used.name == relation.name;
    if facts.reads.iter().any(|read| is_this_relation(read) && read.columns.contains(&column.name))
    {
        return Some(flow_of(relation, column));
    }

    // After a write, the error of a violated constraint quotes the whole row.
    let is_written = facts.writes.iter().any(is_this_relation);
    is_written.then(ValueFlow::default)
}

fn find_relation<'c>(catalog: &'c Catalog, used: &RelationUse) -> Option<&'c Relation> {
    catalog.relation(&used.schema, &used.name).or_else(|| catalog.relation_by_oid(used.oid))
}

fn is_masked(masks: &ColumnMasks, schema: &str, relation: &str, column: &str) -> bool {
    masks.masks_of_relation(schema, relation).is_some_and(|it| it.contains_key(column))
}

/// Returns true if `read` includes unmasked values that the server has sampled from other tables.
fn reads_samples(read: &RelationUse, masks: &ColumnMasks) -> bool {
    let RelationUse { schema, name, columns, .. } = read;

    DatabaseEngine::all_properties().any(|engine| {
        let is_readable_sample = |column: &String| {
            (engine.samples.is_column)(schema, name, column)
                && !is_masked(masks, schema, name, column)
        };
        engine.samples.tables.contains(&(schema, name)) || columns.iter().any(is_readable_sample)
    })
}

/// Returns true if the qualified `name` is a built-in function that returns no data.
fn is_signaling_function(name: &str) -> bool {
    let Some((schema, function)) = name.split_once('.') else { return false };
    DatabaseEngine::all_properties().any(|engine| {
        engine.built_in_schema == schema && engine.signaling_functions.contains(&function)
    })
}

fn may_read_unlisted_columns(reason: &OpaqueReason) -> bool {
    use OpaqueReason as R;
    match reason {
        R::UntrustedFunction(name) | R::UnverifiedCall(name) => !is_signaling_function(name),
        R::Undo(_) => false,
        R::Syntax(_)
        | R::Limit(_)
        | R::UnknownNode(_)
        | R::UnknownRelation(_)
        | R::UnknownColumn(_)
        | R::DynamicSql(_)
        | R::Rewrite(_)
        | R::Session(_) => true,
        R::Oracle(_) | R::Comparison(_) | R::Replacement(_) | R::StoredCode(_) => false,
    }
}

/// Returns the relations that a statement reads or writes. Each table is returned once, and its OID
/// is added to `tables`. A view is not added: it has no tags, and its tables are in the facts too.
#[inline]
fn relations_to_examine<'c>(
    facts: &StatementFacts,
    catalog: &'c Catalog,
    tables: &mut BTreeSet<u32>,
) -> impl Iterator<Item = &'c Relation> {
    let uses = facts.reads.iter().chain(&facts.writes);
    let relations = uses.filter_map(move |used| find_relation(catalog, used));
    relations.filter(move |relation| {
        let is_view = relation.definition.is_some();
        is_view || tables.insert(relation.oid)
    })
}
