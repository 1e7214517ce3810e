//! Pre-approved changes (C4), and digests of the definitions that their statements depend on.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Debug;

use sha2::{Digest, Sha256};
use writ_model::pre_approval::DigestList;
use writ_model::{ApprovalId, DatabaseName, PrincipalId, Timestamp};

/// The first 16 bytes of a SHA-256 digest. This is enough to resist second-preimage attacks.
pub type HalfDigest = [u8; 16];

/// Digests of the database objects that a statement's names resolve to, and of their definitions.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct DependencyDigests {
    /// Maps the digest of each object's name to the digest of its definition.
    pub definitions: BTreeMap<HalfDigest, HalfDigest>,
    /// The aspect and unqualified name of each entry, where known.
    pub aspects: BTreeMap<HalfDigest, (DependencyAspect, String)>,
    /// The names of relations that the statements created, and that another relation has taken since.
    pub replaced: BTreeSet<String>,
}

/// The aspect of a database object that a digest covers.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum DependencyAspect {
    /// The context for name resolution: the role, the search path, and temporary relations.
    Lookup,
    /// The relation that a name resolves to.
    Identity,
    /// The relation's columns and keys.
    Shape,
    /// Code that runs implicitly: views, triggers, functions and operators.
    Code,
}

/// Builds a `DependencyDigests` from parts of definitions. The server may return the parts in any order.
#[derive(Debug, Default)]
pub(crate) struct DependencyDigestBuilder(
    BTreeMap<(DependencyAspect, String), (String, Vec<String>)>,
);

impl DependencyDigestBuilder {
    /// Adds one part of a definition. `name` is the name that DDL uses for the object.
    pub(crate) fn add(
        &mut self,
        sort: DependencyAspect,
        thing: &dyn Debug,
        name: &str,
        part: &dyn Debug,
    ) {
        // `Debug` escapes strings, so different parts never have the same representation.
        let known = self.0.entry((sort, format!("{thing:?}"))).or_default();
        name.clone_into(&mut known.0);
        known.1.push(format!("{part:?}"));
    }

    pub(crate) fn build(self) -> DependencyDigests {
        let mut digests = DependencyDigests::default();
        for ((sort, thing), (name, mut parts)) in self.0 {
            parts.sort_unstable();
            let thing = truncated_sha256([format!("{sort:?}").as_str(), &thing]);
            digests.definitions.insert(thing, truncated_sha256(parts.iter().map(String::as_str)));
            digests.aspects.insert(thing, (sort, name));
        }
        digests
    }
}

fn truncated_sha256<'t>(texts: impl IntoIterator<Item = &'t str>) -> HalfDigest {
    let mut hash = Sha256::new();
    for text in texts {
        hash.update((text.len() as u64).to_be_bytes());
        hash.update(text);
    }
    let [first, _]: [HalfDigest; 2] = split_digest(hash.finalize().into());
    first
}

fn split_digest(whole: [u8; 32]) -> [HalfDigest; 2] {
    let (halves, _) = whole.as_chunks::<16>();
    halves.try_into().unwrap_or_default()
}

impl DependencyDigests {
    /// Returns the digests in the form used by RPCs and the event log.
    #[must_use]
    pub fn to_digest_list(&self) -> DigestList {
        let whole = |(thing, definition): (&HalfDigest, &HalfDigest)| {
            let mut whole = [0; 32];
            let both = thing.iter().chain(definition);
            whole.iter_mut().zip(both).for_each(|(to, from)| *to = *from);
            whole
        };
        DigestList(self.definitions.iter().map(whole).collect())
    }
}

impl From<&DigestList> for DependencyDigests {
    fn from(digests: &DigestList) -> Self {
        let pair = |whole: &[u8; 32]| {
            let [thing, definition] = split_digest(*whole);
            (thing, definition)
        };
        Self { definitions: digests.0.iter().map(pair).collect(), ..Self::default() }
    }
}

/// A pre-approved change that is ready to run.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ApprovedChange {
    /// The id of the approval request.
    pub id: ApprovalId,
    /// The principal that may run the change.
    pub principal: PrincipalId,
    /// The database in which it may run.
    pub database: DatabaseName,
    /// The digest of each statement, in order. See [`statement_digest`].
    pub statements: Vec<[u8; 32]>,
    /// The definitions that the statements depended on when approval was requested.
    pub dependencies: DependencyDigests,
    /// The indexes of the statements that have already run.
    pub used_positions: BTreeSet<u32>,
    /// The time at which the approval expires.
    pub usable_until: Timestamp,
}

/// Returns the digest of a statement's SQL and, if it has parameters, of the types, formats and
/// values in its Bind message.
#[must_use]
pub fn statement_digest(words: &str, types: &[u8], values: &[u8]) -> [u8; 32] {
    let mut hash = Sha256::new();
    for part in [words.as_bytes(), types, values] {
        hash.update((part.len() as u64).to_be_bytes());
        hash.update(part);
    }
    hash.finalize().into()
}

/// Returns the [`DependencyDigests`] key which records that `rule` held `statement` when approval was
/// requested.
pub(crate) fn statement_held_by_rule_key(statement: &[u8; 32], rule: &str) -> HalfDigest {
    let mut hash = Sha256::new();
    hash.update(b"held by");
    hash.update(statement);
    hash.update(rule);
    let [half, _] = split_digest(hash.finalize().into());
    half
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn dependency_digests_round_trip_and_ignore_part_order() {
        let mut parts = DependencyDigestBuilder::default();
        parts.add(DependencyAspect::Shape, &"a", "a", &"one");
        parts.add(DependencyAspect::Code, &"a", "a", &"two");
        parts.add(DependencyAspect::Shape, &"a", "a", &"three");
        let digests = parts.build();
        assert_eq!(digests.definitions.len(), 2);
        assert_eq!(
            DependencyDigests::from(&digests.to_digest_list()).definitions,
            digests.definitions
        );
        let mut other = DependencyDigestBuilder::default();
        other.add(DependencyAspect::Shape, &"a", "a", &"three");
        other.add(DependencyAspect::Shape, &"a", "a", &"one");
        let other = other.build();
        assert!(
            other.definitions.iter().all(|(thing, is)| digests.definitions.get(thing) == Some(is))
        );
    }

    #[test]
    fn statement_digest_depends_on_bind_types_and_values() {
        assert_ne!(statement_digest("DELETE", b"", b""), statement_digest("DELETE", b"", b"7"));
        assert_ne!(statement_digest("DELETE", b"4", b"7"), statement_digest("DELETE", b"8", b"7"));
        assert_ne!(statement_digest("a", b"", b"b"), statement_digest("ab", b"", b""));
    }
}
