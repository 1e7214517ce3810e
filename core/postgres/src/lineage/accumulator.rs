//! Accumulates the lineage of an expression during traversal.

use writ_model::lineage::{Derivation, SourceColumn, ValueLineage};

/// The lineage collected so far for one expression.
pub(super) struct LineageAccumulator {
    pub(super) sources: Vec<SourceColumn>,
    pub(super) unknown: bool,
    pub(super) aggregate: bool,
    /// True if an input value is already a transformation of other columns.
    pub(super) is_transformed: bool,
}

impl LineageAccumulator {
    pub(super) fn new() -> Self {
        Self { sources: Vec::new(), unknown: false, aggregate: false, is_transformed: false }
    }

    pub(super) fn into_lineage(mut self, identity: bool) -> ValueLineage {
        sort_and_dedup(&mut self.sources);
        let derivation = match (self.unknown, self.aggregate, self.sources.is_empty()) {
            (true, ..) => Derivation::Unknown,
            (_, true, _) => Derivation::Aggregate,
            (.., true) => Derivation::Constant,
            _ if identity && !self.is_transformed => Derivation::Identity,
            _ => Derivation::Transform,
        };
        ValueLineage { derivation, sources: self.sources }
    }

    pub(super) fn add(&mut self, value: &ValueLineage) {
        self.sources.extend_from_slice(&value.sources);
        self.unknown |= value.derivation == Derivation::Unknown;
        self.aggregate |= value.derivation == Derivation::Aggregate;
        self.is_transformed |= value.derivation == Derivation::Transform;
    }
}

pub(super) fn sort_and_dedup<T: Ord>(items: &mut Vec<T>) {
    items.sort_unstable();
    items.dedup();
}
