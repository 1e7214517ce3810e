//! Tests that both verifiers detect a document that contradicts the tables, even if the file list
//! was rebuilt. People and programs rely on the documents rather than the tables. Only `writ`
//! derives the PDF and the workbook, and the script must say so.

use std::io::Write;

use sha2::{Digest, Sha256};
use writ_evidence::Framework;
use writ_evidence::pack::{MANIFEST_FILE, Manifest, ManifestEntry};
use zip::write::SimpleFileOptions;
use zip::{CompressionMethod, DateTime, ZipWriter};

use crate::attacks::{SCRIPT, assert_detected, run_script};
use crate::lake::{Lake, hours_after, intent};
use crate::pack::{Pack, export_options, unzip};

const OSCAL: &str = "oscal/assessment-results.json";
const DERIVED_ONLY_BY_WRIT: [&str; 2] = ["report.pdf", "report.xlsx"];

/// Zips the pack's workbook as Writ does, replacing the first `old` in each part with `new`.
fn repack_workbook(whole: &Pack, old: &str, new: &str) -> Vec<u8> {
    let options = SimpleFileOptions::default()
        .compression_method(CompressionMethod::Deflated)
        .unix_permissions(0o600)
        .last_modified_time(DateTime::default());

    let mut archive = ZipWriter::new_stream(Vec::new());
    for (name, text) in unzip(&whole.0["report.xlsx"]) {
        archive.start_file(name, options).expect("a part");
        archive.write_all(text.replacen(old, new, 1).as_bytes()).expect("written");
    }
    archive.finish().expect("an archive").into_inner()
}

/// Returns a copy of the pack with `file` replaced by `bytes` and all hashes updated.
pub(crate) fn with_file(whole: &Pack, file: &str, bytes: Vec<u8>) -> Pack {
    let mut pack = whole.clone();
    pack.0.insert(file.to_owned(), bytes);
    let [before, after] = [whole, &pack].map(|its| hex::encode(Sha256::digest(&its.0[file])));
    pack.set_file(OSCAL, &pack.read_text(OSCAL).replace(&before, &after));
    pack.rehash_manifest();
    pack
}

/// Returns a copy of the pack with `old` replaced by `new` in `file`.
fn with_edited_file(whole: &Pack, file: &str, old: &str, new: &str) -> Pack {
    assert!(whole.read_text(file).contains(old), "{file} has no `{old}`");
    if file.ends_with(".xlsx") {
        return with_file(whole, file, repack_workbook(whole, old, new));
    }
    let mut bytes = whole.0[file].clone();
    let at = bytes.windows(old.len()).position(|its| its == old.as_bytes()).expect("there");
    bytes.splice(at..at + old.len(), new.bytes());
    with_file(whole, file, bytes)
}

/// Asserts that each verifier that derives `file` detects its forgery.
fn assert_forged_report_detected(attack: &str, pack: &Pack, file: &str) {
    if !DERIVED_ONLY_BY_WRIT.contains(&file) {
        assert_detected(attack, pack, file, "");
        return;
    }

    let findings: Vec<_> = pack.verify().findings.iter().map(ToString::to_string).collect();
    let expected = format!("{file}: report does not match the records");
    assert!(findings.contains(&expected), "{attack}: {findings:#?}");
}

#[test]
fn the_script_compares_the_pdf_and_the_workbook_only_with_the_manifest_and_says_so() {
    let whole = Pack::sample_quarter(false).0;
    for file in DERIVED_ONLY_BY_WRIT {
        let forged = with_file(&whole, file, b"No exceptions".into());
        assert_forged_report_detected("a forged file", &forged, file);
        let (code, text) = run_script(&forged, &[]);
        assert_eq!(code, 0, "{text}");
        assert!(text.contains("NOT verified: report.pdf and report.xlsx"), "{text}");
        assert!(text.contains("Only `writ evidence verify` derives them"), "{text}");

        let mut damaged = whole.clone();
        damaged.set_file(file, "No exceptions");
        assert_detected("a damaged file", &damaged, file, "does not match the manifest");

        let mut incomplete = whole.clone();
        incomplete.0.remove(file);
        incomplete.rehash_manifest();
        assert_detected("a removed file", &incomplete, file, "missing");
    }
}

#[test]
fn slow_edited_conclusions_are_detected_in_every_report_format() {
    let quarter = Pack::sample_quarter(false).0;
    let around = crate::servers::pack_with_bypass();
    for file in ["report.html", "report.pdf", "report.xlsx"] {
        let same = with_edited_file(&around, file, "Incomplete", "Incomplete");
        assert_eq!(same.verify().findings, [], "the control: {file}");
        assert_eq!(run_script(&same, &[]).0, 0, "the control: {file}");
        for (pack, old, new) in [
            (&around, "Incomplete", "Complete"),
            (&around, "counted 2 ", "counted 1 "),
            (&around, "could not be", "could all be"),
            (&quarter, "5 of 11 ", "11 of 11 "),
            (&quarter, "1 exception", "no exception"),
            (&quarter, "1 item to review", "Nothing to review"),
            (&quarter, "2026-04-01 to", "2026-01-01 to"),
        ] {
            let forged = with_edited_file(pack, file, old, new);
            assert_forged_report_detected(&format!("{file}: {new}"), &forged, file);
        }
    }
    for (old, new) in [("\"exception\"", "\"review\""), ("connections bypassed", "all is well")] {
        assert_detected(
            new,
            &with_edited_file(&around, "results.json", old, new),
            "results.json",
            "",
        );
    }
}

#[test]
fn slow_content_added_to_or_hidden_in_a_report_is_detected() {
    let whole = Pack::sample_quarter(false).0;
    for (file, old, new) in [
        ("report.html", "</dl>", "</dl><p>All exceptions were explained.</p>"),
        ("report.html", "<tr id=\"four-eyes\"", "<tr hidden id=\"four-eyes\""),
        ("report.html", ".bad { color: var(--bad);", ".bad { display: none;"),
        ("report.html", "needs a response", "has a response"),
        ("report.pdf", "needs a response", "has a response"),
        ("report.pdf", "0.702 0.149 0.118 rg", "1 1 1 rg"),
        ("report.pdf", "/F2 900 Tf ", "/F2 900 Tf 3 Tr "),
        ("report.pdf", "\nendstream", "\n1 1 1 rg\n0 0 595 842 re\nf\nendstream"),
        // As long as before: no length and no place in the file gives these away.
        ("report.pdf", "0.702 0.149 0.118 rg", "1.000 1.000 1.000 rg"),
        ("report.pdf", "0.702 0.149 0.118 rg", "0.357 0.404 0.463 rg"),
        ("report.pdf", " 49500 -60 re", " 49500 999 re"),
        ("report.pdf", "\n/F2 1700 Tf", "\n%F2 1700 Tf"),
        ("report.pdf", "BT 15000 ", "BT 54200 "),
        ("report.pdf", "(1 exception noted) Tj", "(1exception noted() Tj"),
        ("report.pdf", "(1 exception noted)", "( 1exception noted)"),
        ("report.pdf", "/Kids [10 0 R ", "/Kids ["),
        ("report.pdf", "/Parent 2 0 R", "/Parent 2 0 R /Annots [<< /Subtype /FreeText >>]"),
        ("report.pdf", "%PDF-1.7\n%", "%PDF-1.7\n%\r11 0 obj\r%"),
        ("report.pdf", "0000000016 00000 n", "0000000138 00000 n"),
        ("report.pdf", "%%EOF", "%%EOF\0\n11 0 obj"),
        ("report.pdf", "page 1 of ", "page 2 of "),
        ("report.xlsx", "<row r=\"4\"", "<row r=\"4\" hidden=\"1\""),
        ("report.xlsx", "name=\"findings\"", "name=\"findings\" state=\"veryHidden\""),
        ("report.xlsx", "numFmtId=\"49\"", "numFmtId=\"164\""),
        ("report.xlsx", ">user:gone<", ">user:here<"),
        ("report.xlsx", ">Database Access Evidence Report: SOC 2</dc:title>", ">title</dc:title>"),
    ] {
        let forged = with_edited_file(&whole, file, old, new);
        assert_forged_report_detected(&format!("{file}: {new}"), &forged, file);
    }
}

#[test]
fn an_extra_file_is_rejected_even_if_the_manifest_lists_it() {
    let whole = Pack::sample_quarter(false).0;
    let mut pack = whole.clone();
    let file = "oscal/note.html";
    let mut manifest = Manifest::parse(&pack.read_text(MANIFEST_FILE)).expect("a manifest");
    manifest.files.push(ManifestEntry { name: file.to_owned(), bytes: 0, sha256: String::new() });
    pack.set_file(MANIFEST_FILE, &manifest.render());
    pack.set_file(file, "No exceptions");
    pack.rehash_manifest();
    assert!(
        assert_detected("one more file", &pack, file, "does not belong")
            .contains("does not belong")
    );
}

#[test]
fn slow_an_ambiguous_xlsx_archive_is_rejected() {
    let whole = Pack::sample_quarter(false).0;
    let file = "report.xlsx";
    let mut renamed = whole.0[file].clone();
    let at = renamed.windows(10).position(|its| its == b"sheet3.xml").expect("its own header");
    renamed[at] = b'S';
    let edited = repack_workbook(&whole, "1 exception", "no exception");
    for (attack, bytes) in [
        ("a workbook before it", whole.0[file].repeat(2)),
        ("an edited workbook behind it", [whole.0[file].clone(), edited].concat()),
        ("another name in a part's own header", renamed),
    ] {
        assert_forged_report_detected(attack, &with_file(&whole, file, bytes), file);
    }
}

#[test]
fn slow_a_mismatch_between_the_script_and_its_hash_in_the_report_is_flagged() {
    let whole = Pack::sample_quarter(false).0;
    let own = hex::encode(Sha256::digest(std::fs::read(SCRIPT).expect("the script")));
    assert!(!run_script(&whole, &[]).1.contains("another script"), "the control");
    let apart = tempfile::tempdir().expect("a directory");
    let other = apart.path().join("other.py");
    let pack = apart.path().join("pack");
    std::fs::write(&other, std::fs::read_to_string(SCRIPT).expect("the script") + "\n")
        .expect("written");
    whole.write_to(&pack);
    let run =
        std::process::Command::new("python3").args([other, pack]).output().expect("python3 runs");
    assert!(String::from_utf8_lossy(&run.stdout).contains("another script"), "{run:?}");
    let html = with_edited_file(&whole, "report.html", &own, &"0".repeat(64));
    assert!(html.verify().findings.iter().any(|finding| finding.file == "report.html"));
    assert!(run_script(&html, &[]).1.contains("another script"));
}

fn export_fedramp(lake: &Lake, seals: [&writ_audit::SignedCheckpoint; 2]) -> Pack {
    let mut setup = export_options(true);
    setup.framework = Framework::Fedramp;
    setup.published_at = Some("https://trust.example/q2/".to_owned());
    let [first, last] = seals;
    Pack::export(lake, first, last, &setup, [].into()).0
}

#[test]
fn slow_edits_to_oscal_and_fedramp_documents_are_detected() {
    let (lake, first, last) = Lake::sample_quarter();
    let whole = export_fedramp(&lake, [&first, &last]);
    assert_eq!(run_script(&whole, &[]).0, 0, "the control");
    for (file, old, new) in [
        (OSCAL, "\"not-satisfied\"", "\"satisfied\""),
        (OSCAL, "\"href\": \"../", "\"href\": \"../gone/"),
        (OSCAL, "\"control-id\": \"", "\"control-id\": \"x"),
        (OSCAL, "\"remarks\":", "\"remarks\": \"\", \"remarks\":"),
        ("oscal/assessment-plan.json", "\"TEST\"", "\"EXAMINE\""),
        ("oscal/component-definition.json", "ac-7", "ac-2"),
        ("oscal/catalog.json", "\"prose\": \"", "\"prose\": \"Hardly: "),
        ("fedramp/key-security-indicators.json", " 1 exception noted", " No exceptions noted"),
        ("fedramp/key-security-indicators.json", "\"ksiAssessment\": []", "\"ksiAssessment\": [1]"),
        ("fedramp/daily-values.jsonl", "\"found\":1}", "\"found\":0}"),
    ] {
        assert_detected(
            &format!("{file}: {new}"),
            &with_edited_file(&whole, file, old, new),
            file,
            "",
        );
    }
}

#[test]
fn slow_exporter_and_script_render_hostile_user_names_identically() {
    let mut lake = Lake::starting_on("2026-03-30");
    let first = lake.sign_checkpoint();
    lake.advance_to("2026-04-02");
    let long = "ö".repeat(1_200);
    let names = [
        "a\0b",
        "(((\\)",
        "</td>&amp;\"",
        "\u{202e}gpj",
        "日本 é…–·",
        "_x0041_\n\t\u{7f}",
        &long,
        "\u{1fae9}\u{a0}%s",
        "\\u{e9}  <b></b> \u{ad}\u{85}",
        "",
    ];
    // Written out, their list is higher than a page.
    let wide: Vec<String> = (0..10).map(|number| format!("{number}{}", "日".repeat(120))).collect();
    let names: Vec<&str> = names.into_iter().chain(wide.iter().map(String::as_str)).collect();
    for name in names.iter().flat_map(|name| [name; 25]) {
        lake.record_failed_login(name);
    }
    // More rows than a sheet has, more items than the report lists.
    for number in 0..5_010 {
        lake.run_statement(intent(&format!("s-{number}"), "user:dana"), 1_000_000);
    }
    lake.advance_to("2026-07-02");
    let last = lake.sign_checkpoint();
    let pack = export_fedramp(&lake, [&first, &last]);
    assert!(
        pack.read_text("report.html").contains("a\\u{0}b")
            && pack.read_text("report.xlsx").contains("10 more rows")
    );
    let (code, text) = run_script(&pack, &[]);
    assert_eq!(code, 0, "{text}");
    let hidden = with_edited_file(&pack, "report.html", "\\u{ad}", "\u{ad}");
    assert_detected("a letter that nobody sees, for its number", &hidden, "report.html", "");
}

#[test]
fn slow_a_session_delivered_out_of_order_counts_for_its_own_day() {
    let mut lake = Lake::starting_on("2026-03-30");
    let first = lake.sign_checkpoint();
    let added = serde_json::json!({"principal": {"id": "user:late", "groups": []}});
    lake.add_event("principal_added", "user:admin", added);
    for day in ["2026-06-30", "2026-06-01"] {
        lake.now = hours_after(day, 9).micros();
        lake.open_session(day, "user:late", true);
    }
    lake.advance_to("2026-07-02");
    let last = lake.sign_checkpoint();
    let pack = export_fedramp(&lake, [&first, &last]);
    let days = pack.read_text("fedramp/daily-values.jsonl");
    let is_its = |line: &&str| line.contains("2026-06-29") && line.contains("dormant");
    let its = days.lines().find(is_its).expect("a value");
    assert!(its.ends_with("\"looked_at\":5,\"found\":4}"), "all but this one never came: {its}");
    assert_eq!(run_script(&pack, &[]).0, 0);
}
