//! How the tables follow from the records, as SQL for SQLite: the same as `fold` does, written a second time. Each pack has these files, and
//! `deploy/verify-evidence.py` runs them if their digest is the one that it knows. `tests/packs/random.rs` holds both to the same rows.

/// The name in a pack and the text of a file in `data/tables`.
macro_rules! derivation {
    ($name:literal) => {
        (concat!("tables/", $name), include_str!(concat!("../data/tables/", $name)))
    };
}

/// The name in a pack and the text of each, in the order in which they are run.
pub const DERIVATIONS: &[(&str, &str)] = &[
    derivation!("0-records.sql"),
    derivation!("1-events.sql"),
    derivation!("account_changes.sql"),
    derivation!("accounts.sql"),
    derivation!("approval_uses.sql"),
    derivation!("approvals.sql"),
    derivation!("connections_refused.sql"),
    derivation!("record_reads.sql"),
    derivation!("refused_commands.sql"),
    derivation!("rule_changes.sql"),
    derivation!("server_roles.sql"),
    derivation!("server_sessions.sql"),
    derivation!("sessions.sql"),
    derivation!("statements.sql"),
    derivation!("streams.sql"),
    derivation!("words.sql"),
];
