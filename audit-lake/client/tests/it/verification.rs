//! Tests of verifying records against a checkpoint.

use writ_audit::merkle::leaf_hash;
use writ_audit::{
    ChainState, ChainedRecord, Checkpoint, Record, RecordBody, RetentionRule, SigningKey,
    SourceHead,
};
use writ_lake_client::verification::RecordVerifier;
use writ_model::Timestamp;

fn key() -> SigningKey {
    SigningKey::from_seed(&[1; 32]).expect("a seed")
}

fn records(days: [u32; 3]) -> Vec<ChainedRecord> {
    let mut state = ChainState::default();
    let record = |days| {
        let body = RecordBody::Retention(RetentionRule { days: Some(days), legal_hold: None });
        let bytes = Record { source: "edge-1".into(), seq: state.seq + 1, at: Timestamp(1), body }
            .to_bytes(writ_audit::NO_SALT);
        let (seq, chain) = state.append(&bytes);
        ChainedRecord { seq, bytes, chain }
    };
    days.map(record).into()
}

/// Returns the findings for the records that `answer` adds, if the lake has sealed `records([1, 2, 3])`.
fn findings(answer: impl FnOnce(&mut RecordVerifier)) -> String {
    let sealed = records([1, 2, 3]);
    let leaves: Vec<_> = sealed.iter().map(|it| leaf_hash(&it.bytes)).collect();
    let heads = vec![SourceHead { source: "edge-1".into(), seq: 3, chain: sealed[2].chain }];
    let root = writ_audit::merkle::root(&leaves);
    let checkpoint = Checkpoint {
        lake: "lake".into(),
        number: 1,
        tree_size: 3,
        root,
        heads,
        at: Timestamp(1),
        previous: None,
    };
    let mut verifier = RecordVerifier::default();
    answer(&mut verifier);
    verifier.finish(checkpoint.sign(&key()), key().public_keys()).findings.join("\n")
}

#[test]
fn an_edited_missing_or_withheld_record_is_a_finding() {
    let sealed = records([1, 2, 3]);
    let edited = records([1, 9, 3]);
    let of = |records: &[&ChainedRecord]| {
        findings(|verifier| records.iter().for_each(|it| verifier.add_record(&it.bytes, it.chain)))
    };
    assert_eq!(of(&[&sealed[0], &sealed[1], &sealed[2]]), "");
    assert!(of(&[&edited[0], &edited[1], &edited[2]]).contains("not what checkpoint 1 sealed"));
    assert!(of(&[&sealed[0], &edited[1], &sealed[2]]).starts_with("record 2: source edge-1"));
    assert!(of(&[&sealed[0], &sealed[1]]).contains("answers end at 2"));
    let withheld = |source| {
        findings(|verifier| {
            sealed[..2].iter().for_each(|it| verifier.add_record(&it.bytes, it.chain));
            let seq = if source == "edge-1" { 3 } else { 1 };
            verifier.add_withheld_record(
                source,
                ChainState { seq, chain: sealed[2].chain },
                leaf_hash(&sealed[2].bytes),
            );
        })
    };
    assert_eq!(withheld("edge-1"), "record 2: the lake withheld its content");
    assert!(withheld("control-plane:1").contains("it was altered"), "the heads are signed");
}
