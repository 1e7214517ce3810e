//! The alerts, each with its records, and the detection rules that raise them.

use axum::extract::{Path, Query};
use axum::response::Response;
use axum::{Extension, Form};
use maud::{Markup, html};
use serde::Deserialize;
use writ_model::detection::{DetectionRule, RuleFile};
use writ_model::text::format_thousands;
use writ_proto::v1;

use crate::error::PageResult;
use crate::lake::LakeRow;
use crate::login::redirect;
use crate::pages::audit::sql_excerpt;
use crate::user::{ADMINS, CurrentUser, SignedInUser};
use crate::view::text::{self, Excerpt, Message, PrincipalName, Untrusted};
use crate::view::{self, Page, Tone, badge, detail_entry, query_url, text_detail_entry, time};

/// The path and the label of each view.
const VIEWS: [(&str, &str); 3] =
    [("/alerts", "Open"), ("/alerts/closed", "Closed"), ("/alerts/rules", "Rules")];
/// The interval at which the list of open alerts is updated, in seconds.
const REFRESH_SECONDS: u32 = 15;

#[derive(Deserialize)]
pub(crate) struct ListQuery {
    #[serde(default)]
    page: usize,
}

/// Returns the tone and the label of a severity.
pub(super) fn describe_severity(severity: &str) -> (Tone, &'static str) {
    match severity {
        "low" => (Tone::Info, "Low"),
        "medium" => (Tone::Warning, "Medium"),
        _ => (Tone::Bad, "High"),
    }
}

fn severity_badge(severity: &str) -> Markup {
    let (tone, label) = describe_severity(severity);
    badge(tone, label)
}

/// Renders a view. `problem` is the reason why no rule runs, or empty.
fn render_view(path: &str, problem: &str, content: &Markup) -> Page {
    let tabs = VIEWS.map(|(tab, label)| (label.to_owned(), tab.to_owned(), tab == path));
    let content = html! {
        @if !problem.is_empty() { p.notice.warning { "No rule runs, because " (Message(problem)) "." } }
        section.card { (content) }
    };
    Page::new(
        "Alerts",
        html! {
            (view::heading("Alerts", "What the detection rules have found in the audit log."))
            (view::tabs("Views", &tabs))
            (view::live_region("alerts", &content))
        },
    )
}

pub(crate) async fn show_open(
    Extension(user): CurrentUser,
    Query(query): Query<ListQuery>,
) -> PageResult {
    Ok(query.show(&user, false).await?.with_refresh(Some(REFRESH_SECONDS)))
}

pub(crate) async fn show_closed(
    Extension(user): CurrentUser,
    Query(query): Query<ListQuery>,
) -> PageResult {
    query.show(&user, true).await
}

impl ListQuery {
    async fn show(&self, user: &SignedInUser, is_closed: bool) -> PageResult {
        let mut client = user.console.monitoring_client(user);
        let mut alerts =
            client.list_alerts(v1::ListAlertsRequest { all: is_closed }).await?.into_inner().alerts;
        let problem = client.list_detections(v1::Empty {}).await?.into_inner().problem;

        alerts.retain(|alert| alert.closed_by.is_empty() != is_closed);
        if is_closed {
            alerts.sort_by_key(|alert| -alert.closed_at_micros);
        } else {
            alerts.sort_by_key(|alert| {
                let severity_rank = match alert.severity.as_str() {
                    "high" => 0,
                    "medium" => 1,
                    _ => 2,
                };
                (severity_rank, -alert.last_seen_at_micros)
            });
        }

        let (path, last_title, noun) = if is_closed {
            (VIEWS[1].0, "Closed", "closed alert")
        } else {
            (VIEWS[0].0, "Last seen", "open alert")
        };
        let (shown, pages) =
            view::paginate(&alerts, self.page, |page| query_url(path, &[("page", page)]));

        let rows = html! {
            @for it in shown {
                tr {
                    td { (severity_badge(&it.severity)) }
                    td.wide {
                        a href={ "/alerts/" (it.number) } { (Untrusted(&it.title)) }
                        small { (Untrusted(&it.summary)) }
                    }
                    td { (Untrusted(&it.environment)) }
                    td.number { (format_thousands(it.count)) }
                    @if is_closed { td { (time::render_time(it.closed_at_micros)) small { "by " (PrincipalName(&it.closed_by)) } } }
                    @else { td { (time::render_time(it.last_seen_at_micros)) } }
                }
            }
        };

        let content = html! {
            h2 { (view::pluralize(alerts.len() as u64, noun)) }
            @if !shown.is_empty() { (view::table("Alerts", &["Severity", "Alert", "Environment", "#Times", last_title], &rows)) (pages) }
            @else if is_closed { (view::empty_state("No alert has been closed", "The audit log keeps every alert, and this list the latest 500.")) }
            @else { (view::empty_state("Nothing needs attention", "To be told about new alerts, add a channel with `writ channels add`.")) }
        };
        Ok(render_view(path, &problem, &content))
    }
}

pub(crate) async fn show_rules(Extension(user): CurrentUser) -> PageResult {
    let reply =
        user.console.monitoring_client(&user).list_detections(v1::Empty {}).await?.into_inner();

    let rows = html! {
        @for it in &reply.detections {
            @let rule = DetectionRule::parse(&RuleFile { name: it.name.clone(), text: it.text.clone() }).ok();
            tr id=(it.name) {
                td { @if let Some(rule) = &rule { (severity_badge(rule.severity.as_str())) } }
                td.wide {
                    details {
                        summary { (Untrusted(rule.as_ref().map_or(&it.name, |it| &it.title))) }
                        (text::sql_block(&it.text))
                    }
                    small { (Untrusted(&it.name)) @if !it.is_built_in { ", added" } @if let Some(rule) = &rule { ", runs every " (rule.interval.describe().trim_start_matches("1 ")) } }
                }
                td {
                    @if it.is_disabled { (badge(Tone::Neutral, "Disabled")) }
                    @else if !it.problem.is_empty() { (badge(Tone::Bad, "Failing")) small { (Excerpt(&it.problem, 300)) } }
                    @else if it.checked_at_micros == 0 { span.muted { "Not yet" } }
                    @else { (time::render_time(it.checked_at_micros)) }
                }
            }
        }
    };

    let content = html! {
        h2 { (view::pluralize(reply.detections.len() as u64, "rule")) }
        (view::table("Rules", &["Severity", "Rule", "Last checked"], &rows))
        p.hint { (Message("A rule is an SQL file. Try one with `writ detections test`, and add it with `writ detections apply`.")) }
    };
    Ok(render_view(VIEWS[2].0, &reply.problem, &content))
}

pub(crate) async fn show_alert(
    Extension(user): CurrentUser,
    Path(number): Path<u64>,
) -> PageResult {
    let alert = user
        .console
        .monitoring_client(&user)
        .show_alert(v1::AlertRequest { number })
        .await?
        .into_inner();

    let content = html! {
        header.heading {
            p.muted { a href="/alerts" { "Alerts" } " / " (number) }
            h1 { (Untrusted(&alert.title)) }
            p { (severity_badge(&alert.severity)) " " (Untrusted(&alert.summary)) }
        }
        section.card {
            dl.facts {
                @if !alert.subject.is_empty() {
                    (detail_entry("Who", &html! { a href=(query_url("/audit", &[("person", &alert.subject)])) { (PrincipalName(&alert.subject)) } }))
                }
                (text_detail_entry("Environment", &alert.environment))
                (text_detail_entry("Database", &alert.database))
                (detail_entry("Last seen", &time::render_time(alert.last_seen_at_micros)))
                (text_detail_entry("Times", &format_thousands(alert.count)))
                (detail_entry("Raised", &time::render_time(alert.raised_at_micros)))
                @if let Some(session) = alert.sessions.last() {
                    (detail_entry("Session", &html! { a href={ "/audit/sessions/" (session) } { "All statements of the latest session" } }))
                }
                (detail_entry("Rule", &html! { a href={ "/alerts/rules#" (alert.rule) } { (Untrusted(&alert.rule)) } }))
            }
        }
        // An alert must be readable while the lake is down.
        (render_records(&alert, &user).await.unwrap_or_else(|error| error.render_notice()))
        (render_response(&alert, &user).await)
    };
    Ok(Page::new(format!("Alert {number}"), content))
}

async fn render_records(alert: &v1::Alert, user: &SignedInUser) -> PageResult<Markup> {
    let indexes = &alert.records;
    let Some(first) = indexes.first() else { return Ok(html! {}) };
    let list: Vec<String> = indexes.iter().map(ToString::to_string).collect();
    let query = format!(
        "SELECT \"at\", lake_index, kind, coalesce(principal, actor) AS who, on_behalf_of, decision, left(statement_text, 300) AS sql, \
           event_kind, event_seq, left(reason, 300) AS reason \
         FROM records WHERE lake_index >= {first} AND lake_index IN ({}) ORDER BY lake_index DESC",
        list.join(", ")
    );
    let records = user.lake_session().await?.query_rows(query).await?;
    let rows = html! { @for row in &records { (render_record(row)) } };
    Ok(html! {
        section.card {
            h2 { "Records" }
            @if records.is_empty() { p.muted { "Retention has removed the records of this alert." } }
            @else { (view::table("Records", &["Time", "Who", "Statement", "Decision"], &rows)) }
        }
    })
}

fn render_record(row: &LakeRow) -> Markup {
    let is_statement = row.text("kind") == "intent";
    html! {
        tr {
            td { (time::render_optional_time(row.time("at"))) }
            td.name { (text::render_actor(row.text("who"), row.text("on_behalf_of"))) }
            td.wide {
                @if is_statement { a href={ "/audit/statements/" (row.number("lake_index")) } { (sql_excerpt(row.text("sql"))) } }
                @else if row.text("kind") == "control_event" { "Event " (row.number("event_seq")) ": " (Untrusted(&row.text("event_kind").replace('_', " "))) }
                @else { "Record " (row.number("lake_index")) }
                @if !row.text("reason").is_empty() { small { (Untrusted(row.text("reason"))) } }
            }
            td { @if is_statement { (view::decision_badge(row.text("decision"))) } }
        }
    }
}

/// Renders the ways to respond to an open alert, or the end of a closed one.
async fn render_response(alert: &v1::Alert, user: &SignedInUser) -> Markup {
    if !alert.closed_by.is_empty() {
        return html! { section.card {
            h2 { "Closed" }
            p { (PrincipalName(&alert.closed_by)) ", " (time::render_time(alert.closed_at_micros)) ": " (Untrusted(&alert.close_reason)) }
        } };
    }

    let is_admin = user.is_in_any_group(ADMINS);
    let edges = if is_admin && !alert.sessions.is_empty() {
        super::access::load_edge_sessions(user).await.unwrap_or_default()
    } else {
        Vec::new()
    };
    let sessions = edges
        .iter()
        .flat_map(|edge| &edge.sessions)
        .filter(|session| alert.sessions.contains(&session.session));

    html! {
        section.card {
            h2 { "Respond" }
            @if is_admin && !alert.subject.is_empty() && alert.subject != user.principal.id {
                p.buttons {
                    @for it in sessions {
                        a.button href=(query_url("/access/end-session", &[("id", &it.session), ("alert", &alert.number.to_string())])) { "End the session on " (Untrusted(&it.database)) "…" }
                    }
                    a.button href=(query_url("/access/disable", &[("id", &alert.subject), ("alert", &alert.number.to_string())])) { "Disable " (Untrusted(&alert.subject)) "…" }
                }
            }
            @if alert.why_caller_cannot_close.is_empty() {
                form.stack method="post" action={ "/alerts/" (alert.number) } {
                    (user.csrf_field())
                    .field { label for="reason" { "What did you find, and what was done?" } input #reason name="reason" required maxlength="1000"; }
                    .buttons { button.primary { "Close alert" } }
                }
            } @else { p.notice.info { (Message(&alert.why_caller_cannot_close)) "." } }
        }
    }
}

#[derive(Deserialize)]
pub(crate) struct CloseForm {
    reason: String,
}

pub(crate) async fn close_alert(
    Extension(user): CurrentUser,
    Path(number): Path<u64>,
    Form(CloseForm { reason }): Form<CloseForm>,
) -> PageResult<Response> {
    user.console
        .monitoring_client(&user)
        .close_alert(v1::CloseAlertRequest { number, reason })
        .await?;
    Ok(redirect(&user.console, "/alerts"))
}
