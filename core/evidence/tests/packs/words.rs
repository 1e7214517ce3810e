//! People read the report, not the tables: one that says something else is found by both, also with a new list of files.

use crate::attacks::{found, script};
use crate::pack::Pack;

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
    } else {
        pack.put(file, &whole.text(file).replacen(old, new, 1));
    }
    assert!(whole.text(file).contains(old), "{file} has no `{old}`");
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
