//! Tracks session settings that can change the meaning of an approved statement (C4).

use std::collections::VecDeque;

use writ_model::facts::{RelationUse, SessionEffect};
use writ_model::{StatementFacts, StatementKind};

use crate::gate::PostgresDecision;
use crate::wire::frame::{self, BindParameters};

/// The settings that cannot change a statement's meaning: timeouts, planner and logging options,
/// and those that the approval is bound to. Any other setting can.
const HARMLESS_SETTINGS: [&str; 24] = [
    "application_name",
    "check_function_bodies",
    "client_encoding",
    "client_min_messages",
    "cursor_tuple_fraction",
    "default_transaction_deferrable",
    "default_transaction_isolation",
    "default_transaction_read_only",
    "deadlock_timeout",
    "effective_cache_size",
    "from_collapse_limit",
    "geqo",
    "idle_in_transaction_session_timeout",
    "idle_session_timeout",
    "join_collapse_limit",
    "lock_timeout",
    "maintenance_work_mem",
    "random_page_cost",
    "role",
    "search_path",
    "seq_page_cost",
    "statement_timeout",
    "synchronous_commit",
    "work_mem",
];
/// The prefixes of further harmless settings.
const HARMLESS_PREFIXES: [&str; 7] =
    ["cpu_", "enable_", "jit", "log_", "max_parallel_", "parallel_", "transaction_"];

/// Returns true if a setting can change the meaning of an approved statement. Custom settings
/// always can, because code reads them.
#[must_use]
pub fn can_change_sql_meaning(setting: &str) -> bool {
    let is_own = setting.contains('.');
    is_own
        || !HARMLESS_SETTINGS.contains(&setting)
            && !HARMLESS_PREFIXES.iter().any(|prefix| setting.starts_with(prefix))
}

/// Functions that return session state. A template must not depend on them.
const SESSION_STATE_FUNCTIONS: [&str; 7] = [
    "current_query",
    "current_setting",
    "currval",
    "inet_client_addr",
    "inet_client_port",
    "lastval",
    "show_all_settings",
];
/// The prefixes of the `pg_…` functions that return no session state. Most others do.
const STATELESS_FUNCTION_PREFIXES: [&str; 14] = [
    "pg_advisory_",
    "pg_char_to_encoding",
    "pg_client_encoding",
    "pg_column_size",
    "pg_encoding_to_char",
    "pg_get_",
    "pg_indexes_size",
    "pg_input_",
    "pg_notify",
    "pg_relation_size",
    "pg_size_",
    "pg_sleep",
    "pg_table_size",
    "pg_typeof",
];
/// The system relations that describe only definitions. Others expose the activity and settings of
/// sessions.
const DEFINITION_ONLY_CATALOGS: [&str; 24] = [
    "pg_attrdef",
    "pg_attribute",
    "pg_class",
    "pg_collation",
    "pg_constraint",
    "pg_database",
    "pg_depend",
    "pg_description",
    "pg_enum",
    "pg_extension",
    "pg_index",
    "pg_indexes",
    "pg_inherits",
    "pg_matviews",
    "pg_namespace",
    "pg_policies",
    "pg_policy",
    "pg_proc",
    "pg_roles",
    "pg_sequences",
    "pg_tables",
    "pg_trigger",
    "pg_type",
    "pg_views",
];

/// Returns true if a statement reads its session's settings or the activity of other sessions.
pub(crate) fn reads_session_state(facts: &StatementFacts) -> bool {
    let says = |name: &str| {
        let is_other =
            || !STATELESS_FUNCTION_PREFIXES.iter().any(|prefix| name.starts_with(prefix));
        SESSION_STATE_FUNCTIONS.contains(&name) || (name.starts_with("pg_") && is_other())
    };
    let calls = |name: &String| name.strip_prefix("pg_catalog.").is_some_and(says);
    let shows = |read: &RelationUse| {
        read.schema == "pg_catalog" && !DEFINITION_ONLY_CATALOGS.contains(&read.name.as_str())
    };
    facts.functions.iter().any(calls) || facts.reads.iter().any(shows)
}

/// The largest offset of a real time zone, in hours. PostgreSQL accepts up to a week.
const OFFSET_HOURS_MAX: u32 = 14;

/// Returns true for the name of a time zone, or an offset that a real one could have.
fn is_plausible_time_zone(value: &str) -> bool {
    let is_real = |offset: &str| {
        offset
            .split(':')
            .next()
            .and_then(|it| it.parse::<u32>().ok())
            .is_some_and(|it| it <= OFFSET_HOURS_MAX)
    };
    let mut offsets =
        value.split(|c: char| !c.is_ascii_digit() && c != ':').filter(|it| !it.is_empty());
    value.chars().all(|c| c.is_ascii_alphanumeric() || " /_+-:".contains(c))
        && offsets.next().is_none_or(is_real)
        && offsets.next().is_none()
}

fn may_depend_on_date_order(decision: &PostgresDecision, bind: Option<BindParameters<'_>>) -> bool {
    let mut values = Vec::new();
    frame::for_each_bind_value(bind.unwrap_or_default().tail, |_, value| {
        values.push(String::from_utf8_lossy(value.unwrap_or_default()).into_owned())
    });
    decision.facts.may_run_user_code(crate::ENGINE)
        || writ_postgres::may_depend_on_date_order(
            &String::from_utf8_lossy(&decision.text),
            &values,
        )
}

/// Functions of `pg_trgm` and `isn` that change comparison behaviour without a SET.
const SETTING_CHANGING_FUNCTIONS: [&str; 2] = ["set_limit", "isn_weak"];
/// The maximum number of setting statements to show to approvers. The newest are kept.
const SHOWN_SETTINGS_MAX: usize = 16;
/// The maximum length in bytes of a setting statement to show. For a longer one, only its length is
/// shown.
const TEXT_BYTES_MAX: usize = 1_024;

/// The extent to which a session's settings can change an approved statement's meaning.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum SettingChange {
    /// Not at all.
    #[default]
    None,
    /// Only for a statement that reads a date such as `01/02/03`.
    DateOrder,
    /// Only for a statement that uses dates or times.
    Time,
    /// For any statement.
    Any,
}

impl SettingChange {
    /// Classifies `text`, which changes the setting `name`.
    fn from_statement(name: &str, text: &str) -> Self {
        let values = writ_postgres::parse_constant_settings(text)
            .into_iter()
            .flatten()
            .filter(|it| it.0 == name);
        values
            .map(|it| Self::from_value(name, &it.1.join(" ")))
            .max()
            .unwrap_or_else(|| Self::from_value(name, "?"))
    }

    /// Only the values that drivers send by themselves change nothing.
    fn from_value(name: &str, value: &str) -> Self {
        let has_only =
            |known: &[&str]| value.split([' ', ',']).all(|it| it.is_empty() || known.contains(&it));
        match (name, value) {
            ("bytea_output", "hex")
            | ("extra_float_digits", "1" | "2" | "3")
            | ("standard_conforming_strings", "on")
            | ("intervalstyle", "iso_8601" | "postgres") => Self::None,
            ("timezone", _) if is_plausible_time_zone(value) => Self::None,
            ("datestyle", _) if has_only(&["iso", "mdy", "us", "default"]) => Self::None,
            ("datestyle", _) if has_only(&["iso", "dmy", "ymd"]) => Self::DateOrder,
            ("datestyle" | "intervalstyle" | "timezone", _) => Self::Time,
            _ => Self::Any,
        }
    }
}

/// How long the effect of a setting statement lasts.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum SettingLifetime {
    /// Until the end of the transaction.
    Local,
    /// For the session, unless the transaction is rolled back.
    Uncommitted,
    Session,
    /// It has ended, or may have.
    Ended,
}

#[derive(Debug)]
struct SettingStatement {
    text: Box<str>,
    /// True for a plain SET, which is safe to repeat on another connection.
    is_plain: bool,
    lifetime: SettingLifetime,
}

/// The statements in a session that changed a meaningful setting.
///
/// Approvers must see them, because the held SQL alone does not show what it does. A later
/// statement does not replace an earlier one for the same setting, because it may have failed or
/// been rolled back.
#[derive(Debug, Default)]
pub(crate) struct MeaningfulSettings {
    /// The distinct statements, ordered by their last occurrence.
    statements: VecDeque<SettingStatement>,
    /// The largest change among them.
    largest_change: SettingChange,
    /// True if older statements were dropped.
    is_truncated: bool,
    /// The statement that has the same effect as the startup parameter `TimeZone`, or nothing.
    startup_time_zone: Box<str>,
}

impl MeaningfulSettings {
    pub(crate) fn is_empty(&self) -> bool {
        self.statements.is_empty()
    }

    /// Records a forwarded statement if it changes a meaningful setting.
    #[inline]
    pub(crate) fn track_statement(&mut self, facts: &StatementFacts, text: &[u8]) {
        if !self.is_empty() {
            self.expire_settings(facts);
        }
        if !facts.settings.is_empty() || !facts.functions.is_empty() {
            self.note_setting_change(facts, text);
        }
    }

    #[cold]
    fn expire_settings(&mut self, facts: &StatementFacts) {
        if facts.session.contains(&SessionEffect::TransactionEnd) {
            self.change_lifetime(SettingLifetime::Local, SettingLifetime::Ended);
        }
        if facts.kinds.contains(&StatementKind::Discard) && facts.defines.is_empty() {
            self.change_lifetime(SettingLifetime::Session, SettingLifetime::Ended);
        }
    }

    /// Records the end of a transaction, or with `is_undone`, that any part of it was rolled back.
    pub(crate) fn end_transaction(&mut self, is_undone: bool) {
        let after = if is_undone { SettingLifetime::Ended } else { SettingLifetime::Session };
        self.change_lifetime(SettingLifetime::Uncommitted, after);
        self.change_lifetime(SettingLifetime::Local, SettingLifetime::Ended);
    }

    fn change_lifetime(&mut self, from: SettingLifetime, to: SettingLifetime) {
        self.statements.iter_mut().filter(|it| it.lifetime == from).for_each(|it| it.lifetime = to);
    }

    #[cold]
    fn note_setting_change(&mut self, facts: &StatementFacts, text: &[u8]) {
        let sets = |name: &String| {
            name.rsplit('.').next().is_some_and(|last| SETTING_CHANGING_FUNCTIONS.contains(&last))
        };
        let means = facts.settings.iter().any(|name| can_change_sql_meaning(name));
        if means || facts.functions.iter().any(sets) {
            let is_plain = facts.statements == 1 && facts.kinds.iter().eq([&StatementKind::Set]);
            let text = String::from_utf8_lossy(text);
            let changed = facts.settings.iter().filter(|name| can_change_sql_meaning(name));
            let change = match changed.map(|name| SettingChange::from_statement(name, &text)).max()
            {
                Some(change) if !facts.may_run_user_code(crate::ENGINE) => change,
                _ => SettingChange::Any,
            };
            self.largest_change = self.largest_change.max(change);
            self.push_statement(&text, is_plain && text.len() <= TEXT_BYTES_MAX);
        }
    }

    /// Adds the bind values to the statement `text`, if that was recorded last.
    pub(crate) fn note_bind_values(&mut self, text: &[u8], values: &str) {
        let text = String::from_utf8_lossy(text);
        let text = text.trim_end_matches([';', ' ', '\n']);
        if !values.is_empty() && self.statements.pop_back_if(|last| *last.text == *text).is_some() {
            self.push_statement(&format!("{text} -- with {values}"), false);
        }
    }

    /// Records a startup parameter. `text` is the SET statement with the same effect. Approvers do not
    /// see a setting that drivers send by themselves.
    pub(crate) fn note_startup_parameter(&mut self, name: &str, text: &str, is_of_drivers: bool) {
        let change = SettingChange::from_statement(&name.to_ascii_lowercase(), text);
        self.largest_change = self.largest_change.max(change);
        if name.eq_ignore_ascii_case("timezone") {
            self.startup_time_zone = text.into();
        }

        if !is_of_drivers || change != SettingChange::None {
            self.push_statement(text, change != SettingChange::Any && !text.contains('\\'));
            self.end_transaction(false);
        }
    }

    /// Returns true if a statement means the same under these settings as under the default ones.
    pub(crate) fn preserves_statement_meaning(
        &self,
        decision: &PostgresDecision,
        bind: Option<BindParameters<'_>>,
        may_use_time: impl FnOnce() -> bool,
    ) -> bool {
        match self.largest_change {
            SettingChange::None => true,
            SettingChange::DateOrder if !may_depend_on_date_order(decision, bind) => true,
            SettingChange::DateOrder | SettingChange::Time => !may_use_time(),
            SettingChange::Any => false,
        }
    }

    /// Returns true if approvers see the values of all settings.
    pub(crate) fn are_literal(&self) -> bool {
        // The value of any other statement may come from a table.
        let is_literal = |it: &SettingStatement| {
            writ_postgres::parse_constant_settings(&it.text).is_some_and(|it| !it.is_empty())
        };
        !self.is_truncated && self.statements.iter().all(is_literal)
    }

    pub(crate) fn startup_time_zone(&self) -> &str {
        &self.startup_time_zone
    }

    pub(crate) fn most_significant_change(&self) -> SettingChange {
        self.largest_change
    }

    /// Returns the plain SET statements, oldest first.
    pub(crate) fn plain_set_statements(&self) -> Vec<String> {
        self.statements.iter().filter(|it| it.is_plain).map(|it| it.text.to_string()).collect()
    }

    fn push_statement(&mut self, text: &str, is_plain: bool) {
        let text: Box<str> = match text.len() {
            0..=TEXT_BYTES_MAX => text.trim_end_matches([';', ' ', '\n']).into(),
            long => format!("-- settings changed by a statement of {long} bytes").into(),
        };
        self.statements.retain(|known| known.text != text);
        let is_local = |it: &writ_postgres::NormalizedStatement| {
            let words = it.words.to_ascii_lowercase();
            words.starts_with("set\0local\0") || words.contains("\0true\0)")
        };
        let is_local =
            writ_postgres::normalize_statements(&text).is_ok_and(|all| all.iter().any(is_local));
        let lifetime = if is_local { SettingLifetime::Local } else { SettingLifetime::Uncommitted };
        self.statements.push_back(SettingStatement { text, is_plain, lifetime });
        if self.statements.len() > SHOWN_SETTINGS_MAX {
            self.statements.pop_front();
            self.is_truncated = true;
        }
    }

    /// Returns the preamble that approvers see above a held statement.
    pub(crate) fn approver_preamble(&self) -> String {
        if self.is_empty() {
            return String::new();
        }
        let more = if self.is_truncated { writ_model::approval::OMITTED_SETTINGS_NOTE } else { "" };
        let line = |it: &SettingStatement| {
            let remark = if it.lifetime == SettingLifetime::Ended {
                "/* may no longer apply */ "
            } else {
                ""
            };
            format!("{remark}{}", it.text)
        };
        let texts: Vec<String> = self.statements.iter().map(line).collect();
        format!("{}{more}{};\n\n", writ_model::approval::SETTINGS_HEADING, texts.join(";\n"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn settings_not_known_to_be_harmless_count_as_changing_meaning() {
        for setting in
            ["bytea_output", "transform_null_equals", "extra_float_digits", "app.tenant", "log_x.n"]
        {
            assert!(can_change_sql_meaning(setting), "{setting}");
        }
        for setting in ["lock_timeout", "enable_seqscan", "search_path"] {
            assert!(!can_change_sql_meaning(setting), "{setting}");
        }
    }

    #[test]
    fn only_standard_time_settings_leave_templates_unaffected() {
        for (name, text, change) in [
            ("timezone", "SET TIME ZONE 'UTC';", SettingChange::None),
            ("datestyle", "SET datestyle TO 'ISO, MDY'", SettingChange::None),
            ("timezone", "SET timezone = 'UTC-167'", SettingChange::Time),
            ("timezone", "SET TIME ZONE 1e2", SettingChange::Time),
            ("timezone", "SELECT set_config('TimeZone', z, false) FROM t", SettingChange::Time),
            (
                "timezone",
                "SELECT set_config('TimeZone', 'Europe/Berlin', false)",
                SettingChange::None,
            ),
            (
                "timezone",
                "SET lock_timeout = 500; SET TIME ZONE INTERVAL '+05:30' HOUR TO MINUTE",
                SettingChange::None,
            ),
            ("datestyle", "SET datestyle = dmy", SettingChange::DateOrder),
            ("datestyle", "SET datestyle = 'ISO, Europe'", SettingChange::Time),
            (
                "timezone",
                r#"SELECT "set_config"('timezone', 'UTC-' || ascii('x'), false)"#,
                SettingChange::Time,
            ),
            ("extra_float_digits", "SET extra_float_digits = 3", SettingChange::None),
            ("extra_float_digits", "SET extra_float_digits = -3", SettingChange::Any),
            ("app.tenant", "SET app.tenant = utc", SettingChange::Any),
        ] {
            assert_eq!(SettingChange::from_statement(name, text), change, "{text}");
        }
    }

    #[test]
    fn system_functions_and_views_that_read_session_state_are_detected() {
        let reads = |functions: &[&str], relation: Option<&str>| {
            let read = relation.map(|name| RelationUse {
                oid: 12_000,
                schema: "pg_catalog".into(),
                name: name.into(),
                columns: [].into(),
                through_view: false,
            });
            let functions = functions.iter().map(|name| format!("pg_catalog.{name}")).collect();
            let reads = read.into_iter().collect();
            reads_session_state(&StatementFacts { functions, reads, ..StatementFacts::default() })
        };
        for name in ["current_setting", "current_query", "pg_listening_channels", "pg_cursor"] {
            assert!(reads(&[name], None), "{name}");
        }
        for name in ["pg_settings", "pg_prepared_statements", "pg_stat_activity", "pg_locks"] {
            assert!(reads(&[], Some(name)), "{name}");
        }
        assert!(!reads(&["now", "lower", "pg_get_viewdef", "pg_typeof"], Some("pg_class")));
    }
}
