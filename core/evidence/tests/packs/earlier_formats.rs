//! Compatibility with earlier formats. Each archive was exported by the last version that wrote its format.
//! `format-1.tar.gz` is the test quarter, and `format-3.tar.gz` has one confirmed request. `format-8.tar.gz` is from
//! a real instance, with an alert, the queries of detection rules and a loopback MCP call. `format-9.tar.gz` is from the example `large`.

use std::io::Read;

use flate2::read::GzDecoder;

use crate::attacks::{assert_detected, run_script};
use crate::pack::Pack;
use crate::words::with_file;

const TAR_BLOCK_BYTES: usize = 512;

fn format_1_pack() -> Pack {
    unpack(include_bytes!("format-1.tar.gz"))
}

fn unpack(archive: &[u8]) -> Pack {
    let mut tar = Vec::new();
    GzDecoder::new(archive).read_to_end(&mut tar).expect("gzip");
    let field = |bytes: &[u8]| String::from_utf8_lossy(bytes).trim_end_matches('\0').to_owned();
    let mut pack = Pack::default();
    let mut rest = tar.as_slice();
    while rest[0] != 0 {
        let (header, content) = rest.split_at(TAR_BLOCK_BYTES);
        let size = usize::from_str_radix(&field(&header[124..136]), 8).expect("an octal size");
        pack.0.insert(field(&header[..100]), content[..size].to_vec());
        rest = &content[size.next_multiple_of(TAR_BLOCK_BYTES)..];
    }
    pack
}

#[test]
fn a_format_1_pack_verifies() {
    let pack = format_1_pack();
    assert!(pack.read_text("manifest.json").contains("\"format\": 1,"));
    assert_eq!(pack.verify().findings, []);
    let (code, text) = run_script(&pack, &[]);
    assert_eq!(code, 0, "{text}");
}

#[test]
fn slow_a_tampered_format_1_pack_fails() {
    for (file, old, new, is_rehashed) in [
        ("report.html", "1 exception<", "no exception<", false),
        ("records.jsonl.gz", "\"index\":120,", "\"index\":121,", true),
        ("populations/statements.jsonl.gz", "user:ada", "user:bob", true),
        ("results.json", "\"apr-2\"", "", true),
        ("results.json", "\"cases\": 33", "\"cases\": 34", true),
    ] {
        let mut pack = format_1_pack();
        assert!(pack.read_text(file).contains(old), "{old}");
        pack.set_file(file, &pack.read_text(file).replace(old, new));
        if is_rehashed {
            pack.rehash_manifest();
        }
        assert_detected(old, &pack, file, "");
    }
}

#[test]
fn a_forged_format_1_report_fails_the_script_and_writ_lists_it_as_unverified() {
    let report = format_1_pack().read_text("report.html").replace("1 exception<", "no exception<");
    let forged = with_file(&format_1_pack(), "report.html", report.into());
    assert!(forged.verify().unverified_files.contains(&"report.html".to_owned()));
    let (code, text) = run_script(&forged, &[]);
    assert!(code == 1 && text.starts_with("report.html"), "{text}");
    assert_eq!(Pack::sample_quarter(false).0.verify().unverified_files, [""; 0]);
}

#[test]
fn a_current_pack_cannot_pass_as_format_1() {
    let mut pack = Pack::sample_quarter(false).0;
    let manifest = pack.read_text("manifest.json").replace("\"format\": 10", "\"format\": 1");
    pack.set_file("manifest.json", &manifest);
    pack.rehash_manifest();
    assert_detected("a downgrade", &pack, "manifest.json", "not those of format 1");
}

#[test]
fn a_format_3_pack_verifies_with_the_results_of_its_format() {
    let pack = unpack(include_bytes!("format-3.tar.gz"));
    let report = pack.verify();
    assert_eq!(report.findings, []);
    let evidence = report.evidence.expect("the evidence");
    assert!(evidence.result("four-eyes").expect("the test").findings.items.contains("by-rule"));
    let (code, text) = run_script(&pack, &[]);
    assert_eq!(code, 0, "{text}");
}

#[test]
fn a_format_8_pack_verifies_without_the_tests_that_came_later() {
    let pack = unpack(include_bytes!("format-8.tar.gz"));
    let report = pack.verify();
    assert_eq!(report.findings, []);
    let evidence = report.evidence.expect("the evidence");
    let items = |test| &evidence.result(test).expect(test).findings.items;
    assert!(items("log-readers").contains("service:writ-detections"));
    assert!(!items("encrypted").is_empty() && !evidence.tables.alerts.is_empty());
    let (code, text) = run_script(&pack, &[]);
    assert_eq!(code, 0, "{text}");
}

#[test]
fn a_format_9_pack_verifies() {
    let pack = unpack(include_bytes!("format-9.tar.gz"));
    assert_eq!(pack.verify().findings, []);
    let (code, text) = run_script(&pack, &[]);
    assert_eq!(code, 0, "{text}");
}
