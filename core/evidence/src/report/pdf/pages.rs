//! Paginates layout boxes. Offsets run continuously through all pages, so a box taller than a page continues on the
//! next.

use std::fmt::Write;

use super::fonts::Colour;
use super::layout::{CONTENT_WIDTH, LayoutBox, layout_footer};

const LEFT_MARGIN: u32 = 5_000;
/// The top of the content area, measured from the bottom of the page.
const CONTENT_TOP: u32 = 79_200;
/// The height of the content area.
pub(super) const CONTENT_HEIGHT: u32 = 73_400;
/// The top of the footer.
const FOOTER_TOP: u32 = 3_400;

/// The content stream of each page.
#[derive(Debug, Default)]
struct PageStreams(Vec<String>);

impl PageStreams {
    /// Returns the page and the y coordinate for an offset.
    fn page_and_y_at(&mut self, down: u32) -> Option<(&mut String, u32)> {
        let page = usize::try_from(down / CONTENT_HEIGHT).ok()?;
        self.0.resize(self.0.len().max(page + 1), String::new());
        Some((self.0.get_mut(page)?, CONTENT_TOP - down % CONTENT_HEIGHT))
    }

    fn fill_rectangle(&mut self, down: u32, colour: Colour, height: u32) {
        if let Some((page, y)) = self.page_and_y_at(down) {
            let _ = writeln!(page, "{colour} rg {LEFT_MARGIN} {y} {CONTENT_WIDTH} -{height} re f");
        }
    }

    fn draw_box(&mut self, strip: &LayoutBox, top: u32) {
        if let Some(colour) = strip.style.background {
            self.fill_rectangle(top, colour, strip.height.min(CONTENT_HEIGHT));
        }
        for text in &strip.texts {
            if let Some((page, y)) = self.page_and_y_at(top + text.y_offset) {
                page.push_str(&pdf_text_object_at(text.x, y, &text.operators));
            }
        }
        if let Some((colour, thick)) = strip.style.bottom_border {
            self.fill_rectangle(top + strip.height - thick, colour, thick);
        }
    }
}

fn pdf_text_object_at(x: u32, y: u32, drawn: &str) -> String {
    format!("BT {} {y} Td\n{drawn}ET\n", LEFT_MARGIN + x)
}

/// Returns each page's content stream, with a footer that has `footer_title` and the page number.
pub(super) fn render_page_streams(boxes: &[LayoutBox], footer_title: &str) -> Vec<String> {
    // The pages are treated as one tall column, and `offset` is the distance from its top. Each
    // multiple of `CONTENT_HEIGHT` is therefore the top of a page.
    let mut pages = PageStreams::default();
    let mut offset: u32 = 0;
    for layout_box in boxes {
        // A box moves to the next page unless it fits, with the space that it needs below it.
        let used_height = offset % CONTENT_HEIGHT;
        let needed_height = layout_box.height + layout_box.style.keep_free_below;
        let starts_page = used_height == 0 || used_height + needed_height > CONTENT_HEIGHT;
        if starts_page {
            offset = offset.next_multiple_of(CONTENT_HEIGHT);
            // A table that continues on a new page repeats its header.
            if let Some(header) = &layout_box.repeated_header {
                pages.draw_box(header, offset);
                offset += header.height;
            }
        }
        pages.draw_box(layout_box, offset);
        offset += layout_box.height;
    }

    // The footers come last, because they state the number of pages.
    let PageStreams(contents) = pages;
    let page_count = contents.len();
    let mut streams = Vec::new();
    for (number, content) in (1_usize..).zip(contents) {
        // The `cm` operator scales the coordinates, which are in hundredths of a point.
        let mut stream = format!("0.01 0 0 0.01 0 0 cm\n{content}");
        let footer = layout_footer(format!("{footer_title} · page {number} of {page_count}"));
        for text in &footer.texts {
            let y = FOOTER_TOP - text.y_offset;
            stream += &pdf_text_object_at(text.x, y, &text.operators);
        }
        streams.push(stream);
    }
    streams
}
