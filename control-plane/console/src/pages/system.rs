//! The health of databases, edges, lakes, control plane nodes and channels, and recent configuration changes.

use axum::Extension;
use axum::response::Response;
use maud::{Html, html};
use serde_json::Value;
use writ_model::text::format_thousands;
use writ_proto::v1;

use crate::database_ref::{DatabaseRef, engine_label};
use crate::doctor::{DoctorRun, Finding};
use crate::error::PageResult;
use crate::login::redirect;
use crate::user::{ADMINS, ControlPlaneClient, CurrentUser, READERS, SignedInUser};
use crate::view::text::{Excerpt, Message, PrincipalName, Untrusted};
use crate::view::{self, Page, Tone, badge, live_region, pluralize, time};

/// The interval at which the page updates, and the same while the checks are running.
const REFRESH_SECONDS: u32 = 10;
const REFRESH_SECONDS_WHILE_CHECKING: u32 = 2;
/// The longest excerpts of a problem, a software version and a destination, in characters.
const PROBLEM_CHARS_MAX: usize = 200;
const VERSION_CHARS_MAX: usize = 40;
const DESTINATION_CHARS_MAX: usize = 100;
/// The kinds of event that change the configuration, with their labels and the JSON pointer to
/// their subject.
const CONFIG_EVENT_KINDS: [(&str, &str, &str); 22] = [
    ("policies_applied", "Policies applied", ""),
    ("environment_set", "Environment saved", "/environment/name"),
    ("database_set", "Database saved", "/database/name"),
    ("database_removed", "Database removed", "/name"),
    ("classification_overridden", "Column classified by hand", "/database"),
    ("classification_reset", "Classification reset", "/database"),
    ("flows_declared_harmless", "Copy declared harmless", "/database"),
    ("principal_added", "Account added", "/principal/id"),
    ("principal_disabled", "Account disabled", "/id"),
    ("principal_enabled", "Account enabled", "/id"),
    ("principal_groups_set", "Groups changed", "/id"),
    ("login_key_confirmed", "Login key confirmed", "/id"),
    ("trust_added", "Single sign-on setting added", "/trust/kind"),
    ("trust_removed", "Single sign-on setting removed", ""),
    ("channel_set", "Channel saved", "/channel/name"),
    ("channel_removed", "Channel removed", "/name"),
    ("node_enrolled", "Node enrolled", "/name"),
    ("node_removed", "Node removed", "/name"),
    ("edge_drained", "Edge drained", "/name"),
    ("two_administrator_rule_set", "Two-administrator rule set", ""),
    ("two_administrator_options_set", "Open groups or step-up changed", ""),
    ("keys_rotated", "Keys rotated", ""),
];

/// Shows the health of Writ's own components, as far as the user may see them.
pub(crate) async fn show_system(Extension(user): CurrentUser) -> PageResult {
    let fleet = user.control_plane_client().list_edges(v1::Empty {}).await?.into_inner();

    // Only administrators see the checks of `writ doctor`, which run in the background.
    let doctor = if user.is_in_any_group(ADMINS) { Some(DoctorRun::current(&user)) } else { None };
    let is_checking = doctor.as_ref().is_some_and(|run| run.findings.get().is_none());

    let sections = html! {
        @if let Some(run) = &doctor { (render_checks(&user.csrf_field(), run)) }
        section.card {
            h2 { "Databases" }
            (render_databases(&user.environments().await?, &fleet))
        }
        section.card {
            h2 { "Edges " span.muted { "configuration epoch " (fleet.epoch) } }
            (render_nodes(&fleet, v1::NodeKind::Edge))
        }
        section.card {
            h2 { "Lake" }
            (render_nodes(&fleet, v1::NodeKind::Lake))
        }

        @if user.is_in_any_group(READERS) {
            (render_section("Control plane", render_cluster(user.control_plane_client()).await))
            (render_section("Notification channels", render_channels(user.control_plane_client()).await))
            (render_section("Recent configuration changes", render_config_changes(&user).await))
        } @else {
            p.hint {
                "Auditors and administrators also see the control plane, "
                "the channels and recent changes."
            }
        }
    };

    let content = html! {
        (view::heading("System", "The health of Writ itself."))
        (live_region("system", &sections))
    };
    let refresh_seconds =
        if is_checking { REFRESH_SECONDS_WHILE_CHECKING } else { REFRESH_SECONDS };
    Ok(Page::new("System", content).with_refresh(Some(refresh_seconds)))
}

/// Renders a section. If its content could not be loaded, the section shows the error instead.
fn render_section(title: &str, content: PageResult<Html>) -> Html {
    let content = content.unwrap_or_else(|error| error.render_notice());
    html! { section.card { h2 { (title) } (content) } }
}

pub(crate) async fn restart_checks(Extension(user): CurrentUser) -> Response {
    user.session.doctor.lock().take();
    redirect(&user.console, "/system")
}

/// Renders the results of `writ doctor`, with the problems first.
fn render_checks(csrf_field: &Html, run: &DoctorRun) -> Html {
    let results = match run.findings.get() {
        None => html! { p { span.spinner {} "Checking…" } },
        Some(Err(error)) => html! {
            p.notice.bad { strong { "The checks did not run. " } (Message(error)) }
        },
        Some(Ok(findings)) => render_findings(findings),
    };

    html! {
        section.card {
            .result-head {
                h2 {
                    "Checks "
                    span.muted { code { "writ doctor" } " on " (time::render_time(run.started_at)) }
                }
                form method="post" action="/system/checks" {
                    (csrf_field)
                    button.small { "Check again" }
                }
            }
            (results)
        }
    }
}

/// Renders the failures, then the warnings, and then a folded list of the checks that passed.
fn render_findings(findings: &[Finding]) -> Html {
    let passed_count = findings.iter().filter(|finding| finding.status == "ok").count();
    html! {
        ul.rows.attention {
            (render_finding_rows(findings, "fail", &badge(Tone::Bad, "Failure")))
            (render_finding_rows(findings, "warn", &badge(Tone::Warning, "Warning")))
        }
        details #passed {
            summary { (pluralize(passed_count as u64, "check")) " passed" }
            ul.rows.attention {
                (render_finding_rows(findings, "ok", &badge(Tone::Good, "Passed")))
            }
        }
    }
}

/// Renders the findings that have `status`, each with `status_badge`.
fn render_finding_rows(findings: &[Finding], status: &str, status_badge: &Html) -> Html {
    html! {
        @for finding in findings.iter().filter(|finding| finding.status == status) {
            li {
                span { (status_badge) }
                div {
                    strong { (Untrusted(&finding.check)) ": " }
                    (Message(&finding.message))
                    @if !finding.fix.is_empty() { small { (Message(&finding.fix)) } }
                }
            }
        }
    }
}

fn render_databases(config: &v1::ListEnvironmentsReply, fleet: &v1::ListEdgesReply) -> Html {
    if config.databases.is_empty() {
        return view::empty_state(
            "No databases yet",
            "Add one with `writ databases add`, or in `writ.yaml`.",
        );
    }

    let rows = html! { @for database in &config.databases { (render_database_row(database, config, fleet)) } };
    view::table("Databases", &["Name", "State", "Environment", "Owner", "In the console"], &rows)
}

/// Returns the state of an edge or a lake, and its details.
pub(super) fn node_health(node: &v1::EdgeStatus, epoch: u64) -> (Tone, &'static str, String) {
    match node {
        it if !it.connected => (Tone::Bad, "Not connected", String::new()),
        it if !it.diverged.is_empty() => (Tone::Bad, "Records rejected", it.diverged.clone()),
        it if !it.reject_reason.is_empty() => {
            (Tone::Bad, "Configuration rejected", it.reject_reason.clone())
        }
        it if it.draining || !it.drained_by.is_empty() => {
            (Tone::Warning, "Draining", it.drain_reason.clone())
        }
        it if !it.unreachable_databases.is_empty() => {
            (Tone::Warning, "Database unreachable", it.unreachable_databases.join(", "))
        }
        it if it.epoch_acknowledged < epoch => {
            (Tone::Warning, "Behind", format!("at epoch {}", it.epoch_acknowledged))
        }
        _ => (Tone::Good, "Up to date", String::new()),
    }
}

/// Renders the table of the edges or of the lakes, depending on `kind`.
fn render_nodes(fleet: &v1::ListEdgesReply, kind: v1::NodeKind) -> Html {
    // The list of edges also contains the lakes.
    let nodes: Vec<_> = fleet.edges.iter().filter(|node| node.kind() == kind).collect();
    if nodes.is_empty() {
        return view::empty_state("None is enrolled", "Get a join token with `writ join-token`.");
    }

    // Only an edge has sessions and held statements.
    let is_edge = kind == v1::NodeKind::Edge;
    let mut titles = vec!["Name", "State", "Last report", "Certificate expires", "Version"];
    if is_edge {
        titles.extend(["#Sessions", "#Held"]);
    }

    let rows = html! {
        @for node in &nodes {
            @let (tone, state, details) = node_health(node, fleet.epoch);
            tr {
                th.name scope="row" {
                    (Untrusted(&node.id))
                    small { (Untrusted(&node.environment)) }
                }
                td.name { (badge(tone, state)) small { (Excerpt(&details, PROBLEM_CHARS_MAX)) } }
                td { (time::render_optional_time(Some(node.last_seen_micros))) }
                td { (time::render_time(node.certificate_expires_at_micros)) }
                td { (Excerpt(&node.software_version, VERSION_CHARS_MAX)) }
                @if is_edge {
                    @for count in [node.sessions, node.held_statements] {
                        // The last report of a disconnected edge is not its current state.
                        td.number {
                            @if node.connected { (format_thousands(count)) } @else { "Unknown" }
                        }
                    }
                }
            }
        }
    };

    let name = if is_edge { "Edges" } else { "Lakes" };
    view::table(name, &titles, &rows)
}

/// Renders the control plane's nodes, the two-administrator rule and the state of the event log.
async fn render_cluster(mut client: ControlPlaneClient) -> PageResult<Html> {
    let status = client.cluster_status(v1::Empty {}).await?.into_inner();

    let open_groups = status.rule_options.and_then(|options| options.open_groups);
    let mut open_group_names =
        open_groups.map(|groups| groups.names.join(", ")).unwrap_or_default();
    if open_group_names.is_empty() {
        open_group_names.push_str("none");
    }

    let rows = html! {
        @for member in &status.members {
            tr {
                th scope="row" { "Node " (member.id) }
                td {
                    @if member.unresponsive {
                        (badge(Tone::Bad, "Not answering"))
                    } @else if member.entries_behind == 0 {
                        (badge(Tone::Good, "Up to date"))
                    } @else {
                        @let entries = format_thousands(member.entries_behind);
                        (badge(Tone::Warning, &format!("Behind by {entries}")))
                    }
                }
                td {
                    @if member.id == status.leader { "Leader" }
                    @else if member.voter { "Voter" }
                    @else { "Learner" }
                }
                td.wide { (Untrusted(&member.address)) }
            }
        }
    };

    Ok(html! {
        // The lake may lack newer events, or have events from a diverged copy of the log.
        @for problem in [&status.lake_problem, &status.diverged] {
            @if !problem.is_empty() {
                p.notice.warning {
                    strong { "The lake's copy of the event log is not current: " }
                    (Untrusted(problem))
                }
            }
        }
        (view::table("Control plane nodes", &["Name", "State", "Role", "Address"], &rows))
        p {
            "Two-administrator rule: "
            @if status.two_administrators {
                (badge(Tone::Good, "On")) " Open groups: " (open_group_names) "."
            } @else {
                (badge(Tone::Warning, "Off")) " One administrator can change any control."
            }
        }
        p.hint {
            "The event log has " (pluralize(status.last_event, "event"))
            ". The lake has recorded " (format_thousands(status.last_event_in_lake)) "."
        }
    })
}

/// Renders the notification channels, and whether each is failing.
async fn render_channels(mut client: ControlPlaneClient) -> PageResult<Html> {
    let channels = client.list_channels(v1::Empty {}).await?.into_inner().channels;
    if channels.is_empty() {
        return Ok(view::empty_state(
            "No channels yet",
            "To tell approvers by Slack, e-mail or webhook, run `writ channels add`.",
        ));
    }

    let rows = html! {
        @for channel in &channels {
            @let filter = channel.filter.clone().unwrap_or_default();
            tr {
                th.name scope="row" {
                    (Untrusted(&channel.name))
                    small { (Untrusted(&channel.kind)) }
                }
                td.name {
                    @if channel.problem.is_empty() {
                        (badge(Tone::Good, "No failures"))
                    } @else {
                        (badge(Tone::Bad, "Failing"))
                        small { (Excerpt(&channel.problem, PROBLEM_CHARS_MAX)) }
                    }
                }
                td.name { (Excerpt(&channel.destination, DESTINATION_CHARS_MAX)) }
                td.wide { (Untrusted(&filter.describe())) }
            }
        }
    };
    Ok(view::table("Channels", &["Name", "State", "Destination", "Receives"], &rows))
}

async fn render_config_changes(user: &SignedInUser) -> PageResult<Html> {
    let kinds = CONFIG_EVENT_KINDS.map(|(kind, ..)| format!("'{kind}'")).join(", ");
    // A policy set can be large, and its files are not shown.
    let query = format!(
        "SELECT time, actor, kind, CASE WHEN kind <> 'policies_applied' THEN payload END AS payload \
         FROM control_events WHERE kind IN ({kinds}) ORDER BY time DESC, event_seq DESC LIMIT 15"
    );
    let events = user.lake_session().await?.query_rows(query).await?;
    let rows = html! {
        @for event in &events {
            @let (_, label, pointer) = CONFIG_EVENT_KINDS.into_iter().find(|(kind, ..)| *kind == event.text("kind")).unwrap_or_default();
            @let payload: Value = serde_json::from_str(event.text("payload")).unwrap_or_default();
            tr {
                td { (time::render_optional_time(event.time("time"))) }
                td.name { (PrincipalName(event.text("actor"))) }
                td.wide { (label) @if let Some(subject) = payload.pointer(pointer).and_then(Value::as_str) { " " code.chip { (Excerpt(subject, 100)) } } (describe_trust(&payload["trust"])) (describe_classification(&payload)) }
            }
        }
    };
    Ok(view::table("Changes", &["Time", "By", "Change"], &rows))
}

/// Names the subject of a single sign-on setting, such as the groups of a mapping.
fn describe_trust(trust: &Value) -> Html {
    let names = ["/name", "/provider", "/mapping/provider_group", "/mapping/group", "/user"];
    html! { " " (view::chips(names.iter().filter_map(|it| trust.pointer(it)?.as_str()))) }
}

/// Names the column of a manual classification, and its new tag.
fn describe_classification(payload: &Value) -> Html {
    let classification = payload.get("classification");
    let column = &classification.unwrap_or(payload)["column"];
    let name = ["schema", "relation", "column"].map(|it| column[it].as_str());
    html! {
        @if let [Some(schema), Some(table), Some(column)] = name { (view::chips([format!("{schema}.{table}.{column}")])) }
        @if let Some(it) = classification { "as " (view::chips([it["tag"].as_str().unwrap_or("harmless")])) }
    }
}

/// Renders a database, and whether the edges of its environment can reach it.
fn render_database_row(
    database: &v1::Database,
    config: &v1::ListEnvironmentsReply,
    fleet: &v1::ListEdgesReply,
) -> Html {
    // The environment decides which pages of the console are on. Connect is on by default.
    let configured = config.environments.iter().find(|entry| entry.name == database.environment);
    let environment = configured.cloned().unwrap_or_default();
    let is_protected = environment.protected == Some(true);
    let mut features = Vec::new();
    if environment.console_connect.unwrap_or(true) {
        features.push("Connect");
    }
    if environment.console_query {
        features.push("Query");
    }

    html! {
        tr {
            th.name scope="row" {
                a href=(DatabaseRef::from(database).url("/data")) { (Untrusted(&database.name)) }
                small { (engine_label(&database.engine)) }
            }
            td.name { (render_reachability(database, fleet)) }
            td { (view::environment_badge(&database.environment, is_protected)) }
            td { (Untrusted(&database.owner)) }
            td { @if features.is_empty() { "Off" } @else { (features.join(", ")) } }
        }
    }
}

/// Renders whether the edges of its environment can reach `database`, with the first error.
fn render_reachability(database: &v1::Database, fleet: &v1::ListEdgesReply) -> Html {
    // Only the reports of connected edges are current.
    let edges: Vec<_> = fleet
        .edges
        .iter()
        .filter(|edge| edge.connected && edge.environment == database.environment)
        .collect();
    let failing_edges: Vec<_> =
        edges.iter().filter(|edge| edge.unreachable_databases.contains(&database.name)).collect();
    let first_error =
        failing_edges.iter().find_map(|edge| edge.database_errors.get(&database.name));

    let reachability = if edges.is_empty() {
        badge(Tone::Bad, "No edge")
    } else if failing_edges.is_empty() {
        badge(Tone::Good, "Reachable")
    } else {
        let all_edges = pluralize(edges.len() as u64, "edge");
        badge(Tone::Bad, &format!("Unreachable from {} of {all_edges}", failing_edges.len()))
    };

    html! {
        (reachability)
        @if let Some(error) = first_error { small { (Excerpt(error, PROBLEM_CHARS_MAX)) } }
    }
}
