//! Delivers notifications. The leader runs one task per channel, so a target that is down delays
//! no other channel, and no command.
//!
//! A task reads the log after its channel's cursor, delivers each message, and then advances the
//! cursor. A failover between those steps repeats messages, with the same ids.
//!
//! Urgent messages are delivered ahead of the cursor, so that nobody can delay one by filling the channel.

mod address;
mod alerts;
mod delivery;
mod http;
mod mail;
mod payload;
pub(crate) mod slack;
mod target;

use std::collections::BTreeMap;
use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::watch;
use tokio_util::task::AbortOnDropHandle;
use writ_control_core::notifications::message::Notification;
use writ_control_core::notifications::{Channel, ChannelKind, NotificationCommand};
use writ_control_core::{ActorName, ControlState, EventEnvelope};
use writ_model::{ChannelName, DurationMs, EventSeq, Timestamp};
use writ_node::Backoff;

use self::delivery::{DeliveryError, FinishedRecipients};
pub(crate) use self::mail::MailTarget;
use self::slack::posting::{self, PostingMemory, SlackDelivery};
use self::slack::{SlackApi, SlackApps};
pub(crate) use self::target::ChannelTarget;
use crate::fleet::FleetTracker;
use crate::ids::IdGenerator;
use crate::leader::LeaderHandle;
use crate::pki::keys::ControlPlaneKeys;
use crate::raft::RaftStore;

/// The timeout of one delivery attempt. RFC 5321 gives a server 5 minutes to greet, and 10 to accept a message.
const SEND_TIMEOUT: Duration = Duration::from_secs(15 * 60);
/// The timeout of a test message, for which a user waits.
const TEST_TIMEOUT: Duration = Duration::from_secs(15);
/// The longest pause that a target can ask for.
const RETRY_AFTER_MAX: Duration = Duration::from_secs(60 * 60);
/// The wait before a channel reads the log again after an error.
const LOG_READ_RETRY_DELAY: Duration = Duration::from_secs(1);
/// The delays between attempts to deliver a message.
const RETRY_BACKOFF: Backoff = Backoff::new(Duration::from_secs(1), Duration::from_secs(30));
/// The age at which a message is given up if its delivery fails. A message that the target always
/// rejects would otherwise block its channel for ever.
const MESSAGE_AGE_MAX: DurationMs = DurationMs::from_seconds(3 * 24 * 60 * 60);
/// The number of events that are read at once.
const PAGE_EVENTS: usize = 64;
/// The number of events without a message after which the cursor is advanced anyway. This bounds
/// the events that a new leader reads again.
const CURSOR_LAG_EVENTS_MAX: u64 = 10_000;

/// Something that a channel delivers for an event.
enum Delivery {
    /// A message that is sent once.
    Plain(Notification),
    Slack(SlackDelivery),
}

/// What a channel remembers between delivery attempts.
#[derive(Default)]
struct DeliveryProgress {
    /// The recipients of the current message that need no further attempt.
    finished: FinishedRecipients,
    /// The state of a Slack app, which is kept from one message to the next.
    memory: PostingMemory,
}

/// Delivers the notifications of all channels.
pub(crate) struct Notifier {
    pub(crate) leader: Arc<LeaderHandle>,
    pub(crate) keys: Arc<ControlPlaneKeys>,
    pub(crate) store: Arc<RaftStore>,
    /// The base of the links in messages. Without a console, messages have no link.
    pub(crate) console_url: Option<String>,
    /// For each failing channel, the time of the waiting message and the latest error.
    pub(crate) failures: Mutex<BTreeMap<ChannelName, (Timestamp, String)>>,
    pub(crate) ids: IdGenerator,
    pub(crate) slack: SlackApps,
}

/// Returns the purpose under which a target is sealed. A target cannot be moved to another channel.
fn sealing_purpose(name: &ChannelName) -> String {
    format!("channel {name}")
}

impl Notifier {
    /// Encrypts a channel's target for the log.
    pub(crate) fn encrypt_target(
        &self,
        name: &ChannelName,
        target: &ChannelTarget,
    ) -> Result<String, String> {
        let state = self.leader.state();
        let known = state.channel(name).map(|cursor| &cursor.channel.sealed_target);
        let known = known.into_iter().chain(state.proposed_secrets());
        let sealed = self.keys.current_key_set().stored_values.seal_or_reuse(
            &sealing_purpose(name),
            target,
            known,
        );
        sealed.map_err(|_| "could not encrypt the channel's settings".to_owned())
    }

    /// Decrypts a target of the channel `name`.
    pub(crate) fn decrypt_target(&self, name: &ChannelName, sealed: &str) -> Option<ChannelTarget> {
        self.keys.current_key_set().stored_values.open(&sealing_purpose(name), sealed)
    }

    /// Returns the time of a channel's waiting message and the latest error, if it is failing.
    pub(crate) fn channel_failure(&self, name: &ChannelName) -> Option<(Timestamp, String)> {
        let failure = self.failures.lock().get(name).cloned();
        failure.or_else(|| self.slack.problems.lock().get(name).cloned())
    }

    /// Returns the URL of a console page, if there is a console.
    fn console_link(&self, path: &str) -> Option<String> {
        self.console_url.as_ref().map(|url| format!("{url}{path}"))
    }

    /// Makes one attempt to deliver a test message.
    pub(crate) async fn send_test(
        &self,
        channel: &Channel,
        message: &Notification,
    ) -> Result<(), DeliveryError> {
        let delivery = Delivery::Plain(message.clone());
        let mut progress = DeliveryProgress::default();
        self.send(channel, &delivery, &mut progress, TEST_TIMEOUT).await?;
        if let Some(ChannelTarget::SlackApp(target)) =
            &self.decrypt_target(&channel.name, &channel.sealed_target)
        {
            SlackApi { target, allow_private: channel.allow_private, now: self.leader.now() }
                .open_connection()
                .await?;
        }
        Ok(())
    }

    /// Makes one attempt to send `delivery` to `channel`, and gives up after `timeout`.
    async fn send(
        &self,
        channel: &Channel,
        delivery: &Delivery,
        progress: &mut DeliveryProgress,
        timeout: Duration,
    ) -> Result<(), DeliveryError> {
        let target = self.decrypt_target(&channel.name, &channel.sealed_target);
        let target: ChannelTarget =
            target.ok_or("its settings cannot be decrypted; add the channel again".to_owned())?;

        let allow_private = channel.allow_private;
        let now = self.leader.now();
        let DeliveryProgress { finished, memory } = progress;
        // A plain message can go to any target, but a Slack delivery needs a Slack app.
        let sending = async {
            match (delivery, &target) {
                (Delivery::Plain(message), _) => {
                    let link = self.console_link(&message.path);
                    target.send(allow_private, message, link.as_deref(), now, finished).await
                }
                (Delivery::Slack(delivery), ChannelTarget::SlackApp(target)) => {
                    let api = SlackApi { target, allow_private, now };
                    posting::deliver(self, channel, api, delivery, memory).await
                }
                (Delivery::Slack(_), _) => {
                    Err(DeliveryError::Refused("it is not a Slack app".to_owned()))
                }
            }
        };

        let timed_out = |_| format!("no answer within {} s", timeout.as_secs());
        tokio::time::timeout(timeout, sending).await.map_err(timed_out)?
    }

    /// Delivers messages and raises alerts whenever this node is the leader.
    pub(crate) async fn run(self: Arc<Self>, fleet: Arc<FleetTracker>) {
        loop {
            self.leader.wait_until_leader().await;
            tokio::select! {
                () = self.leader.wait_until_not_leader() => self.forget_failures(|_| true),
                () = alerts::watch_edges(&self.leader, &fleet) => return,
                () = self.supervise_channels() => return,
            }
        }
    }

    fn forget_failures(&self, is_over: impl Fn(&ChannelName) -> bool) {
        for failures in [&self.failures, &self.slack.problems] {
            failures.lock().retain(|name, _| !is_over(name));
        }
    }

    /// Keeps one task running for each channel, and restarts it when the channel changes.
    async fn supervise_channels(self: &Arc<Self>) {
        let mut tasks: BTreeMap<ChannelName, (Channel, AbortOnDropHandle<()>)> = BTreeMap::new();
        let mut changes = self.leader.watch_state();
        loop {
            let channels = changes.borrow_and_update().log.notifications.channels.clone();
            tasks.retain(|name, (own, _)| channels.get(name).is_some_and(|it| it.channel == *own));
            self.forget_failures(|name| !tasks.contains_key(name));
            for (name, cursor) in channels.iter() {
                tasks.entry(name.clone()).or_insert_with(|| {
                    let task =
                        Arc::clone(self).run_channel(cursor.channel.clone(), cursor.delivered);
                    (cursor.channel.clone(), AbortOnDropHandle::new(tokio::spawn(task)))
                });
            }
            if changes.changed().await.is_err() {
                return;
            }
        }
    }

    async fn run_channel(self: Arc<Self>, channel: Channel, mut delivered: EventSeq) {
        let _listener = match self.decrypt_target(&channel.name, &channel.sealed_target) {
            Some(ChannelTarget::SlackApp(target)) => {
                let listening = slack::socket::listen(Arc::clone(&self), channel.clone(), target);
                Some(AbortOnDropHandle::new(tokio::spawn(listening)))
            }
            _ => None,
        };

        let urgent_cursor = watch::Sender::new(delivered);
        loop {
            let Err(error) = tokio::select! {
                outcome = self.deliver_urgent(&channel, &urgent_cursor) => outcome,
                outcome = self.deliver_from_cursor(&channel, &mut delivered, urgent_cursor.subscribe()) => outcome,
            };
            tracing::warn!(channel = %channel.name, %error, "notifications were interrupted");
            tokio::time::sleep(LOG_READ_RETRY_DELAY).await;
        }
    }

    /// Follows the event log, and sends the notifications of urgent events. `cursor` is the last event that it has examined.
    /// Returns only on an error.
    async fn deliver_urgent(
        &self,
        channel: &Channel,
        cursor: &watch::Sender<EventSeq>,
    ) -> Result<Infallible, String> {
        let mut changes = self.leader.watch_state();
        let mut progress = DeliveryProgress::default();

        loop {
            let examined = *cursor.borrow();
            let last = changes
                .wait_for(|state| state.last > examined)
                .await
                .map_err(|e| e.to_string())?
                .last;
            let page = self.read_page_after(examined).await?;

            for envelope in page.iter().take_while(|envelope| envelope.seq <= last) {
                if envelope.event.is_urgent() {
                    for delivery in plan_deliveries(&self.leader.state(), channel, envelope) {
                        self.deliver_with_retry(channel, &delivery, envelope, &mut progress).await;
                    }
                }
                cursor.send_replace(envelope.seq);
            }
        }
    }

    /// Follows the `urgent_cursor`, and sends the other notifications that each event causes on `channel`.
    /// Returns only on an error.
    ///
    /// `delivered` is the cursor: the last event that has been handled. It advances with each
    /// event, and is saved in the replicated log so that another leader can continue from it.
    async fn deliver_from_cursor(
        &self,
        channel: &Channel,
        delivered: &mut EventSeq,
        mut urgent_cursor: watch::Receiver<EventSeq>,
    ) -> Result<Infallible, String> {
        let mut saved_cursor = *delivered;
        let mut progress = DeliveryProgress::default();

        loop {
            // Wait for new events, then read a page of them.
            let last = *urgent_cursor
                .wait_for(|last| *last > *delivered)
                .await
                .map_err(|e| e.to_string())?;
            let page = self.read_page_after(*delivered).await?;

            // Deliver the messages of each event, in the order of the log.
            let mut has_sent = false;
            for envelope in page.iter().take_while(|envelope| envelope.seq <= last) {
                // An earlier event of this page may have posted a Slack message, which this event must update
                // instead of posting again. Each therefore gets the latest state.
                for delivery in plan_deliveries(&self.leader.state(), channel, envelope) {
                    if !envelope.event.is_urgent() {
                        self.deliver_with_retry(channel, &delivery, envelope, &mut progress).await;
                    }
                    has_sent = true;
                }
                *delivered = envelope.seq;
            }

            // Save the cursor after any message, so that a new leader does not repeat it. Saving
            // it now and then without a message bounds what a new leader reads again.
            let unsaved_count = delivered.0 - saved_cursor.0;
            if has_sent || unsaved_count >= CURSOR_LAG_EVENTS_MAX {
                self.save_cursor(channel, *delivered).await?;
                saved_cursor = *delivered;
            }
        }
    }

    /// Reads a page of the events that follow `last`. Fails if there is none.
    async fn read_page_after(&self, last: EventSeq) -> Result<Vec<EventEnvelope>, String> {
        let store = Arc::clone(&self.store);
        let from = EventSeq(last.0 + 1);
        let read_task = tokio::task::spawn_blocking(move || store.read_events(from, PAGE_EVENTS));
        let read_result = read_task.await.map_err(|e| e.to_string())?;
        let page = read_result.map_err(|e| e.to_string())?;
        if page.is_empty() {
            return Err(format!("event {from} could not be read"));
        }
        Ok(page)
    }

    /// Records in the log that `channel` has handled the events up to `delivered`.
    async fn save_cursor(&self, channel: &Channel, delivered: EventSeq) -> Result<(), String> {
        let advance = NotificationCommand::AdvanceChannel { name: channel.name.clone(), delivered };
        self.leader.submit(ActorName::System, advance.into()).await.map_err(|e| e.to_string())?;
        Ok(())
    }

    /// Retries until the target accepts or refuses `delivery`, or its event is too old.
    async fn deliver_with_retry(
        &self,
        channel: &Channel,
        delivery: &Delivery,
        event: &EventEnvelope,
        progress: &mut DeliveryProgress,
    ) {
        let name = &channel.name;
        let mut backoff = RETRY_BACKOFF;
        progress.finished.clear();

        while let Err(error) = self.send(channel, delivery, progress, SEND_TIMEOUT).await {
            let problem = error.to_string();

            // Only a temporary error is retried, and only while the message is recent enough.
            let is_too_old = self.leader.now().since(event.at) > MESSAGE_AGE_MAX;
            let pause = match error {
                DeliveryError::Temporary(_, pause) if !is_too_old => pause.min(RETRY_AFTER_MAX),
                _ => {
                    tracing::error!(channel = %name, event = event.seq.0, problem, "gave up a notification");
                    self.failures.lock().insert(name.clone(), (event.at, problem));
                    return;
                }
            };

            // Remember the latest error, but warn only when the channel starts to fail.
            let earlier_failure =
                self.failures.lock().insert(name.clone(), (event.at, problem.clone()));
            if earlier_failure.is_none() {
                tracing::warn!(channel = %name, problem, "could not deliver a notification; retrying");
            }

            // Wait for the longer of the backoff and the pause that the target asked for.
            tokio::join!(backoff.wait(), tokio::time::sleep(pause));
        }

        self.failures.lock().remove(name);
    }
}

/// Returns what a channel delivers for an event. `state` may be later than the event.
fn plan_deliveries(
    state: &ControlState,
    channel: &Channel,
    envelope: &EventEnvelope,
) -> Vec<Delivery> {
    match channel.kind {
        ChannelKind::SlackApp => posting::plan_deliveries(state, channel, envelope),
        ChannelKind::Webhook
        | ChannelKind::Slack
        | ChannelKind::Email
        | ChannelKind::Teams
        | ChannelKind::Pagerduty => {
            let message = Notification::from_event(state, envelope);
            message
                .filter(|it| channel.filter.matches(it))
                .map(Delivery::Plain)
                .into_iter()
                .collect()
        }
    }
}
