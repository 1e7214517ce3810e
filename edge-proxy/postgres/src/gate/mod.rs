//! The interface through which a session gets a decision before it forwards any byte of a statement
//! (E1).

pub mod approval_support;

use std::ops::{Deref, DerefMut};
use std::sync::{Arc, OnceLock};

use writ_audit::EncodedStatement;
pub use writ_enforcement::CatalogFreshness;
use writ_enforcement::staleness::Staleness;
use writ_enforcement::{
    AuthorizationError, Budgets, DecisionVersion, EngineDecision, RecordedKeys, StatementDecision,
    StopRequest, WriteReview,
};
use writ_model::approval::impact::RowCounts;
use writ_model::facts::measurement::WriteMeasurement;
use writ_model::mask::ColumnMask;
use writ_model::sqlstate::SqlState;
use writ_model::{BasisDigest, Decision, DurationMs, StatementFacts, Timestamp};
pub use writ_postgres::decision::MaskingEffect;
use writ_postgres::decision::needs_only_label_rewrite;
use writ_postgres::{MaskWriteBack, ParameterValues, StatementHints, original_error_position};

use crate::catalog::NameResolutionRow;
use crate::gate::approval_support::ApprovalSupport;
use crate::screen::{ScreeningRules, ValueDetector};
use crate::wire::frame;
use crate::wire::write::ErrorPositions;
use crate::{message_redaction, secrets};

/// The decision on one SQL string, with everything needed to enforce and record it.
#[derive(Debug, PartialEq)]
pub struct PostgresDecision {
    /// The part that admission uses.
    pub common: StatementDecision,
    /// The SQL to send instead, rewritten to apply masks. `None` if nothing is masked.
    pub rewritten: Option<Box<[u8]>>,
    /// The effect of that rewrite on the result.
    pub masking: MaskingEffect,
    /// The SQL to send instead if the only changes make it independent of the session's settings (E9).
    pub qualified: Option<Box<[u8]>>,
    /// The screening to apply to results. `None` forwards them unchanged.
    pub screening: Option<Arc<ScreeningRules>>,
    /// The number of masked values per row of which the statement could leak one bit if its changes
    /// were rolled back.
    pub guesses_per_row: u32,
    /// The number of values that the statement tests at once. A failure may leak information about
    /// each of them.
    pub values_tested: u32,
    /// True if changed rows still count as guesses after they are committed.
    pub leaks_after_commit: bool,
    /// The planner's row estimate, if one was requested. `Some(None)` if the planner gave none.
    pub row_estimate: Option<Option<u64>>,
    /// The bind values that the decision depends on.
    pub parameters: ParameterValues,
    /// Values written to masked columns that may be masks which the client read earlier.
    pub mask_write_backs: Box<[MaskWriteBack]>,
    /// The session that the statement cancels or terminates. The edge does this itself.
    pub stop_request: Option<StopRequest>,
    /// See [`PostgresDecision::ascii_sql`].
    pub ascii_sql: LazyAsciiSql,
}

/// A lazily computed ASCII-only form of a statement's SQL.
#[derive(Debug, Default)]
pub struct LazyAsciiSql(OnceLock<Option<Box<[u8]>>>);

impl PartialEq for LazyAsciiSql {
    /// Always true: the value is derived from the other fields of the `PostgresDecision`.
    fn eq(&self, _: &Self) -> bool {
        true
    }
}

impl Deref for PostgresDecision {
    type Target = StatementDecision;

    fn deref(&self) -> &StatementDecision {
        &self.common
    }
}

impl DerefMut for PostgresDecision {
    fn deref_mut(&mut self) -> &mut StatementDecision {
        &mut self.common
    }
}

impl EngineDecision for PostgresDecision {
    #[inline]
    fn forwarded_text(&self) -> &[u8] {
        self.sql_to_send()
    }

    #[inline]
    fn is_masked(&self) -> bool {
        self.screening.is_some() || self.is_rewritten_for_masking()
    }
}

impl PostgresDecision {
    /// Returns `allow`, `mask`, `hold` or `deny`.
    #[must_use]
    pub fn verdict_name(&self) -> &'static str {
        match self.policy.verdict.as_str() {
            "allow" if self.is_masked() => "mask",
            other => other,
        }
    }

    /// Returns true if the statement is refused by this built-in rule alone.
    #[inline]
    pub(crate) fn is_refused_by(&self, rule: &str) -> bool {
        self.is_denied() && matches!(self.policy.rules.as_slice(), [only] if only.as_str() == rule)
    }

    /// Returns whether the statement was rewritten to read masks in place of values.
    #[must_use]
    pub fn is_rewritten_for_masking(&self) -> bool {
        self.rewritten.is_some()
            && !self.masking.is_precaution
            && !needs_only_label_rewrite(&self.facts)
    }

    /// Copies this decision for different SQL with identical facts, whose qualified form is `sent`. Returns
    /// `None` if more than the SQL would differ: the statement was rewritten, or its record is redacted.
    pub(crate) fn reuse_for_sql(&self, text: &str, sent: Option<Box<[u8]>>) -> Option<Self> {
        let reused = self.reuse_for_secret_free_sql(text, sent)?;
        if secrets::may_contain_secret(text.as_bytes()) {
            return None;
        }
        Some(reused)
    }

    /// Like `reuse_for_sql`, for SQL that is known to contain no secret.
    pub(crate) fn reuse_for_secret_free_sql(
        &self,
        text: &str,
        sent: Option<Box<[u8]>>,
    ) -> Option<Self> {
        if self.rewritten.is_some() || self.redact_binds {
            return None;
        }
        self.reuse_for_other_literals(text, sent)
    }

    /// Returns this decision for a statement that differs only in literals, and that is forwarded as `sent`. The caller
    /// has checked that nothing else depends on those literals.
    #[inline]
    pub(crate) fn reuse_for_other_literals(
        &self,
        text: &str,
        sent: Option<Box<[u8]>>,
    ) -> Option<Self> {
        // A redacted record contains no literals, apart from those of harmless keys.
        let keys = self.recorded_keys.as_ref().and_then(|it| it.compared_with_literals.as_ref());
        let profile = match keys {
            Some(keys) => {
                let (sql, _) =
                    writ_postgres::redact_literals_except_keys(text, keys, RecordedKeys::may_keep)?;
                self.profile.with_text(&sql)?
            }
            None if self.redact_binds => self.profile.clone(),
            None => self.profile.with_text(text)?,
        };
        Some(self.copy_with_text(text.as_bytes(), sent, profile))
    }

    /// Returns this decision with the rewrite of another one on the same statement.
    pub(crate) fn with_rewritten_sql_of(&self, other: &Self) -> Self {
        let mask_write_backs = other.mask_write_backs.clone();
        let parameters = other.parameters.clone();
        let rewritten = other.rewritten.clone();
        let same = self.copy_with_text(&self.text, None, self.profile.clone());
        Self { rewritten, qualified: other.qualified.clone(), mask_write_backs, parameters, ..same }
    }

    /// Copies this decision for another SQL string, `text`, that it also applies to. `profile`
    /// describes that string for the audit log.
    ///
    /// `sent` is the SQL that the server gets in place of `text`, if the edge has to change it.
    #[inline]
    fn copy_with_text(
        &self,
        text: &[u8],
        sent: Option<Box<[u8]>>,
        profile: EncodedStatement,
    ) -> Self {
        // The edge changes SQL either to mask columns (`rewritten`) or to add schemas to names
        // (`qualified`). `sent` goes into the same field that this decision uses.
        let (rewritten, qualified) =
            if self.rewritten.is_some() { (sent, None) } else { (None, sent) };

        Self {
            rewritten,
            masking: self.masking.clone(),
            qualified,
            screening: self.screening.clone(),
            guesses_per_row: self.guesses_per_row,
            values_tested: self.values_tested,
            leaks_after_commit: self.leaks_after_commit,
            row_estimate: self.row_estimate,
            parameters: self.parameters.clone(),
            mask_write_backs: Box::default(),
            stop_request: None,
            ascii_sql: LazyAsciiSql::default(),
            common: StatementDecision {
                text: text.into(),
                facts: Arc::clone(&self.facts),
                policy: Arc::clone(&self.policy),
                sqlstate: self.sqlstate,
                profile,
                inputs: self.inputs.clone(),
                touched_columns: Arc::clone(&self.touched_columns),
                redact_binds: self.redact_binds,
                recorded_keys: self.recorded_keys.clone(),
                may_sync_at_commit: self.may_sync_at_commit,
                is_measured: self.is_measured,
                disclosure: self.disclosure.clone(),
                flows: self.flows.clone(),
            },
        }
    }

    /// Returns the SQL to send to the server.
    #[must_use]
    pub fn sql_to_send(&self) -> &[u8] {
        self.changed_sql().unwrap_or(&self.text)
    }

    /// Returns the SQL to send, or `None` if the client's SQL is sent unchanged.
    #[must_use]
    pub fn changed_sql(&self) -> Option<&[u8]> {
        self.rewritten.as_deref().or(self.qualified.as_deref())
    }

    /// Returns an equivalent ASCII-only form of the SQL to send, or `None` if no such form is
    /// known.
    #[must_use]
    pub fn ascii_sql(&self) -> Option<&[u8]> {
        let written = || {
            let text = std::str::from_utf8(self.sql_to_send()).ok()?;
            writ_postgres::to_ascii_sql(text).map(|text| text.into_bytes().into_boxed_slice())
        };
        self.ascii_sql.0.get_or_init(written).as_deref()
    }

    /// Returns how to translate the positions in an error for this statement. Positions in
    /// rewritten SQL would mislead the client.
    #[must_use]
    pub fn error_position_mapping(&self, error: &[u8]) -> ErrorPositions {
        if self.ascii_sql.0.get().is_some() {
            return ErrorPositions::LeftOut;
        }
        let position =
            frame::error_field(error, b'P').and_then(|position| std::str::from_utf8(position).ok());
        let position = position.and_then(|position| position.parse().ok());
        let (Some(sent), Some(position)) = (self.changed_sql(), position) else {
            return ErrorPositions::Kept;
        };
        let before = if self.rewritten.is_some() {
            position_before_rewrite
        } else {
            original_error_position
        };
        let texts = std::str::from_utf8(&self.text).ok().zip(std::str::from_utf8(sent).ok());
        texts
            .and_then(|(text, sent)| before(text, sent, position))
            .map_or(ErrorPositions::LeftOut, ErrorPositions::At)
    }
}

/// Returns the position in `text` of the character at `position` in `sent`, if that is before the first difference between the
/// two or after the last. Positions count characters from 1.
fn position_before_rewrite(text: &str, sent: &str, position: usize) -> Option<usize> {
    let is_same = |(a, b): &(char, char)| a == b;
    if position <= text.chars().zip(sent.chars()).take_while(is_same).count() {
        return Some(position);
    }
    let suffix = text.chars().rev().zip(sent.chars().rev()).take_while(is_same).count();
    let after = sent.chars().count().checked_sub(position).filter(|after| *after < suffix)?;
    Some(text.chars().count() - after)
}

/// A session's name resolution state. It is always read from the server and never inferred.
#[derive(Debug, Clone, Default, PartialEq, Eq, Hash)]
pub struct SessionNames {
    /// `current_user`.
    pub role: String,
    /// The effective search path, temp and system schemas included.
    pub search_path: Vec<String>,
    /// Relations in the session's temporary schema.
    pub temp_relations: Vec<String>,
    /// The temporary relations that run code: views, and tables with triggers, rules or column
    /// expressions.
    pub temp_with_code: Vec<String>,
    /// True if backslashes in plain string literals are ordinary characters.
    pub standard_conforming_strings: bool,
    /// Schemas in the search path that do not exist.
    pub missing_schemas: Vec<String>,
    /// The login role's search path, used when a client does not set one.
    pub login_path: Vec<String>,
}

impl From<NameResolutionRow> for SessionNames {
    fn from(row: NameResolutionRow) -> Self {
        Self {
            role: row.role,
            search_path: row.search_path,
            temp_relations: row.temp_relations,
            temp_with_code: row.temp_with_code,
            standard_conforming_strings: row.standard_conforming_strings,
            missing_schemas: row.missing_schemas,
            login_path: row.login_path,
        }
    }
}

/// An event that can change a session's temporary tables.
#[derive(Debug, Clone, Copy)]
pub enum SessionEvent<'a> {
    /// A statement was sent to the server, and leaves the tables in this state if it succeeds.
    Forwarded(&'a writ_postgres::TemporaryCopies),
    /// An error has undone the transaction, or a part of it.
    Failed,
    /// No transaction is open.
    Idle,
}

/// A column whose values a session has retained, with the masking that applied when they were read.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RetainedColumn {
    /// The relation's oid.
    pub relation: u32,
    /// The column's number.
    pub column: i16,
    /// The mask that applied, or `None` if the column was not masked.
    pub mask: Option<ColumnMask>,
    /// True if the column was classified as sensitive.
    pub sensitive: bool,
}

/// The catalog as read by a session that has uncommitted DDL.
#[derive(Debug, Clone, Copy)]
pub struct LocalCatalogResult<'a> {
    /// The result of [`crate::catalog::CATALOG_QUERY`].
    pub json: &'a [u8],
    /// A time no later than the start of the transaction. Some isolation levels keep the snapshot
    /// from then until the transaction ends.
    pub transaction_start: Timestamp,
}

/// Reports DDL by other sessions that may race with statements in flight.
pub trait DdlWatch {
    /// Returns the current freshness of the catalog. `own` means that this session has uncommitted
    /// DDL, which is ignored.
    fn catalog_freshness(&self, own: bool) -> CatalogFreshness;
    /// Returns true if the catalog was missing other sessions' DDL at the last refresh.
    fn is_catalog_outdated(&self) -> bool;
    /// Returns the time that a catalog check takes.
    fn catalog_check_time(&self) -> DurationMs;
    /// Returns true if any user data is masked in this session.
    fn has_masked_data(&self) -> bool;
    /// Returns true if the body of a RowDescription refers to a masked or unknown column.
    fn describes_masked_column(&self, description: &[u8]) -> bool;
}

/// Decides statements for one session.
pub trait Gate: DdlWatch + ApprovalSupport {
    /// Switches to the latest configuration and catalog. An error means that the principal or the
    /// database is gone, and ends the session.
    fn refresh(&mut self, now: Timestamp) -> Result<(), AuthorizationError>;
    /// Returns the current version of the inputs to decisions.
    fn version(&self) -> DecisionVersion;
    /// Returns the inputs that were stale at the last refresh.
    fn staleness(&self) -> Staleness;
    /// Returns true if the principal, the policies, an override or the period of time rules changed since the last call.
    fn take_access_change(&mut self) -> bool;
    /// Decides `text`.
    fn decide(&mut self, text: &[u8], now: Timestamp) -> Arc<PostgresDecision>;
    /// Decides `text` with what only this session knows. The decision is not cached.
    fn decide_with_hints(
        &mut self,
        text: &[u8],
        _: StatementHints,
        now: Timestamp,
    ) -> Arc<PostgresDecision>;

    /// Decides SQL that runs prepared statements with EXECUTE. `prepared` has their decisions under
    /// the current stamp, with `None` for a statement that this session does not know.
    fn decide_execute(
        &mut self,
        outer: &PostgresDecision,
        prepared: &[Option<Arc<PostgresDecision>>],
        now: Timestamp,
    ) -> Arc<PostgresDecision>;
    /// Returns the basis of the decision on a held statement (C4). `executes` is the SQL of the
    /// prepared statements that it runs.
    ///
    /// The decision stays valid while the basis is unchanged (E5).
    fn basis(&self, decision: &PostgresDecision, executes: &[&[u8]]) -> BasisDigest;
    /// Returns a digest of the committed definitions that these statements depend on. It omits the relations that this
    /// session has replaced, because the session uses its own version of those.
    fn dependency_digest(&self, decisions: &[&PostgresDecision]) -> BasisDigest;
    /// Returns the decision to record for a statement that proposes a template. It is recorded as held, not as denied.
    fn submission_decision(
        &mut self,
        decision: &Arc<PostgresDecision>,
        policy: Decision,
    ) -> Arc<PostgresDecision>;
    /// Returns statements that, when prepared, make the server lock the objects that an approved
    /// statement references. They execute nothing. Returns `None` if the statement references
    /// nothing that could change.
    fn locking_statements(&self, decision: &PostgresDecision) -> Option<Vec<String>>;
    /// Returns SQL that is equivalent to a FunctionCall of `oid` with this many arguments, or
    /// `None` if the function is unknown.
    fn function_call_text(&self, oid: u32, arguments: u32) -> Option<String>;
    /// Builds a refusal for input that is not readable SQL, such as an oversized message.
    fn refuse(&mut self, sqlstate: SqlState, what: &str, next_step: &str) -> Arc<PostgresDecision>;
    /// Returns true if errors must not quote rows of this relation, because it has masked or forbidden columns.
    fn must_redact_rows(&self, schema: &str, relation: &str) -> bool;
    /// Decides the SQL of `before` again, using name resolution state that the session had at
    /// another time.
    fn decide_with_names(
        &mut self,
        before: &PostgresDecision,
        names: &Arc<SessionNames>,
        now: Timestamp,
    ) -> Arc<PostgresDecision>;
    /// Returns true if the user-defined functions called by a statement that was planned with these
    /// facts may still run, given the current names and definitions.
    fn may_run_user_code(&self, facts: &StatementFacts) -> bool;
    /// Returns the current name resolution state.
    fn names(&self) -> &Arc<SessionNames>;
    /// Sets the name resolution state.
    fn set_names(&mut self, names: SessionNames);
    /// Switches to a session-local catalog that includes the session's uncommitted DDL. `None`
    /// switches back to the shared catalog.
    fn set_local_catalog(&mut self, read: Option<LocalCatalogResult<'_>>) -> Result<(), String>;
    /// Returns true if the session-local catalog has other sessions' tables that have not been
    /// classified yet.
    fn has_unclassified_tables(&self) -> bool;
    /// Returns the name of one of these types whose input runs user-defined code, if any does.
    fn find_type_with_code(&self, types: &mut dyn Iterator<Item = u32>) -> Option<String>;
    /// Returns true if other sessions have run DDL since the session-local catalog was read.
    fn is_local_catalog_stale(&self) -> bool;
    /// Returns true if any rule reads or limits usage over time, so that rows must be counted.
    fn counts_usage(&self) -> bool;
    /// Remembers the tags that a statement reads, for the session's delegation. Called
    /// before the statement is forwarded, so that no value reaches the agent earlier.
    fn note_forwarded(&mut self, decision: &PostgresDecision, now: Timestamp);
    /// Follows the masks in the session's temporary tables.
    fn track_temporary_tables(&mut self, event: SessionEvent<'_>, now: Timestamp);
    /// Remembers that an error shows a row of this relation.
    fn note_row_quoted(&self, relation: (&str, &str), now: Timestamp);
    /// Returns true if the delegation has read a further tag since the last forwarded statement was
    /// decided.
    fn has_read_new_tags(&self, now: Timestamp) -> bool;
    /// Returns true if a rule needs the planner's row estimate for this statement and it is not
    /// known yet.
    fn needs_estimate(&self, decision: &PostgresDecision) -> bool;
    /// Decides `text` again with the planner's row estimate. `None` means that the planner gave no
    /// estimate.
    fn decide_with_estimate(
        &mut self,
        text: &[u8],
        rows: Option<u64>,
        now: Timestamp,
    ) -> Arc<PostgresDecision>;
    /// Compares the rows that a statement has changed with its facts, and decides it again if they differ. `changed` is
    /// `None` if the server does not count rows.
    fn review_write(
        &self,
        decision: &PostgresDecision,
        changed: Option<&RowCounts>,
        now: Timestamp,
    ) -> WriteReview;
    /// Records that a statement was rolled back because of what it changed. Returns true if a retry would be held for
    /// approval.
    fn note_rolled_back(&mut self, text: &[u8], changes: WriteMeasurement, now: Timestamp) -> bool;
    /// Returns the detector that finds sensitive values in screened results.
    fn detector(&self) -> Option<&dyn ValueDetector>;
    /// Returns the values to redact from messages sent by code in the database. `None` forwards the
    /// messages unchanged.
    fn redaction_rules(&self) -> Option<Arc<message_redaction::RedactionRules>>;
    /// Returns true if stored code that raised a message with this context can have seen a masked value.
    fn may_raise_masked_value(&self, context: &str, statement: Option<&StatementFacts>) -> bool;
    /// Returns the columns that a statement with these facts reads, with their current masking.
    fn retained_columns(&self, facts: &StatementFacts) -> Vec<RetainedColumn>;
    /// Returns true if the column is masked more strictly now than when it was read.
    fn is_mask_stricter(&self, taken: &RetainedColumn) -> bool;
    /// Returns the session's budgets.
    fn budgets(&self) -> &impl Budgets;
}
