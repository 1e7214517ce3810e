//! The audit tests, each implemented in SQL and in Rust so that results can be reproduced without a database.
//! `tests/packs/known.rs` checks them against known answers.

mod lists;
pub(crate) mod oversight;
mod sequences;
pub mod sessions;

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::sync::LazyLock;

use serde::{Deserialize, Serialize};

use crate::moment::{DAY_US, Moment};
use crate::tables::{
    AccessRow, AccountRow, ApprovalRow, PopulationTables, ServerDay, StatementRow,
};

/// The kind of test, which determines how its items are interpreted.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum TestKind {
    /// Tests whether the audit log can be relied on.
    Completeness,
    /// Tests a control. Each item is an exception.
    Exception,
    /// Lists items for a reviewer, and neither passes nor fails.
    Review,
}

/// The definition of a test.
#[derive(Debug)]
pub struct TestDefinition {
    /// The test's stable identifier.
    pub id: &'static str,
    /// The kind of test, which determines how its items are interpreted.
    pub kind: TestKind,
    /// The expectation tested, or the subject of a review list.
    pub title: &'static str,
    /// The table that the test reads.
    pub population: &'static str,
    /// SQL that counts the population. An empty population does not pass.
    pub count_sql: &'static str,
    /// SQL that returns one row per item found.
    pub sql: &'static str,
    run: fn(&PopulationTables) -> TestFindings,
}

/// The raw result of a test.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize)]
pub struct TestFindings {
    /// The population size.
    pub cases: u64,
    /// The identifiers of the items found.
    pub items: BTreeSet<String>,
}

/// The report's description of a test, from `data/documents/tests.json`.
#[derive(Debug, Clone, Copy, Default, Deserialize)]
pub struct TestDescription {
    /// The kind of row that the test counts, as a plural noun.
    pub population: &'static str,
    /// The test performed.
    pub procedure: &'static str,
    /// What went wrong in each item found. A review list has none.
    pub finding: Option<&'static str>,
}

static DESCRIPTIONS: LazyLock<BTreeMap<&str, TestDescription>> = LazyLock::new(|| {
    serde_json::from_str(include_str!("../../data/documents/tests.json")).unwrap_or_default()
});

impl TestDefinition {
    /// Returns the population and the procedure in words.
    #[must_use]
    pub fn description(&self) -> TestDescription {
        DESCRIPTIONS.get(self.id).copied().unwrap_or_default()
    }

    /// Runs the test.
    #[must_use]
    pub fn run(&self, tables: &PopulationTables) -> TestFindings {
        (self.run)(tables)
    }
}

/// The tests that need a termination list.
pub const LEAVER_TESTS: [&str; 2] = ["leaver-disabled", "leaver-silent"];

/// The kind of account change that break-glass access makes.
pub(crate) const EMERGENCY_ACCESS: &str = "emergency_access";

/// Counts the rows that satisfy `is_case` and collects their items.
fn collect_findings<'t, R: 't>(
    rows: impl IntoIterator<Item = &'t R>,
    is_case: impl Fn(&R) -> bool,
    item: impl Fn(&R) -> Option<String>,
) -> TestFindings {
    let mut found = TestFindings::default();
    for row in rows.into_iter().filter(|row| is_case(row)) {
        found.cases += 1;
        found.items.extend(item(row));
    }
    found
}

/// Returns true if two comma-separated lists have a common member.
fn lists_intersect(one: &str, other: &str) -> bool {
    one.split(',').any(|member| other.split(',').any(|its| its == member))
}

fn was_forwarded_to_database(row: &StatementRow) -> bool {
    &*row.effect == "forwarded"
}

pub(crate) fn passed_in_observe_mode(row: &StatementRow) -> bool {
    was_forwarded_to_database(row) && lists_intersect(&row.rules, "observe.hold,observe.refusal")
}

pub(crate) fn is_unmasked_read(row: &AccessRow) -> bool {
    &*row.effect == "forwarded" && row.tag.is_some() && !row.masked
}

fn is_account_enabled(row: &AccountRow) -> bool {
    &*row.state_at_end == "enabled"
}

/// Returns true if the server's count can be compared with the edges' count.
pub(crate) fn has_comparable_session_counts(row: &ServerDay) -> bool {
    row.counter_reset == Some(false) && row.counted_by_server >= row.opened_by_edges
}

pub(crate) fn database_day_label(row: &ServerDay) -> String {
    format!("{} {}", row.database, row.day)
}

fn statement_id(row: &StatementRow) -> String {
    row.statement_id.to_string()
}

fn check_held_until_approved(tables: &PopulationTables) -> TestFindings {
    let granted: HashMap<&str, Option<Moment>> =
        tables.approvals.iter().map(|a| (&*a.approval_id, a.granted_at)).collect();
    let before = |row: &StatementRow| {
        let approval = row.approval_id.as_deref().and_then(|id| granted.get(id).copied());
        approval.flatten().is_some_and(|granted| granted <= row.time)
    };
    let item = |row: &StatementRow| {
        (was_forwarded_to_database(row) && !before(row)).then(|| statement_id(row))
    };
    collect_findings(&tables.statements, |row| &*row.decision == "hold", item)
}

fn check_independent_approval(tables: &PopulationTables) -> TestFindings {
    let is_case = |it: &ApprovalRow| it.granted_at.is_some() && !it.confirmation_only;
    collect_findings(&tables.approvals, is_case, |row| {
        let approvers = row.approved_by.as_deref().unwrap_or_default();
        let requesters = format!("{},{}", row.actor_user, row.on_behalf_of);
        (approvers.is_empty() || lists_intersect(approvers, &requesters))
            .then(|| row.approval_id.to_string())
    })
}

/// All tests. Completeness tests come first because the others depend on them.
pub const CHECKS: &[TestDefinition] = &[
    TestDefinition {
        id: "nothing-lost",
        kind: TestKind::Completeness,
        title: "No audit records were lost",
        population: "streams",
        count_sql: "SELECT count(*) AS cases FROM streams",
        sql: "SELECT source AS item FROM streams WHERE lost > 0 OR records <> last_seq - first_seq + 1",
        run: |tables| {
            collect_findings(
                &tables.streams,
                |_| true,
                |row| {
                    let dense = row.records + row.first_seq == row.last_seq + 1;
                    (row.lost > 0 || !dense).then(|| row.source.to_string())
                },
            )
        },
    },
    TestDefinition {
        id: "nothing-late",
        kind: TestKind::Completeness,
        title: "Every gateway reported through the end of the period",
        population: "streams",
        count_sql: "SELECT count(*) AS cases FROM streams WHERE reaches_period_end IS NOT NULL",
        sql: "SELECT source AS item FROM streams WHERE reaches_period_end = FALSE",
        run: |tables| {
            let is_edge = |row: &crate::tables::StreamRow| row.reaches_period_end.is_some();
            let late = |row: &crate::tables::StreamRow| row.reaches_period_end == Some(false);
            collect_findings(&tables.streams, is_edge, |row| {
                late(row).then(|| row.source.to_string())
            })
        },
    },
    TestDefinition {
        id: "outcome-known",
        kind: TestKind::Completeness,
        title: "Every statement has a recorded outcome",
        population: "statements",
        count_sql: "SELECT count(*) AS cases FROM statements st CROSS JOIN settings s WHERE st.effect = 'forwarded' AND st.time < s.outcome_before",
        sql: "SELECT st.statement_id AS item FROM statements st CROSS JOIN settings s WHERE st.effect = 'forwarded' AND st.ended_at IS NULL AND st.time < s.outcome_before",
        run: |tables| {
            let before = tables.settings.outcome_before;
            let is_case = |row: &StatementRow| was_forwarded_to_database(row) && row.time < before;
            collect_findings(&tables.statements, is_case, |row| {
                row.ended_at.is_none().then(|| statement_id(row))
            })
        },
    },
    TestDefinition {
        id: "nobody-went-around",
        kind: TestKind::Completeness,
        title: "No connections bypassed Writ",
        population: "server_sessions",
        count_sql: "SELECT count(*) AS cases FROM server_sessions WHERE counter_reset = FALSE AND counted_by_server >= opened_by_edges",
        sql: "SELECT database || ' ' || day AS item FROM server_sessions WHERE counter_reset = FALSE AND counted_by_server > opened_by_edges",
        run: |tables| {
            let more = |row: &ServerDay| row.counted_by_server > row.opened_by_edges;
            collect_findings(&tables.server_sessions, has_comparable_session_counts, |row| {
                more(row).then(|| database_day_label(row))
            })
        },
    },
    TestDefinition {
        id: "server-count-usable",
        kind: TestKind::Completeness,
        title: "Connection counters are reliable for every day",
        population: "server_sessions",
        count_sql: "SELECT count(*) AS cases FROM server_sessions",
        sql: "SELECT database || ' ' || day AS item FROM server_sessions WHERE counter_reset IS NOT FALSE OR counted_by_server < opened_by_edges",
        run: |tables| {
            collect_findings(
                &tables.server_sessions,
                |_| true,
                |row| (!has_comparable_session_counts(row)).then(|| database_day_label(row)),
            )
        },
    },
    TestDefinition {
        id: "denied-stays-denied",
        kind: TestKind::Exception,
        title: "Denied statements did not run",
        population: "statements",
        count_sql: "SELECT count(*) AS cases FROM statements WHERE decision = 'deny'",
        sql: "SELECT statement_id AS item FROM statements WHERE decision = 'deny' AND effect = 'forwarded'",
        run: |tables| {
            let denied = |row: &StatementRow| &*row.decision == "deny";
            collect_findings(&tables.statements, denied, |row| {
                was_forwarded_to_database(row).then(|| statement_id(row))
            })
        },
    },
    TestDefinition {
        id: "held-until-approved",
        kind: TestKind::Exception,
        title: "Approval is obtained before execution",
        population: "statements",
        count_sql: "SELECT count(*) AS cases FROM statements WHERE decision = 'hold'",
        sql: "SELECT st.statement_id AS item FROM statements st LEFT JOIN approvals a ON a.approval_id = st.approval_id WHERE st.decision = 'hold' AND st.effect = 'forwarded' AND (a.granted_at IS NULL OR a.granted_at > st.time)",
        run: check_held_until_approved,
    },
    TestDefinition {
        id: "observe-mode",
        kind: TestKind::Exception,
        title: "Approval rules are enforced, and not only observed",
        population: "statements",
        count_sql: "SELECT count(*) AS cases FROM statements WHERE effect = 'forwarded' AND array_has_any(string_to_array(rules, ','), string_to_array('observe.hold,observe.refusal', ','))",
        sql: "SELECT statement_id AS item FROM statements WHERE effect = 'forwarded' AND array_has_any(string_to_array(rules, ','), string_to_array('observe.hold,observe.refusal', ','))",
        run: |tables| {
            collect_findings(&tables.statements, passed_in_observe_mode, |row| {
                Some(row.statement_id.to_string())
            })
        },
    },
    TestDefinition {
        id: "four-eyes",
        kind: TestKind::Exception,
        title: "Approvers are independent of requesters",
        population: "approvals",
        count_sql: "SELECT count(*) AS cases FROM approvals WHERE granted_at IS NOT NULL AND confirmation_only IS NOT TRUE",
        sql: "SELECT approval_id AS item FROM approvals WHERE granted_at IS NOT NULL AND confirmation_only IS NOT TRUE AND (coalesce(approved_by, '') = '' OR array_has_any(string_to_array(approved_by, ','), string_to_array(actor_user || ',' || coalesce(on_behalf_of, ''), ',')))",
        run: check_independent_approval,
    },
    TestDefinition {
        id: "ran-as-approved",
        kind: TestKind::Exception,
        title: "Statements ran exactly as approved",
        population: "approval_uses",
        count_sql: "SELECT count(*) AS cases FROM approval_uses",
        sql: "SELECT DISTINCT approval_id || ' ' || session_id AS item FROM approval_uses WHERE coalesce(approved_digest, '') <> coalesce(used_digest, '')",
        run: |tables| {
            collect_findings(
                &tables.approval_uses,
                |_| true,
                |row| {
                    let differs = row.approved_digest != row.used_digest;
                    differs.then(|| format!("{} {}", row.approval_id, row.session_id))
                },
            )
        },
    },
    TestDefinition {
        id: "destruction-approved",
        kind: TestKind::Exception,
        title: "Destructive changes in protected environments are approved, or made by the schema's owner",
        population: "statements",
        count_sql: "SELECT count(*) AS cases FROM statements WHERE protected AND effect = 'forwarded' AND array_has_any(string_to_array(statement_kinds, ','), string_to_array('drop,truncate,alter', ',')) AND NOT (actor_kind = 'service' AND decision = 'allow' AND coalesce(approval_id, '') = '' AND NOT array_has_any(string_to_array(statement_kinds, ','), string_to_array('drop,alter', ','))) AND NOT array_has_any(string_to_array(coalesce(rules, ''), ','), string_to_array('schema-owner', ','))",
        sql: "SELECT statement_id AS item FROM statements WHERE protected AND effect = 'forwarded' AND coalesce(approval_id, '') = '' AND array_has_any(string_to_array(statement_kinds, ','), string_to_array('drop,truncate,alter', ',')) AND NOT (actor_kind = 'service' AND decision = 'allow' AND coalesce(approval_id, '') = '' AND NOT array_has_any(string_to_array(statement_kinds, ','), string_to_array('drop,alter', ','))) AND NOT array_has_any(string_to_array(coalesce(rules, ''), ','), string_to_array('schema-owner', ','))",
        run: |tables| {
            let is_case = |row: &StatementRow| {
                row.protected
                    && was_forwarded_to_database(row)
                    && lists_intersect(&row.statement_kinds, "drop,truncate,alter")
                    && !lists::is_exempt_truncate(row)
                    && !lists_intersect(&row.rules, "schema-owner")
            };
            let unapproved =
                |row: &StatementRow| row.approval_id.as_deref().unwrap_or_default().is_empty();
            collect_findings(&tables.statements, is_case, |row| {
                unapproved(row).then(|| statement_id(row))
            })
        },
    },
    TestDefinition {
        id: "leaver-disabled",
        kind: TestKind::Exception,
        title: "Terminated users are disabled on time",
        population: "accounts",
        count_sql: "SELECT count(*) AS cases FROM accounts WHERE left_at IS NOT NULL",
        sql: "SELECT a.principal AS item FROM accounts a CROSS JOIN settings s WHERE a.left_at IS NOT NULL AND (a.disabled_at IS NULL OR a.hours_to_disable > s.leaver_hours)",
        run: |tables| {
            let hours = tables.settings.leaver_hours;
            collect_findings(
                &tables.accounts,
                |row| row.left_at.is_some(),
                |row| {
                    let late = row.disabled_at.is_none()
                        || row.hours_to_disable.is_some_and(|taken| taken > hours);
                    late.then(|| row.principal.to_string())
                },
            )
        },
    },
    TestDefinition {
        id: "leaver-silent",
        kind: TestKind::Exception,
        title: "Terminated users did not connect",
        population: "accounts",
        count_sql: "SELECT count(*) AS cases FROM accounts WHERE left_at IS NOT NULL",
        sql: "SELECT principal AS item FROM accounts WHERE sessions_after_leaving > 0",
        run: |tables| {
            collect_findings(
                &tables.accounts,
                |row| row.left_at.is_some(),
                |row| (row.sessions_after_leaving > 0).then(|| row.principal.to_string()),
            )
        },
    },
    TestDefinition {
        id: "dormant",
        kind: TestKind::Exception,
        title: "Enabled accounts are not dormant",
        population: "accounts",
        count_sql: "SELECT count(*) AS cases FROM accounts WHERE state_at_end = 'enabled'",
        sql: "SELECT a.principal AS item FROM accounts a CROSS JOIN settings s WHERE a.state_at_end = 'enabled' AND coalesce(a.idle_days, 999999) > s.dormant_days",
        run: |tables| {
            let days = tables.settings.dormant_days;
            collect_findings(&tables.accounts, is_account_enabled, |row| {
                let unused = row.idle_days.is_none_or(|idle| idle > days);
                unused.then(|| row.principal.to_string())
            })
        },
    },
    TestDefinition {
        id: "reviewed",
        kind: TestKind::Exception,
        title: "Accounts are reviewed periodically",
        population: "accounts",
        count_sql: "SELECT count(*) AS cases FROM accounts a CROSS JOIN settings s WHERE a.state_at_end = 'enabled' AND epoch_us(s.period_end) - epoch_us(a.added_at) >= (s.review_days + 1) * 86400000000",
        sql: "SELECT a.principal AS item FROM accounts a CROSS JOIN settings s WHERE a.state_at_end = 'enabled' AND coalesce(a.review_age_days, 999999) > s.review_days",
        run: |tables| {
            let days = tables.settings.review_days;
            // An account younger than the interval is not due yet, so it is no evidence of a review.
            let age_days =
                |row: &AccountRow| tables.settings.period_end.micros_since(row.added_at) / DAY_US;
            collect_findings(
                &tables.accounts,
                |row| is_account_enabled(row) && age_days(row) > days,
                |row| {
                    let overdue = row.review_age_days.is_none_or(|age| age > days);
                    overdue.then(|| row.principal.to_string())
                },
            )
        },
    },
    TestDefinition {
        id: "agent-sponsored",
        kind: TestKind::Exception,
        title: "Every AI agent has a named sponsor",
        population: "accounts",
        count_sql: "SELECT count(*) AS cases FROM accounts WHERE kind = 'agent'",
        sql: "SELECT principal AS item FROM accounts WHERE kind = 'agent' AND coalesce(on_behalf_of, '') = ''",
        run: |tables| {
            collect_findings(
                &tables.accounts,
                |row| &*row.kind == "agent",
                |row| row.on_behalf_of.is_empty().then(|| row.principal.to_string()),
            )
        },
    },
    TestDefinition {
        id: "self-granted",
        kind: TestKind::Exception,
        title: "Users did not change their own access without approval",
        population: "account_changes",
        count_sql: "SELECT count(*) AS cases FROM account_changes",
        sql: "SELECT CAST(event_seq AS varchar) AS item FROM account_changes WHERE actor = subject AND approval_id = '' AND kind NOT IN ('emergency_access', 'access_revoked')",
        run: |tables| {
            collect_findings(
                &tables.account_changes,
                |_| true,
                |row| {
                    // `break-glass` lists emergency access, and users may give up their own access.
                    let is_exempt = matches!(&*row.kind, EMERGENCY_ACCESS | "access_revoked")
                        || !row.approval_id.is_empty();
                    (row.actor == row.subject && !is_exempt).then(|| row.event_seq.to_string())
                },
            )
        },
    },
    TestDefinition {
        id: "named-actor",
        kind: TestKind::Exception,
        title: "Every statement is attributed to an account",
        population: "statements",
        count_sql: "SELECT count(*) AS cases FROM statements WHERE effect = 'forwarded'",
        sql: "SELECT statement_id AS item FROM statements WHERE effect = 'forwarded' AND coalesce(actor_user, '') = ''",
        run: |tables| {
            let nobody =
                |row: &StatementRow| row.actor_user.as_deref().unwrap_or_default().is_empty();
            collect_findings(&tables.statements, was_forwarded_to_database, |row| {
                nobody(row).then(|| statement_id(row))
            })
        },
    },
    sessions::ENCRYPTION_TEST,
    sessions::SECOND_FACTOR_TEST,
    sessions::TIME_LIMITS_TEST,
    sessions::LOGIN_NOTICE_TEST,
    oversight::TICKETS,
    oversight::DEPLOYMENT_APPROVALS,
    oversight::DEPLOYMENT_LIMITS,
    oversight::REVIEW_DEADLINES,
    oversight::INDEPENDENT_REVIEWS,
    oversight::DETECTION_RUNS,
    oversight::ALERT_DEADLINES,
    oversight::INDEPENDENT_CLOSURES,
    lists::UNMASKED_READS,
    lists::EMERGENCY_USES,
    lists::LOCALLY_CONFIRMED_KEYS,
    lists::RULES_THEN_DATA,
    lists::MANUAL_CHANGES,
    lists::EXEMPT_DESTRUCTION,
    lists::BULK_READS,
    lists::FAILED_LOGINS,
    lists::DIRECT_LOGINS,
    lists::REFUSED_COMMANDS,
    lists::LOG_READERS,
    lists::CRYPTOGRAPHY,
];

/// Returns a test's SQL file: the title, the population query and the item query.
#[must_use]
pub fn render_sql_file(check: &TestDefinition) -> String {
    let TestDefinition { title, count_sql, sql, .. } = check;
    format!("-- {title}\n{count_sql};\n{sql};\n")
}
