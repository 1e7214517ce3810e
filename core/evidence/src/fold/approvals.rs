//! Builds the `approvals` and `approval_uses` tables.

use std::collections::{BTreeMap, BTreeSet, HashMap};

use serde_json::Value;

use super::{TimedEvent, json_str_at, json_strings_at, shared_str_if_non_empty};
use crate::moment::Moment;
use crate::tables::{ApprovalRow, ApprovalUse, PeriodSettings};
use crate::text::{SharedStr, StringInterner, join_commas};

/// An approval and the time of its last event.
struct TrackedApproval {
    row: ApprovalRow,
    approved_by: BTreeSet<String>,
    /// True if the requester acts for somebody, and the rule asks for no approver.
    is_confirmation_enough: bool,
    last_event_at: Moment,
}

/// The session and request digest of a waiting statement.
#[derive(Clone)]
struct WaitingStatement {
    session: SharedStr,
    digest: Option<SharedStr>,
}

/// Converts a JSON array of bytes to hexadecimal.
fn json_bytes_to_hex(value: Option<&Value>) -> Option<SharedStr> {
    let byte = |value: &Value| u8::try_from(value.as_u64()?).ok();
    let bytes: Option<Vec<u8>> = value?.as_array()?.iter().map(byte).collect();
    Some(hex::encode(bytes?).into())
}

fn parse_waiting_statement(value: &Value, path: &str) -> (String, WaitingStatement) {
    let part = |name: &str| format!("{path}/{name}");
    let statement = WaitingStatement {
        session: json_str_at(value, &part("session")).into(),
        digest: json_bytes_to_hex(value.pointer(&part("binding_digest"))),
    };
    (json_str_at(value, &part("idempotency_key")).to_owned(), statement)
}

/// Returns the pending approval that an `approval_requested` event creates.
fn approval_from_request(
    event: &TimedEvent,
    payload: &Value,
    names: &mut StringInterner,
) -> TrackedApproval {
    // If the rule asks for no approver, the person that the requester acts for only has to confirm.
    let on_behalf_of = names.intern_list(json_strings_at(payload, "/request/on_behalf_of"));
    let needs_no_approver = payload.pointer("/request/quorum") == Some(&0.into());
    let is_confirmation_enough = needs_no_approver && !on_behalf_of.is_empty();

    let statement_text = json_str_at(payload, "/request/statement_text");
    let ticket_patterns = join_commas(json_strings_at(payload, "/request/ticket_patterns"));

    let row = ApprovalRow {
        approval_id: json_str_at(payload, "/id").into(),
        time: event.at,
        status: names.intern("pending"),
        actor_user: names.intern(json_str_at(payload, "/request/principal")),
        on_behalf_of,
        statement_text: shared_str_if_non_empty(statement_text),
        ticket: json_str_at(payload, "/request/ticket").into(),
        ticket_required: !ticket_patterns.is_empty(),
        observe_mode: json_str_at(payload, "/request/access/group") == "observe-mode",
        // Later events fill in these fields.
        approved_by: None,
        granted_at: None,
        used_at: None,
        confirmation_only: false,
    };
    TrackedApproval {
        row,
        is_confirmation_enough,
        approved_by: BTreeSet::new(),
        last_event_at: event.at,
    }
}

impl TrackedApproval {
    /// Updates the approval with one of its events.
    fn apply_event(&mut self, event: &TimedEvent, payload: &Value, names: &mut StringInterner) {
        self.last_event_at = event.at;

        let new_status = match event.body.kind.as_str() {
            // A vote or a confirmation does not change the status by itself.
            "approval_voted" if payload.pointer("/vote/approve") == Some(&true.into()) => {
                self.approved_by.insert(json_str_at(payload, "/vote/approver").to_owned());
                return;
            }
            "approval_confirmed" => {
                self.row.confirmation_only = self.is_confirmation_enough;
                return;
            }

            // Only the time of the first grant and of the first use is kept.
            "approval_granted" => {
                self.row.granted_at.get_or_insert(event.at);
                "granted"
            }
            "approval_used" => {
                self.row.used_at.get_or_insert(event.at);
                "used"
            }
            "approval_denied" => "denied",
            "approval_expired" => "expired",
            "approval_cancelled" => "cancelled",
            "approval_revoked" => "revoked",
            _ => return,
        };

        // A used approval can only be revoked, and a revoked approval stays revoked.
        let is_final = matches!(&*self.row.status, "used" | "revoked");
        if !is_final || new_status == "revoked" {
            self.row.status = names.intern(new_status);
        }
    }
}

/// Returns the approvals that were active in the period, and their uses.
pub(super) fn approval_rows(
    events: &[TimedEvent],
    settings: &PeriodSettings,
    names: &mut StringInterner,
) -> (Vec<ApprovalRow>, Vec<ApprovalUse>) {
    let mut approvals: BTreeMap<String, TrackedApproval> = BTreeMap::new();
    let mut waiting = HashMap::new();
    let mut uses = Vec::new();

    for event in events.iter().filter(|event| event.body.kind.starts_with("approval_")) {
        let kind = event.body.kind.as_str();
        let payload = event.payload();

        // The row for a use describes the statement that was waiting for the approval.
        track_waiting_statement(kind, &payload, &mut waiting);
        if kind == "approval_used" && event.at >= settings.period_start {
            uses.push(approval_use_row(event, &payload, &waiting));
        }

        let id = json_str_at(&payload, "/id");
        if kind == "approval_requested" {
            approvals.insert(id.to_owned(), approval_from_request(event, &payload, names));
        } else if let Some(approval) = approvals.get_mut(id) {
            approval.apply_event(event, &payload, names);
        }
    }

    // An approval was active in the period if any of its events falls into the period.
    let mut rows = Vec::new();
    for TrackedApproval { mut row, approved_by, last_event_at, .. } in approvals.into_values() {
        if last_event_at >= settings.period_start {
            row.approved_by = shared_str_if_non_empty(&join_commas(approved_by));
            rows.push(row);
        }
    }
    (rows, uses)
}

/// Adds to `waiting` the statement that an event makes wait for an approval, if there is one.
///
/// The key is a statement id. It is globally unique, so it identifies a request even after that
/// request moves to another approval.
fn track_waiting_statement(
    kind: &str,
    payload: &Value,
    waiting: &mut HashMap<String, WaitingStatement>,
) {
    match kind {
        "approval_requested" => {
            // A use without a statement id finds the request under the approval's id.
            let (statement_id, statement) = parse_waiting_statement(payload, "/request");
            waiting.insert(json_str_at(payload, "/id").to_owned(), statement.clone());
            waiting.insert(statement_id, statement);
        }
        "approval_joined" => {
            let (statement_id, statement) = parse_waiting_statement(payload, "/session");
            waiting.insert(statement_id, statement);
        }
        _ => {}
    }
}

/// Returns the row for an `approval_used` event, with the session and digest of its request.
fn approval_use_row(
    event: &TimedEvent,
    payload: &Value,
    waiting: &HashMap<String, WaitingStatement>,
) -> ApprovalUse {
    let approval_id = json_str_at(payload, "/id");
    let statement_id = json_str_at(payload, "/key");

    // The start of a deployment has no statement id.
    let key = if statement_id.is_empty() { approval_id } else { statement_id };
    let request = waiting.get(key);

    ApprovalUse {
        approval_id: approval_id.into(),
        session_id: request.map(|request| request.session.clone()).unwrap_or_default(),
        statement_id: statement_id.into(),
        used_at: event.at,
        approved_digest: request.and_then(|request| request.digest.clone()),
        used_digest: json_bytes_to_hex(payload.pointer("/binding_digest")),
    }
}
