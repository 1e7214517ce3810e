//! Renders text that anyone may have written, so that a reader sees what a parser sees.

use maud::{Html, Output, ToHtml, html};
use writ_model::text::is_invisible_char;

/// The longest runs of line breaks and of blanks that are shown as they are. Longer runs could
/// push the rest of a statement out of sight.
const LINE_BREAKS_MAX: usize = 3;
const BLANKS_MAX: usize = 120;
/// The maximum number of marks in one text. Further invisible characters are written as escapes,
/// which keeps the page small.
const INVISIBLE_CHAR_MARKS_MAX: usize = 200;

/// A name or a sentence. It cannot change the direction of the text around it.
pub struct Untrusted<'t>(pub &'t str);

/// The start of a long text, on one line.
pub(crate) struct Excerpt<'t>(pub(crate) &'t str, pub(crate) usize);

/// A whole statement, with its line breaks and syntax colors.
pub struct SqlText<'t>(pub &'t str);

/// Other code, such as a rule, with its line breaks.
pub(crate) struct CodeText<'t>(pub(crate) &'t str);

/// A message from a server, shown as a sentence. Text in backticks is code.
pub(crate) struct Message<'t>(pub(crate) &'t str);

/// A principal's id. A user is shown by name, and any other principal also with its kind.
pub(crate) struct PrincipalName<'t>(pub(crate) &'t str);

/// Appends `text`, with a mark in place of each hidden character.
fn append_marking_invisible(text: &str, marks: &mut usize, out: &mut Output) {
    for piece in text.split_inclusive(is_invisible_char) {
        let hidden = piece.chars().next_back().filter(|last| is_invisible_char(*last));
        piece[..piece.len() - hidden.map_or(0, char::len_utf8)].append_html_to(out);
        let Some(hidden) = hidden else { continue };
        let name = format!("U+{:04X}", u32::from(hidden));
        *marks += 1;
        match *marks <= INVISIBLE_CHAR_MARKS_MAX {
            true => html! { mark { (name) } }.append_html_to(out),
            false => format!("[{name}]").append_html_to(out),
        }
    }
}

impl ToHtml for Untrusted<'_> {
    fn append_html_to(&self, out: &mut Output) {
        out.push_already_escaped("<bdi>");
        append_marking_invisible(self.0, &mut 0, out);
        out.push_already_escaped("</bdi>");
    }
}

impl ToHtml for Excerpt<'_> {
    fn append_html_to(&self, out: &mut Output) {
        let line = self.0.split_ascii_whitespace().collect::<Vec<_>>().join(" ");
        let start: String = line.chars().take(self.1).collect();
        html! { (Untrusted(&start)) @if start.len() < line.len() { "…" } }.append_html_to(out);
    }
}

impl ToHtml for SqlText<'_> {
    fn append_html_to(&self, out: &mut Output) {
        // PostgreSQL ends a `--` comment at a carriage return too.
        let text = self.0.replace("\r\n", "\n").replace('\r', "\r\n");
        let mut marks = 0;
        for (class, part) in super::sql::colored_parts(&text) {
            let Some(class) = class else {
                append_shortening_gaps(part, &mut marks, out);
                continue;
            };

            out.push_already_escaped(&format!("<span class=\"{class}\">"));
            append_shortening_gaps(part, &mut marks, out);
            out.push_already_escaped("</span>");
        }
    }
}

impl ToHtml for CodeText<'_> {
    fn append_html_to(&self, out: &mut Output) {
        append_shortening_gaps(&self.0.replace("\r\n", "\n").replace('\r', "\r\n"), &mut 0, out);
    }
}

/// Appends `text`, with a mark in place of each hidden character and each long run of white space.
fn append_shortening_gaps(text: &str, marks: &mut usize, out: &mut Output) {
    let is_space = |character| matches!(character, ' ' | '\t' | '\n');
    let mut rest = text;
    while !rest.is_empty() {
        let (word, after) = rest.split_at(rest.find(is_space).unwrap_or(rest.len()));
        let (gap, after) = after.split_at(after.find(|c| !is_space(c)).unwrap_or(after.len()));
        append_marking_invisible(word, marks, out);
        let breaks = gap.matches('\n').count();
        match (breaks, gap.len() - breaks) {
            (..=LINE_BREAKS_MAX, ..=BLANKS_MAX) => gap.append_html_to(out),
            (0, blanks) => html! { " " mark { (blanks) " blanks" } " " }.append_html_to(out),
            (breaks, _) => html! { "\n" mark { "white space with " (breaks) " line breaks" } "\n" }
                .append_html_to(out),
        }
        rest = after;
    }
}

impl ToHtml for Message<'_> {
    fn append_html_to(&self, out: &mut Output) {
        let mut text = self.0.trim_end().to_owned();
        // A sentence that starts with a name, such as `user:dana`, keeps its case.
        let is_word = text.split(' ').next().is_some_and(|word| {
            word.trim_end_matches(',').bytes().all(|b| b.is_ascii_alphabetic())
        });
        if is_word && let Some(first) = text.get_mut(..1) {
            first.make_ascii_uppercase();
        }
        html! {
            @for (index, part) in text.split('`').enumerate() {
                @if index % 2 == 1 { code { (Untrusted(part)) } } @else { (Untrusted(part)) }
            }
            @if !text.ends_with('.') { "." }
        }
        .append_html_to(out);
    }
}

impl ToHtml for PrincipalName<'_> {
    fn append_html_to(&self, out: &mut Output) {
        html! {
            @match self.0.split_once(':') {
                Some(("user", name)) => (Untrusted(name)),
                Some((kind, name)) => { (Untrusted(name)) " " span.kind { (Untrusted(kind)) } }
                None => (Untrusted(self.0)),
            }
        }
        .append_html_to(out);
    }
}

/// Renders a principal, and the comma-separated principals that it acts for.
pub(crate) fn render_actor(id: &str, on_behalf_of: &str) -> Html {
    html! {
        (PrincipalName(id))
        @for principal in on_behalf_of.split(',').filter(|it| !it.is_empty()) { " for " (PrincipalName(principal)) }
    }
}

/// Renders code that is not SQL.
pub(crate) fn code_block(text: &str) -> Html {
    html! { pre.sql { code { (CodeText(text)) } } }
}

/// Renders a statement in full, with a warning if it may not mean what it looks like.
pub(crate) fn sql_block(sql: &str) -> Html {
    html! {
        pre.sql { code { (SqlText(sql)) } }
        // The audit log writes `…` in place of a hidden value.
        @if sql.contains(|character: char| !character.is_ascii() && character != '…') {
            p.hint { "This text contains characters outside ASCII. Some of them can look like other letters." }
        }
    }
}
