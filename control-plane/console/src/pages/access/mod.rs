//! Live sessions and principals, with the actions that end a session and disable a principal.

pub(super) mod invite;
pub(super) mod principal;

use axum::extract::Query;
use axum::{Extension, Form};
use maud::{Html, html};
use serde::Deserialize;
use writ_model::text::format_thousands;
use writ_proto::v1::{self, SessionState};

use crate::error::{PageError, PageResult};
use crate::user::{ADMINS, ControlPlaneClient, CurrentUser, SignedInUser};
use crate::view::text::{self, Excerpt, Message, PrincipalName, Untrusted};
use crate::view::{
    self, Page, Tone, badge, detail_entry, live_region, pluralize, query_url, text_detail_entry,
    time,
};

/// The prefix of each kind of principal, and the label of its tab.
const PRINCIPAL_KIND_TABS: [(&str, &str); 3] =
    [("user", "People"), ("agent", "Agents"), ("service", "Services")];

/// The parameters of the lists, and the fields of the two forms.
#[derive(Default, Deserialize)]
#[serde(default)]
pub(crate) struct AccessQuery {
    kind: String,
    search: String,
    page: usize,
    id: String,
    reason: String,
    /// The alert to which a form returns.
    alert: Option<u64>,
}

impl AccessQuery {
    fn render_alert_field(&self) -> Html {
        html! { @if let Some(number) = self.alert { input type="hidden" name="alert" value=(number); } }
    }

    /// Returns the address of the alert that the user came from, or else `list`.
    fn return_url(&self, list: &str) -> String {
        self.alert.map_or_else(|| list.to_owned(), |number| format!("/alerts/{number}"))
    }

    fn render_return_button(&self, list: &str, label: &str) -> Html {
        let label = if self.alert.is_some() { "Back to the alert" } else { label };
        html! { p { a.button href=(self.return_url(list)) { (label) } } }
    }
}

/// Renders a list below the tabs and the search form. `kind` is empty for sessions.
fn render_page(user: &SignedInUser, query: &AccessQuery, kind: &str, list: &Html) -> Page {
    let principals = PRINCIPAL_KIND_TABS.map(|(tab, label)| {
        (label.to_owned(), query_url("/access/principals", &[("kind", tab)]), tab == kind)
    });
    let tabs: Vec<_> = [("Live sessions".to_owned(), "/access".to_owned(), kind.is_empty())]
        .into_iter()
        .chain(principals)
        .collect();

    let content = html! {
        .toolbar {
            (view::heading("Access", "Who can reach your databases, and who is connected now."))
            @if user.is_in_any_group(ADMINS) { a.button.primary href="/access/invite" { "Invite a person" } }
        }
        (view::tabs("Views", &tabs))
        form.filters role="search" {
            @if !kind.is_empty() { input type="hidden" name="kind" value=(kind); }
            (view::input(if kind.is_empty() { "Name or database" } else { "Name or group" }, "search", "search", &query.search))
            button { "Search" }
        }
        (live_region("access", list))
    };
    Page::new("Access", content)
}

fn matches_search(search: &str, texts: &[&str]) -> bool {
    let search = search.trim().to_lowercase();
    texts.iter().any(|text| text.to_lowercase().contains(&search))
}

pub(super) async fn load_edge_sessions(
    mut client: ControlPlaneClient,
) -> PageResult<Vec<v1::EdgeSessions>> {
    Ok(client.list_sessions(v1::ListSessionsRequest::default()).await?.into_inner().edges)
}

/// Lists the live sessions of all edges that match the search, oldest first.
pub(crate) async fn show_sessions(
    Extension(user): CurrentUser,
    Query(query): Query<AccessQuery>,
) -> PageResult {
    const REFRESH_SECONDS: u32 = 5;
    const COLUMNS: [&str; 7] =
        ["Who", "Database", "Client", "Connected", "State", "#Statements", "Action"];

    let edges = load_edge_sessions(user.control_plane_client()).await?;
    let databases = user.environments().await?.databases;

    let mut sessions = Vec::new();
    for edge in &edges {
        for session in &edge.sessions {
            let on_behalf_of = session.on_behalf_of.join(" ");
            let searched_texts: [&str; 3] = [&session.principal, &on_behalf_of, &session.database];
            if matches_search(&query.search, &searched_texts) {
                sessions.push((&edge.edge, session));
            }
        }
    }
    sessions.sort_by_key(|(_, session)| (session.opened_at_micros, &session.session));

    let page_url = |page: &str| query_url("/access", &[("search", &query.search), ("page", page)]);
    let (shown_sessions, page_links) = view::paginate(&sessions, query.page, page_url);
    let rows = html! {
        @for (edge_name, session) in shown_sessions {
            @let may_end = may_end_sessions(&user, &session.database, &databases);
            (render_session_row(edge_name, session, may_end))
        }
    };

    let list = html! {
        @for edge in &edges { (render_incomplete_list_warning(edge)) }
        section.card {
            h2 { (pluralize(sessions.len() as u64, "session")) }
            @if shown_sessions.is_empty() {
                (view::empty_state(
                    "No session matches",
                    "A session appears here when a client connects through an edge.",
                ))
            } @else {
                (view::table("Sessions", &COLUMNS, &rows))
                (page_links)
            }
        }
    };
    Ok(render_page(&user, &query, "", &list).with_refresh(Some(REFRESH_SECONDS)))
}

/// Returns true if `user` is offered the button that ends a session of the database `name`.
fn may_end_sessions(user: &SignedInUser, name: &str, databases: &[v1::Database]) -> bool {
    // Several environments may have the name. The control plane checks the exact database.
    let owners: Vec<&str> = databases
        .iter()
        .filter(|database| database.name == name)
        .map(|database| database.owner.as_str())
        .collect();

    // A user who gets no list of databases sees only the sessions of databases that the user owns.
    user.is_in_any_group(ADMINS) || owners.is_empty() || user.is_in_any_group(&owners)
}

/// Renders a warning if `edge` has not reported all of its sessions.
fn render_incomplete_list_warning(edge: &v1::EdgeSessions) -> Html {
    html! {
        @if !edge.problem.is_empty() || edge.omitted_sessions > 0 {
            p.notice.warning {
                strong { "This list is incomplete. " }
                (Untrusted(&edge.edge)) " "
                @if edge.problem.is_empty() {
                    "has " (format_thousands(edge.omitted_sessions)) " more sessions"
                } @else {
                    (Untrusted(&edge.problem))
                }
                "."
            }
        }
    }
}

/// Renders the table row of a live session on `edge`. If `may_end` is true, the row has a button
/// that ends the session.
fn render_session_row(edge: &str, session: &v1::LiveSession, may_end: bool) -> Html {
    const APPLICATION_CHARS_MAX: usize = 63;
    const STATEMENT_CHARS_MAX: usize = 60;

    let (tone, state_label) = match session.state() {
        SessionState::Idle => (Tone::Neutral, "Idle"),
        SessionState::InTransaction => (Tone::Info, "In transaction"),
        SessionState::FailedTransaction => (Tone::Bad, "Failed transaction"),
        SessionState::Running | SessionState::Recording => (Tone::Good, "Running"),
        SessionState::Held => (Tone::Warning, "Held"),
        SessionState::WaitingForConnection => (Tone::Warning, "Waiting for a connection"),
        SessionState::Unspecified => (Tone::Neutral, "Unknown"),
    };
    let actor = text::render_actor(&session.principal, &session.on_behalf_of.join(","));
    let end_url = query_url("/access/end-session", &[("id", &session.session)]);

    html! {
        tr {
            th.name scope="row" { (actor) }
            td {
                (Untrusted(&session.database))
                small { (Untrusted(edge)) }
            }
            td.name {
                (Excerpt(&session.application_name, APPLICATION_CHARS_MAX))
                small { (Untrusted(&session.client_address)) }
            }
            td {
                a href={ "/audit/sessions/" (session.session) } {
                    (time::render_time(session.opened_at_micros))
                }
            }
            td.name {
                (badge(tone, state_label))
                @if !session.approval.is_empty() {
                    " " a href={ "/approvals/" (session.approval) } { "Request" }
                }
                @if !session.statement_text.is_empty() {
                    small { code { (Excerpt(&session.statement_text, STATEMENT_CHARS_MAX)) } }
                }
            }
            td.number { (format_thousands(session.statements)) }
            td {
                @if may_end { a.button.small href=(end_url) { "End session…" } }
            }
        }
    }
}

async fn load_principals(mut client: ControlPlaneClient) -> PageResult<Vec<v1::Principal>> {
    Ok(client.list_identities(v1::Empty {}).await?.into_inner().principals)
}

/// Lists the people, the agents or the services that match the search.
pub(crate) async fn show_principals(
    Extension(user): CurrentUser,
    Query(query): Query<AccessQuery>,
) -> PageResult {
    // A missing or unknown kind selects the first tab.
    let (kind, label) = PRINCIPAL_KIND_TABS
        .into_iter()
        .find(|(kind, _)| *kind == query.kind)
        .unwrap_or(PRINCIPAL_KIND_TABS[0]);

    // A principal's id starts with its kind, as in `user:dana`.
    let mut principals = load_principals(user.control_plane_client()).await?;
    principals.retain(|principal| principal.id.starts_with(kind));
    principals.retain(|principal| {
        let groups = principal.shown_groups(user.now()).join(" ");
        matches_search(&query.search, &[&principal.id, &principal.display_name, &groups])
    });

    let page_url = |page: &str| {
        let parameters = [("kind", kind), ("search", query.search.as_str()), ("page", page)];
        query_url("/access/principals", &parameters)
    };
    let (shown_principals, page_links) = view::paginate(&principals, query.page, page_url);
    let rows = html! {
        @for principal in shown_principals { (render_principal_row(&user, principal)) }
    };

    let list = html! {
        section.card {
            h2 { (label) " " span.muted { (principals.len()) } }
            @if shown_principals.is_empty() {
                (view::empty_state(
                    "Nobody matches",
                    "People appear after their first single sign-on. \
                     Add services and agents with `writ identities add`.",
                ))
            } @else {
                (view::table(label, &["Name", "Groups", "Status", "Actions"], &rows))
                (page_links)
            }
        }
    };
    Ok(render_page(&user, &query, kind, &list))
}

/// Renders the table row of `account`, with the actions that `user` may take.
fn render_principal_row(user: &SignedInUser, account: &v1::Principal) -> Html {
    const NAME_CHARS_MAX: usize = 80;

    let id = account.id.as_str();
    let activity_url = query_url("/audit", &[("person", id)]);
    let disable_url = query_url("/access/disable", &[("id", id)]);

    html! {
        tr {
            th.name scope="row" {
                a href=(principal::url(id)) { (text::render_actor(id, &account.on_behalf_of)) }
                // A display name that only repeats the id is omitted.
                @if !id.ends_with(&account.display_name) {
                    small { (Excerpt(&account.display_name, NAME_CHARS_MAX)) }
                }
            }
            td.wide { (view::chips(account.shown_groups(user.now()))) }
            td { (render_status_badge(account)) }
            td.actions {
                a.button.small href=(activity_url) { "Activity" } " "
                @if user.is_in_any_group(ADMINS) && !account.disabled {
                    a.button.small href=(disable_url) { "Disable…" }
                }
            }
        }
    }
}

fn render_status_badge(account: &v1::Principal) -> Html {
    if account.disabled { badge(Tone::Bad, "Disabled") } else { badge(Tone::Good, "Enabled") }
}

/// Asks the user to confirm that the live session `query.id` is to be ended, and for a reason.
pub(crate) async fn show_end_session_dialog(
    Extension(user): CurrentUser,
    Query(query): Query<AccessQuery>,
) -> PageResult {
    let edges = load_edge_sessions(user.control_plane_client()).await?;
    let mut sessions = edges.into_iter().flat_map(|edge| edge.sessions);
    let Some(session) = sessions.find(|session| session.session == query.id) else {
        let message = "This session has already ended, or its edge is not answering.";
        return Err(PageError::not_found(message));
    };

    let actor = text::render_actor(&session.principal, &session.on_behalf_of.join(","));
    let content = html! {
        dl.facts {
            (detail_entry("Who", &actor))
            (text_detail_entry("Database", &session.database))
            (text_detail_entry("Application", &session.application_name))
            (detail_entry("Connected", &time::render_time(session.opened_at_micros)))
        }
        p { "Its open transaction is rolled back. The client can connect again." }

        form.stack method="post" action="/access/end-session" {
            (user.csrf_field())
            input type="hidden" name="id" value=(session.session);
            (query.render_alert_field())
            .field {
                label for="reason" { "Reason, shown to the client" }
                input #reason name="reason" required maxlength="1000";
            }
            .buttons {
                button.danger { "End session" }
                a.button href=(query.return_url("/access")) { "Cancel" }
            }
        }
    };
    Ok(view::dialog("End this session?", &content))
}

pub(crate) async fn end_session(
    Extension(user): CurrentUser,
    Form(form): Form<AccessQuery>,
) -> PageResult {
    let request = v1::KillSessionRequest { session: form.id.clone(), reason: form.reason.clone() };
    let session = user
        .control_plane_client()
        .kill_session(request)
        .await?
        .into_inner()
        .session
        .unwrap_or_default();
    Ok(view::dialog(
        "Session ended",
        &html! {
            p { "The session of " (PrincipalName(&session.principal)) " on " (Untrusted(&session.database)) " has ended." }
            (form.render_return_button("/access", "Back to sessions"))
        },
    ))
}

/// Asks the user to confirm that the account `query.id` is to be disabled.
pub(crate) async fn show_disable_dialog(
    Extension(user): CurrentUser,
    Query(query): Query<AccessQuery>,
) -> PageResult {
    let principals = load_principals(user.control_plane_client()).await?;
    let Some(principal) = principals.iter().find(|principal| principal.id == query.id) else {
        return Err(PageError::not_found("There is no such person, agent or service."));
    };

    let account = text::render_actor(&principal.id, &principal.on_behalf_of);
    let groups = principal.shown_groups(user.now()).join(", ");
    let content = html! {
        dl.facts {
            (detail_entry("Account", &account))
            (text_detail_entry("Name", &principal.display_name))
            (text_detail_entry("Groups", &groups))
        }
        p {
            "Its sessions end and its tokens are revoked at once. "
            "Agents that act for it stop too. An administrator can enable it again."
        }

        form.buttons method="post" action="/access/disable" {
            (user.csrf_field())
            input type="hidden" name="id" value=(principal.id);
            (query.render_alert_field())
            button.danger { "Disable " (Untrusted(&principal.id)) }
            a.button href=(query.return_url("/access/principals")) { "Cancel" }
        }
    };
    Ok(view::dialog("Disable this account?", &content))
}

pub(crate) async fn disable_principal(
    Extension(user): CurrentUser,
    Form(form): Form<AccessQuery>,
) -> PageResult {
    let command =
        v1::command::Command::DisablePrincipal(v1::DisablePrincipal { id: form.id.clone() });
    let reply = user.submit_command(command).await?;
    let list =
        query_url("/access/principals", &[("kind", form.id.split(':').next().unwrap_or_default())]);
    Ok(view::dialog(
        "Account disabled",
        &html! {
            p { (PrincipalName(&form.id)) " can no longer connect." }
            @for step in &reply.next_steps { p.notice.warning { (Message(step)) } }
            (form.render_return_button(&list, "Back to the list"))
        },
    ))
}
