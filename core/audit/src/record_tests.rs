//! Tests that the canonical encoding round-trips exactly and that every byte is significant.

use proptest::prelude::*;
use writ_model::Timestamp;

use crate::chain::{ChainState, ChainedRecordRef};
use crate::codec::{CanonicalReader, DecodeError, put_varint};
use crate::detachable::{NO_SALT, Salt};
use crate::facts::EncodedInputs;
use crate::fixtures::{arb_record, facts, inputs, intent, session_profile, statement_profile};
use crate::hot_path::{
    BindValueRef, BindValuesRef, EncodedSession, EncodedStatement, IntentRef, OutcomeRef,
    RecordHeader, SaltedDigest, encode_facts, encode_intent, encode_outcome,
};
use crate::record::*;
use crate::{detachable, merkle};

const SALT: Salt = [7; 16];

proptest! {
    #[test]
    fn decode_inverts_encode(record in arb_record()) {
        let bytes = record.to_bytes(SALT);
        prop_assert_eq!(Record::decode(&bytes), Ok(record));
    }

    #[test]
    fn a_flipped_bit_is_an_error_or_another_value_and_changes_hash_and_leaf(
        record in arb_record(), place in any::<prop::sample::Index>(), bit in 0_u32..8,
    ) {
        let bytes = record.to_bytes(SALT);
        let mut flipped = bytes.clone();
        let index = place.index(bytes.len());
        flipped[index] ^= 1 << bit;
        if let Ok(other) = Record::decode(&flipped) {
            prop_assert_ne!(&other, &record);
            prop_assert_eq!(other.to_bytes(SALT), flipped.clone(), "exact: accepted bytes encode to themselves");
        }
        let mut chain = ChainState::default();
        let (seq, hash) = chain.append(&bytes);
        let altered = ChainedRecordRef { seq, bytes: &flipped, chain: hash };
        prop_assert!(ChainState::default().verify_and_advance(altered).is_err());
        if index < detachable::hashed_part(&bytes).len() {
            prop_assert_ne!(merkle::leaf_hash(&flipped), merkle::leaf_hash(&bytes));
        }
    }

    #[test]
    fn truncated_records_and_trailing_bytes_fail_to_decode(record in arb_record(), place in any::<prop::sample::Index>()) {
        let mut bytes = record.to_bytes(SALT);
        let truncated = &bytes[..place.index(bytes.len())];
        prop_assert_eq!(Record::decode(truncated).is_ok(), truncated == detachable::hashed_part(&bytes));
        bytes.push(0);
        prop_assert!(Record::decode(&bytes).is_err());
    }

    #[test]
    fn arbitrary_bytes_that_decode_reencode_identically(bytes in proptest::collection::vec(any::<u8>(), 0..200)) {
        let mut framed = vec![RECORD_VERSION];
        framed.extend(bytes);
        if let Ok(record) = Record::decode(&framed) {
            prop_assert_eq!(record.to_bytes(SALT), framed);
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
    let body = RecordBody::Facts(facts(vec![]));
    let record = Record { source: "e".into(), seq: 1, at: Timestamp(2), body };
    let bytes = record.to_bytes(SALT);
    let mut version = bytes.clone();
    version[0] = RECORD_VERSION + 1;
    assert_eq!(Record::decode(&version), Err(DecodeError::Version(RECORD_VERSION + 1)));
    assert_eq!(Record::decode(&[&bytes[..], &[0]].concat()), Err(DecodeError::Trailing(1)));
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
    let encoded_inputs = EncodedInputs::new(&facts(vec![]), |facts| inputs(facts, Some(9)));
    let mut out = Vec::new();
    let both = |(binds, borrowed): (BindValues, _)| {
        [(binds.clone(), borrowed, None), (binds, borrowed, Some(&encoded_inputs))]
    };
    for (binds, borrowed, encoded_inputs) in cases.into_iter().flat_map(both) {
        let inputs = encoded_inputs.map(|it| inputs(it.digest(), Some(9)));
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
            inputs: encoded_inputs,
        };
        out.clear();
        encode_intent(header, &fast, SaltedDigest::for_intent(&fast, SALT).as_ref(), &mut out);
        let body = RecordBody::Intent(intent.clone());
        let slow = Record { source: "edge-1".into(), seq: 9, at: Timestamp(5), body };
        assert_eq!(out, slow.to_bytes(SALT));

        // Without SQL, only bind values still need a detachable section.
        let redacted = slow.without_detachable();
        let RecordBody::Intent(bare) = &redacted.body else { panic!("{redacted:?}") };
        let bare_profile = EncodedStatement::from(&bare.profile);
        let fast = IntentRef { profile: &bare_profile, ..fast };
        out.clear();
        encode_intent(header, &fast, SaltedDigest::for_intent(&fast, SALT).as_ref(), &mut out);
        let body = RecordBody::Intent(Intent { profile: bare.profile.clone(), ..intent.clone() });
        assert_eq!(out, Record { body, ..slow }.to_bytes(SALT));
    }
    out.clear();
    encode_facts(header, &encoded_inputs, &mut out);
    let body = RecordBody::Facts(facts(vec![]));
    assert_eq!(encoded_inputs.digest(), facts(vec![]).digest());
    assert_eq!(
        out,
        Record { source: "edge-1".into(), seq: 9, at: Timestamp(5), body }.to_bytes(NO_SALT)
    );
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

/// An intent with a delegation, decision inputs and a detachable section. These bytes must never change.
const VERSION_1_INTENT: &str = include_str!("../tests/data/intent_v1.hex");

#[test]
fn version_1_encoding_is_frozen() {
    let delegation = RecordedDelegation {
        id: "dlg-1".parse().expect("id"),
        purpose: "ticket 7".into(),
        channel: "query".into(),
    };
    let text = TextValue::Clear("SELECT 1".into());
    let body = RecordBody::Intent(Intent {
        session: SessionProfile { delegation: Some(delegation), ..session_profile() },
        inputs: Some(inputs(facts(vec!["orders".into()]).digest(), Some(7))),
        ..intent(text, BindValues::Clear(vec![BindValue::Null]))
    });
    let record = Record { source: "edge-1".into(), seq: 300, at: Timestamp(-1), body };

    let bytes = record.to_bytes(SALT);
    assert_eq!(hex::encode(&bytes), VERSION_1_INTENT.trim());
    expect_test::expect!["1bf863dcefc4a7d99f99208d9f59904aea82e7fcb9a6c516fbb9223d8dd70dd5"]
        .assert_eq(&merkle::leaf_hash(&bytes).to_string());
    assert_eq!(Record::decode(&bytes), Ok(record));
}
