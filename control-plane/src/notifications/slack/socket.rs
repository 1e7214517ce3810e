//! The Socket Mode connection, over which Slack sends clicks and commands.
//!
//! Slack sends each to any one of an app's connections, so only the leader has one.

use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

use futures::{SinkExt, StreamExt};
use reqwest::{StatusCode, Upgraded, header};
use serde_json::{Value, json};
use tokio::task::JoinSet;
use tokio::time::Instant;
use tokio_tungstenite::WebSocketStream;
use tokio_tungstenite::tungstenite::Message;
use tokio_tungstenite::tungstenite::handshake::client::generate_key;
use tokio_tungstenite::tungstenite::handshake::derive_accept_key;
use tokio_tungstenite::tungstenite::protocol::{Role, WebSocketConfig};
use url::Url;
use writ_control_core::notifications::Channel;
use writ_node::{Backoff, http_client};

use super::api::{SlackApi, SlackAppTarget, Workspace};
use super::interactions::{handle_click, handle_command, text_at};
use crate::notifications::{Notifier, http};

/// The delays between attempts to connect. Slack asks for a new connection every few hours.
const RECONNECT_BACKOFF: Backoff =
    Backoff::new(Duration::from_millis(200), Duration::from_secs(30));
const PING_INTERVAL: Duration = Duration::from_secs(10);
/// The time without a frame after which the connection counts as lost.
const SILENCE_TIMEOUT: Duration = Duration::from_secs(30);
/// The maximum size of a message from Slack, in bytes. A click repeats the clicked message.
const MESSAGE_BYTES_MAX: usize = 1024 * 1024;
/// The most clicks and commands that are handled at once. Further ones stay unread until then.
const HANDLERS_MAX: usize = 64;

type Socket = WebSocketStream<Upgraded>;

/// The state of one app that outlives its connections.
struct AppListener {
    notifier: Arc<Notifier>,
    channel: Channel,
    target: Arc<SlackAppTarget>,
    /// The clicks and commands in progress. A command returns its acknowledgement.
    handlers: JoinSet<Option<Value>>,
}

/// Keeps a connection open until the future is dropped.
pub(in crate::notifications) async fn listen(
    notifier: Arc<Notifier>,
    channel: Channel,
    target: SlackAppTarget,
) -> Infallible {
    let mut listener =
        AppListener { notifier, channel, target: Arc::new(target), handlers: JoinSet::new() };
    let mut backoff = RECONNECT_BACKOFF;
    loop {
        let started = Instant::now();
        if let Err(problem) = listener.connect_and_serve().await {
            listener.report_problem(&problem);
        }
        if started.elapsed() > PING_INTERVAL {
            backoff.reset();
        }
        backoff.wait().await;
    }
}

/// Opens the WebSocket that Slack named. `allow_private` permits private addresses, and also a
/// socket without TLS.
async fn open_socket(url: &str, allow_private: bool) -> Result<Socket, String> {
    // A WebSocket starts as an HTTP request, so convert the URL's scheme.
    let http_url = match url.split_once("://") {
        Some(("wss", location)) => format!("https://{location}"),
        Some(("ws", location)) if allow_private => format!("http://{location}"),
        _ => return Err("Slack named a socket without TLS".to_owned()),
    };
    let http_url = Url::parse(&http_url).map_err(|error| error.to_string())?;

    // Send the opening handshake (RFC 6455, section 4.1).
    let key = generate_key();
    let request = http::client_for(&http_url, allow_private)
        .await?
        .get(http_url)
        .header(header::CONNECTION, "Upgrade")
        .header(header::UPGRADE, "websocket")
        .header(header::SEC_WEBSOCKET_VERSION, "13")
        .header(header::SEC_WEBSOCKET_KEY, &key);
    let Ok(sent) = tokio::time::timeout(http::RESPONSE_TIMEOUT, request.send()).await else {
        return Err("the socket did not answer".to_owned());
    };
    let response = sent.map_err(http_client::describe_error)?;

    // The server must switch protocols, and prove that it received the key.
    let accept = response.headers().get(header::SEC_WEBSOCKET_ACCEPT);
    let is_accepted = response.status() == StatusCode::SWITCHING_PROTOCOLS
        && accept.is_some_and(|value| *value == derive_accept_key(key.as_bytes()));
    if !is_accepted {
        return Err(format!("the socket answered {}", response.status()));
    }

    let stream = response.upgrade().await.map_err(http_client::describe_error)?;
    let config = WebSocketConfig::default()
        .max_message_size(Some(MESSAGE_BYTES_MAX))
        .max_frame_size(Some(MESSAGE_BYTES_MAX));
    Ok(WebSocketStream::from_raw_socket(stream, Role::Client, Some(config)).await)
}

impl AppListener {
    fn report_problem(&self, problem: &str) {
        let name = &self.channel.name;
        let problem = format!("buttons do not work: {problem}");
        let mut problems = self.notifier.slack.problems.lock();
        let since = problems.get(name).map(|(since, _)| *since);
        if since.is_none() {
            tracing::warn!(channel = %name, problem, "not connected to Slack; retrying");
        }
        problems
            .insert(name.clone(), (since.unwrap_or_else(|| self.notifier.leader.now()), problem));
    }

    /// Opens a WebSocket to Slack (Socket Mode), over which Slack sends clicks and slash commands,
    /// and serves it. Returns `Ok` when Slack asks for a new connection.
    async fn connect_and_serve(&mut self) -> Result<(), String> {
        let allow_private = self.channel.allow_private;
        let api = SlackApi { target: &self.target, allow_private, now: self.notifier.leader.now() };
        let workspace = api.find_workspace().await.map_err(|error| error.to_string())?;
        let url = api.open_connection().await.map_err(|error| error.to_string())?;
        let mut socket = open_socket(&url, allow_private).await?;

        let mut pings = tokio::time::interval_at(Instant::now() + PING_INTERVAL, PING_INTERVAL);
        let mut last_message_at = Instant::now();
        loop {
            // Wait for the next message to send: a ping, a handler's answer or an acknowledgement.
            let outgoing = tokio::select! {
                _ = pings.tick() => {
                    if last_message_at.elapsed() >= SILENCE_TIMEOUT {
                        return Err("Slack has stopped answering".to_owned());
                    }
                    Message::Ping(Default::default())
                }
                // A task that `receive` spawned has finished, possibly with an answer to send.
                Some(joined) = self.handlers.join_next() => {
                    let Some(answer) = joined.unwrap_or_default() else { continue };
                    Message::text(answer.to_string())
                }
                // Further messages stay unread while too many handlers are running.
                frame = socket.next(), if self.handlers.len() < HANDLERS_MAX => {
                    last_message_at = Instant::now();
                    let frame = frame.ok_or("Slack closed the connection")?;
                    let frame = frame.map_err(|error| error.to_string())?;
                    let Message::Text(text) = frame else { continue };

                    let envelope: Value = serde_json::from_str(&text).unwrap_or_default();
                    if text_at(&envelope, "/type") == "disconnect" {
                        return disconnect_outcome(&envelope);
                    }
                    // Spawn a handler for the message, and acknowledge it if that is due now.
                    let Some(ack) = self.receive(&workspace, envelope) else { continue };
                    Message::text(ack.to_string())
                }
            };

            let sending = tokio::time::timeout(SILENCE_TIMEOUT, socket.send(outgoing));
            let sent = sending.await.map_err(|_| "Slack has stopped reading")?;
            sent.map_err(|error| error.to_string())?;
        }
    }

    /// Spawns the handler for one message (an "envelope") from Slack's WebSocket.
    ///
    /// Slack expects each envelope that has an id to be acknowledged. Returns the acknowledgement
    /// to send now, or `None` if none is needed or the handler provides it. A handler's result is
    /// an optional message for the socket.
    fn receive(&mut self, workspace: &Workspace, envelope: Value) -> Option<Value> {
        let notifier = Arc::clone(&self.notifier);
        let workspace = workspace.clone();
        let envelope_id = envelope.get("envelope_id").cloned();

        match text_at(&envelope, "/type") {
            // The connection works, so any earlier problem is over.
            "hello" => _ = self.notifier.slack.problems.lock().remove(&self.channel.name),
            // A command is acknowledged later, together with its answer.
            "slash_commands" => {
                self.handlers.spawn(async move {
                    let answer = handle_command(&notifier, &workspace, &envelope["payload"]).await;
                    Some(json!({
                        "envelope_id": envelope_id,
                        "payload": { "text": answer["text"], "blocks": answer["blocks"] },
                    }))
                });
                return None;
            }
            // A click is acknowledged at once. If its vote is refused, only the voter is told.
            "interactive" => {
                let target = Arc::clone(&self.target);
                let allow_private = self.channel.allow_private;
                self.handlers.spawn(async move {
                    let click = &envelope["payload"];
                    let refusal = handle_click(&notifier, &workspace, click).await?;
                    let api = SlackApi { target: &target, allow_private, now: notifier.leader.now() };
                    let conversation = text_at(click, "/container/channel_id");
                    let user = text_at(click, "/user/id");
                    if let Err(error) = api.post_ephemeral(conversation, user, &refusal).await {
                        tracing::warn!(%error, "could not tell a Slack user that a vote was refused");
                    }
                    None
                });
            }
            _ => {}
        }

        envelope_id.map(|envelope_id| json!({ "envelope_id": envelope_id }))
    }
}

/// Returns `Ok` if this `disconnect` message asks for a new connection.
fn disconnect_outcome(envelope: &Value) -> Result<(), String> {
    if text_at(envelope, "/reason") == "link_disabled" {
        return Err("Socket Mode is off in the app's settings".to_owned());
    }
    Ok(())
}
