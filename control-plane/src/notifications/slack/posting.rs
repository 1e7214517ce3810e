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
    let is_selected = notification.as_ref().is_some_and(|it| channel.filter.matches(it));
    let Some(approval) = envelope.event.approval_id().and_then(|id| state.approvals.get(id)) else {
        return match notification {
            Some(it) if is_selected => vec![Delivery::Plain(it)],
            _ => Vec::new(),
        };
    };

    let id = || approval.id.clone();
    let is_posted = approval.slack_messages.iter().any(|it| it.channel == channel.name);
    let request = Delivery::Slack(SlackDelivery::Request(id()));
    match notification {
        // Approvers hear of a request only after its person has confirmed it.
        Some(it)
            if it.kind == Kind::ConfirmationRequested
                || approval.is_unconfirmed()
                || approval.request.quorum == 0 =>
        {
            let is_due =
                is_selected && it.kind == Kind::ConfirmationRequested && approval.is_unconfirmed();
            if is_due && let Some(to) = approval.request.confirmer() {
                vec![Delivery::Slack(SlackDelivery::Confirmation(to.clone(), it))]
            } else {
                Vec::new()
            }
        }
        Some(it) if is_selected || is_posted => {
            let has_ended = matches!(it.kind, Kind::ApprovalDecided | Kind::ApprovalExpired);
            [request]
                .into_iter()
                .chain(has_ended.then(|| Delivery::Slack(SlackDelivery::Outcome(id(), it))))
                .collect()
        }
        None if is_posted && matches!(envelope.event, Event::ApprovalVoted { .. }) => vec![request],
        Some(_) | None => Vec::new(),
    }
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
        Some(known) => known,
        None => api.find_workspace().await?,
    };
    let workspace = &memory.workspace.insert(workspace).name;

    let state = notifier.leader.state();
    let link = |id: &ApprovalId| notifier.console_link(&format!("/approvals/{id}"));
    let (person, content) = match delivery {
        SlackDelivery::Request(id) => {
            let Some(approval) = state.approvals.get(id) else { return Ok(()) };
            let content =
                render_request(&state, approval, link(id).as_deref(), notifier.leader.log_time());
            if content != memory.last_sent {
                post_or_update(notifier, channel, api, workspace, approval, &content).await?;
                memory.last_sent = content;
            }
            return Ok(());
        }
        SlackDelivery::Outcome(id, notification) => {
            // Several channels can show a request. The first one in each workspace sends the direct message.
            let is_first = |it: &&Approval| {
                it.slack_messages
                    .iter()
                    .find(|it| it.workspace == *workspace)
                    .is_some_and(|it| it.channel == channel.name)
            };
            let Some(approval) = state.approvals.get(id).filter(is_first) else { return Ok(()) };
            let person =
                approval.request.on_behalf_of.last().unwrap_or(&approval.request.principal);
            (person, render_outcome(approval, &notification.title, link(id).as_deref()))
        }
        SlackDelivery::Confirmation(person, notification) => (
            person,
            payload::slack_body(notification, notifier.console_link(&notification.path).as_deref()),
        ),
    };

    match state
        .slack_link(person)
        .filter(|it| it.account.workspace == *workspace && api.now < it.expires_at)
    {
        Some(link) => api.post_message(&link.account.user, content).await.map(drop),
        None => Ok(()),
    }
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
