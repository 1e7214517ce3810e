//! Lays out the report as full-width boxes, such as headings, paragraphs and table rows, independent of pagination.

use super::super::summary::INTRODUCTION;
use super::super::{
    ContentBlock, Report, ReportTable, RichText, SummaryField, TableCell, TextStyle, piece, plain,
};
use super::fonts::{BAD, Colour, Font, INK, SOFT, TextPen, drawn, wrapped};

/// The width of a box.
pub(super) const INNER: u32 = 49_500;
/// The gap between columns.
const GAP: u32 = 1_000;
/// The indent of shaded boxes and commands.
const INDENT: u32 = 1_400;
/// The width of the labels on page 1.
const WORDS: u32 = 8_600;

const RULE: Colour = "0.875 0.894 0.918";
const PAPER: Colour = "0.969 0.973 0.98";
const WHITE: Colour = "1 1 1";

/// A font size and the default font and color.
type TypeStyle = (u32, TextPen);
const BODY: TypeStyle = (900, (Font::Regular, INK));
const NOTE: TypeStyle = (760, (Font::Regular, SOFT));

/// The spacing and decoration of a box.
#[derive(Debug, Clone, Copy)]
pub(super) struct BoxStyle {
    above: u32,
    below: u32,
    /// The height that must remain free below the box on the same page.
    pub(super) keep: u32,
    /// The color and thickness of the bottom border.
    pub(super) rule: Option<(Colour, u32)>,
    pub(super) ground: Option<Colour>,
}

const BARE: BoxStyle = BoxStyle { above: 0, below: 0, keep: 0, rule: None, ground: None };
const ALARM: BoxStyle = BoxStyle { above: 800, below: 800, ground: Some(BAD), ..BARE };
const OPENING: BoxStyle = BoxStyle { above: 600, below: 900, ..BARE };
const FACT: BoxStyle = BoxStyle { above: 350, below: 350, ground: Some(PAPER), ..BARE };
const HEADING: BoxStyle =
    BoxStyle { above: 2_000, below: 300, keep: 8_000, rule: Some((INK, 120)), ..BARE };
/// A heading that needs a whole page below it, which forces a page break.
const PAGE_HEADING: BoxStyle = BoxStyle { above: 0, keep: super::pages::ROOM, ..HEADING };
const PARAGRAPH: BoxStyle = BoxStyle { above: 550, ..BARE };
const ROW: BoxStyle = BoxStyle { above: 350, below: 350, rule: Some((RULE, 60)), ..BARE };
const HEAD: BoxStyle = BoxStyle { above: 600, below: 300, keep: 4_000, ..ROW };

/// A line of text, positioned relative to its box.
#[derive(Debug, Clone)]
pub(super) struct PlacedText {
    pub(super) x: u32,
    pub(super) down: u32,
    pub(super) drawn: String,
}

#[derive(Debug, Clone)]
pub(super) struct LayoutBox {
    pub(super) frame: BoxStyle,
    pub(super) height: u32,
    pub(super) texts: Vec<PlacedText>,
    /// The table header to repeat if this box starts a page.
    pub(super) head: Option<Box<Self>>,
}

impl LayoutBox {
    fn new(frame: BoxStyle) -> Self {
        Self { frame, height: frame.above + frame.below, texts: Vec::new(), head: None }
    }

    /// Adds a column of stacked paragraphs.
    fn column<'l>(
        mut self,
        (x, width): (u32, u32),
        texts: impl IntoIterator<Item = (TypeStyle, &'l RichText)>,
    ) -> Self {
        let mut down = self.frame.above;
        for ((size, plain), text) in texts {
            for line in wrapped(text, plain, size, width) {
                self.texts.push(PlacedText { x, down: down + size, drawn: drawn(&line, size) });
                down += size * 4 / 3;
            }
        }
        self.height = self.height.max(down + self.frame.below);
        self
    }

    fn across(frame: BoxStyle, its: TypeStyle, text: &RichText) -> Self {
        Self::new(frame).column((0, INNER), [(its, text)])
    }
}

/// Lays out a page footer.
pub(super) fn footer(text: String) -> LayoutBox {
    LayoutBox::across(BARE, NOTE, &plain(text))
}

/// Lays out the whole report.
pub(super) fn strips(report: &Report) -> Vec<LayoutBox> {
    let alarm = |text: &String| {
        let texts = [((1_050, (Font::Bold, WHITE)), &plain(text))];
        LayoutBox::new(ALARM).column((INDENT, INNER - 2 * INDENT), texts)
    };
    let mut strips: Vec<LayoutBox> = report.alarm.iter().map(alarm).collect();
    strips.push(LayoutBox::across(OPENING, (1_700, (Font::Bold, INK)), &plain(&report.title)));
    let heading =
        |frame, text: String| LayoutBox::across(frame, (1_200, (Font::Bold, INK)), &plain(text));
    strips.push(LayoutBox::across(OPENING, (1_050, BODY.1), &plain(INTRODUCTION)));
    strips.extend(report.identification.iter().map(field));
    strips.push(heading(HEADING, "Conclusion".to_owned()));
    strips.push(LayoutBox::across(OPENING, (1_050, BODY.1), &report.conclusion));
    strips.extend(report.results.iter().map(field));
    for (number, section) in (1..).zip(&report.sections) {
        let frame = if number == 1 { PAGE_HEADING } else { HEADING };
        strips.push(heading(frame, format!("{number}. {}", section.title)));
        for block in &section.blocks {
            match block {
                ContentBlock::Paragraph(line) => {
                    strips.push(LayoutBox::across(PARAGRAPH, BODY, line))
                }
                ContentBlock::Commands(text) => strips.push(commands(text)),
                ContentBlock::Table(table) => strips.extend(rows(table)),
            }
        }
    }
    strips
}

fn field((label, line): &SummaryField) -> LayoutBox {
    let label = LayoutBox::new(FACT).column((INDENT, WORDS), [((950, NOTE.1), &plain(*label))]);
    label.column((INDENT + WORDS, INNER - INDENT - WORDS - GAP), [((950, BODY.1), line)])
}

fn commands(text: &str) -> LayoutBox {
    let lines: Vec<RichText> =
        text.lines().map(|line| vec![piece(TextStyle::Code, line)]).collect();
    LayoutBox::new(PARAGRAPH)
        .column((INDENT, INNER - INDENT), lines.iter().map(|line| (BODY, line)))
}

fn rows(table: &ReportTable) -> Vec<LayoutBox> {
    let places = table.shares.iter().scan(0, |x, share| {
        let width = INNER * u32::from(*share) / 100;
        *x += width;
        Some((*x - width, width - GAP))
    });
    let name = |strip: LayoutBox, (place, name): (_, &&str)| {
        strip.column(place, [((NOTE.0, (Font::Bold, SOFT)), &plain(*name))])
    };
    let head = places.clone().zip(table.head).fold(LayoutBox::new(HEAD), name);
    let head = (!table.head.is_empty()).then_some(head);
    let cell = |strip: LayoutBox, (place, cell): (_, &TableCell)| {
        // Omit links to files, which do not work in print.
        let is_text = |note: &&RichText| !note.iter().all(|piece| piece.link.is_some());
        let notes = cell.notes.iter().filter(is_text).map(|note| (NOTE, note));
        strip.column(place, [(BODY, &cell.text)].into_iter().chain(notes))
    };
    let empty = LayoutBox { head: head.clone().map(Box::new), ..LayoutBox::new(ROW) };
    let rows =
        table.rows.iter().map(|row| places.clone().zip(&row.cells).fold(empty.clone(), cell));
    head.into_iter().chain(rows).collect()
}
