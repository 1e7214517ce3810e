//! Arguments of `writ channels`.

use clap::{ArgGroup, Args, Subcommand};

#[derive(Debug, Subcommand)]
pub(crate) enum ChannelsCommand {
    /// List channels and the state of their deliveries
    List,
    /// Add a webhook, or a channel for Slack, Teams, PagerDuty or e-mail
    ///
    /// A channel receives the events from now on. Without a filter, it receives all of them.
    Add(Box<AddChannel>),
    /// Show the signing secret of a webhook that you added
    Secret {
        /// Name of the channel
        name: String,
    },
    /// Send a test message, and report whether the target accepted it
    Test {
        /// Name of the channel
        name: String,
    },
    /// Remove a channel, and discard its undelivered messages
    Remove {
        /// Name of the channel
        name: String,
    },
}

#[derive(Debug, Args)]
#[command(group(ArgGroup::new("target").required(true).args(["webhook", "slack", "slack_app", "teams", "pagerduty", "email"])))]
pub(crate) struct AddChannel {
    /// Name of the channel, such as dba-slack
    pub(crate) name: String,
    /// Send signed JSON requests to this URL; only you can read the signing secret
    #[arg(long, value_name = "URL")]
    pub(crate) webhook: Option<String>,
    /// Post to this Slack incoming webhook; `-` reads the URL from standard input
    #[arg(long, value_name = "URL")]
    pub(crate) slack: Option<String>,
    /// Post to the Slack channel with this id, with buttons to approve and deny
    ///
    /// Put the app's tokens into WRIT_SLACK_BOT_TOKEN and WRIT_SLACK_APP_TOKEN, or paste them when asked.
    #[arg(long, value_name = "CHANNEL_ID")]
    pub(crate) slack_app: Option<String>,
    /// Base URL of Slack's Web API, such as https://slack-gov.com/api/ for GovSlack
    #[arg(long, value_name = "URL", conflicts_with_all = ["webhook", "slack", "teams", "pagerduty", "email"])]
    pub(crate) slack_api: Option<String>,
    /// Post to this Microsoft Teams workflow; `-` reads the URL from standard input
    #[arg(long, value_name = "URL")]
    pub(crate) teams: Option<String>,
    /// Open incidents in the PagerDuty service with this integration key; `-` reads it from standard input
    ///
    /// Without --event, PagerDuty receives alerts, silent edges and audit gaps.
    #[arg(long, value_name = "KEY")]
    pub(crate) pagerduty: Option<String>,
    /// URL of PagerDuty's Events API, such as https://events.eu.pagerduty.com/v2/enqueue
    #[arg(long, value_name = "URL", conflicts_with_all = ["webhook", "slack", "slack_app", "teams", "email"])]
    pub(crate) pagerduty_api: Option<String>,
    /// Send e-mail to this address; repeat for more recipients
    #[arg(long, value_name = "ADDRESS", requires_all = ["smtp", "from"])]
    pub(crate) email: Vec<String>,
    /// SMTP server, as smtp://USER@HOST:PORT (STARTTLS) or smtps://USER@HOST:PORT
    ///
    /// The user and the port are optional. Put the user's password into WRIT_SMTP_PASSWORD.
    #[arg(long, value_name = "URL", conflicts_with_all = ["webhook", "slack", "slack_app", "teams", "pagerduty"])]
    pub(crate) smtp: Option<String>,
    /// Sender of the e-mail
    #[arg(long, value_name = "ADDRESS", conflicts_with_all = ["webhook", "slack", "slack_app", "teams", "pagerduty"])]
    pub(crate) from: Option<String>,
    /// Connect to the SMTP server without TLS
    #[arg(long, conflicts_with_all = ["webhook", "slack", "slack_app", "teams", "pagerduty"])]
    pub(crate) no_tls: bool,
    /// Only events of this environment; repeat for more
    #[arg(long, value_name = "NAME")]
    pub(crate) environment: Vec<String>,
    /// Only approvals that this group may decide; repeat for more
    #[arg(long, value_name = "NAME")]
    pub(crate) group: Vec<String>,
    /// Only this kind of event; repeat for more
    ///
    /// The kinds are alert.raised, alert.closed, review.started, approval.requested, approval.decided, approval.expired, approval.cancelled,
    /// confirmation.requested, access.emergency, two_administrators.changed, edge.silent, edge.recovered and audit.gap.
    #[arg(long, value_name = "KIND")]
    pub(crate) event: Vec<String>,
    /// Allow a private or loopback address, and http://
    #[arg(long)]
    pub(crate) allow_private: bool,
    /// Replace all settings of an existing channel, and keep its undelivered messages
    #[arg(long)]
    pub(crate) replace: bool,
}
