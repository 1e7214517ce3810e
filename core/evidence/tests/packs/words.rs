//! People and their programs read the documents, not the tables: one that says something else is found by both, also with a new list of files.

use sha2::{Digest, Sha256};
use writ_evidence::Framework;
use writ_evidence::pack::{Entry, MANIFEST, Manifest};

use crate::attacks::{found, script};
use crate::lake::{Lake, intent, later};
use crate::pack::{Pack, setup};

const OSCAL: &str = "oscal/assessment-results.json";

/// The same pack with other words in one file.
fn reworded(whole: &Pack, file: &str, old: &str, new: &str) -> Pack {
    let mut pack = whole.clone();
    if file.ends_with(".xlsx") {
        let code = "import io, sys, zipfile\n\
            old, out = zipfile.ZipFile(sys.argv[1]), io.BytesIO()\n\
            with zipfile.ZipFile(out, 'w') as new:\n  \
              for name in old.namelist(): new.writestr(name, old.read(name).decode().replace(*sys.argv[2:], 1))\n\
            sys.stdout.buffer.write(out.getvalue())";
        let workbook = tempfile::NamedTempFile::new().expect("a file");
        std::fs::write(&workbook, &whole.0[file]).expect("written");
        let mut python = std::process::Command::new("python3");
        let run = python.args(["-c", code]).arg(workbook.path()).args([old, new]).output();
        pack.0.insert(file.to_owned(), run.expect("python3 runs").stdout);
    } else if let Some(at) = whole.0[file].windows(old.len()).position(|its| its == old.as_bytes())
    {
        pack.0.get_mut(file).expect("there").splice(at..at + old.len(), new.bytes());
    }
    assert!(whole.text(file).contains(old), "{file} has no `{old}`");
    let [before, after] = [whole, &pack].map(|its| hex::encode(Sha256::digest(&its.0[file])));
    pack.put(OSCAL, &pack.text(OSCAL).replace(&before, &after));
    pack.list_anew();
    pack
}

#[test]
fn a_report_that_says_more_than_the_records_is_found() {
    let (quarter, around) = (Pack::quarter(false).0, crate::servers::gone_around());
    for file in ["report.html", "report.pdf", "report.xlsx"] {
        let same = reworded(&around, file, "Not fully", "Not fully");
        assert_eq!(script(&same, &[]).0, 0, "the control: {file}");
        for (pack, old, new) in [
            (&around, "Not fully", "Yes"),
            (&around, "counted 2 sessions", "counted 1 sessions"),
            (&around, "whether any", "that none"),
            (&quarter, ", found by ", ", found by 1"),
            (&quarter, "1 exception", "no exception"),
            (&quarter, "1 to judge", "nothing to judge"),
            (&quarter, "2026-04-01 to", "2026-01-01 to"),
        ] {
            found(&format!("{file}: {new}"), &reworded(pack, file, old, new), file, "");
        }
    }
    for (old, new) in [("\"exception\"", "\"review\""), ("sessions went around", "all is well")] {
        found(new, &reworded(&around, "results.json", old, new), "results.json", "");
    }
}

#[test]
fn nothing_is_added_to_a_report_or_hidden_in_it() {
    let whole = Pack::quarter(false).0;
    for (file, old, new) in [
        ("report.html", "</dl>", "</dl><p>All exceptions were explained.</p>"),
        ("report.html", "<tr id=\"four-eyes\"", "<tr hidden id=\"four-eyes\""),
        ("report.html", ".bad { color: var(--bad);", ".bad { display: none;"),
        ("report.html", "is to be explained", "has been explained"),
        ("report.pdf", "is to be explained", "has been explained"),
        ("report.pdf", "0.702 0.149 0.118 rg", "1 1 1 rg"),
        ("report.pdf", "/F2 9 Tf\n", "/F2 9 Tf\n3 Tr\n"),
        ("report.pdf", "\nendstream", "\n1 1 1 rg\n0 0 595 842 re\nf\nendstream"),
        // As long as before: no length and no place in the file gives these away.
        ("report.pdf", "0.702 0.149 0.118 rg", "1.000 1.000 1.000 rg"),
        ("report.pdf", " 495 0.6 re", " 495 800 re"),
        ("report.pdf", "BT\n/F2 17 Tf", "%T\n/F2 17 Tf"),
        ("report.pdf", "/Kids [10 0 R ", "/Kids ["),
        ("report.pdf", "/Parent 2 0 R", "/Parent 2 0 R /Annots [<< /Subtype /FreeText >>]"),
        ("report.pdf", "%PDF-1.7\n%", "%PDF-1.7\n%\r11 0 obj\r%"),
        ("report.pdf", "0000000016 00000 n", "0000000138 00000 n"),
        ("report.pdf", "%%EOF", "%%EOF\0\n11 0 obj"),
        ("report.pdf", "(1 of ", "(2 of "),
        ("report.xlsx", "<row r=\"4\">", "<row r=\"4\" hidden=\"1\">"),
        ("report.xlsx", "name=\"found\"", "name=\"found\" state=\"veryHidden\""),
        ("report.xlsx", "numFmtId=\"49\"", "numFmtId=\"164\""),
        ("report.xlsx", ">user:gone<", ">user:here<"),
    ] {
        found(&format!("{file}: {new}"), &reworded(&whole, file, old, new), file, "");
    }
}

#[test]
fn nothing_travels_with_a_pack_that_nobody_has_looked_at() {
    let whole = Pack::quarter(false).0;
    let (mut pack, file) = (whole.clone(), "oscal/note.html");
    let mut manifest = Manifest::parse(&pack.text(MANIFEST)).expect("a manifest");
    manifest.files.push(Entry { name: file.to_owned(), bytes: 0, sha256: String::new() });
    pack.put(MANIFEST, &manifest.render());
    pack.put(file, "No exceptions");
    pack.list_anew();
    assert!(found("one more file", &pack, file, "does not belong").contains("does not belong"));
    let (mut pack, workbook) = (whole.clone(), &whole.0["report.xlsx"]);
    pack.0.insert("report.xlsx".to_owned(), workbook.repeat(2));
    pack.list_anew();
    assert!(found("a workbook before it", &pack, "report.xlsx", "").contains("bytes beside"));
}

fn for_fedramp(lake: &Lake, seals: [&writ_audit::SignedCheckpoint; 2]) -> Pack {
    let mut setup = setup(true);
    setup.framework = Framework::Fedramp;
    setup.published_at = Some("https://trust.example/q2/".to_owned());
    Pack::export(lake, seals.into(), &setup, [].into()).0
}

#[test]
fn documents_for_programs_say_no_more_than_the_records() {
    let (lake, first, last) = Lake::quarter();
    let whole = for_fedramp(&lake, [&first, &last]);
    assert_eq!(script(&whole, &[]).0, 0, "the control");
    for (file, old, new) in [
        (OSCAL, "\"not-satisfied\"", "\"satisfied\""),
        (OSCAL, "\"href\": \"../", "\"href\": \"../gone/"),
        (OSCAL, "\"control-id\": \"", "\"control-id\": \"x"),
        (OSCAL, "\"remarks\":", "\"remarks\": \"\", \"remarks\":"),
        ("oscal/assessment-plan.json", "\"TEST\"", "\"EXAMINE\""),
        ("oscal/component-definition.json", "ac-7", "ac-2"),
        ("oscal/catalog.json", "\"prose\": \"", "\"prose\": \"Hardly: "),
        ("fedramp/key-security-indicators.json", " 1 exceptions", " 0 exceptions"),
        ("fedramp/key-security-indicators.json", "\"ksiAssessment\": []", "\"ksiAssessment\": [1]"),
        ("fedramp/daily-values.jsonl", "\"found\":1}", "\"found\":0}"),
    ] {
        found(&format!("{file}: {new}"), &reworded(&whole, file, old, new), file, "");
    }
}

#[test]
fn whatever_clients_call_themselves_both_write_it_alike() {
    let mut lake = Lake::begin("2026-03-30");
    let first = lake.seal();
    lake.go_on("2026-04-02");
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
    ];
    for name in names.iter().flat_map(|name| [name; 25]) {
        lake.refused(name);
    }
    // More rows than a sheet has, more items than the report lists.
    for number in 0..5_010 {
        lake.ran(intent(&format!("s-{number}"), "user:dana"), 1_000_000);
    }
    lake.go_on("2026-07-02");
    let last = lake.seal();
    let pack = for_fedramp(&lake, [&first, &last]);
    assert!(
        pack.text("report.html").contains("a\\u{0}b")
            && pack.text("report.xlsx").contains("10 more rows")
    );
    let (code, text) = script(&pack, &[]);
    assert_eq!(code, 0, "{text}");
}

#[test]
fn a_session_counts_for_its_day_although_later_ones_came_before_it() {
    let mut lake = Lake::begin("2026-03-30");
    let first = lake.seal();
    let added = serde_json::json!({"principal": {"id": "user:late", "groups": []}});
    lake.event("principal_added", "user:admin", added);
    for day in ["2026-06-30", "2026-06-01"] {
        lake.now = later(day, 9).micros();
        lake.opened(day, "user:late", true);
    }
    lake.go_on("2026-07-02");
    let last = lake.seal();
    let pack = for_fedramp(&lake, [&first, &last]);
    let days = pack.text("fedramp/daily-values.jsonl");
    let is_its = |line: &&str| line.contains("2026-06-29") && line.contains("dormant");
    let its = days.lines().find(is_its).expect("a value");
    assert!(its.ends_with("\"looked_at\":5,\"found\":4}"), "all but this one never came: {its}");
    assert_eq!(script(&pack, &[]).0, 0);
}
