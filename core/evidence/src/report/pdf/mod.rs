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

fn assemble_pdf(pages: &[String], report: &Report, setup: &ExportOptions) -> Vec<u8> {
    let mut pdf = Pdf::new();
    let ids =
        |at: i32| (Ref::new(FIRST_PAGE_OBJECT + 2 * at), Ref::new(FIRST_PAGE_OBJECT + 2 * at + 1));
    let all = || (0..).zip(pages).map(|(at, _)| ids(at).0);

    let mut catalog = pdf.catalog(CATALOG_REF);
    catalog.pages(PAGE_TREE_REF).lang(TextStr("en"));
    catalog.viewer_preferences().display_doc_title(true);
    catalog.finish();

    let count = i32::try_from(pages.len()).unwrap_or(i32::MAX);
    pdf.pages(PAGE_TREE_REF).kids(all()).count(count).media_box(Rect::new(
        0.0,
        0.0,
        PAGE_WIDTH,
        PAGE_HEIGHT,
    ));
    pdf.document_info(INFO_REF)
        .title(TextStr(&report.title))
        .producer(TextStr(&setup.writ_version));

    for (at, font) in (FIRST_FONT_OBJECT..).zip(Font::ALL) {
        let name = Name(font.base_font_name().as_bytes());
        pdf.type1_font(Ref::new(at)).base_font(name).encoding_predefined(Name(b"WinAnsiEncoding"));
    }

    for (at, content) in (0..).zip(pages) {
        let (id, its_content) = ids(at);
        let mut page = pdf.page(id);
        page.parent(PAGE_TREE_REF).contents(its_content);

        let mut resources = page.resources();
        let mut fonts = resources.fonts();
        for (at, font) in (FIRST_FONT_OBJECT..).zip(Font::ALL) {
            fonts.pair(Name(font.resource_name().as_bytes()), Ref::new(at));
        }
        fonts.finish();
        resources.finish();

        page.finish();
        pdf.stream(its_content, content.as_bytes());
    }

    pdf.finish()
}
