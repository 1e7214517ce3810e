//! Compatibility with earlier formats. Each archive was exported by the last version that wrote its format.
//! `format-1.tar.gz` is the test quarter, and `format-3.tar.gz` has one confirmed request.

use std::io::Read;

use flate2::read::GzDecoder;

use crate::attacks::{found, script};
use crate::pack::Pack;
use crate::words::with_file;

const TAR_BLOCK_BYTES: usize = 512;

fn fixture() -> Pack {
    unpack(include_bytes!("format-1.tar.gz"))
}

fn unpack(archive: &[u8]) -> Pack {
    let mut tar = Vec::new();
    GzDecoder::new(archive).read_to_end(&mut tar).expect("gzip");
    let field = |bytes: &[u8]| String::from_utf8_lossy(bytes).trim_end_matches('\0').to_owned();
    let (mut pack, mut rest) = (Pack::default(), tar.as_slice());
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
    let pack = fixture();
    assert!(pack.text("manifest.json").contains("\"format\": 1,"));
    assert_eq!(pack.verify().findings, []);
    let (code, text) = script(&pack, &[]);
    assert_eq!(code, 0, "{text}");
}

#[test]
fn a_tampered_format_1_pack_fails() {
    for (file, old, new, is_rehashed) in [
        ("report.html", "1 exception<", "no exception<", false),
        ("records.jsonl.gz", "\"index\":120,", "\"index\":121,", true),
        ("populations/statements.jsonl.gz", "user:ada", "user:bob", true),
        ("results.json", "\"apr-2\"", "", true),
        ("results.json", "\"cases\": 33", "\"cases\": 34", true),
    ] {
        let mut pack = fixture();
        assert!(pack.text(file).contains(old), "{old}");
        pack.put(file, &pack.text(file).replace(old, new));
        if is_rehashed {
            pack.list_anew();
        }
        found(old, &pack, file, "");
    }
}

#[test]
fn only_the_script_re_creates_format_1_documents_and_writ_says_so() {
    let report = fixture().text("report.html").replace("1 exception<", "no exception<");
    let forged = with_file(&fixture(), "report.html", report.into());
    assert!(forged.verify().unverified_files.contains(&"report.html".to_owned()));
    let (code, text) = script(&forged, &[]);
    assert!(code == 1 && text.starts_with("report.html"), "{text}");
    assert_eq!(Pack::quarter(false).0.verify().unverified_files, [""; 0]);
}

#[test]
fn a_current_pack_cannot_pass_as_format_1() {
    let mut pack = Pack::quarter(false).0;
    let manifest = pack.text("manifest.json").replace("\"format\": 6", "\"format\": 1");
    pack.put("manifest.json", &manifest);
    pack.list_anew();
    found("a downgrade", &pack, "manifest.json", "not those of format 1");
}

#[test]
fn a_format_3_pack_verifies_with_the_results_of_its_format() {
    let pack = unpack(include_bytes!("format-3.tar.gz"));
    let report = pack.verify();
    assert_eq!(report.findings, []);
    let evidence = report.evidence.expect("the evidence");
    assert!(evidence.result("four-eyes").expect("the test").found.items.contains("by-rule"));
    let (code, text) = script(&pack, &[]);
    assert_eq!(code, 0, "{text}");
}
