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

fn approval_from_request(
    event: &TimedEvent,
    payload: &Value,
    names: &mut StringInterner,
) -> TrackedApproval {
    let on_behalf_of = names.intern_list(json_strings_at(payload, "/request/on_behalf_of"));
    let has_no_quorum = payload.pointer("/request/quorum") == Some(&0.into());

    TrackedApproval {
        is_confirmation_enough: has_no_quorum && !on_behalf_of.is_empty(),
        row: ApprovalRow {
            approval_id: json_str_at(payload, "/id").into(),
            time: event.at,
            status: names.intern("pending"),
            actor_user: names.intern(json_str_at(payload, "/request/principal")),
            on_behalf_of,
            statement_text: shared_str_if_non_empty(json_str_at(
                payload,
                "/request/statement_text",
            )),
            approved_by: None,
            granted_at: None,
            used_at: None,
            confirmation_only: false,
            ticket: json_str_at(payload, "/request/ticket").into(),
            ticket_required: !join_commas(json_strings_at(payload, "/request/ticket_patterns"))
                .is_empty(),
        },
        approved_by: BTreeSet::new(),
        last_event_at: event.at,
    }
}

impl TrackedApproval {
    /// Applies an event. A revoked approval stays revoked.
    fn apply_event(&mut self, event: &TimedEvent, payload: &Value, names: &mut StringInterner) {
        self.last_event_at = event.at;
        let status = match event.body.kind.as_str() {
            "approval_voted" if payload.pointer("/vote/approve") == Some(&true.into()) => {
                self.approved_by.insert(json_str_at(payload, "/vote/approver").to_owned());
                return;
            }
            "approval_confirmed" => {
                self.row.confirmation_only = self.is_confirmation_enough;
                return;
            }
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

        let is_over = matches!(&*self.row.status, "revoked") || &*self.row.status == "used";
        if !is_over || status == "revoked" {
            self.row.status = names.intern(status);
        }
    }
}

/// Returns the approvals that were active in the period, and their uses.
pub(super) fn approval_rows(
    events: &[TimedEvent],
    settings: &PeriodSettings,
    names: &mut StringInterner,
) -> (Vec<ApprovalRow>, Vec<ApprovalUse>) {
    let mut known: BTreeMap<String, TrackedApproval> = BTreeMap::new();
    // Statement ids are globally unique, so they identify a request even after it moves to another approval.
    let mut waiting: HashMap<String, WaitingStatement> = HashMap::new();
    let mut uses = Vec::new();

    for event in events.iter().filter(|event| event.body.kind.starts_with("approval_")) {
        let payload = event.payload();
        let id = json_str_at(&payload, "/id").to_owned();
        match event.body.kind.as_str() {
            "approval_requested" => {
                let (key, statement) = parse_waiting_statement(&payload, "/request");
                waiting.insert(
                    id.clone(),
                    WaitingStatement {
                        session: statement.session.clone(),
                        digest: statement.digest.clone(),
                    },
                );
                waiting.insert(key, statement);
                known.insert(id, approval_from_request(event, &payload, names));
                continue;
            }
            "approval_joined" => {
                let (key, statement) = parse_waiting_statement(&payload, "/session");
                waiting.insert(key, statement);
            }
            "approval_used" if event.at >= settings.period_start => {
                let key = json_str_at(&payload, "/key");
                // The start of a deployment has no statement id.
                let statement = waiting.get(if key.is_empty() { id.as_str() } else { key });
                uses.push(ApprovalUse {
                    approval_id: id.as_str().into(),
                    session_id: statement.map(|it| it.session.clone()).unwrap_or_default(),
                    statement_id: key.into(),
                    used_at: event.at,
                    approved_digest: statement.and_then(|it| it.digest.clone()),
                    used_digest: json_bytes_to_hex(payload.pointer("/binding_digest")),
                });
            }
            _ => {}
        }

        if let Some(known) = known.get_mut(&id) {
            known.apply_event(event, &payload, names);
        }
    }

    let in_period =
        known.into_values().filter(|known| known.last_event_at >= settings.period_start);
    let rows = in_period.map(|TrackedApproval { mut row, approved_by, .. }| {
        row.approved_by = shared_str_if_non_empty(&join_commas(approved_by));
        row
    });
    (rows.collect(), uses)
}
