//! Arguments of `writ evidence`.

use std::path::PathBuf;

use clap::{Args, Subcommand, ValueEnum};

use super::LakeAddress;

#[derive(Debug, Subcommand)]
pub(crate) enum Evidence {
    /// Export an evidence pack: a report and the audit records for a period
    Export(Box<Export>),
    /// Verify an evidence pack offline
    Verify {
        /// Directory of the evidence pack
        dir: PathBuf,
        #[command(flatten)]
        trusted: Trusted,
    },
    /// Print an anchor, a line that lets an auditor detect later changes to the audit log
    Anchor {
        #[command(flatten)]
        lake: LakeAddress,
    },
    /// Draw a reproducible sample of statements, each with its approval, outcome and proof
    Sample {
        /// Directory of the evidence pack
        dir: PathBuf,
        /// Any text; the same seed always selects the same statements
        #[arg(long, value_name = "WORDS")]
        seed: String,
        /// Number of statements to select
        #[arg(long, value_name = "N", default_value_t = 25)]
        size: usize,
        /// Population to sample
        #[arg(long, value_enum, default_value_t = SampledFrom::Statements)]
        from: SampledFrom,
        #[command(flatten)]
        trusted: Trusted,
    },
}

/// Trust material obtained independently of the pack.
#[derive(Debug, Args)]
pub(crate) struct Trusted {
    /// The lake's public checkpoint key, obtained separately from the pack
    #[arg(long, value_name = "FILE")]
    pub(crate) key: Option<PathBuf>,
    /// Witness policy, obtained separately from the pack; a quorum must have cosigned the records
    #[arg(long, value_name = "FILE")]
    pub(crate) witness_policy: Option<PathBuf>,
    /// Earlier output of `writ evidence anchor` (repeatable)
    #[arg(long, value_name = "LINE")]
    pub(crate) anchor: Vec<String>,
}

/// A compliance framework.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub(crate) enum Framework {
    Soc2,
    #[value(name = "nist-800-53")]
    Nist80053,
    Fedramp,
}

/// The population that a sample is drawn from.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub(crate) enum SampledFrom {
    /// All statements in the period
    Statements,
    /// Statements that ran with an approval
    Approved,
    /// CREATE, ALTER, DROP and TRUNCATE statements
    Changes,
}

#[derive(Debug, Args)]
pub(crate) struct Export {
    /// Compliance framework to map the tests to
    #[arg(long, value_enum)]
    pub(crate) framework: Framework,
    /// Start of the period: a date or a UTC time
    #[arg(long, value_name = "TIME")]
    pub(crate) from: String,
    /// End of the period, exclusive: a date or a UTC time
    #[arg(long, value_name = "TIME")]
    pub(crate) to: String,
    /// Output directory; must be empty or not exist
    #[arg(long, value_name = "DIR")]
    pub(crate) out: PathBuf,
    /// Organization named on page 1 of the report [default: "Not stated"]
    #[arg(long, value_name = "NAME")]
    pub(crate) organization: Option<String>,
    /// System named on page 1 of the report [default: "Databases accessed through Writ"]
    #[arg(long, value_name = "NAME")]
    pub(crate) system: Option<String>,
    /// Preparer named on page 1 of the report [default: the signed-in user]
    #[arg(long, value_name = "NAME")]
    pub(crate) preparer: Option<String>,
    /// Termination list: a CSV file with user, last day and optional return date
    #[arg(long, value_name = "FILE")]
    pub(crate) leavers: Option<PathBuf>,
    /// Management's responses: the sheet `findings` of an earlier export's workbook, filled in and saved as CSV
    #[arg(long, value_name = "FILE")]
    pub(crate) responses: Option<PathBuf>,
    /// Include SQL text and parameter values
    #[arg(long)]
    pub(crate) with_text: bool,
    /// An auditor's anchor from before the period, to make the pack verifiable against it (repeatable)
    #[arg(long, value_name = "LINE")]
    pub(crate) anchor: Vec<String>,
    /// URL where the pack will be published; the FedRAMP documents link to it
    #[arg(long, value_name = "URL")]
    pub(crate) published_at: Option<url::Url>,
    #[command(flatten)]
    pub(crate) limits: EvidenceLimits,
    #[command(flatten)]
    pub(crate) lake: LakeAddress,
}

/// The organization's thresholds, which the report states.
#[derive(Debug, Clone, Copy, Args)]
pub(crate) struct EvidenceLimits {
    /// Days without use after which an account is dormant [default: 90; required for FedRAMP]
    #[arg(long, value_name = "DAYS")]
    pub(crate) dormant_days: Option<u32>,
    /// Hours allowed for disabling a terminated user [default: 24; required for FedRAMP]
    #[arg(long, value_name = "HOURS")]
    pub(crate) leaver_hours: Option<u32>,
    /// Maximum days between access reviews [default: 92; required for FedRAMP]
    #[arg(long, value_name = "DAYS")]
    pub(crate) review_days: Option<u32>,
    /// Days allowed for closing an alert
    #[arg(long, value_name = "DAYS", default_value_t = writ_evidence::options::ALERT_DAYS_DEFAULT)]
    pub(crate) alert_days: u32,
    /// Failed logins per user name and hour to list for review
    #[arg(long, value_name = "N", default_value_t = 5)]
    pub(crate) refused_burst: u32,
    /// Rows per statement to list as bulk retrieval
    #[arg(long, value_name = "ROWS", default_value_t = 1_000)]
    pub(crate) bulk_rows: u32,
}
