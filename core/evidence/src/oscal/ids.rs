//! Name-based UUIDs (RFC 9562, version 5), which make the documents reproducible.

use sha1_smol::Sha1;

/// The standard URL namespace.
const URL_NAMESPACE: [u8; 16] = 0x6ba7_b811_9dad_11d1_80b4_00c0_4fd4_30c8_u128.to_be_bytes();

/// A UUID.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct NameUuid([u8; 16]);

impl NameUuid {
    /// Returns the UUID of a URL.
    pub(super) fn from_url(address: &str) -> Self {
        Self(URL_NAMESPACE).derive_child(address)
    }

    /// Returns the UUID of `name` in this namespace.
    pub(super) fn derive_child(self, name: &str) -> Self {
        let mut sha1 = Sha1::from(self.0);
        sha1.update(name.as_bytes());
        let mut id = [0; 16];
        id.iter_mut().zip(sha1.digest().bytes()).for_each(|(its, byte)| *its = byte);
        id[6] = (id[6] & 0x0f) | 0x50;
        id[8] = (id[8] & 0x3f) | 0x80;
        Self(id)
    }
}

impl std::fmt::Display for NameUuid {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let digits = hex::encode(self.0);
        let part = |from: usize, to: usize| digits.get(from..to).unwrap_or_default();
        let one = part(0, 8);
        let two = part(8, 12);
        let three = part(12, 16);
        write!(f, "{one}-{two}-{three}-{}-{}", part(16, 20), part(20, 32))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn url_uuid_matches_the_known_uuid_v5_value() {
        assert_eq!(
            NameUuid::from_url("http://example.com/").to_string(),
            "0a300ee9-f9e4-5697-a51a-efc7fafaba67"
        );
    }
}
