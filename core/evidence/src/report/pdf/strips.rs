//! The report as strips that go across a page, one below the other: a title, a paragraph, a row of a table. None knows where it will stand.

use super::super::{Block, Cell, Line, Report, Table, Tone, piece, plain};
use super::letters::{BAD, Colour, Font, INK, Pen, SOFT, drawn, wrapped};

/// How wide a strip is.
pub(super) const INNER: u32 = 49_500;
/// Between two columns.
const GAP: u32 = 1_000;
/// Before what stands on a ground, and before commands.
const INDENT: u32 = 1_400;
/// How wide the words before the first lines are.
const WORDS: u32 = 7_800;

const RULE: Colour = "0.875 0.894 0.918";
const PAPER: Colour = "0.969 0.973 0.98";
const WHITE: Colour = "1 1 1";

/// The size of letters, and what those without a tone are written with.
type Type = (u32, Pen);
const BODY: Type = (900, (Font::Regular, INK));
const NOTE: Type = (760, (Font::Regular, SOFT));

/// What is around the texts of a strip.
#[derive(Debug, Clone, Copy)]
pub(super) struct Frame {
    above: u32,
    below: u32,
    /// So much of what follows has to be on the same page.
    pub(super) keep: u32,
    /// A line at its foot, and how thick it is.
    pub(super) rule: Option<(Colour, u32)>,
    pub(super) ground: Option<Colour>,
}

const BARE: Frame = Frame { above: 0, below: 0, keep: 0, rule: None, ground: None };
const ALARM: Frame = Frame { above: 800, below: 800, ground: Some(BAD), ..BARE };
const OPENING: Frame = Frame { above: 300, below: 800, ..BARE };
const FACT: Frame = Frame { above: 350, below: 350, ground: Some(PAPER), ..BARE };
const HEADING: Frame =
    Frame { above: 2_000, below: 300, keep: 8_000, rule: Some((INK, 120)), ..BARE };
const PARAGRAPH: Frame = Frame { above: 550, ..BARE };
const ROW: Frame = Frame { above: 350, below: 350, rule: Some((RULE, 60)), ..BARE };
const HEAD: Frame = Frame { above: 600, below: 300, keep: 4_000, ..ROW };

/// A line of text: where it begins, how far below the top of its strip it stands, and what draws it.
#[derive(Debug, Clone)]
pub(super) struct Text {
    pub(super) x: u32,
    pub(super) down: u32,
    pub(super) drawn: String,
}

#[derive(Debug, Clone)]
pub(super) struct Strip {
    pub(super) frame: Frame,
    pub(super) height: u32,
    pub(super) texts: Vec<Text>,
    /// What stands above it again where it is the first on a page.
    pub(super) head: Option<Box<Self>>,
}

impl Strip {
    fn new(frame: Frame) -> Self {
        Self { frame, height: frame.above + frame.below, texts: Vec::new(), head: None }
    }

    /// With one more column, which has these texts one below the other.
    fn column<'l>(
        mut self,
        (x, width): (u32, u32),
        texts: impl IntoIterator<Item = (Type, &'l Line)>,
    ) -> Self {
        let mut down = self.frame.above;
        for ((size, plain), text) in texts {
            for line in wrapped(text, plain, size, width) {
                self.texts.push(Text { x, down: down + size, drawn: drawn(&line, size) });
                down += size * 4 / 3;
            }
        }
        self.height = self.height.max(down + self.frame.below);
        self
    }

    fn across(frame: Frame, its: Type, text: &Line) -> Self {
        Self::new(frame).column((0, INNER), [(its, text)])
    }
}

/// What stands at the foot of a page.
pub(super) fn footer(text: String) -> Strip {
    Strip::across(BARE, NOTE, &plain(text))
}

/// All of the report.
pub(super) fn strips(report: &Report) -> Vec<Strip> {
    let alarm = |text: &String| {
        let texts = [((1_050, (Font::Bold, WHITE)), &plain(text))];
        Strip::new(ALARM).column((INDENT, INNER - 2 * INDENT), texts)
    };
    let mut strips: Vec<Strip> = report.alarm.iter().map(alarm).collect();
    strips.push(Strip::across(OPENING, (1_700, (Font::Bold, INK)), &plain(&report.title)));
    strips.push(Strip::across(OPENING, (1_050, BODY.1), &report.lead));
    for (word, line) in &report.facts {
        let word = Strip::new(FACT).column((INDENT, WORDS), [((950, NOTE.1), &plain(*word))]);
        let rest = (INDENT + WORDS, INNER - INDENT - WORDS - GAP);
        strips.push(word.column(rest, [((950, BODY.1), line)]));
    }
    for section in &report.sections {
        strips.push(Strip::across(HEADING, (1_200, (Font::Bold, INK)), &plain(&section.title)));
        for block in &section.blocks {
            match block {
                Block::Paragraph(line) => strips.push(Strip::across(PARAGRAPH, BODY, line)),
                Block::Commands(text) => strips.push(commands(text)),
                Block::Table(table) => strips.extend(rows(table)),
            }
        }
    }
    strips
}

fn commands(text: &str) -> Strip {
    let lines: Vec<Line> = text.lines().map(|line| vec![piece(Tone::Code, line)]).collect();
    Strip::new(PARAGRAPH).column((INDENT, INNER - INDENT), lines.iter().map(|line| (BODY, line)))
}

fn rows(table: &Table) -> Vec<Strip> {
    let places = table.shares.iter().scan(0, |x, share| {
        let width = INNER * u32::from(*share) / 100;
        *x += width;
        Some((*x - width, width - GAP))
    });
    let name = |strip: Strip, (place, name): (_, &&str)| {
        strip.column(place, [((NOTE.0, (Font::Bold, SOFT)), &plain(*name))])
    };
    let head = places.clone().zip(table.head).fold(Strip::new(HEAD), name);
    let head = (!table.head.is_empty()).then_some(head);
    let cell = |strip: Strip, (place, cell): (_, &Cell)| {
        // Paper has no links to files.
        let is_text = |note: &&Line| !note.iter().all(|piece| piece.link.is_some());
        let notes = cell.notes.iter().filter(is_text).map(|note| (NOTE, note));
        strip.column(place, [(BODY, &cell.text)].into_iter().chain(notes))
    };
    let empty = Strip { head: head.clone().map(Box::new), ..Strip::new(ROW) };
    let rows =
        table.rows.iter().map(|row| places.clone().zip(&row.cells).fold(empty.clone(), cell));
    head.into_iter().chain(rows).collect()
}
