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

    fn add_activity_details(&mut self, tables: &PopulationTables, population: &str) {
        match population {
            "statements" => {
                for row in &tables.statements {
                    let id = &row.statement_id;
                    let user = row.actor_user.as_deref().unwrap_or_default();
                    self.add_detail(id, row.time, user, || {
                        format!(
                            "Database {}: {} (statement {id})",
                            row.database, row.statement_kinds
                        )
                    });
                }
            }
            "sessions" => {
                for row in &tables.sessions {
                    self.add_detail(&row.session_id, row.time, &row.actor_user, || {
                        let client = &row.client.client_address;
                        format!(
                            "Database {}, from {client} (session {})",
                            row.database, row.session_id
                        )
                    });
                }
            }
            "access" => {
                for row in &tables.access {
                    if !checks::is_unmasked_read(row) || &*row.operation != "read" {
                        continue;
                    }
                    let column =
                        format!("{}.{}.{}", row.database, row.relation_name, row.column_name);
                    let item = format!("{} {column}", row.actor_user);
                    self.add_detail(&item, row.time, &row.actor_user, || {
                        format!("Column {column}")
                    });
                }
            }
            "connections_refused" => {
                for row in &tables.connections_refused {
                    self.add_detail(&row.claimed_user, row.time, &row.claimed_user, || {
                        format!("Database {}, from {}", row.database, row.client_address)
                    });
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

    fn add_approval_and_change_details(&mut self, tables: &PopulationTables, population: &str) {
        match population {
            "approvals" => {
                for row in &tables.approvals {
                    let approvers = row.approved_by.as_deref().filter(|names| !names.is_empty());
                    let approvers = approvers.unwrap_or("nobody");
                    self.add_detail(&row.approval_id, row.time, &row.actor_user, || {
                        format!("Request {}, approved by {approvers}", row.approval_id)
                    });
                }
            }
            "approval_uses" => {
                let requesters: BTreeMap<&str, &str> = tables
                    .approvals
                    .iter()
                    .map(|row| (&*row.approval_id, &*row.actor_user))
                    .collect();
                for row in &tables.approval_uses {
                    let id = &*row.approval_id;
                    let session = &row.session_id;
                    let user = requesters.get(id).copied().unwrap_or_default();
                    self.add_detail(&format!("{id} {session}"), row.used_at, user, || {
                        format!("Statement run under request {id} (session {session})")
                    });
                }
            }
            "account_changes" => {
                for row in &tables.account_changes {
                    self.add_detail(&row.event_seq.to_string(), row.time, &row.actor, || {
                        if &*row.kind == checks::EMERGENCY_ACCESS {
                            let review = describe_emergency_review(tables, &row.after);
                            return format!("Group {}, {review}", row.after);
                        }
                        format!("Account {}: {}", row.subject, row.kind.replace('_', " "))
                    });
                }
            }
            "rule_changes" => {
                for row in &tables.rule_changes {
                    self.add_detail(&row.event_seq.to_string(), row.time, &row.actor, || {
                        format!("Configuration ({}): {}", row.kind.replace('_', " "), row.summary)
                    });
                }
            }
            "refused_commands" => {
                for row in &tables.refused_commands {
                    let item = format!("{} {}", row.actor, row.command);
                    self.add_detail(&item, row.time, &row.actor, || {
                        format!("Command: {}", row.command)
                    });
                }
            }
            _ => {}
        }
    }

    fn add_oversight_details(&mut self, tables: &PopulationTables, population: &str) {
        match population {
            "alerts" => {
                for row in &tables.alerts {
                    self.add_detail(&row.number.to_string(), row.time, &row.subject, || {
                        let state = match (&row.closed_by, row.closed_at) {
                            (Some(by), Some(at)) => format!("closed by {by} on {}", at.short()),
                            _ => "still open".to_owned(),
                        };
                        format!("Alert {} ({}), {state}", row.number, row.rule)
                    });
                }
            }
            "detection_days" => {
                for row in &tables.detection_days {
                    let day = row.day.parse().unwrap_or(tables.settings.period_start);
                    self.add_detail(&row.day, day, "System", || {
                        format!("Detection rules (failed runs: {})", row.failures)
                    });
                }
            }
            "review_items" => {
                for row in &tables.review_items {
                    self.add_detail(&review_item_label(row), row.due_at, &row.principal, || {
                        let state = match row.closed_at {
                            Some(at) => format!("closed on {}", at.short()),
                            None if row.decision.is_some() => "removal still pending".to_owned(),
                            None => "not decided".to_owned(),
                        };
                        format!("Group {} in review {}, {state}", row.group_name, row.review)
                    });
                }
            }
            "deployments" => {
                for row in &tables.deployments {
                    self.add_detail(&row.approval_id, row.time, &row.actor_user, || {
                        format!("Deployment {}: {}", row.approval_id, row.summary)
                    });
                }
            }
            _ => {}
        }
    }

    fn add_account_and_system_details(
        &mut self,
        tables: &PopulationTables,
        check: &TestDefinition,
    ) {
        let start = tables.settings.period_start;
        let end = tables.settings.period_end;

        match check.population {
            "accounts" => {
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
                for row in &tables.server_sessions {
                    let day = row.day.parse::<Moment>().unwrap_or(start).max(start);
                    let describe =
                        || format!("Database {}; see its server log for that day", row.database);
                    self.add_detail(&checks::database_day_label(row), day, "", describe);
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
