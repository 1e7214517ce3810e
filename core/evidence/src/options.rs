//! Export options and their validation.

use serde::{Deserialize, Serialize};

use crate::framework::Framework;
use crate::leavers::Leaver;
use crate::moment::{DAY_US, Moment};
use crate::responses::Response;
use crate::tables::PeriodSettings;

/// A statement that started this long before the period ended must have an outcome, in microseconds.
const OUTCOME_GRACE_US: i64 = DAY_US;

/// Maximum length of a version number.
const VERSION_BYTES_MAX: usize = 40;

/// Maximum length of the organization, system and preparer names, in characters.
const NAME_CHARS_MAX: usize = 120;

/// The default of [`Thresholds::dormant_days`]. FedRAMP requires each provider to set this
/// threshold and the next two.
pub const DORMANT_DAYS_DEFAULT: u32 = 90;
/// The default of [`Thresholds::leaver_hours`].
pub const LEAVER_HOURS_DEFAULT: u32 = 24;
/// The default of [`Thresholds::review_days`].
pub const REVIEW_DAYS_DEFAULT: u32 = 92;
/// The default of [`Thresholds::alert_days`].
pub const ALERT_DAYS_DEFAULT: u32 = 7;

/// The organization's thresholds, which the report states.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Thresholds {
    /// Days without use after which an account is dormant.
    pub dormant_days: u32,
    /// Hours allowed for disabling a terminated user.
    pub leaver_hours: u32,
    /// Maximum number of days between access reviews.
    pub review_days: u32,
    /// Days allowed for closing an alert.
    pub alert_days: u32,
    /// Failed logins per user name and hour that are listed for review.
    pub failed_login_burst: u32,
    /// Rows per statement that count as bulk retrieval.
    pub bulk_rows: u32,
}

impl Thresholds {
    /// Combines the thresholds with a period.
    #[must_use]
    pub fn for_period(self, period_start: Moment, period_end: Moment) -> PeriodSettings {
        PeriodSettings {
            period_start,
            period_end,
            dormant_days: self.dormant_days.into(),
            leaver_hours: self.leaver_hours.into(),
            review_days: self.review_days.into(),
            refused_burst: self.failed_login_burst.into(),
            bulk_rows: self.bulk_rows.into(),
            outcome_before: period_end.plus_micros(-OUTCOME_GRACE_US),
            alert_days: self.alert_days.into(),
        }
    }
}

/// All inputs to a pack other than records and checkpoints.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct ExportOptions {
    /// The framework to map the tests to.
    pub framework: Framework,
    /// The period and the thresholds.
    pub settings: PeriodSettings,
    /// True if the pack includes SQL text and parameter values.
    pub with_text: bool,
    /// The termination list, if one was provided.
    pub leavers: Option<Vec<Leaver>>,
    /// Management's responses to exceptions and gaps.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub responses: Vec<Response>,
    /// The URL where the pack will be published. The FedRAMP documents link to it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub published_at: Option<String>,
    /// The audited organization, as stated by the preparer.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub organization: Option<String>,
    /// The audited system, as stated by the preparer.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub system: Option<String>,
    /// The person who exported the pack, as stated by that person.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub preparer: Option<String>,
    /// The time of the export.
    pub exported_at: Moment,
    /// The version of `writ` that exported the pack.
    pub writ_version: String,
}

impl ExportOptions {
    /// Describes the first invalid option, if there is one. The preparer controls these values and
    /// the report repeats them, so verifiers check them too.
    #[must_use]
    pub fn first_invalid_option(&self) -> Option<&'static str> {
        let stated_names = [&self.organization, &self.system, &self.preparer];
        if !stated_names.into_iter().flatten().all(|name| is_valid_stated_name(name)) {
            return Some(
                "organization, system and preparer must each be one line of 1 to 120 characters",
            );
        }
        if !self.responses.iter().all(Response::is_valid) {
            return Some("a response is not one line of at most 1000 characters");
        }

        let settings: &PeriodSettings = &self.settings;
        if settings.period_end <= settings.period_start {
            return Some("the period ends before it starts");
        }
        // An earlier cutoff would hide statements without an outcome.
        if settings.outcome_before != settings.period_end.plus_micros(-OUTCOME_GRACE_US) {
            return Some("`outcome_before` is not one day before the period ends");
        }

        // An export takes its thresholds as `u32` values, so no other value is genuine.
        let thresholds = [
            settings.dormant_days,
            settings.leaver_hours,
            settings.review_days,
            settings.refused_burst,
            settings.bulk_rows,
            settings.alert_days,
        ];
        if thresholds.iter().any(|threshold| u32::try_from(*threshold).is_err()) {
            return Some("a threshold is out of range");
        }

        for leaver in self.leavers.iter().flatten() {
            if leaver.returned.is_some_and(|returned_at| returned_at < leaver.left_at) {
                return Some("a return date precedes its termination date");
            }
        }

        if let Some(url) = &self.published_at
            && !is_plain_web_url(url)
        {
            return Some("the publication URL must start with https:// or http://");
        }

        let version_number = self.writ_version.strip_prefix("writ ");
        if !version_number.is_some_and(is_valid_version_number) {
            return Some("`writ_version` is not a valid version of `writ`");
        }

        None
    }

    /// Returns the earliest time at which a session affects the dormancy test.
    #[must_use]
    pub fn dormancy_window_start(&self) -> Moment {
        self.settings.period_end.plus_micros(-self.settings.dormant_days.saturating_mul(DAY_US))
    }
}

/// Returns true if `name` is one line that is neither empty nor too long.
fn is_valid_stated_name(name: &str) -> bool {
    (1..=NAME_CHARS_MAX).contains(&name.chars().count()) && name.chars().all(|c| c >= ' ')
}

/// Returns true if `url` is an HTTP or HTTPS URL without a quote.
fn is_plain_web_url(url: &str) -> bool {
    (url.starts_with("http://") || url.starts_with("https://")) && !url.contains('"')
}

/// Returns true if `version` is short and has only the characters of a version number.
fn is_valid_version_number(version: &str) -> bool {
    let is_allowed = |c: char| c.is_ascii_alphanumeric() || ".+-".contains(c);
    (1..=VERSION_BYTES_MAX).contains(&version.len()) && version.chars().all(is_allowed)
}
