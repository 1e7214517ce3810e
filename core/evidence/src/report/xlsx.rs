//! Writes sheets as an XLSX file. Strings are always stored as text, never as formulas.
//!
//! Verification compares the file byte for byte, so the same sheets must always give the same bytes.

use rust_xlsxwriter::{
    DocProperties, ExcelDateTime, Format, FormatAlign, Workbook, Worksheet, XlsxError,
};

use super::formatting::escape_invisible;
use crate::moment::Moment;

/// Maximum number of characters per cell, before escaping. Spreadsheets allow 32,767.
const CELL_CHARS_MAX: usize = 1_000;
/// Days from a spreadsheet's day 0 to 1970.
const DAYS_BEFORE_1970: i64 = 25_569;
const BILLION: i64 = 1_000_000_000;
/// The built-in number format `@`, with which a cell stays text when somebody edits it.
const TEXT_NUMBER_FORMAT: u8 = 49;
const HEADER_BACKGROUND: u32 = 0x00F2_F4F7;

/// The value of a cell.
#[derive(Debug, Clone)]
pub(super) enum SheetCell {
    Empty,
    Text(String),
    Number(f64),
    Flag(bool),
    Time(Moment),
    /// A column header.
    Head(&'static str),
    Title(String),
}

/// The format of each kind of cell.
struct CellFormats {
    plain: Format,
    text: Format,
    time: Format,
    head: Format,
    title: Format,
}

impl CellFormats {
    fn new() -> Self {
        let plain = Format::new().set_align(FormatAlign::Top);
        let bold = Format::new().set_num_format_index(TEXT_NUMBER_FORMAT).set_bold();
        Self {
            text: plain.clone().set_num_format_index(TEXT_NUMBER_FORMAT).set_text_wrap(),
            time: plain.clone().set_num_format("yyyy\\-mm\\-dd\\ hh:mm:ss"),
            head: bold.clone().set_background_color(HEADER_BACKGROUND),
            title: bold.set_font_size(15),
            plain,
        }
    }
}

/// A worksheet, filled from top to bottom.
#[derive(Debug)]
pub(super) struct Sheet {
    name: &'static str,
    widths: Vec<u8>,
    has_header: bool,
    rows: Vec<Vec<SheetCell>>,
}

impl Sheet {
    pub(super) fn new(name: &'static str, widths: Vec<u8>) -> Self {
        Self { name, widths, has_header: false, rows: Vec::new() }
    }

    /// Creates a sheet with a frozen header row.
    pub(super) fn with_header(name: &'static str, columns: &[(&'static str, u8)]) -> Self {
        let mut sheet = Self::new(name, columns.iter().map(|(_, width)| *width).collect());
        sheet.add_row(columns.iter().map(|(name, _)| SheetCell::Head(name)));
        sheet.has_header = true;
        sheet
    }

    pub(super) fn add_row(&mut self, cells: impl IntoIterator<Item = SheetCell>) {
        self.rows.push(cells.into_iter().collect());
    }

    fn write_to(&self, out: &mut Worksheet, formats: &CellFormats) -> Result<(), XlsxError> {
        out.set_name(self.name)?;

        let mut last_column = 0;
        for (column, width) in (0..).zip(&self.widths) {
            out.set_column_width(column, *width)?;
            last_column = column;
        }

        let mut last_row = 0;
        for (row, cells) in (0..).zip(&self.rows) {
            for (column, cell) in (0..).zip(cells) {
                write_cell(out, row, column, cell, formats)?;
            }
            last_row = row;
        }

        if self.has_header {
            out.set_freeze_panes(1, 0)?;
            out.autofilter(0, 0, last_row, last_column)?;
        }
        Ok(())
    }
}

/// Writes one cell of a worksheet, in the format for its kind of value.
fn write_cell(
    sheet: &mut Worksheet,
    row: u32,
    column: u16,
    cell: &SheetCell,
    formats: &CellFormats,
) -> Result<(), XlsxError> {
    match cell {
        SheetCell::Empty => {}
        SheetCell::Text(text) => {
            sheet.write_string_with_format(row, column, fit_to_cell(text), &formats.text)?;
        }
        SheetCell::Title(text) => {
            sheet.write_string_with_format(row, column, fit_to_cell(text), &formats.title)?;
        }
        SheetCell::Head(name) => {
            sheet.write_string_with_format(row, column, *name, &formats.head)?;
        }
        SheetCell::Number(number) => {
            sheet.write_number_with_format(row, column, *number, &formats.plain)?;
        }
        SheetCell::Flag(flag) => {
            sheet.write_boolean_with_format(row, column, *flag, &formats.plain)?;
        }
        SheetCell::Time(time) => {
            // A spreadsheet stores a time as a number of days.
            let days = spreadsheet_days(*time);
            sheet.write_number_with_format(row, column, days, &formats.time)?;
        }
    }
    Ok(())
}

/// Truncates text and escapes its invisible characters.
fn fit_to_cell(text: &str) -> String {
    let mut short: String = text.chars().take(CELL_CHARS_MAX).collect();
    if short.len() < text.len() {
        short.push('…');
    }
    escape_invisible(&short)
}

/// Returns a time as days since a spreadsheet's day 0. Rounds down, so that the time stays in its day.
fn spreadsheet_days(at: Moment) -> f64 {
    // A billionth of a day is 86.4 µs.
    let billionths = DAYS_BEFORE_1970 * BILLION + at.micros() * 5 / 432;
    billionths as f64 / BILLION as f64
}

/// Returns the XLSX file.
pub(super) fn build_xlsx(
    title: &str,
    exported_at: Moment,
    sheets: &[Sheet],
) -> Result<Vec<u8>, XlsxError> {
    // The default creation time is the current time. The archive's own timestamps are fixed.
    let created = ExcelDateTime::from_timestamp(exported_at.micros() / 1_000_000)?;
    let properties = DocProperties::new().set_title(title).set_creation_datetime(&created);
    let mut workbook = Workbook::new();
    workbook.set_properties(&properties);

    let formats = CellFormats::new();
    for sheet in sheets {
        sheet.write_to(workbook.add_worksheet(), &formats)?;
    }

    workbook.save_to_buffer()
}

#[cfg(test)]
mod tests {
    use std::io::{Cursor, read_to_string};

    use zip::{DateTime, ZipArchive};

    use super::*;
    use crate::moment::DAY_US;

    fn noon() -> Moment {
        "2026-07-01T12:00".parse().expect("a time")
    }

    fn workbook_with_row(cells: impl IntoIterator<Item = SheetCell>) -> Vec<u8> {
        let mut sheet = Sheet::with_header("a", &[("first", 9), ("second", 20)]);
        sheet.add_row(cells);
        build_xlsx("title", noon(), &[sheet]).expect("a workbook")
    }

    fn read_part(workbook: &[u8], name: &str) -> String {
        let mut archive = ZipArchive::new(Cursor::new(workbook)).expect("an archive");
        let part = archive.by_name(name).expect(name);
        read_to_string(part).expect("a text")
    }

    #[test]
    fn text_is_escaped_and_truncated_and_never_becomes_a_formula() {
        let long = "\u{10ffff}".repeat(40_000);
        let texts = ["=1+1", "{=1+1}", "=A<\u{0}_x0041_", long.as_str()];
        let workbook = workbook_with_row(texts.map(|text| SheetCell::Text(text.to_owned())));

        let strings = read_part(&workbook, "xl/sharedStrings.xml");
        assert!(strings.contains("<t>=1+1</t>") && strings.contains("<t>{=1+1}</t>"));
        assert!(strings.contains("<t>=A&lt;\\u{0}_x005F_x0041_</t>"));
        assert!(strings.contains(&format!("<t>{}</t>", fit_to_cell(&long))));
        assert_eq!(fit_to_cell(&"x".repeat(40_000)), "x".repeat(CELL_CHARS_MAX) + "…");

        let sheet = read_part(&workbook, "xl/worksheets/sheet1.xml");
        assert!(!sheet.contains("</f>"), "{sheet}");
    }

    #[test]
    fn times_are_stored_as_days_and_stay_in_their_day() {
        let end_of_day = noon().plus_micros(DAY_US / 2 - 1);
        let workbook = workbook_with_row([noon(), end_of_day].map(SheetCell::Time));

        let sheet = read_part(&workbook, "xl/worksheets/sheet1.xml");
        assert!(sheet.contains("<v>46204.5</v>"), "{sheet}");
        assert!(sheet.contains("<v>46204.999999999</v>"), "{sheet}");
    }

    #[test]
    fn a_workbook_does_not_depend_on_the_clock_or_on_hash_order() {
        let build = || workbook_with_row((0..50).map(|it| SheetCell::Text(it.to_string())));
        let workbook = build();
        assert_eq!(workbook, build());

        let properties = read_part(&workbook, "docProps/core.xml");
        assert_eq!(properties.matches("2026-07-01T12:00:00Z").count(), 2, "{properties}");

        let mut archive = ZipArchive::new(Cursor::new(workbook)).expect("an archive");
        for index in 0..archive.len() {
            let part = archive.by_index(index).expect("a part");
            assert_eq!(part.last_modified(), Some(DateTime::default()));
        }
    }
}
