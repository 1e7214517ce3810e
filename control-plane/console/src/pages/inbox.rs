//! The inbox: the lists of approval requests, and the stream that keeps them current.

use std::collections::BTreeSet;
use std::convert::Infallible;
use std::time::Duration;

use axum::Extension;
use axum::extract::Query;
use axum::response::sse::{Event, Sse};
use futures::StreamExt;
use maud::{Html, html};
use serde::Deserialize;
use writ_proto::v1;

use crate::error::PageResult;
use crate::pages::reviews::OpenReviews;
use crate::user::{ControlPlaneClient, CurrentUser, SignedInUser};
use crate::view::text::{Excerpt, PrincipalName, Untrusted};
use crate::view::{self, Page, icons, live_region, query_url, time};

/// The longest excerpts in a row, of the request and of the reason for the deciding vote.
const PREVIEW_LENGTH_MAX: usize = 120;
const VOTE_REASON_LENGTH_MAX: usize = 80;
/// The number of ended requests that the lists draw from, and the most rows in a history.
const ENDED_REQUESTS_MAX: u32 = 200;
const ROWS_MAX: usize = 100;
/// The longest silence on the stream. The script treats a longer one as a broken connection.
const HEARTBEAT_INTERVAL: Duration = Duration::from_secs(3);

/// One of the inbox's lists.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "lowercase")]
pub(crate) enum InboxView {
    Waiting,
    Others,
    Mine,
    Decided,
}

/// The list and its filters. An empty filter matches everything.
#[derive(Default, Clone, Deserialize)]
#[serde(default)]
pub(crate) struct InboxQuery {
    pub(crate) view: Option<InboxView>,
    kind: String,
    environment: String,
    search: String,
}

/// A kind of request.
struct RequestKind {
    /// Its name in URLs.
    name: &'static str,
    label: &'static str,
    icon: &'static str,
}

const STATEMENT: RequestKind =
    RequestKind { name: "statement", label: "Statement", icon: icons::QUERY };
const ACCESS: RequestKind = RequestKind { name: "access", label: "Access", icon: icons::KEY };
const EMERGENCY: RequestKind =
    RequestKind { name: "emergency", label: "Emergency access", icon: icons::WARNING };
const TEMPLATE: RequestKind =
    RequestKind { name: "template", label: "Template", icon: icons::REPEAT };
const DEPLOYMENT: RequestKind =
    RequestKind { name: "deployment", label: "Deployment", icon: icons::UPLOAD };
const CONFIGURATION: RequestKind =
    RequestKind { name: "configuration", label: "Configuration", icon: icons::SLIDERS };
const KINDS: [RequestKind; 6] = [STATEMENT, ACCESS, EMERGENCY, TEMPLATE, DEPLOYMENT, CONFIGURATION];

fn kind_of(approval: &v1::Approval) -> RequestKind {
    let Some(request) = &approval.request else { return STATEMENT };
    match &request.access {
        Some(access) if access.emergency => EMERGENCY,
        Some(_) => ACCESS,
        None if request.config.is_some() => CONFIGURATION,
        None if request.template.is_some() => TEMPLATE,
        None if request.has_statement() => STATEMENT,
        None => DEPLOYMENT,
    }
}

/// Renders the icon of a request's kind. It is red while a dangerous request is pending.
pub(super) fn render_kind_icon(approval: &v1::Approval) -> Html {
    let RequestKind { label, icon, .. } = kind_of(approval);
    let is_dangerous = approval.status() == v1::ApprovalStatus::Pending
        && (!approval.danger.is_empty() || approval.awaits_review());
    html! { span.tile.bad[is_dangerous] role="img" aria-label=(label) title=(label) { (icons::icon(icon)) } }
}

impl InboxQuery {
    /// Returns the URL of `path` with these filters, in the list `view`.
    pub(super) fn url(&self, path: &str, view: InboxView) -> String {
        let Self { view: _, kind, environment, search } = self;
        query_url(
            path,
            &[
                ("view", view.slug_and_label().0),
                ("kind", kind),
                ("environment", environment),
                ("search", search),
            ],
        )
    }

    fn is_filtering(&self) -> bool {
        [&self.kind, &self.environment, &self.search].iter().any(|it| !it.is_empty())
    }

    fn matches(&self, approval: &v1::Approval) -> bool {
        let search = self.search.trim().to_lowercase();
        approval.request.as_ref().is_some_and(|it| {
            let texts = [&approval.summary, &it.statement_text, &it.reason, &it.database];
            // Access and configuration apply to every environment.
            let is_everywhere = it.access.is_some() || it.config.is_some();
            (self.kind.is_empty() || self.kind == kind_of(approval).name)
                && (self.environment.is_empty()
                    || self.environment == it.environment
                    || is_everywhere)
                && texts.iter().any(|text| text.to_lowercase().contains(&search))
        })
    }

    fn render_form(&self, view: InboxView, approvals: &[v1::Approval]) -> Html {
        let requests = approvals.iter().filter_map(|it| it.request.as_ref());
        let environments: BTreeSet<&str> = requests
            .filter(|it| it.access.is_none() && it.config.is_none())
            .map(|it| it.environment.as_str())
            .collect();
        let all = [("", "All")].into_iter();
        html! {
            form.filters action="/inbox" role="search" data-submit-on-change {
                input type="hidden" name="view" value=(view.slug_and_label().0);
                (view::select("Kind", "kind", &self.kind, all.clone().chain(KINDS.map(|it| (it.name, it.label)))))
                (view::select("Environment", "environment", &self.environment, all.chain(environments.into_iter().map(|it| (it, it)))))
                (view::input("Person, table or SQL", "search", "search", &self.search))
                button { "Filter" }
            }
        }
    }
}

/// Returns true if the signed-in user can vote on the request now.
pub(crate) fn can_vote_now(approval: &v1::Approval) -> bool {
    approval.status() == v1::ApprovalStatus::Pending && approval.cannot_vote_reason.is_empty()
}

/// Returns true if the user, or an agent that acts for the user, made the request.
pub(super) fn is_own_request(approval: &v1::Approval, user: &SignedInUser) -> bool {
    let id = &user.principal.id;
    approval.request.as_ref().is_some_and(|it| it.principal == *id || it.on_behalf_of.contains(id))
}

/// Renders a request's status.
pub(super) fn status_badge(approval: &v1::Approval) -> Html {
    let name = approval.status().as_str_name().trim_start_matches("APPROVAL_STATUS_");
    view::status_badge(approval.deployment_status().unwrap_or(&name.to_lowercase()))
}

impl InboxView {
    const ALL: [Self; 4] = [Self::Waiting, Self::Others, Self::Mine, Self::Decided];

    /// Returns the list that a request is most naturally found in.
    pub(super) fn for_approval(approval: &v1::Approval, user: &SignedInUser) -> Self {
        let order = [Self::Waiting, Self::Mine, Self::Others];
        order.into_iter().find(|view| view.contains(approval, user)).unwrap_or(Self::Decided)
    }

    /// Returns the list's name in URLs, and its label.
    pub(super) fn slug_and_label(self) -> (&'static str, &'static str) {
        match self {
            Self::Waiting => ("waiting", "Waiting for you"),
            Self::Others => ("others", "Waiting for others"),
            Self::Mine => ("mine", "Your requests"),
            Self::Decided => ("decided", "Decided"),
        }
    }

    fn contains(self, approval: &v1::Approval, user: &SignedInUser) -> bool {
        let is_pending = approval.status() == v1::ApprovalStatus::Pending;
        match self {
            Self::Waiting => can_vote_now(approval),
            Self::Others => {
                is_pending && !can_vote_now(approval) && !is_own_request(approval, user)
            }
            Self::Mine => is_own_request(approval, user),
            Self::Decided => !is_pending,
        }
    }

    fn render_empty_state(self) -> Html {
        match self {
            Self::Waiting => view::empty_state(
                "No request is waiting for you",
                "When a policy holds a statement that you may approve, it appears here at once. By default, a `DELETE` without `WHERE` in production waits for a DBA.",
            ),
            Self::Others => view::empty_state(
                "Nothing is waiting for others",
                "Requests that you can see but not decide appear here.",
            ),
            Self::Mine => view::empty_state(
                "You have no recent requests",
                "When a policy holds one of your statements, you can follow it here.",
            ),
            Self::Decided => view::empty_state(
                "Nothing was decided recently",
                "The audit log has all earlier requests.",
            ),
        }
    }
}

pub(crate) async fn show_inbox(
    Extension(user): CurrentUser,
    Query(query): Query<InboxQuery>,
) -> PageResult {
    let approvals = load_approvals(user.control_plane_client()).await?;
    // A requester who approves nothing would otherwise always start at an empty list.
    let has = |view: InboxView| approvals.iter().any(|it| view.contains(it, &user));
    let only_asks = has(InboxView::Mine)
        && !has(InboxView::Waiting)
        && approvals.iter().all(|it| is_own_request(it, &user));
    let view = query.view.unwrap_or(if only_asks { InboxView::Mine } else { InboxView::Waiting });
    Ok(render_page(&user, &approvals, &query, view, None).await)
}

/// Returns the pending and the recently ended requests that the user may see, oldest first.
pub(super) async fn load_approvals(
    mut client: ControlPlaneClient,
) -> PageResult<Vec<v1::Approval>> {
    let request = v1::ListApprovalsRequest { all: false, recent: ENDED_REQUESTS_MAX };
    Ok(client.list_approvals(request).await?.into_inner().approvals)
}

/// Renders the heading and the tabs. Without a `view`, the current tab is that of access reviews.
pub(super) fn render_heading(
    query: &InboxQuery,
    user: &SignedInUser,
    approvals: &[v1::Approval],
    reviews: &OpenReviews,
    view: Option<InboxView>,
) -> Html {
    let tabs = InboxView::ALL.map(|tab| {
        let pending = approvals.iter().filter(|it| it.status() == v1::ApprovalStatus::Pending);
        let label = tab.slug_and_label().1;
        let label = match pending.filter(|it| tab.contains(it, user) && query.matches(it)).count() {
            0 => label.to_owned(),
            count => format!("{label} ({count})"),
        };
        (label, query.url("/inbox", tab), Some(tab) == view)
    });
    let tabs: Vec<_> = tabs.into_iter().chain(reviews.tab(view.is_none())).collect();
    html! {
        (view::heading("Inbox", "Statements, templates, access and configuration changes that wait for approval."))
        (live_region("inbox-tabs", &view::tabs("Lists", &tabs)))
    }
}

/// Renders the inbox of approval requests. `view` is the selected tab, and `query` filters its
/// list. `open_request` has the ID and the rendered details of the request to show beside the list.
pub(super) async fn render_page(
    user: &SignedInUser,
    approvals: &[v1::Approval],
    query: &InboxQuery,
    view: InboxView,
    open_request: Option<(&str, &Html)>,
) -> Page {
    let rows: Vec<&v1::Approval> = approvals
        .iter()
        .filter(|approval| view.contains(approval, user) && query.matches(approval))
        .collect();

    // Access reviews have a tab of their own, whose count appears in the heading.
    let reviews = OpenReviews::load(user).await;
    let open_id = open_request.as_ref().map(|(id, _)| *id);
    let list = render_request_list(rows, query, view, open_id, user.now());

    let content = html! {
        .stack.inbox-top.has-request[open_request.is_some()] {
            (render_heading(query, user, approvals, &reviews, Some(view)))
            @if open_request.is_none() {
                @if view == InboxView::Waiting { (reviews.render_notice()) }
                (query.render_form(view, approvals))
            }
        }
        .inbox.split[open_request.is_some()] {
            (list)
            @if let Some((_, details)) = &open_request { (details) }
        }
    };

    // The page is updated from `url` whenever an approval request changes.
    let path = match open_id {
        Some(id) => format!("/approvals/{id}"),
        None => "/inbox".to_owned(),
    };
    let url = Some(query.url(&path, view));
    Page { url, follows_approvals: true, ..Page::new("Inbox", content) }
}

/// Renders `rows` as the list of `view`. `open_id` is the request that is shown beside the list.
fn render_request_list(
    mut rows: Vec<&v1::Approval>,
    query: &InboxQuery,
    view: InboxView,
    open_id: Option<&str>,
    now: i64,
) -> Html {
    // A queue grows at its end, so a new request moves no other. A history starts with the newest.
    let is_queue = matches!(view, InboxView::Waiting | InboxView::Others);
    if !is_queue {
        rows.reverse();
    }
    // A queue is never cut, or one requester could push everybody else's requests out of it.
    let shown_max = if is_queue { rows.len() } else { ROWS_MAX };

    let list_note = render_list_note(query, view, rows.len(), shown_max);
    let (_, list_label) = view.slug_and_label();
    html! {
        section.card.list aria-label=(list_label) {
            ul #requests.requests data-queue[is_queue] {
                @for approval in rows.iter().take(shown_max) {
                    @let url = query.url(&format!("/approvals/{}", approval.id), view);
                    (render_approval_row(approval, &url, open_id, now))
                }
            }
            (live_region("inbox-empty", &list_note))
        }
    }
}

/// Renders the note that explains why a list is empty or incomplete, if it is.
fn render_list_note(query: &InboxQuery, view: InboxView, total: usize, shown_max: usize) -> Html {
    html! {
        @if total == 0 && query.is_filtering() {
            @let advice = "The filters may hide requests that wait for you.";
            (view::empty_state("No request matches", advice))
        } @else if total == 0 {
            (view.render_empty_state())
        }
        @if total > shown_max {
            p.hint.padded { "This list shows " (shown_max) " of " (total) " requests." }
        }
    }
}

/// Renders one request in a list, as a link to `url`. `open` is the id of the request that is shown
/// beside the list.
fn render_approval_row(approval: &v1::Approval, url: &str, open: Option<&str>, now: i64) -> Html {
    let request = approval.request.clone().unwrap_or_default();
    let is_open = open == Some(approval.id.as_str());

    // The preview shows the SQL, or the requester's reason if there is no statement.
    let statement = writ_model::approval::statement_preview(&request.statement_text);
    let preview = if request.has_statement() { &statement } else { &request.reason };

    let content = html! {
        a href=(url) aria-current=[is_open.then_some("true")] {
            (render_kind_icon(approval))
            span.summary { (Untrusted(&approval.summary)) }
            @if request.config.is_none() { code { (Excerpt(preview, PREVIEW_LENGTH_MAX)) } }

            (render_row_status(approval, &request, now))

            (render_deciding_vote(approval))
        }
    };

    // The version tells the script whether the row has changed.
    html! { li id=(approval.id) data-version=(view::markup_digest(&content)) { (content) } }
}

/// Renders the line of a list entry with the request's state, database and time.
fn render_row_status(approval: &v1::Approval, request: &v1::ApprovalRequest, now: i64) -> Html {
    let is_pending = approval.status() == v1::ApprovalStatus::Pending;
    html! {
        span.meta {
            span.state {
                @if approval.awaits_review() {
                    span.badge.bad { "Needs review" }
                } @else if is_pending {
                    span.badge.warning { (time::countdown(approval.expires_at_micros, now)) }
                } @else {
                    (status_badge(approval))
                }
            }
            @if request.has_statement() {
                span { (Untrusted(&request.environment)) "/" (Untrusted(&request.database)) }
            }
            (time::render_time(approval.requested_at_micros))
        }
    }
}

/// Renders the last vote on a request that is no longer pending, if there is one.
fn render_deciding_vote(approval: &v1::Approval) -> Html {
    let is_pending = approval.status() == v1::ApprovalStatus::Pending;
    let deciding_vote = if is_pending { None } else { approval.votes.last() };
    html! {
        @if let Some(vote) = deciding_vote {
            span.meta {
                span {
                    @if vote.approve { "Approved by " } @else { "Denied by " }
                    (PrincipalName(&vote.approver))
                    @if !vote.reason.is_empty() {
                        ": " q { (Excerpt(&vote.reason, VOTE_REASON_LENGTH_MAX)) }
                    }
                }
            }
        }
    }
}

/// Streams an event whenever a request that the user may see changes. The events carry no data: the
/// script loads the page again, with all of its checks.
pub(crate) async fn stream_changes(
    Extension(user): CurrentUser,
) -> PageResult<impl axum::response::IntoResponse> {
    let reply = user.control_plane_client().watch_approvals(v1::Empty {}).await?;
    let changes = reply.into_inner().ready_chunks(256);

    let events = futures::stream::unfold(changes, async |mut changes| {
        let next_batch = tokio::time::timeout(HEARTBEAT_INTERVAL, changes.next()).await;
        let name = match next_batch {
            Err(_silence) => "heartbeat",
            Ok(Some(batch)) if batch.iter().all(Result::is_ok) => "change",
            Ok(_) => return None,
        };
        Some((Ok(Event::default().data(name)), changes))
    });

    // The first event covers the time between loading the page and opening the stream.
    let first = Event::default().retry(Duration::from_secs(1)).data("change");
    let events = futures::stream::iter([Ok::<_, Infallible>(first)]).chain(events);
    // By default, nginx buffers a response until it ends.
    let headers = [("x-accel-buffering", "no")];
    Ok((headers, Sse::new(events)))
}
