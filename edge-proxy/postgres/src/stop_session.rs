//! Stops another session of the same principal by the process id that its client was given, as pgAdmin's Stop button does.
//!
//! The edge hands out its own process ids, which mean nothing to the server. It stops such a session itself, and sends the server
//! a constant. Any other id is the server's: that call is an ordinary statement, which policy decides on.

use std::collections::BTreeSet;

use writ_enforcement::{FIRST_PROCESS_ID, StopRequest};
use writ_model::facts::WriteExtent;
use writ_model::{StatementFacts, StatementKind};

/// The maximum length of such a call, in bytes.
const TEXT_BYTES_MAX: usize = 128;

/// Parses SQL that is exactly `SELECT pg_cancel_backend(N)` or `SELECT
/// pg_terminate_backend(N)`.
pub(crate) fn parse_stop_request(text: &str) -> Option<StopRequest> {
    let call = text.trim_end_matches([';', ' ', '\n']).strip_suffix(')')?;
    if call.len() > TEXT_BYTES_MAX {
        return None;
    }
    let call = call.trim_start().to_ascii_lowercase();
    let call = call.strip_prefix("select")?.strip_prefix([' ', '\n'])?.trim_start();
    let (name, number) = call.strip_prefix("pg_catalog.").unwrap_or(call).split_once('(')?;
    let terminates = match name {
        "pg_cancel_backend" => false,
        "pg_terminate_backend" => true,
        _ => return None,
    };
    let process_id = number.trim().parse().ok().filter(|id| *id >= FIRST_PROCESS_ID)?;
    Some(StopRequest { process_id, terminates })
}

fn stop_function_name(stop: StopRequest) -> &'static str {
    if stop.terminates { "pg_terminate_backend" } else { "pg_cancel_backend" }
}

/// Returns the SQL to send to the server instead. `stops` is true if the principal has such a
/// session.
pub(crate) fn replacement_sql(stop: StopRequest, stops: bool) -> String {
    format!("SELECT {stops} AS {}", stop_function_name(stop))
}

/// Returns the facts for policy evaluation and the audit record.
pub(crate) fn policy_facts(stop: StopRequest) -> StatementFacts {
    StatementFacts {
        kinds: BTreeSet::from([StatementKind::Select]),
        statements: 1,
        extent: WriteExtent::Bounded,
        functions: BTreeSet::from([format!("pg_catalog.{}", stop_function_name(stop))]),
        ..StatementFacts::default()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn stop_call_is_recognized_only_as_the_entire_statement() {
        let stop = |process_id, terminates| Some(StopRequest { process_id, terminates });
        for (text, expected) in [
            ("SELECT pg_cancel_backend(7000000)", stop(7_000_000, false)),
            ("select\n pg_catalog.pg_terminate_backend( 7000000 );\n", stop(7_000_000, true)),
            ("SELECT pg_cancel_backend(7)", None),
            ("SELECT pg_cancel_backend(pid) FROM pg_stat_activity", None),
            ("SELECT pg_cancel_backend(7000000), ssn FROM (SELECT ssn FROM customers)", None),
            ("SELECT pg_cancel_backend(7000000); SELECT (1)", None),
            ("SELECT pg_cancel_backend($1)", None),
            ("SELECT pg_cancel_backend(7000000, 1000)", None),
            ("SELECT pg_cancel_backend(99999999999)", None),
            ("SELECT mine.pg_cancel_backend(7000000)", None),
            ("selectpg_cancel_backend(7000000)", None),
            ("SELECT pg_reload_conf()", None),
        ] {
            assert_eq!(parse_stop_request(text), expected, "{text}");
        }
    }
}
