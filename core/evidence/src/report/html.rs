//! Renders the report as one HTML page without scripts.

use std::fmt::Write;

use super::formatting::escape_invisible;
use super::summary::INTRODUCTION;
use super::{
    ContentBlock, Report, ReportTable, RichText, SummaryField, TableCell, TableRow, TextSpan,
    TextStyle,
};

const STYLE: &str = include_str!("../../data/documents/report.css");

fn escape_html(text: &str) -> String {
    let text = escape_invisible(text);
    text.replace('&', "&amp;").replace('<', "&lt;").replace('>', "&gt;").replace('"', "&quot;")
}

fn render_rich_text(line: &RichText) -> String {
    line.iter().map(render_span).collect()
}

fn render_span(piece: &TextSpan) -> String {
    let text = escape_html(&piece.text);
    let text = match piece.style {
        TextStyle::Plain => text,
        TextStyle::Strong => format!("<b>{text}</b>"),
        TextStyle::Good => format!("<span class=\"good\">{text}</span>"),
        TextStyle::Bad => format!("<span class=\"bad\">{text}</span>"),
        TextStyle::Look => format!("<span class=\"look\">{text}</span>"),
        TextStyle::Soft => format!("<span class=\"soft\">{text}</span>"),
        TextStyle::Code => format!("<code>{text}</code>"),
    };
    match &piece.link {
        Some(link) => format!("<a href=\"{}\">{text}</a>", escape_html(link)),
        None => text,
    }
}

/// Returns the report as an HTML document.
pub(super) fn render_page(report: &Report) -> String {
    let title = escape_html(&report.title);
    let mut page = format!(
        "<!doctype html>\n\
         <html lang=\"en\">\n\
         <meta charset=\"utf-8\">\n\
         <meta name=\"viewport\" content=\"width=device-width\">\n\
         <title>{title}</title>\n\
         <style>\n{STYLE}</style>\n"
    );

    // Writing to a `String` cannot fail, so the results of `writeln!` are ignored.
    if let Some(warning) = &report.integrity_warning {
        let _ = writeln!(page, "<p class=\"alarm\">{}</p>", escape_html(warning));
    }

    // The first page identifies the report and states its conclusion.
    let introduction = escape_html(INTRODUCTION);
    let _ = writeln!(page, "<h1>{title}</h1>\n<p class=\"lead\">{introduction}</p>");
    render_summary_fields(&report.identification, &mut page);

    let conclusion = render_rich_text(&report.conclusion);
    let _ = writeln!(page, "<h2>Conclusion</h2>\n<p class=\"lead\">{conclusion}</p>");
    render_summary_fields(&report.results, &mut page);

    for (number, section) in (1..).zip(&report.sections) {
        // In print, the first section starts a new page.
        let class = if number == 1 { " class=\"page\"" } else { "" };
        let _ = writeln!(page, "<h2{class}>{number}. {}</h2>", escape_html(&section.title));
        for block in &section.blocks {
            render_block(block, &mut page);
        }
    }

    page
}

/// Appends one block of a section to `page`.
fn render_block(block: &ContentBlock, page: &mut String) {
    match block {
        ContentBlock::Paragraph(line) => {
            let _ = writeln!(page, "<p>{}</p>", render_rich_text(line));
        }
        ContentBlock::Commands(text) => {
            let lines: Vec<String> = text.lines().map(escape_html).collect();
            let _ = writeln!(page, "<pre>{}</pre>", lines.join("\n"));
        }
        ContentBlock::Table(table) => render_table(table, page),
    }
}

fn render_summary_fields(fields: &[SummaryField], page: &mut String) {
    page.push_str("<dl class=\"facts\">\n");
    for (label, line) in fields {
        let _ = writeln!(page, "<dt>{label}</dt><dd>{}</dd>", render_rich_text(line));
    }
    page.push_str("</dl>\n");
}

fn render_table(table: &ReportTable, page: &mut String) {
    page.push_str("<table>\n");
    if !table.header.is_empty() {
        let head: String = table.header.iter().map(|name| format!("<th>{name}</th>")).collect();
        let _ = writeln!(page, "<tr>{head}</tr>");
    }
    for TableRow { id, cells } in &table.rows {
        let id = id.map_or_else(String::new, |id| format!(" id=\"{id}\""));
        let cells: String =
            cells.iter().map(|cell| format!("<td>{}</td>", render_cell(cell))).collect();
        let _ = writeln!(page, "<tr{id}>{cells}</tr>");
    }
    page.push_str("</table>\n");
}

fn render_cell(cell: &TableCell) -> String {
    let notes = cell.notes.iter().map(|note| format!("<small>{}</small>", render_rich_text(note)));
    render_rich_text(&cell.text) + &notes.collect::<String>()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn html_markup_and_invisible_characters_are_escaped() {
        let hostile = "</script><img src=x onerror=\"a\">&\u{202e}gpj\u{0}é日";
        let safe =
            "&lt;/script&gt;&lt;img src=x onerror=&quot;a&quot;&gt;&amp;\\u{202e}gpj\\u{0}é日";
        assert_eq!(escape_html(hostile), safe);
    }
}
