//! Gives the results and errors of a local client the form that MCP tools return.

use std::time::Duration;

use serde_json::Value;
use tokio::sync::watch;
use writ_edge_mcp::gateway::{CancelHandle, Completed, Failed, GatewaySession, HoldCallback};
use writ_edge_mcp::{Refusal, ResultRows};

use crate::local_client::LocalClient;
use crate::local_client::results::{FailureKind, RawValue, ResultSink, StatementError, ValueKind};

/// The largest integer that every JSON parser reads exactly.
const EXACT_INTEGER_MAX: u64 = 1 << 53;
/// The part of a value that is kept, in bytes. No result has room for more.
const VALUE_BYTES_MAX: usize = 256 * 1024;

/// The session of a tool.
pub(super) struct ToolSession {
    pub(super) client: Box<dyn LocalClient>,
    /// The time after which a statement is cancelled, if the database does not do that itself.
    pub(super) time_limit: Option<Duration>,
    /// The masked columns that the latest statement read.
    pub(super) masked_columns: watch::Receiver<Vec<String>>,
}

pub(super) fn to_mcp_refusal(error: StatementError) -> Refusal {
    let refusal = Refusal::from_sqlstate(&error.sqlstate, error.message, error.hint);
    match error.rules {
        Some(rules) => refusal.with_deciding_rules(&rules),
        None => refusal,
    }
}

#[async_trait::async_trait]
impl GatewaySession for ToolSession {
    /// Runs one statement for an MCP tool, and returns at most `rows_max` rows. `on_held` is called
    /// if the statement is held for approval.
    async fn run(
        &mut self,
        sql: &str,
        rows_max: i32,
        on_held: &HoldCallback<'_>,
    ) -> Result<Completed, Failed> {
        // The timer never completes. It only cancels the statement, which then returns its error.
        let cancel = self.client.cancel_handle();
        let time_limit = self.time_limit;
        let cancel_when_late = async {
            if let Some(time_limit) = time_limit {
                tokio::time::sleep(time_limit).await;
                cancel();
            }
            std::future::pending().await
        };

        let mut sink = JsonRows { rows: ResultRows::default(), kinds: Vec::new(), on_held };
        let running = self.client.run(sql, rows_max, &mut sink);
        let result = tokio::select! {
            result = running => result,
            never = cancel_when_late => never,
        };

        sink.rows.set_masked_columns(self.masked_columns.borrow().clone());
        match result {
            Ok(command) => Ok(Completed { command, rows: sink.rows }),
            Err(error) => match error.kind {
                FailureKind::Rejected => Err(Failed::Rejected(to_mcp_refusal(error))),
                FailureKind::NeedsApproval => Err(Failed::NeedsApproval(to_mcp_refusal(error))),
                FailureKind::Lost => Err(Failed::Lost(to_mcp_refusal(error))),
            },
        }
    }

    fn is_usable(&mut self) -> bool {
        self.client.is_usable()
    }

    fn had_notice(&self) -> bool {
        self.client.had_notice()
    }

    fn cancel_handle(&self) -> CancelHandle {
        self.client.cancel_handle()
    }
}

/// Collects a result as JSON values.
struct JsonRows<'a> {
    rows: ResultRows,
    kinds: Vec<ValueKind>,
    on_held: &'a HoldCallback<'a>,
}

impl ResultSink for JsonRows<'_> {
    fn set_columns(&mut self, columns: Vec<(String, ValueKind)>) {
        // A MySQL procedure can return several results. The last one is kept.
        if !self.kinds.is_empty() {
            self.rows = ResultRows::default();
        }
        let names;
        (names, self.kinds) = columns.into_iter().unzip();
        self.rows.set_columns(names);
    }

    fn add_row(&mut self, values: &[RawValue<'_>]) {
        if self.rows.has_room_for_rows() {
            self.rows.add_row(values.iter().zip(&self.kinds).map(to_json).collect());
            self.rows.truncated |= values.iter().any(|it| it.is_truncated);
        }
    }

    fn add_notice(&mut self, text: &str) {
        self.rows.add_notice(text);
    }

    fn note_hold(&mut self, request: &str) {
        (self.on_held)(request);
    }
}

fn to_json((value, kind): (&RawValue<'_>, &ValueKind)) -> Value {
    let Some(bytes) = value.bytes else { return Value::Null };
    let text = String::from_utf8_lossy(bytes.get(..VALUE_BYTES_MAX).unwrap_or(bytes));
    let integer = text.parse::<i64>().ok().filter(|it| it.unsigned_abs() <= EXACT_INTEGER_MAX);
    match (kind, integer) {
        _ if value.is_truncated => Value::from(format!("{text}…")),
        (ValueKind::Integer, Some(integer)) => Value::from(integer),
        (ValueKind::Boolean, _) => Value::from(text == "t"),
        _ => Value::from(text),
    }
}
