//! The calls to Slack's Web API.

use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use url::Url;
use writ_control_core::notifications::slack::SlackMessage;
use writ_model::Timestamp;
use writ_node::http_client;

use crate::notifications::delivery::DeliveryError;
use crate::notifications::http;

const DEFAULT_API_URL: &str = "https://slack.com/api/";
/// The maximum size of an answer, in bytes. It can repeat the message.
const ANSWER_BYTES_MAX: usize = 1024 * 1024;
/// The errors after which the same call may succeed: Slack's own faults, and tokens that an administrator can replace.
const TEMPORARY_ERRORS: [&str; 11] = [
    "ratelimited",
    "internal_error",
    "fatal_error",
    "service_unavailable",
    "request_timeout",
    "invalid_auth",
    "not_authed",
    "token_revoked",
    "token_expired",
    "account_inactive",
    "missing_scope",
];
/// The errors about a conversation that an administrator can correct.
const CONVERSATION_ERRORS: [&str; 3] = ["channel_not_found", "not_in_channel", "is_archived"];

/// The settings of a Slack app. The tokens are secret, so it has no `Debug`.
#[derive(Serialize, Deserialize)]
pub(crate) struct SlackAppTarget {
    /// The id of the Slack channel.
    pub(in crate::notifications) conversation: String,
    bot_token: String,
    app_token: String,
    /// The base URL of the Web API. It ends with a slash.
    pub(in crate::notifications) api_url: String,
}

impl From<writ_proto::v1::SlackAppTarget> for SlackAppTarget {
    fn from(wire: writ_proto::v1::SlackAppTarget) -> Self {
        let writ_proto::v1::SlackAppTarget { conversation, bot_token, app_token, api_url } = wire;
        let api_url = match api_url.trim_end_matches('/') {
            "" => DEFAULT_API_URL.to_owned(),
            url => format!("{url}/"),
        };
        Self { conversation, bot_token, app_token, api_url }
    }
}

impl SlackAppTarget {
    /// Checks the settings, and returns a description of the destination without secrets.
    pub(in crate::notifications) fn validate_and_describe(
        &self,
        url: &Url,
    ) -> Result<String, String> {
        let is_token = |token: &str, prefix| {
            token.starts_with(prefix) && token.bytes().all(|it| it.is_ascii_graphic())
        };
        let is_id = self.conversation.starts_with(['C', 'G'])
            && self.conversation.bytes().all(|it| it.is_ascii_uppercase() || it.is_ascii_digit());
        let problem = if !is_id {
            "name the Slack channel by its id, such as C0123456789; Slack shows it at the end of the channel's details"
        } else if !is_token(&self.bot_token, "xoxb-") {
            "the bot token must start with xoxb-; it is on the app's page OAuth & Permissions"
        } else if !is_token(&self.app_token, "xapp-") {
            "the app-level token must start with xapp-; create it on the app's page Basic Information"
        } else {
            return Ok(format!("{} at {}", self.conversation, url.origin().ascii_serialization()));
        };
        Err(problem.to_owned())
    }
}

/// The workspace in which an app is installed.
#[derive(Debug, Clone)]
pub(super) struct Workspace {
    /// Slack's id of the workspace.
    pub(super) team: String,
    /// That id with the server's address, as links and messages name it.
    pub(super) name: String,
}

/// Makes calls for one app at the time `now`.
#[derive(Clone, Copy)]
pub(in crate::notifications) struct SlackApi<'t> {
    pub(in crate::notifications) target: &'t SlackAppTarget,
    pub(in crate::notifications) allow_private: bool,
    pub(in crate::notifications) now: Timestamp,
}

fn required_text(answer: &Value, field: &str) -> Result<String, DeliveryError> {
    let text = answer[field].as_str().filter(|it| !it.is_empty());
    text.map(str::to_owned).ok_or_else(|| format!("Slack's answer has no {field}").into())
}

impl SlackApi<'_> {
    /// Calls a method of Slack's Web API, and returns its answer if that reports success.
    async fn call(self, method: &str, token: &str, body: &Value) -> Result<Value, DeliveryError> {
        const ERROR_CHARS_MAX: usize = 60;

        let url = format!("{}{method}", self.target.api_url);
        let url = Url::parse(&url).map_err(|error| error.to_string())?;
        let headers = vec![("authorization", format!("Bearer {token}"))];
        let response =
            http::post(url, self.allow_private, headers, body.to_string(), self.now).await?;

        let answer_bytes = http_client::read_body(response, ANSWER_BYTES_MAX)
            .await
            .map_err(|error| error.to_string())?;
        let answer: Value = serde_json::from_slice(&answer_bytes)
            .map_err(|_| format!("the answer to {method} is not JSON"))?;
        if answer["ok"] == true {
            return Ok(answer);
        }

        // The error code comes from outside, so limit its characters and its length.
        let raw_error = answer["error"].as_str().unwrap_or_default();
        let error: String = raw_error
            .chars()
            .filter(|c| c.is_ascii_lowercase() || *c == '_')
            .take(ERROR_CHARS_MAX)
            .collect();
        let problem = format!("Slack answered {method} with the error {error}");

        // An error made from a plain string is temporary, so the call is tried again.
        if TEMPORARY_ERRORS.contains(&error.as_str()) {
            return Err(problem.into());
        }

        // An administrator can correct a problem with the app's own channel, so it is temporary
        // too.
        let is_own_conversation = body["channel"] == self.target.conversation;
        if is_own_conversation && CONVERSATION_ERRORS.contains(&error.as_str()) {
            let problem =
                format!("{problem}; check the channel's id, and invite the app to the channel");
            return Err(problem.into());
        }
        Err(DeliveryError::Refused(problem))
    }

    pub(super) async fn find_workspace(self) -> Result<Workspace, DeliveryError> {
        let team = required_text(
            &self.call("auth.test", &self.target.bot_token, &json!({})).await?,
            "team_id",
        )?;
        let url = Url::parse(&self.target.api_url).map_err(|it| it.to_string())?;
        let server = url.origin().ascii_serialization();
        Ok(Workspace { name: format!("{}/{team}", server.trim_start_matches("https://")), team })
    }

    /// Returns the URL of a new Socket Mode connection. The URL is secret.
    pub(in crate::notifications) async fn open_connection(self) -> Result<String, DeliveryError> {
        required_text(
            &self.call("apps.connections.open", &self.target.app_token, &json!({})).await?,
            "url",
        )
    }

    /// Posts to a Slack channel, or to a user as a direct message. Returns the message's id.
    pub(in crate::notifications) async fn post_message(
        self,
        to: &str,
        mut message: Value,
    ) -> Result<String, DeliveryError> {
        message["channel"] = json!(to);
        required_text(&self.call("chat.postMessage", &self.target.bot_token, &message).await?, "ts")
    }

    pub(super) async fn update_message(
        self,
        old: &SlackMessage,
        new: &Value,
    ) -> Result<(), DeliveryError> {
        let body = json!({ "channel": old.conversation, "ts": old.ts, "text": new["text"], "blocks": new["blocks"] });
        self.call("chat.update", &self.target.bot_token, &body).await.map(drop)
    }

    /// Shows a message in a Slack channel to one user only.
    pub(super) async fn post_ephemeral(
        self,
        conversation: &str,
        user: &str,
        message: &Value,
    ) -> Result<(), DeliveryError> {
        let body = json!({ "channel": conversation, "user": user, "text": message["text"], "blocks": message["blocks"] });
        self.call("chat.postEphemeral", &self.target.bot_token, &body).await.map(drop)
    }
}
