//! What the report says, once for all its forms: HTML, PDF and spreadsheet write the same texts and numbers. Its first lines say the period, the scope,
//! whether it is complete, what was found and what is not shown.

mod dates;
mod facts;
mod html;
mod letters;
mod pdf;
mod sections;
mod sheets;
mod xlsx;

use std::io::{self, Write};

use crate::evidence::Evidence;
pub(crate) use letters::visible;

/// The report for a browser.
pub(crate) const HTML: &str = "report.html";
/// The same on pages.
pub(crate) const PDF: &str = "report.pdf";
/// The same as a workbook, with the begin of each table.
pub(crate) const WORKBOOK: &str = "report.xlsx";

/// How a piece of text is meant.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Tone {
    Plain,
    Strong,
    Good,
    Bad,
    /// Somebody has to look at it.
    Look,
    Soft,
    Code,
}

/// A text in one tone.
#[derive(Debug, Clone, PartialEq, Eq)]
struct Piece {
    tone: Tone,
    text: String,
    /// Where it leads within the pack.
    link: Option<String>,
}

type Line = Vec<Piece>;

fn piece(tone: Tone, text: impl Into<String>) -> Piece {
    Piece { tone, text: text.into(), link: None }
}

fn plain(text: impl Into<String>) -> Line {
    vec![piece(Tone::Plain, text)]
}

/// A cell of a table: what it says, and smaller lines below.
#[derive(Debug, Clone, Default)]
struct Cell {
    text: Line,
    notes: Vec<Line>,
}

impl From<Line> for Cell {
    fn from(text: Line) -> Self {
        Self { text, notes: Vec::new() }
    }
}

#[derive(Debug)]
struct Row {
    /// What links lead to.
    id: Option<&'static str>,
    cells: Vec<Cell>,
}

/// A table; `shares`: how wide each column is, in hundredths of the whole.
#[derive(Debug)]
struct Table {
    head: &'static [&'static str],
    shares: &'static [u8],
    rows: Vec<Row>,
}

#[derive(Debug)]
enum Block {
    Paragraph(Line),
    Commands(&'static str),
    Table(Table),
}

#[derive(Debug)]
struct Section {
    title: String,
    blocks: Vec<Block>,
}

/// All of it.
#[derive(Debug)]
struct Report {
    title: String,
    /// Why nothing in it is to be relied on.
    alarm: Option<String>,
    /// What the databases themselves say.
    lead: Line,
    /// The first lines: a word, and what there is to say about it.
    facts: Vec<(&'static str, Line)>,
    sections: Vec<Section>,
}

impl Report {
    fn new(evidence: &Evidence) -> Self {
        let controls = evidence.setup.framework.controls();
        let alarm = evidence.doubts.first();
        Self {
            title: format!("Access to databases: evidence for {}", controls.title),
            alarm: alarm.map(|doubt| format!("Do not rely on this pack: {doubt}.")),
            lead: facts::lead(evidence),
            facts: facts::facts(evidence),
            sections: sections::sections(evidence, controls),
        }
    }
}

/// Writes one of its forms.
pub(crate) fn write(evidence: &Evidence, name: &str, out: &mut dyn Write) -> io::Result<()> {
    let report = Report::new(evidence);
    match name {
        HTML => out.write_all(html::page(&report).as_bytes()),
        PDF => out.write_all(&pdf::document(&report, &evidence.setup)),
        _ => out.write_all(&sheets::workbook(&report, evidence)?),
    }
}
