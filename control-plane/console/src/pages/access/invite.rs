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
    /// Renders the form that invites a new person, or the owner of an existing account.
    async fn render(self, user: &SignedInUser) -> PageResult {
        if !user.is_in_any_group(ADMINS) {
            return Err(PageError::forbidden("Members of `admins` can invite people."));
        }

        let mut client = user.control_plane_client();
        let identities = client.list_identities(v1::Empty {}).await?.into_inner();
        let providers = client.list_providers(v1::Empty {}).await?.into_inner().names;

        let name = field_value(&self.fields, "name");
        let content = html! {
            @if let Some(error) = &self.refusal { (error.render_notice()) }
            @if !providers.is_empty() {
                p.notice.info {
                    "People with an account at " (Untrusted(&providers.join(" or ")))
                    " need no invitation. Send them the address "
                    code { (user.console.settings.url) } "."
                }
            }

            form.stack method="post" action="/access/invite" {
                (user.csrf_field())
                @if self.is_for_existing_account(&identities.principals) {
                    input type="hidden" name="name" value=(name);
                    input type="hidden" name="exists" value="true";
                    p {
                        "The person who uses the invitation logs in as "
                        strong { (Untrusted(name)) } "."
                    }
                } @else {
                    (render_new_account_fields(&self.fields, &identities.groups))
                }
                .buttons {
                    button.primary { "Create the invitation" }
                    a.button href="/access/principals" { "Cancel" }
                }
            }
        };

        let mut page = view::dialog("Invite a person", &content);
        if let Some(error) = self.refusal {
            page.status = error.status;
        }
        Ok(page)
    }

    /// Returns true if the form invites the owner of one of `principals`, and not a new person.
    fn is_for_existing_account(&self, principals: &[v1::Principal]) -> bool {
        // If a new account was refused because its name is taken, the form must not turn into an
        // invitation for the existing account.
        let is_refused_new_account =
            self.refusal.is_some() && field_value(&self.fields, "exists").is_empty();
        if is_refused_new_account {
            return false;
        }

        let name = field_value(&self.fields, "name");
        principals.iter().any(|principal| principal.id.strip_prefix("user:") == Some(name))
    }
}

/// Handles the form with which an administrator invites a person. It issues an invitation, which is
/// a single-use secret for logging in, and shows it once.
pub(crate) async fn submit_form(
    Extension(user): CurrentUser,
    Form(fields): Form<FormFields>,
) -> PageResult {
    let name = field_value(&fields, "name").trim().trim_start_matches("user:");
    let id = format!("user:{name}");
    let reply = match add_and_invite(&user, &id, &fields).await {
        Ok(reply) => reply,
        // An error that names an approval request means that a second administrator must agree
        // first.
        Err(PageError { request: Some(request), .. }) => return Ok(render_waiting(name, &request)),
        // After any other error, the form is shown again with its values.
        Err(error) => return InviteForm { fields, refusal: Some(error) }.render(&user).await,
    };

    // The invitation has two forms: a link for browsers, and a token for `writ join`. The token
    // also says where the cluster is, and how to recognize its CA.
    let link = browser_login::invitation_url(&user.console, &reply.invitation);
    let cluster = reply.cluster.map(|address| v1::ClusterAddress {
        urls: address.urls,
        ca_sha256: address.ca_sha256,
        ..Default::default()
    });
    let details = v1::TokenDetails { cluster, ..Default::default() };
    let token = cluster_token::encode(&reply.invitation, &details);

    let content = html! {
        p {
            "Send this link only to " (PrincipalName(&id)) ". It works once, until "
            (time::render_time(reply.expires_at_micros)) ", and is not shown again."
        }
        (copyable("link", &link))
        details {
            summary { "If they use the " code { "writ" } " command" }
            .stack {
                p {
                    "Send this instead of the link. They run " code { "writ join" } " and paste it."
                }
                (copyable("invitation", &token))
            }
        }
        p { a.button href=(principal::url(&id)) { "Done" } }
    };
    Ok(view::dialog("The invitation is ready", &content))
}

/// Renders the inputs that describe a new account, filled with the values in `fields`.
fn render_new_account_fields(fields: &FormFields, known_groups: &[String]) -> maud::Html {
    let name = field_value(fields, "name");
    let display_name = field_value(fields, "display_name");
    let groups: Vec<String> = chosen_groups(fields).into_iter().collect();
    html! {
        .field {
            label for="name" { "User name" }
            input #name name="name" value=(name) required autocomplete="off" placeholder="dana";
            small.muted { "The name that they use in database clients, without spaces." }
        }
        .field {
            label for="full-name" { "Full name" }
            input #full-name name="display_name" value=(display_name) autocomplete="off";
        }
        (render_group_choices(known_groups, &groups))
    }
}

/// Issues an invitation (a single-use secret for logging in) for the account `id`. The account is
/// added first, unless the form's hidden field `exists` says that it is for an existing one.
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

    let is_new_account = field_value(fields, "exists").is_empty();
    if is_new_account {
        // The control plane accepts adding an account that already exists with the same settings.
        // The invitation would then hand that account to another person, so a used name is refused
        // here.
        let principals = super::load_principals(user.control_plane_client()).await?;
        if principals.iter().any(|principal| principal.id.eq_ignore_ascii_case(id)) {
            return Err(PageError::invalid(format!(
                "`{id}` already exists. Choose another name, or invite that person from their own page."
            )));
        }

        let full_name = field_value(fields, "display_name").trim();
        let display_name = if full_name.is_empty() { id } else { full_name };
        let principal = v1::Principal {
            id: id.to_owned(),
            display_name: display_name.to_owned(),
            groups: chosen_groups(fields).into_iter().collect(),
            ..Default::default()
        };
        let command = Command::AddPrincipal(v1::AddPrincipal { principal: Some(principal) });
        user.submit_command(command).await?;
    }

    // A `valid_ms` of zero selects the default lifetime.
    let request = v1::InviteRequest { principal: id.to_owned(), valid_ms: 0 };
    let reply = user.control_plane_client().invite(request).await?;
    Ok(reply.into_inner())
}

fn render_waiting(name: &str, request: &str) -> Page {
    let content = html! {
        p { "Another administrator must approve " a href={ "/approvals/" (request) } { "this request" } ". After that, invite " strong { (Untrusted(name)) } " again to get the invitation." }
        p { a.button href=(query_url("/access/invite", &[("name", name)])) { "Invite again" } }
    };
    view::dialog("Waiting for a second administrator", &content)
}
