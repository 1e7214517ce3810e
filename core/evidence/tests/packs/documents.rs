//! Tests of the machine-readable documents. They cover errors that the formats' own validators
//! miss, and check that each day's values match a pack of that day.

use serde_json::{Value, json};
use writ_evidence::Framework;
use writ_evidence::checks::TestKind;

use crate::lake::{Lake, hours_after};
use crate::pack::{Pack, export_options};

const RESULTS: &str = "oscal/assessment-results.json";

/// Returns the verifier's findings for `file`.
fn findings_for_file(pack: &Pack, file: &str) -> Vec<String> {
    let verdict = pack.verify();
    let its = verdict.findings.into_iter().filter(|finding| finding.file == file);
    its.map(|finding| finding.reason).collect()
}

#[test]
fn slow_oscal_dangling_links_wrong_hashes_and_unknown_controls_are_rejected() {
    let (whole, _) = Pack::sample_quarter(false);
    assert_eq!(findings_for_file(&whole, RESULTS), [""; 0], "the control");
    let result = "/assessment-results/results/0";
    let link = "/assessment-results/back-matter/resources/0/rlinks/0";
    for (path, value, word) in [
        ("observations/0/relevant-evidence/0/href", json!("#0"), "link `#0` has no target"),
        ("findings/0/related-observations/0/observation-uuid", json!("0"), "`0` has no target"),
        ("observations/0/origins/0/actors/0/actor-uuid", json!("0"), "`0` has no target"),
        ("href", json!("../gone.gz"), "link `../gone.gz` has no target"),
        (
            "hashes/0/value",
            json!("00"),
            "the hash of `../records.jsonl.gz` does not match the file",
        ),
        ("hashes/0/algorithm", json!("sha256"), "`sha256` is not a valid hash algorithm"),
        (
            "reviewed-controls/control-selections/0/include-controls/0/control-id",
            json!("ac-99"),
            "unknown control `ac-99`",
        ),
        ("findings/0/target/target-id", json!("ac-99_obj"), "unknown objective `ac-99_obj`"),
        ("observations/0/methods/0", json!("GUESS"), "`GUESS` is not a valid method"),
        ("observations", json!([]), "neither observations nor findings"),
        ("/assessment-results/metadata/oscal-version", json!("1.9"), "OSCAL 1.9"),
        ("/assessment-results/import-ap/href", json!("plan.json"), "link `plan.json`"),
    ] {
        let mut pack = whole.clone();
        let mut document: Value = serde_json::from_str(&pack.read_text(RESULTS)).expect("JSON");
        let before = match path {
            _ if path.starts_with('/') => String::new(),
            "href" | "hashes/0/value" | "hashes/0/algorithm" => format!("{link}/"),
            _ => format!("{result}/"),
        };
        if path == "observations" {
            document.pointer_mut(&format!("{result}/findings")).expect("there").take();
        }
        *document.pointer_mut(&format!("{before}{path}")).expect(path) = value;
        pack.set_file(RESULTS, &serde_json::to_string_pretty(&document).expect("a text"));
        pack.rehash_manifest();
        let found = findings_for_file(&pack, RESULTS);
        assert!(found.iter().any(|what| what.contains(word)), "{path}: {found:#?}");
    }
}

#[test]
fn oscal_findings_reflect_failed_tests_and_exclude_review_lists() {
    let (pack, evidence) = Pack::sample_quarter(false);
    let document: Value = serde_json::from_str(&pack.read_text(RESULTS)).expect("JSON");
    let result = &document["assessment-results"]["results"][0];
    assert_eq!(result["observations"].as_array().map(Vec::len), Some(evidence.results.len()));
    let state = |objective: &str| {
        let all = result["findings"].as_array().expect("findings");
        let its = all.iter().find(|finding| finding["target"]["target-id"] == objective);
        its.map(|finding| finding["target"]["status"]["state"].as_str().expect("a state"))
    };
    // Dana approved her own request.
    assert_eq!(state("cc8.1_obj"), Some("not-satisfied"));
    assert!(
        evidence.result("bulk").is_some_and(|o| o.kind == TestKind::Review && o.findings.cases > 0)
    );
    assert_eq!(state("c1.1_obj"), None, "lists for people give no finding");
    assert!(result["remarks"].as_str().expect("remarks").contains("Out of scope: CC6.4"));
}

fn export_fedramp(
    lake: &Lake,
    seals: (&writ_audit::SignedCheckpoint, &writ_audit::SignedCheckpoint),
    day: Option<i64>,
) -> (Pack, writ_evidence::Evidence) {
    let mut setup = export_options(false);
    setup.framework = Framework::Fedramp;
    setup.published_at = Some("https://trust.example/q2/".to_owned());
    if let Some(day) = day {
        setup.settings.period_start = hours_after("2026-04-01", 24 * day);
        setup.settings.period_end = hours_after("2026-04-01", 24 * (day + 1));
        setup.settings.outcome_before = setup.settings.period_end;
    }
    let (first, last) = seals;
    Pack::export(lake, first, last, &setup, [].into())
}

#[test]
fn slow_daily_results_match_a_pack_exported_for_that_day() {
    let (lake, first, last) = Lake::sample_quarter();
    let (pack, whole) = export_fedramp(&lake, (&first, &last), None);
    assert_eq!(pack.verify().findings, []);
    assert_eq!(whole.days.len(), 91 * whole.results.len());
    let mut some = 0;
    for day in [0, 1, 2, 70, 71, 72, 89] {
        let (_, alone) = export_fedramp(&lake, (&first, &last), Some(day));
        let at = hours_after("2026-04-01", 24 * day);
        for value in whole.days.iter().filter(|value| value.day == at) {
            let outcome = alone.result(value.test).expect(value.test);
            let place = format!("{} on {}", value.test, at.short());
            assert_eq!(value.found, outcome.findings.items.len() as u64, "{place}");
            if outcome.population != "streams" {
                assert_eq!(value.cases, outcome.findings.cases, "{place}");
            }
            some += value.found;
        }
    }
    assert!(some > 5, "the control: {some}");
}

#[test]
fn fedramp_indicators_link_evidence_and_leave_assessor_fields_empty() {
    let (lake, first, last) = Lake::sample_quarter();
    let (pack, _) = export_fedramp(&lake, (&first, &last), None);
    let record: Value =
        serde_json::from_str(&pack.read_text("fedramp/key-security-indicators.json"))
            .expect("JSON");
    let indicators = record["keySecurityIndicators"].as_array().expect("a list");
    assert_eq!(indicators.len(), 12);
    for indicator in indicators {
        assert_eq!(indicator["ksiAssessment"], json!([]));
        assert_eq!(indicator.get("ksiImplementationStatus"), None);
        let validation_count = indicator["ksiValidation"].as_array().map(Vec::len);
        assert!(validation_count >= Some(2), "{indicator}");
        let place = indicator["ksiEvidence"][0]["evidenceLocation"].as_str().expect("an address");
        assert_eq!(place, "https://trust.example/q2/fedramp/daily-values.jsonl");
    }
}
