//! One principal: its groups, and what policy lets it do and see.

use std::collections::BTreeSet;

use axum::extract::Query;
use axum::response::Response;
use axum::{Extension, Form};
use maud::{Html, html};
use serde::Deserialize;
use writ_proto::v1::{self, command::Command};

use crate::error::{PageError, PageResult};
use crate::lake::sql_literal;
use crate::pages::{FormFields, field_value, field_values, home, redirect_after_change};
use crate::user::{ADMINS, CurrentUser, SignedInUser};
use crate::view::text::{self, Excerpt, PrincipalName, Untrusted};
use crate::view::{self, Page, Tone, badge, detail_entry, query_url, text_detail_entry, time};

/// The most columns that are listed for one database.
const COLUMNS_MAX: usize = 500;
/// The groups that the default pack names, with what each gives.
const DEFAULT_GROUPS: [(&str, &str); 5] = [
    ("developers", "Reads masked data, and changes rows"),
    ("analysts", "Reads masked data"),
    ("dba", "Approves requests, and runs the databases"),
    ("auditors", "Reads the audit log, and no database"),
    ("admins", "Configures Writ, and reads unmasked data"),
];

#[derive(Default, Deserialize)]
#[serde(default)]
pub(crate) struct PrincipalQuery {
    id: String,
    skip: u32,
}

/// Returns the URL of a principal's page.
pub(super) fn url(id: &str) -> String {
    query_url("/access/principal", &[("id", id)])
}

/// Shows the account `id`, its groups, and what policy lets it see in each database. The databases
/// are listed in pages, and `skip` is the number of those on earlier pages.
pub(crate) async fn show_principal(
    Extension(user): CurrentUser,
    Query(PrincipalQuery { id, skip }): Query<PrincipalQuery>,
) -> PageResult {
    let identities = user.control_plane_client().list_identities(v1::Empty {}).await?.into_inner();
    let Some(principal) = identities.principals.iter().find(|principal| principal.id == id) else {
        return Err(PageError::not_found("There is no such person, agent or service."));
    };

    // An error in `access` is shown in place of the database list, so that the rest of the page
    // still appears.
    let request = v1::DescribeAccessRequest {
        principal: id.clone(),
        skip,
        with_columns: true,
        search: String::new(),
    };
    let access = home::describe_access(user.control_plane_client(), request).await;
    let account_card = render_account(&user, principal, &identities.unconfirmed).await;

    // An id starts with the principal's kind, as in `user:dana`.
    let kind = id.split(':').next().unwrap_or_default();
    let list_url = query_url("/access/principals", &[("kind", kind)]);

    let content = html! {
        header.heading {
            p.muted { a href=(list_url) { "Access" } " / " (Untrusted(&id)) }
            h1 { (text::render_actor(&id, &principal.on_behalf_of)) }
        }
        .columns.even {
            (account_card)
            section.card {
                h2 { "Groups" }
                @if user.is_in_any_group(ADMINS) {
                    (render_groups_form(&user.csrf_field(), principal, &identities.groups))
                } @else if principal.groups.is_empty() {
                    p { "None" }
                } @else {
                    p { (view::chips(&principal.groups)) }
                }
            }
        }

        h2 { "What can " (PrincipalName(&id)) " see?" }
        @match &access {
            Ok(access) => (render_database_access(&id, access, skip)),
            Err(_) if principal.disabled => {
                .card { (view::empty_state("Nothing", "The account is disabled.")) }
            }
            Err(error) => (error.render_notice()),
        }
    };
    Ok(Page::new("Access", content))
}

/// Renders one page of the databases that the account `id` may use, starting after `skip` of them.
fn render_database_access(id: &str, access: &v1::DescribeAccessReply, skip: u32) -> Html {
    let page_url = |skip: &str| query_url("/access/principal", &[("id", id), ("skip", skip)]);
    html! {
        @if access.databases.is_empty() {
            .card {
                (view::empty_state("No database", "Policy lets this account connect to none."))
            }
        }
        @for database in &access.databases {
            section.card {
                (home::render_database_title(database))
                (home::render_permissions(database))
                (render_columns(database))
            }
        }

        (home::render_page_links(access, skip, page_url))
        p.hint {
            "These answers are for the present moment. "
            "Rules about the client's address or the login method can give others."
        }
    }
}

/// Renders the card with the status of `principal`, and the actions that `user` may take on it.
async fn render_account(
    user: &SignedInUser,
    principal: &v1::Principal,
    unconfirmed: &[String],
) -> Html {
    let id = principal.id.as_str();
    let last_connection = match load_last_connection_time(user, id).await {
        Ok(micros) => time::render_optional_time(micros),
        Err(_) => html! { "Unknown" },
    };

    html! {
        section.card {
            h2 { "Account" }
            dl.facts {
                // A display name that only repeats the id is omitted.
                @if !id.ends_with(&principal.display_name) {
                    (text_detail_entry("Name", &principal.display_name))
                }
                (detail_entry("Status", &super::render_status_badge(principal)))
                @if unconfirmed.contains(&principal.id) {
                    (detail_entry("Login key", &html! {
                        "Unconfirmed. An administrator other than the inviter asks this person for its fingerprint, and runs "
                        code { "writ identities confirm" } "."
                    }))
                }
                (detail_entry("Last connection", &last_connection))

                @for grant in &principal.temporary {
                    @if user.now() < grant.until_micros {
                        (detail_entry("Temporary access", &html! {
                            a href={ "/approvals/" (grant.request) } { (Untrusted(&grant.group)) }
                            " until " (time::render_time(grant.until_micros))
                        }))
                    }
                }
            }
            .buttons {
                a.button href=(query_url("/audit", &[("person", id)])) { "Activity" }
                @if user.is_in_any_group(ADMINS) { (render_admin_actions(user, principal)) }
            }
        }
    }
}

/// Returns the time of the latest session of the principal `id` in the lake, in microseconds.
async fn load_last_connection_time(user: &SignedInUser, id: &str) -> PageResult<Option<i64>> {
    let query =
        format!("SELECT max(time) AS last FROM sessions WHERE actor_user = {}", sql_literal(id));
    let row = user.lake_session().await?.query_row(query).await?;
    Ok(row.and_then(|row| row.time("last")))
}

/// Renders the buttons with which an administrator enables, invites or disables `principal`.
fn render_admin_actions(user: &SignedInUser, principal: &v1::Principal) -> Html {
    let id = principal.id.as_str();
    html! {
        @if principal.disabled {
            form method="post" action="/access/enable" {
                (user.csrf_field())
                button name="id" value=(id) { "Enable" }
            }
        } @else {
            // Only people can be invited.
            @if let Some(name) = id.strip_prefix("user:") {
                a.button href=(query_url("/access/invite", &[("name", name)])) { "Invite…" }
            }
            a.button href=(query_url("/access/disable", &[("id", id)])) { "Disable…" }
        }
    }
}

/// Renders a check box for each group, and a field for new ones.
pub(super) fn render_group_choices(known: &[String], chosen: &[String]) -> Html {
    let others: BTreeSet<&str> = known
        .iter()
        .chain(chosen)
        .map(String::as_str)
        .filter(|it| DEFAULT_GROUPS.iter().all(|(name, _)| name != it))
        .collect();
    html! {
        fieldset.groups {
            legend.hidden { "Groups" }
            @for (group, effect) in DEFAULT_GROUPS.into_iter().chain(others.into_iter().map(|it| (it, ""))) {
                label.choice-inline { input type="checkbox" name="group" value=(group) checked[chosen.iter().any(|it| it == group)]; " " code { (Untrusted(group)) } " " small { (effect) } }
            }
        }
        .field { label for="new-groups" { "Other groups, separated by commas" } input #new-groups name="group" autocomplete="off"; }
    }
}

/// Returns the groups of a form with [`render_group_choices`].
pub(super) fn chosen_groups(fields: &FormFields) -> BTreeSet<String> {
    let names = field_values(fields, "group").flat_map(|it| it.split(',')).map(str::trim);
    names.filter(|it| !it.is_empty()).map(str::to_owned).collect()
}

fn render_groups_form(csrf_field: &Html, principal: &v1::Principal, known: &[String]) -> Html {
    html! {
        form.stack method="post" action="/access/groups" {
            (csrf_field)
            input type="hidden" name="id" value=(principal.id);
            input type="hidden" name="before" value=(principal.groups.join(","));
            (render_group_choices(known, &principal.groups))
            .buttons { button.primary { "Save groups" } span.hint { "A second administrator may have to approve the change." } }
        }
    }
}

fn render_columns(database: &v1::DatabaseAccess) -> Html {
    let rows = html! {
        @for it in database.columns.iter().take(COLUMNS_MAX) {
            tr {
                th.wide scope="row" { code { (Untrusted(it.column.trim_start_matches("public."))) } }
                td { (Untrusted(&it.tag)) }
                td.name { @if it.sees == "as it is" { (badge(Tone::Warning, "The real value")) } @else { (badge(Tone::Neutral, &it.sees)) } small { (Excerpt(&it.reason, 160)) } }
            }
        }
    };
    html! {
        @if !database.columns.is_empty() {
            details {
                summary { "Show each column" }
                (view::table(&format!("Columns of {}/{}", database.environment, database.name), &["Column", "Holds", "Sees"], &rows))
                @if database.columns.len() > COLUMNS_MAX { p.hint { "For all columns, run " code { "writ policy sees" } "." } }
            }
        }
    }
}

pub(crate) async fn set_groups(
    Extension(user): CurrentUser,
    Form(fields): Form<FormFields>,
) -> PageResult<Response> {
    let id = field_value(&fields, "id");
    let current = super::load_principals(user.control_plane_client())
        .await?
        .into_iter()
        .find(|it| it.id == id);
    // An old page must not give back a group that somebody has since removed. The control plane refuses other users.
    if user.is_in_any_group(ADMINS)
        && current.is_some_and(|it| it.groups.join(",") != field_value(&fields, "before"))
    {
        return Err(tonic::Status::failed_precondition(
            "The groups have changed since you opened the page. Reload it, and try again.",
        )
        .into());
    }
    let command = Command::SetGroups(v1::SetGroups {
        id: id.to_owned(),
        groups: chosen_groups(&fields).into_iter().collect(),
    });
    redirect_after_change(&user.console, user.submit_command(command).await, &url(id))
}

pub(crate) async fn enable_principal(
    Extension(user): CurrentUser,
    Form(PrincipalQuery { id, .. }): Form<PrincipalQuery>,
) -> PageResult<Response> {
    let command = Command::EnablePrincipal(v1::EnablePrincipal { id: id.clone() });
    redirect_after_change(&user.console, user.submit_command(command).await, &url(&id))
}
