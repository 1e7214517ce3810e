//! The form for access without Cedar: what a service or a group sees and owns.

use std::collections::BTreeSet;

use axum::extract::Query;
use axum::response::Response;
use axum::{Extension, Form};
use maud::{Html, html};
use serde::Deserialize;
use writ_model::config::{PolicyFile, policy_digest};
use writ_policy::declarations::{Declaration, Declarations, read_declarations, with_declarations};
use writ_proto::v1;

use super::redirect_after_change;
use crate::error::{PageError, PageResult};
use crate::user::{ADMINS, ControlPlaneClient, CurrentUser};
use crate::view::text::{Message, Untrusted};
use crate::view::{self, Page, chips, input, query_url};

const PATH: &str = "/rules/access";

/// The text that a second administrator gets in place of a replay, which only the command line can make.
const PLAN_FOR_APPROVER: &str = "Recent statements were not replayed, because this change comes from the console. \
    To see its effect, run `writ policy plan --request` with this request's ID.";

/// One declaration. Each list is separated by commas.
#[derive(Default, Deserialize)]
#[serde(default)]
pub(crate) struct DeclarationForm {
    subject: String,
    sees: String,
    /// Pairs such as `pii.email: hash`, separated by semicolons, because a mask can contain commas.
    masks: String,
    owns: String,
    databases: String,
    action: String,
}

impl DeclarationForm {
    fn new(subject: &str, declaration: &Declaration) -> Self {
        let list =
            |names: &BTreeSet<String>| Vec::from_iter(names.iter().map(String::as_str)).join(", ");
        Self {
            subject: subject.to_owned(),
            sees: list(&declaration.sees),
            masks: describe_masks(declaration).join("; "),
            owns: list(&declaration.owns),
            databases: list(&declaration.databases),
            action: String::new(),
        }
    }

    fn to_declaration(&self) -> PageResult<Declaration> {
        let list = |text: &str| split_list(text, ',').map(str::to_owned).collect();
        let mut declaration = Declaration {
            sees: list(&self.sees),
            owns: list(&self.owns),
            databases: list(&self.databases),
            ..Declaration::default()
        };

        for pair in split_list(&self.masks, ';') {
            let Some((tag, mask)) = pair.split_once(':') else {
                return Err(PageError::invalid(
                    "Write each mask as `pii.email: hash`, and separate them with semicolons.",
                ));
            };
            declaration.masks.insert(tag.trim().to_owned(), mask.trim().to_owned());
        }
        Ok(declaration)
    }
}

fn split_list(text: &str, separator: char) -> impl Iterator<Item = &str> {
    text.split(separator).map(str::trim).filter(|item| !item.is_empty())
}

fn describe_masks(declaration: &Declaration) -> Vec<String> {
    declaration.masks.iter().map(|(tag, mask)| format!("{tag}: {mask}")).collect()
}

async fn fetch_policy(mut client: ControlPlaneClient) -> PageResult<Vec<PolicyFile>> {
    let policy = client.show_policies(v1::Empty {}).await?.into_inner();
    Ok(policy.files.into_iter().map(Into::into).collect())
}

/// Shows the declarations in force, and the form for the one that `chosen` names, or for a new one.
pub(crate) async fn show_declarations(
    Extension(user): CurrentUser,
    Query(chosen): Query<DeclarationForm>,
) -> PageResult {
    let declarations = read_declarations(&fetch_policy(user.control_plane_client()).await?);
    let declaration = declarations.get(&chosen.subject).cloned().unwrap_or_default();
    let form = DeclarationForm::new(&chosen.subject, &declaration);

    let content = html! {
        (view::heading("Declared access", "What services and groups see and own. Each entry becomes ordinary rules."))
        @if chosen.action == "saved" {
            p.notice.warning {
                (Message("Saved. A declaration can need a new database role. If the edge may not create roles, it refuses those sessions until you run `writ databases harden NAME --apply --admin-username ROLE`"))
                " " a href="/system" { "Check for missing roles" }
            }
        }
        (render_declarations(&declarations))
        @if user.is_in_any_group(ADMINS) { (render_form(&form, declarations.contains_key(&form.subject), &user.csrf_field())) }
    };
    Ok(Page::new("Declared access", content))
}

fn render_declarations(declarations: &Declarations) -> Html {
    let rows = html! {
        @for (subject, declaration) in declarations {
            tr {
                td.name { a href=(query_url(PATH, &[("subject", subject)])) { (Untrusted(subject)) } }
                td { (chips(&declaration.sees)) }
                td { (chips(describe_masks(declaration))) }
                td { (chips(&declaration.owns)) }
                td { @if declaration.databases.is_empty() { "All" } @else { (chips(&declaration.databases)) } }
            }
        }
    };

    html! {
        section.card {
            @if declarations.is_empty() {
                (view::empty_state("Nothing is declared", "An administrator declares access here, or under `access:` in writ.yaml."))
            } @else {
                (view::table("Declarations", &["Service or group", "Sees", "Masks", "Owns", "Databases"], &rows))
            }
        }
    }
}

fn render_form(form: &DeclarationForm, exists: bool, csrf_field: &Html) -> Html {
    html! {
        section.card {
            h2 { @if exists { "Change a declaration" } @else { "Declare access" } }
            form.stacked method="post" action=(PATH) {
                (csrf_field)
                (input("Service or group, such as service:etl or analysts", "text", "subject", &form.subject))
                (input("Sees these tags unmasked, such as pii.salary, health.*", "text", "sees", &form.sees))
                (input("Gets these masks, such as pii.email: hash; pii.name: token", "text", "masks", &form.masks))
                (input("Owns these schemas, such as ml", "text", "owns", &form.owns))
                (input("Only in these databases, such as prod/shop", "text", "databases", &form.databases))
                p.hint { "If writ.yaml has a section " code { "access" } ", the next " code { "writ apply" } " replaces this list." }
                .buttons {
                    button.primary name="action" value="save" { "Save" }
                    @if exists { button.danger name="action" value="remove" { "Remove" } }
                }
            }
        }
    }
}

/// Saves or removes one declaration, as a change of the policy.
pub(crate) async fn change_declaration(
    Extension(user): CurrentUser,
    Form(form): Form<DeclarationForm>,
) -> PageResult<Response> {
    let in_force = fetch_policy(user.control_plane_client()).await?;
    let mut declarations = read_declarations(&in_force);
    let subject = form.subject.trim();
    if form.action == "remove" {
        declarations.remove(subject);
    } else {
        declarations.insert(subject.to_owned(), form.to_declaration()?);
    }

    let files = with_declarations(&in_force, &declarations)
        .map_err(|error| PageError::invalid(error.to_string()))?;
    let policies = v1::PolicySet { files: files.iter().map(Into::into).collect() };
    let apply = v1::ApplyPolicies {
        policies: Some(policies),
        replaces: policy_digest(&in_force),
        plan: PLAN_FOR_APPROVER.to_owned(),
    };
    let result = user.submit_command(v1::command::Command::ApplyPolicies(apply)).await;
    redirect_after_change(&user.console, result, &query_url(PATH, &[("action", "saved")]))
}
