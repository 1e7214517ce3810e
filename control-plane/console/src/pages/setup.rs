//! The checklist that leads an administrator through the first hour.

use axum::Extension;
use maud::{Html, html};
use writ_model::mask::UNCLASSIFIED;
use writ_proto::v1;

use super::home::describe_access;
use crate::error::{PageError, PageResult};
use crate::user::{ADMINS, ControlPlaneClient, CurrentUser, MonitoringClient};
use crate::view::text::Message;
use crate::view::{self, Page, Tone, badge};

pub(super) const PATH: &str = "/setup";

/// One step. It is done on a page of the console, or with commands.
struct SetupStep {
    title: &'static str,
    /// What Writ has seen once the step counts as done.
    done_label: &'static str,
    text: &'static str,
    commands: &'static str,
    /// The label and the path of each page.
    pages: &'static [(&'static str, &'static str)],
}

const STEPS: [SetupStep; 6] = [
    SetupStep {
        title: "Add a database",
        done_label: "A database is registered",
        text: "Put the password of the database's owner into `/etc/writ/credentials/shop` on each edge, readable by the user \
               `writ`. Then register the database. Add `--engine mysql` for MySQL or MariaDB. \
               If that owner may not create roles, `harden` creates them with an administrator's password, which it does \
               not store. Masked sessions need those roles. The last command checks the result.",
        commands: "writ databases add shop --environment prod --owner dba \\\n  \
                   --host db.example.org --username shop_app --password-file shop\n\
                   writ databases harden shop --apply --admin-username postgres\n\
                   writ doctor",
        pages: &[],
    },
    SetupStep {
        title: "Review the sensitive columns",
        done_label: "Nothing is unclassified",
        text: "Writ tags columns by their names and values, and masks them. A column that it is unsure about stays masked \
               as unclassified until you tag it or mark it as harmless.",
        commands: "",
        pages: &[
            ("Decide the unclassified columns", "/data?list=unclassified"),
            ("See all sensitive columns", "/data"),
        ],
    },
    SetupStep {
        title: "Connect your identity provider",
        done_label: "Done",
        text: "Register Writ as an OpenID Connect application at your provider, and map its groups to Writ's. Until then, \
               you can invite people one by one. Put somebody into `dba`, which approves held statements and access.",
        commands: "writ identity-providers add okta --issuer https://acme.okta.com --client-id CLIENT_ID\n\
                   writ identity-providers map okta Engineering developers",
        pages: &[("Invite a person", "/access/invite")],
    },
    SetupStep {
        title: "Add a notification channel",
        done_label: "Done",
        text: "A channel tells approvers about requests and alerts. Without one, a held statement waits until somebody \
               opens the inbox. Paste the URL of a Slack incoming webhook, or see `--help` for Teams, PagerDuty and e-mail.",
        commands: "writ channels add team --slack -\nwrit channels test team",
        pages: &[],
    },
    SetupStep {
        title: "Move your applications behind Writ",
        done_label: "A service exists",
        text: "Add each application as a service with a password. Declare that it sees its own data, such as \
               `pii.*, payment.*, secret.*, health.*, unclassified`, and which schemas it owns. Then run `writ doctor`, which \
               names any database role that this needs. Point the application at an edge, with the user `service:NAME`. \
               A database's Connect page has the address and the CA certificate. If policy holds its statements, \
               `writ policy observe` runs them meanwhile. Evidence packs list observe mode and each such statement as exceptions.",
        commands: "writ identities add service:shop\nwrit identities password set service:shop",
        pages: &[("Declare what it sees and owns", "/rules/access")],
    },
    SetupStep {
        title: "Block direct connections",
        done_label: "No alert",
        text: "Writ cannot check or record a statement that bypasses it. Once every application uses Writ, change \
               `pg_hba.conf` or your firewall so that the database accepts only the edges. Writ cannot see that \
               setting. It raises an alert if a database counts more connections than the edges have opened.",
        commands: "",
        pages: &[("Show direct connections", "/alerts?rule=bypassed-writ")],
    },
];

/// Returns for each of [`STEPS`] whether it is done.
pub(super) async fn load_progress(
    mut client: ControlPlaneClient,
    mut monitoring: MonitoringClient,
) -> PageResult<[bool; 6]> {
    let databases = describe_access(client.clone(), Default::default()).await?.databases;
    let providers = client.list_providers(v1::Empty {}).await?.into_inner().names;
    let channels = client.list_channels(v1::Empty {}).await?.into_inner().channels;
    let principals = client.list_identities(v1::Empty {}).await?.into_inner().principals;
    let request = v1::ListAlertsRequest::default();
    let alerts = monitoring.list_alerts(request).await?.into_inner().alerts;

    let has_database = !databases.is_empty();
    let is_classified = databases.iter().all(|database| {
        let is_reported = database.read() != v1::Permission::Unspecified;
        is_reported
            && [&database.masked_tags, &database.unmasked_tags]
                .iter()
                .all(|tags| !tags.contains_key(UNCLASSIFIED))
    });
    let has_service = principals.iter().any(|principal| principal.id.starts_with("service:"));
    let is_bypassed = alerts.iter().any(|alert| alert.rule == "bypassed-writ");

    Ok([
        has_database,
        has_database && is_classified,
        !providers.is_empty(),
        !channels.is_empty(),
        has_service,
        has_database && has_service && !is_bypassed,
    ])
}

/// Shows every step. The first one that is not done is open.
pub(crate) async fn show_checklist(Extension(user): CurrentUser) -> PageResult {
    if !user.is_in_any_group(ADMINS) {
        return Err(PageError::forbidden("Members of `admins` can open this page."));
    }

    let progress =
        load_progress(user.control_plane_client(), user.console.monitoring_client(&user)).await?;
    let content = html! {
        (view::heading("Setup", "Six steps from a new installation to a protected database. Take them in this order."))
        section.card { (render_steps(&progress)) }
    };
    Ok(Page::new("Setup", content))
}

/// Renders the checklist for the start page, if a step is left. Once there is a database, it is only a link.
pub(super) fn render_reminder(progress: &[bool; 6]) -> Html {
    let done_count = progress.iter().filter(|is_done| **is_done).count();
    html! {
        @match progress.iter().position(|is_done| !is_done) {
            Some(0) => section.card { h2 { "Set up Writ" } (render_steps(progress)) },
            Some(next) => p.notice.info {
                "Setup: " (done_count) " of " (STEPS.len()) " steps are done. Next: " a href=(PATH) { (STEPS[next].title) }
            },
            None => {},
        }
    }
}

fn render_steps(progress: &[bool; 6]) -> Html {
    let next = progress.iter().position(|is_done| !is_done);
    html! {
        ol.steps {
            @for (index, (step, is_done)) in STEPS.iter().zip(progress).enumerate() {
                li {
                    details open[next == Some(index)] {
                        summary { (index + 1) ". " (step.title) @if *is_done { (badge(Tone::Good, step.done_label)) } }
                        .stack {
                            p { (Message(step.text)) }
                            @if !step.commands.is_empty() { (view::copyable(step.title, step.commands)) }
                            @if !step.pages.is_empty() {
                                p.buttons { @for (label, path) in step.pages { a.button href=(path) { (label) } } }
                            }
                        }
                    }
                }
            }
        }
    }
}
