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

/// Returns each page's content stream, with a footer that has `of` and the page number.
pub(super) fn render_page_streams(strips: &[LayoutBox], of: &str) -> Vec<String> {
    let mut pages = PageStreams::default();
    let mut top: u32 = 0;
    for strip in strips {
        let used_height = top % CONTENT_HEIGHT;
        let fits_on_page =
            used_height + strip.height + strip.style.keep_free_below <= CONTENT_HEIGHT;
        if used_height == 0 || !fits_on_page {
            top = top.next_multiple_of(CONTENT_HEIGHT);
            if let Some(header) = &strip.repeated_header {
                pages.draw_box(header, top);
                top += header.height;
            }
        }
        pages.draw_box(strip, top);
        top += strip.height;
    }

    let page_count = pages.0.len();
    let mut streams = Vec::new();
    for (number, page) in (1_usize..).zip(pages.0) {
        let mut stream = format!("0.01 0 0 0.01 0 0 cm\n{page}");
        let footer = layout_footer(format!("{of} · page {number} of {page_count}"));
        for text in &footer.texts {
            stream += &pdf_text_object_at(text.x, FOOTER_TOP - text.y_offset, &text.operators);
        }
        streams.push(stream);
    }
    streams
}
