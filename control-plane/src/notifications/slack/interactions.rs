//! Answers clicks on buttons, and the command `/writ`.
//!
//! Slack vouches for the workspace and the user. The request is the one that the log has for the clicked message,
//! so nothing that a Slack client sends can select another.

use std::collections::HashMap;

use parking_lot::Mutex;
use serde_json::Value;
use writ_control_core::approvals::{ApprovalCommand, SlackVote};
use writ_control_core::notifications::SlackCommand;
use writ_control_core::notifications::slack::SlackAccount;
use writ_control_core::{ActorName, ApprovalStatus, Command};
use writ_model::{DurationMs, PrincipalId, Timestamp};

use super::api::Workspace;
use super::blocks;
use super::link_codes::CodeOrigin;
use super::request_message::{APPROVE_ACTION, DENY_ACTION, REASON_FIELD};
use crate::notifications::Notifier;

/// The greatest difference between the time of a click and this node's clock.
const CLICK_AGE_MAX: DurationMs = DurationMs::from_seconds(60);
/// The console's page for links.
const LINK_PAGE: &str = "/slack";
const USAGE: &str = "To link your Slack account, get a code in the console, and run `/writ link CODE`. To end the link, run `/writ unlink`.";

/// The clicks that are recent enough to be accepted, by workspace, user and time.
#[derive(Default)]
pub(super) struct SeenClicks(Mutex<HashMap<(String, String, String), Timestamp>>);

impl SeenClicks {
    /// Returns true if the click has not been seen before. Fails unless `action_ts`, Slack's time of the click, is recent.
    fn is_new(
        &self,
        account: &SlackAccount,
        action_ts: &str,
        now: Timestamp,
    ) -> Result<bool, String> {
        let seconds = action_ts.split('.').next().and_then(|it| it.parse::<u32>().ok());
        let at = Timestamp(i64::from(seconds.unwrap_or_default()) * 1_000_000);
        if now.since(at).max(at.since(now)) > CLICK_AGE_MAX {
            return Err(
                "the click is more than a minute old, or Writ's clock is wrong; click again"
                    .to_owned(),
            );
        }
        let mut seen = self.0.lock();
        seen.retain(|_, at| now.since(*at) <= CLICK_AGE_MAX);
        Ok(seen
            .insert((account.workspace.clone(), account.user.clone(), action_ts.to_owned()), at)
            .is_none())
    }
}

pub(super) fn text_at<'v>(value: &'v Value, pointer: &str) -> &'v str {
    value.pointer(pointer).and_then(Value::as_str).unwrap_or_default()
}

/// Returns the sender's account. Fails unless each of `teams` is the app's own workspace.
fn account_in_workspace(
    workspace: &Workspace,
    teams: &[&str],
    user: &str,
) -> Result<SlackAccount, String> {
    match teams.iter().all(|it| *it == workspace.team) && !user.is_empty() {
        true => Ok(SlackAccount { workspace: workspace.name.clone(), user: user.to_owned() }),
        false => Err("your Slack account belongs to another workspace".to_owned()),
    }
}

fn render_reply(notifier: &Notifier, text: &str, path: Option<&str>) -> Value {
    let link = path.and_then(|it| notifier.console_link(it)).map(|it| blocks::console_link(&it));
    blocks::message(text, [blocks::paragraph(text)].into_iter().chain(link).collect())
}

async fn submit_as(notifier: &Notifier, user: PrincipalId, command: Command) -> Result<(), String> {
    notifier
        .leader
        .submit(ActorName::Principal(user), command)
        .await
        .map(drop)
        .map_err(|it| it.to_string())
}

/// Casts the vote of a click. Returns the message for the person who clicked, if the vote was
/// refused.
pub(super) async fn handle_click(
    notifier: &Notifier,
    workspace: &Workspace,
    payload: &Value,
) -> Option<Value> {
    let RefusedVote { problem, console_page } =
        cast_vote(notifier, workspace, payload).await.err()?;
    let user = text_at(payload, "/user/id");
    tracing::info!(?user, problem, "refused a vote from Slack");

    let text = format!("Your vote was not counted: {problem}.");
    Some(render_reply(notifier, &text, console_page.as_deref()))
}

/// Why a vote from Slack was not counted.
struct RefusedVote {
    problem: String,
    /// The path of the console page that the reply links to.
    console_page: Option<String>,
}

impl RefusedVote {
    fn without_link(problem: String) -> Self {
        Self { problem, console_page: None }
    }

    fn with_link(problem: String, console_page: &str) -> Self {
        Self { problem, console_page: Some(console_page.to_owned()) }
    }
}

/// Handles a click on a Slack message about an approval request. `payload` is Slack's JSON for it.
///
/// A click on Approve or Deny is submitted as a vote of the Writ user linked to the Slack account.
/// Other clicks and duplicates are ignored with `Ok`. An error has the explanation for the voter,
/// with a link to the console where that helps.
async fn cast_vote(
    notifier: &Notifier,
    workspace: &Workspace,
    payload: &Value,
) -> Result<(), RefusedVote> {
    let text = |pointer: &str| text_at(payload, pointer);
    let approve = match (text("/type"), text("/actions/0/action_id")) {
        ("block_actions", APPROVE_ACTION) => true,
        ("block_actions", DENY_ACTION) => false,
        _ => return Ok(()),
    };

    // Only members of the app's workspace may vote. In a shared channel, `/team/id` is that
    // workspace even for a guest from another, so the user's own team is checked too.
    let teams = [text("/team/id"), text("/user/team_id")];
    let account = account_in_workspace(workspace, &teams, text("/user/id"))
        .map_err(RefusedVote::without_link)?;

    // The request is found through the log's record of the message, which a quick click can
    // precede.
    wait_until_message_is_recorded(notifier, workspace, payload).await;
    let state = notifier.leader.state();
    let now = notifier.leader.now();

    // A click counts only once, and only while it is recent.
    let is_new = notifier.slack.clicks.is_new(&account, text("/actions/0/action_ts"), now);
    if !is_new.map_err(RefusedVote::without_link)? {
        return Ok(());
    }

    // The Slack account must be linked to a Writ user, and the request must still be pending.
    let voter = state
        .slack_voter(&account, now)
        .map_err(|refusal| RefusedVote::with_link(refusal.to_string(), LINK_PAGE))?;
    let approval = find_clicked_approval(&state, workspace, payload)?;
    let approval_page = format!("/approvals/{}", approval.id);
    if approval.status != ApprovalStatus::Pending {
        let problem = "the request has already ended".to_owned();
        return Err(RefusedVote::with_link(problem, &approval_page));
    }

    // Submit the vote as that user, with the reason that was typed into the message.
    let reason_pointer = format!("/state/values/{REASON_FIELD}/{REASON_FIELD}/value");
    let reason = text(&reason_pointer).trim().to_owned();
    // Waiting sessions that the vote does not cover move to a new request with this id.
    let Ok(follow_up) = notifier.ids.new_id("apr", now).parse() else { return Ok(()) };
    let vote = SlackVote { account, id: approval.id.clone(), approve, reason, follow_up };
    let command = ApprovalCommand::VoteInSlack(Box::new(vote));
    let submitted = submit_as(notifier, voter.clone(), command.into()).await;
    submitted.map_err(|problem| RefusedVote::with_link(problem, &approval_page))
}

/// Waits for the messages that are being posted, if the clicked one is not in the log yet.
async fn wait_until_message_is_recorded(notifier: &Notifier, workspace: &Workspace, click: &Value) {
    let is_recorded = find_clicked_approval(&notifier.leader.state(), workspace, click).is_ok();
    if !is_recorded {
        // Whoever posts a message holds this lock until the message is recorded.
        drop(notifier.slack.posting.write().await);
    }
}

/// Returns the approval request that the clicked message shows.
fn find_clicked_approval<'s>(
    state: &'s writ_control_core::ControlState,
    workspace: &Workspace,
    click: &Value,
) -> Result<&'s writ_control_core::Approval, RefusedVote> {
    let conversation = text_at(click, "/container/channel_id");
    let message_ts = text_at(click, "/container/message_ts");
    state.find_approval_of_slack_message(&workspace.name, conversation, message_ts).ok_or_else(
        || {
            let problem = "Writ does not know this message; use the inbox".to_owned();
            RefusedVote::with_link(problem, "/inbox")
        },
    )
}

/// Runs `/writ`, and returns the answer, which only its sender sees.
pub(super) async fn handle_command(
    notifier: &Notifier,
    workspace: &Workspace,
    payload: &Value,
) -> Value {
    match run_command(notifier, workspace, payload).await {
        Ok(text) if text == USAGE => render_reply(notifier, &text, Some(LINK_PAGE)),
        Ok(text) => render_reply(notifier, &text, None),
        Err(problem) => {
            render_reply(notifier, &format!("Nothing was changed: {problem}."), Some(LINK_PAGE))
        }
    }
}

/// Runs a `/writ` slash command. Returns the reply for its sender, or the reason for a refusal.
async fn run_command(
    notifier: &Notifier,
    workspace: &Workspace,
    payload: &Value,
) -> Result<String, String> {
    let teams = [text_at(payload, "/team_id")];
    let account = account_in_workspace(workspace, &teams, text_at(payload, "/user_id"))?;

    // Slack keeps the formatting of a pasted command, so backticks also separate words.
    let words: Vec<&str> = text_at(payload, "/text")
        .split(|c: char| c.is_whitespace() || c == '`')
        .filter(|word| !word.is_empty())
        .collect();

    match words.as_slice() {
        ["link", code] => {
            // The one-time code identifies the Writ user to whom it was issued.
            let redeemed = notifier.slack.codes.redeem(code, notifier.leader.now());
            let (user, CodeOrigin { generation, single_sign_on }) =
                redeemed.ok_or("the code is wrong, used or expired; get a new one")?;
            let link = SlackCommand::LinkSlackAccount { account, generation, single_sign_on };
            submit_as(notifier, user.clone(), Command::Slack(link)).await?;
            Ok(format!(
                "Your Slack account now votes as {user}. If that is not you, run `/writ unlink`."
            ))
        }
        ["unlink"] => {
            let state = notifier.leader.state();
            let (user, _) =
                state.find_slack_link(&account).ok_or("your Slack account is not linked")?;
            let unlink = SlackCommand::UnlinkSlackAccount;
            submit_as(notifier, user.clone(), Command::Slack(unlink)).await?;
            Ok(format!("Your Slack account is no longer linked to {user}."))
        }
        _ => Ok(USAGE.to_owned()),
    }
}
