//! Keeps one Slack message for each request up to date, and sends direct messages.

use serde_json::Value;
use writ_control_core::notifications::message::Notification;
use writ_control_core::notifications::slack::SlackMessage;
use writ_control_core::notifications::{Channel, NotificationKind, SlackCommand};
use writ_control_core::{ActorName, Approval, Command, ControlState, Event, EventEnvelope};
use writ_model::{ApprovalId, PrincipalId};

use super::api::{SlackApi, Workspace};
use super::request_message::{render_outcome, render_request};
use crate::notifications::delivery::DeliveryError;
use crate::notifications::{Delivery, Notifier, payload};

/// Something that only a Slack app can deliver.
pub(in crate::notifications) enum SlackDelivery {
    /// Posts the message of a request, or updates it.
    Request(ApprovalId),
    /// Tells the requester, or the person behind it, how the request ended.
    Outcome(ApprovalId, Notification),
    /// Asks the person behind an agent for a confirmation.
    Confirmation(PrincipalId, Notification),
}

/// Returns what a Slack app delivers for an event. `state` may be later than the event.
pub(in crate::notifications) fn plan_deliveries(
    state: &ControlState,
    channel: &Channel,
    envelope: &EventEnvelope,
) -> Vec<Delivery> {
    let notification = Notification::from_event(state, envelope);
    let approval = envelope.event.approval_id().and_then(|id| state.approvals.get(id));
    let is_vote = matches!(envelope.event, Event::ApprovalVoted { .. });

    match (approval, notification) {
        (Some(approval), Some(notification)) => {
            plan_approval_deliveries(channel, approval, notification)
        }
        // A vote updates the posted message, even without a notification.
        (Some(approval), None) if is_vote && is_posted_in(channel, approval) => {
            vec![Delivery::Slack(SlackDelivery::Request(approval.id.clone()))]
        }
        (None, Some(notification)) if channel.filter.matches(&notification) => {
            vec![Delivery::Plain(notification)]
        }
        _ => Vec::new(),
    }
}

/// Returns true if `channel` has posted a message for `approval`.
fn is_posted_in(channel: &Channel, approval: &Approval) -> bool {
    approval.slack_messages.iter().any(|message| message.channel == channel.name)
}

/// Returns the Slack messages to send on `channel` for a notification about `approval`.
///
/// A request may first need a confirmation from the person whom the requester acts for, and then
/// the votes of approvers. The confirmation and the outcome are direct messages. The approvers see
/// one message in the channel, which `SlackDelivery::Request` posts or updates.
fn plan_approval_deliveries(
    channel: &Channel,
    approval: &Approval,
    notification: Notification,
) -> Vec<Delivery> {
    use NotificationKind as Kind;
    let matches_filter = channel.filter.matches(&notification);

    // A request for confirmation goes only to the person who must confirm.
    if notification.kind == Kind::ConfirmationRequested {
        if matches_filter
            && approval.is_unconfirmed()
            && let Some(confirmer) = approval.request.confirmer()
        {
            let confirmation = SlackDelivery::Confirmation(confirmer.clone(), notification);
            return vec![Delivery::Slack(confirmation)];
        }
        return Vec::new();
    }

    // Approvers hear of a request only after it is confirmed, and only if it needs votes.
    if approval.is_unconfirmed() || approval.request.quorum == 0 {
        return Vec::new();
    }

    // A posted message is kept up to date, even for events that the filter does not select.
    if !matches_filter && !is_posted_in(channel, approval) {
        return Vec::new();
    }

    // When the request ends, its requester is also told the outcome.
    let mut deliveries = vec![Delivery::Slack(SlackDelivery::Request(approval.id.clone()))];
    if matches!(notification.kind, Kind::ApprovalDecided | Kind::ApprovalExpired) {
        let outcome = SlackDelivery::Outcome(approval.id.clone(), notification);
        deliveries.push(Delivery::Slack(outcome));
    }
    deliveries
}

/// What the task of one channel remembers between its deliveries.
#[derive(Default)]
pub(in crate::notifications) struct PostingMemory {
    workspace: Option<Workspace>,
    /// The content that was sent last. Consecutive events often leave a request's message the same.
    last_sent: Value,
}

/// Makes one attempt to deliver a Slack message about an approval request. `Request` posts or
/// updates the request in the channel. `Outcome` and `Confirmation` are direct messages.
///
/// `memory` is kept between deliveries to avoid needless calls to Slack. `Request` and `Outcome`
/// send nothing for a request that is no longer in the state.
pub(in crate::notifications) async fn deliver(
    notifier: &Notifier,
    channel: &Channel,
    api: SlackApi<'_>,
    delivery: &SlackDelivery,
    memory: &mut PostingMemory,
) -> Result<(), DeliveryError> {
    // Slack is asked for the app's workspace only once.
    let workspace = match memory.workspace.take() {
        Some(remembered) => remembered,
        None => api.find_workspace().await?,
    };
    let workspace = &memory.workspace.insert(workspace).name;

    let state = notifier.leader.state();
    let approval_link = |id: &ApprovalId| notifier.console_link(&format!("/approvals/{id}"));

    match delivery {
        SlackDelivery::Request(id) => {
            let Some(approval) = state.approvals.get(id) else { return Ok(()) };
            let link = approval_link(id);
            let content =
                render_request(&state, approval, link.as_deref(), notifier.leader.log_time());
            // Several events can render the same content, which is sent only once.
            if content != memory.last_sent {
                post_or_update(notifier, channel, api, workspace, approval, &content).await?;
                memory.last_sent = content;
            }
            Ok(())
        }
        SlackDelivery::Outcome(id, notification) => {
            let Some(approval) = state.approvals.get(id) else { return Ok(()) };
            // Several channels can show one request, but the requester must be told only once.
            if !is_outcome_sender(channel, workspace, approval) {
                return Ok(());
            }

            // An agent's request is reported to the person for whom the agent acts.
            let person =
                approval.request.on_behalf_of.last().unwrap_or(&approval.request.principal);
            let link = approval_link(id);
            let content = render_outcome(approval, &notification.title, link.as_deref());
            send_direct_message(api, &state, workspace, person, content).await
        }
        SlackDelivery::Confirmation(person, notification) => {
            let link = notifier.console_link(&notification.path);
            let content = payload::slack_body(notification, link.as_deref());
            send_direct_message(api, &state, workspace, person, content).await
        }
    }
}

/// Returns true if `channel` tells the requester the outcome. Several channels can show a request,
/// and only the first one in each workspace does this.
fn is_outcome_sender(channel: &Channel, workspace: &str, approval: &Approval) -> bool {
    let first = approval.slack_messages.iter().find(|message| message.workspace == workspace);
    first.is_some_and(|message| message.channel == channel.name)
}

/// Sends `content` to `person`, if that person has an unexpired link to an account in `workspace`.
async fn send_direct_message(
    api: SlackApi<'_>,
    state: &ControlState,
    workspace: &str,
    person: &PrincipalId,
    content: Value,
) -> Result<(), DeliveryError> {
    if let Some(slack_link) = state.slack_link(person)
        && slack_link.account.workspace == workspace
        && api.now < slack_link.expires_at
    {
        api.post_message(&slack_link.account.user, content).await?;
    }
    Ok(())
}

/// Shows `content` as this channel's message for `approval`. Updates the message if it exists.
/// Otherwise, posts it and records it in the log.
async fn post_or_update(
    notifier: &Notifier,
    channel: &Channel,
    api: SlackApi<'_>,
    workspace: &str,
    approval: &Approval,
    content: &Value,
) -> Result<(), DeliveryError> {
    let is_from_channel =
        |message: &&SlackMessage| message.channel == channel.name && message.workspace == workspace;
    if let Some(posted) = approval.slack_messages.iter().find(is_from_channel) {
        return api.update_message(posted, content).await;
    }

    // A click can arrive before the message is recorded. Its handler waits for this guard.
    let _posting_guard = notifier.slack.posting.read().await;
    let conversation = api.target.conversation.clone();
    let ts = api.post_message(&conversation, content.clone()).await?;

    // Record the message, which Slack identifies by its conversation and its timestamp (`ts`).
    let message = SlackMessage {
        channel: channel.name.clone(),
        workspace: workspace.to_owned(),
        conversation,
        ts,
    };
    let record =
        Command::Slack(SlackCommand::RecordSlackMessage { approval: approval.id.clone(), message });
    match notifier.leader.submit(ActorName::System, record).await {
        Ok(_) => Ok(()),
        // The error is final, because another attempt would post the message again.
        Err(error) => Err(DeliveryError::Refused(format!(
            "a message was posted, but cannot be updated: {error}"
        ))),
    }
}
