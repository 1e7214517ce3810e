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

    /// Returns true if the column's values are more like those of another column in `earlier` than like its own.
    pub(super) fn has_moved_values(&self, column: i16, earlier: &Self) -> bool {
        let Some(values) = self.0.get(&column) else { return false };
        let count_shared =
            |old: &Vec<u16>| values.iter().filter(|it| old.binary_search(it).is_ok()).count();

        let own_count = earlier.0.get(&column).map_or(0, count_shared);
        own_count * 2 < values.len()
            && earlier.0.values().any(|old| count_shared(old) * 2 >= values.len())
    }
}

fn short_hash(value: &[u8]) -> u16 {
    let mut hasher = DefaultHasher::new();
    value.hash(&mut hasher);
    let [low, high, ..] = hasher.finish().to_le_bytes();
    u16::from_le_bytes([low, high])
}
