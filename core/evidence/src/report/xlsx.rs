//! A minimal, deterministic XLSX writer. Strings are always stored as text, never as formulas.

use std::fmt::Write;
use std::io;

use flate2::Crc;
use miniz_oxide::deflate::compress_to_vec;

use super::formatting::escape_invisible;
use crate::moment::{DAY_US, Moment};

/// Maximum number of characters per cell. Spreadsheets allow 32,767.
const CELL_CHARS_MAX: usize = 1_000;
/// Days from a spreadsheet's day 0 to 1970.
const DAYS_BEFORE_1970: i64 = 25_569;
const COMPRESSION_LEVEL: u8 = 6;
const XML_DECLARATION: &str = "<?xml version=\"1.0\" encoding=\"UTF-8\" standalone=\"yes\"?>\n";
const SPREADSHEET_NS: &str = "http://schemas.openxmlformats.org/spreadsheetml/2006/main";
const RELATIONSHIPS_NS: &str =
    "http://schemas.openxmlformats.org/officeDocument/2006/relationships";
const PACKAGE_NS: &str = "http://schemas.openxmlformats.org/package/2006";
const CONTENT_TYPE_PREFIX: &str = "application/vnd.openxmlformats-officedocument.spreadsheetml";

/// The value of a cell.
#[derive(Debug, Clone)]
pub(super) enum SheetCell {
    Empty,
    Text(String),
    Number(serde_json::Number),
    Flag(bool),
    Time(Moment),
    /// A column header.
    Head(&'static str),
    Title(String),
}

/// Cell styles, as indexes into `styles.xml`.
impl SheetCell {
    fn style_index(&self) -> u8 {
        match self {
            Self::Empty | Self::Number(_) | Self::Flag(_) => 0,
            Self::Text(_) => 1,
            Self::Time(_) => 2,
            Self::Head(_) => 3,
            Self::Title(_) => 4,
        }
    }
}

/// A worksheet, filled from top to bottom.
#[derive(Debug)]
pub(super) struct Sheet {
    name: &'static str,
    widths: Vec<u8>,
    has_header: bool,
    rows_xml: String,
    row_count: u32,
}

/// Truncates and escapes text for XML.
fn escape_xml(text: &str) -> String {
    let mut short: String = text.chars().take(CELL_CHARS_MAX).collect();
    if short.len() < text.len() {
        short.push('…');
    }
    // Spreadsheets decode `_x0041_` as a character.
    let text = escape_invisible(&short).replace("_x", "_x005F_x");
    text.replace('&', "&amp;").replace('<', "&lt;").replace('>', "&gt;").replace('"', "&quot;")
}

/// Returns a column name: `A`, `B`, … `Z`, `AA`.
fn column_letters(at: usize) -> String {
    let letter = |at: usize| char::from(b'A' + u8::try_from(at % 26).unwrap_or(0));
    let before = (at >= 26).then(|| letter(at / 26 - 1));
    before.into_iter().chain([letter(at)]).collect()
}

impl Sheet {
    pub(super) fn new(name: &'static str, widths: Vec<u8>) -> Self {
        Self { name, widths, has_header: false, rows_xml: String::new(), row_count: 0 }
    }

    /// Creates a sheet with a frozen header row.
    pub(super) fn with_header(name: &'static str, columns: &[(&'static str, u8)]) -> Self {
        let mut sheet = Self::new(name, columns.iter().map(|(_, width)| *width).collect());
        sheet.add_row(columns.iter().map(|(name, _)| SheetCell::Head(name)));
        sheet.has_header = true;
        sheet
    }

    pub(super) fn add_row(&mut self, cells: impl IntoIterator<Item = SheetCell>) {
        self.row_count += 1;
        let _ = write!(self.rows_xml, "<row r=\"{}\">", self.row_count);

        for (at, cell) in cells.into_iter().enumerate() {
            let place = format!(
                "r=\"{}{}\" s=\"{}\"",
                column_letters(at),
                self.row_count,
                cell.style_index()
            );
            let _ = match &cell {
                SheetCell::Empty => Ok(()),
                SheetCell::Text(text) | SheetCell::Title(text) => {
                    self.write_text_cell(&place, text)
                }
                SheetCell::Head(name) => self.write_text_cell(&place, name),
                SheetCell::Number(number) => {
                    write!(self.rows_xml, "<c {place}><v>{number}</v></c>")
                }
                SheetCell::Flag(is) => {
                    write!(self.rows_xml, "<c {place} t=\"b\"><v>{}</v></c>", u8::from(*is))
                }
                SheetCell::Time(at) => {
                    // Integer arithmetic is reproducible. A billionth of a day is 86.4 µs.
                    let days = at.micros() / DAY_US;
                    let billionths = at.micros() % DAY_US * 5 / 432;
                    let days = days + DAYS_BEFORE_1970;
                    write!(self.rows_xml, "<c {place}><v>{days}.{billionths:09}</v></c>")
                }
            };
        }

        self.rows_xml.push_str("</row>");
    }

    fn write_text_cell(&mut self, place: &str, text: &str) -> std::fmt::Result {
        let text = escape_xml(text);
        write!(
            self.rows_xml,
            "<c {place} t=\"inlineStr\"><is><t xml:space=\"preserve\">{text}</t></is></c>"
        )
    }

    fn to_xml(&self) -> String {
        let pane =
            "<pane ySplit=\"1\" topLeftCell=\"A2\" activePane=\"bottomLeft\" state=\"frozen\"/>";
        let pane = if self.has_header { pane } else { "" };
        let width = |(at, width): (usize, &u8)| {
            format!("<col min=\"{at}\" max=\"{at}\" width=\"{width}\" customWidth=\"1\"/>")
        };
        let widths: String = (1..).zip(&self.widths).map(width).collect();
        let last = column_letters(self.widths.len().saturating_sub(1));
        let filter = if self.has_header {
            format!("<autoFilter ref=\"A1:{last}{}\"/>", self.row_count)
        } else {
            String::new()
        };
        format!(
            "{XML_DECLARATION}<worksheet xmlns=\"{SPREADSHEET_NS}\"><sheetViews><sheetView workbookViewId=\"0\">{pane}</sheetView></sheetViews><cols>{widths}</cols><sheetData>{}</sheetData>{filter}</worksheet>",
            self.rows_xml
        )
    }
}

/// Returns the XLSX file.
pub(super) fn build_xlsx(title: &str, made_at: Moment, sheets: &[Sheet]) -> io::Result<Vec<u8>> {
    let mut zip = Zip::default();
    let numbers = || (1..).zip(sheets);
    let all = |line: fn((usize, &Sheet)) -> String| numbers().map(line).collect::<String>();

    let types = all(|(at, _)| {
        format!(
            "<Override PartName=\"/xl/worksheets/sheet{at}.xml\" ContentType=\"{CONTENT_TYPE_PREFIX}.worksheet+xml\"/>"
        )
    });
    zip.add_zip_entry("[Content_Types].xml", &format!(
        "{XML_DECLARATION}<Types xmlns=\"{PACKAGE_NS}/content-types\"><Default Extension=\"rels\" ContentType=\"application/vnd.openxmlformats-package.relationships+xml\"/><Default Extension=\"xml\" ContentType=\"application/xml\"/><Override PartName=\"/xl/workbook.xml\" ContentType=\"{CONTENT_TYPE_PREFIX}.sheet.main+xml\"/>{types}<Override PartName=\"/xl/styles.xml\" ContentType=\"{CONTENT_TYPE_PREFIX}.styles+xml\"/><Override PartName=\"/docProps/core.xml\" ContentType=\"application/vnd.openxmlformats-package.core-properties+xml\"/></Types>"
    ))?;
    zip.add_zip_entry("_rels/.rels", &format!(
        "{XML_DECLARATION}<Relationships xmlns=\"{PACKAGE_NS}/relationships\"><Relationship Id=\"rId1\" Type=\"{RELATIONSHIPS_NS}/officeDocument\" Target=\"xl/workbook.xml\"/><Relationship Id=\"rId2\" Type=\"{PACKAGE_NS}/relationships/metadata/core-properties\" Target=\"docProps/core.xml\"/></Relationships>"
    ))?;

    let made = made_at.to_string();
    let made = made.get(..19).unwrap_or_default();
    zip.add_zip_entry("docProps/core.xml", &format!(
        "{XML_DECLARATION}<cp:coreProperties xmlns:cp=\"{PACKAGE_NS}/metadata/core-properties\" xmlns:dc=\"http://purl.org/dc/elements/1.1/\" xmlns:dcterms=\"http://purl.org/dc/terms/\" xmlns:xsi=\"http://www.w3.org/2001/XMLSchema-instance\"><dc:title>{}</dc:title><dcterms:created xsi:type=\"dcterms:W3CDTF\">{made}Z</dcterms:created></cp:coreProperties>",
        escape_xml(title)
    ))?;

    let names = all(|(at, sheet)| {
        format!("<sheet name=\"{}\" sheetId=\"{at}\" r:id=\"rId{at}\"/>", sheet.name)
    });
    zip.add_zip_entry("xl/workbook.xml", &format!(
        "{XML_DECLARATION}<workbook xmlns=\"{SPREADSHEET_NS}\" xmlns:r=\"{RELATIONSHIPS_NS}\"><sheets>{names}</sheets></workbook>"
    ))?;

    let links = all(|(at, _)| {
        format!(
            "<Relationship Id=\"rId{at}\" Type=\"{RELATIONSHIPS_NS}/worksheet\" Target=\"worksheets/sheet{at}.xml\"/>"
        )
    });
    let styles = sheets.len() + 1;
    zip.add_zip_entry("xl/_rels/workbook.xml.rels", &format!(
        "{XML_DECLARATION}<Relationships xmlns=\"{PACKAGE_NS}/relationships\">{links}<Relationship Id=\"rId{styles}\" Type=\"{RELATIONSHIPS_NS}/styles\" Target=\"styles.xml\"/></Relationships>"
    ))?;

    zip.add_zip_entry("xl/styles.xml", &styles_xml())?;
    for (at, sheet) in numbers() {
        zip.add_zip_entry(&format!("xl/worksheets/sheet{at}.xml"), &sheet.to_xml())?;
    }
    zip.finish()
}

/// Returns the styles: plain, wrapped text, time, header and title.
fn styles_xml() -> String {
    let font = |more: &str, size: u8| {
        format!("<font>{more}<sz val=\"{size}\"/><name val=\"Calibri\"/></font>")
    };
    let plain = font("", 11);
    let bold = font("<b/>", 11);
    let title = font("<b/>", 15);

    let top = "<alignment vertical=\"top\"/>";
    let look = |format: u8, font: u8, fill: u8, align: &str| {
        format!(
            "<xf numFmtId=\"{format}\" fontId=\"{font}\" fillId=\"{fill}\" borderId=\"0\" xfId=\"0\" applyNumberFormat=\"1\" applyFont=\"1\" applyFill=\"1\" applyAlignment=\"1\">{align}</xf>"
        )
    };
    let looks = [
        look(0, 0, 0, top),
        look(49, 0, 0, "<alignment vertical=\"top\" wrapText=\"1\"/>"),
        look(164, 0, 0, top),
        look(49, 1, 2, ""),
        look(49, 2, 0, ""),
    ];

    format!(
        "{XML_DECLARATION}<styleSheet xmlns=\"{SPREADSHEET_NS}\"><numFmts count=\"1\"><numFmt numFmtId=\"164\" formatCode=\"yyyy\\-mm\\-dd\\ hh:mm:ss\"/></numFmts><fonts count=\"3\">{plain}{bold}{title}</fonts><fills count=\"3\"><fill><patternFill patternType=\"none\"/></fill><fill><patternFill patternType=\"gray125\"/></fill><fill><patternFill patternType=\"solid\"><fgColor rgb=\"FFF2F4F7\"/></patternFill></fill></fills><borders count=\"1\"><border><left/><right/><top/><bottom/><diagonal/></border></borders><cellStyleXfs count=\"1\"><xf numFmtId=\"0\" fontId=\"0\" fillId=\"0\" borderId=\"0\"/></cellStyleXfs><cellXfs count=\"5\">{}</cellXfs><cellStyles count=\"1\"><cellStyle name=\"Normal\" xfId=\"0\" builtinId=\"0\"/></cellStyles></styleSheet>",
        looks.concat()
    )
}

/// A ZIP archive (PKWARE APPNOTE 6.3) with fixed timestamps.
#[derive(Debug, Default)]
struct Zip {
    out: Vec<u8>,
    central_directory: Vec<u8>,
    count: u16,
}

/// 1 January 1980, the earliest ZIP date.
const ZIP_EPOCH_DATE: u32 = 0x0021_0000;
const DEFLATE: u16 = 8;
const ZIP_VERSION: u16 = 20;
const ZIP_UTF8_FLAG: u16 = 1 << 11;

fn len_as_u32(of: &[u8]) -> io::Result<u32> {
    u32::try_from(of.len()).map_err(|_| io::Error::other("a workbook has no room for so much"))
}

impl Zip {
    fn add_zip_entry(&mut self, name: &str, text: &str) -> io::Result<()> {
        let mut crc = Crc::new();
        let packed = compress_to_vec(text.as_bytes(), COMPRESSION_LEVEL);
        crc.update(text.as_bytes());
        let at = len_as_u32(&self.out)?;

        // These fields appear in both the local header and the central directory.
        let mut common = Vec::new();
        [ZIP_VERSION, ZIP_UTF8_FLAG, DEFLATE]
            .iter()
            .for_each(|part| common.extend(part.to_le_bytes()));
        let sizes = [ZIP_EPOCH_DATE, crc.sum(), len_as_u32(&packed)?, len_as_u32(text.as_bytes())?];
        sizes.iter().for_each(|part| common.extend(part.to_le_bytes()));
        common.extend(u16::try_from(name.len()).map_err(io::Error::other)?.to_le_bytes());
        common.extend([0; 2]);

        self.out.extend(b"PK\x03\x04");
        self.out.extend(&common);
        self.out.extend(name.as_bytes());
        self.out.extend(packed);

        self.central_directory.extend(b"PK\x01\x02");
        self.central_directory.extend(ZIP_VERSION.to_le_bytes());
        self.central_directory.extend(common);
        self.central_directory.extend([0; 10]);
        self.central_directory.extend(at.to_le_bytes());
        self.central_directory.extend(name.as_bytes());

        self.count += 1;
        Ok(())
    }

    fn finish(mut self) -> io::Result<Vec<u8>> {
        let at = len_as_u32(&self.out)?;
        let size = len_as_u32(&self.central_directory)?;
        let count = self.count.to_le_bytes();
        self.out.extend(&self.central_directory);
        self.out.extend(b"PK\x05\x06\0\0\0\0");
        self.out.extend([count, count].concat());
        self.out.extend([size, at].iter().flat_map(|part| part.to_le_bytes()));
        self.out.extend([0; 2]);
        Ok(self.out)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn column_letters_and_dates_are_encoded_and_formulas_stay_plain_text() {
        assert_eq!([0, 25, 26, 51, 52].map(column_letters), ["A", "Z", "AA", "AZ", "BA"]);
        assert_eq!(escape_xml("=A<\u{0}_x0041_"), "=A&lt;\\u{0}_x005F_x0041_");
        let mut sheet = Sheet::new("a", vec![9]);
        let noon: Moment = "2026-07-01T12:00".parse().expect("a time");
        sheet.add_row([SheetCell::Time(noon), SheetCell::Text("=1+1".to_owned())]);
        assert!(sheet.rows_xml.contains("<v>46204.500000000</v>"), "{}", sheet.rows_xml);
        sheet.add_row([SheetCell::Time(noon.plus_micros(DAY_US / 2 - 1))]);
        assert!(
            sheet.rows_xml.contains("<v>46204.999999999</v>"),
            "the end of a day: {}",
            sheet.rows_xml
        );
        assert!(sheet.rows_xml.contains("t=\"inlineStr\"><is><t xml:space=\"preserve\">=1+1</t>"));
    }
}
