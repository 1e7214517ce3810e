//! The frame around every page: the document head, the navigation and the user's menu.

use maud::{DOCTYPE, Markup, html};
use writ_model::Timestamp;
use writ_proto::v1;

use super::text::{PrincipalName, Untrusted};
use super::{Page, live_region};
use crate::assets;
use crate::pages::inbox::can_vote_now;
use crate::user::{OPERATORS, READERS, SignedInUser};

/// An entry of the navigation.
struct NavigationEntry {
    label: &'static str,
    /// The entry's path, then the other paths that belong to it.
    paths: &'static [&'static str],
    /// The groups that see the entry. Empty means everyone.
    groups: &'static [&'static str],
    /// The outline of the icon, as an SVG path in a square of 20 units.
    icon: &'static str,
}

const fn nav_entry(
    label: &'static str,
    paths: &'static [&'static str],
    groups: &'static [&'static str],
    icon: &'static str,
) -> NavigationEntry {
    NavigationEntry { label, paths, groups, icon }
}

const NAVIGATION: [NavigationEntry; 9] = [
    nav_entry("Inbox", &["/inbox", "/approvals"], &[], "M3 11l2-7h10l2 7v5H3zM3 11h4l1 2h4l1-2h4"),
    nav_entry("Dashboard", &["/dashboard"], &[], "M3 17h14M5 14V9M10 14V3M15 14V7"),
    nav_entry("Audit log", &["/audit"], &[], "M4 3h12v14H4zM7 7h6M7 10h6M7 13h3"),
    nav_entry("Agents", &["/agents"], &[], "M4 7h12v9H4zM10 3v4M7.5 11v1M12.5 11v1"),
    nav_entry("Rules", &["/rules"], OPERATORS, "M3 5h2M8 5h9M3 10h2M8 10h9M3 15h2M8 15h9"),
    nav_entry("Data", &["/data"], OPERATORS, "M3 4h14v12H3zM3 8h14M8 4v12"),
    nav_entry(
        "Access",
        &["/access"],
        OPERATORS,
        "M7 6.5a3 3 0 106 0 3 3 0 10-6 0M4 17c0-6 12-6 12 0",
    ),
    nav_entry(
        "Compliance",
        &["/compliance"],
        READERS,
        "M10 2.5l6 2.5v5c0 4-3 6-6 7.5C7 16 4 14 4 10V5zM7.5 10l2 2 3-4",
    ),
    nav_entry("System", &["/system"], OPERATORS, "M3 4h14v5H3zM3 11h14v5H3zM6 6.5h1M6 13.5h1"),
];

fn render_document(page: &Page, title: &str, now: Timestamp, navigation: &Markup) -> Markup {
    html! {
        (DOCTYPE)
        html lang="en" {
            head {
                meta charset="utf-8";
                meta name="viewport" content="width=device-width, initial-scale=1";
                meta name="color-scheme" content="light dark";
                title { (title) " · Writ" }
                link rel="icon" href=(assets::versioned_url("icon.svg"));
                link rel="stylesheet" href=(assets::versioned_url("console.css"));
                script src=(assets::versioned_url("console.js")) defer {}
            }
            body {
                (navigation)
                main #main tabindex="-1" data-now=(now.0 / 1_000) data-error[page.is_error] data-url=[&page.url]
                    data-refresh=[page.refresh_seconds] data-approvals[page.follows_approvals] { (page.content) }
                #status role="status" {}
            }
        }
    }
}

fn render_brand() -> Markup {
    html! { a.brand href="/" { img src=(assets::versioned_url("icon.svg")) alt="" width="26" height="26"; "Writ" } }
}

/// Renders a page for a visitor who is not known to be signed in.
pub(crate) fn render_signed_out(page: &Page, now: Timestamp) -> Markup {
    render_document(page, &page.title, now, &html! { header.plain { (render_brand()) } })
}

/// Renders a page with the navigation. `path` selects the current entry.
pub(crate) async fn render_signed_in(page: &Page, user: &SignedInUser, path: &str) -> Markup {
    // The count is a convenience. The inbox itself reports a failure.
    let pending =
        user.control_plane_client().list_approvals(v1::ListApprovalsRequest::default()).await;
    let waiting = pending
        .map_or(0, |reply| reply.get_ref().approvals.iter().filter(|it| can_vote_now(it)).count());
    let count = html! { @if waiting > 0 { span.pill { (waiting) span.hidden { " waiting" } } } };
    let navigation = html! {
        header.sidebar {
            a.skip href="#main" { "Skip to content" }
            (render_brand())
            nav aria-label="Main" {
                @for entry in NAVIGATION.iter().filter(|it| it.groups.is_empty() || user.is_in_any_group(it.groups)) {
                    @let is_current = entry.paths.iter().any(|prefix| path.starts_with(prefix));
                    a href=(entry.paths[0]) aria-current=[is_current.then_some("page")] {
                        svg aria-hidden="true" viewBox="0 0 20 20" { path d=(entry.icon) {} }
                        (entry.label)
                        @if entry.label == "Inbox" { (live_region("inbox-count", &count)) }
                    }
                }
            }
            form.account method="post" action="/logout" {
                div {
                    strong { (PrincipalName(&user.principal.id)) }
                    span.muted { (Untrusted(&user.principal.groups.join(", "))) }
                }
                (user.csrf_field())
                button.small { "Sign out" }
            }
        }
    };
    let title =
        if waiting > 0 { format!("({waiting}) {}", page.title) } else { page.title.clone() };
    render_document(page, &title, user.console.now(), &navigation)
}
