//! Analyzes the SQL of MySQL and MariaDB, and rewrites it to read masked values. The entry point is [`analyze`].
//!
//! The analysis works on tokens and never prints a syntax tree. The server receives the client's own tokens, without
//! comments and with masked tables replaced by derived tables. A statement form that is not listed here is opaque (E2).
//!
//! Only [`decision`] and [`hardening`] know about policy. The other modules get the masks from their caller.

mod analyzer;
pub mod catalog;
mod code_search;
mod column_flows;
mod column_uses;
pub mod decision;
mod extent;
pub mod hardening;
mod masking;
mod row_count;
mod split;
mod statements;
mod syntax;

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

use writ_model::facts::harmless_keys::{HarmlessKeys, KeyValues, SqlToken, TokenRole};
use writ_model::{ColumnMasks, ColumnRef, Denial, OpaqueReason, StatementFacts};

use crate::analyzer::StatementAnalyzer;
pub use crate::analyzer::may_read_server_activity;
use crate::catalog::{MysqlCatalog, MysqlTable};
pub use crate::code_search::FunctionSources;
pub use crate::column_flows::ColumnFlows;
use crate::masking::Edit;
pub use crate::masking::{
    SERVER_COUNTERS_COLUMN, SERVER_DATA_COLUMN, SERVER_STATISTICS_COLUMN, masks_user_data,
    replace_plausible_constants,
};
pub use crate::row_count::replace_row_count;
pub use crate::split::{split_first_statement, split_statements};
pub use crate::statements::{
    BEHAVIOR_VARIABLES, SINGLE_BYTE_CHARACTER_SETS, SUPPORTED_SQL_MODES, UTF8_CHARACTER_SETS,
};
use crate::syntax::lexer::Lexer;
pub use crate::syntax::lexer::{ServerVersion, Token, TokenKind, Tokens, tokenize};
pub use crate::syntax::tokens::quote_name;

/// The state of a session that determines how its SQL is read.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct NameScope {
    /// The default database.
    pub database: Option<String>,
    /// True if the client sends latin1, ASCII or binary text. Only string literals can then have characters outside ASCII.
    pub is_latin1: bool,
    /// True under the SQL mode `ANSI_QUOTES`.
    pub has_ansi_quotes: bool,
    /// True under MariaDB's SQL mode `EMPTY_STRING_IS_NULL`.
    pub reads_empty_string_as_null: bool,
    /// The collation of literals, which is `collation_connection`.
    pub literal_collation: String,
    /// The database and the name of each temporary table.
    pub temporary_tables: BTreeSet<(String, String)>,
    /// True while `foreign_key_checks` is off.
    pub skips_foreign_keys: bool,
    /// True while `unique_checks` is off.
    pub skips_unique_keys: bool,
    /// True if the statement changes only schemas that its principal owns. More DDL on masked tables is then possible.
    pub is_owners_change: bool,
    /// The longest wait for a lock that a statement may ask for, in seconds.
    pub lock_wait_max: Option<u64>,
}

/// A `KILL` statement. The edge performs it, because the server's ids are not the client's.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct KillStatement {
    /// The connection id.
    pub connection: u64,
    /// True to end the session, and false to cancel only its statement.
    pub ends_session: bool,
}

/// A query that the edge answers itself, written as `SELECT * FROM writ.NAME()`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum EdgeCall {
    /// Returns the server's definitions.
    CatalogSnapshot,
    /// Returns the kind and the name of the session's account, and the masked columns that it reads.
    SessionLogin,
}

impl EdgeCall {
    const ALL: [Self; 2] = [Self::CatalogSnapshot, Self::SessionLogin];

    fn name(self) -> &'static str {
        match self {
            Self::CatalogSnapshot => "catalog_snapshot",
            Self::SessionLogin => "session_login",
        }
    }

    /// Returns the query. The result has one column, whose rows are the parts of one JSON document.
    #[must_use]
    pub fn query(self) -> String {
        format!("SELECT * FROM writ.{}()", self.name())
    }
}

/// A table, or one column of it, whose data DDL discards.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct DiscardedData {
    /// The table's database.
    pub schema: String,
    /// The table's name.
    pub table: String,
    /// The column, or `None` for whole rows.
    pub column: Option<String>,
}

/// The effects of a statement on its own session.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct SessionEffects {
    /// The temporary tables that it creates, or that its procedure may create.
    pub creates: Vec<(String, String)>,
    /// The temporary tables that it drops.
    pub drops: Vec<(String, String)>,
    /// True if it names a user variable.
    pub uses_variables: bool,
    /// True if it reads a system variable, or a value such as `LAST_INSERT_ID()`.
    pub reads_session_values: bool,
    /// True if it can return values that an earlier statement has read: from a temporary table or as a warning.
    pub reads_earlier_values: bool,
    /// True for `SHOW WARNINGS` and `SHOW ERRORS`.
    pub shows_messages: bool,
    /// True for `SHOW GRANTS`.
    pub shows_grants: bool,
    /// True for `SHOW REPLICA STATUS` if the principal may see only the state and the lag.
    pub filters_replica_status: bool,
    /// The `SET STATEMENT max_statement_time = … FOR` that the server must get before the SQL. It is usually empty.
    pub time_limit: Vec<u8>,
    /// The reason why no rule and no approval can let the statement run.
    pub impossibility: Option<Denial>,
    /// The request, if it is a `KILL`.
    pub kill: Option<KillStatement>,
    /// True for a `DESCRIBE` or a `SHOW` that evaluates no expression.
    pub is_description: bool,
    /// True if it shows definitions that a limited account may not see, such as triggers.
    pub describes_on_main_login: bool,
    /// The call, if the edge answers it.
    pub call: Option<EdgeCall>,
    /// True after `LOCK TABLES`, and false after `UNLOCK TABLES`.
    pub has_table_locks: Option<bool>,
}

/// The result of analyzing one statement for one principal.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct StatementAnalysis {
    /// The facts for policy.
    pub facts: StatementFacts,
    /// The client's SQL without comments, and with executable comments resolved.
    pub sql: Vec<u8>,
    /// The SQL to send in place of `sql`, if the statement uses a table with masked columns.
    pub masked_sql: Option<Vec<u8>>,
    /// The schema and the name of each table that `masked_sql` replaces, by its alias.
    pub replaced_tables: BTreeMap<String, (String, String)>,
    /// True if the statement must not run with these masks, whatever policy says (E3). `facts.opaque` has the reason.
    pub is_unmaskable: bool,
    /// The columns with a constant mask that the statement filters, joins, groups or computes on (E10).
    pub computed_on: Vec<ColumnRef>,
    /// True if the server reads a masked column for the statement, so that a message of the server could quote its value.
    pub reads_real_values: bool,
    /// True if it runs stored code that can see a masked value, and raise it under any error number.
    pub may_signal_masked_value: bool,
    /// The fault that a second analysis found in `masked_sql` (E11). The statement must not run then.
    pub rewrite_fault: Option<String>,
    /// The texts that mark a value as the mask of a column that the statement fills.
    pub insertable_masks: BTreeSet<String>,
    /// The variable that is off, if it disables a constraint of a table that the statement changes.
    pub skipped_check: Option<&'static str>,
    /// The uses of its columns, if it is simple enough to tell them apart.
    pub column_flows: Option<ColumnFlows>,
    /// True if it lists the SQL of other sessions with their literals.
    pub shows_session_sql: bool,
    /// The tables and columns that it drops or truncates.
    pub discards: BTreeSet<DiscardedData>,
    /// The tables to which its triggers only add rows. They are recorded, but no rule applies to them.
    pub trigger_inserts: BTreeSet<writ_model::RelationUse>,
    /// The effects on the session.
    pub session: SessionEffects,
    /// The positions of the literals in `sql`, or `None` if the SQL could not be read.
    literals: Option<Vec<Range<usize>>>,
}

impl StatementAnalysis {
    /// Returns the SQL with `?` in place of each literal, or `None` if the SQL could not be read.
    #[must_use]
    pub fn sql_without_literals(&self) -> Option<String> {
        let edits = self
            .literals
            .as_ref()?
            .iter()
            .map(|range| Edit { range: range.clone(), sql: "?".to_owned() });
        Some(String::from_utf8_lossy(&masking::splice(&self.sql, edits.collect())).into_owned())
    }

    /// Like [`Self::sql_without_literals`], but keeps the literals that are compared with `keys`, if `may_keep` accepts them.
    /// Also returns all values that are compared with those keys.
    #[must_use]
    pub fn sql_with_only_keys(
        &self,
        catalog: &MysqlCatalog,
        names: &NameScope,
        keys: &HarmlessKeys,
        may_keep: fn(&[u8]) -> bool,
    ) -> Option<(String, KeyValues)> {
        let tokens = syntax::lexer::tokenize(&self.sql, catalog.version, names.is_latin1).ok()?;
        let texts: Vec<_> = (0..tokens.len()).map(|at| tokens.text(at..at + 1)).collect();

        let mut parameters = 0..;
        let mut words = Vec::with_capacity(texts.len());
        for (at, text) in texts.iter().enumerate() {
            let role = match tokens.kind(at) {
                TokenKind::String | TokenKind::Number => TokenRole::Literal,
                TokenKind::Symbol(b'?') => TokenRole::Parameter(parameters.next()?),
                _ => TokenRole::Other,
            };
            words.push(SqlToken { text, role });
        }

        let values = keys.find_values(&words);
        let mut edits = Vec::new();
        for (at, word) in words.iter().enumerate().filter(|(_, it)| it.role == TokenRole::Literal) {
            if !values.literals.contains(&at) || !may_keep(word.text.as_bytes()) {
                edits.push(Edit { range: tokens.span(at..at + 1), sql: "?".to_owned() });
            }
        }
        Some((String::from_utf8_lossy(&masking::splice(&tokens.sql, edits)).into_owned(), values))
    }

    /// Returns each literal as it is written, with its quotes and with the `x` of a hexadecimal string.
    pub fn literals(&self) -> impl Iterator<Item = &[u8]> {
        self.literals.iter().flatten().filter_map(|range| {
            let is_hex = matches!(self.sql.get(range.start.saturating_sub(1)), Some(b'x' | b'X'));
            self.sql.get(range.start - usize::from(is_hex && range.start > 0)..range.end)
        })
    }
}

/// The query with which the `mysql` program finds out whether a server has dollar-quoted strings. It fails on every
/// server. Refusing it would put a refusal into the audit log for each start of the program.
const DOLLAR_QUOTE_PROBE: &[u8] = b"select $$";

/// Analyzes one statement, and rewrites it so that the columns in `masks` return masked values.
///
/// The analysis never fails: whatever it cannot determine is listed in `facts.opaque`.
#[must_use]
pub fn analyze(
    text: &[u8],
    catalog: &MysqlCatalog,
    names: &NameScope,
    masks: &ColumnMasks,
) -> StatementAnalysis {
    // The `mysql` program sends this invalid query at each start. It is harmless.
    if text == DOLLAR_QUOTE_PROBE {
        return dollar_quote_probe_analysis();
    }
    let lexer = Lexer::new(text, catalog.version, names.is_latin1);
    let tokens = match lexer.with_ansi_quotes(names.has_ansi_quotes).read_all() {
        Ok(tokens) => tokens,
        Err(reason) => return unreadable_statement(text, reason, masks),
    };

    if let Some((time_limit, statement)) = statements::split_time_limit(catalog.version, &tokens) {
        let mut analysis = analyze(statement, catalog, names, masks);
        analysis.session.time_limit = time_limit.to_vec();
        return analysis;
    }

    // If the statement asks to wait too long for a lock, shorten the wait and analyze that SQL. The
    // cap is removed for that call, so that it does not recurse again.
    if let Some(seconds_max) = names.lock_wait_max
        && let Some(capped_text) = cap_lock_waits(&tokens, seconds_max)
    {
        let names_without_cap = NameScope { lock_wait_max: None, ..names.clone() };
        return analyze(&capped_text, catalog, &names_without_cap, masks);
    }

    let mut analyzer = StatementAnalyzer::new(&tokens, catalog, names);
    statements::analyze_statement(&mut analyzer);
    let column_flows = analyzer.trace_columns();
    let masked = masking::apply_masks(analyzer, masks);

    let is_literal = |at: &usize| matches!(tokens.kind(*at), TokenKind::String | TokenKind::Number);
    let literal_positions = (0..tokens.len()).filter(is_literal);
    let literals = Some(literal_positions.map(|at| tokens.span(at..at + 1)).collect());

    // The SQL to send has no comments. The server accepts a statement that has only a comment, but
    // not an empty one, so such a statement becomes one that does nothing.
    let had_only_comments = tokens.len() == 0 && tokens.sql != text;
    let sql = if had_only_comments { b"DO 0".to_vec() } else { tokens.sql };

    StatementAnalysis { sql, literals, column_flows, ..masked }
}

/// Analyzes a query that only reads a view.
fn analyze_view(
    view: &MysqlTable,
    catalog: &MysqlCatalog,
    masks: &ColumnMasks,
) -> StatementAnalysis {
    let query = format!("SELECT 1 FROM {}.{}", quote_name(&view.schema), quote_name(&view.name));
    analyze(query.as_bytes(), catalog, &NameScope::default(), masks)
}

/// Returns the analysis of [`DOLLAR_QUOTE_PROBE`], which counts as a query that reads nothing.
fn dollar_quote_probe_analysis() -> StatementAnalysis {
    let kinds = [writ_model::StatementKind::Select].into();
    StatementAnalysis {
        facts: StatementFacts { statements: 1, kinds, ..StatementFacts::default() },
        sql: DOLLAR_QUOTE_PROBE.to_vec(),
        literals: Some(Vec::new()),
        ..StatementAnalysis::default()
    }
}

/// Returns the SQL with `max` in each `WAIT n` that is longer, or `None` if it has no such clause. Nowhere else can a
/// number follow that word.
fn cap_lock_waits(tokens: &syntax::lexer::Tokens, max: u64) -> Option<Vec<u8>> {
    // The server reads only the digits before a point or an exponent.
    let is_within = |number: &str| {
        let whole = number.split('.').next().unwrap_or_default();
        whole.parse::<u64>().is_ok_and(|seconds| seconds <= max)
    };
    let is_too_long = |at: &usize| {
        // `wait + 5` can also be a sum.
        let is_signed = tokens.is_symbol(at - 1, b'+')
            && (tokens.keyword(0) == "lock"
                || matches!(tokens.keyword(at.saturating_sub(3)), "update" | "mode"));
        tokens.keyword(at.saturating_sub(1 + usize::from(is_signed))) == "wait"
            && tokens.kind(*at) == TokenKind::Number
            && !is_within(&tokens.text(*at..at + 1))
    };

    let numbers = (1..tokens.len()).filter(is_too_long);
    let edits: Vec<_> = numbers
        .map(|at| Edit { range: tokens.span(at..at + 1), sql: format!(" {max} ") })
        .collect();
    (!edits.is_empty()).then(|| masking::splice(&tokens.sql, edits))
}

fn unreadable_statement(
    text: &[u8],
    reason: OpaqueReason,
    masks: &ColumnMasks,
) -> StatementAnalysis {
    let mut facts = StatementFacts { statements: 1, ..StatementFacts::default() };
    analyzer::mark_unknown(&mut facts, reason);
    StatementAnalysis {
        facts,
        sql: text.to_vec(),
        is_unmaskable: !masks.is_empty(),
        ..StatementAnalysis::default()
    }
}

/// Returns the SQL with the default database before the name of each table that the analysis finds, or `None` if it
/// cannot read the SQL. A server without a default database accepts the result only if no table was missed.
#[must_use]
pub fn qualify_tables(text: &[u8], version: ServerVersion, database: &str) -> Option<Vec<u8>> {
    let tokens = tokenize(text, version, false).ok()?;
    let scan = syntax::finder::find_tables(&tokens, 0, version).ok()?;
    let is_plain = |it: &&syntax::scan::TableReference| {
        it.name.schema.is_none()
            && !scan.ctes.iter().any(|cte| cte.name.eq_ignore_ascii_case(&it.name.name))
    };
    let edits = scan.tables.iter().filter(is_plain).map(|it| {
        let start = tokens.span(it.name.tokens.clone()).start;
        Edit { range: start..start, sql: format!(" {}. ", quote_name(database)) }
    });
    Some(masking::splice(&tokens.sql, edits.collect()))
}
