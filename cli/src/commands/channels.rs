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
            print_result(settings.format, &secret, &json!({ "name": name, "secret": secret }));
        }
        ChannelsCommand::Test { name } => {
            admin.test_channel(v1::ChannelRequest { name: name.clone() }).await?;
            let text = format!("The target of {name} accepted the test message.");
            print_result(settings.format, &text, &json!({ "name": name, "delivered": true }));
        }
        ChannelsCommand::Remove { name } => {
            let request = v1::ChannelRequest { name: name.clone() };
            client::submit_with_approval(&mut admin, false, async |admin| {
                admin.remove_channel(request.clone()).await
            })
            .await?;
            print_result(
                settings.format,
                &format!("Channel {name} is removed."),
                &json!({ "name": name }),
            );
        }
    }
    Ok(CommandOutcome::Done)
}

async fn add(settings: &ClientSettings, admin: &mut AdminClient, args: AddChannel) -> Result<()> {
    let given_or_stdin = |text: String, what| {
        if text == "-" { read_secret_from_stdin(what) } else { Ok(text) }
    };
    let env_or_stdin =
        |variable, what| std::env::var(variable).or_else(|_| read_secret_from_stdin(what));

    let is_webhook = args.webhook.is_some();
    let target = if let Some(url) = args.webhook {
        let url = given_or_stdin(url, "URL")?;
        Target::Webhook(v1::WebhookTarget { url, secret: Vec::new() })
    } else if let Some(url) = args.slack {
        let url = given_or_stdin(url, "URL")?;
        Target::Slack(v1::SlackTarget { url })
    } else if let Some(url) = args.teams {
        let url = given_or_stdin(url, "URL")?;
        Target::Teams(v1::TeamsTarget { url })
    } else if let Some(key) = args.pagerduty {
        let routing_key = given_or_stdin(key, "integration key")?;
        let url = args.pagerduty_api.unwrap_or_default();
        Target::Pagerduty(v1::PagerDutyTarget { routing_key, url })
    } else if let Some(conversation) = args.slack_app {
        let bot_token = env_or_stdin("WRIT_SLACK_BOT_TOKEN", "bot token")?;
        let app_token = env_or_stdin("WRIT_SLACK_APP_TOKEN", "app-level token")?;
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

    let name = args.name;
    let filter = v1::ChannelFilter {
        environments: args.environment,
        groups: args.group,
        events: args.event,
    };
    let request = v1::AddChannelRequest {
        name: name.clone(),
        target: Some(target),
        filter: Some(filter),
        allow_private: args.allow_private,
        replace: args.replace,
    };

    if let Err(status) = admin.add_channel(request).await {
        if is_webhook && client::pending_approval_id(&status).is_some() {
            print_note(&format!(
                "After the approval, `writ channels secret {name}` shows you the signing secret."
            ));
        }
        client::wait_for_approval(admin, false, status).await?;
    }

    let secret = if is_webhook { Some(fetch_webhook_secret(admin, &name).await?) } else { None };
    let mut text = format!("Channel {name} is saved.");
    if let Some(secret) = &secret {
        text += &format!("\nGive this signing secret to the receiver:\n\n    {secret}\n");
    }
    text += &format!("\nTo try it: writ channels test {name}");
    print_result(settings.format, &text, &json!({ "name": name, "secret": secret }));
    Ok(())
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
