//! Renders the report as an uncompressed PDF with standard fonts. Lengths are integer hundredths of a point, so the
//! output is identical on every platform.

mod fonts;
mod layout;
mod pages;

use pdf_writer::{Finish, Name, Pdf, Rect, Ref, TextStr};

use self::fonts::Font;
use super::Report;
use crate::options::ExportOptions;

/// A4, in points.
const PAGE_WIDTH: f32 = 595.0;
const PAGE_HEIGHT: f32 = 842.0;

const CATALOG_REF: Ref = Ref::new(1);
const PAGE_TREE_REF: Ref = Ref::new(2);
const INFO_REF: Ref = Ref::new(3);
/// The object number of the first font.
const FIRST_FONT_OBJECT: i32 = 4;
/// The object number of the first page. Each page is followed by its content stream.
const FIRST_PAGE_OBJECT: i32 = 10;

/// Returns the PDF file.
pub(super) fn render_pdf(report: &Report, setup: &ExportOptions) -> Vec<u8> {
    let settings = &setup.settings;
    let from = settings.period_start.short();
    let to = settings.period_end.short();
    let of = format!("{}, {from} to {to}", report.title);
    assemble_pdf(&pages::render_page_streams(&layout::layout_report(report), &of), report, setup)
}

/// Returns the PDF file. `pages` has the content stream of each page.
fn assemble_pdf(pages: &[String], report: &Report, options: &ExportOptions) -> Vec<u8> {
    let mut pdf = Pdf::new();

    // The catalog is the root object. It refers to the page tree, which lists the pages.
    let mut catalog = pdf.catalog(CATALOG_REF);
    catalog.pages(PAGE_TREE_REF).lang(TextStr("en"));
    catalog.viewer_preferences().display_doc_title(true);
    catalog.finish();

    let page_count = i32::try_from(pages.len()).unwrap_or(i32::MAX);
    let page_refs = (0..page_count).map(page_ref);
    let page_bounds = Rect::new(0.0, 0.0, PAGE_WIDTH, PAGE_HEIGHT);
    pdf.pages(PAGE_TREE_REF).kids(page_refs).count(page_count).media_box(page_bounds);

    pdf.document_info(INFO_REF)
        .title(TextStr(&report.title))
        .producer(TextStr(&options.writ_version));

    // The fonts are standard ones, so the file names them but does not embed them.
    for (object_number, font) in (FIRST_FONT_OBJECT..).zip(Font::ALL) {
        pdf.type1_font(Ref::new(object_number))
            .base_font(Name(font.base_font_name().as_bytes()))
            .encoding_predefined(Name(b"WinAnsiEncoding"));
    }

    for (page_index, content) in (0..).zip(pages) {
        write_page(&mut pdf, page_index, content);
    }

    pdf.finish()
}

/// Returns the reference to a page. The first page has index 0.
fn page_ref(page_index: i32) -> Ref {
    Ref::new(FIRST_PAGE_OBJECT + 2 * page_index)
}

/// Writes a page and its content stream, which is the next object.
fn write_page(pdf: &mut Pdf, page_index: i32, content: &str) {
    let content_ref = Ref::new(FIRST_PAGE_OBJECT + 2 * page_index + 1);
    let mut page = pdf.page(page_ref(page_index));
    page.parent(PAGE_TREE_REF).contents(content_ref);

    let mut resources = page.resources();
    let mut fonts = resources.fonts();
    for (object_number, font) in (FIRST_FONT_OBJECT..).zip(Font::ALL) {
        fonts.pair(Name(font.resource_name().as_bytes()), Ref::new(object_number));
    }
    fonts.finish();
    resources.finish();

    page.finish();
    pdf.stream(content_ref, content.as_bytes());
}
