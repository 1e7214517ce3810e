//! The tests of tickets, deployments, access reviews, detection rules and alerts.

use std::collections::HashMap;

use super::{
    TestDefinition, TestFindings, TestKind, collect_findings, lists_intersect, statement_id,
    was_forwarded_to_database,
};
use crate::moment::DAY_US;
use crate::tables::{
    AlertRow, ApprovalRow, DeploymentRow, PopulationTables, ReviewItemRow, StatementRow,
};

pub(crate) fn review_item_label(row: &ReviewItemRow) -> String {
    format!("{} {} {}", row.review, row.principal, row.group_name)
}

pub(super) const TICKETS: TestDefinition = TestDefinition {
    id: "ticket-referenced",
    kind: TestKind::Exception,
    title: "Approved requests name a ticket if policy requires one",
    population: "approvals",
    count_sql: "SELECT count(*) AS cases FROM approvals WHERE ticket_required AND granted_at IS NOT NULL",
    sql: "SELECT approval_id AS item FROM approvals WHERE ticket_required AND granted_at IS NOT NULL AND ticket = ''",
    run: |tables| {
        let is_case = |row: &ApprovalRow| row.ticket_required && row.granted_at.is_some();
        collect_findings(&tables.approvals, is_case, |row| {
            row.ticket.is_empty().then(|| row.approval_id.to_string())
        })
    },
};

pub(super) const DEPLOYMENT_APPROVALS: TestDefinition = TestDefinition {
    id: "deployment-approved",
    kind: TestKind::Exception,
    title: "Deployments are approved before they start",
    population: "deployments",
    count_sql: "SELECT count(*) AS cases FROM deployments d CROSS JOIN settings s WHERE d.time >= s.period_start AND d.time < s.period_end",
    sql: "SELECT DISTINCT d.approval_id AS item FROM deployments d CROSS JOIN settings s WHERE d.time >= s.period_start AND d.time < s.period_end AND d.granted_at IS NULL",
    run: |tables| {
        let period = tables.settings.period_start..tables.settings.period_end;
        collect_findings(
            &tables.deployments,
            |row| period.contains(&row.time),
            |row| row.granted_at.is_none().then(|| row.approval_id.to_string()),
        )
    },
};

pub(super) const DEPLOYMENT_LIMITS: TestDefinition = TestDefinition {
    id: "deployment-bounded",
    kind: TestKind::Exception,
    title: "A deployment's approval is used only while it runs",
    population: "statements",
    count_sql: "SELECT count(*) AS cases FROM statements WHERE effect = 'forwarded' AND array_has_any(string_to_array(rules, ','), string_to_array('deployment.approved', ','))",
    sql: "SELECT st.statement_id AS item FROM statements st WHERE st.effect = 'forwarded' AND array_has_any(string_to_array(st.rules, ','), string_to_array('deployment.approved', ',')) AND NOT EXISTS (SELECT 1 FROM deployments d WHERE d.approval_id = st.approval_id AND epoch_us(st.time) BETWEEN epoch_us(d.time) - 60000000 AND epoch_us(d.ends_at) + 60000000)",
    run: find_statements_outside_deployments,
};

fn find_statements_outside_deployments(tables: &PopulationTables) -> TestFindings {
    let mut runs: HashMap<&str, Vec<&DeploymentRow>> = HashMap::new();
    tables.deployments.iter().for_each(|it| runs.entry(&it.approval_id).or_default().push(it));
    let is_inside = |row: &StatementRow| {
        let own = row.approval_id.as_deref().and_then(|id| runs.get(id));
        own.into_iter().flatten().any(|run| {
            let outside = run.time.micros_since(row.time).max(row.time.micros_since(run.ends_at));
            outside <= DeploymentRow::TOLERANCE_US
        })
    };
    let is_case = |row: &StatementRow| {
        was_forwarded_to_database(row) && lists_intersect(&row.rules, "deployment.approved")
    };
    collect_findings(&tables.statements, is_case, |row| {
        (!is_inside(row)).then(|| statement_id(row))
    })
}

pub(super) const REVIEW_DEADLINES: TestDefinition = TestDefinition {
    id: "review-completed",
    kind: TestKind::Exception,
    title: "Memberships under review are kept or removed on time",
    population: "review_items",
    count_sql: "SELECT count(*) AS cases FROM review_items r CROSS JOIN settings s WHERE r.closed_at IS NOT NULL OR r.due_at < s.period_end",
    sql: "SELECT DISTINCT CAST(r.review AS varchar) || ' ' || r.principal || ' ' || r.group_name AS item FROM review_items r CROSS JOIN settings s WHERE coalesce(r.closed_at, s.period_end) > r.due_at",
    run: |tables| {
        let end = tables.settings.period_end;
        let is_late = |row: &ReviewItemRow| row.closed_at.unwrap_or(end) > row.due_at;
        collect_findings(
            &tables.review_items,
            |row| row.closed_at.is_some() || is_late(row),
            |row| is_late(row).then(|| review_item_label(row)),
        )
    },
};

pub(super) const INDEPENDENT_REVIEWS: TestDefinition = TestDefinition {
    id: "review-independent",
    kind: TestKind::Exception,
    title: "Users did not review their own access",
    population: "review_items",
    count_sql: "SELECT count(*) AS cases FROM review_items WHERE decided_at IS NOT NULL",
    sql: "SELECT DISTINCT CAST(review AS varchar) || ' ' || principal || ' ' || group_name AS item FROM review_items WHERE decided_at IS NOT NULL AND decided_by = principal",
    run: |tables| {
        collect_findings(
            &tables.review_items,
            |row| row.decided_at.is_some(),
            |row| (row.decided_by.as_ref() == Some(&row.principal)).then(|| review_item_label(row)),
        )
    },
};

pub(super) const DETECTION_RUNS: TestDefinition = TestDefinition {
    id: "detections-ran",
    kind: TestKind::Exception,
    title: "Detection rules examined the audit log every day",
    population: "detection_days",
    count_sql: "SELECT count(*) AS cases FROM detection_days",
    sql: "SELECT day AS item FROM detection_days WHERE runs = 0",
    run: |tables| {
        collect_findings(
            &tables.detection_days,
            |_| true,
            |row| (row.runs == 0).then(|| row.day.to_string()),
        )
    },
};

pub(super) const ALERT_DEADLINES: TestDefinition = TestDefinition {
    id: "alerts-closed",
    kind: TestKind::Exception,
    title: "Alerts are evaluated and closed on time",
    population: "alerts",
    count_sql: "SELECT count(*) AS cases FROM alerts a CROSS JOIN settings s WHERE a.closed_at IS NOT NULL OR epoch_us(s.period_end) - epoch_us(a.time) > s.alert_days * 86400000000",
    sql: "SELECT DISTINCT CAST(a.number AS varchar) AS item FROM alerts a CROSS JOIN settings s WHERE epoch_us(coalesce(a.closed_at, s.period_end)) - epoch_us(a.time) > s.alert_days * 86400000000",
    run: |tables| {
        let end = tables.settings.period_end;
        let days = tables.settings.alert_days;
        let is_late = |row: &AlertRow| {
            let open = row.closed_at.unwrap_or(end).micros_since(row.time);
            open > days.saturating_mul(DAY_US)
        };
        collect_findings(
            &tables.alerts,
            |row| row.closed_at.is_some() || is_late(row),
            |row| is_late(row).then(|| row.number.to_string()),
        )
    },
};

pub(super) const INDEPENDENT_CLOSURES: TestDefinition = TestDefinition {
    id: "alerts-independent",
    kind: TestKind::Exception,
    title: "Users did not close alerts about themselves",
    population: "alerts",
    count_sql: "SELECT count(*) AS cases FROM alerts WHERE closed_at IS NOT NULL",
    sql: "SELECT DISTINCT CAST(number AS varchar) AS item FROM alerts WHERE closed_at IS NOT NULL AND array_has_any(string_to_array(involved, ','), string_to_array(closed_by, ','))",
    run: |tables| {
        collect_findings(
            &tables.alerts,
            |row| row.closed_at.is_some(),
            |row| {
                let is_own = lists_intersect(&row.involved, row.closed_by.as_deref()?);
                is_own.then(|| row.number.to_string())
            },
        )
    },
};
