//! What a pack says, and what it keeps to itself.

use base64::Engine;
use writ_evidence::sample::{Population, sample};

use crate::attacks::{found, script};
use crate::lake::Lake;
use crate::pack::{Pack, setup};

#[test]
fn a_quarter_shows_what_was_planted() {
    let (pack, evidence) = Pack::quarter(false);
    let found = |id: &str| {
        let outcome = evidence.result(id).expect(id);
        let items: Vec<&str> = outcome.found.items.iter().map(String::as_str).collect();
        format!("{} of {}", items.join(","), outcome.found.cases)
    };
    for (id, expected) in [
        ("nobody-went-around", " of 91"),
        ("server-count-usable", " of 91"),
        ("no-other-way-in", "shop postgres of 2"),
        ("nothing-lost", " of 2"),
        ("nothing-late", " of 1"),
        ("outcome-known", " of 33"),
        ("denied-stays-denied", " of 0"),
        ("held-until-approved", " of 2"),
        ("four-eyes", "apr-2 of 2"),
        ("ran-as-approved", " of 2"),
        ("leaver-disabled", "user:gone of 1"),
        ("leaver-silent", "user:gone of 1"),
        ("dormant", "agent:bot of 3"),
        ("reviewed", "user:ada of 3"),
        ("refused-commands", "user:dana set groups of 1"),
        ("encrypted", "c2 of 3"),
        ("unmasked-reads", "user:ada shop.customers.ssn of 33"),
        ("bulk", "in-clear of 31"),
        ("guessing", "root of 5"),
    ] {
        assert_eq!(found(id), expected, "{id}");
    }
    assert_eq!((evidence.doubts.as_slice(), evidence.incomplete().len()), (&[][..], 0));
    assert_eq!(evidence.unknown_leavers, ["stranger"]);
    let report = pack.text("report.html");
    let top = report.find("</dl>").map(|end| &report[..end]).expect("its first lines");
    for words in [
        "2026-04-01 to 2026-07-01",
        "databases shop; 4 accounts",
        "Yes</span>: all 180 records that 2 sources wrote are here",
        "says nothing about the controls CC6.4, CC6.5,",
        "The databases counted 3 sessions, 3 came through Writ</span>.",
    ] {
        assert!(top.contains(words), "{words} in {top}");
    }
}

#[test]
fn texts_and_values_travel_only_where_they_are_asked_for() {
    let everything = |pack: &Pack| {
        let decoded = |line: &str| {
            let line: serde_json::Value = serde_json::from_str(line).expect("a line");
            let record = line["record"].as_str().unwrap_or_default();
            let bytes = base64::engine::general_purpose::STANDARD.decode(record).expect("Base64");
            String::from_utf8_lossy(&bytes).into_owned()
        };
        let files: String = pack.0.keys().map(|name| pack.text(name)).collect();
        files + &pack.text("records.jsonl.gz").lines().map(decoded).collect::<String>()
    };
    let (without, _) = Pack::quarter(false);
    assert!(!everything(&without).contains("quux-4711"));
    let not_proven = "Not proven</span>: 34 statements (who, for whom, when, where, what was used, the decision, the approval); 2 requests for approval (who,";
    assert!(without.text("report.html").contains(not_proven), "beside that all are there");
    assert!(without.text("results.json").contains("34 statements (who, for whom, when"));
    assert_eq!(without.verify().findings, []);
    let (with, evidence) = Pack::quarter(true);
    assert!(everything(&with).contains("quux-4711"), "the control");
    assert_eq!(evidence.counts.partial, 0, "and then all is proven");
    assert!(evidence.not_proven().is_empty() && !with.text("report.html").contains("Not proven"));
    assert_eq!(with.verify().findings, []);
}

#[test]
fn what_a_record_says_is_proven_without_its_text() {
    let (lake, first, last) = Lake::quarter_written(true);
    for with_text in [false, true] {
        let (pack, evidence) = Pack::export(&lake, (&first, &last), &setup(with_text), [].into());
        assert_eq!(pack.verify().findings, []);
        let (code, text) = script(&pack, &[]);
        assert_eq!(code, 0, "{text}");
        let statements = pack.text("populations/statements.jsonl.gz");
        assert_eq!(statements.contains("quux-4711"), with_text);
        assert_eq!(evidence.counts.bare > 30, !with_text);
        // Those are of the control plane.
        let left = usize::from(!with_text);
        assert_eq!(evidence.not_proven().len(), left, "{:?}", evidence.not_proven());
        // Neither checker takes another text, nor another record beside the hash of one.
        let mut forged = pack.clone();
        let records = pack.text("records.jsonl.gz");
        let (line, bytes) = records.lines().find_map(of_version_4).expect("a statement");
        let mut other = bytes.clone();
        *other.last_mut().expect("a byte") ^= 1;
        let leaf = writ_audit::merkle::leaf(&bytes).to_string();
        let encoded = base64::engine::general_purpose::STANDARD.encode(other);
        let mut value: serde_json::Value = serde_json::from_str(line).expect("a line");
        value["record"] = encoded.into();
        forged.put("records.jsonl.gz", &records.replace(line, &value.to_string()));
        assert!(!forged.verify().findings.is_empty());
        assert_eq!(script(&forged, &[]).0, 1);
        let engine = base64::engine::general_purpose::STANDARD;
        if let Some(bare) = writ_audit::detachable::bare(&bytes) {
            value["record"] = engine.encode(bare).into();
            forged.put("records.jsonl.gz", &records.replace(line, &value.to_string()));
            forged.list_anew();
            found("a text taken out", &forged, "populations/statements.jsonl.gz", "");
        }
        let value = serde_json::json!({"index": value["index"], "hash": leaf, "record": engine.encode(&bytes)});
        forged.put("records.jsonl.gz", &records.replace(line, &value.to_string()));
        let findings: Vec<_> = forged.verify().findings.iter().map(ToString::to_string).collect();
        assert!(findings.iter().any(|said| said.contains("beside a hash")), "{findings:?}");
        assert!(script(&forged, &[]).1.contains("beside a hash"));
    }
}

#[test]
fn a_pack_with_texts_says_first_that_some_were_erased() {
    let (mut lake, first, last) = Lake::quarter_written(true);
    let export = |lake: &Lake| Pack::export(lake, (&first, &last), &setup(true), [].into()).0;
    let says = "Records without their texts and values: 1";
    assert!(!export(&lake).text("report.html").contains(says), "the control");
    let of_period = lake.records.iter_mut().filter(|it| it.index >= first.content.tree_size);
    let mut all = of_period.filter_map(|stored| stored.bytes.as_mut());
    let bytes = all.find(|bytes| writ_audit::detachable::bare(bytes).is_some()).expect("a statement");
    *bytes = writ_audit::detachable::hashed(bytes).to_vec();
    let pack = export(&lake);
    assert_eq!(pack.verify().findings, []);
    assert!(pack.text("report.html").contains(says));
    let (code, text) = script(&pack, &[]);
    assert!(code == 0 && text.contains("the lake that erased texts and values"), "{text}");
}

/// A line of `records.jsonl.gz` whose record has its texts and values beside it, or had, and its bytes.
fn of_version_4(line: &str) -> Option<(&str, Vec<u8>)> {
    let value: serde_json::Value = serde_json::from_str(line).expect("a line");
    let bytes = base64::engine::general_purpose::STANDARD.decode(value["record"].as_str()?);
    let bytes = bytes.expect("Base64");
    (bytes.first() == Some(&writ_audit::APART_VERSION)).then_some((line, bytes))
}

#[test]
fn the_same_records_give_the_same_pack() {
    assert_eq!(Pack::quarter(false).0, Pack::quarter(false).0);
}

#[test]
fn a_period_that_the_records_do_not_cover_is_not_complete() {
    let (lake, first, last) = crate::lake::Lake::quarter();
    let mut setup = setup(false);
    setup.settings.period_end = crate::lake::later("2026-07-02", 0);
    let (_, evidence) = Pack::export(&lake, (&first, &last), &setup, [].into());
    let late = "nothing came from edge-1 after the period ended: idle or silent";
    let untold = "whether any went around Writ cannot be told for shop 2026-07-01";
    assert_eq!(evidence.incomplete(), [late, untold]);
}

#[test]
fn the_report_says_when_an_exception_happened() {
    let report = Pack::quarter(false).0.text("report.html");
    for (item, date) in [
        (">c2<", "(2026-04-02 00:00:02)"),
        (">apr-2<", "(asked 2026-04-02 00:01:11)"),
        (">user:gone<", "(counts as gone from 2026-06-10)"),
    ] {
        let mut after = report.split(item).skip(1).filter_map(|rest| rest.split(')').next());
        assert!(after.any(|rest| format!("{rest})").ends_with(date)), "{item} {date}");
    }
}

#[test]
fn a_sample_is_a_working_paper_with_its_proof() {
    let (pack, _) = Pack::quarter(false);
    let evidence = pack.verify().evidence.expect("it is read");
    let draw =
        |seed, size| sample(&pack, &evidence, Population::Statements, seed, size).expect("drawn");
    let drawn = draw("2026-07-02 A. Auditor", 5);
    assert_eq!((drawn.population, drawn.papers.len()), (33, 5));
    assert!(drawn.papers.iter().all(|paper| paper.proven && !paper.proof.is_empty()));
    assert!(drawn.papers.iter().all(|paper| !paper.says_proven), "their texts are not here");
    let (with_text, _) = Pack::quarter(true);
    let all = with_text.verify().evidence.expect("it is read");
    let whole = sample(&with_text, &all, Population::Statements, "x", 5).expect("drawn");
    assert!(whole.papers.iter().all(|paper| paper.says_proven), "the control");
    assert_eq!(drawn, draw("2026-07-02 A. Auditor", 5), "anybody draws the same");
    let approved = sample(&pack, &evidence, Population::Approved, "x", 9).expect("drawn");
    let mut said: Vec<_> = approved
        .papers
        .iter()
        .map(|paper| {
            let approved = paper.approved.as_ref().expect("approved");
            let id = approved.approval.approval_id.to_string();
            (id, approved.before, approved.by_others, approved.same_digest)
        })
        .collect();
    said.sort();
    let paper = |id: &str, by_others| (id.to_owned(), true, by_others, Some(true));
    assert_eq!(said, [paper("apr-1", true), paper("apr-2", false)]);
}
