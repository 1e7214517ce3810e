//! Lays out the report as full-width boxes, such as headings, paragraphs and table rows, independent of pagination.

use super::super::summary::INTRODUCTION;
use super::super::{
    ContentBlock, Report, ReportTable, RichText, SummaryField, TableCell, TextStyle, plain_text,
    styled_span,
};
use super::fonts::{BAD, Colour, Font, INK, SOFT, TextPen, text_operators, wrap_text};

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
    space_above: u32,
    space_below: u32,
    /// The height that must remain free below the box on the same page.
    pub(super) keep_free_below: u32,
    /// The color and thickness of the bottom border.
    pub(super) bottom_border: Option<(Colour, u32)>,
    pub(super) background: Option<Colour>,
}

const BARE: BoxStyle = BoxStyle {
    space_above: 0,
    space_below: 0,
    keep_free_below: 0,
    bottom_border: None,
    background: None,
};
const ALARM: BoxStyle =
    BoxStyle { space_above: 800, space_below: 800, background: Some(BAD), ..BARE };
const OPENING: BoxStyle = BoxStyle { space_above: 600, space_below: 900, ..BARE };
const FACT: BoxStyle =
    BoxStyle { space_above: 350, space_below: 350, background: Some(PAPER), ..BARE };
const HEADING: BoxStyle = BoxStyle {
    space_above: 2_000,
    space_below: 300,
    keep_free_below: 8_000,
    bottom_border: Some((INK, 120)),
    ..BARE
};
/// A heading that needs a whole page below it, which forces a page break.
const PAGE_HEADING: BoxStyle =
    BoxStyle { space_above: 0, keep_free_below: super::pages::ROOM, ..HEADING };
const PARAGRAPH: BoxStyle = BoxStyle { space_above: 550, ..BARE };
const ROW: BoxStyle =
    BoxStyle { space_above: 350, space_below: 350, bottom_border: Some((RULE, 60)), ..BARE };
const HEAD: BoxStyle =
    BoxStyle { space_above: 600, space_below: 300, keep_free_below: 4_000, ..ROW };

/// A line of text, positioned relative to its box.
#[derive(Debug, Clone)]
pub(super) struct PlacedText {
    pub(super) x: u32,
    pub(super) y_offset: u32,
    pub(super) operators: String,
}

#[derive(Debug, Clone)]
pub(super) struct LayoutBox {
    pub(super) style: BoxStyle,
    pub(super) height: u32,
    pub(super) texts: Vec<PlacedText>,
    /// The table header to repeat if this box starts a page.
    pub(super) repeated_header: Option<Box<Self>>,
}

impl LayoutBox {
    fn new(style: BoxStyle) -> Self {
        Self {
            style,
            height: style.space_above + style.space_below,
            texts: Vec::new(),
            repeated_header: None,
        }
    }

    /// Adds a column of stacked paragraphs.
    fn with_column<'l>(
        mut self,
        (x, width): (u32, u32),
        texts: impl IntoIterator<Item = (TypeStyle, &'l RichText)>,
    ) -> Self {
        let mut down = self.style.space_above;
        for ((size, plain), text) in texts {
            for line in wrap_text(text, plain, size, width) {
                self.texts.push(PlacedText {
                    x,
                    y_offset: down + size,
                    operators: text_operators(&line, size),
                });
                down += size * 4 / 3;
            }
        }
        self.height = self.height.max(down + self.style.space_below);
        self
    }

    fn full_width(frame: BoxStyle, its: TypeStyle, text: &RichText) -> Self {
        Self::new(frame).with_column((0, INNER), [(its, text)])
    }
}

/// Lays out a page footer.
pub(super) fn layout_footer(text: String) -> LayoutBox {
    LayoutBox::full_width(BARE, NOTE, &plain_text(text))
}

/// Lays out the whole report.
pub(super) fn layout_report(report: &Report) -> Vec<LayoutBox> {
    let alarm = |text: &String| {
        let texts = [((1_050, (Font::Bold, WHITE)), &plain_text(text))];
        LayoutBox::new(ALARM).with_column((INDENT, INNER - 2 * INDENT), texts)
    };
    let mut strips: Vec<LayoutBox> = report.integrity_warning.iter().map(alarm).collect();
    strips.push(LayoutBox::full_width(
        OPENING,
        (1_700, (Font::Bold, INK)),
        &plain_text(&report.title),
    ));
    let heading = |frame, text: String| {
        LayoutBox::full_width(frame, (1_200, (Font::Bold, INK)), &plain_text(text))
    };
    strips.push(LayoutBox::full_width(OPENING, (1_050, BODY.1), &plain_text(INTRODUCTION)));
    strips.extend(report.identification.iter().map(layout_summary_field));
    strips.push(heading(HEADING, "Conclusion".to_owned()));
    strips.push(LayoutBox::full_width(OPENING, (1_050, BODY.1), &report.conclusion));
    strips.extend(report.results.iter().map(layout_summary_field));
    for (number, section) in (1..).zip(&report.sections) {
        let frame = if number == 1 { PAGE_HEADING } else { HEADING };
        strips.push(heading(frame, format!("{number}. {}", section.title)));
        for block in &section.blocks {
            match block {
                ContentBlock::Paragraph(line) => {
                    strips.push(LayoutBox::full_width(PARAGRAPH, BODY, line))
                }
                ContentBlock::Commands(text) => strips.push(layout_code_block(text)),
                ContentBlock::Table(table) => strips.extend(layout_table_rows(table)),
            }
        }
    }
    strips
}

fn layout_summary_field((label, line): &SummaryField) -> LayoutBox {
    let label =
        LayoutBox::new(FACT).with_column((INDENT, WORDS), [((950, NOTE.1), &plain_text(*label))]);
    label.with_column((INDENT + WORDS, INNER - INDENT - WORDS - GAP), [((950, BODY.1), line)])
}

fn layout_code_block(text: &str) -> LayoutBox {
    let lines: Vec<RichText> =
        text.lines().map(|line| vec![styled_span(TextStyle::Code, line)]).collect();
    LayoutBox::new(PARAGRAPH)
        .with_column((INDENT, INNER - INDENT), lines.iter().map(|line| (BODY, line)))
}

fn layout_table_rows(table: &ReportTable) -> Vec<LayoutBox> {
    let places = table.width_percents.iter().scan(0, |x, share| {
        let width = INNER * u32::from(*share) / 100;
        *x += width;
        Some((*x - width, width - GAP))
    });
    let name = |strip: LayoutBox, (place, name): (_, &&str)| {
        strip.with_column(place, [((NOTE.0, (Font::Bold, SOFT)), &plain_text(*name))])
    };
    let head = places.clone().zip(table.header).fold(LayoutBox::new(HEAD), name);
    let head = (!table.header.is_empty()).then_some(head);
    let cell = |strip: LayoutBox, (place, cell): (_, &TableCell)| {
        // Omit links to files, which do not work in print.
        let is_text = |note: &&RichText| !note.iter().all(|piece| piece.link.is_some());
        let notes = cell.notes.iter().filter(is_text).map(|note| (NOTE, note));
        strip.with_column(place, [(BODY, &cell.text)].into_iter().chain(notes))
    };
    let empty = LayoutBox { repeated_header: head.clone().map(Box::new), ..LayoutBox::new(ROW) };
    let rows =
        table.rows.iter().map(|row| places.clone().zip(&row.cells).fold(empty.clone(), cell));
    head.into_iter().chain(rows).collect()
}
