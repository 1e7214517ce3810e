//! Tests of credential digests.

use writ_proto::session_credentials::fnv1a_hash;

/// Edges and control planes of different versions have to agree.
#[test]
fn digest_matches_the_fnv_1a_test_vectors() {
    assert_eq!(
        [fnv1a_hash(""), fnv1a_hash("a"), fnv1a_hash("foobar")],
        [0x811c_9dc5, 0xe40c_292c, 0xbf9c_f968]
    );
}
