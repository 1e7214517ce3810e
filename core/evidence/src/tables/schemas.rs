//! The SQL schemas of the population tables.

use serde::Serialize;

/// The SQL schema of a table.
#[derive(Debug, Serialize)]
pub struct TableShape {
    /// The name of the table and its file.
    pub name: &'static str,
    /// The name and SQL type of each column, in order.
    pub columns: &'static [(&'static str, &'static str)],
}

const TIME: &str = "TIMESTAMP";
const TEXT: &str = "VARCHAR";
const NUMBER: &str = "BIGINT";
const FLAG: &str = "BOOLEAN";

/// The schemas of all tables, in presentation order.
pub const TABLE_SCHEMAS: &[TableShape] = &[
    TableShape {
        name: "settings",
        columns: &[
            ("period_start", TIME),
            ("period_end", TIME),
            ("dormant_days", NUMBER),
            ("leaver_hours", NUMBER),
            ("review_days", NUMBER),
            ("refused_burst", NUMBER),
            ("bulk_rows", NUMBER),
            ("outcome_before", TIME),
            ("alert_days", NUMBER),
        ],
    },
    TableShape {
        name: "statements",
        columns: &[
            ("time", TIME),
            ("lake_index", NUMBER),
            ("statement_id", TEXT),
            ("actor_user", TEXT),
            ("actor_kind", TEXT),
            ("on_behalf_of", TEXT),
            ("environment", TEXT),
            ("database", TEXT),
            ("statement_text", TEXT),
            ("statement_kinds", TEXT),
            ("decision", TEXT),
            ("effect", TEXT),
            ("rules", TEXT),
            ("epoch", NUMBER),
            ("approval_id", TEXT),
            ("rows", NUMBER),
            ("sqlstate", TEXT),
            ("ended_at", TIME),
            ("source", TEXT),
            ("seq", NUMBER),
            ("protected", FLAG),
        ],
    },
    TableShape {
        name: "access",
        columns: &[
            ("time", TIME),
            ("lake_index", NUMBER),
            ("statement_id", TEXT),
            ("actor_user", TEXT),
            ("environment", TEXT),
            ("database", TEXT),
            ("relation_name", TEXT),
            ("column_name", TEXT),
            ("operation", TEXT),
            ("tag", TEXT),
            ("masked", FLAG),
            ("effect", TEXT),
        ],
    },
    TableShape {
        name: "sessions",
        columns: &[
            ("time", TIME),
            ("lake_index", NUMBER),
            ("session_id", TEXT),
            ("actor_user", TEXT),
            ("environment", TEXT),
            ("database", TEXT),
            ("authentication", TEXT),
            ("tls", FLAG),
            ("ended_at", TIME),
            ("idle_timeout_seconds", NUMBER),
            ("max_session_seconds", NUMBER),
            ("overrun_seconds", NUMBER),
            ("notice_sent", FLAG),
            ("login_methods", TEXT),
            ("client_address", TEXT),
            ("application_name", TEXT),
        ],
    },
    TableShape {
        name: "connections_refused",
        columns: &[
            ("time", TIME),
            ("lake_index", NUMBER),
            ("client_address", TEXT),
            ("claimed_user", TEXT),
            ("database", TEXT),
            ("sqlstate", TEXT),
        ],
    },
    TableShape {
        name: "approvals",
        columns: &[
            ("approval_id", TEXT),
            ("time", TIME),
            ("status", TEXT),
            ("actor_user", TEXT),
            ("on_behalf_of", TEXT),
            ("statement_text", TEXT),
            ("approved_by", TEXT),
            ("granted_at", TIME),
            ("used_at", TIME),
            ("confirmation_only", FLAG),
            ("ticket", TEXT),
            ("ticket_required", FLAG),
            ("observe_mode", FLAG),
        ],
    },
    TableShape {
        name: "approval_uses",
        columns: &[
            ("approval_id", TEXT),
            ("session_id", TEXT),
            ("statement_id", TEXT),
            ("used_at", TIME),
            ("approved_digest", TEXT),
            ("used_digest", TEXT),
        ],
    },
    TableShape {
        name: "accounts",
        columns: &[
            ("principal", TEXT),
            ("kind", TEXT),
            ("groups", TEXT),
            ("on_behalf_of", TEXT),
            ("state_at_end", TEXT),
            ("added_at", TIME),
            ("added_by", TEXT),
            ("disabled_at", TIME),
            ("idle_days", NUMBER),
            ("left_at", TIME),
            ("hours_to_disable", NUMBER),
            ("sessions_after_leaving", NUMBER),
            ("review_age_days", NUMBER),
        ],
    },
    TableShape {
        name: "account_changes",
        columns: &[
            ("time", TIME),
            ("event_seq", NUMBER),
            ("kind", TEXT),
            ("subject", TEXT),
            ("actor", TEXT),
            ("before", TEXT),
            ("after", TEXT),
            ("approval_id", TEXT),
        ],
    },
    TableShape {
        name: "rule_changes",
        columns: &[
            ("time", TIME),
            ("event_seq", NUMBER),
            ("kind", TEXT),
            ("actor", TEXT),
            ("summary", TEXT),
        ],
    },
    TableShape {
        name: "refused_commands",
        columns: &[
            ("time", TIME),
            ("event_seq", NUMBER),
            ("actor", TEXT),
            ("command", TEXT),
            ("reason", TEXT),
            ("unnamed", NUMBER),
        ],
    },
    TableShape {
        name: "crypto_modules",
        columns: &[("time", TIME), ("event_seq", NUMBER), ("modules", TEXT)],
    },
    TableShape {
        name: "streams",
        columns: &[
            ("source", TEXT),
            ("first_seq", NUMBER),
            ("last_seq", NUMBER),
            ("records", NUMBER),
            ("lost", NUMBER),
            ("unclean_starts", NUMBER),
            ("reaches_period_end", FLAG),
        ],
    },
    TableShape {
        name: "server_sessions",
        columns: &[
            ("database", TEXT),
            ("day", TEXT),
            ("counted_by_server", NUMBER),
            ("opened_by_edges", NUMBER),
            ("uncertain", NUMBER),
            ("counter_reset", FLAG),
        ],
    },
    TableShape {
        name: "server_roles",
        columns: &[
            ("database", TEXT),
            ("role", TEXT),
            ("can_login", FLAG),
            ("superuser", FLAG),
            ("used_by_writ", FLAG),
            ("valid_until", TIME),
        ],
    },
    TableShape {
        name: "record_reads",
        columns: &[
            ("time", TIME),
            ("lake_index", NUMBER),
            ("reader", TEXT),
            ("statement_text", TEXT),
        ],
    },
    TableShape {
        name: "alerts",
        columns: &[
            ("number", NUMBER),
            ("time", TIME),
            ("rule", TEXT),
            ("severity", TEXT),
            ("summary", TEXT),
            ("subject", TEXT),
            ("involved", TEXT),
            ("closed_at", TIME),
            ("closed_by", TEXT),
            ("reason", TEXT),
        ],
    },
    TableShape {
        name: "detection_days",
        columns: &[("day", TEXT), ("runs", NUMBER), ("failures", NUMBER)],
    },
    TableShape {
        name: "review_items",
        columns: &[
            ("review", NUMBER),
            ("principal", TEXT),
            ("group_name", TEXT),
            ("time", TIME),
            ("due_at", TIME),
            ("decision", TEXT),
            ("decided_by", TEXT),
            ("decided_at", TIME),
            ("need", TEXT),
            ("closed_at", TIME),
        ],
    },
    TableShape {
        name: "deployments",
        columns: &[
            ("approval_id", TEXT),
            ("time", TIME),
            ("actor_user", TEXT),
            ("summary", TEXT),
            ("granted_at", TIME),
            ("ends_at", TIME),
            ("outcome", TEXT),
        ],
    },
];

/// Returns SQL that loads all tables into DuckDB from the pack's directory.
#[must_use]
pub fn duckdb_load_sql() -> String {
    let mut sql = String::from("-- In the pack's directory: duckdb -init queries/load.sql\n");
    for TableShape { name, columns } in TABLE_SCHEMAS {
        let columns: Vec<String> =
            columns.iter().map(|(name, kind)| format!("\"{name}\": '{kind}'")).collect();
        sql.push_str(&format!(
            "CREATE TABLE {name} AS SELECT * FROM read_json('populations/{name}.jsonl.gz', format = 'newline_delimited', columns = {{{}}});\n",
            columns.join(", ")
        ));
    }
    sql
}
