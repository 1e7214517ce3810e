//! The parts that pages are made of. `maud` escapes every value, and nothing here bypasses that.

pub(crate) mod chart;
pub(crate) mod graph;
pub(crate) mod icons;
pub(crate) mod layout;
pub(crate) mod sql;
pub(crate) mod text;
pub(crate) mod time;

use axum::http::StatusCode;
use axum::response::{IntoResponse, Response};
use maud::{Html, html};
use writ_model::crypto::Sha256;
use writ_model::text::format_thousands;
pub(crate) use writ_model::text::pluralize;

use self::text::Untrusted;

/// The number of rows on one page of a list.
pub(crate) const PAGE_ROWS: usize = 50;

/// The content of a page. Middleware puts it into a layout.
#[derive(Clone)]
pub(crate) struct Page {
    pub(crate) title: String,
    pub(crate) content: Html,
    pub(crate) status: StatusCode,
    /// True if the content is an error in place of the requested page.
    pub(crate) is_error: bool,
    /// The interval at which the script updates the page's [`live_region`] regions.
    pub(crate) refresh_seconds: Option<u32>,
    /// The address that updates are loaded from, if the browser's address could give another page.
    pub(crate) url: Option<String>,
    /// True if the script also updates them whenever an approval changes.
    pub(crate) follows_approvals: bool,
}

impl Page {
    pub(crate) fn new(title: impl Into<String>, content: Html) -> Self {
        let title = title.into();
        let status = StatusCode::OK;
        Self {
            title,
            content,
            status,
            is_error: false,
            refresh_seconds: None,
            url: None,
            follows_approvals: false,
        }
    }

    pub(crate) fn with_refresh(self, refresh_seconds: Option<u32>) -> Self {
        Self { refresh_seconds, ..self }
    }
}

impl IntoResponse for Page {
    fn into_response(self) -> Response {
        (self.status, axum::Extension(self), axum::response::Html(())).into_response()
    }
}

/// The meaning of a colour. A badge always says the same in words.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Tone {
    /// A success.
    Good,
    /// Information that needs no action.
    Info,
    /// A state that needs attention.
    Warning,
    /// A failure or a refusal.
    Bad,
    /// A state that is neither good nor bad.
    Neutral,
}

impl Tone {
    pub(crate) fn css_class(self) -> &'static str {
        match self {
            Self::Good => "good",
            Self::Info => "info",
            Self::Warning => "warning",
            Self::Bad => "bad",
            Self::Neutral => "neutral",
        }
    }
}

/// The decisions, each with its value in the lake, its label and its colour.
pub(crate) const DECISIONS: [(&str, &str, Tone); 4] = [
    ("allow", "Allowed", Tone::Good),
    ("mask", "Masked", Tone::Info),
    ("hold", "Held", Tone::Warning),
    ("deny", "Denied", Tone::Bad),
];

pub(crate) fn badge(tone: Tone, label: &str) -> Html {
    html! { span class={ "badge " (tone.css_class()) } { (Untrusted(label)) } }
}

pub(crate) fn decision_badge(decision: &str) -> Html {
    let known = DECISIONS.iter().find(|(name, ..)| *name == decision);
    known.map_or_else(|| badge(Tone::Neutral, decision), |(_, label, tone)| badge(*tone, label))
}

/// Renders an approval's status, given by its name in the lake.
pub(crate) fn status_badge(status: &str) -> Html {
    match status {
        "pending" => badge(Tone::Warning, "Waiting"),
        "granted" | "used" => badge(Tone::Good, "Approved"),
        "running" => badge(Tone::Warning, "Running"),
        "succeeded" => badge(Tone::Good, "Succeeded"),
        "failed" => badge(Tone::Bad, "Failed"),
        "interrupted" => badge(Tone::Bad, "Interrupted"),
        "denied" => badge(Tone::Bad, "Denied"),
        "revoked" => badge(Tone::Bad, "Revoked"),
        "expired" => badge(Tone::Neutral, "Expired"),
        "cancelled" => badge(Tone::Neutral, "Cancelled"),
        other => badge(Tone::Neutral, other),
    }
}

/// Returns a path with a query string. Empty parameters are omitted.
pub(crate) fn query_url(path: &str, parameters: &[(&str, &str)]) -> String {
    let present = parameters.iter().filter(|(_, value)| !value.is_empty());
    let query = url::form_urlencoded::Serializer::new(String::new()).extend_pairs(present).finish();
    if query.is_empty() { path.to_owned() } else { format!("{path}?{query}") }
}

/// Returns a short digest of markup. The script replaces an element only if its version has changed.
pub(crate) fn markup_digest(content: &Html) -> String {
    hex::encode(&Sha256::digest(content.clone().into_string())[..8])
}

/// Renders a region that the script keeps up to date.
pub(crate) fn live_region(id: &str, content: &Html) -> Html {
    html! { div.live id=(id) data-version=(markup_digest(content)) { (content) } }
}

pub(crate) fn heading(title: &str, description: &str) -> Html {
    html! { header.heading { h1 { (title) } p.muted { (description) } } }
}

/// Renders links to sibling views. Each tab has a label, a URL and whether it is the current one.
pub(crate) fn tabs(name: &str, tabs: &[(String, String, bool)]) -> Html {
    html! {
        nav.tabs aria-label=(name) {
            @for (label, url, is_current) in tabs {
                a href=(url) aria-current=[is_current.then_some("page")] { (label) }
            }
        }
    }
}

/// The titles of columns that make a table too wide for a narrow screen.
const LIST_TITLES: [&str; 9] = [
    "Statement",
    "Alert",
    "Classified",
    "Action",
    "Actions",
    "Last checked",
    "Last needed",
    "Sensitive columns",
    "Values",
];

/// Renders a table that scrolls sideways on a narrow screen. A title that starts with `#` is that of
/// a numeric column.
pub(crate) fn table(name: &str, titles: &[&str], rows: &Html) -> Html {
    html! {
        .scroll role="group" aria-label=(name) tabindex="0" {
            // A narrow screen shows each row of such a list as a block.
            table.list[titles.iter().any(|it| LIST_TITLES.contains(it))] {
                thead { tr {
                    @for title in titles {
                        th.number[title.starts_with('#')] scope="col" { (title.trim_start_matches('#')) }
                    }
                } }
                tbody { (rows) }
            }
        }
    }
}

pub(crate) fn empty_state(title: &str, advice: &str) -> Html {
    html! { .empty { p { strong { (title) } } p.muted { (text::Message(advice)) } } }
}

/// Renders a number that links to the records behind it.
pub(crate) fn count_link(count: u64, url: &str) -> Html {
    html! { a.count.zero[count == 0] href=(url) { (format_thousands(count)) } }
}

/// Renders a labelled drop-down list. Each option has a value and a label.
pub(crate) fn select<'o>(
    label: &str,
    name: &str,
    current: &str,
    options: impl IntoIterator<Item = (&'o str, &'o str)>,
) -> Html {
    let mut options: Vec<(&str, &str)> = options.into_iter().collect();
    // The list must show the value that is in effect, even if it came from an edited URL.
    if options.iter().all(|(value, _)| *value != current) {
        options.push((current, current));
    }

    html! {
        .field {
            label for={ "field-" (name) } { (label) }
            select id={ "field-" (name) } name=(name) {
                @for (value, label) in options {
                    option value=(value) selected[value == current] { (label) }
                }
            }
        }
    }
}

pub(crate) fn input(label: &str, kind: &str, name: &str, value: &str) -> Html {
    html! { .field { label for={ "field-" (name) } { (label) } input id={ "field-" (name) } type=(kind) name=(name) step=[(kind == "datetime-local").then_some(1)] value=(value); } }
}

/// Renders one entry of a `dl.facts`.
pub(crate) fn detail_entry(label: &str, value: &Html) -> Html {
    html! { div { dt { (label) } dd { (value) } } }
}

/// Renders an entry with untrusted text, or nothing if the text is empty.
pub(crate) fn text_detail_entry(label: &str, text: &str) -> Html {
    html! { @if !text.is_empty() { (detail_entry(label, &html! { (Untrusted(text)) })) } }
}

/// Tells a user who is not an auditor which records the page covers.
pub(crate) fn render_record_scope_notice(scope: Option<&str>) -> Html {
    html! {
        @if let Some(scope) = scope {
            p.notice.info { "This page is limited to records " (Untrusted(scope)) ". Auditors see all records." }
        }
    }
}

/// Returns the rows of page number `page`, from 0, and links to the neighbouring pages.
pub(crate) fn paginate<T>(rows: &[T], page: usize, url: impl Fn(&str) -> String) -> (&[T], Html) {
    let page = page.min(rows.len().saturating_sub(1) / PAGE_ROWS);
    let first = page * PAGE_ROWS;
    let end = rows.len().min((page + 1) * PAGE_ROWS);
    let links = html! {
        @if rows.len() > PAGE_ROWS {
            .pages {
                span.muted { (first + 1) " to " (end) " of " (rows.len()) }
                @if page > 0 { a.button href=(url(&(page - 1).to_string())) { "Previous" } }
                @if end < rows.len() { a.button href=(url(&(page + 1).to_string())) { "Next" } }
            }
        }
    };
    (&rows[first..end], links)
}

/// Renders an environment's name. A protected one stands out.
pub(crate) fn environment_badge(name: &str, is_protected: bool) -> Html {
    badge(if is_protected { Tone::Warning } else { Tone::Neutral }, name)
}

/// Renders text with a button that copies it.
pub(crate) fn copyable(name: &str, text: &str) -> Html {
    html! { .copyable { pre.sql tabindex="0" role="group" aria-label=(name) { code { (text) } } (copy_button(name)) } }
}

/// Renders a button that copies the `code` element beside it. The script shows it.
pub(crate) fn copy_button(name: &str) -> Html {
    html! { button.small.copy type="button" hidden { span { "Copy" } span.hidden { " " (name) } } }
}

/// Renders a list of tags or groups.
pub(crate) fn chips<T: AsRef<str>>(names: impl IntoIterator<Item = T>) -> Html {
    html! { @for name in names { code.chip { (Untrusted(name.as_ref())) } " " } }
}

/// Renders a page that asks before an action, or reports it.
pub(crate) fn dialog(title: &str, content: &Html) -> Page {
    Page::new(title, html! { .card.dialog { h1 { (title) } (content) } })
}
