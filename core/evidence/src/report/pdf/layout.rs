//! Lays out the report as full-width boxes, such as headings, paragraphs and table rows, independent of pagination.

use super::super::summary::INTRODUCTION;
use super::super::{
    ContentBlock, Report, ReportTable, RichText, SummaryField, TableCell, TextStyle, plain_text,
    styled_span,
};
use super::fonts::{
    Colour, FAILURE_COLOR, Font, MUTED_COLOR, TEXT_COLOR, TextPen, pdf_operators_for_line,
    wrap_text,
};

/// The width of a box.
pub(super) const CONTENT_WIDTH: u32 = 49_500;
/// The gap between columns.
const COLUMN_GAP: u32 = 1_000;
/// The indent of shaded boxes and commands.
const INDENT: u32 = 1_400;
/// The width of the labels on page 1.
const LABEL_WIDTH: u32 = 8_600;

const BORDER_COLOR: Colour = "0.875 0.894 0.918";
const SHADING_COLOR: Colour = "0.969 0.973 0.98";
const WHITE: Colour = "1 1 1";

/// A font size, and the pen for text without a style of its own.
#[derive(Clone, Copy)]
struct TypeStyle {
    size: u32,
    pen: TextPen,
}

const BODY_TEXT: TypeStyle = TypeStyle { size: 900, pen: TextPen::new(Font::Regular, TEXT_COLOR) };
const NOTE_TEXT: TypeStyle = TypeStyle { size: 760, pen: TextPen::new(Font::Regular, MUTED_COLOR) };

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

const PLAIN_BOX: BoxStyle = BoxStyle {
    space_above: 0,
    space_below: 0,
    keep_free_below: 0,
    bottom_border: None,
    background: None,
};
const ALERT_BOX: BoxStyle =
    BoxStyle { space_above: 800, space_below: 800, background: Some(FAILURE_COLOR), ..PLAIN_BOX };
const OPENING_BOX: BoxStyle = BoxStyle { space_above: 600, space_below: 900, ..PLAIN_BOX };
const SUMMARY_FIELD_BOX: BoxStyle =
    BoxStyle { space_above: 350, space_below: 350, background: Some(SHADING_COLOR), ..PLAIN_BOX };
const HEADING_BOX: BoxStyle = BoxStyle {
    space_above: 2_000,
    space_below: 300,
    keep_free_below: 8_000,
    bottom_border: Some((TEXT_COLOR, 120)),
    ..PLAIN_BOX
};
/// A heading that needs a whole page below it, which forces a page break.
const PAGE_HEADING_BOX: BoxStyle =
    BoxStyle { space_above: 0, keep_free_below: super::pages::CONTENT_HEIGHT, ..HEADING_BOX };
const PARAGRAPH_BOX: BoxStyle = BoxStyle { space_above: 550, ..PLAIN_BOX };
const TABLE_ROW_BOX: BoxStyle = BoxStyle {
    space_above: 350,
    space_below: 350,
    bottom_border: Some((BORDER_COLOR, 60)),
    ..PLAIN_BOX
};
const TABLE_HEADER_BOX: BoxStyle =
    BoxStyle { space_above: 600, space_below: 300, keep_free_below: 4_000, ..TABLE_ROW_BOX };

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
        x: u32,
        width: u32,
        texts: impl IntoIterator<Item = (TypeStyle, &'l RichText)>,
    ) -> Self {
        let mut down = self.style.space_above;
        for (TypeStyle { size, pen }, text) in texts {
            for line in wrap_text(text, pen, size, width) {
                self.texts.push(PlacedText {
                    x,
                    y_offset: down + size,
                    operators: pdf_operators_for_line(&line, size),
                });
                down += size * 4 / 3;
            }
        }
        self.height = self.height.max(down + self.style.space_below);
        self
    }

    fn full_width(frame: BoxStyle, style: TypeStyle, text: &RichText) -> Self {
        Self::new(frame).with_column(0, CONTENT_WIDTH, [(style, text)])
    }
}

/// Lays out a page footer.
pub(super) fn layout_footer(text: String) -> LayoutBox {
    LayoutBox::full_width(PLAIN_BOX, NOTE_TEXT, &plain_text(text))
}

/// Lays out the whole report as a sequence of boxes, from top to bottom.
pub(super) fn layout_report(report: &Report) -> Vec<LayoutBox> {
    // Font sizes are in hundredths of a point.
    let warning_style = TypeStyle { size: 1_050, pen: TextPen::new(Font::Bold, WHITE) };
    let title_style = TypeStyle { size: 1_700, pen: TextPen::new(Font::Bold, TEXT_COLOR) };
    let heading_style = TypeStyle { size: 1_200, pen: TextPen::new(Font::Bold, TEXT_COLOR) };
    let lead_style = TypeStyle { size: 1_050, pen: BODY_TEXT.pen };

    // A warning about the integrity of the audit log precedes everything else.
    let mut boxes = Vec::new();
    if let Some(warning) = &report.integrity_warning {
        let text = plain_text(warning);
        let width = CONTENT_WIDTH - 2 * INDENT;
        let alert = LayoutBox::new(ALERT_BOX).with_column(INDENT, width, [(warning_style, &text)]);
        boxes.push(alert);
    }

    // The first page identifies the report and states its conclusion.
    boxes.push(LayoutBox::full_width(OPENING_BOX, title_style, &plain_text(&report.title)));
    boxes.push(LayoutBox::full_width(OPENING_BOX, lead_style, &plain_text(INTRODUCTION)));
    boxes.extend(report.identification.iter().map(layout_summary_field));

    boxes.push(LayoutBox::full_width(HEADING_BOX, heading_style, &plain_text("Conclusion")));
    boxes.push(LayoutBox::full_width(OPENING_BOX, lead_style, &report.conclusion));
    boxes.extend(report.results.iter().map(layout_summary_field));

    for (number, section) in (1..).zip(&report.sections) {
        // Only the first section starts a new page.
        let box_style = if number == 1 { PAGE_HEADING_BOX } else { HEADING_BOX };
        let heading = plain_text(format!("{number}. {}", section.title));
        boxes.push(LayoutBox::full_width(box_style, heading_style, &heading));
        boxes.extend(section.blocks.iter().flat_map(layout_block));
    }

    boxes
}

/// Lays out one block of a section.
fn layout_block(block: &ContentBlock) -> Vec<LayoutBox> {
    match block {
        ContentBlock::Paragraph(text) => {
            vec![LayoutBox::full_width(PARAGRAPH_BOX, BODY_TEXT, text)]
        }
        ContentBlock::Commands(text) => vec![layout_code_block(text)],
        ContentBlock::Table(table) => layout_table_rows(table),
    }
}

fn layout_summary_field((label, line): &SummaryField) -> LayoutBox {
    let label = LayoutBox::new(SUMMARY_FIELD_BOX).with_column(
        INDENT,
        LABEL_WIDTH,
        [(TypeStyle { size: 950, pen: NOTE_TEXT.pen }, &plain_text(*label))],
    );
    label.with_column(
        INDENT + LABEL_WIDTH,
        CONTENT_WIDTH - INDENT - LABEL_WIDTH - COLUMN_GAP,
        [(TypeStyle { size: 950, pen: BODY_TEXT.pen }, line)],
    )
}

fn layout_code_block(text: &str) -> LayoutBox {
    let lines: Vec<RichText> =
        text.lines().map(|line| vec![styled_span(TextStyle::Code, line)]).collect();
    LayoutBox::new(PARAGRAPH_BOX).with_column(
        INDENT,
        CONTENT_WIDTH - INDENT,
        lines.iter().map(|line| (BODY_TEXT, line)),
    )
}

/// Lays out a table as one box for its header, if it has one, and one box for each row.
fn layout_table_rows(table: &ReportTable) -> Vec<LayoutBox> {
    // Convert the percentages to the left edge and the text width of each column.
    let mut columns = Vec::new();
    let mut next_left = 0;
    for &percent in table.width_percents {
        let width = CONTENT_WIDTH * u32::from(percent) / 100;
        columns.push((next_left, width - COLUMN_GAP));
        next_left += width;
    }

    let header_pen = TextPen::new(Font::Bold, MUTED_COLOR);
    let header_style = TypeStyle { size: NOTE_TEXT.size, pen: header_pen };
    let mut header = LayoutBox::new(TABLE_HEADER_BOX);
    for (&(left, width), &name) in columns.iter().zip(table.header) {
        let text = plain_text(name);
        header = header.with_column(left, width, [(header_style, &text)]);
    }

    // Every row has a copy of the header, which is drawn if the row starts a page.
    let mut boxes = Vec::new();
    let mut row_template = LayoutBox::new(TABLE_ROW_BOX);
    if !table.header.is_empty() {
        row_template.repeated_header = Some(Box::new(header.clone()));
        boxes.push(header);
    }

    for row in &table.rows {
        let mut row_box = row_template.clone();
        for (&(left, width), cell) in columns.iter().zip(&row.cells) {
            row_box = row_box.with_column(left, width, printable_cell_texts(cell));
        }
        boxes.push(row_box);
    }
    boxes
}

/// Returns the text and the notes of `cell`, each with its style.
fn printable_cell_texts(cell: &TableCell) -> Vec<(TypeStyle, &RichText)> {
    let mut texts = vec![(BODY_TEXT, &cell.text)];
    for note in &cell.notes {
        // Omit links to files, which do not work in print.
        let is_only_links = note.iter().all(|piece| piece.link.is_some());
        if !is_only_links {
            texts.push((NOTE_TEXT, note));
        }
    }
    texts
}
