//! The containers of the state, whose clones share what has not changed.
//!
//! The state is cloned for each batch of events while readers still use the previous one. An event
//! about one of ten thousand principals copies only that principal.

use std::ops::{Deref, DerefMut};
use std::ptr;
use std::sync::Arc;

use serde::{Deserialize, Deserializer, Serialize, Serializer};

/// A map sorted by key that clones in constant time. Change it with `insert_mut` and `remove_mut`.
pub type PersistentMap<K, V> = rpds::RedBlackTreeMapSync<K, V>;

/// The operations that `rpds` lacks.
pub trait PersistentMapExt<K, V> {
    /// Calls `change` on the value for `key`, first inserting the default value if there is none.
    fn update(&mut self, key: &K, change: impl FnOnce(&mut V))
    where
        V: Default;

    /// Calls `change` on every value.
    fn update_all(&mut self, change: impl FnMut(&mut V));

    /// Keeps only the entries for which `stays` returns true.
    fn retain(&mut self, stays: impl FnMut(&K, &V) -> bool);

    /// Removes the entry with the smallest key.
    fn remove_first(&mut self);

    /// Returns the entries that may differ from those in `before`, an earlier clone. It takes
    /// linear time, unless the map is unmodified.
    fn changed_since<'a>(&'a self, before: &'a Self) -> Vec<(&'a K, &'a V)>;
}

impl<K: Ord + Clone, V: Clone> PersistentMapExt<K, V> for PersistentMap<K, V> {
    fn update(&mut self, key: &K, change: impl FnOnce(&mut V))
    where
        V: Default,
    {
        if !self.contains_key(key) {
            self.insert_mut(key.clone(), V::default());
        }
        if let Some(value) = self.get_mut(key) {
            change(value);
        }
    }

    fn update_all(&mut self, mut change: impl FnMut(&mut V)) {
        for key in self.clone().keys() {
            if let Some(value) = self.get_mut(key) {
                change(value);
            }
        }
    }

    fn retain(&mut self, mut stays: impl FnMut(&K, &V) -> bool) {
        let gone: Vec<K> =
            self.iter().filter(|(k, v)| !stays(k, v)).map(|(k, _)| k.clone()).collect();
        for key in gone {
            self.remove_mut(&key);
        }
    }

    fn remove_first(&mut self) {
        if let Some(key) = self.first().map(|(key, _)| key.clone()) {
            self.remove_mut(&key);
        }
    }

    fn changed_since<'a>(&'a self, before: &'a Self) -> Vec<(&'a K, &'a V)> {
        let mut changed = Vec::new();
        if self.ptr_eq(before) {
            return changed;
        }

        // An entry that both maps still share has the same address in both.
        let mut old_keys = before.keys().peekable();
        for (key, value) in self {
            while old_keys.next_if(|&old| !ptr::eq(old, key) && old <= key).is_some() {}
            if old_keys.next_if(|&old| ptr::eq(old, key)).is_none() {
                changed.push((key, value));
            }
        }
        changed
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
