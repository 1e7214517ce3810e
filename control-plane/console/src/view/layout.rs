//! The frame around every page: the document head, the navigation and the user's menu.

use maud::{DOCTYPE, Html, html};
use writ_model::Timestamp;
use writ_proto::v1;

use super::text::{PrincipalName, Untrusted};
use super::{Page, icons, live_region};
use crate::assets;
use crate::pages::inbox::can_vote_now;
use crate::pages::reviews::OpenReviews;
use crate::user::{ADMINS, AUDITORS, OPERATORS, READERS, SignedInUser};

/// An entry of the navigation.
struct NavigationEntry {
    label: &'static str,
    /// The entry's path, then the other paths that belong to it.
    paths: &'static [&'static str],
    /// The groups that see the entry. Empty means everyone.
    groups: &'static [&'static str],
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

/// The groups of the navigation, each with its heading.
const NAVIGATION: [(&str, &[NavigationEntry]); 3] = [
    (
        "Work",
        &[
            nav_entry(
                "Databases",
                &["/", "/connect", "/request-access", "/slack"],
                &[],
                icons::DATABASE,
            ),
            nav_entry("Query", &["/query", "/changes"], &[], icons::QUERY),
            nav_entry("Inbox", &["/inbox", "/approvals"], &[], icons::INBOX),
            nav_entry("Agents", &["/agents"], &[], icons::AGENT),
        ],
    ),
    (
        "Audit",
        &[
            nav_entry("Dashboard", &["/dashboard"], &[], icons::CHART),
            nav_entry("Alerts", &["/alerts"], READERS, icons::WARNING),
            nav_entry("Audit log", &["/audit/sessions", "/audit"], &[], icons::DOCUMENT),
            nav_entry("Disclosures", &["/disclosures"], AUDITORS, icons::EYE),
            nav_entry("Compliance", &["/compliance"], READERS, icons::SHIELD),
        ],
    ),
    (
        "Administration",
        &[
            nav_entry("Rules", &["/rules"], OPERATORS, icons::LIST),
            nav_entry("Data", &["/data"], OPERATORS, icons::TABLE),
            nav_entry("Access", &["/access"], OPERATORS, icons::PERSON),
            nav_entry("System", &["/system"], OPERATORS, icons::SERVERS),
            nav_entry("Setup", &["/setup"], ADMINS, icons::SLIDERS),
        ],
    ),
];

fn render_document(page: &Page, title: &str, now: Timestamp, navigation: &Html) -> Html {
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
                script src=(assets::versioned_url("query.js")) defer {}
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

fn render_brand() -> Html {
    html! { a.brand href="/" { img src=(assets::versioned_url("icon.svg")) alt="" width="26" height="26"; "Writ" } }
}

/// Renders a page for a visitor who is not known to be signed in.
pub(crate) fn render_signed_out(page: &Page, now: Timestamp) -> Html {
    render_document(page, &page.title, now, &html! { header.plain { (render_brand()) } })
}

/// Renders a page with the navigation. `path` selects the current entry.
pub(crate) async fn render_signed_in(page: &Page, user: &SignedInUser, path: &str) -> Html {
    // The sidebar and the title show how many requests and reviews wait for the user. The count is
    // a convenience, so a failure is ignored here. The inbox itself reports it.
    let pending =
        user.control_plane_client().list_approvals(v1::ListApprovalsRequest::default()).await;
    let waiting_requests = match pending {
        Ok(reply) => {
            reply.get_ref().approvals.iter().filter(|approval| can_vote_now(approval)).count()
        }
        Err(_) => 0,
    };
    let reviews = OpenReviews::load(user).await;
    let waiting = waiting_requests + reviews.waiting;

    let is_visible =
        |entry: &NavigationEntry| entry.groups.is_empty() || user.is_in_any_group(entry.groups);
    let navigation = html! {
        header.sidebar {
            a.skip href="#main" { "Skip to content" }
            (render_brand())
            nav aria-label="Main" {
                @for (heading, entries) in NAVIGATION {
                    @if entries.iter().any(is_visible) { span.nav-heading { (heading) } }
                    @for entry in entries.iter().filter(|entry| is_visible(entry)) {
                        (render_navigation_entry(entry, path, waiting))
                    }
                }
            }
            form.account method="post" action="/logout" {
                div {
                    strong { (PrincipalName(&user.principal.id)) }
                    span.muted { (Untrusted(&user.principal.shown_groups(user.now()).join(", "))) }
                    span.muted #time-zone {}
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

/// Renders one link of the navigation, on the page at `path`. The inbox's link shows `waiting`.
fn render_navigation_entry(entry: &NavigationEntry, path: &str, waiting: usize) -> Html {
    // An entry is current on each of its paths, and on the paths below them.
    let mut suffixes = entry.paths.iter().filter_map(|prefix| path.strip_prefix(*prefix));
    let is_current = suffixes.any(|suffix| suffix.is_empty() || suffix.starts_with('/'));

    let count = html! { @if waiting > 0 { span.pill { (waiting) span.hidden { " waiting" } } } };
    html! {
        a href=(entry.paths[0]) aria-current=[is_current.then_some("page")] {
            (icons::icon(entry.icon))
            (entry.label)
            @if entry.label == "Inbox" { (live_region("inbox-count", &count)) }
        }
    }
}
