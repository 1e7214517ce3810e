//! Tells from two samples of a table whether a column has taken over another's values, as it does after a rename.

use std::collections::{BTreeMap, BTreeSet};
use std::hash::{DefaultHasher, Hash, Hasher};

use writ_model::Relation;

use crate::upstream::ResultRow;

/// The number of rows that are compared. The first rows of a sample change least.
const COMPARED_ROWS: usize = 32;

/// Short hashes of the first sampled values of each column, by the column's number.
#[derive(Debug, Clone, Default)]
pub(super) struct ValueDigests(BTreeMap<i16, Vec<u16>>);

impl ValueDigests {
    pub(super) fn new(relation: &Relation, rows: &[ResultRow]) -> Self {
        let mut digests = BTreeMap::new();
        for (index, column) in relation.columns.iter().enumerate() {
            let values = rows.iter().filter_map(|row| row.get(index)?.as_deref());
            let distinct: BTreeSet<u16> = values.take(COMPARED_ROWS).map(short_hash).collect();
            digests.insert(column.number, distinct.into_iter().collect());
        }
        Self(digests)
    }

    /// Returns the other columns of `earlier` that had most of the column's values, unless it had them itself.
    pub(super) fn former_holders(&self, column: i16, earlier: &Self) -> Vec<i16> {
        let Some(values) = self.0.get(&column) else { return Vec::new() };
        let has_most = |old: &Vec<u16>| {
            let shared = values.iter().filter(|it| old.binary_search(it).is_ok());
            shared.count() * 2 >= values.len()
        };

        if values.is_empty() || earlier.0.get(&column).is_some_and(has_most) {
            return Vec::new();
        }
        earlier.0.iter().filter(|(_, old)| has_most(old)).map(|(number, _)| *number).collect()
    }
}

fn short_hash(value: &[u8]) -> u16 {
    let mut hasher = DefaultHasher::new();
    value.hash(&mut hasher);
    let [low, high, ..] = hasher.finish().to_le_bytes();
    u16::from_le_bytes([low, high])
}
