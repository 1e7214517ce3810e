//! Tests of what a pack contains and what it omits.

use base64::Engine;
use writ_evidence::evidence::TestStatus;
use writ_evidence::sample::{Population, draw_sample};

use crate::attacks::{assert_detected, run_script};
use crate::lake::Lake;
use crate::pack::{Pack, export_options};

#[test]
fn the_sample_quarter_reports_exactly_its_planted_exceptions() {
    let (pack, evidence) = Pack::sample_quarter(false);
    let found = |id: &str| {
        let outcome = evidence.result(id).expect(id);
        let items: Vec<&str> = outcome.findings.items.iter().map(String::as_str).collect();
        format!("{} of {}", items.join(","), outcome.findings.cases)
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
    assert_eq!(
        (evidence.integrity_errors.as_slice(), evidence.completeness_gaps().len()),
        (&[][..], 0)
    );
    assert_eq!(evidence.unknown_leavers, ["stranger"]);
    let report = pack.read_text("report.html");
    let top = report.rfind("</dl>").map(|end| &report[..end]).expect("its first lines");
    for words in [
        "2026-04-01 to 2026-07-01",
        "<dt>Organization</dt><dd>Acme, Inc.</dd>",
        "<dt>System</dt><dd>Databases accessed through Writ</dd>",
        "<dt>Prepared by</dt><dd>user:erin, on 2026-07-02</dd>",
        "Exceptions noted.</span> 5 of 11 control tests passed, and 6 failed with 6 exceptions.",
        "Connection without TLS (1). Section 1 has the details. Management has responded to 0 of 6.",
        "Databases: shop. Activity: 4 accounts",
        "Complete</span>. Signed checkpoints cover 180 audit records from 2 sources",
        "<dt>Out of scope</dt><dd>Controls CC6.4, CC6.5,",
        "the databases counted 3 connections and Writ opened 3.",
    ] {
        assert!(top.contains(words), "{words} in {top}");
    }
}

#[test]
fn sql_text_and_values_are_exported_only_on_request() {
    let everything = |pack: &Pack| {
        let decoded = |line: &str| {
            let line: serde_json::Value = serde_json::from_str(line).expect("a line");
            let record = line["record"].as_str().unwrap_or_default();
            let bytes = base64::engine::general_purpose::STANDARD.decode(record).expect("Base64");
            String::from_utf8_lossy(&bytes).into_owned()
        };
        let files: String = pack.0.keys().map(|name| pack.read_text(name)).collect();
        files + &pack.read_text("records.jsonl.gz").lines().map(decoded).collect::<String>()
    };
    let (without, _) = Pack::sample_quarter(false);
    assert!(!everything(&without).contains("quux-4711"));
    let not_proven = "Redacted records</span>: 2 approval requests.";
    assert!(without.read_text("report.html").contains(not_proven), "beside that all are there");
    assert!(without.read_text("results.json").contains("2 approval requests"));
    assert_eq!(without.verify().findings, []);
    let (with, evidence) = Pack::sample_quarter(true);
    assert!(everything(&with).contains("quux-4711"), "the control");
    assert_eq!(evidence.counts.redacted, 0, "and then all is proven");
    assert!(
        evidence.describe_redactions().is_empty()
            && !with.read_text("report.html").contains("Redacted records")
    );
    assert_eq!(with.verify().findings, []);
}

#[test]
fn slow_detachable_records_verify_with_and_without_their_sql_text() {
    let (lake, first, last) = Lake::sample_quarter();
    for with_text in [false, true] {
        let (pack, evidence) =
            Pack::export(&lake, &first, &last, &export_options(with_text), [].into());
        assert_eq!(pack.verify().findings, []);
        let (code, text) = run_script(&pack, &[]);
        assert_eq!(code, 0, "{text}");
        let statements = pack.read_text("populations/statements.jsonl.gz");
        assert_eq!(statements.contains("quux-4711"), with_text);
        assert_eq!(evidence.counts.stripped > 30, !with_text);
        // Those are of the control plane.
        let left = usize::from(!with_text);
        assert_eq!(
            evidence.describe_redactions().len(),
            left,
            "{:?}",
            evidence.describe_redactions()
        );
        // Neither checker takes another text, nor another record beside the hash of one.
        let mut forged = pack.clone();
        let records = pack.read_text("records.jsonl.gz");
        let (line, bytes) = records.lines().find_map(parse_detachable_line).expect("a statement");
        let mut other = bytes.clone();
        *other.last_mut().expect("a byte") ^= 1;
        let leaf = writ_audit::merkle::leaf_hash(&bytes).to_string();
        let encoded = base64::engine::general_purpose::STANDARD.encode(other);
        let mut value: serde_json::Value = serde_json::from_str(line).expect("a line");
        value["record"] = encoded.into();
        forged.set_file("records.jsonl.gz", &records.replace(line, &value.to_string()));
        assert!(!forged.verify().findings.is_empty());
        assert_eq!(run_script(&forged, &[]).0, 1);
        let engine = base64::engine::general_purpose::STANDARD;
        if let Some(bare) = writ_audit::detachable::strip_detachable_section(&bytes) {
            value["record"] = engine.encode(bare).into();
            forged.set_file("records.jsonl.gz", &records.replace(line, &value.to_string()));
            forged.rehash_manifest();
            assert_detected("a text taken out", &forged, "populations/statements.jsonl.gz", "");
        }
        let value = serde_json::json!({"index": value["index"], "hash": leaf, "record": engine.encode(&bytes)});
        forged.set_file("records.jsonl.gz", &records.replace(line, &value.to_string()));
        let findings: Vec<_> = forged.verify().findings.iter().map(ToString::to_string).collect();
        assert!(
            findings.iter().any(|finding| finding.contains("does not match its hash")),
            "{findings:?}"
        );
        assert!(run_script(&forged, &[]).1.contains("does not match its hash"));
    }
}

#[test]
fn a_pack_exported_with_sql_text_reports_records_whose_text_was_erased() {
    let (mut lake, first, last) = Lake::sample_quarter();
    let export =
        |lake: &Lake| Pack::export(lake, &first, &last, &export_options(true), [].into()).0;
    let says = "Records without SQL text and values: 1";
    assert!(!export(&lake).read_text("report.html").contains(says), "the control");
    let of_period = lake.records.iter_mut().filter(|it| it.index >= first.content.tree_size);
    let mut all = of_period.filter_map(|stored| stored.bytes.as_mut());
    let bytes = all
        .find(|bytes| writ_audit::detachable::strip_detachable_section(bytes).is_some())
        .expect("a statement");
    *bytes = writ_audit::detachable::hashed_part(bytes).to_vec();
    let pack = export(&lake);
    assert_eq!(pack.verify().findings, []);
    assert!(pack.read_text("report.html").contains(says));
    let (code, text) = run_script(&pack, &[]);
    assert!(code == 0 && text.contains("records lack their SQL text and values"), "{text}");
}

/// Returns a line of `records.jsonl.gz` and its record bytes if the record was written with a
/// detachable section.
fn parse_detachable_line(line: &str) -> Option<(&str, Vec<u8>)> {
    let value: serde_json::Value = serde_json::from_str(line).expect("a line");
    let bytes = base64::engine::general_purpose::STANDARD.decode(value["record"].as_str()?);
    let bytes = bytes.expect("Base64");
    let is_detachable =
        writ_audit::detachable::is_detachable_stripped(writ_audit::detachable::hashed_part(&bytes));
    is_detachable.then_some((line, bytes))
}

#[test]
fn the_same_records_give_the_same_pack() {
    assert_eq!(Pack::sample_quarter(false).0, Pack::sample_quarter(false).0);
}

#[test]
fn a_period_that_the_records_do_not_cover_is_not_complete() {
    let (lake, first, last) = crate::lake::Lake::sample_quarter();
    let mut setup = export_options(false);
    setup.settings.period_end = crate::lake::hours_after("2026-07-02", 0);
    let (_, evidence) = Pack::export(&lake, &first, &last, &setup, [].into());
    let late = "a gateway has not reported since the period ended (edge-1)";
    let unreconciled = "connection counts could not be reconciled (shop 2026-07-01)";
    let unread = "a connection counter has not been read since the period ended (shop)";
    assert_eq!(evidence.completeness_gaps(), [late, unreconciled, unread]);
}

#[test]
fn the_report_says_when_an_exception_happened() {
    let report = Pack::sample_quarter(false).0.read_text("report.html");
    for row in [
        "Connection without TLS</td><td>user:ada</td><td>2026-04-02 00:00:02</td><td>Database shop, from 10.0.0.7:50000 (session c2)",
        "user:dana</td><td>2026-04-02 00:01:11</td><td>Request apr-2, approved by user:dana",
        "user:gone</td><td>2026-06-10</td><td>Last day 2026-06-09; account not disabled until 2026-06-11 09:00:02",
        "user:ada</td><td>2026-04-02 00:01:03</td><td>Database shop: select (statement in-clear)",
    ] {
        assert!(report.contains(row), "{row} in {report}");
    }
}

#[test]
fn accounts_too_young_for_a_review_do_not_pass_the_review_test() {
    let mut lake = Lake::starting_on("2026-03-31T20:00");
    let first = lake.sign_checkpoint();
    lake.advance_to("2026-07-02");
    let last = lake.sign_checkpoint();
    let (pack, evidence) = Pack::export(&lake, &first, &last, &export_options(false), [].into());
    let reviewed = evidence.result("reviewed").expect("a result");
    assert_eq!((reviewed.status, reviewed.findings.cases), (TestStatus::NotTested, 0));
    assert_eq!(run_script(&pack, &[]).0, 0);
}

#[test]
fn samples_are_deterministic_and_carry_inclusion_proofs_and_approval_checks() {
    let (pack, _) = Pack::sample_quarter(false);
    let evidence = pack.verify().evidence.expect("it is read");
    let draw = |seed, size| {
        draw_sample(&pack, &evidence, Population::Statements, seed, size).expect("drawn")
    };
    let drawn = draw("2026-07-02 A. Auditor", 5);
    assert_eq!((drawn.population, drawn.papers.len()), (33, 5));
    assert!(drawn.papers.iter().all(|paper| paper.is_proven && !paper.proof.is_empty()));
    let (with_text, _) = Pack::sample_quarter(true);
    let all = with_text.verify().evidence.expect("it is read");
    let whole = draw_sample(&with_text, &all, Population::Statements, "x", 5).expect("drawn");
    assert!(whole.papers.iter().all(|paper| paper.is_proven));
    assert_eq!(drawn, draw("2026-07-02 A. Auditor", 5), "anybody draws the same");
    let approved = draw_sample(&pack, &evidence, Population::Approved, "x", 9).expect("drawn");
    let mut approvals: Vec<_> = approved
        .papers
        .iter()
        .map(|paper| {
            let approved = paper.approved.as_ref().expect("approved");
            let id = approved.approval.approval_id.to_string();
            (id, approved.is_prior, approved.is_independent, approved.same_digest)
        })
        .collect();
    approvals.sort();
    let paper = |id: &str, by_others| (id.to_owned(), true, by_others, Some(true));
    assert_eq!(approvals, [paper("apr-1", true), paper("apr-2", false)]);
}

#[test]
fn a_confirmation_replaces_an_approver_only_for_an_agent_and_only_if_the_rule_says_so() {
    let mut lake = Lake::starting_on("2026-01-10");
    let first = lake.sign_checkpoint();
    lake.advance_to("2026-04-02");
    lake.add_confirmed_request("by-rule", "agent:bot", 0);
    lake.add_confirmed_request("vote-missing", "agent:bot", 1);
    lake.add_confirmed_request("own-request", "user:dana", 0);
    lake.advance_to("2026-07-01T08:00");
    let last = lake.sign_checkpoint();
    let (pack, evidence) = Pack::export(&lake, &first, &last, &export_options(false), [].into());
    let found = &evidence.result("four-eyes").expect("the test").findings;
    assert_eq!(found.items, ["own-request", "vote-missing"].map(str::to_owned).into());
    assert_eq!((found.cases, evidence.tables.approvals.len()), (2, 3));
    let (code, text) = run_script(&pack, &[]);
    assert_eq!(code, 0, "{text}");
}
