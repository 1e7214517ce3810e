//! The start page: the user's databases, temporary access and agents.

pub(super) mod connect;
pub(super) mod request_access;
pub(crate) mod slack;

use axum::Extension;
use axum::extract::Query;
use axum::response::{IntoResponse, Response};
use maud::{Html, html};
use serde::Deserialize;
use writ_proto::v1::{self, Permission};

use crate::browser_login::render_unconfirmed_key;
use crate::database_ref::{DatabaseRef, engine_label};
use crate::error::PageResult;
use crate::login::redirect;
use crate::pages::inbox::{can_vote_now, is_own_request};
use crate::pages::setup;
use crate::user::{ADMINS, ControlPlaneClient, CurrentUser, SignedInUser};
use crate::view::icons::{self, icon};
use crate::view::text::{Excerpt, PrincipalName, Untrusted};
use crate::view::{self, Page, Tone, badge, detail_entry, live_region, pluralize, query_url, time};

/// The interval at which the page updates while a request or temporary access is open.
const REFRESH_SECONDS: u32 = 10;
/// The number of databases from which the page has a search field.
const SEARCH_DATABASES_MIN: u32 = 7;

#[derive(Default, Deserialize)]
#[serde(default)]
pub(crate) struct HomeQuery {
    search: String,
    skip: u32,
}

/// Returns what a principal may do. An empty `principal` is the user.
pub(super) async fn describe_access(
    mut client: ControlPlaneClient,
    request: v1::DescribeAccessRequest,
) -> PageResult<v1::DescribeAccessReply> {
    Ok(client.describe_access(request).await?.into_inner())
}

/// Shows the start page: the user's databases, temporary access and agents.
pub(crate) async fn show_home(
    Extension(user): CurrentUser,
    Query(HomeQuery { search, skip }): Query<HomeQuery>,
) -> PageResult<Response> {
    // `access` has one page of the user's databases, and the groups that the user may ask to join
    // (`offers`).
    let request = v1::DescribeAccessRequest { search: search.clone(), skip, ..Default::default() };
    let access = describe_access(user.control_plane_client(), request).await?;

    // An auditor who has no database and can request no access starts at the dashboard.
    let has_no_database = access.database_count == 0 && search.is_empty();
    if has_no_database && access.offers.is_empty() && user.is_in_any_group(&["auditors"]) {
        return Ok(redirect(&user.console, "/dashboard"));
    }

    let request = v1::ListApprovalsRequest::default();
    let pending = user.control_plane_client().list_approvals(request).await?.into_inner().approvals;
    let slack = slack::SlackLinkCalls(&user).load().await?;
    let page_links = render_page_links(&access, skip, |skip| {
        query_url("/", &[("search", &search), ("skip", skip)])
    });

    // The page's JavaScript refreshes this part in place.
    let live_content = html! {
        (render_vote_reminder(&pending))
        @if access.databases.is_empty() { .card { (render_empty_state(&user, has_no_database)) } }
        .databases {
            @for database in &access.databases { (render_database(&user.csrf_field(), database)) }
        }
        (page_links)
        .columns.even {
            (render_temporary_access(&user, &pending, &slack))
            (render_agents(&user).await?)
        }
    };

    let content = html! {
        (render_toolbar(&access, &search))
        (render_unconfirmed_key(&user.session, &user.unconfirmed_keys))
        @if user.is_in_any_group(ADMINS) {
            @let progress = setup::load_progress(user.control_plane_client(), user.console.monitoring_client(&user));
            (setup::render_reminder(&progress.await?))
        }
        (live_region("home", &live_content))
    };

    // The page updates itself while a request can be decided or temporary access can end.
    let now = user.now();
    let has_temporary_access =
        user.principal.temporary.iter().any(|grant| now < grant.until_micros);
    let may_change = !pending.is_empty() || has_temporary_access;
    let refresh_seconds = may_change.then_some(REFRESH_SECONDS);
    Ok(Page::new("Databases", content).with_refresh(refresh_seconds).into_response())
}

/// Renders a notice if any of the `pending` requests waits for the user's vote.
fn render_vote_reminder(pending: &[v1::Approval]) -> Html {
    let awaiting_vote = pending.iter().filter(|approval| can_vote_now(approval)).count() as u64;
    html! {
        @if awaiting_vote > 0 {
            p.notice.warning {
                a href="/inbox" { strong { (pluralize(awaiting_vote, "request")) } }
                @if awaiting_vote == 1 { " waits" } @else { " wait" }
                " for your decision."
            }
        }
    }
}

/// Renders the heading, the buttons that request access and, for a long list, the search field.
fn render_toolbar(access: &v1::DescribeAccessReply, search: &str) -> Html {
    let can_request_access = access.offers.iter().any(|offer| !offer.emergency);
    let can_break_glass = access.offers.iter().any(|offer| offer.emergency);
    let has_search_field = access.database_count >= SEARCH_DATABASES_MIN || !search.is_empty();
    let description = "The databases that you may use, and what you may do in each.";

    html! {
        .toolbar {
            (view::heading("Databases", description))
            .buttons {
                @if can_request_access { a.button href="/request-access" { "Request access" } }
                @if can_break_glass {
                    a.button href="/request-access?emergency=true" { "Break glass…" }
                }
            }
        }
        @if has_search_field {
            form.filters role="search" {
                (view::input("Name or environment", "search", "search", search))
                button { "Search" }
            }
        }
    }
}

/// Renders the links to the first and the next page of databases. `url` takes the number to skip.
pub(super) fn render_page_links(
    access: &v1::DescribeAccessReply,
    skip: u32,
    url: impl Fn(&str) -> String,
) -> Html {
    let end = skip as usize + access.databases.len();
    html! {
        @if access.databases.len() < access.database_count as usize {
            .pages {
                span.muted { (u64::from(skip) + 1) " to " (end) " of " (access.database_count) }
                @if skip > 0 { a.button href=(url("")) { "First" } }
                @if end < access.database_count as usize { a.button href=(url(&end.to_string())) { "Next" } }
            }
        }
    }
}

fn render_empty_state(user: &SignedInUser, has_nothing: bool) -> Html {
    match (has_nothing, user.is_in_any_group(ADMINS)) {
        (false, _) => view::empty_state(
            "No database matches",
            "Search for a part of its name or of its environment.",
        ),
        (true, true) => {
            view::empty_state("No databases yet", "The first step of the checklist adds one.")
        }
        (true, false) => view::empty_state(
            "You have no database yet",
            "Your groups decide which databases you may use. Ask an administrator to add you to one, such as `developers` or `analysts`.",
        ),
    }
}

fn render_database(csrf_field: &Html, access: &v1::DatabaseAccess) -> Html {
    let database = DatabaseRef::new(&access.environment, &access.name);
    let name = html! { span.hidden { " " (database) } };
    html! {
        section.card.database {
            (render_database_title(access))
            (render_permissions(access))
            .buttons {
                @if access.console_query { a.button.primary href=(database.url("/query")) { "Query" (name) } }
                @if access.console_connect {
                    form method="post" action=(database.url("/connect")) { (csrf_field) button { "Connect" (name) } }
                } @else { a.button href=(database.url("/connect")) { "How to connect" (name) } }
            }
        }
    }
}

pub(super) fn render_database_title(access: &v1::DatabaseAccess) -> Html {
    html! {
        header.titled {
            span.tile { (icon(icons::DATABASE)) }
            div { h2 { (Untrusted(&access.name)) } small { (engine_label(&access.engine)) } }
            (view::environment_badge(&access.environment, access.is_protected))
        }
    }
}

/// Renders the answers of policy to ordinary work, and the tags that are masked.
pub(super) fn render_permissions(access: &v1::DatabaseAccess) -> Html {
    let answers = [
        ("Read", access.read()),
        ("Export", access.export()),
        ("Change rows", access.change_rows()),
        ("Change schema", access.change_schema()),
    ];
    let tags = [("Masked", &access.masked_tags), ("Unmasked", &access.unmasked_tags)];

    html! {
        @if access.read() == Permission::Unspecified {
            p.muted { "No edge has reported this database's tables yet." }
        } @else {
            dl.permissions { @for (title, answer) in answers { (detail_entry(title, &permission_badge(answer))) } }
            @for (title, tags) in tags.into_iter().filter(|(_, tags)| !tags.is_empty()) {
                .tags {
                    p { strong { (title) } " " span.muted { (pluralize(tags.values().map(|it| u64::from(*it)).sum(), "column")) } }
                    p { (view::chips(tags.keys())) }
                }
            }
            @if tags.iter().all(|(_, tags)| tags.is_empty()) { p.muted { "No readable column is sensitive." } }
        }
    }
}

fn permission_badge(answer: Permission) -> Html {
    match answer {
        Permission::Allowed => badge(Tone::Good, "Yes"),
        Permission::SomeTables => badge(Tone::Info, "Some tables"),
        Permission::NeedsApproval => badge(Tone::Warning, "With approval"),
        Permission::Denied => badge(Tone::Neutral, "No"),
        Permission::Unspecified => badge(Tone::Neutral, "Unknown"),
    }
}

/// Renders a button that posts a form and returns to the start page.
fn render_end_button(csrf_field: &Html, url: &str, id: &str, label: &str) -> Html {
    html! {
        form method="post" action=(url) {
            (csrf_field)
            input type="hidden" name="next" value="/";
            button.small name="id" value=(id) { (label) }
        }
    }
}

/// Renders the card "Your access": the user's groups, active temporary memberships, requests for
/// such memberships, and link to a Slack account. `pending` has all pending approval requests.
fn render_temporary_access(
    user: &SignedInUser,
    pending: &[v1::Approval],
    slack: &v1::SlackLink,
) -> Html {
    let active_grants =
        user.principal.temporary.iter().filter(|grant| user.now() < grant.until_micros);
    // Two kinds of pending request are not access that the user waits for. Emergency access is
    // already active and only awaits its review, and observe mode is requested for a service.
    let waiting_requests = pending.iter().filter(|approval| {
        is_own_request(approval, user)
            && !approval.awaits_review()
            && !approval.is_for_observe_mode()
    });
    let end_button = |id: &str, label| {
        render_end_button(&user.csrf_field(), &format!("/approvals/{id}/end"), id, label)
    };

    let rows = html! {
        @for grant in active_grants {
            li {
                div {
                    a href={ "/approvals/" (grant.request) } { code { (Untrusted(&grant.group)) } }
                    " " (badge(Tone::Good, "Active"))
                    small { "Ends " (time::render_time(grant.until_micros)) }
                }
                (end_button(&grant.request, "End now"))
            }
        }
        @for approval in waiting_requests {
            @if let Some(access) = approval.requested_access() {
                li {
                    div {
                        a href={ "/approvals/" (approval.id) } {
                            code { (Untrusted(&access.group)) }
                        }
                        " " (badge(Tone::Warning, "Waiting"))
                        small { "For " (Untrusted(&approval.waits_for.join(" or "))) }
                    }
                    (end_button(&approval.id, "Withdraw"))
                }
            }
        }
    };
    let has_rows = !rows.clone().into_string().is_empty();
    let is_slack_linked = !slack.slack_user.is_empty();

    html! {
        section.card {
            h2 { "Your access" }
            p {
                @if user.principal.groups.is_empty() { "You are in no group." }
                @else { span.muted { "Groups: " } (view::chips(&user.principal.groups)) }
            }
            @if has_rows { ul.rows { (rows) } }
            @else { p.muted { "You have no temporary access." } }
            @if slack.is_available || is_slack_linked {
                p {
                    a href="/slack" { "Slack account" }
                    " " (slack::render_status(slack, user.now()))
                }
            }
        }
    }
}

async fn render_agents(user: &SignedInUser) -> PageResult<Html> {
    let mut own =
        user.control_plane_client().list_delegations(v1::Empty {}).await?.into_inner().delegations;
    own.retain(|it| it.person == user.principal.id);
    Ok(html! {
        section.card {
            h2 { "Your agents" }
            @if own.is_empty() { p.muted { "No AI agent acts for you now. To connect one, choose Connect on a database." } } @else {
                ul.rows { @for it in own.iter().rev().take(view::PAGE_ROWS) {
                    li {
                        div {
                            (PrincipalName(&it.agent)) " " a href=(query_url("/agents", &[("delegation", &it.id)])) { (Excerpt(&it.purpose, 80)) }
                            small { "In " (Untrusted(&it.environment)) ". Ends " (time::render_time(it.expires_at_micros)) }
                        }
                        (render_end_button(&user.csrf_field(), "/agents/stop", &it.id, "Stop"))
                    }
                } }
            }
        }
    })
}
