//! The tests of client sessions.

use serde::{Deserialize, Serialize};
use writ_audit::record::SessionControls;

use super::{TestDefinition, TestFindings, TestKind, collect_findings, lists_intersect};
use crate::framework::Framework;
use crate::tables::{PopulationTables, SessionClient, SessionRow};

/// The controls on a user's session. All are NULL for other sessions. A limit of 0 means none.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[allow(missing_docs)]
pub struct SessionControlColumns {
    pub idle_timeout_seconds: Option<i64>,
    pub max_session_seconds: Option<i64>,
    /// The time by which a session that has ended exceeded its limit.
    pub overrun_seconds: Option<i64>,
    pub notice_sent: Option<bool>,
    /// The identity provider's `amr` values, separated by commas.
    pub login_methods: Option<String>,
}

impl From<&SessionControls> for SessionControlColumns {
    fn from(controls: &SessionControls) -> Self {
        let seconds = |it: u64| Some(i64::from(i32::try_from(it).unwrap_or(i32::MAX)));
        Self {
            idle_timeout_seconds: seconds(controls.idle_timeout_seconds),
            max_session_seconds: seconds(controls.max_session_seconds),
            overrun_seconds: None,
            notice_sent: Some(controls.notice_sent),
            login_methods: Some(controls.login_methods.join(",")),
        }
    }
}

impl SessionControlColumns {
    pub(crate) fn record_time_limit_overrun(&mut self, seconds: i64) {
        self.overrun_seconds =
            self.max_session_seconds.filter(|it| *it > 0).map(|limit| (seconds - limit).max(0));
    }
}

const USER_SESSION_COUNT_SQL: &str =
    "SELECT count(*) AS cases FROM sessions WHERE notice_sent IS NOT NULL";

fn find_failing_user_sessions(
    tables: &PopulationTables,
    fails: fn(&SessionControlColumns) -> bool,
) -> TestFindings {
    let is_case = |row: &SessionRow| row.controls.notice_sent.is_some();
    collect_findings(&tables.sessions, is_case, |row| {
        fails(&row.controls).then(|| row.session_id.to_string())
    })
}

/// Returns true for an MCP call that crossed no network.
fn is_local_mcp_call(client: &SessionClient) -> bool {
    &*client.application_name == "writ-mcp"
        && ["127.", "[::1]:"].iter().any(|it| client.client_address.starts_with(it))
}

pub(super) const ENCRYPTION_TEST: TestDefinition = TestDefinition {
    id: "encrypted",
    kind: TestKind::Exception,
    title: "Client connections are encrypted",
    population: "sessions",
    count_sql: "SELECT count(*) AS cases FROM sessions WHERE tls OR NOT (application_name = 'writ-mcp' AND (client_address LIKE '127.%' OR client_address LIKE '[::1]:%'))",
    sql: "SELECT session_id AS item FROM sessions WHERE tls IS NOT TRUE AND NOT (application_name = 'writ-mcp' AND (client_address LIKE '127.%' OR client_address LIKE '[::1]:%'))",
    run: |tables| {
        collect_findings(
            &tables.sessions,
            |row| row.tls == Some(true) || !is_local_mcp_call(&row.client),
            |row| (row.tls != Some(true)).then(|| row.session_id.to_string()),
        )
    },
};

pub(super) const SECOND_FACTOR_TEST: TestDefinition = TestDefinition {
    id: "second-factor",
    kind: TestKind::Exception,
    title: "Users log in with a second factor",
    population: "sessions",
    count_sql: USER_SESSION_COUNT_SQL,
    sql: "SELECT session_id AS item FROM sessions WHERE notice_sent IS NOT NULL AND NOT array_has_any(string_to_array(login_methods, ','), string_to_array('mfa', ',')) AND NOT (array_has_any(string_to_array(login_methods, ','), string_to_array('pwd,pin,fpt,face', ',')) AND array_has_any(string_to_array(login_methods, ','), string_to_array('otp,hwk,swk,sc,sms,tel', ',')))",
    run: |tables| {
        find_failing_user_sessions(tables, |it| {
            let has = |any| lists_intersect(it.login_methods.as_deref().unwrap_or_default(), any);
            !(has("mfa") || (has("pwd,pin,fpt,face") && has("otp,hwk,swk,sc,sms,tel")))
        })
    },
};

pub(super) const TIME_LIMITS_TEST: TestDefinition = TestDefinition {
    id: "session-limits",
    kind: TestKind::Exception,
    title: "User sessions end automatically",
    population: "sessions",
    count_sql: USER_SESSION_COUNT_SQL,
    sql: "SELECT session_id AS item FROM sessions WHERE idle_timeout_seconds = 0 OR max_session_seconds = 0 OR overrun_seconds > 60",
    run: |tables| {
        find_failing_user_sessions(tables, |it| {
            [it.idle_timeout_seconds, it.max_session_seconds].contains(&Some(0))
                || it.overrun_seconds > Some(60)
        })
    },
};

pub(super) const LOGIN_NOTICE_TEST: TestDefinition = TestDefinition {
    id: "login-notice",
    kind: TestKind::Exception,
    title: "Users get a notice at login",
    population: "sessions",
    count_sql: USER_SESSION_COUNT_SQL,
    sql: "SELECT session_id AS item FROM sessions WHERE notice_sent = FALSE",
    run: |tables| find_failing_user_sessions(tables, |it| it.notice_sent == Some(false)),
};

/// Returns false for a test whose control `framework` does not have. SOC 2 prescribes none of these three.
pub(crate) fn applies_to_framework(test: &TestDefinition, framework: Framework) -> bool {
    framework != Framework::Soc2
        || ![SECOND_FACTOR_TEST.id, TIME_LIMITS_TEST.id, LOGIN_NOTICE_TEST.id].contains(&test.id)
}
