//! The encoding of the values in a digest (C4). It depends on no name in the source code.
//!
//! A digest is the SHA-256 of a label and a sequence of fields. A string or a list starts with its length as eight bytes, an
//! option with 0 or 1, and numbers are big-endian. Different values of the same types therefore never share an encoding.
//!
//! Approvals and templates store digests, and edges compare them. If you change what a digest covers, raise the version
//! in its label.

mod definitions;

use std::collections::BTreeSet;

use crate::crypto::Sha256;

use crate::ids::{ColumnRef, GroupName, PrincipalId};

/// A value that a digest can cover. An implementation names every field of its type, so that a new field fails to compile.
pub trait DigestInput {
    /// Adds the value to `digest`.
    fn encode(&self, digest: &mut DigestBuilder);
}

/// A digest of a sequence of fields.
#[derive(Debug)]
pub struct DigestBuilder(Sha256);

impl DigestBuilder {
    /// Starts a digest. Each label must stand for one sequence of types.
    #[must_use]
    pub fn new(label: &str) -> Self {
        let mut digest = Self(Sha256::new());
        digest.field(label);
        digest
    }

    /// Adds the next field.
    pub fn field<T: DigestInput + ?Sized>(&mut self, value: &T) -> &mut Self {
        value.encode(self);
        self
    }

    /// Returns the digest.
    #[must_use]
    pub fn finish(&self) -> [u8; 32] {
        self.0.clone().finalize()
    }

    fn write_length(&mut self, length: usize) {
        self.0.update((length as u64).to_be_bytes());
    }
}

/// A digest of parts whose order does not matter, such as the objects that a server lists.
#[derive(Debug, Default)]
pub struct UnorderedDigest(Vec<[u8; 32]>);

impl UnorderedDigest {
    /// Adds a part. A repeated part counts each time.
    pub fn insert(&mut self, part: &DigestBuilder) {
        self.0.push(part.finish());
    }

    /// Returns the digest.
    #[must_use]
    pub fn finish(mut self, label: &str) -> [u8; 32] {
        self.0.sort_unstable();
        DigestBuilder::new(label).field(&self.0).finish()
    }
}

impl DigestInput for [u8] {
    fn encode(&self, digest: &mut DigestBuilder) {
        digest.write_length(self.len());
        digest.0.update(self);
    }
}

impl DigestInput for [u8; 32] {
    fn encode(&self, digest: &mut DigestBuilder) {
        digest.0.update(self);
    }
}

impl DigestInput for str {
    fn encode(&self, digest: &mut DigestBuilder) {
        digest.field(self.as_bytes());
    }
}

impl DigestInput for String {
    fn encode(&self, digest: &mut DigestBuilder) {
        digest.field(self.as_bytes());
    }
}

impl DigestInput for bool {
    fn encode(&self, digest: &mut DigestBuilder) {
        digest.0.update([u8::from(*self)]);
    }
}

impl DigestInput for i16 {
    fn encode(&self, digest: &mut DigestBuilder) {
        digest.0.update(self.to_be_bytes());
    }
}

impl DigestInput for u32 {
    fn encode(&self, digest: &mut DigestBuilder) {
        digest.0.update(self.to_be_bytes());
    }
}

impl DigestInput for char {
    fn encode(&self, digest: &mut DigestBuilder) {
        digest.field(&u32::from(*self));
    }
}

impl<T: DigestInput + ?Sized> DigestInput for &T {
    fn encode(&self, digest: &mut DigestBuilder) {
        T::encode(*self, digest);
    }
}

impl<T: DigestInput> DigestInput for Option<T> {
    fn encode(&self, digest: &mut DigestBuilder) {
        digest.field(&self.is_some());
        if let Some(value) = self {
            digest.field(value);
        }
    }
}

impl<T: DigestInput> DigestInput for [T] {
    fn encode(&self, digest: &mut DigestBuilder) {
        digest.write_length(self.len());
        for item in self {
            digest.field(item);
        }
    }
}

impl<T: DigestInput> DigestInput for Vec<T> {
    fn encode(&self, digest: &mut DigestBuilder) {
        digest.field(self.as_slice());
    }
}

impl<T: DigestInput> DigestInput for BTreeSet<T> {
    fn encode(&self, digest: &mut DigestBuilder) {
        digest.write_length(self.len());
        for item in self {
            digest.field(item);
        }
    }
}

impl DigestInput for GroupName {
    fn encode(&self, digest: &mut DigestBuilder) {
        digest.field(self.as_str());
    }
}

impl DigestInput for PrincipalId {
    fn encode(&self, digest: &mut DigestBuilder) {
        digest.field(&self.to_string());
    }
}

impl DigestInput for ColumnRef {
    fn encode(&self, digest: &mut DigestBuilder) {
        let Self { schema, relation, column } = self;
        digest.field(schema).field(relation).field(column);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::BindingDigest;

    fn digest_of<T: DigestInput + ?Sized>(value: &T) -> [u8; 32] {
        DigestBuilder::new("writ test v1").field(value).finish()
    }

    #[test]
    fn encoding_matches_its_frozen_vector() {
        let mut digest = DigestBuilder::new("writ test v1");
        digest.field("né").field(b"\x00\xff".as_slice());
        digest.field(&true).field(&7_u32).field(&-2_i16).field(&'N');
        digest.field(&None::<String>).field(&Some("a")).field([1_u32, 2].as_slice());

        assert_eq!(
            BindingDigest(digest.finish()).to_string(),
            "e7dd5fc944e722d5cb33c1192a4c0af2683783c605c5b16da23fba64c95eb105"
        );
    }

    #[test]
    fn different_values_with_the_same_bytes_have_different_digests() {
        assert_ne!(digest_of(["ab", "c"].as_slice()), digest_of(["a", "bc"].as_slice()));
        assert_ne!(digest_of(&vec![vec!["a"], vec![]]), digest_of(&vec![vec![], vec!["a"]]));
        assert_ne!(digest_of(&Some("")), digest_of(&None::<&str>));
    }

    #[test]
    fn unordered_digest_ignores_order_but_not_repetition() {
        let digest_of_parts = |labels: &[&str]| {
            let mut parts = UnorderedDigest::default();
            for label in labels {
                parts.insert(&DigestBuilder::new(label));
            }
            parts.finish("writ test v1")
        };

        assert_eq!(digest_of_parts(&["a", "b"]), digest_of_parts(&["b", "a"]));
        assert_ne!(digest_of_parts(&["a", "b"]), digest_of_parts(&["a", "b", "b"]));
    }
}
