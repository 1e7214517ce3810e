//! Tests that proofs stay valid where queries show a redacted or normalized form of the stored
//! records.

use writ_audit::{MerkleHash, Outcome, RecordBody, merkle};
use writ_audit_lake::verify::verify;

use crate::support::files::{Files, append, query};
use crate::support::source::{Source, event, outcome};

const PLACE: &str = r#"{"type":"database_set","database":{"name":"shop","environment":"prod","host":"10.1.2.3","port":5432,"credential":{"file":"/etc/x"}}}"#;

#[tokio::test]
async fn database_addresses_are_redacted_from_events() {
    let files = Files::new();
    let lake = files.open().await;
    let other = r#"{"type":"group_added","name":"10.1.2.3"}"#;
    let events = [event(1, "database_set", PLACE), event(2, "group_added", other)];
    let framed = Source::new("control-plane:1").records(events);
    append(&lake, "control-plane:1", framed).await.expect("appended");
    for table in ["control_events", "records"] {
        let sql = format!("SELECT payload FROM {table} ORDER BY event_seq");
        let seen = query(&lake, &sql).await;
        let shop = r#"{"database":{"environment":"prod","name":"shop"},"type":"database_set"}"#;
        let parsed = |text: &str| serde_json::from_str::<serde_json::Value>(text).expect("json");
        assert_eq!(parsed(&seen[0]), parsed(shop), "{table}");
        assert_eq!(seen[1], other, "{table}: other events are as they were");
    }
    // The canonical bytes have the content too.
    let bytes = "SELECT event_seq, record IS NULL FROM records ORDER BY event_seq";
    assert_eq!(query(&lake, bytes).await, ["1|true", "2|false"]);
    let found = "SELECT count(*) FROM records WHERE payload LIKE '%5432%'";
    assert_eq!(query(&lake, found).await, ["0"], "nor by guessing");
    lake.close().await.expect("closed");
    let report = verify(&files.lake(), &files.public_key()).expect("verified");
    assert!(report.is_intact(), "{report}");
}

#[tokio::test]
async fn leaf_hashes_reproduce_the_signed_root_despite_redaction() {
    let files = Files::new();
    let lake = files.open().await;
    let events = [event(1, "database_set", PLACE), event(2, "group_added", "{}")];
    let framed = Source::new("control-plane:1").records(events);
    append(&lake, "control-plane:1", framed).await.expect("appended");
    lake.close().await.expect("closed");
    let lake = files.open().await;
    let leaf = |text: &String| {
        let mut leaf = [0; 32];
        hex::decode_to_slice(text, &mut leaf).expect("a leaf, of what is not shown too");
        MerkleHash(leaf)
    };
    let leaves = query(&lake, "SELECT leaf FROM records ORDER BY lake_index").await;
    let root = merkle::root(&leaves.iter().map(leaf).collect::<Vec<_>>());
    let signed = "SELECT tree_size, root, public_key FROM checkpoints ORDER BY number DESC LIMIT 1";
    assert_eq!(query(&lake, signed).await, [format!("2|{root}|{}", files.public_key())]);
}

#[tokio::test]
async fn extreme_times_and_counts_are_clamped_so_queries_do_not_overflow() {
    let files = Files::new();
    let lake = files.open().await;
    let mut edge = Source::new("edge-1");
    let RecordBody::Outcome(plain) = outcome("st-1", None) else { panic!("an outcome") };
    let huge = Outcome { rows: u64::MAX, bytes_out: u64::MAX, duration_us: u64::MAX, ..plain };
    let framed =
        [i64::MAX, i64::MIN, 0].map(|at| edge.next_at(at, RecordBody::Outcome(huge.clone())));
    append(&lake, "edge-1", framed.into()).await.expect("appended");
    let hours =
        "SELECT date_trunc('hour', \"at\") AS hour, count(*) FROM records GROUP BY 1 ORDER BY 1";
    let seen = query(&lake, hours).await;
    assert_eq!(seen, ["1970-01-01T00:00:00Z|2", "2261-12-31T23:00:00Z|1"]);
    let sums =
        query(&lake, "SELECT sum(\"rows\") > 0, sum(bytes) > 0, sum(duration_us) > 0 FROM records")
            .await;
    assert_eq!(sums, ["true|true|true"]);
    lake.close().await.expect("closed");
    let report = verify(&files.lake(), &files.public_key()).expect("verified");
    assert!(report.is_intact(), "{report}");
}

#[tokio::test]
async fn event_payloads_support_json_operators() {
    let files = Files::new();
    let lake = files.open().await;
    let event =
        event(1, "policies_applied", r#"{"type":"policies_applied","files":["a","b"],"n":7}"#);
    let framed = Source::new("control-plane:1").records([event]);
    append(&lake, "control-plane:1", framed).await.expect("appended");
    for (expression, expected) in [
        ("payload::json->>'type'", "policies_applied"),
        ("(payload->'type')::text", r#""policies_applied""#),
        ("payload::jsonb->'files'->> -1", "b"),
        ("(payload->'files'->0)::text", r#""a""#),
        ("(payload->>'n')::int + 1", "8"),
        ("(payload->>'nothing') IS NULL", "true"),
        ("json_build_object('n', 1)::text", r#"{"n" : 1}"#),
        ("json_build_object('s', 'x', 'b', true)->>'b'", "true"),
    ] {
        let sql = format!("SELECT {expression} FROM control_events");
        assert_eq!(query(&lake, &sql).await, [expected], "{expression}");
    }
    lake.close().await.expect("closed");
}
