//! The first panel of the dashboard: the things that somebody should act on.

use maud::{Html, html};
use writ_proto::v1;

use crate::error::PageResult;
use crate::lake::LakeSession;
use crate::pages::alerts::{describe_severity, severity_rank};
use crate::pages::audit::filter::AuditFilter;
use crate::pages::inbox::can_vote_now;
use crate::pages::reviews::{self, OpenReviews};
use crate::pages::system::node_health;
use crate::user::{ControlPlaneClient, OPERATORS, READERS, SignedInUser};
use crate::view::text::{Excerpt, PrincipalName, Untrusted};
use crate::view::{Tone, badge, pluralize, time};

/// The most items that are listed.
const ITEMS_MAX: usize = 8;
/// The most alerts among them.
const ALERTS_MAX: usize = 4;
/// The problem of a node or a channel is cut to this length.
const PROBLEM_CHARS_MAX: usize = 120;
/// The number of refusals from which a principal is listed.
const REFUSALS_MIN: u64 = 10;

/// One thing to act on.
struct Item {
    tone: Tone,
    label: &'static str,
    text: Html,
    url: String,
}

pub(super) async fn render(
    user: &SignedInUser,
    lake: &mut LakeSession,
    filter: &AuditFilter,
) -> PageResult<Html> {
    let mut items = request_items(user.control_plane_client()).await?;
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

/// Returns the dashboard's notices about approval requests. They cover the requests that the user
/// can decide, emergency access that nobody has reviewed yet, and services in observe mode, whose
/// statements run without the approval that policy would require.
async fn request_items(mut client: ControlPlaneClient) -> PageResult<Vec<Item>> {
    let request = v1::ListApprovalsRequest { all: true, recent: 0 };
    let reply = client.list_approvals(request).await?;
    let approvals = reply.into_inner().approvals;

    // Ordinary requests share one item. Emergency access is listed separately below.
    let mut items = Vec::new();
    let waiting_count = approvals
        .iter()
        .filter(|approval| can_vote_now(approval) && !approval.awaits_review())
        .count();
    if waiting_count > 0 {
        let text = html! { (pluralize(waiting_count as u64, "request")) " for you to decide" };
        items.push(Item { tone: Tone::Warning, label: "Waiting", text, url: "/inbox".to_owned() });
    }

    for approval in &approvals {
        let url = format!("/approvals/{}", approval.id);

        // An approval has an end time only while its access is in effect.
        let grants_access_now = approval.access_ends_at_micros != 0;
        let is_observing = approval.is_for_observe_mode() && grants_access_now;

        if approval.awaits_review() {
            let text = html! { (Untrusted(&approval.summary)) };
            items.push(Item { tone: Tone::Bad, label: "Needs review", text, url });
        } else if is_observing && let Some(request) = &approval.request {
            let text = html! {
                (PrincipalName(&request.principal))
                " runs statements that policy would hold, until "
                (time::render_time(approval.access_ends_at_micros))
            };
            items.push(Item { tone: Tone::Warning, label: "Observe mode", text, url });
        }
    }
    Ok(items)
}

/// Returns the dashboard's items about unhealthy nodes, open alerts and failing channels, as far
/// as the user may see them.
async fn system_items(user: &SignedInUser) -> PageResult<Vec<Item>> {
    let mut items = Vec::new();
    let mut client = user.control_plane_client();

    if user.is_in_any_group(OPERATORS) {
        let fleet = client.list_edges(v1::Empty {}).await?.into_inner();
        items.extend(unhealthy_node_items(&fleet));
    }

    if user.is_in_any_group(READERS) {
        // The default request lists only the open alerts.
        let mut monitoring = user.console.monitoring_client(user);
        let request = v1::ListAlertsRequest::default();
        let alerts = monitoring.list_alerts(request).await?.into_inner().alerts;
        items.extend(alert_items(alerts));

        // A channel has a problem if its latest delivery failed.
        let channels = client.list_channels(v1::Empty {}).await?.into_inner().channels;
        for channel in channels.iter().filter(|channel| !channel.problem.is_empty()) {
            let text = html! {
                (Untrusted(&channel.name)) ": " (Excerpt(&channel.problem, PROBLEM_CHARS_MAX))
            };
            let url = "/system".to_owned();
            items.push(Item { tone: Tone::Warning, label: "Channel failing", text, url });
        }
    }

    Ok(items)
}

/// Returns an item for each node of `fleet` that is not healthy.
fn unhealthy_node_items(fleet: &v1::ListEdgesReply) -> Vec<Item> {
    // A node is behind for a moment after every change, so no epoch is required of it here.
    let required_epoch = 0;
    let mut items = Vec::new();
    for node in &fleet.edges {
        let (tone, label, details) = node_health(node, required_epoch);
        if tone == Tone::Good {
            continue;
        }
        let text = html! {
            (Untrusted(&node.id))
            @if !details.is_empty() { ": " (Excerpt(&details, PROBLEM_CHARS_MAX)) }
        };
        items.push(Item { tone, label, text, url: "/system".to_owned() });
    }
    items
}

/// Returns the most severe and most recent open alerts, and an item that counts all of them if some are left out.
fn alert_items(mut alerts: Vec<v1::Alert>) -> Vec<Item> {
    alerts.sort_by_key(|alert| (severity_rank(alert), -alert.last_seen_at_micros));
    let important = alerts.iter().filter(|alert| alert.severity != "low");
    let mut items = Vec::from_iter(important.take(ALERTS_MAX).map(alert_item));

    if let Some(first_omitted) = alerts.get(items.len()) {
        let high_count = alerts.iter().filter(|alert| alert.severity == "high").count();
        let text = html! { (pluralize(alerts.len() as u64, "open alert")) " in all, " (high_count) " of high severity" };
        let (tone, _) = describe_severity(&first_omitted.severity);
        items.push(Item { tone, label: "Alerts", text, url: "/alerts".to_owned() });
    }
    items
}

/// Returns the item that links to an open alert.
fn alert_item(alert: &v1::Alert) -> Item {
    const SUMMARY_CHARS_MAX: usize = 160;

    let (tone, _) = describe_severity(&alert.severity);
    let text = html! { (Excerpt(&alert.summary, SUMMARY_CHARS_MAX)) };
    Item { tone, label: "Alert", text, url: format!("/alerts/{}", alert.number) }
}

/// Returns the dashboard's items about the audit log of the period in `filter`.
async fn audit_items(lake: &mut LakeSession, filter: &AuditFilter) -> PageResult<Vec<Item>> {
    // The principals with the most refused statements get one item each.
    let denied_filter = AuditFilter { decision: "deny".to_owned(), ..filter.clone() };
    let denied_statements = denied_filter.statements_from_where_sql()?;
    let query = format!(
        "SELECT actor_user, count(*) AS n FROM {denied_statements} \
         GROUP BY 1 HAVING count(*) >= {REFUSALS_MIN} ORDER BY n DESC, 1 LIMIT 3"
    );
    let refusals = lake.query_rows(query).await?;

    let mut items = Vec::new();
    for row in &refusals {
        let actor = row.text("actor_user");
        let times = pluralize(row.number("n"), "time");
        let text = html! { (PrincipalName(actor)) " was refused " (times) };
        let url = AuditFilter { actor: actor.to_owned(), ..denied_filter.clone() }.url("/audit");
        items.push(Item { tone: Tone::Warning, label: "Many refusals", text, url });
    }

    // Gaps are counted over all environments, so only the period applies to them.
    let gaps_in_period = format!("gaps WHERE kind = 'gap' AND {}", filter.period_condition()?);
    let gap_count = lake.count_rows(&gaps_in_period).await?;
    if gap_count > 0 {
        let text = html! { "The audit log has " (pluralize(gap_count, "gap")) };
        let period = AuditFilter { from: filter.from.clone(), ..AuditFilter::default() };
        let url = period.url("/audit/completeness");
        items.push(Item { tone: Tone::Bad, label: "Records lost", text, url });
    }

    Ok(items)
}
