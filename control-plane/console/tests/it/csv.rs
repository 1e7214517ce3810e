//! Tests of CSV downloads.

use writ_console::CsvFile;

#[test]
fn formulas_are_disarmed_and_numbers_are_not() {
    let mut file = CsvFile::new(["=a", "b"]);
    file.add_row([Some("-1.5"), None, Some(""), Some(" @SUM(A1)"), Some("-1+\"x\""), Some("\t1")]);
    let expected =
        "\u{feff}\"'=a\",\"b\"\r\n\"-1.5\",,\"\",\"' @SUM(A1)\",\"'-1+\"\"x\"\"\",\"'\t1\"\r\n";
    assert_eq!(file.into_bytes(), expected);
}
