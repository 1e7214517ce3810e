//! The report's content model. The HTML, PDF and workbook renderers share it, so they show the same text and numbers.

mod formatting;
mod html;
mod pdf;
mod sections;
mod sheets;
mod summary;
mod xlsx;

use std::io::{self, Write};

pub(crate) use formatting::escape_invisible;

use crate::checks::TestKind;
use crate::evidence::{Evidence, TestResult, TestStatus};

/// The HTML report.
pub(crate) const HTML_FILE: &str = "report.html";
/// The PDF report.
pub(crate) const PDF_FILE: &str = "report.pdf";
/// The workbook, which also has the first rows of each population.
pub(crate) const WORKBOOK_FILE: &str = "report.xlsx";

/// The style of a span of text.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum TextStyle {
    Plain,
    Strong,
    Good,
    Bad,
    /// Needs the reader's attention.
    Look,
    Soft,
    Code,
}

/// A run of text in one style.
#[derive(Debug, Clone, PartialEq, Eq)]
struct TextSpan {
    style: TextStyle,
    text: String,
    /// A link target within the pack.
    link: Option<String>,
}

type RichText = Vec<TextSpan>;

fn styled_span(style: TextStyle, text: impl Into<String>) -> TextSpan {
    TextSpan { style, text: text.into(), link: None }
}

fn plain_text(text: impl Into<String>) -> RichText {
    vec![styled_span(TextStyle::Plain, text)]
}

/// A table cell with optional notes in smaller type.
#[derive(Debug, Clone, Default)]
struct TableCell {
    text: RichText,
    notes: Vec<RichText>,
}

impl From<RichText> for TableCell {
    fn from(text: RichText) -> Self {
        Self { text, notes: Vec::new() }
    }
}

#[derive(Debug)]
struct TableRow {
    /// The row's HTML anchor.
    id: Option<&'static str>,
    cells: Vec<TableCell>,
}

/// A table. `shares` gives the column widths in percent.
#[derive(Debug)]
struct ReportTable {
    header: &'static [&'static str],
    width_percents: &'static [u8],
    rows: Vec<TableRow>,
}

#[derive(Debug)]
enum ContentBlock {
    Paragraph(RichText),
    Commands(&'static str),
    Table(ReportTable),
}

#[derive(Debug)]
struct Section {
    title: String,
    blocks: Vec<ContentBlock>,
}

/// A label and its value on page 1.
type SummaryField = (&'static str, RichText);

/// The content of the report, independent of the output format.
#[derive(Debug)]
struct Report {
    title: String,
    /// A warning shown above the title if the records failed verification.
    integrity_warning: Option<String>,
    identification: Vec<SummaryField>,
    conclusion: RichText,
    results: Vec<SummaryField>,
    /// The numbered sections, which start on page 2.
    sections: Vec<Section>,
}

impl Report {
    fn new(evidence: &Evidence) -> Self {
        let controls = evidence.options.framework.controls();
        let alarm = evidence.integrity_errors.first();
        Self {
            title: format!("Database Access Evidence Report: {}", controls.title),
            integrity_warning: alarm.map(|doubt| format!("Do not rely on this report: {doubt}.")),
            identification: summary::report_identification_fields(evidence),
            conclusion: summary::overall_conclusion(evidence),
            results: summary::result_summary_fields(evidence),
            sections: sections::build_sections(evidence, controls),
        }
    }
}

fn strip_styling(line: &RichText) -> String {
    line.iter().map(|piece| piece.text.as_str()).collect()
}

/// Returns the conclusion without styling.
pub(crate) fn conclusion_text(evidence: &Evidence) -> String {
    strip_styling(&summary::overall_conclusion(evidence))
}

/// Returns a test's result in the words that every document uses.
pub(crate) fn test_result_text(outcome: &TestResult) -> String {
    styled_test_result(outcome).text
}

fn styled_test_result(outcome: &TestResult) -> TextSpan {
    let items = outcome.findings.items.len();
    let tone = match outcome.status {
        TestStatus::NoExceptions => TextStyle::Good,
        TestStatus::ExceptionsNoted => TextStyle::Bad,
        TestStatus::NotTested => TextStyle::Soft,
        TestStatus::ManualReview if items == 0 => TextStyle::Soft,
        TestStatus::Inconclusive | TestStatus::ManualReview => TextStyle::Look,
    };
    styled_span(tone, outcome.status.describe(outcome.kind, items))
}

impl TestStatus {
    /// Returns the result of a test of this `kind` that found `items` items, such as "2 gaps noted".
    #[must_use]
    pub fn describe(self, kind: TestKind, items: usize) -> String {
        match self {
            Self::NoExceptions => "No exceptions noted".to_owned(),
            Self::ExceptionsNoted if kind == TestKind::Completeness => {
                formatting::format_count_with_noun(items, "gap noted", "gaps noted")
            }
            Self::ExceptionsNoted => {
                formatting::format_count_with_noun(items, "exception noted", "exceptions noted")
            }
            Self::Inconclusive => "Inconclusive".to_owned(),
            Self::NotTested => "No occurrences".to_owned(),
            Self::ManualReview if items == 0 => "Nothing to review".to_owned(),
            Self::ManualReview => {
                formatting::format_count_with_noun(items, "item to review", "items to review")
            }
        }
    }
}

/// Renders the report in the format that `name` implies.
pub(crate) fn write_report(evidence: &Evidence, name: &str, out: &mut dyn Write) -> io::Result<()> {
    let report = Report::new(evidence);
    match name {
        HTML_FILE => out.write_all(html::render_page(&report).as_bytes()),
        PDF_FILE => out.write_all(&pdf::render_pdf(&report, &evidence.options)),
        _ => out.write_all(&sheets::build_workbook(&report, evidence)?),
    }
}
