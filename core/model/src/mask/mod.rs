//! The column masks that apply to a principal.

mod kind;
mod pseudonyms;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use serde::{Deserialize, Serialize};

use crate::engine::DatabaseEngine;
use crate::facts::{OpaqueReason, StatementFacts, StatementKind};
use crate::ids::{ColumnRef, Tag};
pub use crate::mask::kind::{
    BucketSize, DocumentKeys, HASH_CHARACTERS_MAX, HASH_CHARACTERS_MIN, MaskKind, MaskKindError,
    VisiblePart,
};
pub use crate::mask::pseudonyms::{is_digest_length, pseudonym_length};

/// The tag of a column that is not classified yet and may hold personal data.
pub const UNCLASSIFIED: &str = "unclassified";

/// The tag of all columns that report server activity.
pub const SERVER_ACTIVITY_TAG: &str = "system.work";

/// The tag of the part of server activity that does not measure the server's log of changes.
pub const SERVER_STATISTICS_TAG: &str = "system.statistics";

/// The start of a tag that declares a view safe. The rest is a digest of the view and of all that it uses.
pub const SAFE_VIEW_TAG_PREFIX: &str = "safe_view.";

/// The column name under which a view has that tag.
pub const SAFE_VIEW_COLUMN: &str = "*";

/// The last parts of the tags of e-mail addresses.
const EMAIL_TAG_NAMES: [&str; 2] = ["email", "e_mail"];

/// The redacted strings, by the last part of a tag. Every other tag gets `***`.
pub const REDACTIONS_BY_TAG: [(&[&str], &str); 5] = [
    (&EMAIL_TAG_NAMES, "***@***.***"),
    (&["ssn", "national_id", "tax_id"], "***-**-****"),
    (&["phone", "phone_number"], "***-***-****"),
    (&["card", "credit_card", "card_number", "pan"], "****-****-****-****"),
    (&["ip", "ip_address"], "0.0.0.0"),
];

/// Returns the redacted string for a tag.
#[must_use]
pub fn redaction_for_tag(tag: &str) -> &'static str {
    let leaf = tag.rsplit('.').next().unwrap_or(tag);
    REDACTIONS_BY_TAG.iter().find(|(tags, _)| tags.contains(&leaf)).map_or("***", |(_, look)| look)
}

/// Returns true for a tag of e-mail addresses, such as `pii.email`.
#[must_use]
pub fn is_email_tag(tag: &str) -> bool {
    tag.rsplit('.').next().is_some_and(|name| EMAIL_TAG_NAMES.contains(&name))
}

/// Returns true for a tag that declares a view safe. Unlike other tags, it unmasks data.
#[must_use]
pub fn is_safe_view_tag(tag: &Tag) -> bool {
    tag.as_str().starts_with(SAFE_VIEW_TAG_PREFIX)
}

/// A view that an administrator has declared safe.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct DeclaredView {
    /// The view's OID.
    pub oid: u32,
    /// False if the declaration has lapsed, because the view or something that it uses has changed.
    pub is_current: bool,
    /// The view's columns, and those that it reads.
    pub columns: BTreeSet<ColumnRef>,
    /// The OIDs of the view and of the relations that it reads.
    pub relations: BTreeSet<u32>,
}

/// The reason that a computation on a masked column would give a wrong answer.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum MaskMisuse {
    /// The mask is the same for every value.
    Constant,
    /// The same, and the column is masked only because it is not classified.
    Unclassified,
    /// The operation on a hash is not an equality test, a grouping or a count.
    HashComputation,
    /// Hashes of different lengths or types are compared.
    HashLengths,
    /// A hash is compared with a value that is not known to be a hash.
    HashAndValue,
    /// The column may hold stored pseudonyms, which are masked a second time, and is used together with their source.
    MaskedTwice,
    /// A constant mask or a hash decides which rows come first, and the result does not show it or is a ranking.
    HiddenOrder,
    /// The mask would be stored where the real value belongs.
    Stored,
    /// The use of a document depends on more than its harmless keys.
    HiddenKey,
    /// The use of a date depends on more than its period, of which the mask shows the start.
    WithinPeriod(BucketSize),
}

impl MaskMisuse {
    /// Returns the misuse of a constant mask.
    #[must_use]
    pub fn of_constant(mask: &ColumnMask) -> Self {
        if mask.tag.as_str() == UNCLASSIFIED { Self::Unclassified } else { Self::Constant }
    }
}

/// One masked column.
#[derive(Debug, Clone, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct ColumnMask {
    /// The masking method.
    pub kind: MaskKind,
    /// The column's tag, which determines the format of a redacted value.
    pub tag: Tag,
}

/// The masked columns of one database for one principal: schema → relation → column → mask.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ColumnMasks {
    by_relation: BTreeMap<String, BTreeMap<String, BTreeMap<String, ColumnMask>>>,
    /// Masked columns whose real values may be compared for equality.
    matched: BTreeSet<ColumnRef>,
    /// Masked columns on whose constant masks a statement may compute (E10).
    computable: BTreeSet<ColumnRef>,
    /// True if server activity statistics are hidden.
    hides_activity: bool,
    /// True if policy explicitly permits server activity statistics.
    shows_activity: bool,
    /// True if the session connects as a limited role.
    is_restricted: bool,
    /// True if a redacted number, date or Boolean is NULL.
    prefers_null: bool,
    /// The schemas that the principal owns, and so may fill with masks.
    owned_schemas: BTreeSet<String>,
    /// Masked columns in which a schema's owner may have stored pseudonyms that look like real data.
    possible_pseudonyms: BTreeSet<ColumnRef>,
    /// The declared views that use a masked column, by OID.
    #[serde(skip)]
    declared_views: BTreeMap<u32, Arc<DeclaredView>>,
    /// The columns whose stored values are hashes, with their length in characters.
    #[serde(skip)]
    stored_pseudonyms: Arc<BTreeMap<ColumnRef, u8>>,
}

impl ColumnMasks {
    /// Adds a mask; a later one for the same column replaces the earlier.
    pub fn insert(&mut self, schema: &str, relation: &str, column: &str, mask: ColumnMask) {
        self.by_relation
            .entry(schema.to_owned())
            .or_default()
            .entry(relation.to_owned())
            .or_default()
            .insert(column.to_owned(), mask);
    }

    /// The masked columns of one relation; `None` where it has none.
    #[must_use]
    pub fn masks_of_relation(
        &self,
        schema: &str,
        relation: &str,
    ) -> Option<&BTreeMap<String, ColumnMask>> {
        self.by_relation.get(schema)?.get(relation)
    }

    /// Sets whether the principal may compare its own values with the column's real values rather
    /// than the masked ones.
    pub fn set_may_match_real_values(&mut self, column: ColumnRef, may: bool) {
        if may {
            self.matched.insert(column);
        } else {
            self.matched.remove(&column);
        }
    }

    /// Returns true if [`Self::set_may_match_real_values`] enabled matching on the column.
    #[must_use]
    pub fn may_match_real_values(&self, column: &ColumnRef) -> bool {
        self.matched.contains(column)
    }

    /// Returns true if matching is enabled on any column.
    #[must_use]
    pub fn may_match_any_column(&self) -> bool {
        !self.matched.is_empty()
    }

    /// Sets whether a statement may filter, join, group or aggregate on the column's constant mask.
    pub fn set_may_compute_on_mask(&mut self, column: &ColumnRef, may: bool) {
        if may {
            self.computable.insert(column.clone());
        } else {
            self.computable.remove(column);
        }
    }

    /// Returns true if [`Self::set_may_compute_on_mask`] enabled computing on the column.
    #[must_use]
    pub fn may_compute_on_mask(&self, column: &ColumnRef) -> bool {
        self.computable.contains(column)
    }

    /// Sets the schemas that the principal owns.
    pub fn set_owned_schemas(&mut self, schemas: &BTreeSet<String>) {
        self.owned_schemas.clone_from(schemas);
    }

    /// Returns true if [`Self::set_owned_schemas`] has listed the schema.
    #[must_use]
    pub fn owns_schema(&self, schema: &str) -> bool {
        self.owned_schemas.contains(schema)
    }

    /// Marks the columns with the mask `hash` or `token` that may already hold pseudonyms, according to `may_hold`.
    pub fn mark_possible_pseudonyms(&mut self, may_hold: impl Fn(&ColumnRef) -> bool) {
        let mut columns = BTreeSet::new();
        for (schema, relation, column, mask) in self.iter() {
            if matches!(mask.kind, MaskKind::Hash { .. } | MaskKind::Token) {
                columns.insert(ColumnRef {
                    schema: schema.to_owned(),
                    relation: relation.to_owned(),
                    column: column.to_owned(),
                });
            }
        }

        columns.retain(may_hold);
        self.possible_pseudonyms = columns;
    }

    /// Returns true if [`Self::mark_possible_pseudonyms`] has marked the column.
    #[must_use]
    pub fn may_hold_pseudonyms(&self, column: &ColumnRef) -> bool {
        self.possible_pseudonyms.contains(column)
    }

    /// Sets the columns whose stored values are hashes, with their length in characters.
    pub fn set_stored_pseudonyms(&mut self, lengths: Arc<BTreeMap<ColumnRef, u8>>) {
        self.stored_pseudonyms = lengths;
    }

    /// Returns the length that [`Self::set_stored_pseudonyms`] has set for a column.
    #[must_use]
    pub fn stored_pseudonym_length(&self, column: &ColumnRef) -> Option<u8> {
        self.stored_pseudonyms.get(column).copied()
    }

    /// Adds those of `views` that use a masked column. The others need no declaration.
    pub fn add_declared_views(&mut self, views: &[Arc<DeclaredView>]) {
        for view in views {
            let uses_masked_column = view.columns.iter().any(|it| {
                let masks = self.masks_of_relation(&it.schema, &it.relation);
                masks.is_some_and(|masks| masks.contains_key(&it.column))
            });
            if uses_masked_column {
                self.declared_views.insert(view.oid, Arc::clone(view));
            }
        }
    }

    /// Returns the views that [`Self::add_declared_views`] added.
    pub fn declared_views(&self) -> impl Iterator<Item = &DeclaredView> {
        self.declared_views.values().map(Arc::as_ref)
    }

    /// Returns the declared view with this OID.
    #[must_use]
    pub fn declared_view(&self, oid: u32) -> Option<&DeclaredView> {
        self.declared_views.get(&oid).map(Arc::as_ref)
    }

    /// Returns true if the principal gets the real result of the view with this OID only because it is declared safe.
    #[must_use]
    pub fn is_safe_view(&self, oid: u32) -> bool {
        self.declared_view(oid).is_some_and(|view| view.is_current)
    }

    /// Hides server activity statistics, because the cost of a write can reveal the values that it
    /// replaced (E3).
    pub fn hide_activity_stats(&mut self) {
        self.hides_activity = true;
    }

    /// Returns true if [`Self::hide_activity_stats`] was called.
    #[must_use]
    pub fn hides_activity_stats(&self) -> bool {
        self.hides_activity
    }

    /// Notes that policy permits the statistics that measure no WAL, and with them the planner's estimates.
    pub fn show_activity_stats(&mut self) {
        self.shows_activity = true;
    }

    /// Returns true if [`Self::show_activity_stats`] was called.
    #[must_use]
    pub fn shows_activity_stats(&self) -> bool {
        self.shows_activity
    }

    /// Notes that the session connects as a limited role, which has no privilege on a view that reads a masked column.
    pub fn mark_for_limited_role(&mut self) {
        self.is_restricted = true;
    }

    /// Makes a redacted number, date or Boolean NULL, because a program would compute with 0 or 1900-01-01 (E10). This is for
    /// sessions that only read. Others keep the constants, which they can write back and restore from a dump.
    pub fn prefer_null(&mut self) {
        self.prefers_null = true;
    }

    /// Returns true if [`Self::prefer_null`] was called.
    #[must_use]
    pub fn prefers_null(&self) -> bool {
        self.prefers_null
    }

    /// Makes every mask a constant, and lets no column be matched, so that no statement reads a masked column.
    pub fn replace_with_constants(&mut self) {
        self.matched.clear();
        let relations = self.by_relation.values_mut().flat_map(BTreeMap::values_mut);
        for mask in relations.flat_map(BTreeMap::values_mut) {
            if !matches!(mask.kind, MaskKind::Null | MaskKind::SqlText) {
                mask.kind = MaskKind::Redact;
            }
        }
    }

    /// Whether [`Self::mark_for_limited_role`] was called.
    #[must_use]
    pub fn is_for_limited_role(&self) -> bool {
        self.is_restricted
    }

    /// Returns the number of masked values about which each changed row could reveal one bit if the
    /// write were rolled back. This counts the masked columns that the write replaces, and is at
    /// least 1 if a constraint could reveal a masked value.
    #[must_use]
    pub fn leaked_bits_per_changed_row(&self, facts: &StatementFacts) -> u32 {
        use StatementKind as K;
        if self.is_empty() || facts.writes.is_empty() {
            return 0;
        }
        let asks = facts.opaque.iter().any(|why| matches!(why, OpaqueReason::Oracle(_)));
        let replaces = facts.rows.upserts
            || [K::Update, K::Merge].iter().any(|kind| facts.kinds.contains(kind));
        let mut columns = BTreeSet::new();
        if replaces {
            for write in &facts.writes {
                let masked = self.masks_of_relation(&write.schema, &write.name);
                let masked = masked.into_iter().flat_map(BTreeMap::keys);
                columns.extend(masked.filter(|column| write.columns.contains(*column)));
            }
        }
        let columns = u32::try_from(columns.len()).unwrap_or(u32::MAX);
        columns.max(u32::from(asks))
    }

    /// Returns true if any column outside the system schemas is masked.
    #[must_use]
    pub fn masks_non_system_column(&self) -> bool {
        self.by_relation.keys().any(|schema| !DatabaseEngine::is_catalog_schema(schema))
    }

    /// Whether nothing is masked.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.by_relation.is_empty()
    }

    /// All masked columns as (schema, relation, column, mask).
    pub fn iter(&self) -> impl Iterator<Item = (&str, &str, &str, &ColumnMask)> {
        self.by_relation.iter().flat_map(|(schema, relations)| {
            relations.iter().flat_map(move |(relation, columns)| {
                columns.iter().map(move |(column, mask)| {
                    (schema.as_str(), relation.as_str(), column.as_str(), mask)
                })
            })
        })
    }
}
