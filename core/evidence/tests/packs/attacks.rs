//! Tests that `writ` and the verification script both detect and identify tampering with a pack,
//! and both pass an untouched pack.

use std::collections::BTreeSet;
use std::process::Command;

use serde_json::{Value, json};
use writ_audit::merkle::leaf_hash;
use writ_audit::{BindValues, LakeQuery, Record, RecordBody, SigningKey, TextValue};
use writ_evidence::record_line::RecordLine;
use writ_evidence::tables::TABLE_SCHEMAS;
use writ_evidence::verify::{TrustRoots, verify};
use writ_evidence::{Anchor, Moment};

use crate::lake::{Lake, hours_after, intent};
use crate::pack::{Pack, VERSION, export_options};

pub(crate) const SCRIPT: &str =
    concat!(env!("CARGO_MANIFEST_DIR"), "/../../deploy/verify-evidence.py");

/// Runs the verification script, and returns its exit code and output.
pub(crate) fn run_script(pack: &Pack, options: &[&str]) -> (i32, String) {
    let directory = tempfile::tempdir().expect("a directory");
    pack.write_to(directory.path());
    let run =
        Command::new("python3").args(["-I", SCRIPT]).arg(directory.path()).args(options).output();
    let run = run.expect("python3 runs");
    let text = String::from_utf8_lossy(&run.stdout).into_owned();
    let errors = String::from_utf8_lossy(&run.stderr).into_owned();
    (run.status.code().unwrap_or(-1), text + &errors)
}

/// Asserts that both verifiers report a finding that names `file` and contains `word`. Returns the
/// script's output.
pub(crate) fn assert_detected(attack: &str, pack: &Pack, file: &str, word: &str) -> String {
    let findings: Vec<String> = pack.verify().findings.iter().map(ToString::to_string).collect();
    let is_named = |line: &str| line.starts_with(file) && line.contains(word);
    assert!(findings.iter().any(|line| is_named(line)), "{attack}: {findings:#?}");
    let (code, text) = run_script(pack, &[]);
    assert_eq!(code, 1, "{attack}: {text}");
    assert!(text.lines().any(|line| line.starts_with(file)), "{attack}: {text}");
    text
}

#[test]
fn an_untouched_pack_passes_both_verifiers() {
    for with_text in [false, true] {
        let (pack, evidence) = Pack::sample_quarter(with_text);
        let verdict = pack.verify();
        assert_eq!(verdict.findings, []);
        let (code, text) = run_script(&pack, &["--seed", "x", "--size", "3"]);
        assert_eq!(code, 0, "{text}");
        assert!(text.contains(&format!("results of {} tests", evidence.results.len())), "{text}");
        assert_eq!(text.contains("NOT verified: the type and content"), !with_text, "{text}");
        let drawn = writ_evidence::sample::draw_sample(
            &pack,
            &evidence,
            writ_evidence::sample::Population::Statements,
            "x",
            3,
        );
        let places = drawn.expect("drawn").papers.into_iter();
        let places: Vec<String> = places.map(|p| p.statement.lake_index.to_string()).collect();
        assert!(text.contains(&places.join(" ")), "{places:?}: {text}");
    }
}

#[test]
fn slow_verification_detects_a_changed_byte_in_any_file_and_extra_files() {
    let (whole, _) = Pack::sample_quarter(false);
    for name in whole.0.keys() {
        let mut pack = whole.clone();
        let bytes = pack.0.get_mut(name).expect("there");
        let middle = bytes.len() / 2;
        bytes[middle] ^= 1;
        let findings = pack.verify().findings;
        let file = if name == "manifest.sha256" { "manifest.json" } else { name };
        assert!(findings.iter().any(|finding| finding.file == file), "{name}: {findings:?}");
    }
    let mut pack = whole.clone();
    pack.0.get_mut("report.html").expect("there")[4_000] ^= 1;
    assert_detected("a byte", &pack, "report.html", "changed");
    pack = whole;
    pack.0.insert("populations/more.jsonl.gz".to_owned(), vec![]);
    assert_detected("a new file", &pack, "populations/more.jsonl.gz", "does not belong");
}

#[test]
fn slow_removed_population_rows_are_detected_despite_a_rehashed_manifest() {
    let (whole, _) = Pack::sample_quarter(false);
    for (table, word) in [
        ("statements", "in-clear"),
        ("access", "\"in-clear\""),
        ("sessions", "\"c2\""),
        ("approvals", "apr-2"),
        ("accounts", "user:gone"),
        ("streams", "edge-1"),
    ] {
        let mut pack = whole.clone();
        let file = format!("populations/{table}.jsonl.gz");
        assert_eq!(pack.remove_lines(&file, |line| line.contains(word)), 1, "{table}");
        pack.rehash_manifest();
        assert_detected(table, &pack, &file, "missing");
    }
    let mut pack = whole.clone();
    let day = |line: &str| line.contains("\"time\":\"2026-04-02");
    assert!(pack.remove_lines("populations/statements.jsonl.gz", day) > 30);
    pack.rehash_manifest();
    assert_detected("a day", &pack, "populations/statements.jsonl.gz", "lines are missing");
    let mut pack = whole.clone();
    pack.0.remove("populations/sessions.jsonl.gz");
    pack.rehash_manifest();
    assert!(pack.verify().findings.iter().any(|f| f.file == "populations/sessions.jsonl.gz"));
    assert_eq!(run_script(&pack, &[]).0, 1, "a file that is not listed either");
    let mut pack = whole;
    let text = pack.read_text("populations/statements.jsonl.gz").replace("user:ada", "user:bob");
    pack.set_file("populations/statements.jsonl.gz", &text);
    pack.rehash_manifest();
    assert_detected("another name", &pack, "populations/statements.jsonl.gz", "user:bob");
}

#[test]
fn a_value_swapped_for_one_with_the_same_python_hash_is_detected() {
    let (whole, _) = Pack::sample_quarter(false);
    let file = "populations/access.jsonl.gz";
    for other in [((1_u64 << 61) - 1).to_string(), "\"\"".to_owned()] {
        let mut pack = whole.clone();
        let text = pack.read_text(file).replace("\"masked\":false", &format!("\"masked\":{other}"));
        assert_ne!(text, pack.read_text(file));
        pack.set_file(file, &text);
        pack.rehash_manifest();
        assert_detected(&other, &pack, file, "");
    }
}

#[test]
fn slow_removing_an_exception_from_the_results_or_report_is_detected() {
    let (whole, _) = Pack::sample_quarter(false);
    let mut pack = whole.clone();
    let results = pack.read_text("results.json").replace("\"apr-2\"", "");
    pack.set_file("results.json", &results);
    pack.rehash_manifest();
    assert_detected("results", &pack, "results.json", "");
    let mut pack = whole;
    let report =
        pack.read_text("report.html").replace("1 exception noted<", "No exceptions noted<");
    pack.set_file("report.html", &report);
    pack.rehash_manifest();
    let findings = pack.verify().findings;
    assert!(findings.iter().any(|f| f.file == "report.html"), "{findings:?}");
}

#[test]
fn a_removed_record_is_detected() {
    let (whole, _) = Pack::sample_quarter(false);
    let last = whole.read_text("records.jsonl.gz").lines().count() - 1;
    let mut pack = whole.clone();
    assert_eq!(pack.remove_lines("records.jsonl.gz", |line| line.contains("\"index\":120,")), 1);
    pack.rehash_manifest();
    assert_detected("a record", &pack, "", "expected record 120");
    // With all numbers moved up nothing shows but the tree.
    let mut pack = whole;
    let text = pack.read_text("records.jsonl.gz");
    let mut lines: Vec<&str> = text.lines().collect();
    lines.remove(last);
    pack.set_file("records.jsonl.gz", &(lines.join("\n") + "\n"));
    pack.rehash_manifest();
    assert_detected("the last record", &pack, "records.jsonl.gz", "checkpoint 2 signs");
}

#[test]
fn a_records_file_from_another_pack_is_detected() {
    let (whole, _) = Pack::sample_quarter(false);
    let (mut other, first, _) = Lake::sample_quarter();
    other.run_statement(intent("another", "user:dana"), 1);
    let last = other.sign_checkpoint();
    let (other, _) = Pack::export(&other, &first, &last, &export_options(false), [].into());
    assert_eq!(other.verify().findings, [], "the control");
    let mut pack = whole.clone();
    pack.0.insert("records.jsonl.gz".to_owned(), other.0["records.jsonl.gz"].clone());
    pack.rehash_manifest();
    assert_detected("records of another", &pack, "records.jsonl.gz", "");
}

#[test]
fn slow_a_rewritten_and_re_signed_history_fails_the_anchor_check() {
    let (lake, first, last) = Lake::sample_quarter();
    let anchor = Anchor::from_checkpoint(&first.content, &first.key);
    let check = |pack: &Pack, key: &SigningKey, anchor: &Anchor| {
        let anchors = [anchor.clone()];
        let trusted = TrustRoots {
            keys: Some(key.public_keys()),
            anchors: &anchors,
            witnesses: None,
            version: VERSION,
        };
        let findings = verify(pack, &trusted).expect("read").findings;
        let (code, text) = run_script(pack, &["--anchor", &anchor.to_string()]);
        assert_eq!(code, i32::from(!findings.is_empty()), "{findings:?}: {text}");
        findings.iter().map(ToString::to_string).collect::<Vec<_>>().join("\n")
    };
    let (pack, _) = Pack::export(&lake, &first, &last, &export_options(false), [].into());
    assert_eq!(check(&pack, &lake.key, &anchor), "", "the control");
    // Whoever has the key rebuilds all of it, with one record less at the begin.
    let mut forged = Lake::starting_on("2026-01-10");
    forged.advance_to("2026-01-12");
    for at in 0..(anchor.records - 6) {
        forged.record_failed_login(&format!("somebody-{at}"));
    }
    let its_first = forged.sign_checkpoint();
    forged.advance_to("2026-07-01T08:00");
    forged.record_failed_login("x");
    let its_last = forged.sign_checkpoint();
    let (pack, _) = Pack::export(&forged, &its_first, &its_last, &export_options(false), [].into());
    assert_eq!(pack.verify().findings, [], "by itself it is sound");
    let found = check(&pack, &lake.key, &anchor);
    assert!(found.contains("its history was rewritten"), "{found}");
    // Another key is told as well, and an anchor that no subtree ends at.
    let (pack, _) = Pack::export(&lake, &first, &last, &export_options(false), [].into());
    let other = SigningKey::from_seed(&[9; 32]).expect("a seed");
    let version = VERSION;
    let verdict = verify(
        &pack,
        &TrustRoots { keys: Some(other.public_keys()), anchors: &[], witnesses: None, version },
    )
    .expect("read");
    assert_eq!(verdict.findings.len(), 2, "{:?}", verdict.findings);
    assert!(Moment::from_micros(0) < Moment::from_micros(1));
}

#[test]
fn the_script_rejects_checkpoints_not_signed_by_the_given_key() {
    let (whole, _) = Pack::sample_quarter(false);
    let directory = tempfile::tempdir().expect("a directory");
    let file = directory.path().join("checkpoint.pub");
    // The lake's own is the first.
    for (seed, code) in [(5, 0), (9, 1)] {
        let key = SigningKey::from_seed(&[seed; 32]).expect("a seed");
        std::fs::write(&file, key.public_key().to_string()).expect("written");
        let (ended, text) = run_script(&whole, &["--key", &file.display().to_string()]);
        let refused = text.matches("is not signed with this key").count();
        assert_eq!((ended, refused), (code, if code == 0 { 0 } else { 2 }), "{text}");
    }
}

#[test]
fn an_anchor_before_the_period_verifies_only_if_given_at_export() {
    let (mut lake, first, _) = Lake::sample_quarter();
    lake.records.truncate(41);
    let (whole, ..) = Lake::sample_quarter();
    let mut early = writ_audit::MerkleFrontier::default();
    whole.records.iter().take(41).for_each(|record| early.push(record.leaf));
    let mut anchor = Anchor::from_checkpoint(&first.content, &first.key);
    anchor.records = 41;
    anchor.root = early.root();
    let (whole, first, last) = Lake::sample_quarter();
    let anchors = [anchor];
    let check = |borders: &[u64]| {
        let borders = borders.iter().copied().collect();
        let (pack, _) = Pack::export(&whole, &first, &last, &export_options(false), borders);
        let trusted =
            TrustRoots { keys: None, anchors: &anchors, witnesses: None, version: VERSION };
        verify(&pack, &trusted).expect("read").findings
    };
    assert_eq!(check(&[41]), []);
    assert!(check(&[])[0].reason.contains("--anchor"));
}

/// Returns the record's kind, or the event's kind for a control plane event.
fn record_kind(record: &Record) -> String {
    match &record.body {
        RecordBody::ControlEvent(event) => event.kind.clone(),
        body => body.kind().to_owned(),
    }
}

/// Returns the first record of each kind, with its line.
fn first_record_per_kind(pack: &Pack) -> Vec<(String, Record, String)> {
    let mut kinds = BTreeSet::new();
    let text = pack.read_text("records.jsonl.gz");
    let record = |line: &str| match RecordLine::parse(line).expect("a line") {
        RecordLine::Whole { record, .. } | RecordLine::Partial { record, .. } => {
            Some((Record::decode(&record).expect("a record"), line.to_owned()))
        }
        RecordLine::Elsewhere { .. } => None,
    };
    let records = text.lines().filter_map(record).map(|(r, line)| (record_kind(&r), r, line));
    records.filter(|(kind, ..)| kinds.insert(kind.clone())).collect()
}

/// Replaces the record in `line` with `by`, but keeps the original Merkle leaf hash.
fn with_forged_record(whole: &Pack, line: &str, by: &Record) -> Pack {
    let (index, leaf) = match RecordLine::parse(line).expect("a line") {
        RecordLine::Whole { index, record } => (index, leaf_hash(&record)),
        RecordLine::Partial { index, leaf, .. } => (index, leaf),
        RecordLine::Elsewhere { .. } => panic!("no record"),
    };
    let mut forged = Vec::new();
    let new = RecordLine::Partial { index, leaf, record: by.to_bytes([7; 16]) };
    new.write(&mut forged).expect("written");
    let mut pack = whole.clone();
    let forged = String::from_utf8(forged).expect("a text");
    let text = pack.read_text("records.jsonl.gz").replace(&format!("{line}\n"), &forged);
    pack.set_file("records.jsonl.gz", &text);
    pack.rehash_manifest();
    pack
}

/// Returns a quarter with every event kind that the pack's tables are derived from.
fn lake_with_all_events() -> (Lake, writ_audit::SignedCheckpoint, writ_audit::SignedCheckpoint) {
    let mut lake = Lake::starting_on("2026-01-10");
    lake.advance_to("2026-03-31T20:00");
    let first = lake.sign_checkpoint();
    lake.counts = Some((1_000, 40));
    lake.record_roles(&["app", "postgres"]);
    lake.advance_to("2026-04-03");
    let column = json!({"schema": "public", "relation": "customers", "column": "ssn"});
    for (kind, payload) in [
        (
            "password_set",
            json!({"id": "agent:bot", "number": 1, "salt": "c2FsdA", "keys": "a2V5cw"}),
        ),
        (
            "database_set",
            json!({"database": {"name": "shop", "environment": "prod", "host": "10.1.2.3", "port": 5432}}),
        ),
        ("environment_set", json!({"environment": {"name": "prod"}})),
        ("policies_applied", json!({"files": [{"name": "a.cedar"}, {"name": "b.cedar"}]})),
        ("policies_applied", json!({"left_out": {"bytes": 9_000_000, "sha256": "00"}})),
        ("classification_detected", json!({"database": "shop", "columns": [{"column": column}]})),
        (
            "classification_overridden",
            json!({"database": "shop", "classification": {"column": column, "tag": null}}),
        ),
        ("classification_reset", json!({"database": "shop", "column": column})),
        ("trust_added", json!({"trust": {"kind": "provider", "name": "okta"}})),
        ("trust_removed", json!({"removal": {"kind": "mapping", "provider": "okta"}})),
        ("two_administrator_rule_set", json!({"enabled": false})),
        ("two_administrator_options_set", json!({"options": {"open_groups": ["developers"]}})),
        ("database_removed", json!({"name": "shop"})),
        ("crypto_modules_changed", json!({"modules": ["AWS-LC-FIPS 4.2.0 (FIPS mode)"]})),
        ("principal_groups_set", json!({"id": "user:dana", "groups": ["a", "b"]})),
        ("principal_disabled", json!({"id": "user:dana"})),
        ("principal_enabled", json!({"id": "user:dana"})),
        ("principal_disabled", json!({"id": "user:gone"})),
        ("password_removed", json!({"id": "agent:bot", "number": 1})),
        ("node_enrolled", json!({"name": "edge-2", "kind": "edge"})),
        ("node_enrolled", json!({"name": "edge-3", "kind": "edge"})),
        ("node_removed", json!({"name": "edge-3"})),
        ("command_refused", json!({"command": "x", "reason": "y", "unnamed": 4})),
        ("alert_raised", json!({"number": 1, "finding": {"involved": ["user:dana"]}})),
        ("detections_ran", json!({"rules": {"a": {"runs": 1}}})),
        ("review_items_added", json!({"review": 1, "memberships": [{"id": "user:dana"}]})),
        ("deployment_started", json!({"id": "apr-9", "until": i64::MAX})),
    ] {
        lake.add_event(kind, "user:ada", payload);
    }
    lake.open_session("c1", "user:dana", true);
    lake.run_approved_delete(1, "user:ada");
    lake.add_event("approval_revoked", "user:ada", json!({"id": "apr-1"}));
    lake.run_approved_delete(2, "user:dana");
    let query = LakeQuery {
        principal: "user:ada".parse().expect("a principal"),
        on_behalf_of: vec![],
        client_address: "10.0.0.7:1".to_owned(),
        application_name: "psql".to_owned(),
        text: TextValue::Clear("SELECT 1".to_owned()),
        binds: BindValues::None,
    };
    lake.add_record("lake:lake-7", RecordBody::Question(query));
    lake.record_failed_login("root");
    lake.advance_to("2026-07-01T08:00");
    lake.run_statement(intent("after", "user:dana"), 1);
    let last = lake.sign_checkpoint();
    (lake, first, last)
}

#[test]
fn slow_a_forged_record_that_keeps_the_original_leaf_hash_is_detected() {
    let (lake, first, last) = lake_with_all_events();
    for with_text in [false, true] {
        let (whole, evidence) =
            Pack::export(&lake, &first, &last, &export_options(with_text), [].into());
        assert_eq!(whole.verify().findings, [], "the control");
        let (code, text) = run_script(&whole, &[]);
        assert_eq!(code, 0, "the control: {text}");
        // These have a part that is not in the pack, so nothing ties the rest to the hash: the report names them.
        let mut left_out = vec!["password_set", "database_set"];
        if !with_text {
            left_out.push("approval_requested");
        }
        assert_eq!(evidence.describe_redactions().len(), left_out.len());
        let all = first_record_per_kind(&whole);
        assert!(all.len() > 20, "{}", all.len());
        for (kind, mut record, line) in all {
            record.at.0 += 1;
            if !left_out.contains(&kind.as_str()) {
                // The same rule for both packs, but for those that have texts.
                if with_text || ["intent", "question"].contains(&kind.as_str()) {
                    let pack = with_forged_record(&whole, &line, &record);
                    let message = "does not match its hash and is not a valid redaction";
                    let text = assert_detected(&kind, &pack, "records.jsonl.gz", message);
                    assert!(text.contains(message), "{kind}: {text}");
                }
                continue;
            }
            // None of another source, nor with the number of another record.
            let mut other = record.clone();
            other.source = "edge-1".to_owned();
            assert_detected(
                &kind,
                &with_forged_record(&whole, &line, &other),
                "records.jsonl.gz",
                "does not match its hash",
            );
            record.seq += 1;
            assert_detected(
                &kind,
                &with_forged_record(&whole, &line, &record),
                "records.jsonl.gz",
                "wrote",
            );
        }
    }
    // What a pack leaves out is left out of all: whole texts stand beside no hash.
    let (with_text, _) = Pack::export(&lake, &first, &last, &export_options(true), [].into());
    let (without, _) = Pack::export(&lake, &first, &last, &export_options(false), [].into());
    for ((kind, whole, _), (_, _, line)) in
        first_record_per_kind(&with_text).into_iter().zip(first_record_per_kind(&without))
    {
        if ["intent", "question", "approval_requested"].contains(&kind.as_str()) {
            assert_detected(
                &kind,
                &with_forged_record(&without, &line, &whole),
                "records.jsonl.gz",
                "does not match its hash",
            );
        }
    }
}

#[test]
fn slow_a_period_not_enclosed_by_its_checkpoints_is_detected() {
    let (lake, first, last) = Lake::sample_quarter();
    // Whatever a forger writes into the manifest, a pack of that period says the same.
    for (start, end, says) in [
        (hours_after("2026-03-01", 0), hours_after("2026-07-01", 0), "the first checkpoint"),
        (hours_after("2026-03-31", 20), hours_after("2026-07-01", 0), "the first checkpoint"),
        (hours_after("2026-04-01", 0), hours_after("2026-07-02", 0), "the last checkpoint"),
    ] {
        let mut setup = export_options(false);
        setup.settings.period_start = start;
        setup.settings.period_end = end;
        let (pack, _) = Pack::export(&lake, &first, &last, &setup, [].into());
        assert_detected("a longer period", &pack, "records.jsonl.gz", says);
    }
}

#[test]
fn an_early_outcome_cutoff_in_the_manifest_is_detected() {
    let (lake, first, last) = Lake::sample_quarter();
    let mut setup = export_options(false);
    setup.settings.outcome_before = hours_after("2026-04-02", 0);
    let (pack, _) = Pack::export(&lake, &first, &last, &setup, [].into());
    assert_detected("an early limit", &pack, "manifest.json", "outcome_before");
}

#[test]
fn a_forged_value_in_any_column_of_any_table_is_detected() {
    let (lake, first, last) = lake_with_all_events();
    let (whole, _) = Pack::export(&lake, &first, &last, &export_options(true), [].into());
    let mut pack = whole.clone();
    let mut changed = Vec::new();
    for shape in TABLE_SCHEMAS {
        let file = format!("populations/{}.jsonl.gz", shape.name);
        let mut text = whole.read_text(&file);
        let first = text.lines().next().expect(shape.name).to_owned();
        let row: Value = serde_json::from_str(&first).expect("a row");
        for (column, _) in shape.columns {
            let value = match &row[column] {
                Value::String(text) => json!(format!("{text}0")),
                Value::Number(number) => json!(number.as_i64().expect("small") + 1),
                Value::Bool(is) => json!(!is),
                _ => json!("x"),
            };
            let old = format!("\"{column}\":{}", row[column]);
            assert_eq!(first.matches(&old).count(), 1, "{column}");
            text += &first.replace(&old, &format!("\"{column}\":{value}"));
            text += "\n";
            changed.push((file.clone(), *column));
        }
        // Neither does a column more make it another table's.
        text += &first.replacen('{', "{\"records\":0,", 1);
        text += "\n";
        changed.push((file.clone(), "one more"));
        pack.set_file(&file, &text);
    }
    pack.rehash_manifest();
    let findings = pack.verify().findings;
    let (_, text) = run_script(&pack, &[]);
    for (file, column) in &changed {
        assert!(findings.iter().any(|finding| finding.file == *file), "{file}");
        let all = changed.iter().filter(|(its, _)| its == file).count();
        let mismatches = text
            .lines()
            .filter(|line| line.starts_with(file) && line.contains("does not match the records"));
        assert_eq!(mismatches.count(), all, "{file} {column}: {text}");
    }
}

#[test]
fn slow_a_test_result_removed_from_the_results_file_is_detected() {
    let (whole, evidence) = Pack::sample_quarter(false);
    for id in ["four-eyes", "leaver-silent", "log-readers"] {
        let mut results: Value =
            serde_json::from_str(&whole.read_text("results.json")).expect("JSON");
        let tests = results["tests"].as_array_mut().expect("tests");
        tests.retain(|test| test["id"] != id);
        assert_eq!(tests.len() + 1, evidence.results.len());
        let mut pack = whole.clone();
        let text = serde_json::to_string_pretty(&results).expect("JSON") + "\n";
        pack.set_file("results.json", &text);
        pack.rehash_manifest();
        assert_detected(id, &pack, "results.json", "");
    }
}

#[test]
fn slow_an_omitted_event_before_the_period_must_be_reported_as_a_gap() {
    let (mut lake, first, last) = Lake::sample_quarter();
    // The event that added the second user is in the pack as a hash, like statements of that time.
    let is_event =
        |bytes: &Vec<u8>| Record::decode(bytes).is_ok_and(|r| r.body.kind() == "control_event");
    let mut events = lake.records.iter_mut().filter(|r| r.bytes.as_ref().is_some_and(is_event));
    events.nth(1).expect("an event").bytes = None;
    let (mut pack, _) = Pack::export(&lake, &first, &last, &export_options(false), BTreeSet::new());
    assert_eq!(run_script(&pack, &[]).0, 0, "the control: it says so");
    let mut results: Value = serde_json::from_str(&pack.read_text("results.json")).expect("JSON");
    assert!(
        results["incomplete"][0].as_str().is_some_and(|reason| reason.contains("events 2 to 2"))
    );
    results["incomplete"] = json!([]);
    pack.set_file("results.json", &format!("{results:#}\n"));
    pack.rehash_manifest();
    assert!(assert_detected("a hidden event", &pack, "results.json", "").contains("events 2 to 2"));
}
