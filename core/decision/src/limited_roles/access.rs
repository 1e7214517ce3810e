//! Describes the sensitive columns that a session's role must be able to read.
//!
//! The description names tags, and not columns, wherever policy does. A role therefore keeps its name when a
//! migration adds a sensitive column.

use std::collections::{BTreeMap, BTreeSet};

use writ_model::config::PolicyFile;
use writ_model::digest::DigestBuilder;
use writ_model::ids::DETECTED_TAGS;
use writ_model::limited_role::ROLE_DIGEST_DIGITS;
use writ_model::mask::{ColumnMask, UNCLASSIFIED};
use writ_model::{ColumnMasks, ColumnRef, Denial, MaskKind, Tag};
use writ_policy::{
    ColumnSensitivity, Policies, PolicySubject, ReferenceKind, RequestContext, find_references,
};

use crate::access_summary::describe_mask_kind;

/// The most schemas and tables for which policy is asked separately. Further ones are described by column.
const NAMED_SCOPES_MAX: usize = 32;
/// A name that stands for any schema or table that no rule names.
const ANY_NAME: &str = "writ_any";
/// The mask of every document that is masked by key. A role's name must not depend on the keys.
const ANY_KEYS: MaskKind = MaskKind::HarmlessKeys { keys: BTreeSet::new() };

/// The reason that a role needs a column's real values.
#[derive(Debug, Clone, PartialEq, Eq)]
struct ColumnUse {
    /// The mask, or `None` if sessions see the values. Every constant mask is `Redact` here.
    mask: Option<MaskKind>,
    /// True if sessions may search by the real value.
    may_match: bool,
    /// True if a column with this tag gets [`ANY_KEYS`] in place of `mask`, provided that it has harmless keys.
    shows_keys: bool,
}

impl ColumnUse {
    /// The use of a column that the role must not read.
    const NONE: Self = Self { mask: Some(MaskKind::Redact), may_match: false, shows_keys: false };

    /// Returns true if the role reads a column with this use even if the column has no harmless keys.
    fn reads_any_column(&self) -> bool {
        self.may_match || self.mask != Some(MaskKind::Redact)
    }

    /// Returns the use of a tag on one column.
    fn for_column(&self, column: &ColumnSensitivity) -> Self {
        let shows_keys = self.shows_keys && !column.harmless_keys.is_empty();
        let mask = if shows_keys { Some(ANY_KEYS) } else { self.mask.clone() };
        Self { mask, may_match: self.may_match, shows_keys: false }
    }

    /// Returns the use of a column that has the tags of both uses, as policy combines them.
    fn combine(self, other: Self) -> Self {
        match (self.mask.clone(), other.mask.clone()) {
            (None, _) => other,
            (_, None) => self,
            (Some(own_mask), Some(other_mask)) => Self {
                mask: Some(own_mask.combine(other_mask)),
                may_match: self.may_match && other.may_match,
                shows_keys: false,
            },
        }
    }

    fn describe(&self) -> String {
        match (&self.mask, self.may_match) {
            (None, _) => "unmasked".to_owned(),
            (Some(MaskKind::Redact), _) => "to match".to_owned(),
            (Some(mask), false) => format!("for {}", describe_mask_kind(mask)),
            (Some(mask), true) => format!("to match and for {}", describe_mask_kind(mask)),
        }
    }
}

/// The uses of the tags that are readable in one scope.
type TagUses = BTreeMap<Tag, ColumnUse>;

/// The sensitive columns that a role reads, so that its sessions can see them, match them or compute masks from them.
///
/// Each key is a scope: no name for the database, or the path of a schema, a table or a column. The narrowest scope applies.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct ColumnAccess(BTreeMap<Vec<String>, TagUses>);

/// Asks policy for one principal's masks in one database.
#[derive(Debug, Clone, Copy)]
pub struct MaskEvaluator<'a> {
    /// The compiled policies.
    pub policies: &'a Policies,
    /// Their source, without the default pack.
    pub files: &'a [PolicyFile],
    /// The principal and the database.
    pub subject: PolicySubject<'a>,
    /// The circumstances of the session.
    pub context: &'a RequestContext,
    /// The database's sensitive columns.
    pub sensitive: &'a [ColumnSensitivity],
}

impl MaskEvaluator<'_> {
    /// Returns the access that a session with these `masks` needs. Fails if a rule cannot be evaluated (C5).
    pub fn access_for_session(&self, masks: &ColumnMasks) -> Result<ColumnAccess, Denial> {
        // Most sessions read no sensitive column, and need no further questions.
        let is_unused = |column| self.use_under_masks(masks, column) == ColumnUse::NONE;
        let reads_nothing = tags_by_column(self.sensitive).into_keys().all(is_unused);
        if reads_nothing && self.policies.masks_depend_only_on_tags() {
            return Ok(ColumnAccess::default());
        }

        // Most databases have no document that is masked by key, and need no role for that alone.
        let access = self.access_for_any_schema(masks)?;
        let mut uses = access.0.values().flat_map(BTreeMap::values);
        if reads_nothing && !uses.any(ColumnUse::reads_any_column) {
            return Ok(ColumnAccess::default());
        }
        Ok(access)
    }

    /// Like [`Self::access_for_session`], but also covers tags that no column has yet.
    pub(super) fn access_for_any_schema(
        &self,
        masks: &ColumnMasks,
    ) -> Result<ColumnAccess, Denial> {
        let columns = tags_by_column(self.sensitive);
        let known_tags = DETECTED_TAGS.into_iter().chain([UNCLASSIFIED]);
        let mut tags: BTreeSet<Tag> = known_tags.filter_map(|tag| tag.parse().ok()).collect();
        tags.extend(columns.values().flatten().map(|it| it.tag.clone()));

        // A scope sorts before the scopes inside it, so each is compared with what it would inherit.
        let mut access = ColumnAccess::default();
        for scope in self.named_scopes() {
            let uses = self.uses_in_scope(&scope, &tags)?;
            if uses != access.uses_at(&scope).cloned().unwrap_or_default() {
                access.0.insert(scope, uses);
            }
        }

        // A rule can single out columns in other ways. The session's real masks have the last word.
        for (column, column_tags) in columns {
            let real_use = self.use_under_masks(masks, column);
            if access.use_of(column, &column_tags) != real_use {
                let uses = column_tags.into_iter().map(|it| (it.tag.clone(), real_use.clone()));
                access.0.insert(path_of(column), uses.collect());
            }
        }
        Ok(access)
    }

    /// Returns what a session with these `masks` needs a column for, on the database's engine.
    fn use_under_masks(&self, masks: &ColumnMasks, column: &ColumnRef) -> ColumnUse {
        let engine = &self.subject.database.engine.properties().roles;
        let of_relation = masks.masks_of_relation(&column.schema, &column.relation);
        let mask = match of_relation.and_then(|masks| masks.get(&column.column)) {
            None => None,
            Some(ColumnMask { kind: MaskKind::HarmlessKeys { .. }, .. }) => Some(ANY_KEYS),
            Some(mask) if (engine.computes_mask)(&mask.kind) => Some(mask.kind.clone()),
            Some(_) => Some(MaskKind::Redact),
        };
        let may_match = engine.has_match_filters && masks.may_match_real_values(column);
        ColumnUse { mask, may_match, shows_keys: false }
    }

    /// Returns the database, and those of its schemas and tables whose masks a rule may set by name.
    fn named_scopes(&self) -> BTreeSet<Vec<String>> {
        let mut scopes = BTreeSet::from([Vec::new()]);
        if self.policies.masks_depend_only_on_tags() {
            return scopes;
        }

        for reference in self.files.iter().flat_map(find_references) {
            let is_scope = matches!(reference.kind, ReferenceKind::Schema | ReferenceKind::Table);
            let mut path = reference.name.split('/');
            if is_scope && path.next() == Some(self.subject.database.name.as_str()) {
                scopes.insert(path.take(2).map(str::to_owned).collect());
            }
        }
        scopes.into_iter().take(1 + NAMED_SCOPES_MAX).collect()
    }

    /// Asks policy about a new column with each of the `tags` in a scope.
    fn uses_in_scope(&self, scope: &[String], tags: &BTreeSet<Tag>) -> Result<TagUses, Denial> {
        let name_at = |depth: usize| scope.get(depth).map_or(ANY_NAME, String::as_str).to_owned();
        let mut probes = Vec::new();
        for (number, tag) in tags.iter().enumerate() {
            let column = format!("{ANY_NAME}_{number}");
            let column = ColumnRef { schema: name_at(0), relation: name_at(1), column };
            probes.push(ColumnSensitivity::new(column, tag.clone()));
        }

        let masks = self.policies.masks(&self.subject, self.context, &probes)?;

        // Policy is asked again as if the columns were documents. A column with a hand-made tag has no harmless keys.
        for probe in probes.iter_mut().filter(|it| DETECTED_TAGS.contains(&it.tag.as_str())) {
            probe.harmless_keys.insert(ANY_NAME.to_owned());
        }
        let document_masks = self.policies.masks(&self.subject, self.context, &probes)?;

        let mut uses = TagUses::new();
        for ColumnSensitivity { column, tag, .. } in probes {
            let shows_keys = self.use_under_masks(&document_masks, &column).mask == Some(ANY_KEYS);
            let column_use = ColumnUse { shows_keys, ..self.use_under_masks(&masks, &column) };
            if column_use != ColumnUse::NONE {
                uses.insert(tag, column_use);
            }
        }
        Ok(uses)
    }
}

impl ColumnAccess {
    /// Returns true if no sensitive column is readable.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Returns true if a session computes a mask that needs the mask key.
    #[must_use]
    pub fn needs_mask_key(&self) -> bool {
        let mut uses = self.0.values().flat_map(BTreeMap::values);
        uses.any(|it| it.mask.as_ref().is_some_and(MaskKind::needs_mask_key))
    }

    /// Returns the masks of the role's sessions on the user's `sensitive` columns. Every constant mask is `Redact`.
    #[must_use]
    pub fn masks(&self, sensitive: &[ColumnSensitivity]) -> ColumnMasks {
        let mut masks = ColumnMasks::default();
        for (column, tags) in tags_by_column(sensitive) {
            let ColumnUse { mask, may_match, .. } = self.use_of(column, &tags);
            if let (Some(mut kind), Some(main)) = (mask, tags.last()) {
                if kind == ANY_KEYS {
                    kind = MaskKind::showing_keys(main.harmless_keys.clone());
                }
                let mask = ColumnMask { kind, tag: main.tag.clone() };
                masks.insert(&column.schema, &column.relation, &column.column, mask);
                masks.set_may_match_real_values(column.clone(), may_match);
            }
        }
        masks
    }

    /// Describes the readable columns, as in `pii.* unmasked; payment.card for a part`.
    #[must_use]
    pub fn describe(&self) -> String {
        self.describe_uses(|_| true)
    }

    /// Describes the columns that are masked although the role reads them.
    pub(super) fn describe_masked(&self) -> String {
        self.describe_uses(|column_use| column_use.mask.is_some())
    }

    fn describe_uses(&self, is_listed: impl Fn(&ColumnUse) -> bool) -> String {
        let mut parts = Vec::new();
        for (scope, uses) in &self.0 {
            let describe =
                |it: &ColumnUse| (it.reads_any_column() && is_listed(it)).then(|| it.describe());
            let place =
                if scope.is_empty() { String::new() } else { format!(" in {}", scope.join(".")) };
            for (purpose, tags) in
                group_tags(uses, describe).into_iter().chain(group_documents(uses))
            {
                parts.push(format!("{tags}{place} {purpose}"));
            }
        }
        parts.join("; ")
    }

    /// Returns the digits that identify this access in a role's name. A change of the encoding renames the roles.
    ///
    /// A whole family of tags counts as one, so that `pii.*` keeps its role when a new version detects another tag.
    pub(super) fn short_digest(&self, owned_schemas: &BTreeSet<String>) -> String {
        let mut digest = DigestBuilder::new("writ column access 1");
        for (scope, uses) in &self.0 {
            // The digest of a column's scope also says that the column is not readable.
            let encode = |it: &ColumnUse| {
                let is_encoded = it.reads_any_column() || !it.shows_keys;
                is_encoded.then(|| serde_json::json!([it.mask, it.may_match]).to_string())
            };
            let groups = group_tags(uses, encode).into_iter().chain(group_documents(uses));
            let groups = groups.flat_map(<[String; 2]>::from);
            digest.field(scope).field(&Vec::from_iter(groups));
        }
        for schema in owned_schemas {
            digest.field("owns").field(schema);
        }
        name_digits(&digest)
    }

    /// Returns the uses in the narrowest scope that contains `path`.
    fn uses_at(&self, path: &[String]) -> Option<&TagUses> {
        (0..=path.len()).rev().find_map(|length| self.0.get(path.get(..length)?))
    }

    fn use_of(&self, column: &ColumnRef, tags: &[&ColumnSensitivity]) -> ColumnUse {
        if self.is_empty() {
            return ColumnUse::NONE;
        }

        let uses = self.uses_at(&path_of(column));
        let use_of_tag = |entry: &&ColumnSensitivity| {
            let tag_use = uses.and_then(|uses| uses.get(&entry.tag));
            tag_use.map_or(ColumnUse::NONE, |it| it.for_column(entry))
        };
        tags.iter().map(use_of_tag).reduce(ColumnUse::combine).unwrap_or(ColumnUse::NONE)
    }
}

/// Returns the start of a digest, as it appears in a role's name.
pub(super) fn name_digits(digest: &DigestBuilder) -> String {
    let bytes = digest.finish().into_iter().take(ROLE_DIGEST_DIGITS / 2);
    bytes.map(|byte| format!("{byte:02x}")).collect()
}

fn path_of(column: &ColumnRef) -> Vec<String> {
    vec![column.schema.clone(), column.relation.clone(), column.column.clone()]
}

/// Returns the tags of each sensitive column outside the system catalogs, on which Writ grants nothing.
fn tags_by_column(
    sensitive: &[ColumnSensitivity],
) -> BTreeMap<&ColumnRef, Vec<&ColumnSensitivity>> {
    let mut columns: BTreeMap<&ColumnRef, Vec<&ColumnSensitivity>> = BTreeMap::new();
    for entry in sensitive {
        if !writ_model::config::DatabaseEngine::is_catalog_schema(&entry.column.schema) {
            columns.entry(&entry.column).or_default().push(entry);
        }
    }
    columns
}

/// Returns each label that `label_of` gives to a use, with the list of the tags that have it.
fn group_tags(
    uses: &TagUses,
    label_of: impl Fn(&ColumnUse) -> Option<String>,
) -> Vec<(String, String)> {
    let mut groups: BTreeMap<String, Vec<&str>> = BTreeMap::new();
    for (tag, column_use) in uses {
        if let Some(label) = label_of(column_use) {
            groups.entry(label).or_default().push(tag.as_str());
        }
    }
    groups.into_iter().map(|(label, tags)| (label, abbreviate_tags(&tags))).collect()
}

/// Like [`group_tags`], for the tags whose documents are masked by key.
fn group_documents(uses: &TagUses) -> Vec<(String, String)> {
    group_tags(uses, |it| it.shows_keys.then(|| "in JSON, to mask it by key".to_owned()))
}

/// Lists tags, with `pii.*` in place of all detected tags of that family.
fn abbreviate_tags(tags: &[&str]) -> String {
    let mut names = BTreeSet::new();
    for tag in tags {
        let family = tag.split_inclusive('.').next().unwrap_or(tag);
        let mut members = DETECTED_TAGS.iter().filter(|it| it.starts_with(family));
        let is_complete = DETECTED_TAGS.contains(tag) && members.all(|it| tags.contains(it));
        names.insert(if is_complete { format!("{family}*") } else { (*tag).to_owned() });
    }
    Vec::from_iter(names).join(", ")
}
