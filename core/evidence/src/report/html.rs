//! The report as one page of HTML without scripts.

use std::fmt::Write;

use super::letters::visible;
use super::{Block, Cell, Line, Piece, Report, Row, Table, Tone};

const STYLE: &str = include_str!("../../data/documents/report.css");

fn esc(text: &str) -> String {
    let text = visible(text);
    text.replace('&', "&amp;").replace('<', "&lt;").replace('>', "&gt;").replace('"', "&quot;")
}

fn inline(line: &Line) -> String {
    line.iter().map(shown).collect()
}

fn shown(piece: &Piece) -> String {
    let text = esc(&piece.text);
    let text = match piece.tone {
        Tone::Plain => text,
        Tone::Strong => format!("<b>{text}</b>"),
        Tone::Good => format!("<span class=\"good\">{text}</span>"),
        Tone::Bad => format!("<span class=\"bad\">{text}</span>"),
        Tone::Look => format!("<span class=\"look\">{text}</span>"),
        Tone::Soft => format!("<span class=\"soft\">{text}</span>"),
        Tone::Code => format!("<code>{text}</code>"),
    };
    match &piece.link {
        Some(link) => format!("<a href=\"{}\">{text}</a>", esc(link)),
        None => text,
    }
}

/// The whole page.
pub(super) fn page(report: &Report) -> String {
    let title = esc(&report.title);
    let mut page = format!(
        "<!doctype html>\n<html lang=\"en\">\n<meta charset=\"utf-8\">\n<meta name=\"viewport\" content=\"width=device-width\">\n<title>{title}</title>\n<style>\n{STYLE}</style>\n"
    );
    if let Some(alarm) = &report.alarm {
        let _ = writeln!(page, "<p class=\"alarm\">{}</p>", esc(alarm));
    }
    let lead = inline(&report.lead);
    let _ = write!(page, "<h1>{title}</h1>\n<p class=\"lead\">{lead}</p>\n<dl class=\"facts\">\n");
    for (word, line) in &report.facts {
        let _ = writeln!(page, "<dt>{word}</dt><dd>{}</dd>", inline(line));
    }
    page.push_str("</dl>\n");
    for section in &report.sections {
        let _ = writeln!(page, "<h2>{}</h2>", esc(&section.title));
        for block in &section.blocks {
            match block {
                Block::Paragraph(line) => {
                    let _ = writeln!(page, "<p>{}</p>", inline(line));
                }
                Block::Commands(text) => {
                    let lines: Vec<String> = text.lines().map(esc).collect();
                    let _ = writeln!(page, "<pre>{}</pre>", lines.join("\n"));
                }
                Block::Table(table) => self::table(table, &mut page),
            }
        }
    }
    page
}

fn table(table: &Table, page: &mut String) {
    page.push_str("<table>\n");
    if !table.head.is_empty() {
        let head: String = table.head.iter().map(|name| format!("<th>{name}</th>")).collect();
        let _ = writeln!(page, "<tr>{head}</tr>");
    }
    for Row { id, cells } in &table.rows {
        let id = id.map_or_else(String::new, |id| format!(" id=\"{id}\""));
        let cells: String = cells.iter().map(|cell| format!("<td>{}</td>", inside(cell))).collect();
        let _ = writeln!(page, "<tr{id}>{cells}</tr>");
    }
    page.push_str("</table>\n");
}

fn inside(cell: &Cell) -> String {
    let notes = cell.notes.iter().map(|note| format!("<small>{}</small>", inline(note)));
    inline(&cell.text) + &notes.collect::<String>()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn nothing_in_a_text_is_more_than_text() {
        let hostile = "</script><img src=x onerror=\"a\">&\u{202e}gpj\u{0}é日";
        let safe =
            "&lt;/script&gt;&lt;img src=x onerror=&quot;a&quot;&gt;&amp;\\u{202e}gpj\\u{0}é日";
        assert_eq!(esc(hostile), safe);
    }
}
