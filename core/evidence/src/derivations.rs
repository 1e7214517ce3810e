//! A second implementation of `fold`, the HTML report, `oscal` and `fedramp`, in SQL for SQLite. Every pack includes these
//! files, and `deploy/verify-evidence.py` runs them if it recognizes their digest. `tests/packs/random.rs` checks that
//! both implementations produce the same bytes. The PDF and the workbook have no second implementation.

/// Pairs a file name with the content of that file in `data`.
macro_rules! derivation {
    ($name:literal) => {
        ($name, include_str!(concat!("../data/", $name)))
    };
}

/// The name and content of each file.
pub const DERIVATION_SQL_FILES: &[(&str, &str)] = &[
    derivation!("tables/0-records.sql"),
    derivation!("tables/1-events.sql"),
    derivation!("tables/1-manifest.sql"),
    derivation!("tables/account_changes.sql"),
    derivation!("tables/accounts.sql"),
    derivation!("tables/alerts.sql"),
    derivation!("tables/approval_uses.sql"),
    derivation!("tables/approvals.sql"),
    derivation!("tables/connections_refused.sql"),
    derivation!("tables/crypto_modules.sql"),
    derivation!("tables/day.sql"),
    derivation!("tables/deployments.sql"),
    derivation!("tables/record_reads.sql"),
    derivation!("tables/refused_commands.sql"),
    derivation!("tables/review_items.sql"),
    derivation!("tables/rule_changes.sql"),
    derivation!("tables/server_roles.sql"),
    derivation!("tables/server_sessions.sql"),
    derivation!("tables/sessions.sql"),
    derivation!("tables/statements.sql"),
    derivation!("tables/streams.sql"),
    derivation!("documents/0-manifest.sql"),
    derivation!("documents/0-results.sql"),
    derivation!("documents/1-first-lines.sql"),
    derivation!("documents/2-html.sql"),
    derivation!("documents/3-oscal.sql"),
    derivation!("documents/4-fedramp.sql"),
    derivation!("documents/5-summary.sql"),
    derivation!("documents/controls.json"),
    derivation!("documents/report.css"),
    derivation!("documents/tests.json"),
];
