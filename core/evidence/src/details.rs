//! Resolves each item that a test found to a user, a time and an object. `data/documents/0-results.sql` does the same in SQL.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use crate::checks::oversight::review_item_label;
use crate::checks::{self, TestDefinition};
use crate::moment::Moment;
use crate::tables::{AccountRow, PopulationTables};

const UNIDENTIFIED: &str = "Unidentified";

/// One exception or review item. If several rows match an item, the earliest is used.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct ItemDetail {
    /// The time of the event. For a state, such as a dormant account, the end of the period.
    pub time: Moment,
    /// The user, service or agent involved.
    pub user: String,
    /// The affected database, account, column or request.
    pub object: String,
    /// Management's response, as stated by the preparer.
    pub response: Option<String>,
}

struct DetailCollector<'i> {
    items: &'i BTreeSet<String>,
    details: BTreeMap<String, ItemDetail>,
}

/// Returns the detail of each of `items`, keyed by item.
pub(crate) fn collect_item_details(
    tables: &PopulationTables,
    check: &TestDefinition,
    items: &BTreeSet<String>,
) -> BTreeMap<String, ItemDetail> {
    let mut collector = DetailCollector { items, details: BTreeMap::new() };
    if !items.is_empty() {
        collector.add_activity_details(tables, check.population);
        collector.add_approval_and_change_details(tables, check.population);
        collector.add_oversight_details(tables, check.population);
        collector.add_account_and_system_details(tables, check);
    }
    collector.details
}

impl DetailCollector<'_> {
    fn add_detail(
        &mut self,
        item: &str,
        time: Moment,
        user: &str,
        object: impl FnOnce() -> String,
    ) {
        if !self.items.contains(item) {
            return;
        }
        let user = if user.is_empty() { UNIDENTIFIED } else { user }.to_owned();
        let detail = ItemDetail { time, user, object: object(), response: None };
        if self.details.get(item).is_none_or(|known| detail < *known) {
            self.details.insert(item.to_owned(), detail);
        }
    }

    /// Finds the time, user and object of each item that a compliance test has reported, if the
    /// test reads a table of database activity. `population` names that table.
    ///
    /// An item is only a label, such as a statement's id. Each row is therefore passed to
    /// `add_detail` under the label that the tests would give it, and is ignored there unless that
    /// label was reported.
    fn add_activity_details(&mut self, tables: &PopulationTables, population: &str) {
        match population {
            "statements" => {
                for row in &tables.statements {
                    let id = &row.statement_id;
                    let user = row.actor_user.as_deref().unwrap_or_default();
                    let kinds = &row.statement_kinds;
                    let mode =
                        if checks::passed_in_observe_mode(row) { ", in observe mode" } else { "" };
                    let describe =
                        || format!("Database {}: {kinds}{mode} (statement {id})", row.database);
                    self.add_detail(id, row.time, user, describe);
                }
            }
            "sessions" => {
                for row in &tables.sessions {
                    let id = &row.session_id;
                    let client = &row.client.client_address;
                    let describe =
                        || format!("Database {}, from {client} (session {id})", row.database);
                    self.add_detail(id, row.time, &row.actor_user, describe);
                }
            }
            "access" => {
                for row in &tables.access {
                    // Only an unmasked read of a tagged column can be an item.
                    if !checks::is_unmasked_read(row) || &*row.operation != "read" {
                        continue;
                    }
                    let column =
                        format!("{}.{}.{}", row.database, row.relation_name, row.column_name);
                    let item = format!("{} {column}", row.actor_user);
                    let describe = || format!("Column {column}");
                    self.add_detail(&item, row.time, &row.actor_user, describe);
                }
            }
            "connections_refused" => {
                for row in &tables.connections_refused {
                    let user = &row.claimed_user;
                    let describe =
                        || format!("Database {}, from {}", row.database, row.client_address);
                    self.add_detail(user, row.time, user, describe);
                }
            }
            "record_reads" => {
                for row in &tables.record_reads {
                    self.add_detail(&row.reader, row.time, &row.reader, || "Audit log".to_owned());
                }
            }
            _ => {}
        }
    }

    /// Finds the time, user and object of each item that a compliance test has reported, if the
    /// test reads a table of approvals or changes. `population` names that table.
    ///
    /// An item is only a label, such as a request's id. Each row is therefore passed to
    /// `add_detail` under the label that the tests would give it, and is ignored there unless that
    /// label was reported.
    fn add_approval_and_change_details(&mut self, tables: &PopulationTables, population: &str) {
        match population {
            "approvals" => {
                for row in &tables.approvals {
                    let id = &row.approval_id;
                    let describe = || match row.approved_by.as_deref().unwrap_or_default() {
                        "" if row.observe_mode => {
                            format!("Request {id}, observe mode started by one administrator")
                        }
                        "" => format!("Request {id}, approved by nobody"),
                        approvers => format!("Request {id}, approved by {approvers}"),
                    };
                    self.add_detail(id, row.time, &row.actor_user, describe);
                }
            }
            "approval_uses" => self.add_approval_use_details(tables),
            "account_changes" => {
                for row in &tables.account_changes {
                    // Emergency access is described by its review, which follows the grant.
                    let describe = || {
                        if &*row.kind == checks::EMERGENCY_ACCESS {
                            let review = describe_emergency_review(tables, &row.after);
                            return format!("Group {}, {review}", row.after);
                        }
                        format!("Account {}: {}", row.subject, row.kind.replace('_', " "))
                    };
                    self.add_detail(&row.event_seq.to_string(), row.time, &row.actor, describe);
                }
            }
            "rule_changes" => {
                for row in &tables.rule_changes {
                    let kind = row.kind.replace('_', " ");
                    let describe = || format!("Configuration ({kind}): {}", row.summary);
                    self.add_detail(&row.event_seq.to_string(), row.time, &row.actor, describe);
                }
            }
            "crypto_modules" => {
                for row in &tables.crypto_modules {
                    let describe = || format!("Reported by the nodes: {}", row.modules);
                    self.add_detail(&row.modules, row.time, "system", describe);
                }
            }
            "refused_commands" => {
                for row in &tables.refused_commands {
                    let item = format!("{} {}", row.actor, row.command);
                    let describe = || format!("Command: {}", row.command);
                    self.add_detail(&item, row.time, &row.actor, describe);
                }
            }
            _ => {}
        }
    }

    /// Records the details of the reported uses of approvals. Each is attributed to the requester.
    fn add_approval_use_details(&mut self, tables: &PopulationTables) {
        let requesters: BTreeMap<&str, &str> =
            tables.approvals.iter().map(|row| (&*row.approval_id, &*row.actor_user)).collect();

        for row in &tables.approval_uses {
            let id = &*row.approval_id;
            let session = &row.session_id;
            let requester = requesters.get(id).copied().unwrap_or_default();
            let describe = || format!("Statement run under request {id} (session {session})");
            self.add_detail(&format!("{id} {session}"), row.used_at, requester, describe);
        }
    }

    /// Finds the time, user and object of each item that a compliance test has reported, if the
    /// test reads a table of alerts, detection runs, reviews or deployments. `population` names
    /// that table.
    ///
    /// An item is only a label, such as an alert's number. Each row is therefore passed to
    /// `add_detail` under the label that the tests would give it, and is ignored there unless that
    /// label was reported.
    fn add_oversight_details(&mut self, tables: &PopulationTables, population: &str) {
        match population {
            "alerts" => {
                for row in &tables.alerts {
                    let state = match (&row.closed_by, row.closed_at) {
                        (Some(user), Some(time)) => format!("closed by {user} on {}", time.short()),
                        _ => "still open".to_owned(),
                    };
                    let describe = || format!("Alert {} ({}), {state}", row.number, row.rule);
                    self.add_detail(&row.number.to_string(), row.time, &row.subject, describe);
                }
            }
            "detection_days" => {
                for row in &tables.detection_days {
                    let day = row.day.parse().unwrap_or(tables.settings.period_start);
                    let describe = || format!("Detection rules (failed runs: {})", row.failures);
                    self.add_detail(&row.day, day, "System", describe);
                }
            }
            "review_items" => {
                for row in &tables.review_items {
                    let state = match row.closed_at {
                        Some(time) => format!("closed on {}", time.short()),
                        // A decision to keep closes the item, so an open one awaits a removal.
                        None if row.decision.is_some() => "removal still pending".to_owned(),
                        None => "not decided".to_owned(),
                    };
                    let describe =
                        || format!("Group {} in review {}, {state}", row.group_name, row.review);
                    self.add_detail(&review_item_label(row), row.due_at, &row.principal, describe);
                }
            }
            "deployments" => {
                for row in &tables.deployments {
                    let describe = || format!("Deployment {}: {}", row.approval_id, row.summary);
                    self.add_detail(&row.approval_id, row.time, &row.actor_user, describe);
                }
            }
            _ => {}
        }
    }

    /// Finds the time, user and object of each item that the compliance test `check` has reported,
    /// if the table that it reads (its population) is one of accounts, streams or servers.
    ///
    /// An item is only a label. Each row is passed to `add_detail` under its label, and is ignored
    /// there unless that label was reported. A row that describes a state, and not an event, is
    /// dated at the end of the period.
    fn add_account_and_system_details(
        &mut self,
        tables: &PopulationTables,
        check: &TestDefinition,
    ) {
        let start = tables.settings.period_start;
        let end = tables.settings.period_end;

        match check.population {
            "accounts" => {
                // An item about a terminated user is dated at the termination.
                let is_leaver_test = checks::LEAVER_TESTS.contains(&check.id);
                for row in &tables.accounts {
                    let time = if is_leaver_test { row.left_at.unwrap_or(end) } else { end };
                    let describe = || describe_account_state(check.id, row);
                    self.add_detail(&row.principal, time, &row.principal, describe);
                }
            }
            "streams" => {
                for row in &tables.streams {
                    let describe = || format!("Audit log of {}", row.source);
                    self.add_detail(&row.source, end, "System", describe);
                }
            }
            "server_sessions" => {
                // A connection counter does not show who connected.
                let unknown_user = "";
                for row in &tables.server_sessions {
                    // The period can start in the middle of its first day.
                    let day = row.day.parse::<Moment>().unwrap_or(start).max(start);
                    let describe =
                        || format!("Database {}; see its server log for that day", row.database);
                    self.add_detail(&checks::database_day_label(row), day, unknown_user, describe);
                }
            }
            "server_roles" => {
                for row in &tables.server_roles {
                    let item = format!("{} {}", row.database, row.role);
                    let describe = || format!("Login role on database {}", row.database);
                    self.add_detail(&item, end, &row.role, describe);
                }
            }
            _ => {}
        }
    }
}

/// Describes the review of emergency access. `change` ends with the id of its request.
fn describe_emergency_review(tables: &PopulationTables, change: &str) -> String {
    let request =
        tables.approvals.iter().find(|row| change.ends_with(&format!(" {}", row.approval_id)));
    match request.map(|row| (&*row.status, row.approved_by.as_deref())) {
        Some(("denied", _)) => "rejected in review".to_owned(),
        None | Some(("pending", _) | (_, None)) => "not reviewed".to_owned(),
        Some((_, Some(reviewers))) => format!("reviewed by {reviewers}"),
    }
}

fn describe_account_state(test: &str, account: &AccountRow) -> String {
    // Access ends at the midnight after the last day.
    let last_day = account.left_at.map(|at| at.plus_micros(-1).start_of_day().short());
    let last_day = last_day.unwrap_or_default();
    match test {
        "leaver-disabled" => match account.disabled_at {
            Some(at) => format!("Last day {last_day}; account not disabled until {}", at.short()),
            None => format!("Last day {last_day}; account not disabled"),
        },
        "leaver-silent" => {
            format!("Last day {last_day}; later sessions: {}", account.sessions_after_leaving)
        }
        "dormant" => format!("Account unused for {} days", account.idle_days.unwrap_or(0)),
        "reviewed" => {
            format!("Account not reviewed for {} days", account.review_age_days.unwrap_or(0))
        }
        _ => format!("Agent account created by {}", account.added_by),
    }
}
