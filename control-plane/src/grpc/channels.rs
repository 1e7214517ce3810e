//! The calls that manage notification channels.

use tonic::Status;
use writ_control_core::Command;
use writ_control_core::gate::ChangedValue;
use writ_control_core::notifications::message::Notification;
use writ_control_core::notifications::{Channel, ChannelFilter, NotificationCommand};
use writ_model::{ChannelName, PrincipalId};
use writ_proto::v1;
use writ_proto::v1::add_channel_request::Target;

use crate::auth::caller::Caller;
use crate::auth::secret_guesses::OfferedSecret;
use crate::convert::{invalid_argument, parse_id, parse_ids, require_field, to_status, to_strings};
use crate::grpc::admin_handler::{AdminHandler, outcome_to_submit_reply};
use crate::notifications::{ChannelTarget, MailTarget};

const PAGERDUTY_EVENTS_URL: &str = "https://events.pagerduty.com/v2/enqueue";
/// The events that PagerDuty receives unless the filter names others. An ordinary request must not page anybody.
const PAGERDUTY_DEFAULT_EVENTS: [&str; 5] =
    ["alert.raised", "alert.closed", "edge.silent", "edge.recovered", "audit.gap"];

fn parse_target(wire: Target) -> ChannelTarget {
    match wire {
        Target::Webhook(v1::WebhookTarget { url, secret }) => {
            ChannelTarget::Webhook { url, secret, issued_to: None }
        }
        Target::Slack(v1::SlackTarget { url }) => ChannelTarget::Slack { url },
        Target::Teams(v1::TeamsTarget { url }) => ChannelTarget::Teams { url },
        Target::Pagerduty(v1::PagerDutyTarget { routing_key, url }) => {
            let url = if url.is_empty() { PAGERDUTY_EVENTS_URL.to_owned() } else { url };
            ChannelTarget::Pagerduty { url, routing_key }
        }
        Target::SlackApp(app) => ChannelTarget::SlackApp(app.into()),
        Target::Email(v1::EmailTarget { smtp_url, password, plaintext, from, to }) => {
            ChannelTarget::Email(MailTarget { smtp_url, password, plaintext, from, to })
        }
    }
}

fn parse_channel_filter(wire: v1::ChannelFilter) -> Result<ChannelFilter, Status> {
    let v1::ChannelFilter { environments, groups, events } = wire;
    Ok(ChannelFilter {
        environments: parse_ids("environments", &environments)?,
        groups: parse_ids("groups", &groups)?,
        events: events
            .iter()
            .map(|name| name.parse())
            .collect::<Result<_, _>>()
            .map_err(invalid_argument)?,
    })
}

impl AdminHandler {
    /// Converts a request for a notification channel to the command that adds it. Also returns the
    /// channel's target (its address and secrets) in the clear, whereas the command has it
    /// encrypted.
    ///
    /// If `author` is set, a webhook without a signing key gets a new one, issued to `author`.
    pub(crate) fn parse_channel(
        &self,
        author: Option<&PrincipalId>,
        request: v1::AddChannelRequest,
    ) -> Result<(Command, ChannelTarget), Status> {
        let v1::AddChannelRequest { name, target, filter, allow_private, replace } = request;
        let name = parse_id("name", &name)?;
        let wire_target = require_field("target", target)?;

        let mut target = parse_target(wire_target);
        if let Some(author) = author
            && let ChannelTarget::Webhook { secret, issued_to, .. } = &mut target
            && secret.is_empty()
        {
            *secret = self.new_signing_secret(&name, author);
            *issued_to = Some(author.clone());
        }

        // PagerDuty wakes people up, which an ordinary approval request must not do. A PagerDuty
        // channel that names no events therefore gets a restricted default list.
        let mut wire_filter = filter.unwrap_or_default();
        if matches!(target, ChannelTarget::Pagerduty { .. }) && wire_filter.events.is_empty() {
            wire_filter.events = PAGERDUTY_DEFAULT_EVENTS.map(str::to_owned).into();
        }

        // The target is stored encrypted. Only its kind and its description are readable.
        let destination = target.validate_and_describe(allow_private).map_err(invalid_argument)?;
        let sealed_target =
            self.notifier.encrypt_target(&name, &target).map_err(Status::internal)?;
        let filter = parse_channel_filter(wire_filter)?;
        let channel = Channel {
            kind: target.kind(),
            destination,
            sealed_target,
            allow_private,
            filter,
            name,
        };
        Ok((NotificationCommand::AddChannel { channel, replace }.into(), target))
    }

    /// Returns a signing key for `author`'s webhook channel `name`, other than the key in use.
    ///
    /// A repeated command must match the approval request that its first attempt made. A key from
    /// such a request is therefore preferred to a random one.
    fn new_signing_secret(&self, name: &ChannelName, author: &PrincipalId) -> Vec<u8> {
        let authors_secret_in = |sealed: &String| {
            let decrypted = self.notifier.decrypt_target(name, sealed)?;
            let signing_secret = decrypted.signing_secret_for(author)?;
            Some(signing_secret.to_vec())
        };

        let state = self.leader.state();
        let existing = state.channel(name).ok();
        let secret_in_use =
            existing.and_then(|entry| authors_secret_in(&entry.channel.sealed_target));
        let proposed_secret = state
            .proposed_secrets()
            .filter_map(authors_secret_in)
            .find(|proposed| Some(proposed) != secret_in_use.as_ref());
        proposed_secret.unwrap_or_else(|| writ_node::random::bytes::<32>().to_vec())
    }

    pub(crate) async fn set_channel(
        &self,
        caller: &Caller,
        request: v1::AddChannelRequest,
    ) -> Result<v1::SubmitReply, Status> {
        let secret = OfferedSecret::of_channel(&request);
        let (command, target) = self.parse_channel(Some(caller.id()), request)?;
        self.limits.count_secret_guesses(&self.leader, caller, secret.as_slice()).await?;

        // Decide first, so that only an administrator can make this node resolve a name.
        if self.can_run_command(caller, &command) {
            self.probe_server_named_by_command(&command, Some(&target)).await?;
        }
        Ok(outcome_to_submit_reply(
            &self.submit_or_request_approval(caller, command, String::new()).await?,
        ))
    }

    pub(crate) fn reveal_webhook_secret(
        &self,
        caller: &Caller,
        name: &str,
    ) -> Result<v1::ChannelSecret, Status> {
        let state = self.leader.state();
        let name: ChannelName = parse_id("name", name)?;
        let channel = &state.channel(&name).map_err(|refusal| to_status(&refusal.into()))?.channel;
        let secret = self
            .notifier
            .decrypt_target(&name, &channel.sealed_target)
            .and_then(|it| Some(it.signing_secret_for(caller.id())?.to_vec()));
        secret.map(|secret| v1::ChannelSecret { secret }).ok_or_else(|| {
            Status::failed_precondition(format!("{name} has no signing secret that Writ issued to you; to get a new one, add the webhook with --replace"))
        })
    }

    /// Returns one entry for each notification channel whose URL a proposed change would replace,
    /// for display to the approver. The URLs are secret, so the entries do not show them.
    ///
    /// `sealed` holds the change's encrypted settings, which may include new channel targets.
    pub(super) fn describe_url_changes(&self, sealed: &[String]) -> Vec<ChangedValue> {
        let state = self.leader.state();
        let mut changes = Vec::new();
        for entry in state.log.notifications.channels.values() {
            let Channel { name, sealed_target, .. }: &Channel = &entry.channel;
            let decrypt_url = |sealed: &String| match self.notifier.decrypt_target(name, sealed)? {
                // The routing key selects the receiver, so it counts as part of the URL.
                ChannelTarget::Pagerduty { url, routing_key } => {
                    Some(format!("{url} {routing_key}"))
                }
                other => other.url().ok().map(String::from),
            };

            // A target decrypts only under its own channel's name, so this yields just the URLs
            // that are proposed for this channel. Compare them with its current URL.
            let mut proposed_urls = sealed.iter().filter_map(decrypt_url);
            let is_changed = proposed_urls.any(|url| Some(url) != decrypt_url(sealed_target));
            if is_changed {
                changes.push(ChangedValue {
                    object: format!("channel {name}"),
                    setting: "url".to_owned(),
                    old: "the current URL".to_owned(),
                    new: "a different URL".to_owned(),
                });
            }
        }
        changes
    }

    pub(crate) async fn delete_channel(
        &self,
        caller: &Caller,
        name: &str,
    ) -> Result<v1::SubmitReply, Status> {
        let command = NotificationCommand::RemoveChannel { name: parse_id("name", name)? };
        Ok(outcome_to_submit_reply(
            &self.submit_or_request_approval(caller, command.into(), String::new()).await?,
        ))
    }

    pub(crate) fn channel_list(&self) -> v1::ListChannelsReply {
        let state = self.leader.state();
        let channels = state.log.notifications.channels.values().map(|cursor| {
            let Channel { name, kind, destination, filter, .. } = &cursor.channel;
            let (since, problem) = self.notifier.channel_failure(name).unwrap_or_default();
            v1::ChannelStatus {
                name: name.to_string(),
                kind: kind.as_str().to_owned(),
                destination: destination.clone(),
                filter: Some(v1::ChannelFilter {
                    environments: to_strings(&filter.environments),
                    groups: to_strings(&filter.groups),
                    events: to_strings(&filter.events),
                }),
                problem,
                waiting_since_micros: since.0,
            }
        });
        v1::ListChannelsReply { channels: channels.collect() }
    }

    pub(crate) async fn send_test_notification(
        &self,
        caller: &Caller,
        name: &str,
    ) -> Result<v1::Empty, Status> {
        let state = self.leader.state();
        let name: ChannelName = parse_id("name", name)?;
        let cursor = state.channel(&name).map_err(|refusal| to_status(&refusal.into()))?;
        let now = self.leader.now();
        let summary = format!("{} is testing the channel {name}", caller.id());
        let message = Notification::test_message(self.ids.new_id("msg", now), now, summary);
        // `Unavailable` would make the client repeat the request.
        let failed =
            |problem| Status::aborted(format!("the test message was not delivered: {problem}"));
        self.notifier.send_test(&cursor.channel, &message).await.map_err(failed)?;
        Ok(v1::Empty {})
    }
}
