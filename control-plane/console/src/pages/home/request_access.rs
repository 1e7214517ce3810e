//! The forms that request temporary access and emergency access.

use axum::extract::Query;
use axum::response::{IntoResponse, Response};
use axum::{Extension, Form};
use maud::{Html, html};
use serde::Deserialize;
use writ_model::DurationMs;
use writ_proto::v1;

use crate::error::{PageError, PageResult};
use crate::login::redirect;
use crate::user::{CurrentUser, SignedInUser};
use crate::view::text::Untrusted;
use crate::view::{self, Page};

/// The durations that the form offers besides each group's longest, in minutes.
const DURATION_MINUTES: [u64; 7] = [15, 30, 60, 2 * 60, 4 * 60, 8 * 60, 24 * 60];
/// The duration that is selected at first, if it is permitted.
const DEFAULT_DURATION_MS: u64 = 60 * 60 * 1_000;

#[derive(Default, Deserialize)]
#[serde(default)]
pub(crate) struct AccessForm {
    emergency: bool,
    group: String,
    duration_ms: u64,
    reason: String,
}

pub(crate) async fn show_form(
    Extension(user): CurrentUser,
    Query(form): Query<AccessForm>,
) -> PageResult {
    // A link must not put words into the requester's mouth.
    render_form(&user, &AccessForm { reason: String::new(), ..form }, None).await
}

pub(crate) async fn submit_form(
    Extension(user): CurrentUser,
    Form(form): Form<AccessForm>,
) -> PageResult<Response> {
    let access = v1::RequestedAccess {
        group: form.group.clone(),
        duration_ms: form.duration_ms,
        emergency: form.emergency,
    };
    let request =
        v1::RequestAccessRequest { access: Some(access), reason: form.reason.trim().to_owned() };
    match user.control_plane_client().request_access(request).await {
        Ok(reply) => Ok(redirect(&user.console, &format!("/approvals/{}", reply.get_ref().id))),
        Err(status) => Ok(render_form(&user, &form, Some(status.into())).await?.into_response()),
    }
}

/// Renders the form that requests temporary or emergency access, with the values of `form`.
/// `error` is the reason why the previous submission was refused.
async fn render_form(
    user: &SignedInUser,
    form: &AccessForm,
    error: Option<PageError>,
) -> PageResult {
    let title = if form.emergency { "Break glass" } else { "Request access" };
    let status = error.as_ref().map(|error| error.status).unwrap_or_default();

    // Each offer is a group that the user may ask to join. Without one, there is no form.
    let mut offers =
        super::describe_access(user.control_plane_client(), Default::default()).await?.offers;
    offers.retain(|offer| offer.emergency == form.emergency);
    let Some(longest_ms) = offers.iter().map(|offer| offer.duration_max_ms).max() else {
        let content = html! {
            p { "No rule lets you request such access. Ask an administrator." }
            p { a.button href="/" { "Back" } }
        };
        return Ok(Page { status, ..view::dialog(title, &content) });
    };

    let chosen_ms =
        if form.duration_ms > 0 { form.duration_ms } else { DEFAULT_DURATION_MS.min(longest_ms) };

    let content = html! {
        @if let Some(error) = &error { (error.render_notice()) }
        @if form.emergency {
            p.notice.bad {
                strong { "Use this only in an emergency. " }
                "The access starts at once. Its reviewers are notified, and review it afterwards."
            }
        } @else {
            p.muted {
                "You join a group for a limited time, once the request is approved. "
                "The access applies in every environment."
            }
        }

        form.stack method="post" action="/request-access" {
            (user.csrf_field())
            input type="hidden" name="emergency" value=(form.emergency);
            fieldset.choices {
                legend { "Group" }
                @for offer in &offers {
                    @let is_chosen = offers.len() == 1 || offer.group == form.group;
                    (render_offer(offer, is_chosen))
                }
            }
            (render_duration_select(&offers, longest_ms, chosen_ms))
            .field {
                label for="reason" { "Reason" }
                input #reason name="reason" required maxlength="1000" value=(form.reason)
                    placeholder="Such as a ticket, and what you need to see";
            }
            .buttons {
                @if form.emergency { button.danger { "Take emergency access" } }
                @else { button.primary { "Send request" } }
                a.button href="/" { "Cancel" }
            }
        }
    };
    Ok(Page { status, ..view::dialog(title, &content) })
}

/// Renders the list of durations: the usual ones below `longest_ms`, and each offer's longest.
fn render_duration_select(offers: &[v1::AccessOffer], longest_ms: u64, chosen_ms: u64) -> Html {
    let usual_ms = DURATION_MINUTES.map(|minutes| minutes * 60_000);
    let mut choices_ms: std::collections::BTreeSet<u64> =
        usual_ms.into_iter().filter(|ms| *ms < longest_ms).collect();
    choices_ms.extend(offers.iter().map(|offer| offer.duration_max_ms));

    let durations: Vec<_> =
        choices_ms.into_iter().map(|ms| (ms.to_string(), DurationMs(ms).describe())).collect();
    let options = durations.iter().map(|(value, label)| (value.as_str(), label.as_str()));
    view::select("Duration", "duration_ms", &chosen_ms.to_string(), options)
}

fn render_offer(offer: &v1::AccessOffer, is_chosen: bool) -> Html {
    html! {
        label.choice {
            input type="radio" name="group" value=(offer.group) required checked[is_chosen];
            span {
                strong { (Untrusted(&offer.group)) }
                small {
                    "Up to " (DurationMs(offer.duration_max_ms).describe()) ". "
                    @if offer.emergency { "Reviewed by " } @else { "Approved by " } (Untrusted(&offer.approvers)) "."
                    @if !offer.ticket_patterns.is_empty() { " The reason needs a ticket that matches " (view::chips(&offer.ticket_patterns)) }
                }
                @if !offer.unmasks.is_empty() { span.tags { "Unmasks " (view::chips(&offer.unmasks)) } }
            }
        }
    }
}
