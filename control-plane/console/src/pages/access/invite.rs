//! Adds a person, and issues the invitation with which they log in.

use axum::extract::Query;
use axum::{Extension, Form};
use maud::html;
use serde::Deserialize;
use writ_node::cluster_token;
use writ_proto::v1::{self, command::Command};

use super::principal::{self, chosen_groups, render_group_choices};
use crate::browser_login;
use crate::error::{PageError, PageResult};
use crate::pages::{FormFields, field_value};
use crate::user::{ADMINS, CurrentUser, SignedInUser};
use crate::view::text::{PrincipalName, Untrusted};
use crate::view::{self, Page, copyable, query_url, time};

#[derive(Default, Deserialize)]
#[serde(default)]
pub(crate) struct InviteQuery {
    /// The name of a user who exists.
    name: String,
}

pub(crate) async fn show_form(
    Extension(user): CurrentUser,
    Query(InviteQuery { name }): Query<InviteQuery>,
) -> PageResult {
    InviteForm { fields: vec![("name".to_owned(), name)], refusal: None }.render(&user).await
}

/// The values in the form, and the reason why they were refused.
struct InviteForm {
    fields: FormFields,
    refusal: Option<PageError>,
}

impl InviteForm {
    async fn render(self, user: &SignedInUser) -> PageResult {
        let fields = &self.fields;
        let refusal = self.refusal;
        if !user.is_in_any_group(ADMINS) {
            return Err(PageError::forbidden("Members of `admins` can invite people."));
        }

        let mut client = user.control_plane_client();
        let identities = client.list_identities(v1::Empty {}).await?.into_inner();
        let providers = client.list_providers(v1::Empty {}).await?.into_inner().names;

        let name = field_value(fields, "name");
        // A name that is taken must not turn the form into an invitation for that account.
        let may_be_existing_account =
            refusal.is_none() || !field_value(fields, "exists").is_empty();
        let is_listed = identities
            .principals
            .iter()
            .any(|principal| principal.id.strip_prefix("user:") == Some(name));
        let exists = may_be_existing_account && is_listed;
        let groups: Vec<String> = chosen_groups(fields).into_iter().collect();

        let content = html! {
            @if let Some(error) = &refusal { (error.render_notice()) }
            @if !providers.is_empty() {
                p.notice.info { "People with an account at " (Untrusted(&providers.join(" or "))) " need no invitation. Send them the address " code { (user.console.settings.url) } "." }
            }
            form.stack method="post" action="/access/invite" {
                (user.csrf_field())
                @if exists {
                    input type="hidden" name="name" value=(name);
                    input type="hidden" name="exists" value="true";
                    p { "The person who uses the invitation logs in as " strong { (Untrusted(name)) } "." }
                } @else {
                    .field { label for="name" { "User name" } input #name name="name" value=(name) required autocomplete="off" placeholder="dana"; small.muted { "The name that they use in database clients, without spaces." } }
                    .field { label for="full-name" { "Full name" } input #full-name name="display_name" value=(field_value(fields, "display_name")) autocomplete="off"; }
                    (render_group_choices(&identities.groups, &groups))
                }
                .buttons { button.primary { "Create the invitation" } a.button href="/access/principals" { "Cancel" } }
            }
        };

        let page = view::dialog("Invite a person", &content);
        let status = refusal.map_or(page.status, |error| error.status);
        Ok(Page { status, ..page })
    }
}

pub(crate) async fn submit_form(
    Extension(user): CurrentUser,
    Form(fields): Form<FormFields>,
) -> PageResult {
    let name = field_value(&fields, "name").trim().trim_start_matches("user:");
    let id = format!("user:{name}");
    let reply = match add_and_invite(&user, &id, &fields).await {
        Ok(reply) => reply,
        Err(PageError { request: Some(request), .. }) => return Ok(render_waiting(name, &request)),
        Err(error) => return InviteForm { fields, refusal: Some(error) }.render(&user).await,
    };

    let cluster = reply.cluster.map(|address| v1::ClusterAddress {
        urls: address.urls,
        ca_sha256: address.ca_sha256,
        ..Default::default()
    });
    let details = v1::TokenDetails { cluster, ..Default::default() };
    let invitation = cluster_token::encode(&reply.invitation, &details);

    let content = html! {
        p { "Send this link only to " (PrincipalName(&id)) ". It works once, until " (time::render_time(reply.expires_at_micros)) ", and is not shown again." }
        (copyable("link", &browser_login::invitation_url(&user.console, &reply.invitation)))
        details {
            summary { "If they use the " code { "writ" } " command" }
            .stack {
                p { "Send this instead of the link. They run " code { "writ join" } " and paste it." }
                (copyable("invitation", &invitation))
            }
        }
        p { a.button href=(principal::url(&id)) { "Done" } }
    };
    Ok(view::dialog("The invitation is ready", &content))
}

async fn add_and_invite(
    user: &SignedInUser,
    id: &str,
    fields: &FormFields,
) -> PageResult<v1::InviteReply> {
    if id.parse::<writ_model::PrincipalId>().is_err() {
        return Err(PageError::invalid(
            "Choose a user name such as `sam` or `sam.smith@example.com`.",
        ));
    }

    if field_value(fields, "exists").is_empty() {
        // Adding an identical account succeeds, and the invitation would give it to another person.
        let identities =
            user.control_plane_client().list_identities(v1::Empty {}).await?.into_inner();
        if identities.principals.iter().any(|principal| principal.id.eq_ignore_ascii_case(id)) {
            return Err(PageError::invalid(format!(
                "`{id}` already exists. Choose another name, or invite that person from their own page."
            )));
        }

        let entered_name = field_value(fields, "display_name").trim();
        let display_name =
            if entered_name.is_empty() { id.to_owned() } else { entered_name.to_owned() };
        let groups = chosen_groups(fields).into_iter().collect();
        let principal =
            v1::Principal { id: id.to_owned(), display_name, groups, ..Default::default() };
        let command = Command::AddPrincipal(v1::AddPrincipal { principal: Some(principal) });
        user.submit_command(command).await?;
    }

    let request = v1::InviteRequest { principal: id.to_owned(), valid_ms: 0 };
    Ok(user.control_plane_client().invite(request).await?.into_inner())
}

fn render_waiting(name: &str, request: &str) -> Page {
    let content = html! {
        p { "Another administrator must approve " a href={ "/approvals/" (request) } { "this request" } ". After that, invite " strong { (Untrusted(name)) } " again to get the invitation." }
        p { a.button href=(query_url("/access/invite", &[("name", name)])) { "Invite again" } }
    };
    view::dialog("Waiting for a second administrator", &content)
}
