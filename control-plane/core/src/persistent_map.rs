//! A persistent sorted map, whose clones share unchanged entries.
//!
//! The state is cloned for each batch of events while readers still use the previous one. An event
//! about one of ten thousand principals copies only that principal.

use std::collections::BTreeMap;
use std::fmt;
use std::ops::{Deref, DerefMut, Index};
use std::sync::Arc;

use serde::{Deserialize, Deserializer, Serialize, Serializer};
use writ_model::config::PrincipalLookup;
use writ_model::{Principal, PrincipalId};

/// The maximum number of entries in a chunk. Changing an entry copies its chunk, but not the other
/// values.
const CHUNK_ENTRIES_MAX: usize = 64;

/// A chunk of entries, sorted by key and never empty.
type MapChunk<K, V> = Vec<(K, Arc<V>)>;

/// A map sorted by key, like a [`BTreeMap`], that clones in constant time.
pub struct PersistentMap<K, V>(Arc<Vec<Arc<MapChunk<K, V>>>>);

/// The chunk index and the binary search result for a key.
type KeyPosition = (usize, Result<usize, usize>);

impl<K: Ord, V> PersistentMap<K, V> {
    fn locate_key(&self, key: &K) -> KeyPosition {
        let is_before =
            |piece: &Arc<MapChunk<K, V>>| piece.last().is_some_and(|(last, _)| last < key);
        let number = self.0.partition_point(is_before);
        let found = self.0.get(number).map(|piece| piece.binary_search_by(|(k, _)| k.cmp(key)));
        (number, found.unwrap_or(Err(0)))
    }

    /// Returns the value for `key`.
    #[must_use]
    pub fn get(&self, key: &K) -> Option<&V> {
        let (piece, Ok(at)) = self.locate_key(key) else { return None };
        self.0.get(piece)?.get(at).map(|(_, value)| &**value)
    }

    /// Returns true if the map contains `key`.
    #[must_use]
    pub fn contains_key(&self, key: &K) -> bool {
        self.locate_key(key).1.is_ok()
    }

    /// Returns the entries that may differ from those in `before`, an earlier clone. Chunks that
    /// both maps still share are skipped.
    pub fn changed_since<'a>(&'a self, before: &'a Self) -> impl Iterator<Item = (&'a K, &'a V)> {
        let is_shared = move |number: usize, piece: &Arc<MapChunk<K, V>>| {
            let is_at = |at: usize| before.0.get(at).is_some_and(|then| Arc::ptr_eq(then, piece));
            is_at(number) || piece.first().is_some_and(|(key, _)| is_at(before.locate_key(key).0))
        };
        let pieces = self.0.iter().enumerate().filter(move |(at, piece)| !is_shared(*at, piece));
        pieces.flat_map(|(_, piece)| piece.iter()).map(|(key, value)| (key, &**value))
    }
}

impl<K, V> PersistentMap<K, V> {
    /// Returns true if no chunk is empty or too large. Every operation keeps this invariant.
    #[must_use]
    pub fn has_valid_chunk_sizes(&self) -> bool {
        self.0.iter().all(|chunk| (1..=CHUNK_ENTRIES_MAX).contains(&chunk.len()))
    }

    /// Returns true if both maps are unmodified clones of each other. This implies equality, and
    /// takes constant time.
    #[must_use]
    pub fn ptr_eq(&self, other: &Self) -> bool {
        Arc::ptr_eq(&self.0, &other.0)
    }

    /// Returns the number of entries.
    #[must_use]
    pub fn len(&self) -> usize {
        self.0.iter().map(|piece| piece.len()).sum()
    }

    /// Returns true if the map has no entries.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Iterates over the entries in key order.
    pub fn iter(&self) -> impl DoubleEndedIterator<Item = (&K, &V)> {
        self.0.iter().flat_map(|piece| piece.iter()).map(|(key, value)| (key, &**value))
    }

    /// Copies all entries into a [`BTreeMap`].
    #[must_use]
    pub fn to_map(&self) -> BTreeMap<K, V>
    where
        K: Ord + Clone,
        V: Clone,
    {
        self.iter().map(|(key, value)| (key.clone(), value.clone())).collect()
    }

    /// The keys in order.
    pub fn keys(&self) -> impl DoubleEndedIterator<Item = &K> {
        self.iter().map(|(key, _)| key)
    }

    /// The values in the order of their keys.
    pub fn values(&self) -> impl DoubleEndedIterator<Item = &V> {
        self.iter().map(|(_, value)| value)
    }
}

impl<K: Ord + Clone, V: Clone> PersistentMap<K, V> {
    /// Returns a mutable reference to the value for `key`.
    pub fn get_mut(&mut self, key: &K) -> Option<&mut V> {
        // Search first, so that a missing key copies nothing.
        let (piece, Ok(at)) = self.locate_key(key) else { return None };
        let piece = Arc::make_mut(Arc::make_mut(&mut self.0).get_mut(piece)?);
        piece.get_mut(at).map(|(_, value)| Arc::make_mut(value))
    }

    /// Inserts a value, replacing any existing value for `key`.
    pub fn insert(&mut self, key: K, value: V) {
        let (number, at) = self.locate_key(&key);
        let pieces = Arc::make_mut(&mut self.0);
        // A key greater than all others goes into the last chunk.
        let number = number.min(pieces.len().saturating_sub(1));
        let Some(piece) = pieces.get_mut(number) else {
            pieces.push(Arc::new(vec![(key, Arc::new(value))]));
            return;
        };

        let piece = Arc::make_mut(piece);
        match at {
            Ok(at) => {
                if let Some((_, known)) = piece.get_mut(at) {
                    *known = Arc::new(value);
                }
            }
            Err(_) => {
                let at = piece.partition_point(|(known, _)| *known < key);
                piece.insert(at, (key, Arc::new(value)));
            }
        }

        if piece.len() > CHUNK_ENTRIES_MAX {
            let second = piece.split_off(CHUNK_ENTRIES_MAX / 2);
            pieces.insert(number.saturating_add(1), Arc::new(second));
        }
    }

    /// Calls `change` on the value for `key`, first inserting the default value if there is none.
    pub fn update(&mut self, key: &K, change: impl FnOnce(&mut V))
    where
        V: Default,
    {
        if !self.contains_key(key) {
            self.insert(key.clone(), V::default());
        }
        if let Some(value) = self.get_mut(key) {
            change(value);
        }
    }

    /// Removes and returns the value for `key`.
    pub fn remove(&mut self, key: &K) -> Option<V> {
        let (number, Ok(at)) = self.locate_key(key) else { return None };
        let pieces = Arc::make_mut(&mut self.0);
        let piece = Arc::make_mut(pieces.get_mut(number)?);
        let (_, value) = piece.remove(at);
        if piece.is_empty() {
            pieces.remove(number);
        }
        Some(Arc::unwrap_or_clone(value))
    }

    /// Removes and returns the entry with the smallest key.
    pub fn pop_first(&mut self) -> Option<(K, V)> {
        let key = self.keys().next()?.clone();
        let value = self.remove(&key)?;
        Some((key, value))
    }

    /// Keeps only the entries for which `stays` returns true.
    pub fn retain(&mut self, mut stays: impl FnMut(&K, &V) -> bool) {
        let gone: Vec<K> =
            self.iter().filter(|(k, v)| !stays(k, v)).map(|(k, _)| k.clone()).collect();
        for key in gone {
            self.remove(&key);
        }
    }
}

impl<K, V> Clone for PersistentMap<K, V> {
    fn clone(&self) -> Self {
        Self(Arc::clone(&self.0))
    }
}

impl<K, V> Default for PersistentMap<K, V> {
    fn default() -> Self {
        Self(Arc::default())
    }
}

impl<K: fmt::Debug, V: fmt::Debug> fmt::Debug for PersistentMap<K, V> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_map().entries(self.iter()).finish()
    }
}

impl<K: PartialEq, V: PartialEq> PartialEq for PersistentMap<K, V> {
    fn eq(&self, other: &Self) -> bool {
        Arc::ptr_eq(&self.0, &other.0) || self.iter().eq(other.iter())
    }
}

impl<K: Eq, V: Eq> Eq for PersistentMap<K, V> {}

impl<K: Ord, V> Index<&K> for PersistentMap<K, V> {
    type Output = V;
    /// Panics if the key is missing, like a [`BTreeMap`]. Intended for tests.
    #[allow(clippy::expect_used)]
    fn index(&self, key: &K) -> &V {
        self.get(key).expect("an entry under this key")
    }
}

impl<K: Ord, V> FromIterator<(K, V)> for PersistentMap<K, V> {
    fn from_iter<I: IntoIterator<Item = (K, V)>>(entries: I) -> Self {
        let sorted: BTreeMap<K, V> = entries.into_iter().collect();
        let mut entries = sorted.into_iter().map(|(key, value)| (key, Arc::new(value))).peekable();
        let mut pieces = Vec::new();
        while entries.peek().is_some() {
            // Leave chunks half full, so that inserts do not split them immediately.
            pieces.push(Arc::new(entries.by_ref().take(CHUNK_ENTRIES_MAX / 2).collect()));
        }
        Self(Arc::new(pieces))
    }
}

impl<K: Serialize, V: Serialize> Serialize for PersistentMap<K, V> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_map(self.iter())
    }
}

impl<'de, K: Deserialize<'de> + Ord, V: Deserialize<'de>> Deserialize<'de> for PersistentMap<K, V> {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        BTreeMap::deserialize(deserializer).map(Self::from_iter)
    }
}

impl PrincipalLookup for PersistentMap<PrincipalId, Principal> {
    fn principal(&self, id: &PrincipalId) -> Option<&Principal> {
        self.get(id)
    }
}

/// A copy-on-write value. Clones share it until one of them modifies it.
#[derive(Debug, Default)]
pub struct CopyOnWrite<T>(Arc<T>);

impl<T> Clone for CopyOnWrite<T> {
    fn clone(&self) -> Self {
        Self(Arc::clone(&self.0))
    }
}

impl<T: PartialEq> PartialEq for CopyOnWrite<T> {
    fn eq(&self, other: &Self) -> bool {
        Arc::ptr_eq(&self.0, &other.0) || self.0 == other.0
    }
}

impl<T: Eq> Eq for CopyOnWrite<T> {}

impl<T: Clone> CopyOnWrite<T> {
    /// Returns an owned copy of the value.
    #[must_use]
    pub fn to_value(&self) -> T {
        (*self.0).clone()
    }
}

impl<T> From<T> for CopyOnWrite<T> {
    fn from(value: T) -> Self {
        Self(Arc::new(value))
    }
}

impl<T> Deref for CopyOnWrite<T> {
    type Target = T;
    fn deref(&self) -> &T {
        &self.0
    }
}

impl<T: Clone> DerefMut for CopyOnWrite<T> {
    fn deref_mut(&mut self) -> &mut T {
        Arc::make_mut(&mut self.0)
    }
}

impl<T: Serialize> Serialize for CopyOnWrite<T> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        T::serialize(self, serializer)
    }
}

impl<'de, T: Deserialize<'de>> Deserialize<'de> for CopyOnWrite<T> {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        T::deserialize(deserializer).map(Self::from)
    }
}
