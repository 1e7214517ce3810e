//! `writ channels`: manages notification channels.

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use serde_json::{Value, json};
use writ_proto::v1;
use writ_proto::v1::add_channel_request::Target;

use super::auth::paste;
use crate::args::{AddChannel, ChannelsCommand};
use crate::client::{self, AdminClient};
use crate::failure::{CommandOutcome, Result};
use crate::output::{ago, now_micros, sentence, whole_rows};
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
        ChannelsCommand::Test { name } => {
            admin.test_channel(v1::ChannelRequest { name: name.clone() }).await?;
            let text = format!("The target of {name} accepted the test message.");
            sentence(settings.format, &text, &json!({ "name": name, "delivered": true }));
        }
        ChannelsCommand::Remove { name } => {
            let request = v1::ChannelRequest { name: name.clone() };
            client::once_approved(&mut admin, false, async |admin| {
                admin.remove_channel(request.clone()).await
            })
            .await?;
            sentence(
                settings.format,
                &format!("Channel {name} is removed."),
                &json!({ "name": name }),
            );
        }
    }
    Ok(CommandOutcome::Done)
}

async fn add(settings: &ClientSettings, admin: &mut AdminClient, args: AddChannel) -> Result<()> {
    let url = |text: String| if text == "-" { paste("URL") } else { Ok(text) };
    let mut shown_secret = None;
    let target = match (args.webhook, args.slack) {
        (Some(text), _) => {
            let secret = rand::random::<[u8; 32]>().to_vec();
            shown_secret = Some(format!("whsec_{}", STANDARD.encode(&secret)));
            Target::Webhook(v1::WebhookTarget { url: url(text)?, secret })
        }
        (_, Some(text)) => Target::Slack(v1::SlackTarget { url: url(text)? }),
        (None, None) => Target::Email(v1::EmailTarget {
            smtp_url: args.smtp.unwrap_or_default(),
            password: std::env::var("WRIT_SMTP_PASSWORD").unwrap_or_default(),
            plaintext: args.no_tls,
            from: args.from.unwrap_or_default(),
            to: args.email,
        }),
    };
    let (name, environments, groups, events) =
        (args.name, args.environment, args.group, args.event);
    let request = v1::AddChannelRequest {
        name: name.clone(),
        target: Some(target),
        filter: Some(v1::ChannelFilter { environments, groups, events }),
        allow_private: args.allow_private,
        replace: args.replace,
    };
    let mut secret = shown_secret.as_ref().map(|secret| {
        format!(
            "\nGive this signing secret to the receiver. It is not shown again:\n\n    {secret}\n"
        )
    });
    if let Err(status) = admin.add_channel(request).await {
        // The channel starts on approval, which may come after this command has ended. The secret grants nothing in Writ.
        if let Some((id, text)) = client::awaited_request(&status).zip(secret.take()) {
            sentence(
                settings.format,
                text.trim_start(),
                &json!({ "name": name, "secret": shown_secret, "request": id }),
            );
        }
        client::approved(admin, false, status).await?;
    }
    let text = format!(
        "Channel {name} is saved.{}\nTo try it: writ channels test {name}",
        secret.unwrap_or_default()
    );
    sentence(settings.format, &text, &json!({ "name": name, "secret": shown_secret }));
    Ok(())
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
    let rows: Vec<Value> = channels.into_iter().map(row).collect();
    whole_rows(settings.format, &columns, &rows, "no channels; add one with `writ channels add`");
    Ok(())
}

fn row(channel: v1::ChannelStatus) -> Value {
    let v1::ChannelStatus { name, kind, destination, filter, problem, waiting_since_micros } =
        channel;
    let filter = filter.unwrap_or_default();
    let state = match problem.as_str() {
        "" => "ok".to_owned(),
        problem => format!(
            "failing: {problem} (oldest message {})",
            ago(waiting_since_micros, now_micros())
        ),
    };
    json!({
        "name": name, "kind": kind, "destination": destination, "receives": filter.describe(), "state": state,
        "problem": problem, "environments": filter.environments, "groups": filter.groups, "events": filter.events,
    })
}
