//! Tests that `writ` and the verification script both detect and identify tampering with a pack,
//! and both pass an untouched pack.

use std::collections::BTreeSet;
use std::process::Command;

use serde_json::{Value, json};
use writ_audit::merkle::leaf_hash;
use writ_audit::{BindValues, LakeQuery, Record, RecordBody, SigningKey, TextValue};
use writ_evidence::record_line::RecordLine;
use writ_evidence::tables::SHAPES;
use writ_evidence::verify::{TrustRoots, verify};
use writ_evidence::{Anchor, Moment};

use crate::lake::{Lake, intent, later};
use crate::pack::{Pack, VERSION, setup};

pub(crate) const SCRIPT: &str =
    concat!(env!("CARGO_MANIFEST_DIR"), "/../../deploy/verify-evidence.py");

/// Runs the verification script, and returns its exit code and output.
pub(crate) fn script(pack: &Pack, options: &[&str]) -> (i32, String) {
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
pub(crate) fn found(attack: &str, pack: &Pack, file: &str, word: &str) -> String {
    let findings: Vec<String> = pack.verify().findings.iter().map(ToString::to_string).collect();
    let is_named = |line: &str| line.starts_with(file) && line.contains(word);
    assert!(findings.iter().any(|line| is_named(line)), "{attack}: {findings:#?}");
    let (code, text) = script(pack, &[]);
    assert_eq!(code, 1, "{attack}: {text}");
    assert!(text.lines().any(|line| line.starts_with(file)), "{attack}: {text}");
    text
}

#[test]
fn an_untouched_pack_passes_both() {
    for with_text in [false, true] {
        let (pack, evidence) = Pack::quarter(with_text);
        let verdict = pack.verify();
        assert_eq!(verdict.findings, []);
        let (code, text) = script(&pack, &["--seed", "x", "--size", "3"]);
        assert_eq!(code, 0, "{text}");
        assert!(text.contains(&format!("results of {} tests", evidence.results.len())), "{text}");
        assert_eq!(text.contains("NOT verified: the type and content"), !with_text, "{text}");
        let drawn = writ_evidence::sample::sample(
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
fn a_changed_byte_is_found_in_any_file() {
    let (whole, _) = Pack::quarter(false);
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
    found("a byte", &pack, "report.html", "changed");
    pack = whole;
    pack.0.insert("populations/more.jsonl.gz".to_owned(), vec![]);
    found("a new file", &pack, "populations/more.jsonl.gz", "does not belong");
}

#[test]
fn a_population_that_was_filtered_is_found_though_all_hashes_are_right() {
    let (whole, _) = Pack::quarter(false);
    for (table, word) in [
        ("statements", "in-clear"),
        ("access", "\"in-clear\""),
        ("sessions", "\"c2\""),
        ("approvals", "apr-2"),
        ("accounts", "user:gone"),
        ("streams", "edge-1"),
    ] {
        let (mut pack, file) = (whole.clone(), format!("populations/{table}.jsonl.gz"));
        assert_eq!(pack.without(&file, |line| line.contains(word)), 1, "{table}");
        pack.list_anew();
        found(table, &pack, &file, "missing");
    }
    let mut pack = whole.clone();
    let day = |line: &str| line.contains("\"time\":\"2026-04-02");
    assert!(pack.without("populations/statements.jsonl.gz", day) > 30);
    pack.list_anew();
    found("a day", &pack, "populations/statements.jsonl.gz", "lines are missing");
    let mut pack = whole.clone();
    pack.0.remove("populations/sessions.jsonl.gz");
    pack.list_anew();
    assert!(pack.verify().findings.iter().any(|f| f.file == "populations/sessions.jsonl.gz"));
    assert_eq!(script(&pack, &[]).0, 1, "a file that is not listed either");
    let mut pack = whole;
    let text = pack.text("populations/statements.jsonl.gz").replace("user:ada", "user:bob");
    pack.put("populations/statements.jsonl.gz", &text);
    pack.list_anew();
    found("another name", &pack, "populations/statements.jsonl.gz", "user:bob");
}

#[test]
fn a_value_that_python_hashes_alike_is_another_value() {
    let (whole, _) = Pack::quarter(false);
    let file = "populations/access.jsonl.gz";
    for other in [((1_u64 << 61) - 1).to_string(), "\"\"".to_owned()] {
        let mut pack = whole.clone();
        let text = pack.text(file).replace("\"masked\":false", &format!("\"masked\":{other}"));
        assert_ne!(text, pack.text(file));
        pack.put(file, &text);
        pack.list_anew();
        found(&other, &pack, file, "");
    }
}

#[test]
fn a_result_that_was_improved_is_found() {
    let (whole, _) = Pack::quarter(false);
    let mut pack = whole.clone();
    let results = pack.text("results.json").replace("\"apr-2\"", "");
    pack.put("results.json", &results);
    pack.list_anew();
    found("results", &pack, "results.json", "");
    let mut pack = whole;
    let report = pack.text("report.html").replace("1 exception noted<", "No exceptions noted<");
    pack.put("report.html", &report);
    pack.list_anew();
    let findings = pack.verify().findings;
    assert!(findings.iter().any(|f| f.file == "report.html"), "{findings:?}");
}

#[test]
fn a_record_that_was_taken_out_is_found() {
    let (whole, _) = Pack::quarter(false);
    let last = whole.text("records.jsonl.gz").lines().count() - 1;
    let mut pack = whole.clone();
    assert_eq!(pack.without("records.jsonl.gz", |line| line.contains("\"index\":120,")), 1);
    pack.list_anew();
    found("a record", &pack, "", "expected record 120");
    // With all numbers moved up nothing shows but the tree.
    let mut pack = whole;
    let text = pack.text("records.jsonl.gz");
    let mut lines: Vec<&str> = text.lines().collect();
    lines.remove(last);
    pack.put("records.jsonl.gz", &(lines.join("\n") + "\n"));
    pack.list_anew();
    found("the last record", &pack, "records.jsonl.gz", "checkpoint 2 signs");
}

#[test]
fn two_packs_that_were_mixed_are_found() {
    let (whole, _) = Pack::quarter(false);
    let (mut other, first, _) = Lake::quarter();
    other.ran(intent("another", "user:dana"), 1);
    let last = other.seal();
    let (other, _) = Pack::export(&other, (&first, &last), &setup(false), [].into());
    assert_eq!(other.verify().findings, [], "the control");
    let mut pack = whole.clone();
    pack.0.insert("records.jsonl.gz".to_owned(), other.0["records.jsonl.gz"].clone());
    pack.list_anew();
    found("records of another", &pack, "records.jsonl.gz", "");
}

#[test]
fn a_history_that_was_written_again_does_not_grow_out_of_an_anchor() {
    let (lake, first, last) = Lake::quarter();
    let anchor = Anchor::of(&first.content, &first.key);
    let check = |pack: &Pack, key: &SigningKey, anchor: &Anchor| {
        let (keys, anchors) = ([key.public()], [anchor.clone()]);
        let trusted = TrustRoots { keys: &keys, anchors: &anchors, version: VERSION };
        let findings = verify(pack, &trusted).expect("read").findings;
        let (code, text) = script(pack, &["--anchor", &anchor.to_string()]);
        assert_eq!(code, i32::from(!findings.is_empty()), "{findings:?}: {text}");
        findings.iter().map(ToString::to_string).collect::<Vec<_>>().join("\n")
    };
    let (pack, _) = Pack::export(&lake, (&first, &last), &setup(false), [].into());
    assert_eq!(check(&pack, &lake.key, &anchor), "", "the control");
    // Whoever has the key rebuilds all of it, with one record less at the begin.
    let mut forged = Lake::begin("2026-01-10");
    forged.go_on("2026-01-12");
    for at in 0..(anchor.records - 6) {
        forged.refused(&format!("somebody-{at}"));
    }
    let its_first = forged.seal();
    forged.go_on("2026-07-01T08:00");
    forged.refused("x");
    let its_last = forged.seal();
    let (pack, _) = Pack::export(&forged, (&its_first, &its_last), &setup(false), [].into());
    assert_eq!(pack.verify().findings, [], "by itself it is sound");
    let found = check(&pack, &lake.key, &anchor);
    assert!(found.contains("its history was rewritten"), "{found}");
    // Another key is told as well, and an anchor that no subtree ends at.
    let (pack, _) = Pack::export(&lake, (&first, &last), &setup(false), [].into());
    let other = SigningKey::from_seed(&[9; 32]).expect("a seed");
    let (keys, version) = ([other.public()], VERSION);
    let verdict = verify(&pack, &TrustRoots { keys: &keys, anchors: &[], version }).expect("read");
    assert_eq!(verdict.findings.len(), 2, "{:?}", verdict.findings);
    assert!(Moment::at(0) < Moment::at(1));
}

#[test]
fn the_script_takes_no_signature_but_that_of_the_key() {
    let (whole, _) = Pack::quarter(false);
    let directory = tempfile::tempdir().expect("a directory");
    let file = directory.path().join("checkpoint.pub");
    // The lake's own is the first.
    for (seed, code) in [(5, 0), (9, 1)] {
        let key = SigningKey::from_seed(&[seed; 32]).expect("a seed");
        std::fs::write(&file, key.public().to_string()).expect("written");
        let (ended, text) = script(&whole, &["--key", &file.display().to_string()]);
        let refused = text.matches("is not signed with this key").count();
        assert_eq!((ended, refused), (code, if code == 0 { 0 } else { 2 }), "{text}");
    }
}

#[test]
fn an_anchor_before_the_period_needs_its_border() {
    let (mut lake, first, _) = Lake::quarter();
    lake.records.truncate(41);
    let (whole, ..) = Lake::quarter();
    let mut early = writ_audit::MerkleFrontier::default();
    whole.records.iter().take(41).for_each(|record| early.push(record.leaf));
    let mut anchor = Anchor::of(&first.content, &first.key);
    (anchor.records, anchor.root) = (41, early.root());
    let (whole, first, last) = Lake::quarter();
    let anchors = [anchor];
    let check = |borders: &[u64]| {
        let borders = borders.iter().copied().collect();
        let (pack, _) = Pack::export(&whole, (&first, &last), &setup(false), borders);
        let trusted = TrustRoots { keys: &[], anchors: &anchors, version: VERSION };
        verify(&pack, &trusted).expect("read").findings
    };
    assert_eq!(check(&[41]), []);
    assert!(check(&[])[0].what.contains("--anchor"));
}

/// Returns the record's kind, or the event's kind for a control plane event.
fn kind(record: &Record) -> String {
    match &record.body {
        RecordBody::ControlEvent(event) => event.kind.clone(),
        body => body.kind().to_owned(),
    }
}

/// Returns the first record of each kind, with its line.
fn of_each_kind(pack: &Pack) -> Vec<(String, Record, String)> {
    let mut kinds = BTreeSet::new();
    let text = pack.text("records.jsonl.gz");
    let record = |line: &str| match RecordLine::parse(line).expect("a line") {
        RecordLine::Whole { record, .. } | RecordLine::Partial { record, .. } => {
            Some((Record::decode(&record).expect("a record"), line.to_owned()))
        }
        RecordLine::Elsewhere { .. } => None,
    };
    let records = text.lines().filter_map(record).map(|(r, line)| (kind(&r), r, line));
    records.filter(|(kind, ..)| kinds.insert(kind.clone())).collect()
}

/// Replaces the record in `line` with `by`, but keeps the original Merkle leaf hash.
fn replaced(whole: &Pack, line: &str, by: &Record) -> Pack {
    let (index, leaf) = match RecordLine::parse(line).expect("a line") {
        RecordLine::Whole { index, record } => (index, leaf_hash(&record)),
        RecordLine::Partial { index, leaf, .. } => (index, leaf),
        RecordLine::Elsewhere { .. } => panic!("no record"),
    };
    let mut forged = Vec::new();
    let new = RecordLine::Partial { index, leaf, record: by.to_bytes() };
    new.write(&mut forged).expect("written");
    let mut pack = whole.clone();
    let forged = String::from_utf8(forged).expect("a text");
    let text = pack.text("records.jsonl.gz").replace(&format!("{line}\n"), &forged);
    pack.put("records.jsonl.gz", &text);
    pack.list_anew();
    pack
}

/// Returns a quarter with every event kind that the pack's tables are derived from.
fn busy() -> (Lake, writ_audit::SignedCheckpoint, writ_audit::SignedCheckpoint) {
    let mut lake = Lake::begin("2026-01-10");
    lake.go_on("2026-03-31T20:00");
    let first = lake.seal();
    lake.counts = Some((1_000, 40));
    lake.roles(&["app", "postgres"]);
    lake.go_on("2026-04-03");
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
        ("database_removed", json!({"name": "shop"})),
        ("principal_groups_set", json!({"id": "user:dana", "groups": ["a", "b"]})),
        ("principal_disabled", json!({"id": "user:dana"})),
        ("principal_enabled", json!({"id": "user:dana"})),
        ("principal_disabled", json!({"id": "user:gone"})),
        ("password_removed", json!({"id": "agent:bot", "number": 1})),
        ("node_enrolled", json!({"name": "edge-2", "kind": "edge"})),
        ("node_enrolled", json!({"name": "edge-3", "kind": "edge"})),
        ("node_removed", json!({"name": "edge-3"})),
        ("command_refused", json!({"command": "x", "reason": "y", "unnamed": 4})),
    ] {
        lake.event(kind, "user:ada", payload);
    }
    lake.opened("c1", "user:dana", true);
    lake.approved(1, "user:ada");
    lake.event("approval_revoked", "user:ada", json!({"id": "apr-1"}));
    lake.approved(2, "user:dana");
    let asked = LakeQuery {
        principal: "user:ada".parse().expect("a principal"),
        on_behalf_of: vec![],
        client_address: "10.0.0.7:1".to_owned(),
        application_name: "psql".to_owned(),
        text: TextValue::Clear("SELECT 1".to_owned()),
        binds: BindValues::None,
    };
    lake.record("lake:lake-7", RecordBody::Question(asked));
    lake.refused("root");
    lake.go_on("2026-07-01T08:00");
    lake.ran(intent("after", "user:dana"), 1);
    let last = lake.seal();
    (lake, first, last)
}

#[test]
fn no_record_is_replaced_by_another_beside_its_hash() {
    let (lake, first, last) = busy();
    for with_text in [false, true] {
        let (whole, evidence) = Pack::export(&lake, (&first, &last), &setup(with_text), [].into());
        assert_eq!(whole.verify().findings, [], "the control");
        let (code, text) = script(&whole, &[]);
        assert_eq!(code, 0, "the control: {text}");
        // These have a part that is not in the pack, so nothing ties the rest to the hash: the report names them.
        let mut left_out = vec!["password_set", "database_set"];
        if !with_text {
            left_out.extend(["intent", "question", "approval_requested"]);
        }
        assert_eq!(evidence.not_proven().len(), left_out.len());
        let all = of_each_kind(&whole);
        assert!(all.len() > 20, "{}", all.len());
        for (kind, mut record, line) in all {
            record.at.0 += 1;
            if !left_out.contains(&kind.as_str()) {
                // The same rule for both packs, but for those that have texts.
                if with_text {
                    let pack = replaced(&whole, &line, &record);
                    let said = "does not match its hash and is not a valid redaction";
                    let text = found(&kind, &pack, "records.jsonl.gz", said);
                    assert!(text.contains(said), "{kind}: {text}");
                }
                continue;
            }
            // None of another source, nor with the number of another record.
            let mut other = record.clone();
            other.source = "edge-1".to_owned();
            if kind == "intent" {
                other.source = "control-plane:1".to_owned();
            }
            found(
                &kind,
                &replaced(&whole, &line, &other),
                "records.jsonl.gz",
                "does not match its hash",
            );
            record.seq += 1;
            found(&kind, &replaced(&whole, &line, &record), "records.jsonl.gz", "wrote");
        }
    }
    // What a pack leaves out is left out of all: whole texts stand beside no hash.
    let (with_text, _) = Pack::export(&lake, (&first, &last), &setup(true), [].into());
    let (without, _) = Pack::export(&lake, (&first, &last), &setup(false), [].into());
    for ((kind, whole, _), (_, _, line)) in
        of_each_kind(&with_text).into_iter().zip(of_each_kind(&without))
    {
        if ["intent", "question", "approval_requested"].contains(&kind.as_str()) {
            found(
                &kind,
                &replaced(&without, &line, &whole),
                "records.jsonl.gz",
                "does not match its hash",
            );
        }
    }
}

#[test]
fn a_period_that_is_longer_than_its_checkpoints_is_found() {
    let (lake, first, last) = Lake::quarter();
    // Whatever a forger writes into the manifest, a pack of that period says the same.
    for (start, end, says) in [
        (later("2026-03-01", 0), later("2026-07-01", 0), "the first checkpoint"),
        (later("2026-03-31", 20), later("2026-07-01", 0), "the first checkpoint"),
        (later("2026-04-01", 0), later("2026-07-02", 0), "the last checkpoint"),
    ] {
        let mut setup = setup(false);
        (setup.settings.period_start, setup.settings.period_end) = (start, end);
        let (pack, _) = Pack::export(&lake, (&first, &last), &setup, [].into());
        found("a longer period", &pack, "records.jsonl.gz", says);
    }
}

#[test]
fn statements_without_an_outcome_are_not_hidden_by_another_limit() {
    let (lake, first, last) = Lake::quarter();
    let mut setup = setup(false);
    setup.settings.outcome_before = later("2026-04-02", 0);
    let (pack, _) = Pack::export(&lake, (&first, &last), &setup, [].into());
    found("an early limit", &pack, "manifest.json", "outcome_before");
}

#[test]
fn every_column_of_every_table_is_what_the_records_say() {
    let (lake, first, last) = busy();
    let (whole, _) = Pack::export(&lake, (&first, &last), &setup(true), [].into());
    let (mut pack, mut changed) = (whole.clone(), Vec::new());
    for shape in SHAPES {
        let file = format!("populations/{}.jsonl.gz", shape.name);
        let mut text = whole.text(&file);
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
        pack.put(&file, &text);
    }
    pack.list_anew();
    let findings = pack.verify().findings;
    let (_, text) = script(&pack, &[]);
    for (file, column) in &changed {
        assert!(findings.iter().any(|finding| finding.file == *file), "{file}");
        let all = changed.iter().filter(|(its, _)| its == file).count();
        let told = text
            .lines()
            .filter(|line| line.starts_with(file) && line.contains("does not match the records"));
        assert_eq!(told.count(), all, "{file} {column}: {text}");
    }
}

#[test]
fn a_result_that_was_left_out_is_found() {
    let (whole, evidence) = Pack::quarter(false);
    for id in ["four-eyes", "leaver-silent", "log-readers"] {
        let mut results: Value = serde_json::from_str(&whole.text("results.json")).expect("JSON");
        let tests = results["tests"].as_array_mut().expect("tests");
        tests.retain(|test| test["id"] != id);
        assert_eq!(tests.len() + 1, evidence.results.len());
        let mut pack = whole.clone();
        let text = serde_json::to_string_pretty(&results).expect("JSON") + "\n";
        pack.put("results.json", &text);
        pack.list_anew();
        found(id, &pack, "results.json", "");
    }
}

#[test]
fn an_event_from_before_the_period_is_not_hidden_without_a_word() {
    let (mut lake, first, last) = Lake::quarter();
    // The event that added the second user is in the pack as a hash, like statements of that time.
    let is_event =
        |bytes: &Vec<u8>| Record::decode(bytes).is_ok_and(|r| r.body.kind() == "control_event");
    let mut events = lake.records.iter_mut().filter(|r| r.bytes.as_ref().is_some_and(is_event));
    events.nth(1).expect("an event").bytes = None;
    let (mut pack, _) = Pack::export(&lake, (&first, &last), &setup(false), BTreeSet::new());
    assert_eq!(script(&pack, &[]).0, 0, "the control: it says so");
    let mut results: Value = serde_json::from_str(&pack.text("results.json")).expect("JSON");
    assert!(results["incomplete"][0].as_str().is_some_and(|said| said.contains("events 2 to 2")));
    results["incomplete"] = json!([]);
    pack.put("results.json", &format!("{results:#}\n"));
    pack.list_anew();
    assert!(found("a hidden event", &pack, "results.json", "").contains("events 2 to 2"));
}
