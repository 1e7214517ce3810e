//! Arguments of `writ alerts`, `writ detections` and `writ reviews`, and of the commands for the disclosure index.

use std::path::PathBuf;

use clap::{Args, Subcommand};

use super::LakeAddress;

#[derive(Debug, Subcommand)]
pub(crate) enum AlertsCommand {
    /// List the open alerts
    List {
        /// Include the recently closed alerts
        #[arg(long)]
        all: bool,
        #[command(flatten)]
        filter: AlertFilter,
    },
    /// Show an alert, and where its records are
    Show {
        /// Number of the alert
        number: u64,
    },
    /// Close alerts with a reason
    ///
    /// Administrators and auditors can close an alert, unless it is about them or about their agent.
    Close {
        /// Numbers of the alerts; or select open alerts with --severity, --rule and --search
        #[arg(required_unless_present = "AlertFilter", conflicts_with = "AlertFilter")]
        numbers: Vec<u64>,
        #[command(flatten)]
        filter: AlertFilter,
        /// What you found out, and what was done
        #[arg(long)]
        reason: String,
        /// First end the alert's sessions that are still open
        #[arg(long)]
        end_sessions: bool,
        /// First disable the principal that the alert is about
        #[arg(long)]
        disable: bool,
    },
}

#[derive(Debug, Args)]
pub(crate) struct AlertFilter {
    /// Only alerts of this severity
    #[arg(long, value_parser = ["high", "medium", "low"])]
    pub(crate) severity: Option<String>,
    /// Only alerts of this detection rule
    #[arg(long, value_name = "NAME")]
    pub(crate) rule: Option<String>,
    /// Only alerts that contain this text, such as a principal or a database
    #[arg(long, value_name = "TEXT", value_parser = clap::builder::NonEmptyStringValueParser::new())]
    pub(crate) search: Option<String>,
}

#[derive(Debug, Subcommand)]
pub(crate) enum DetectionsCommand {
    /// List the rules, and when each last examined the audit log
    List,
    /// Print a rule's file
    Show {
        /// Name of the rule
        name: String,
    },
    /// Run a rule on past records, and print the alerts that it would raise
    ///
    /// Raises no alert.
    Test {
        /// A rule's file, or the name of a rule in force
        rule: String,
        /// Examine the records that the lake has received within this time, such as 12h or 30d
        #[arg(long, default_value = "7d", value_name = "AGE")]
        since: writ_model::DurationMs,
        #[command(flatten)]
        lake: LakeAddress,
    },
    /// Make the .sql files of a directory your own rules
    ///
    /// Rules that you added earlier and that are not in the directory are removed. A file with the name of a built-in
    /// rule replaces that rule.
    Apply {
        /// Directory with one NAME.sql file for each rule
        directory: PathBuf,
    },
    /// Stop running a rule
    Disable {
        /// Name of the rule
        name: String,
    },
    /// Run a disabled rule again, starting with the newest records
    Enable {
        /// Name of the rule
        name: String,
    },
}

#[derive(Debug, Args)]
pub(crate) struct DisclosedArgs {
    /// An e-mail address, a national ID or a card number; repeat for more, or give - to read one from standard input
    #[arg(long, required = true)]
    pub(crate) value: Vec<String>,
    /// List possible disclosures only for this tag, such as pii.email; repeat for more
    #[arg(long)]
    pub(crate) tag: Vec<String>,
    /// Start of the period: an age such as 90d, a date, or a time in UTC [default: all records]
    #[arg(long, value_name = "TIME")]
    pub(crate) since: Option<String>,
    #[command(flatten)]
    pub(crate) search: SearchArgs,
}

#[derive(Debug, Args)]
pub(crate) struct ExposureArgs {
    /// The account, such as user:dana or agent:copilot; agents that acted for it are included
    #[arg(long)]
    pub(crate) principal: String,
    /// Start of the period: an age such as 90d, a date, or a time in UTC
    #[arg(long, value_name = "TIME", default_value = "30d")]
    pub(crate) since: String,
    #[command(flatten)]
    pub(crate) search: SearchArgs,
}

#[derive(Debug, Args)]
pub(crate) struct SearchArgs {
    /// End of the period [default: now]
    #[arg(long, value_name = "TIME")]
    pub(crate) until: Option<String>,
    /// Why you search, such as a ticket; it is logged with your name
    #[arg(long)]
    pub(crate) reason: Option<String>,
    /// Most statements to list
    #[arg(long, default_value_t = 50, value_parser = clap::value_parser!(u16).range(1..=10_000))]
    pub(crate) limit: u16,
    #[command(flatten)]
    pub(crate) lake: LakeAddress,
}

#[derive(Debug, Args)]
pub(crate) struct DisclosureIndexArgs {
    /// Also index the columns with this tag, or with a tag below it; repeatable
    #[arg(long, value_name = "TAG")]
    pub(crate) add_tag: Vec<String>,
    /// Stop indexing this tag; repeatable
    #[arg(long, value_name = "TAG")]
    pub(crate) remove_tag: Vec<String>,
    /// Also index the results of this service; repeatable
    #[arg(long, value_name = "SERVICE")]
    pub(crate) add_service: Vec<String>,
    /// Stop indexing this service; repeatable
    #[arg(long, value_name = "SERVICE")]
    pub(crate) remove_service: Vec<String>,
}

#[derive(Debug, Subcommand)]
pub(crate) enum ReviewsCommand {
    /// List the open memberships, and when each was last needed
    List {
        /// Include the memberships that the latest review has kept or removed
        #[arg(long)]
        all: bool,
    },
    /// Keep members in a group
    Keep(ReviewDecisionArgs),
    /// Remove members from a group
    ///
    /// A membership that comes from your identity provider stays open until the provider has removed it.
    Remove(ReviewDecisionArgs),
    /// Keep or disable each account, and sign off
    ///
    /// The review covers all enabled accounts, except your own and those in your delegation chain.
    ///
    /// It is interactive on a terminal. Otherwise, without --answers, it prints a CSV file to fill in.
    Accounts {
        /// CSV file of answers, one per line: PRINCIPAL,keep|disable,REASON
        #[arg(long, value_name = "FILE")]
        answers: Option<PathBuf>,
    },
    /// Start a review of the memberships now
    ///
    /// Memberships that are still open keep their due date. The next scheduled review is one interval from now.
    Start,
    /// Show or change the schedule and the reviewers
    Settings(ReviewSettingsArgs),
}

#[derive(Debug, Args)]
pub(crate) struct ReviewDecisionArgs {
    /// Name of the group
    pub(crate) group: String,
    /// The members, such as user:dana
    #[arg(required = true)]
    pub(crate) members: Vec<String>,
    /// Your reason; it is logged with your name
    #[arg(long)]
    pub(crate) note: Option<String>,
}

#[derive(Debug, Args)]
pub(crate) struct ReviewSettingsArgs {
    /// Start a review at this interval, such as 90d
    #[arg(long, value_name = "DURATION")]
    pub(crate) every: Option<writ_model::DurationMs>,
    /// Start reviews only with `writ reviews start`
    #[arg(long, conflicts_with = "every")]
    pub(crate) no_schedule: bool,
    /// Time that reviewers have, such as 14d
    #[arg(long, value_name = "DURATION")]
    pub(crate) due_after: Option<writ_model::DurationMs>,
    /// Let the members of REVIEWERS review GROUP, such as pii-readers=privacy; repeatable
    #[arg(long, value_name = "GROUP=REVIEWERS")]
    pub(crate) reviewer: Vec<String>,
}
