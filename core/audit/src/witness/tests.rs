//! Tests of notes, policies, proofs and verdicts. The end-to-end tests use a real witness.

use std::collections::BTreeMap;

use base64::Engine;
use base64::engine::general_purpose::STANDARD as BASE64;

use super::*;
use crate::chain::sha256;
use crate::keys::SigningKey;
use crate::merkle::{self, MerkleFrontier, MerkleHash};

fn key(seed: u8) -> SigningKey {
    SigningKey::from_seed(&[seed; 32]).expect("a seed")
}

fn leaves(count: u64) -> Vec<MerkleHash> {
    (0..count).map(|it| merkle::leaf_hash(&it.to_be_bytes())).collect()
}

fn tree(size: u64) -> MerkleFrontier {
    let mut tree = MerkleFrontier::default();
    leaves(size).into_iter().for_each(|leaf| tree.push(leaf));
    tree
}

fn lake() -> VerifierKey {
    VerifierKey::for_lake("writ.example.org/audit", key(0).public_key()).expect("an origin")
}

/// Returns the ID and the encoded key of witness `number`.
fn witness_key(number: u8) -> (Vec<u8>, Vec<u8>) {
    let bytes = [&[4][..], &key(number).public_key().0].concat();
    (sha256(&[format!("w{number}\n").as_bytes(), &bytes])[..4].to_vec(), bytes)
}

fn policy_text(rest: &str) -> String {
    let witness = |number| {
        let (id, bytes) = witness_key(number);
        format!(
            "witness w{number} w{number}+{}+{} https://w.example/\n",
            hex::encode(id),
            BASE64.encode(bytes)
        )
    };
    format!("# A comment.\nlog {}\n\n{}{rest}\n", lake(), [1, 2, 3].map(witness).concat())
}

fn two_of_three() -> WitnessPolicy {
    policy_text("group most 2 w1 w2 w3\nquorum most").parse().expect("a policy")
}

fn cosignature(note: &CheckpointNote, number: u8) -> String {
    let signature = key(number).sign(format!("cosignature/v1\ntime 7\n{}", note.body()).as_bytes());
    format!(
        "\u{2014} w{number} {}\n",
        BASE64.encode([&witness_key(number).0[..], &7_u64.to_be_bytes(), &signature].concat())
    )
}

fn note(size: u64, witnesses: &[u8]) -> CheckpointNote {
    let note = CheckpointNote::sign(&lake(), &tree(size), &key(0));
    let lines: String = witnesses.iter().map(|it| cosignature(&note, *it)).collect();
    format!("{note}{lines}").parse().expect("a note")
}

#[test]
fn a_proof_from_the_frontier_equals_the_proof_from_all_leaves() {
    for new in 0..70 {
        let all = leaves(new);
        for old in 0..=new {
            let mut prover = ConsistencyProver::new(&tree(old), new);
            all[old as usize..].iter().for_each(|leaf| prover.push(*leaf));
            assert_eq!(
                prover.finish(),
                merkle::consistency_proof(&all, old).ok(),
                "{old} to {new}"
            );
        }
    }
    assert_eq!(ConsistencyProver::new(&tree(3), 4).finish(), None);
}

#[test]
fn no_edit_of_a_note_keeps_both_signatures_valid() {
    let text = note(5, &[1]).to_string();
    let policy = two_of_three();
    let is_valid = |text: &str| {
        text.parse::<CheckpointNote>().is_ok_and(|it| {
            it.is_signed_by(&lake()) && it.cosigned_at(&policy.witnesses()[0].key).is_some()
        })
    };
    assert!(is_valid(&text));
    for index in 0..text.len() {
        let mut bytes = text.clone().into_bytes();
        bytes[index] ^= 1;
        assert!(!is_valid(&String::from_utf8_lossy(&bytes)), "byte {index}");
    }
}

#[test]
fn a_quorum_counts_each_witness_once_and_follows_nested_groups() {
    let nested: WitnessPolicy =
        policy_text("group either any w1 w2\ngroup both all either w3\nquorum both")
            .parse()
            .expect("a policy");
    for (witnesses, of_three, of_nested) in [
        (&[1, 1][..], false, false),
        (&[1, 2], true, false),
        (&[2, 3], true, true),
        (&[3, 4], false, false),
    ] {
        let note = note(5, witnesses);
        assert_eq!(
            (two_of_three().has_quorum(&note), nested.has_quorum(&note)),
            (of_three, of_nested),
            "{witnesses:?}"
        );
    }
}

#[test]
fn an_invalid_policy_is_rejected_with_its_reason() {
    let first_witness = policy_text("").lines().nth(3).expect("a line").replacen("w1", "again", 1);
    for (rest, reason) in [
        ("", "no quorum"),
        ("quorum none", "line 7: `quorum none` would check nothing"),
        ("quorum w4", "`w4` is not a witness"),
        ("quorum w1\nquorum w2", "one `quorum NAME`"),
        ("group g 2 w1 w1", "already a member"),
        ("group g 0 w1", "a threshold"),
        ("group g all", "a threshold"),
        ("group w1 any w2", "is taken"),
        (&first_witness, "the same key"),
        (&format!("witness w4 {}", lake()), "has type 1"),
        (&first_witness.replace("w1+", "w9+"), "invalid verifier key"),
    ] {
        let error = policy_text(rest).parse::<WitnessPolicy>().expect_err(rest).to_string();
        assert!(error.contains(reason), "{rest}: {error}");
    }
    assert_eq!(
        two_of_three().lake_with_key(key(1).public_key()),
        Err(WitnessPolicyError::UnknownLake)
    );
}

/// Judges a lake of `records` records with these notes. Each witness in `latest` is asked, and has the tree of that size.
fn judge(
    records: u64,
    notes: &[CheckpointNote],
    latest: &[u64],
) -> (Option<u64>, Vec<WitnessFinding>) {
    let policy = two_of_three();
    let lake = lake();
    let mut testimony = WitnessTestimony::new(&policy, &lake);
    testimony.add_notes(notes.iter().cloned());
    for ((number, witness), size) in (1..).zip(policy.witnesses()).zip(latest) {
        while let Some(note) = testimony.next_question(witness).cloned() {
            let reply = match (note.size == *size, note.root == tree(*size).root()) {
                (true, true) => WitnessReply::Cosigned(cosignature(&note, number)),
                (true, false) => WitnessReply::Inconsistent,
                (false, _) => WitnessReply::OtherSize(*size),
            };
            testimony.add_reply(witness, note, reply);
        }
    }
    let roots: BTreeMap<_, _> = (0..=records).map(|size| (size, tree(size).root())).collect();
    let (cosigned, findings) = testimony.judge(&roots, 0);
    (cosigned.map(|it| it.size), findings)
}

#[test]
fn the_verdict_has_the_largest_tree_that_a_quorum_cosigned() {
    let notes = [note(3, &[3]), note(5, &[2]), note(8, &[1]), note(9, &[])];
    assert_eq!(judge(9, &notes, &[]), (Some(5), vec![]));
    assert_eq!(judge(9, &notes, &[8, 5, 3]), (Some(5), vec![]));
    assert_eq!(
        judge(9, &notes, &[9, 9, 0]),
        (Some(9), vec![]),
        "the lake has not stored the last replies"
    );
    assert_eq!(judge(9, &notes[2..], &[]), (None, vec![WitnessFinding::NoQuorum]));
    assert_eq!(judge(9, &notes, &[8, 0, 0]), (Some(5), vec![WitnessFinding::NotConfirmed]));
}

#[test]
fn a_rollback_is_found_by_a_later_cosignature_or_by_asking() {
    let old = [note(5, &[1, 2, 3])];
    assert_eq!(judge(5, &old, &[]), (Some(5), vec![]), "old cosignatures stay valid");
    let unknown = vec![WitnessFinding::UnknownTree { witness: "w3".into(), size: 8 }];
    assert_eq!(judge(5, &old, &[5, 5, 8]).1, unknown);
    assert_eq!(judge(20, &old, &[5, 5, 8]).1, unknown, "new records do not hide it");
    assert_eq!(
        judge(5, &[note(5, &[1, 2]), note(8, &[1])], &[]).1,
        [WitnessFinding::OtherRecords(8)]
    );
    let mut forged = tree(7);
    forged.push(MerkleHash([0; 32]));
    let notes = [note(5, &[1, 2]), CheckpointNote::sign(&lake(), &forged, &key(0))];
    assert_eq!(judge(8, &notes, &[8]).1, [WitnessFinding::OtherHistory("w1".into())]);
}
