//! Tests that the canonical encoding round-trips exactly and that every byte is significant.

use proptest::prelude::*;
use writ_model::Timestamp;

use crate::chain::{ChainState, ChainedRecordRef};
use crate::codec::{CanonicalReader, DecodeError, put_varint};
use crate::facts::EncodedInputs;
use crate::fixtures::{
    arb_record, facts, inputs, intent, server_roles, server_sessions, session_profile,
    statement_profile,
};
use crate::hot_path::{
    BindValueRef, BindValuesRef, EncodedSession, EncodedStatement, IntentRef, OutcomeRef,
    RecordHeader, SaltedDigest, encode_detachable_intent, encode_facts, encode_intent,
    encode_outcome,
};
use crate::record::*;
use crate::{detachable, merkle};

proptest! {
    #[test]
    fn decode_inverts_encode(record in arb_record()) {
        let bytes = record.to_bytes();
        prop_assert_eq!(Record::decode(&bytes), Ok(record));
    }

    #[test]
    fn a_flipped_bit_is_an_error_or_another_value_and_changes_hash_and_leaf(
        record in arb_record(), place in any::<prop::sample::Index>(), bit in 0_u32..8,
    ) {
        let bytes = record.to_bytes();
        let mut flipped = bytes.clone();
        let index = place.index(bytes.len());
        flipped[index] ^= 1 << bit;
        if let Ok(other) = Record::decode(&flipped) {
            prop_assert_ne!(&other, &record);
            prop_assert_eq!(other.to_bytes(), flipped.clone(), "exact: accepted bytes encode to themselves");
        }
        let mut chain = ChainState::default();
        let (seq, hash) = chain.append(&bytes);
        let altered = ChainedRecordRef { seq, bytes: &flipped, chain: hash };
        prop_assert!(ChainState::default().verify_and_advance(altered).is_err());
        prop_assert_ne!(merkle::leaf_hash(&flipped), merkle::leaf_hash(&bytes));
    }

    #[test]
    fn truncated_records_and_trailing_bytes_fail_to_decode(record in arb_record(), place in any::<prop::sample::Index>()) {
        let mut bytes = record.to_bytes();
        prop_assert!(Record::decode(&bytes[..place.index(bytes.len())]).is_err());
        bytes.push(0);
        prop_assert_eq!(Record::decode(&bytes), Err(DecodeError::Trailing(1)));
    }

    #[test]
    fn arbitrary_bytes_that_decode_reencode_identically(
        bytes in proptest::collection::vec(any::<u8>(), 0..200), version in 1..=RECORD_VERSION,
    ) {
        let mut framed = vec![version];
        framed.extend(bytes);
        if let Ok(record) = Record::decode(&framed) {
            prop_assert_eq!(record.to_bytes(), framed);
        }
    }

    #[test]
    fn varints_round_trip_and_overlong_forms_are_rejected(value in any::<u64>()) {
        let mut bytes = Vec::new();
        put_varint(value, &mut bytes);
        prop_assert_eq!(CanonicalReader::new(&bytes).read_varint(), Ok(value));
        if let Some(last) = bytes.last_mut() {
            *last |= 0x80;
        }
        bytes.push(0);
        prop_assert_eq!(CanonicalReader::new(&bytes).read_varint(), Err(DecodeError::Number));
    }
}

#[test]
fn unknown_versions_kinds_and_flags_are_refused() {
    let body = RecordBody::Intent(intent(TextValue::Redacted, BindValues::None));
    let record = Record { source: "e".into(), seq: 1, at: Timestamp(2), body };
    let bytes = record.to_bytes();
    let mut version = bytes.clone();
    version[0] = RECORD_VERSION + 1;
    assert_eq!(Record::decode(&version), Err(DecodeError::Version(RECORD_VERSION + 1)));
    let mut kind = bytes;
    kind[1] = 99;
    assert_eq!(Record::decode(&kind), Err(DecodeError::Tag { item: "record kind", tag: 99 }));
    assert!(matches!(Record::decode(&[]), Err(DecodeError::Truncated(_))));
}

#[test]
fn hot_path_intent_encoding_matches_record_encoding() {
    let text = TextValue::Clear("SELECT ssn FROM customers WHERE id = $1".into());
    let values = vec![BindValue::Text("7".into()), BindValue::Null, BindValue::Binary(vec![0, 1])];
    let mut encoded = Vec::new();
    for value in [BindValueRef::Text("7"), BindValueRef::Null, BindValueRef::Binary(&[0, 1])] {
        value.encode(&mut encoded);
    }
    let cases = [
        (BindValues::None, BindValuesRef::None),
        (BindValues::Clear(values), BindValuesRef::Clear(3, &encoded)),
        (BindValues::Redacted(3), BindValuesRef::Redacted(3)),
        (BindValues::Sealed(vec![9]), BindValuesRef::Sealed(&[9])),
    ];
    let session = EncodedSession::from(&session_profile());
    let profile = EncodedStatement::from(&statement_profile(text.clone()));
    let header = RecordHeader { source: "edge-1", seq: 9, at: Timestamp(5) };
    let asked = EncodedInputs::new(&facts(vec![]), |facts| inputs(facts, Some(9)));
    let mut out = Vec::new();
    let both = |(binds, borrowed): (BindValues, _)| {
        [(binds.clone(), borrowed, None), (binds, borrowed, Some(&asked))]
    };
    for (binds, borrowed, asked) in cases.into_iter().flat_map(both) {
        let inputs = asked.map(|asked| inputs(asked.digest(), Some(9)));
        let intent = Intent { inputs, ..intent(text.clone(), binds) };
        let fast = IntentRef {
            statement: "st-1",
            session: &session,
            profile: &profile,
            protocol: intent.protocol,
            effect: intent.effect,
            decision_label: "allow",
            epoch: intent.profile.epoch,
            text: b"",
            approval: intent.approval.as_ref(),
            binds: borrowed,
            inputs: asked,
        };
        out.clear();
        encode_intent(header, &fast, &mut out);
        let body = RecordBody::Intent(intent.clone());
        let slow = Record { source: "edge-1".into(), seq: 9, at: Timestamp(5), body };
        assert_eq!(out, slow.to_bytes());
        out.clear();
        encode_detachable_intent(
            header,
            &fast,
            SaltedDigest::for_intent(&fast, [7; 16]).as_ref(),
            &mut out,
        );
        assert_eq!(out, slow.to_detachable_bytes([7; 16]));
    }
    out.clear();
    encode_facts(header, &asked, &mut out);
    let body = RecordBody::Facts(facts(vec![]));
    assert_eq!(asked.digest(), facts(vec![]).digest());
    assert_eq!(out, Record { source: "edge-1".into(), seq: 9, at: Timestamp(5), body }.to_bytes());
}

#[test]
fn hot_path_outcome_encoding_round_trips() {
    let outcome = OutcomeRef {
        statement: "st-1",
        sqlstate: Some("42501"),
        rows: 1,
        bytes_out: 300,
        duration_us: 70_000,
        cancelled: false,
        command_tag: "SELECT 1",
        rows_changed: "{}",
    };
    let header = RecordHeader { source: "edge-1", seq: 9, at: Timestamp(5) };
    let mut out = Vec::new();
    encode_outcome(header, &outcome, &mut out);
    let Ok(Record { body: RecordBody::Outcome(decoded), .. }) = Record::decode(&out) else {
        panic!("not an outcome");
    };
    assert_eq!(decoded.sqlstate.as_deref(), Some("42501"));
    assert_eq!((decoded.rows, decoded.bytes_out, decoded.duration_us), (1, 300, 70_000));
    assert_eq!(decoded.command_tag, "SELECT 1");
    assert_eq!(decoded.rows_changed, "{}");
}

#[test]
fn version_1_encoding_is_stable() {
    let text = TextValue::Clear("SELECT 1".into());
    let body = RecordBody::Intent(intent(text, BindValues::Redacted(2)));
    let record = Record { source: "edge-1".into(), seq: 300, at: Timestamp(-1), body };
    let digest = merkle::leaf_hash(&record.to_bytes()).to_string();
    expect_test::expect!["9d3c4c916f1425f27ddf3b5f601e39d95d7c489167d3287448039134f7756bcf"]
        .assert_eq(&digest);
}

/// An intent as the first version wrote it.
const VERSION_1: &str = include_str!("../tests/data/intent_v1.hex");

#[test]
fn version_1_intents_without_decision_inputs_still_decode() {
    let bytes = hex::decode(VERSION_1.trim()).expect("hex");
    let record = Record::decode(&bytes).expect("readable");
    let RecordBody::Intent(intent) = &record.body else { panic!("{record:?}") };
    assert_eq!((intent.inputs.as_ref(), record.seq), (None, 300));
    assert_eq!(record.to_bytes(), bytes);
    // The same content under a newer version number is rejected.
    let renamed = [&[2], &bytes[1..]].concat();
    assert!(Record::decode(&renamed).is_err());
}

#[test]
fn version_2_encoding_is_stable() {
    let facts = facts(vec!["orders".into()]);
    let inputs = Some(inputs(facts.digest(), Some(7)));
    let intent = Intent { inputs, ..intent(TextValue::Redacted, BindValues::None) };
    let leaf = |body| {
        let record = Record { source: "edge-1".into(), seq: 300, at: Timestamp(-1), body };
        merkle::leaf_hash(&record.to_bytes()).to_string()
    };
    expect_test::expect!["16fff9c3bf2716e2d4ef59505df044a35f43fe334815d8b1dc3e1133d6eb3ebb"]
        .assert_eq(&leaf(RecordBody::Facts(facts)));
    expect_test::expect!["f1cc6161982c7d06542c7c49b176398c0f8321ee0ee934f4f80d59ed39c9c5df"]
        .assert_eq(&leaf(RecordBody::Intent(intent)));
}

#[test]
fn optional_fields_round_trip_and_have_one_encoding() {
    let facts = crate::RecordedFacts { probes_index_order: true, ..facts(Vec::new()) };
    let body = RecordBody::Facts(facts);
    let record = Record { source: "edge-1".into(), seq: 300, at: Timestamp(-1), body };
    let mut bytes = record.to_bytes();
    assert_eq!(Record::decode(&bytes).expect("readable"), record);

    *bytes.last_mut().expect("the flag") = 0;
    assert!(Record::decode(&bytes).is_err());
}

#[test]
fn version_4_encoding_is_stable() {
    let text = TextValue::Clear("SELECT 1".into());
    let body = RecordBody::Intent(intent(text, BindValues::Clear(vec![BindValue::Null])));
    let record = Record { source: "edge-1".into(), seq: 300, at: Timestamp(-1), body };
    let bytes = record.to_detachable_bytes([7; 16]);
    expect_test::expect!["1e02a27b4a5b1048a1e913b20a0554d9b87608cb72f9dac8e90e0975089324f4"]
        .assert_eq(&merkle::leaf_hash(&bytes).to_string());
    expect_test::expect!["07070707070707070707070707070707010853454c4543542031010178020101"]
        .assert_eq(&hex::encode(&bytes[detachable::hashed_part(&bytes).len()..]));
}

#[test]
fn version_3_encoding_is_stable() {
    let leaf = |body| {
        let record = Record { source: "edge-1".into(), seq: 300, at: Timestamp(-1), body };
        merkle::leaf_hash(&record.to_bytes()).to_string()
    };
    expect_test::expect!["d7e1085370f9977fa762aa181c7340341338e29971f31281f02cdcc4796ae671"]
        .assert_eq(&leaf(RecordBody::ServerSessions(server_sessions(Some(41_203), false))));
    expect_test::expect!["6db37ee47e28668a9b20143fc264a9029bb5f67976d69ade1d5649cf354df741"]
        .assert_eq(&leaf(RecordBody::ServerRoles(server_roles(vec!["postgres".into()]))));
}
