//! A session's settings. Only a short list is supported. DataFusion's own settings are excluded,
//! because its limits apply to all sessions.

use std::collections::BTreeMap;
use std::time::Duration;

use datafusion::error::Result;
use writ_lake_pg_dialect::SettingChange;
use writ_lake_pg_dialect::error::{
    INVALID_VALUE, UNDEFINED_OBJECT, pg_error, quote_for_error, unsupported,
};
use writ_lake_pg_dialect::values::PgTimeZone;
use writ_lake_pg_dialect::values::text::parse_bool;
use writ_lake_pg_dialect::values::time::HOUR;
use writ_model::sqlstate::{REFUSED, SqlState, TOO_LARGE};

/// The isolation levels. With the last two, all statements of a transaction see the snapshot of its
/// first.
pub(super) const ISOLATION_LEVELS: [&str; 4] =
    ["read uncommitted", "read committed", "repeatable read", "serializable"];
/// The maximum length of a name or value, in bytes.
const VALUE_BYTES_MAX: usize = 1_024;
/// The maximum number of custom settings (names with a dot) in a session.
const CUSTOM_SETTINGS_MAX: usize = 64;
/// The overhead of a map entry in addition to its name and value, in bytes.
const ENTRY_OVERHEAD_BYTES: usize = 128;
/// PostgreSQL's units of time, in milliseconds.
const TIME_UNITS_MS: [(&str, f64); 7] =
    [("d", 864e5), ("h", 36e5), ("min", 6e4), ("s", 1e3), ("ms", 1.0), ("", 1.0), ("us", 1e-3)];

/// The values that a setting accepts.
#[derive(Clone, Copy)]
enum SettingRule {
    Fixed,
    /// Only the default, or one of these spellings that are treated as the default. Results would
    /// not honor any other value.
    Only(&'static [&'static str]),
    OneOf(&'static [&'static str]),
    /// Any value. The setting has no effect in the lake.
    Any,
    Zone,
    Time,
}

/// The supported settings, as (name, default, rule, is reported to clients).
const SETTING_DEFINITIONS: [(&str, &str, SettingRule, bool); 34] = [
    ("application_name", "", SettingRule::Any, true),
    ("bytea_output", "hex", SettingRule::Only(&[]), false),
    (
        "client_encoding",
        "UTF8",
        SettingRule::Only(&["utf-8", "'utf-8'", "unicode", "sql_ascii"]),
        true,
    ),
    ("client_min_messages", "notice", SettingRule::Any, false),
    ("DateStyle", "ISO, MDY", SettingRule::Only(&["iso", "mdy", "iso,mdy"]), true),
    ("default_table_access_method", "heap", SettingRule::Fixed, false),
    (
        "default_transaction_isolation",
        "read committed",
        SettingRule::OneOf(&ISOLATION_LEVELS),
        false,
    ),
    ("default_transaction_read_only", "on", SettingRule::Only(&["off", "true", "false"]), true),
    ("extra_float_digits", "1", SettingRule::OneOf(&["1", "2", "3"]), false),
    ("idle_in_transaction_session_timeout", "0", SettingRule::Time, false),
    ("in_hot_standby", "off", SettingRule::Fixed, true),
    ("integer_datetimes", "on", SettingRule::Fixed, true),
    ("IntervalStyle", "postgres", SettingRule::Only(&[]), true),
    ("is_superuser", "off", SettingRule::Fixed, true),
    ("jit", "off", SettingRule::Any, false),
    ("lc_collate", "C", SettingRule::Fixed, false),
    ("lc_ctype", "C.UTF-8", SettingRule::Fixed, false),
    ("lc_monetary", "C", SettingRule::Only(&[]), false),
    ("lc_numeric", "C", SettingRule::Only(&[]), false),
    ("lc_time", "C", SettingRule::Only(&[]), false),
    ("lock_timeout", "0", SettingRule::Time, false),
    ("max_identifier_length", "63", SettingRule::Fixed, false),
    ("max_index_keys", "32", SettingRule::Fixed, false),
    ("role", "none", SettingRule::Only(&[]), false),
    ("row_security", "on", SettingRule::Any, false),
    ("search_path", "\"$user\", public", SettingRule::Any, false),
    ("server_encoding", "UTF8", SettingRule::Fixed, true),
    ("server_version", "17.0", SettingRule::Fixed, true),
    ("server_version_num", "170000", SettingRule::Fixed, false),
    ("standard_conforming_strings", "on", SettingRule::Only(&["true"]), true),
    ("statement_timeout", "0", SettingRule::Time, false),
    ("TimeZone", "UTC", SettingRule::Zone, true),
    ("transaction_isolation", "read committed", SettingRule::OneOf(&ISOLATION_LEVELS), false),
    ("transaction_read_only", "on", SettingRule::Only(&["off", "true", "false"]), false),
];

fn find_setting_definition(name: &str) -> Option<(&'static str, &'static str, SettingRule, bool)> {
    SETTING_DEFINITIONS.into_iter().find(|(its, ..)| its.eq_ignore_ascii_case(name))
}

/// Returns a setting's name in PostgreSQL's canonical spelling.
pub(super) fn canonical_name(name: &str) -> &str {
    find_setting_definition(name).map_or(name, |(name, ..)| name)
}

/// The settings that were set, keyed by their [`canonical_name`] names.
#[derive(Debug, Clone, Default)]
pub(super) struct SessionSettings {
    /// The values from the startup message, which `RESET` restores.
    startup: BTreeMap<String, String>,
    session: BTreeMap<String, String>,
    /// The values that last until the transaction ends.
    local: BTreeMap<String, String>,
}

impl SessionSettings {
    /// Applies the client's startup parameters. Unsupported ones are ignored, because the client is
    /// told the effective values. An invalid time zone or timeout is an error.
    pub(super) fn new(parameters: &BTreeMap<String, String>) -> Result<Self> {
        // `options` holds settings as `-c name=value` or `--name=value`.
        let options = parameters.get("options").map_or("", String::as_str).replace("-c ", "-c");
        let mut assignments = Vec::new();
        for option in options.split_whitespace() {
            if let Some(assignment) = option.strip_prefix("-c").or(option.strip_prefix("--"))
                && let Some((name, value)) = assignment.split_once('=')
            {
                assignments.push((name, value));
            }
        }

        // Other parameters are applied later, and so take precedence over `options`.
        for (name, value) in parameters {
            assignments.push((name.as_str(), value.as_str()));
        }

        let mut settings = Self::default();
        for (name, value) in assignments {
            let must_be_valid = matches!(
                find_setting_definition(name),
                Some((_, _, SettingRule::Zone | SettingRule::Time, _))
            );
            let change = SettingChange {
                name: name.to_owned(),
                value: Some(value.to_owned()),
                is_local: false,
            };

            let outcome = settings.set(&change);
            if must_be_valid {
                outcome?;
            }

            // `RESET` returns to the startup values.
            settings.startup = settings.session.clone();
        }

        Ok(settings)
    }

    pub(super) fn get(&self, name: &str) -> &str {
        match self.local.get(name).or(self.session.get(name)) {
            Some(value) => value,
            None if name == "transaction_isolation" => self.get("default_transaction_isolation"),
            None => find_setting_definition(name).map_or("", |(_, default, ..)| default),
        }
    }

    pub(super) fn all(&self) -> Vec<(String, String)> {
        let own = self
            .session
            .keys()
            .chain(self.local.keys().filter(|name| !self.session.contains_key(*name)))
            .filter(|name| name.contains('.'));
        SETTING_DEFINITIONS
            .iter()
            .map(|(name, ..)| *name)
            .chain(own.map(String::as_str))
            .map(|name| (name.to_owned(), self.get(name).to_owned()))
            .collect()
    }

    /// Returns the approximate size of a copy in bytes, including shadowed values.
    pub(super) fn size_bytes(&self) -> usize {
        let Self { startup, session, local } = self;
        let all = [startup, session, local].into_iter().flatten();
        size_of::<Self>()
            + all
                .map(|(name, value)| ENTRY_OVERHEAD_BYTES + name.len() + value.len())
                .sum::<usize>()
    }

    /// Returns the settings that are reported to clients with `ParameterStatus`.
    pub(super) fn parameter_status_settings(&self) -> impl Iterator<Item = (&'static str, &str)> {
        SETTING_DEFINITIONS
            .into_iter()
            .filter(|(.., is_reported)| *is_reported)
            .map(|(name, ..)| (name, self.get(name)))
    }

    pub(super) fn zone(&self) -> PgTimeZone {
        PgTimeZone::from_setting(self.get("TimeZone")).unwrap_or(PgTimeZone::UTC)
    }

    pub(super) fn statement_timeout(&self) -> Option<Duration> {
        parse_duration_ms(self.get("statement_timeout"))
            .filter(|ms| *ms > 0)
            .map(Duration::from_millis)
    }

    /// Returns true if all statements of a transaction see the same snapshot.
    pub(super) fn is_repeatable_read(&self) -> bool {
        ISOLATION_LEVELS[2..].contains(&self.get("transaction_isolation"))
    }

    /// Applies `SET` or `RESET` to one setting. Fails if the name or the value is not allowed.
    pub(super) fn set(&mut self, change: &SettingChange) -> Result<()> {
        let name = canonical_name(&change.name.to_lowercase()).to_owned();
        let (default, rule) = Self::default_and_rule(&name)?;

        // A change without a value restores the startup value, or else the default.
        let value = match &change.value {
            Some(value) => value.as_str(),
            None => self.startup.get(&name).map_or(default, String::as_str),
        };
        self.check_room_for_setting(&name, value)?;
        let normalized = validate_and_normalize_value(&name, value, default, rule)?;

        // The isolation level lasts only for the current transaction, even without `LOCAL`.
        if change.is_local || name == "transaction_isolation" {
            self.local.insert(name, normalized);
        } else {
            self.local.remove(&name);
            self.session.insert(name, normalized);
        }
        Ok(())
    }

    /// Returns a setting's default and the rule for its values. Fails if the name is not allowed.
    fn default_and_rule(name: &str) -> Result<(&'static str, SettingRule)> {
        match find_setting_definition(name) {
            Some((_, default, rule, _)) => Ok((default, rule)),
            None if name.starts_with("datafusion.") => {
                let message = "DataFusion settings apply to all sessions and cannot be changed";
                Err(pg_error(REFUSED, message))
            }
            // Any other name with a dot is a custom setting, which accepts every value.
            None if name.contains('.') => Ok(("", SettingRule::Any)),
            None => {
                let message = format!(
                    "unrecognized configuration parameter {}; SHOW ALL lists the lake's parameters",
                    quote_for_error(name)
                );
                Err(pg_error(UNDEFINED_OBJECT, message))
            }
        }
    }

    /// Refuses a setting that would exceed the limits on the memory of a session's settings.
    fn check_room_for_setting(&self, name: &str, value: &str) -> Result<()> {
        let is_custom = find_setting_definition(name).is_none();
        let is_full = [&self.session, &self.local].into_iter().any(|values| {
            let custom_count = values.keys().filter(|known| known.contains('.')).count();
            custom_count >= CUSTOM_SETTINGS_MAX && !values.contains_key(name)
        });
        let is_too_long = name.len() > VALUE_BYTES_MAX || value.len() > VALUE_BYTES_MAX;
        if is_too_long || (is_custom && is_full) {
            let message = format!(
                "a session may have at most {CUSTOM_SETTINGS_MAX} custom settings, and a name or value at most {VALUE_BYTES_MAX} bytes"
            );
            return Err(pg_error(TOO_LARGE, message));
        }
        Ok(())
    }

    pub(super) fn reset_to_startup_values(&mut self) {
        self.session = self.startup.clone();
        self.local.retain(|name, _| name == "transaction_isolation");
    }

    /// Discards the transaction-local values after a commit.
    pub(super) fn discard_transaction_local_values(&mut self) {
        self.local.clear();
    }
}

/// Validates a value and returns it as `SHOW` prints it.
fn validate_and_normalize_value(
    name: &str,
    value: &str,
    default: &str,
    rule: SettingRule,
) -> Result<String> {
    let invalid = |hint: &str| {
        let quoted = quote_for_error(value);
        let message =
            format!("invalid value for parameter \"{name}\": {quoted}; write it as {hint}");
        pg_error(INVALID_VALUE, message)
    };
    let equals_value = |candidate: &&str| candidate.eq_ignore_ascii_case(value);

    match rule {
        SettingRule::Fixed => {
            Err(pg_error(SqlState("55P02"), format!("parameter \"{name}\" cannot be changed")))
        }
        SettingRule::Only(synonyms) => {
            // The value must be the default, or a spelling that is treated as the default.
            let is_same_bool =
                parse_bool(value).is_some_and(|truth| Some(truth) == parse_bool(default));
            if equals_value(&default) || synonyms.iter().any(equals_value) || is_same_bool {
                Ok(default.to_owned())
            } else {
                Err(unsupported(format!("{name} values other than {default}")))
            }
        }
        SettingRule::OneOf(choices) => match choices.iter().copied().find(equals_value) {
            Some(choice) => Ok(choice.to_owned()),
            None => Err(invalid(&format!("one of: {}", choices.join(", ")))),
        },
        SettingRule::Any => Ok(value.to_owned()),
        SettingRule::Zone => {
            normalize_time_zone(value).ok_or_else(|| invalid("'Europe/Berlin' or 'UTC'"))
        }
        SettingRule::Time => {
            let ms = parse_duration_ms(value).ok_or_else(|| invalid("'30s' or '2min'"))?;
            Ok(format_duration_ms(ms))
        }
    }
}

/// Formats a duration in the largest unit that expresses it exactly. Zero has no unit.
fn format_duration_ms(ms: u64) -> String {
    let exact_unit = TIME_UNITS_MS
        .iter()
        .find(|(_, unit_ms)| ms > 0 && ms.is_multiple_of((*unit_ms as u64).max(1)));
    match exact_unit {
        Some((unit, unit_ms)) => format!("{}{unit}", ms / *unit_ms as u64),
        None => "0".to_owned(),
    }
}

/// Normalizes a `TimeZone` value. A number is an offset in hours ahead of UTC.
fn normalize_time_zone(value: &str) -> Option<String> {
    if let Ok(hours) = value.parse::<f64>() {
        let ahead = Some(hours)
            .filter(|hours| hours.abs() < 16.0)
            .map(|hours| (hours * HOUR as f64) as i64)?;
        let short = |ahead| {
            if ahead == 0 {
                "+00".to_owned()
            } else {
                PgTimeZone::Fixed(ahead).datafusion_name().trim_end_matches(":00").to_owned()
            }
        };
        return Some(format!("<{}>{}", short(ahead), short(-ahead)));
    }

    PgTimeZone::from_setting(value).map(|zone| {
        if let PgTimeZone::Named(known) = zone {
            known.name().to_owned()
        } else {
            value.to_uppercase()
        }
    })
}

/// Parses a duration into whole milliseconds. A non-zero duration gives at least 1.
fn parse_duration_ms(value: &str) -> Option<u64> {
    let number = value.trim().trim_end_matches(char::is_alphabetic);
    let (_, length) =
        TIME_UNITS_MS.iter().find(|(unit, _)| value.trim().strip_prefix(number) == Some(unit))?;
    let ms = Some(number.trim().parse::<f64>().ok()? * length)
        .filter(|ms| (0.0..=f64::from(i32::MAX)).contains(ms))?;
    Some((ms.round() as u64).max(u64::from(ms > 0.0)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn durations_are_parsed_like_postgresql() {
        let inputs = ["300", "1.5s", "2 min", "1h", "10us", "0", "soon", "-1", "1 S"];
        let read = [300, 1_500, 120_000, 3_600_000, 1, 0].map(Some).into_iter().chain([None; 3]);
        assert_eq!(inputs.map(parse_duration_ms).to_vec(), read.collect::<Vec<_>>());
    }
}
