//! Tests that the verifiers trust neither the manifest nor the packaging of the files. A pack's
//! author controls both, and can make the rest consistent with them.

use std::io::Write;

use flate2::{Compression, GzBuilder};
use sha2::{Digest, Sha256};
use writ_evidence::ExportOptions;
use writ_evidence::pack::{MANIFEST_FILE, MANIFEST_HASH_FILE, RECORDS_FILE, manifest_hash};

use crate::attacks::{assert_detected, run_script};
use crate::lake::{Lake, hours_after};
use crate::pack::{Pack, export_options};
use crate::words::with_file;

fn with_edited_manifest(whole: &Pack, old: &str, new: &str) -> Pack {
    let mut pack = whole.clone();
    let text = whole.read_text(MANIFEST_FILE);
    assert!(text.contains(old), "the manifest has no `{old}`");
    let text = text.replacen(old, new, 1);
    pack.set_file(MANIFEST_HASH_FILE, &manifest_hash(&text));
    pack.set_file(MANIFEST_FILE, &text);
    pack
}

#[test]
fn a_pack_of_an_unknown_format_is_refused_with_one_clear_message() {
    let whole = Pack::sample_quarter(false).0;
    let message = "manifest.json: unsupported pack format; verify the pack with the version of Writ that exported it, or export the period again";

    for (old, new) in [
        ("\"format\": 1,", "\"format\": 2,"),
        ("\"format\": 1,", "\"format\": 10, \"unknown\": 0,"),
        // Another format that had the number 1.
        ("\"writ_version\":", "\"made_by\":"),
    ] {
        let pack = with_edited_manifest(&whole, old, new);
        let findings: Vec<_> = pack.verify().findings.iter().map(ToString::to_string).collect();
        assert_eq!(findings, [message], "{new}");
        assert_eq!(run_script(&pack, &[]), (1, format!("{message}\nVerification FAILED.\n")));
    }
}

#[test]
fn slow_malformed_or_altered_manifest_fields_are_rejected() {
    let (whole, evidence) = Pack::sample_quarter(false);
    let bytes = format!("\"bytes\": {},", whole.0[RECORDS_FILE].len());
    let signature = hex::encode(&evidence.checkpoints.last.signature);
    let key = evidence.checkpoints.key.expect("a key").to_string();
    let other_key =
        writ_audit::SigningKey::from_seed(&[9; 32]).expect("a seed").public_key().to_string();
    let entry = format!(
        "\"files\": [\n    {{\n      \"name\": \"{RECORDS_FILE}\",\n      {bytes}\n      \"sha256\": \"{}\"\n    }},",
        hex::encode(Sha256::digest(&whole.0[RECORDS_FILE]))
    );
    for (old, new) in [
        (",\n      \"alert_days\": 7", ""),
        ("\"format\": 1,", "\"format\": 1,\n  \"attested_by\": \"us\","),
        ("\"review_days\": 92", "\"review_days\": \"92\""),
        ("\"with_text\": false", "\"with_text\": 0"),
        ("\"Acme, Inc.\"", "\"\""),
        ("\"Acme, Inc.\"", "\"Other, Inc.\""),
        ("T09:00:00.000000", "T09:00:00.0"),
        ("\"files\": [", &entry),
        (&bytes, "\"bytes\": 1,"),
        (&signature, &format!("{signature}ff")),
        (&key, &other_key),
    ] {
        let pack = with_edited_manifest(&whole, old, new);
        assert_ne!(pack.verify().findings, [], "{new}");
        assert_eq!(run_script(&pack, &[]).0, 1, "{new}");
    }
    let text =
        run_script(&with_edited_manifest(&whole, "\"with_text\": false", "\"with_text\": 0"), &[])
            .1;
    assert!(text.starts_with("manifest.json: file is not in canonical form"), "{text}");
}

#[test]
fn slow_a_pack_built_with_invalid_export_options_is_rejected() {
    let (lake, first, last) = Lake::sample_quarter();
    let changes: [fn(&mut ExportOptions); 6] = [
        |setup| setup.responses = vec![crate::oversight::response("encrypted", "c2", "a\nb")],
        |setup| setup.writ_version.push_str(". All exceptions were accepted"),
        |setup| setup.published_at = Some("javascript:alert(1)".to_owned()),
        |setup| setup.settings.period_start = hours_after("2026-10-01", 0),
        |setup| setup.settings.bulk_rows = -1,
        |setup| {
            setup
                .leavers
                .iter_mut()
                .flatten()
                .for_each(|its| its.returned = Some(hours_after("2026-01-01", 0)))
        },
    ];
    for (number, change) in changes.into_iter().enumerate() {
        let mut setup = export_options(false);
        change(&mut setup);
        let pack = Pack::export(&lake, &first, &last, &setup, [].into()).0;
        assert_detected(&format!("change {number}"), &pack, MANIFEST_FILE, "");
    }
}

#[test]
fn slow_a_forged_report_is_detected_in_a_pack_from_another_writ_version() {
    let (lake, first, last) = Lake::sample_quarter();
    let setup = ExportOptions { writ_version: "writ 9".to_owned(), ..export_options(false) };
    let whole = Pack::export(&lake, &first, &last, &setup, [].into()).0;
    assert_eq!((whole.verify().findings, run_script(&whole, &[]).0), (vec![], 0), "the control");
    let pack = with_file(&whole, "report.html", b"Exceptions: none\n".into());
    assert_detected("another report", &pack, "report.html", "");
    assert!(
        pack.verify().findings.iter().any(|it| it.reason.contains("the version that exported"))
    );
}

#[test]
fn slow_ambiguous_gzip_framing_and_duplicate_json_fields_are_rejected() {
    let whole = Pack::sample_quarter(false).0;
    let packed = |header: GzBuilder, text: &str| {
        let mut packed = header.write(Vec::new(), Compression::best());
        packed.write_all(text.as_bytes()).expect("packed");
        packed.finish().expect("packed")
    };
    for file in [RECORDS_FILE, "populations/statements.jsonl.gz"] {
        let text = whole.read_text(file);
        let plain = |text: &str| packed(GzBuilder::new(), text);
        let (first, rest) = text.split_at(text.find('\n').expect("a line") + 1);
        let same = with_file(&whole, file, plain(&text));
        assert_eq!((same.verify().findings, run_script(&same, &[]).0), (vec![], 0), "the control");
        for (attack, bytes) in [
            ("one more member", [plain(&text), plain(first)].concat()),
            ("in two members", [plain(first), plain(rest)].concat()),
            ("with a name", packed(GzBuilder::new().filename("approvals.jsonl"), &text)),
            ("a field twice", plain(&text.replacen('{', "{\"index\":7,", 1))),
        ] {
            assert_detected(
                &format!("{file}: {attack}"),
                &with_file(&whole, file, bytes),
                file,
                "",
            );
        }
    }
}
