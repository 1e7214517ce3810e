//! The lists for manual review.

use super::sequences::{find_failed_login_bursts, find_rule_change_then_read};
use super::{
    EMERGENCY_ACCESS, TestDefinition, TestKind, collect_findings, lists_intersect, statement_id,
    was_forwarded_to_database,
};
use crate::tables::{AccessRow, ServerRole, StatementRow};

pub(super) const UNMASKED_READS: TestDefinition = TestDefinition {
    id: "unmasked-reads",
    kind: TestKind::Review,
    title: "Unmasked reads of sensitive data",
    population: "access",
    count_sql: "SELECT count(*) AS cases FROM access WHERE effect = 'forwarded' AND operation = 'read' AND tag IS NOT NULL",
    sql: "SELECT DISTINCT actor_user || ' ' || database || '.' || relation_name || '.' || column_name AS item FROM access WHERE effect = 'forwarded' AND operation = 'read' AND tag IS NOT NULL AND masked = FALSE",
    run: |tables| {
        let is_case = |row: &AccessRow| {
            &*row.effect == "forwarded" && &*row.operation == "read" && row.tag.is_some()
        };
        let column = |row: &AccessRow| {
            let AccessRow { actor_user, database, relation_name, column_name, .. } = row;
            format!("{actor_user} {database}.{relation_name}.{column_name}")
        };
        collect_findings(&tables.access, is_case, |row| (!row.masked).then(|| column(row)))
    },
};

pub(super) const EMERGENCY_USES: TestDefinition = TestDefinition {
    id: "break-glass",
    kind: TestKind::Review,
    title: "Emergency access",
    population: "account_changes",
    count_sql: "SELECT count(*) AS cases FROM account_changes WHERE kind = 'emergency_access'",
    sql: "SELECT CAST(event_seq AS varchar) AS item FROM account_changes WHERE kind = 'emergency_access'",
    run: |tables| {
        collect_findings(
            &tables.account_changes,
            |row| &*row.kind == EMERGENCY_ACCESS,
            |row| Some(row.event_seq.to_string()),
        )
    },
};

pub(super) const LOCALLY_CONFIRMED_KEYS: TestDefinition = TestDefinition {
    id: "keys-confirmed-locally",
    kind: TestKind::Review,
    title: "Login keys confirmed on a control plane machine",
    population: "account_changes",
    count_sql: "SELECT count(*) AS cases FROM account_changes WHERE kind IN ('login_key_confirmed', 'invitation_issued')",
    sql: "SELECT CAST(event_seq AS varchar) AS item FROM account_changes WHERE kind IN ('login_key_confirmed', 'invitation_issued')",
    run: |tables| {
        collect_findings(
            &tables.account_changes,
            |row| matches!(&*row.kind, "login_key_confirmed" | "invitation_issued"),
            |row| Some(row.event_seq.to_string()),
        )
    },
};

pub(super) const RULES_THEN_DATA: TestDefinition = TestDefinition {
    id: "rules-then-data",
    kind: TestKind::Review,
    title: "Configuration changes followed by unmasked access",
    population: "rule_changes",
    count_sql: "SELECT count(*) AS cases FROM rule_changes",
    sql: "SELECT DISTINCT CAST(r.event_seq AS varchar) AS item FROM rule_changes r JOIN (SELECT actor_user, max(time) AS last FROM access WHERE effect = 'forwarded' AND tag IS NOT NULL AND masked = FALSE GROUP BY actor_user) a ON a.actor_user = r.actor AND a.last > r.time",
    run: find_rule_change_then_read,
};

pub(super) const MANUAL_CHANGES: TestDefinition = TestDefinition {
    id: "by-hand",
    kind: TestKind::Review,
    title: "Manual schema changes in protected environments",
    population: "statements",
    count_sql: "SELECT count(*) AS cases FROM statements WHERE protected AND effect = 'forwarded' AND array_has_any(string_to_array(statement_kinds, ','), string_to_array('create,alter,drop,truncate', ','))",
    sql: "SELECT statement_id AS item FROM statements WHERE protected AND effect = 'forwarded' AND actor_kind = 'user' AND array_has_any(string_to_array(statement_kinds, ','), string_to_array('create,alter,drop,truncate', ','))",
    run: |tables| {
        let is_case = |row: &StatementRow| {
            row.protected
                && was_forwarded_to_database(row)
                && lists_intersect(&row.statement_kinds, "create,alter,drop,truncate")
        };
        collect_findings(&tables.statements, is_case, |row| {
            (&*row.actor_kind == "user").then(|| statement_id(row))
        })
    },
};

/// Returns true for a service's `TRUNCATE` that policy allows without an approval, such as that of an import job.
pub(super) fn is_exempt_truncate(row: &StatementRow) -> bool {
    (&*row.actor_kind, &*row.decision) == ("service", "allow")
        && row.approval_id.as_deref().unwrap_or_default().is_empty()
        && lists_intersect(&row.statement_kinds, "truncate")
        && !lists_intersect(&row.statement_kinds, "drop,alter")
}

pub(super) const EXEMPT_DESTRUCTION: TestDefinition = TestDefinition {
    id: "exempt-destruction",
    kind: TestKind::Review,
    title: "Destructive changes that policy allows without an approval",
    population: "statements",
    count_sql: "SELECT count(*) AS cases FROM statements WHERE protected AND effect = 'forwarded' AND array_has_any(string_to_array(statement_kinds, ','), string_to_array('drop,truncate,alter', ','))",
    sql: "SELECT statement_id AS item FROM statements WHERE protected AND effect = 'forwarded' AND array_has_any(string_to_array(statement_kinds, ','), string_to_array('drop,truncate,alter', ',')) AND (array_has_any(string_to_array(coalesce(rules, ''), ','), string_to_array('schema-owner', ',')) OR (actor_kind = 'service' AND decision = 'allow' AND coalesce(approval_id, '') = '' AND NOT array_has_any(string_to_array(statement_kinds, ','), string_to_array('drop,alter', ','))))",
    run: |tables| {
        let is_case = |row: &StatementRow| {
            row.protected
                && was_forwarded_to_database(row)
                && lists_intersect(&row.statement_kinds, "drop,truncate,alter")
        };
        collect_findings(&tables.statements, is_case, |row| {
            let is_exempt = is_exempt_truncate(row) || lists_intersect(&row.rules, "schema-owner");
            is_exempt.then(|| statement_id(row))
        })
    },
};

pub(super) const BULK_READS: TestDefinition = TestDefinition {
    id: "bulk",
    kind: TestKind::Review,
    title: "Bulk data retrieval",
    population: "statements",
    count_sql: "SELECT count(*) AS cases FROM statements WHERE effect = 'forwarded' AND array_has_any(string_to_array(statement_kinds, ','), string_to_array('select,copy_out,cursor', ','))",
    sql: "SELECT st.statement_id AS item FROM statements st CROSS JOIN settings s WHERE st.effect = 'forwarded' AND st.rows >= s.bulk_rows AND array_has_any(string_to_array(st.statement_kinds, ','), string_to_array('select,copy_out,cursor', ','))",
    run: |tables| {
        let many = tables.settings.bulk_rows;
        let is_case = |row: &StatementRow| {
            was_forwarded_to_database(row)
                && lists_intersect(&row.statement_kinds, "select,copy_out,cursor")
        };
        collect_findings(&tables.statements, is_case, |row| {
            row.rows.is_some_and(|rows| rows >= many).then(|| statement_id(row))
        })
    },
};

pub(super) const FAILED_LOGINS: TestDefinition = TestDefinition {
    id: "guessing",
    kind: TestKind::Review,
    title: "Repeated failed logins",
    population: "connections_refused",
    count_sql: "SELECT count(*) AS cases FROM connections_refused",
    sql: "SELECT DISTINCT claimed_user AS item FROM (SELECT c.claimed_user, count(*) AS refused FROM connections_refused c GROUP BY c.claimed_user, date_trunc('hour', c.time)) hours CROSS JOIN settings s WHERE refused >= s.refused_burst",
    run: find_failed_login_bursts,
};

pub(super) const DIRECT_LOGINS: TestDefinition = TestDefinition {
    id: "no-other-way-in",
    kind: TestKind::Review,
    title: "Database roles that can log in directly",
    population: "server_roles",
    count_sql: "SELECT count(*) AS cases FROM server_roles WHERE can_login = TRUE",
    sql: "SELECT DISTINCT database || ' ' || role AS item FROM server_roles WHERE can_login = TRUE AND used_by_writ = FALSE",
    run: |tables| {
        let item = |row: &ServerRole| format!("{} {}", row.database, row.role);
        collect_findings(
            &tables.server_roles,
            |row| row.can_login,
            |row| (!row.used_by_writ).then(|| item(row)),
        )
    },
};

pub(super) const REFUSED_COMMANDS: TestDefinition = TestDefinition {
    id: "refused-commands",
    kind: TestKind::Review,
    title: "Denied administrative commands",
    population: "refused_commands",
    count_sql: "SELECT count(*) AS cases FROM refused_commands",
    sql: "SELECT DISTINCT actor || ' ' || command AS item FROM refused_commands",
    run: |tables| {
        collect_findings(
            &tables.refused_commands,
            |_| true,
            |row| Some(format!("{} {}", row.actor, row.command)),
        )
    },
};

pub(super) const LOG_READERS: TestDefinition = TestDefinition {
    id: "log-readers",
    kind: TestKind::Review,
    title: "Access to the audit log",
    population: "record_reads",
    count_sql: "SELECT count(*) AS cases FROM record_reads",
    sql: "SELECT DISTINCT reader AS item FROM record_reads",
    run: |tables| {
        collect_findings(&tables.record_reads, |_| true, |row| Some(row.reader.to_string()))
    },
};

pub(super) const CRYPTOGRAPHY: TestDefinition = TestDefinition {
    id: "cryptography",
    kind: TestKind::Review,
    title: "Cryptographic modules and FIPS mode",
    population: "crypto_modules",
    count_sql: "SELECT count(*) AS cases FROM crypto_modules",
    sql: "SELECT DISTINCT modules AS item FROM crypto_modules",
    run: |tables| {
        collect_findings(&tables.crypto_modules, |_| true, |row| Some(row.modules.to_string()))
    },
};
