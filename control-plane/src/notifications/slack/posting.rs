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
    use NotificationKind as Kind;
    let notification = Notification::from_event(state, envelope);
    let is_selected =
        notification.as_ref().is_some_and(|notification| channel.filter.matches(notification));
    let Some(approval) = envelope.event.approval_id().and_then(|id| state.approvals.get(id)) else {
        return match notification {
            Some(notification) if is_selected => vec![Delivery::Plain(notification)],
            _ => Vec::new(),
        };
    };

    let is_posted = approval.slack_messages.iter().any(|message| message.channel == channel.name);
    let show_request = Delivery::Slack(SlackDelivery::Request(approval.id.clone()));
    let Some(notification) = notification else {
        let is_vote = matches!(envelope.event, Event::ApprovalVoted { .. });
        return if is_posted && is_vote { vec![show_request] } else { Vec::new() };
    };

    // Approvers hear of a request only after its person has confirmed it.
    let asks_to_confirm = notification.kind == Kind::ConfirmationRequested;
    if asks_to_confirm || approval.is_unconfirmed() || approval.request.quorum == 0 {
        let is_confirmation_due = is_selected && asks_to_confirm && approval.is_unconfirmed();
        if is_confirmation_due && let Some(confirmer) = approval.request.confirmer() {
            let confirmation = SlackDelivery::Confirmation(confirmer.clone(), notification);
            return vec![Delivery::Slack(confirmation)];
        }
        return Vec::new();
    }

    if !is_selected && !is_posted {
        return Vec::new();
    }

    let mut deliveries = vec![show_request];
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

/// Makes one attempt at a delivery.
pub(in crate::notifications) async fn deliver(
    notifier: &Notifier,
    channel: &Channel,
    api: SlackApi<'_>,
    delivery: &SlackDelivery,
    memory: &mut PostingMemory,
) -> Result<(), DeliveryError> {
    let workspace = match memory.workspace.take() {
        Some(remembered) => remembered,
        None => api.find_workspace().await?,
    };
    let workspace = &memory.workspace.insert(workspace).name;

    let state = notifier.leader.state();
    let approval_link = |id: &ApprovalId| notifier.console_link(&format!("/approvals/{id}"));
    let (person, content) = match delivery {
        SlackDelivery::Request(id) => {
            let Some(approval) = state.approvals.get(id) else { return Ok(()) };
            let link = approval_link(id);
            let content =
                render_request(&state, approval, link.as_deref(), notifier.leader.log_time());
            if content != memory.last_sent {
                post_or_update(notifier, channel, api, workspace, approval, &content).await?;
                memory.last_sent = content;
            }
            return Ok(());
        }
        SlackDelivery::Outcome(id, notification) => {
            let Some(approval) = state.approvals.get(id) else { return Ok(()) };
            // Several channels can show a request. The first one in each workspace sends the direct message.
            let first_message =
                approval.slack_messages.iter().find(|message| message.workspace == *workspace);
            let is_first_channel =
                first_message.is_some_and(|message| message.channel == channel.name);
            if !is_first_channel {
                return Ok(());
            }

            let person =
                approval.request.on_behalf_of.last().unwrap_or(&approval.request.principal);
            let link = approval_link(id);
            (person, render_outcome(approval, &notification.title, link.as_deref()))
        }
        SlackDelivery::Confirmation(person, notification) => {
            let link = notifier.console_link(&notification.path);
            (person, payload::slack_body(notification, link.as_deref()))
        }
    };

    if let Some(slack_link) = state.slack_link(person)
        && slack_link.account.workspace == *workspace
        && api.now < slack_link.expires_at
    {
        api.post_message(&slack_link.account.user, content).await?;
    }
    Ok(())
}

async fn post_or_update(
    notifier: &Notifier,
    channel: &Channel,
    api: SlackApi<'_>,
    workspace: &str,
    approval: &Approval,
    content: &Value,
) -> Result<(), DeliveryError> {
    let is_own = |it: &&SlackMessage| it.channel == channel.name && it.workspace == workspace;
    if let Some(posted) = approval.slack_messages.iter().find(is_own) {
        return api.update_message(posted, content).await;
    }

    let _posting = notifier.slack.posting.read().await;
    let conversation = api.target.conversation.clone();
    let ts = api.post_message(&conversation, content.clone()).await?;

    let message = SlackMessage {
        channel: channel.name.clone(),
        workspace: workspace.to_owned(),
        conversation,
        ts,
    };
    let record =
        Command::Slack(SlackCommand::RecordSlackMessage { approval: approval.id.clone(), message });
    // Another attempt would post the message again.
    let unrecorded = |error| {
        DeliveryError::Refused(format!("a message was posted, but cannot be updated: {error}"))
    };
    notifier.leader.submit(ActorName::System, record).await.map(drop).map_err(unrecorded)
}
