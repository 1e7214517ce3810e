//! The first panel of the dashboard: the things that somebody should act on.

use maud::{Markup, html};
use writ_proto::v1;

use crate::error::PageResult;
use crate::lake::LakeSession;
use crate::pages::audit::filter::AuditFilter;
use crate::pages::inbox::can_vote_now;
use crate::pages::reviews::{self, OpenReviews};
use crate::pages::system::node_health;
use crate::user::{OPERATORS, READERS, SignedInUser};
use crate::view::text::{Excerpt, PrincipalName, Untrusted};
use crate::view::{Tone, badge, pluralize, time};

/// The most items that are listed.
const ITEMS_MAX: usize = 8;
/// The most alerts among them.
const ALERTS_MAX: usize = 4;
/// The number of refusals from which a principal is listed.
const REFUSALS_MIN: u64 = 10;

/// One thing to act on.
struct Item {
    tone: Tone,
    label: &'static str,
    text: Markup,
    url: String,
}

pub(super) async fn render(
    user: &SignedInUser,
    lake: &mut LakeSession,
    filter: &AuditFilter,
) -> PageResult<Markup> {
    let mut items = request_items(user).await?;
    items.extend(review_item(&OpenReviews::load(user).await));
    items.extend(system_items(user).await?);
    items.extend(audit_items(lake, filter).await?);
    items.sort_by_key(|it| it.tone != Tone::Bad);
    Ok(html! {
        section.card #attention {
            h2 { "Needs attention" }
            @if items.is_empty() { p { (badge(Tone::Good, "All clear")) " " span.muted { "Nothing that you can see needs attention." } } } @else {
                ul.rows.attention { @for it in items.iter().take(ITEMS_MAX) { li { span { (badge(it.tone, it.label)) } a href=(it.url) { (it.text) } } } }
            }
            @if items.len() > ITEMS_MAX { p.hint { "And " (items.len() - ITEMS_MAX) " more." } }
        }
    })
}

fn review_item(open: &OpenReviews) -> Option<Item> {
    let (tone, label, count, what) = match (open.overdue, open.waiting) {
        (0, 0) => return None,
        (0, count) => (Tone::Warning, "Access review", count, " for you to keep or remove"),
        (count, _) => (Tone::Bad, "Review overdue", count, " not kept or removed in time"),
    };
    let text = html! { (pluralize(count as u64, "membership")) (what) };
    Some(Item { tone, label, text, url: reviews::PATH.to_owned() })
}

async fn request_items(user: &SignedInUser) -> PageResult<Vec<Item>> {
    let request = v1::ListApprovalsRequest { all: true, recent: 0 };
    let approvals =
        user.control_plane_client().list_approvals(request).await?.into_inner().approvals;

    let mut items = Vec::new();
    let waiting = approvals
        .iter()
        .filter(|approval| can_vote_now(approval) && !approval.awaits_review())
        .count() as u64;
    if waiting > 0 {
        let text = html! { (pluralize(waiting, "request")) " for you to decide" };
        items.push(Item { tone: Tone::Warning, label: "Waiting", text, url: "/inbox".to_owned() });
    }

    for approval in &approvals {
        let url = format!("/approvals/{}", approval.id);
        let is_observed = approval.is_for_observe_mode() && approval.access_ends_at_micros != 0;
        if approval.awaits_review() {
            let text = html! { (Untrusted(&approval.summary)) };
            items.push(Item { tone: Tone::Bad, label: "Needs review", text, url });
        } else if is_observed && let Some(request) = &approval.request {
            let text = html! { (PrincipalName(&request.principal)) " runs statements that policy would hold, until " (time::render_time(approval.access_ends_at_micros)) };
            items.push(Item { tone: Tone::Warning, label: "Observe mode", text, url });
        }
    }
    Ok(items)
}

async fn system_items(user: &SignedInUser) -> PageResult<Vec<Item>> {
    let mut items = Vec::new();
    let mut client = user.control_plane_client();
    let url = || "/system".to_owned();

    if user.is_in_any_group(OPERATORS) {
        let fleet = client.list_edges(v1::Empty {}).await?.into_inner();
        for node in &fleet.edges {
            // A node is behind for a moment after every change.
            let (tone, label, details) = node_health(node, 0);
            let text = html! { (Untrusted(&node.id)) @if !details.is_empty() { ": " (Excerpt(&details, 120)) } };
            if tone != Tone::Good {
                items.push(Item { tone, label, text, url: url() });
            }
        }
    }

    if user.is_in_any_group(READERS) {
        let mut monitoring = user.console.monitoring_client(user);
        let request = v1::ListAlertsRequest::default();
        let alerts = monitoring.list_alerts(request).await?.into_inner().alerts;
        for alert in alerts.iter().filter(|alert| alert.severity != "low").take(ALERTS_MAX) {
            items.push(Item {
                tone: crate::pages::alerts::describe_severity(&alert.severity).0,
                label: "Alert",
                text: html! { (Excerpt(&alert.summary, 160)) },
                url: format!("/alerts/{}", alert.number),
            });
        }

        let channels = client.list_channels(v1::Empty {}).await?.into_inner().channels;
        for channel in channels.iter().filter(|channel| !channel.problem.is_empty()) {
            let text = html! { (Untrusted(&channel.name)) ": " (Excerpt(&channel.problem, 120)) };
            items.push(Item { tone: Tone::Warning, label: "Channel failing", text, url: url() });
        }
    }

    Ok(items)
}

async fn audit_items(lake: &mut LakeSession, filter: &AuditFilter) -> PageResult<Vec<Item>> {
    let denied = AuditFilter { decision: "deny".to_owned(), ..filter.clone() };
    let query = format!(
        "SELECT actor_user, count(*) AS n FROM {} GROUP BY 1 HAVING count(*) >= {REFUSALS_MIN} ORDER BY n DESC, 1 LIMIT 3",
        denied.statements_from_where_sql()?
    );
    let refusals = lake.query_rows(query).await?;

    let mut items = Vec::new();
    for row in &refusals {
        let actor = row.text("actor_user");
        let text =
            html! { (PrincipalName(actor)) " was refused " (pluralize(row.number("n"), "time")) };
        let url = denied.statements_url(|filter| actor.clone_into(&mut filter.actor));
        items.push(Item { tone: Tone::Warning, label: "Many refusals", text, url });
    }

    let gaps_source = format!("gaps WHERE kind = 'gap' AND {}", filter.period_condition()?);
    let gaps = lake.count_rows(&gaps_source).await?;
    if gaps > 0 {
        let text = html! { "The audit log has " (pluralize(gaps, "gap")) };
        let period = AuditFilter { from: filter.from.clone(), ..AuditFilter::default() };
        let url = period.url("/audit/completeness");
        items.push(Item { tone: Tone::Bad, label: "Records lost", text, url });
    }

    Ok(items)
}
