//! The alerts, each with its records, and the detection rules that raise them.

use std::collections::BTreeMap;

use axum::extract::{Path, Query};
use axum::response::Response;
use axum::{Extension, Form};
use maud::{Html, html};
use serde::Deserialize;
use writ_model::database_reference::qualified_name;
use writ_model::detection::{DetectionRule, Remedy, RuleFile};
use writ_model::text::format_thousands;
use writ_proto::v1;

use super::{FormFields, field_value, field_values};
use crate::error::{PageError, PageResult};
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

/// Each severity, with its label.
const SEVERITIES: [(&str, &str); 3] = [("high", "High"), ("medium", "Medium"), ("low", "Low")];

/// The page of a list, and its filters. An empty filter matches everything.
#[derive(Default, Deserialize)]
#[serde(default)]
pub(crate) struct ListQuery {
    page: usize,
    severity: String,
    rule: String,
    search: String,
}

/// Returns the tone and the label of a severity.
pub(super) fn describe_severity(severity: &str) -> (Tone, &'static str) {
    match severity {
        "low" => (Tone::Info, "Low"),
        "medium" => (Tone::Warning, "Medium"),
        _ => (Tone::Bad, "High"),
    }
}

fn severity_badge(severity: &str) -> Html {
    let (tone, label) = describe_severity(severity);
    badge(tone, label)
}

/// Renders a view. `problem` is the reason why no rule runs, or empty.
fn render_view(path: &str, problem: &str, content: &Html) -> Page {
    let tabs = VIEWS.map(|(tab, label)| (label.to_owned(), tab.to_owned(), tab == path));
    let warning = html! {
        @if !problem.is_empty() { p.notice.warning { (Message(&format!("no rule runs, because {problem}"))) } }
    };
    Page::new(
        "Alerts",
        html! {
            (view::heading("Alerts", "What the detection rules have found in the audit log."))
            (view::tabs("Views", &tabs))
            (view::live_region("detection-problem", &warning))
            (content)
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
    /// Shows one page of the closed alerts if `is_closed` is true, and otherwise of the open ones.
    async fn show(&self, user: &SignedInUser, is_closed: bool) -> PageResult {
        let mut client = user.console.monitoring_client(user);
        let request = v1::ListAlertsRequest { all: is_closed };
        let mut alerts = client.list_alerts(request).await?.into_inner().alerts;
        let detection_problem = client.list_detections(v1::Empty {}).await?.into_inner().problem;
        let filters = self.render_filters(&alerts);
        alerts.retain(|alert| self.matches(alert));

        // The most recent alerts come first. Open ones are ordered by severity before that.
        if is_closed {
            alerts.retain(|alert| !alert.closed_by.is_empty());
            alerts.sort_by_key(|alert| -alert.closed_at_micros);
        } else {
            alerts.retain(|alert| alert.closed_by.is_empty());
            alerts.sort_by_key(|alert| (severity_rank(alert), -alert.last_seen_at_micros));
        }

        let (path, time_heading, noun) = if is_closed {
            ("/alerts/closed", "Closed", "closed alert")
        } else {
            ("/alerts", "Last seen", "open alert")
        };
        let page_url = |page: &str| {
            let Self { page: _, severity, rule, search } = self;
            query_url(
                path,
                &[("severity", severity), ("rule", rule), ("search", search), ("page", page)],
            )
        };
        let (shown_alerts, page_links) = view::paginate(&alerts, self.page, page_url);

        let headings = ["Severity", "Alert", "Environment", "#Times", time_heading];
        let rows = html! { @for alert in shown_alerts { (render_alert_row(alert)) } };
        let list = html! {
            h2 { (view::pluralize(alerts.len() as u64, noun)) }
            @if !shown_alerts.is_empty() {
                (view::table("Alerts", &headings, &rows))
                (page_links)
            } @else {
                (self.render_empty_list(is_closed))
            }
        };

        let content = html! {
            (filters)
            form.card method="post" action="/alerts" {
                (view::live_region("alerts", &list))
                @if !is_closed && !alerts.is_empty() { (render_close_controls(&user.csrf_field())) }
            }
        };
        Ok(render_view(path, &detection_problem, &content))
    }

    fn matches(&self, alert: &v1::Alert) -> bool {
        alert.matches(&self.severity, &self.rule, &self.search)
    }

    fn render_filters(&self, alerts: &[v1::Alert]) -> Html {
        let rules = BTreeMap::from_iter(
            alerts.iter().map(|alert| (alert.rule.as_str(), alert.title.as_str())),
        );
        let all = [("", "All")].into_iter();
        html! {
            form.filters role="search" data-submit-on-change {
                (view::select("Severity", "severity", &self.severity, all.clone().chain(SEVERITIES)))
                (view::select("Rule", "rule", &self.rule, all.chain(rules)))
                (view::input("Person, database or text", "search", "search", &self.search))
                button { "Filter" }
            }
        }
    }

    /// Renders the text for an empty list of closed alerts, or of open ones.
    fn render_empty_list(&self, is_closed: bool) -> Html {
        if [&self.severity, &self.rule, &self.search].iter().any(|it| !it.is_empty()) {
            view::empty_state(
                "No alert matches",
                "The filters may hide alerts that need attention.",
            )
        } else if is_closed {
            view::empty_state(
                "No alert has been closed",
                "The audit log keeps every alert, and this list the latest 500.",
            )
        } else {
            view::empty_state(
                "Nothing needs attention",
                "To be told about new alerts, add a channel with `writ channels add`.",
            )
        }
    }
}

/// Renders the controls that close the selected alerts.
fn render_close_controls(csrf_field: &Html) -> Html {
    html! {
        .filters.tag-controls {
            (csrf_field)
            label.choice-inline { input.select-all type="checkbox" hidden; "Select all" }
            .field {
                label for="reason" { "What did you find, and what was done?" }
                input #reason name="reason" size="50" required maxlength="1000";
            }
            button.primary { "Close selected" }
        }
    }
}

/// Lists the detection rules, each with the result of its latest run.
pub(crate) async fn show_rules(Extension(user): CurrentUser) -> PageResult {
    let reply =
        user.console.monitoring_client(&user).list_detections(v1::Empty {}).await?.into_inner();

    let rows = html! { @for detection in &reply.detections { (render_rule_row(detection)) } };
    let advice = "A rule is an SQL file. Try one with `writ detections test`, \
                  and add it with `writ detections apply`.";
    let content = html! {
        section.card {
            h2 { (view::pluralize(reply.detections.len() as u64, "rule")) }
            (view::table("Rules", &["Severity", "Rule", "Last checked"], &rows))
            p.hint { (Message(advice)) }
        }
    };
    Ok(render_view("/alerts/rules", &reply.problem, &content))
}

/// Renders the table row of a detection rule, with the result of its latest run.
fn render_rule_row(detection: &v1::Detection) -> Html {
    const PROBLEM_CHARS_MAX: usize = 300;

    // A rule that cannot be parsed is listed by its name, without a severity and an interval.
    let file = RuleFile { name: detection.name.clone(), text: detection.text.clone() };
    let rule = DetectionRule::parse(&file).ok();
    let title = match &rule {
        Some(rule) => &rule.title,
        None => &detection.name,
    };

    html! {
        tr id=(detection.name) {
            td {
                @if let Some(rule) = &rule { (severity_badge(rule.severity.as_str())) }
            }
            td.wide {
                details {
                    summary { (Untrusted(title)) }
                    (text::sql_block(&detection.text))
                }
                small {
                    (Untrusted(&detection.name))
                    @if !detection.is_built_in { ", added" }
                    @if let Some(rule) = &rule {
                        // An interval of "1 hour" reads as "every hour".
                        ", runs every " (rule.interval.describe().trim_start_matches("1 "))
                    }
                }
            }
            td {
                @if detection.is_disabled {
                    (badge(Tone::Neutral, "Disabled"))
                } @else if !detection.problem.is_empty() {
                    (badge(Tone::Bad, "Failing"))
                    small { (Excerpt(&detection.problem, PROBLEM_CHARS_MAX)) }
                } @else if detection.checked_at_micros == 0 {
                    span.muted { "Not yet" }
                } @else {
                    (time::render_time(detection.checked_at_micros))
                }
            }
        }
    }
}

/// Returns the position of the alert's severity in a list. The most severe alerts come first.
pub(super) fn severity_rank(alert: &v1::Alert) -> u8 {
    match alert.severity.as_str() {
        "high" => 0,
        "medium" => 1,
        _ => 2,
    }
}

/// Renders the table row of an alert. The last cell says when it was last seen or closed.
fn render_alert_row(alert: &v1::Alert) -> Html {
    let is_open = alert.closed_by.is_empty();
    html! {
        tr {
            td {
                @if is_open {
                    label.choice-inline {
                        input type="checkbox" name="alert" value=(alert.number) disabled[!alert.why_caller_cannot_close.is_empty()]
                            aria-label={ "Select alert " (alert.number) };
                        (severity_badge(&alert.severity))
                    }
                } @else { (severity_badge(&alert.severity)) }
            }
            td.wide {
                a href={ "/alerts/" (alert.number) } { (Untrusted(&alert.title)) }
                small.two-lines { (Untrusted(&alert.summary)) }
            }
            td { (Untrusted(&alert.environment)) }
            td.number { (format_thousands(alert.count)) }
            td {
                @if is_open {
                    (time::render_time(alert.last_seen_at_micros))
                } @else {
                    (time::render_time(alert.closed_at_micros))
                    small { "by " (PrincipalName(&alert.closed_by)) }
                }
            }
        }
    }
}

/// Shows one alert, with its audit records and the ways to respond to it.
pub(crate) async fn show_alert(
    Extension(user): CurrentUser,
    Path(number): Path<u64>,
) -> PageResult {
    let mut client = user.console.monitoring_client(&user);
    let alert = client.show_alert(v1::AlertRequest { number }).await?.into_inner();

    // An alert must be readable while the lake is down, so a failure there is only a notice.
    let records = match render_records(&alert, &user).await {
        Ok(records) => records,
        Err(error) => error.render_notice(),
    };
    let response = render_response(&alert, &user).await;
    let activity_url = query_url("/audit", &[("person", &alert.subject)]);

    let content = html! {
        header.heading {
            p.muted { a href="/alerts" { "Alerts" } " / " (number) }
            h1 { (Untrusted(&alert.title)) }
            p { (severity_badge(&alert.severity)) " " (Untrusted(&alert.summary)) }
        }

        section.card {
            dl.facts {
                @if !alert.subject.is_empty() {
                    (detail_entry("Who", &html! {
                        a href=(activity_url) { (PrincipalName(&alert.subject)) }
                    }))
                }
                (text_detail_entry("Environment", &alert.environment))
                (text_detail_entry("Database", &alert.database))
                (detail_entry("Last seen", &time::render_time(alert.last_seen_at_micros)))
                (text_detail_entry("Times", &format_thousands(alert.count)))
                (detail_entry("Raised", &time::render_time(alert.raised_at_micros)))
                @if let Some(session) = alert.sessions.last() {
                    (detail_entry("Session", &html! {
                        a href={ "/audit/sessions/" (session) } {
                            "All statements of the latest session"
                        }
                    }))
                }
                (detail_entry("Rule", &html! {
                    a href={ "/alerts/rules#" (alert.rule) } { (Untrusted(&alert.rule)) }
                }))
            }
        }

        (records)
        (response)
    };
    Ok(Page::new(format!("Alert {number}"), content))
}

async fn render_records(alert: &v1::Alert, user: &SignedInUser) -> PageResult<Html> {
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

fn render_record(row: &LakeRow) -> Html {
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

/// Renders the card below a security alert. For an open alert, it has the form that closes it, and
/// an administrator's buttons that act on its subject. For a closed alert, it says who closed it
/// and why.
async fn render_response(alert: &v1::Alert, user: &SignedInUser) -> Html {
    let is_closed = !alert.closed_by.is_empty();
    if is_closed {
        return html! {
            section.card {
                h2 { "Closed" }
                p {
                    (PrincipalName(&alert.closed_by)) ", "
                    (time::render_time(alert.closed_at_micros)) ": "
                    (Untrusted(&alert.close_reason))
                }
            }
        };
    }

    // An administrator's buttons need to know which of the alert's sessions are still open. If that
    // lookup fails, the list stays empty and the card is still shown.
    let is_admin = user.is_in_any_group(ADMINS);
    let mut sessions_by_edge = Vec::new();
    if is_admin && !alert.sessions.is_empty() {
        sessions_by_edge = super::access::load_edge_sessions(user.control_plane_client())
            .await
            .unwrap_or_default();
    }

    // Administrators are not offered actions against their own account.
    let is_about_someone_else = !alert.subject.is_empty() && alert.subject != user.principal.id;
    let remedy = Remedy::for_alert(&alert.rule, &alert.title);
    let may_close = alert.why_caller_cannot_close.is_empty();

    html! {
        section.card {
            h2 { "Respond" }
            p { (Message(remedy.advice)) }
            @if let Some((label, path)) = remedy.page && (is_admin || path != super::setup::PATH) {
                p.buttons { a.button href=(remedy_page_url(path, alert)) { (label) } }
            }
            @if is_admin && is_about_someone_else && remedy.suspects_subject {
                (render_admin_actions(alert, &sessions_by_edge))
            }
            @if may_close {
                form.stack method="post" action={ "/alerts/" (alert.number) } {
                    (user.csrf_field())
                    .field {
                        label for="reason" { "What did you find, and what was done?" }
                        input #reason name="reason" required maxlength="1000";
                    }
                    .buttons { button.primary { "Close alert" } }
                }
            } @else {
                p.notice.info { (Message(&alert.why_caller_cannot_close)) }
            }
        }
    }
}

/// Opens the page of a remedy on the alert's database or subject.
fn remedy_page_url(page: &str, alert: &v1::Alert) -> String {
    let (path, list) = page.split_once("?list=").unwrap_or((page, ""));
    let database = match alert.environment.as_str() {
        "" => alert.database.clone(),
        environment => qualified_name(environment, &alert.database),
    };

    match path {
        "/data" => query_url(path, &[("database", &database), ("list", list)]),
        "/rules/access" => query_url(path, &[("subject", &alert.subject)]),
        _ => path.to_owned(),
    }
}

/// Renders the buttons that end the alert's live sessions on `edges`, and disable its subject.
fn render_admin_actions(alert: &v1::Alert, edges: &[v1::EdgeSessions]) -> Html {
    let number = alert.number.to_string();
    let dialog_url = |path: &str, id: &str| query_url(path, &[("id", id), ("alert", &number)]);
    let live_sessions = edges
        .iter()
        .flat_map(|edge| &edge.sessions)
        .filter(|session| alert.sessions.contains(&session.session));

    html! {
        p.buttons {
            @for session in live_sessions {
                a.button href=(dialog_url("/access/end-session", &session.session)) {
                    "End the session on " (Untrusted(&session.database)) "…"
                }
            }
            a.button href=(dialog_url("/access/disable", &alert.subject)) {
                "Disable " (Untrusted(&alert.subject)) "…"
            }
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

/// Closes the selected alerts with one reason. If the user may not close one, it closes the others and reports that one.
pub(crate) async fn close_selected(
    Extension(user): CurrentUser,
    Form(fields): Form<FormFields>,
) -> PageResult<Response> {
    let numbers: Vec<u64> =
        field_values(&fields, "alert").filter_map(|it| it.parse().ok()).collect();
    if numbers.is_empty() {
        return Err(PageError::invalid("Select the alerts to close."));
    }

    let mut client = user.console.monitoring_client(&user);
    let mut first_error = None;
    for number in numbers {
        let reason = field_value(&fields, "reason").to_owned();
        if let Err(error) = client.close_alert(v1::CloseAlertRequest { number, reason }).await {
            first_error.get_or_insert(error);
        }
    }

    if let Some(error) = first_error {
        return Err(error.into());
    }
    Ok(redirect(&user.console, "/alerts"))
}
