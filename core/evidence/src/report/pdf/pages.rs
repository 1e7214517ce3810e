//! Paginates layout boxes. Offsets run continuously through all pages, so a box taller than a page continues on the
//! next.

use std::fmt::Write;

use super::fonts::Colour;
use super::layout::{INNER, LayoutBox, footer};

const LEFT: u32 = 5_000;
/// The top of the content area, measured from the bottom of the page.
const TOP: u32 = 79_200;
/// The height of the content area.
pub(super) const ROOM: u32 = 73_400;
/// The top of the footer.
const FOOT: u32 = 3_400;

/// The content stream of each page.
#[derive(Debug, Default)]
struct PageStreams(Vec<String>);

impl PageStreams {
    /// Returns the page and the y coordinate for an offset.
    fn at(&mut self, down: u32) -> Option<(&mut String, u32)> {
        let page = usize::try_from(down / ROOM).ok()?;
        self.0.resize(self.0.len().max(page + 1), String::new());
        Some((self.0.get_mut(page)?, TOP - down % ROOM))
    }

    fn fill(&mut self, down: u32, colour: Colour, height: u32) {
        if let Some((page, y)) = self.at(down) {
            let _ = writeln!(page, "{colour} rg {LEFT} {y} {INNER} -{height} re f");
        }
    }

    fn draw(&mut self, strip: &LayoutBox, top: u32) {
        if let Some(colour) = strip.frame.ground {
            self.fill(top, colour, strip.height.min(ROOM));
        }
        for text in &strip.texts {
            if let Some((page, y)) = self.at(top + text.down) {
                page.push_str(&line(text.x, y, &text.drawn));
            }
        }
        if let Some((colour, thick)) = strip.frame.rule {
            self.fill(top + strip.height - thick, colour, thick);
        }
    }
}

fn line(x: u32, y: u32, drawn: &str) -> String {
    format!("BT {} {y} Td\n{drawn}ET\n", LEFT + x)
}

/// Returns each page's content stream, with a footer that has `of` and the page number.
pub(super) fn pages(strips: &[LayoutBox], of: &str) -> Vec<String> {
    let (mut pages, mut top) = (PageStreams::default(), 0);
    for strip in strips {
        if top % ROOM == 0 || top % ROOM + strip.height + strip.frame.keep > ROOM {
            top = top.next_multiple_of(ROOM);
            if let Some(head) = &strip.head {
                pages.draw(head, top);
                top += head.height;
            }
        }
        pages.draw(strip, top);
        top += strip.height;
    }
    let count = pages.0.len();
    let whole = |(number, page): (usize, String)| {
        let texts = footer(format!("{of} · page {number} of {count}")).texts;
        let foot = texts.iter().map(|text| line(text.x, FOOT - text.down, &text.drawn));
        format!("0.01 0 0 0.01 0 0 cm\n{page}{}", foot.collect::<String>())
    };
    (1..).zip(pages.0).map(whole).collect()
}
