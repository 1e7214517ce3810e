//! What a pack was asked for.

use serde::{Deserialize, Serialize};

use crate::framework::Framework;
use crate::leavers::Leaver;
use crate::moment::{DAY_US, Moment};
use crate::tables::Settings;

/// Statements that began so long before the end should have ended, in microseconds.
const OUTCOME_GRACE_US: i64 = DAY_US;

/// How long the number of a version is at most.
const VERSION_BYTES_MAX: usize = 40;

/// The organisation's own limits.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Limits {
    /// An account that was not used for longer is dormant, in days.
    pub dormant_days: u32,
    /// A leaver's account is shut within so many hours.
    pub leaver_hours: u32,
    /// An account is reviewed at least every so many days.
    pub review_days: u32,
    /// So many refused connections of one name within an hour are a burst.
    pub refused_burst: u32,
    /// So many rows at once are much.
    pub bulk_rows: u32,
}

impl Limits {
    /// The limits for a period.
    #[must_use]
    pub fn settings(self, period_start: Moment, period_end: Moment) -> Settings {
        Settings {
            period_start,
            period_end,
            dormant_days: self.dormant_days.into(),
            leaver_hours: self.leaver_hours.into(),
            review_days: self.review_days.into(),
            refused_burst: self.refused_burst.into(),
            bulk_rows: self.bulk_rows.into(),
            outcome_before: period_end.plus(-OUTCOME_GRACE_US),
        }
    }
}

/// All that a pack is made of beside records and checkpoints.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Setup {
    /// For which framework.
    pub framework: Framework,
    /// The period and the limits.
    pub settings: Settings,
    /// Whether texts of statements and their values are in it.
    pub with_text: bool,
    /// Who left; `None`: no list was given.
    pub leavers: Option<Vec<Leaver>>,
    /// The address at which it is to lie: FedRAMP's documents name evidence by address.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub published_at: Option<String>,
    /// When it was made.
    pub made_at: Moment,
    /// Which version of `writ` made it.
    pub made_by: String,
}

impl Setup {
    /// What is in it that no export asks for. Whoever makes a pack writes all of it, and the report repeats it.
    #[must_use]
    pub fn fault(&self) -> Option<&'static str> {
        let Settings { period_start, period_end, outcome_before, .. } = self.settings;
        let Settings { dormant_days, leaver_hours, review_days, refused_burst, bulk_rows, .. } =
            self.settings;
        let limits = [dormant_days, leaver_hours, review_days, refused_burst, bulk_rows];
        let is_version = |version: &str| {
            let is_its = |letter: char| letter.is_ascii_alphanumeric() || ".+-".contains(letter);
            (1..=VERSION_BYTES_MAX).contains(&version.len()) && version.chars().all(is_its)
        };
        let is_address = |address: &String| {
            let is_of_the_web = ["http://", "https://"].iter().any(|its| address.starts_with(its));
            is_of_the_web && !address.contains('"')
        };
        let is_back_early = |leaver: &Leaver| leaver.returned.is_some_and(|at| at < leaver.left);
        let faults = [
            (period_end <= period_start, "its period ends before it begins"),
            // With more time for statements to end, some without an outcome are not looked at.
            (
                outcome_before != period_end.plus(-OUTCOME_GRACE_US),
                "its `outcome_before` is not a day before the period ends",
            ),
            (
                limits.iter().any(|limit| u32::try_from(*limit).is_err()),
                "one of its limits is none",
            ),
            (
                self.leavers.iter().flatten().any(is_back_early),
                "a leaver comes back before they left",
            ),
            (
                !self.published_at.iter().all(is_address),
                "the address at which it is published has to begin with https://",
            ),
            (
                !self.made_by.strip_prefix("writ ").is_some_and(is_version),
                "it names no version of `writ` that made it",
            ),
        ];
        faults.into_iter().find_map(|(is_so, fault)| is_so.then_some(fault))
    }

    /// Since when sessions count for whether an account is used.
    #[must_use]
    pub fn uses_since(&self) -> Moment {
        self.settings.period_end.plus(-self.settings.dormant_days.saturating_mul(DAY_US))
    }
}
