//! The inbox's list of memberships under review.

use axum::extract::Query;
use axum::response::Response;
use axum::{Extension, Form};
use maud::{Html, html};
use serde::Deserialize;
use writ_proto::v1;

use super::inbox::{self, InboxQuery};
use super::{FormFields, field_value, field_values, redirect_after_change};
use crate::error::{PageError, PageResult};
use crate::login::redirect;
use crate::user::{ADMINS, CurrentUser, READERS, SignedInUser};
use crate::view::text::{Excerpt, Message, PrincipalName, Untrusted};
use crate::view::{self, Page, Tone, badge, pluralize, query_url, time};

pub(crate) const PATH: &str = "/inbox/reviews";
/// The most rows that a reviewer gets at once. The next ones appear as these are decided.
const QUEUE_ROWS_MAX: usize = 200;

/// The open items, as other pages announce them.
#[derive(Default)]
pub(crate) struct OpenReviews {
    /// The number that wait for the user.
    pub(crate) waiting: usize,
    /// The number past their due date.
    pub(crate) overdue: usize,
    /// True if the user has a reason to open the list.
    is_relevant: bool,
}

impl OpenReviews {
    /// Counts the items. A failure gives none, because the list itself reports it.
    pub(crate) async fn load(user: &SignedInUser) -> Self {
        let mut client = user.console.monitoring_client(user);
        let reply = client.list_reviews(v1::ListReviewsRequest::default()).await;
        let items = reply.map(|it| it.into_inner().items).unwrap_or_default();
        Self {
            waiting: items.iter().filter(|it| it.is_in_callers_inbox).count(),
            overdue: items.iter().filter(|it| it.is_overdue(user.now())).count(),
            is_relevant: !items.is_empty() || user.is_in_any_group(READERS),
        }
    }

    /// Returns the inbox's tab for the list.
    pub(super) fn tab(&self, is_current: bool) -> Option<(String, String, bool)> {
        let label = match self.waiting {
            0 => "Access reviews".to_owned(),
            count => format!("Access reviews ({count})"),
        };
        (self.is_relevant || is_current).then(|| (label, PATH.to_owned(), is_current))
    }

    /// Renders a link to the items that wait for the user.
    pub(super) fn render_notice(&self) -> Html {
        html! { @if self.waiting > 0 {
            p.notice.info { "An access review is open. " a href=(PATH) { "Review " (pluralize(self.waiting as u64, "membership")) } "." }
        } }
    }
}

#[derive(Deserialize)]
pub(crate) struct ReviewsQuery {
    #[serde(default)]
    page: usize,
}

fn format_date(micros: i64) -> String {
    time::format_iso(micros).chars().take(10).collect()
}

/// Shows the memberships under review: first those that wait for the user, then all others.
pub(crate) async fn show_reviews(
    Extension(user): CurrentUser,
    Query(query): Query<ReviewsQuery>,
) -> PageResult {
    let request = v1::ListReviewsRequest { all: true, with_usage: true };
    let reply = user.console.monitoring_client(&user).list_reviews(request).await?.into_inner();

    // The page is a tab of the inbox, whose heading counts the entries of every tab.
    let approvals = inbox::load_approvals(user.control_plane_client()).await?;
    let open_reviews = OpenReviews::load(&user).await;
    let heading =
        inbox::render_heading(&InboxQuery::default(), &user, &approvals, &open_reviews, None);

    let (waiting_items, other_items): (Vec<_>, Vec<_>) =
        reply.items.iter().partition(|item| item.is_in_callers_inbox);

    let page = ReviewsPage { user: &user };
    let content = html! {
        .stack {
            (heading)
            @if !reply.usage_problem.is_empty() {
                p.notice.warning {
                    (Message(&format!("the last use is not known, because {}", reply.usage_problem)))
                }
            }
            (render_review_queue(&page, waiting_items))
            (render_other_memberships(&page, other_items, query.page))
            (page.render_schedule(&reply))
        }
    };
    Ok(Page::new("Access reviews", content))
}

/// Renders the card with the memberships that wait for the user's decision.
fn render_review_queue(page: &ReviewsPage<'_>, mut waiting_items: Vec<&v1::ReviewItem>) -> Html {
    // In the user's queue, the memberships that may be unnecessary come first.
    waiting_items.sort_by_key(|item| match item.need.as_str() {
        "unused" => 0,
        "redundant" => 1,
        "unknown" => 2,
        _ => 3,
    });
    let waiting_count = waiting_items.len();
    waiting_items.truncate(QUEUE_ROWS_MAX);

    html! {
        section.card {
            @if waiting_items.is_empty() {
                (view::empty_state(
                    "No membership is waiting for you",
                    "A review lists the members of each group, and when they last needed it.",
                ))
            } @else {
                h2 { (pluralize(waiting_count as u64, "membership")) " to keep or remove" }
                (page.render_items("Waiting for you", &waiting_items))
                @if waiting_count > QUEUE_ROWS_MAX {
                    p.hint { "The next ones appear as you decide these." }
                }
            }
        }
    }
}

/// Renders one page of the memberships that do not wait for the user, if there are any.
fn render_other_memberships(
    page: &ReviewsPage<'_>,
    mut other_items: Vec<&v1::ReviewItem>,
    page_number: usize,
) -> Html {
    // The open ones come first.
    other_items.sort_by_key(|item| !item.is_open());
    let (others_shown, page_links) =
        view::paginate(&other_items, page_number, |number| query_url(PATH, &[("page", number)]));

    html! {
        @if !other_items.is_empty() {
            section.card {
                h2 { "Other memberships" }
                (page.render_items("Other memberships", others_shown))
                (page_links)
            }
        }
    }
}

struct ReviewsPage<'a> {
    user: &'a SignedInUser,
}

impl ReviewsPage<'_> {
    fn render_schedule(&self, reply: &v1::ListReviewsReply) -> Html {
        let may_start =
            self.user.is_in_any_group(ADMINS) && !reply.items.iter().any(v1::ReviewItem::is_open);
        html! {
            .toolbar {
                p.hint {
                    @if reply.latest_review > 0 { "Review " (reply.latest_review) " started on " (format_date(reply.started_at_micros)) ". " }
                    @if reply.next_review_at_micros > 0 { "The next review starts on " (format_date(reply.next_review_at_micros)) ". " }
                    @else { "No review is scheduled. " }
                    @if reply.examined_at_micros > 0 { "Statements were replayed up to " (time::render_time(reply.examined_at_micros)) "." }
                }
                @if may_start { form method="post" action="/inbox/reviews/start" { (self.user.csrf_field()) button { "Start a review now" } } }
            }
        }
    }

    /// Renders a table, and a form around it if the user can decide on any row.
    fn render_items(&self, name: &str, items: &[&v1::ReviewItem]) -> Html {
        let rows = html! { @for item in items { (self.render_row(item)) } };
        let table = view::table(name, &["Member", "Group", "Last needed", "State"], &rows);
        if !items.iter().any(|item| Self::may_decide(item)) {
            return table;
        }

        html! {
            form.stack method="post" action=(PATH) {
                (self.user.csrf_field())
                (table)
                label.choice-inline { input.select-all type="checkbox" hidden; " Select all" }
                .filters {
                    label.field { "Note (optional)" input name="note" maxlength="1000"; }
                    // Enter in the note presses the first button, and must not decide anything.
                    button type="submit" disabled hidden {}
                    button name="decision" value="keep" { "Keep selected" }
                    button.danger name="decision" value="remove" { "Remove selected" }
                }
            }
        }
    }

    /// Returns true if the user can keep or remove the membership now.
    fn may_decide(item: &v1::ReviewItem) -> bool {
        item.is_open() && item.why_caller_cannot_decide.is_empty()
    }

    /// Renders one membership, with a check box if the user can decide on it.
    fn render_row(&self, item: &v1::ReviewItem) -> Html {
        html! {
            tr {
                th scope="row" {
                    @if Self::may_decide(item) {
                        label.choice-inline {
                            input type="checkbox" name="membership"
                                value={ (item.group) " " (item.principal) };
                            " " (PrincipalName(&item.principal))
                            span.hidden { " in " (Untrusted(&item.group)) }
                        }
                    } @else {
                        (PrincipalName(&item.principal))
                    }
                }
                td {
                    (view::chips([&item.group]))
                    @if !item.provider.is_empty() { small { "from " (Untrusted(&item.provider)) } }
                }
                td.wide {
                    (render_need(item))
                    @if !item.need_reason.is_empty() { small { (Untrusted(&item.need_reason)) } }
                }
                td { (self.render_status(item)) }
            }
        }
    }

    fn render_status(&self, item: &v1::ReviewItem) -> Html {
        let due = html! {
            @if item.is_overdue(self.user.now()) { (badge(Tone::Bad, "Overdue")) " " }
            span { "Due " (format_date(item.due_at_micros)) }
        };
        let decided = html! { small { "by " (PrincipalName(&item.decided_by)) @if !item.note.is_empty() { ": " q { (Excerpt(&item.note, 120)) } } } };
        html! {
            @match item.status.as_str() {
                "waiting" => { (due) @if !item.is_in_callers_inbox { small { "for a reviewer in " (Untrusted(&item.reviewer_group)) } } }
                "awaiting_provider" => {
                    (badge(Tone::Warning, "Not removed yet"))
                    small { "Remove the user from " code { (Untrusted(&item.provider_group)) } " at " (Untrusted(&item.provider)) ". " (due) }
                }
                "kept" => { (badge(Tone::Good, "Kept")) (decided) }
                "removed" => { (badge(Tone::Neutral, "Removed")) (decided) }
                "disabled" => (badge(Tone::Neutral, "Member disabled")),
                _ => (badge(Tone::Neutral, "Ended")),
            }
        }
    }
}

fn render_need(item: &v1::ReviewItem) -> Html {
    html! {
        @match item.need.as_str() {
            "needed" => (time::render_time(item.need_at_micros)),
            "unused" => { (badge(Tone::Warning, "Unused")) " since " (format_date(item.need_at_micros)) }
            "redundant" => (badge(Tone::Info, "Redundant")),
            "restricting" => (badge(Tone::Info, "Restricts the member")),
            "unknown" => (badge(Tone::Neutral, "Unknown")),
            _ => span.muted { "Not examined" },
        }
    }
}

/// Submits the reviewer's decisions to keep or remove the selected group memberships. A removal may
/// need a second administrator, and then becomes an approval request.
pub(crate) async fn submit_decisions(
    Extension(user): CurrentUser,
    Form(fields): Form<FormFields>,
) -> PageResult<Response> {
    let requests = parse_decisions(&fields)?;
    let mut client = user.console.monitoring_client(&user);

    let mut last_reply = None;
    let mut awaiting_approval = None;
    for request in requests {
        match client.decide_membership(request).await.map_err(PageError::from) {
            Ok(reply) => last_reply = Some(reply),
            // The control plane reports such a request as an error. It is not a failure, so the
            // remaining decisions are still submitted.
            Err(error) if error.request.is_some() => awaiting_approval = Some(error),
            Err(error) => return Err(error),
        }
    }

    // `redirect_after_change` opens the approval request that an error names, and returns to the
    // list after a success. A request takes precedence, so that the user notices it.
    let outcome = match awaiting_approval {
        Some(error) => Err(error),
        None => last_reply.ok_or_else(|| PageError::invalid("Select at least one membership.")),
    };
    redirect_after_change(&user.console, outcome, PATH)
}

/// Returns the form's decision as one request for each selected membership.
fn parse_decisions(fields: &FormFields) -> PageResult<Vec<v1::DecideMembershipRequest>> {
    let remove = match field_value(fields, "decision") {
        "keep" => false,
        "remove" => true,
        _ => return Err(PageError::invalid("Choose whether to keep or remove the memberships.")),
    };
    let note = field_value(fields, "note");

    let mut requests = Vec::new();
    for membership in field_values(fields, "membership") {
        // The value of each check box is the group, a space and the principal.
        let Some((group, principal)) = membership.split_once(' ') else { continue };
        requests.push(v1::DecideMembershipRequest {
            principal: principal.to_owned(),
            group: group.to_owned(),
            remove,
            note: note.to_owned(),
        });
    }
    Ok(requests)
}

pub(crate) async fn start_review(Extension(user): CurrentUser) -> PageResult<Response> {
    user.console.monitoring_client(&user).start_review(v1::Empty {}).await?;
    Ok(redirect(&user.console, PATH))
}
