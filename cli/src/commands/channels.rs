//! `writ channels`: manages notification channels.

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use serde_json::{Value, json};
use writ_proto::v1;
use writ_proto::v1::add_channel_request::Target;

use super::auth::read_secret_from_stdin;
use crate::args::{AddChannel, ChannelsCommand};
use crate::client::{self, AdminClient};
use crate::failure::{CommandOutcome, Result};
use crate::output::{format_ago, now_micros, print_note, print_result, print_rows_wrapped};
use crate::settings::ClientSettings;

/// Runs a `writ channels` subcommand.
pub(crate) async fn run(
    settings: &ClientSettings,
    command: ChannelsCommand,
) -> Result<CommandOutcome> {
    let mut admin = client::connect(settings).await?;
    match command {
        ChannelsCommand::List => list(settings, &mut admin).await?,
        ChannelsCommand::Add(channel) => add(settings, &mut admin, *channel).await?,
        ChannelsCommand::Secret { name } => {
            let secret = fetch_webhook_secret(&mut admin, &name).await?;
            let value = json!({ "name": name, "secret": secret });
            print_result(settings.format, &secret, &value);
        }
        ChannelsCommand::Test { name } => {
            let request = v1::ChannelRequest { name: name.clone() };
            admin.test_channel(request).await?;

            let text = format!("The target of {name} accepted the test message.");
            let value = json!({ "name": name, "delivered": true });
            print_result(settings.format, &text, &value);
        }
        ChannelsCommand::Remove { name } => {
            // The removal may need the approval of a second administrator.
            let request = v1::ChannelRequest { name: name.clone() };
            let always_wait = false;
            client::submit_with_approval(&mut admin, always_wait, async |admin| {
                admin.remove_channel(request.clone()).await
            })
            .await?;

            let text = format!("Channel {name} is removed.");
            print_result(settings.format, &text, &json!({ "name": name }));
        }
    }
    Ok(CommandOutcome::Done)
}

/// Adds or replaces a notification channel, such as a webhook or an email address. For a webhook,
/// also prints the secret with which the receiver can verify the signature of each message.
async fn add(settings: &ClientSettings, admin: &mut AdminClient, args: AddChannel) -> Result<()> {
    let name = args.name.clone();
    let is_webhook = args.webhook.is_some();
    let request = build_add_request(args)?;

    // A change that needs a second administrator fails with the ID of its approval request.
    // `wait_for_approval` waits for that request on a terminal, and otherwise returns an error. The
    // note comes first, because the secret may then never be printed below.
    if let Err(status) = admin.add_channel(request).await {
        if is_webhook && client::pending_approval_id(&status).is_some() {
            print_note(&format!(
                "After the approval, `writ channels secret {name}` shows you the signing secret."
            ));
        }
        let always_wait = false;
        client::wait_for_approval(admin, always_wait, status).await?;
    }

    // Only a webhook has a signing secret.
    let secret = if is_webhook { Some(fetch_webhook_secret(admin, &name).await?) } else { None };

    let mut text = format!("Channel {name} is saved.");
    if let Some(secret) = &secret {
        text += &format!("\nGive this signing secret to the receiver:\n\n    {secret}\n");
    }
    text += &format!("\nTo try it: writ channels test {name}");
    print_result(settings.format, &text, &json!({ "name": name, "secret": secret }));
    Ok(())
}

/// Converts the options of `writ channels add` to a request. Secrets may come from standard input.
fn build_add_request(args: AddChannel) -> Result<v1::AddChannelRequest> {
    // The options select one kind of target. Email is the default.
    let target = if let Some(argument) = args.webhook {
        let url = argument_or_stdin(argument, "URL")?;
        Target::Webhook(v1::WebhookTarget { url, secret: Vec::new() })
    } else if let Some(argument) = args.slack {
        let url = argument_or_stdin(argument, "URL")?;
        Target::Slack(v1::SlackTarget { url })
    } else if let Some(argument) = args.teams {
        let url = argument_or_stdin(argument, "URL")?;
        Target::Teams(v1::TeamsTarget { url })
    } else if let Some(argument) = args.pagerduty {
        let routing_key = argument_or_stdin(argument, "integration key")?;
        let url = args.pagerduty_api.unwrap_or_default();
        Target::Pagerduty(v1::PagerDutyTarget { routing_key, url })
    } else if let Some(conversation) = args.slack_app {
        let bot_token = variable_or_stdin("WRIT_SLACK_BOT_TOKEN", "bot token")?;
        let app_token = variable_or_stdin("WRIT_SLACK_APP_TOKEN", "app-level token")?;
        let api_url = args.slack_api.unwrap_or_default();
        Target::SlackApp(v1::SlackAppTarget { conversation, bot_token, app_token, api_url })
    } else {
        Target::Email(v1::EmailTarget {
            smtp_url: args.smtp.unwrap_or_default(),
            password: std::env::var("WRIT_SMTP_PASSWORD").unwrap_or_default(),
            plaintext: args.no_tls,
            from: args.from.unwrap_or_default(),
            to: args.email,
        })
    };

    let filter = v1::ChannelFilter {
        environments: args.environment,
        groups: args.group,
        events: args.event,
    };
    Ok(v1::AddChannelRequest {
        name: args.name,
        target: Some(target),
        filter: Some(filter),
        allow_private: args.allow_private,
        replace: args.replace,
    })
}

/// Returns `argument`, or reads the secret called `label` from standard input if it is `-`.
fn argument_or_stdin(argument: String, label: &'static str) -> Result<String> {
    if argument == "-" { read_secret_from_stdin(label) } else { Ok(argument) }
}

/// Returns the value of an environment variable, or reads the secret called `label` from
/// standard input if the variable is not set.
fn variable_or_stdin(variable: &str, label: &'static str) -> Result<String> {
    std::env::var(variable).or_else(|_| read_secret_from_stdin(label))
}

/// Returns a webhook's secret in the format of Standard Webhooks.
async fn fetch_webhook_secret(admin: &mut AdminClient, name: &str) -> Result<String> {
    let reply = admin.show_channel_secret(v1::ChannelRequest { name: name.to_owned() }).await?;
    Ok(format!("whsec_{}", STANDARD.encode(reply.into_inner().secret)))
}

async fn list(settings: &ClientSettings, admin: &mut AdminClient) -> Result<()> {
    let channels = admin.list_channels(v1::Empty {}).await?.into_inner().channels;
    let columns = [
        ("CHANNEL", "name"),
        ("KIND", "kind"),
        ("DESTINATION", "destination"),
        ("RECEIVES", "receives"),
        ("STATE", "state"),
    ];
    let rows: Vec<Value> = channels.into_iter().map(channel_row).collect();
    print_rows_wrapped(
        settings.format,
        &columns,
        &rows,
        "no channels; add one with `writ channels add`",
    );
    Ok(())
}

fn channel_row(channel: v1::ChannelStatus) -> Value {
    let v1::ChannelStatus { name, kind, destination, filter, problem, waiting_since_micros } =
        channel;
    let filter = filter.unwrap_or_default();
    let state = match problem.as_str() {
        "" => "ok".to_owned(),
        problem => format!(
            "failing: {problem} (oldest message {})",
            format_ago(waiting_since_micros, now_micros())
        ),
    };
    json!({
        "name": name, "kind": kind, "destination": destination, "receives": filter.describe(), "state": state,
        "problem": problem, "environments": filter.environments, "groups": filter.groups, "events": filter.events,
    })
}
