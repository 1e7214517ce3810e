//! The interface through which a session gets a decision before it forwards any byte of a statement
//! (E1).

use std::sync::{Arc, OnceLock};

use writ_audit::{EncodedInputs, EncodedStatement};
pub use writ_decision::MaskingEffect;
use writ_decision::is_label_only;
use writ_model::mask::ColumnMask;
use writ_model::sqlstate::SqlState;
use writ_model::{
    BasisDigest, Budget, Decision, DurationMs, Limits, PrincipalId, RuleId, StatementFacts,
    Timestamp, Verdict,
};
use writ_sql::{MaskWriteBack, ParameterValues, StatementHints, position_before_qualifying};

use crate::approval_support::ApprovalSupport;
use crate::catalog::NameResolutionRow;
use crate::policy_gate::statement_profile::describe;
use crate::pre_approval::{ApprovedChange, DependencyDigests};
use crate::screen::{ScreeningRules, ValueDetector};
use crate::stop_session::StopRequest;
use crate::wire::frame;
use crate::wire::write::ErrorPositions;
use crate::{message_redaction, secrets};

/// A version number for every input to a decision except the SQL: epoch, catalog and name
/// resolution. Within one gate, the same SQL and the same stamp give the same decision.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct DecisionVersion(pub u64);

/// A column that a statement accesses, as shown to an approver.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct TouchedColumn {
    /// The schema's name.
    pub schema: String,
    /// The relation's name.
    pub relation: String,
    /// The column's name.
    pub column: String,
    /// The classification tag. Empty if the column is not sensitive.
    pub tag: String,
    /// True if the statement writes the column.
    pub written: bool,
}

/// The decision on one SQL string, with everything needed to enforce and record it.
#[derive(Debug, PartialEq)]
pub struct StatementDecision {
    /// The exact SQL that was decided.
    pub text: Box<[u8]>,
    /// The statement facts from SQL analysis.
    pub facts: Arc<StatementFacts>,
    /// Policy's verdict, rules and limits.
    pub policy: Arc<Decision>,
    /// The SQLSTATE of a refusal.
    pub sqlstate: SqlState,
    /// The SQL to send instead, rewritten to apply masks. `None` if nothing is masked.
    pub rewritten: Option<Box<[u8]>>,
    /// The effect of that rewrite on the result.
    pub masking: MaskingEffect,
    /// The SQL to send instead if the only changes make it independent of the session's settings (E9).
    pub qualified: Option<Box<[u8]>>,
    /// The part of the audit record that is the same for every execution.
    pub profile: EncodedStatement,
    /// The inputs to policy evaluation, or `None` if policy was not evaluated.
    pub inputs: Option<Arc<EncodedInputs>>,
    /// The columns to list in an approval request.
    pub touched: Arc<[TouchedColumn]>,
    /// True if bind values and literals are omitted from the record, because sensitive columns may
    /// be involved.
    pub redact_binds: bool,
    /// The screening to apply to results. `None` forwards them unchanged.
    pub screen: Option<Arc<ScreeningRules>>,
    /// The number of masked values per row of which the statement could leak one bit if its changes
    /// were rolled back.
    pub guesses: u32,
    /// The number of values that the statement tests at once. A failure may leak information about
    /// each of them.
    pub tries: u32,
    /// True if changed rows still count as guesses after they are committed.
    pub frees_keys: bool,
    /// The planner's row estimate, if one was requested. `Some(None)` if the planner gave none.
    pub expected: Option<Option<u64>>,
    /// The bind values that the decision depends on.
    pub parameters: ParameterValues,
    /// Values written to masked columns that may be masks which the client read earlier.
    pub written_back: Box<[MaskWriteBack]>,
    /// The session that the statement cancels or terminates. The edge does this itself.
    pub stops: Option<StopRequest>,
    /// See [`StatementDecision::in_ascii`].
    pub ascii: LazyAsciiSql,
}

/// A lazily computed ASCII-only form of a statement's SQL.
#[derive(Debug, Default)]
pub struct LazyAsciiSql(OnceLock<Option<Box<[u8]>>>);

impl PartialEq for LazyAsciiSql {
    /// Always true: the value is derived from the other fields of the `StatementDecision`.
    fn eq(&self, _: &Self) -> bool {
        true
    }
}

impl StatementDecision {
    /// Returns `allow`, `mask`, `hold` or `deny`.
    #[must_use]
    pub fn decided(&self) -> &'static str {
        match self.policy.verdict.as_str() {
            "allow" if self.screen.is_some() => "mask",
            "allow" if self.reads_masks() => "mask",
            other => other,
        }
    }

    /// Returns whether the statement was rewritten to read masks in place of values.
    #[must_use]
    pub fn reads_masks(&self) -> bool {
        self.rewritten.is_some() && !self.masking.is_precaution && !is_label_only(&self.facts)
    }

    /// Copies this decision for different SQL with identical facts, whose qualified form is `sent`. Returns
    /// `None` if more than the SQL would differ: the statement was rewritten, or its record is redacted.
    pub(crate) fn for_text(&self, text: &str, sent: Option<Box<[u8]>>) -> Option<Self> {
        self.for_checked_text(text, sent).filter(|_| !secrets::may_hold_one(text.as_bytes()))
    }

    /// Like `for_text`, for SQL that is known to contain no secret.
    pub(crate) fn for_checked_text(&self, text: &str, sent: Option<Box<[u8]>>) -> Option<Self> {
        if self.rewritten.is_some() || self.redact_binds {
            return None;
        }
        self.for_other_literals(text, sent)
    }

    /// Returns this decision for a statement that differs only in literals, and that is forwarded as `sent`. The caller
    /// has checked that nothing else depends on those literals.
    #[inline]
    pub(crate) fn for_other_literals(&self, text: &str, sent: Option<Box<[u8]>>) -> Option<Self> {
        // A redacted record contains no literals.
        let profile =
            if self.redact_binds { self.profile.clone() } else { self.profile.with_text(text)? };
        Some(self.copy(text.as_bytes(), sent, profile))
    }

    /// Returns the decision to record if `rule` overrides that of policy: a template allows, and a budget denies.
    pub(crate) fn overridden(&self, rule: RuleId, verdict: Verdict) -> Option<Self> {
        let mut decision = Decision { verdict, ..Decision::clone(&self.policy) };
        decision.rules.push(rule);
        let profile = self.profile.changed(|profile| describe(&decision, profile))?;
        Some(Self {
            policy: Arc::new(decision),
            ..self.copy(&self.text, self.changed_sql().map(Box::from), profile)
        })
    }

    /// Returns this decision with the rewrite of another one on the same statement.
    pub(crate) fn with_sql_of(&self, other: &Self) -> Self {
        let (written_back, parameters) = (other.written_back.clone(), other.parameters.clone());
        let (rewritten, same) =
            (other.rewritten.clone(), self.copy(&self.text, None, self.profile.clone()));
        Self { rewritten, qualified: other.qualified.clone(), written_back, parameters, ..same }
    }

    #[inline]
    fn copy(&self, text: &[u8], sent: Option<Box<[u8]>>, profile: EncodedStatement) -> Self {
        let (rewritten, qualified) =
            if self.rewritten.is_some() { (sent, None) } else { (None, sent) };
        Self {
            text: text.into(),
            facts: Arc::clone(&self.facts),
            policy: Arc::clone(&self.policy),
            sqlstate: self.sqlstate,
            rewritten,
            masking: self.masking.clone(),
            qualified,
            profile,
            inputs: self.inputs.clone(),
            touched: Arc::clone(&self.touched),
            redact_binds: self.redact_binds,
            screen: self.screen.clone(),
            guesses: self.guesses,
            tries: self.tries,
            frees_keys: self.frees_keys,
            expected: self.expected,
            parameters: self.parameters.clone(),
            written_back: Box::default(),
            stops: None,
            ascii: LazyAsciiSql::default(),
        }
    }

    /// Returns the SQL to send to the server.
    #[must_use]
    pub fn sent(&self) -> &[u8] {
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
    pub fn in_ascii(&self) -> Option<&[u8]> {
        let written = || {
            let text = std::str::from_utf8(self.sent()).ok()?;
            writ_sql::in_ascii(text).map(|text| text.into_bytes().into_boxed_slice())
        };
        self.ascii.0.get_or_init(written).as_deref()
    }

    /// Returns how to translate the positions in an error for this statement. Positions in
    /// rewritten SQL would mislead the client.
    #[must_use]
    pub fn positions(&self, error: &[u8]) -> ErrorPositions {
        if self.ascii.0.get().is_some() {
            return ErrorPositions::LeftOut;
        }
        let told = frame::error_field(error, b'P').and_then(|told| std::str::from_utf8(told).ok());
        let told = told.and_then(|told| told.parse().ok());
        let (Some(sent), Some(told)) = (self.changed_sql(), told) else {
            return ErrorPositions::Kept;
        };
        let before = if self.rewritten.is_some() {
            position_before_rewrite
        } else {
            position_before_qualifying
        };
        let texts = std::str::from_utf8(&self.text).ok().zip(std::str::from_utf8(sent).ok());
        texts
            .and_then(|(text, sent)| before(text, sent, told))
            .map_or(ErrorPositions::LeftOut, ErrorPositions::At)
    }

    /// The ids of the determining rules, comma-separated.
    #[must_use]
    pub fn rules(&self) -> String {
        self.policy.rules.iter().map(|r| r.as_str()).collect::<Vec<_>>().join(",")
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
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct SessionNames {
    /// `current_user`.
    pub role: String,
    /// The effective search path, temp and system schemas included.
    pub search_path: Vec<String>,
    /// Relations in the session's temporary schema.
    pub temp_relations: Vec<String>,
    /// The temporary relations that run code: views, and tables with triggers, rules or column
    /// expressions.
    pub temp_active: Vec<String>,
    /// True if backslashes in plain string literals are ordinary characters.
    pub standard_conforming_strings: bool,
    /// Schemas in the search path that do not exist.
    pub missing: Vec<String>,
    /// The login role's search path, used when a client does not set one.
    pub login_path: Vec<String>,
}

impl From<NameResolutionRow> for SessionNames {
    fn from(row: NameResolutionRow) -> Self {
        Self {
            role: row.role,
            search_path: row.search_path,
            temp_relations: row.temp_relations,
            temp_active: row.temp_active,
            standard_conforming_strings: row.standard_conforming_strings,
            missing: row.missing,
            login_path: row.login_path,
        }
    }
}

/// The view of the catalog in which names are resolved.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum CatalogView {
    /// This session's view, including its uncommitted DDL.
    Here,
    /// The shared view of committed definitions.
    Everywhere,
    /// The shared view, except for relations that this session has replaced. The session uses its
    /// own version of those, whatever happened to the shared one.
    Elsewhere,
}

/// The remaining row and byte budgets. `None` means that there is no budget.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct RemainingBudgets {
    /// The remaining rows.
    pub rows: Option<BudgetBalance>,
    /// The remaining bytes.
    pub bytes: Option<BudgetBalance>,
}

/// The balance of the budget that is closest to exhaustion.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct BudgetBalance {
    /// The remaining amount.
    pub left: u64,
    /// The budget's position in the list that was given to [`Gate::left`].
    pub position: usize,
}

/// The remaining hourly budget for bits of masked values that rolled-back changes may leak.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct LeakBudgetBalance {
    /// The principal in the delegation chain with the smallest balance.
    pub principal: PrincipalId,
    /// The hourly limit.
    pub max: u64,
    /// The remaining bits.
    pub left: u64,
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
    pub begun: Timestamp,
}

/// The freshness of the cached catalog that statements are decided against.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum CatalogFreshness {
    /// The catalog is current, as far as this edge knows.
    Known,
    /// Another session is committing DDL.
    Changing,
    /// Another session has committed DDL, and the catalog has not been reloaded yet.
    Changed,
    /// The catalog has been reloaded, but this gate still uses an older one.
    Replaced,
}

/// Reports DDL by other sessions that may race with statements in flight.
pub trait DdlWatch {
    /// Returns the current freshness of the catalog. `own` means that this session has uncommitted
    /// DDL, which is ignored.
    fn definitions(&self, _own: bool) -> CatalogFreshness {
        CatalogFreshness::Known
    }
    /// Returns true if the catalog was missing other sessions' DDL at the last refresh.
    fn is_outdated(&self) -> bool {
        false
    }
    /// Returns the time that a catalog check takes.
    fn look_takes(&self) -> DurationMs {
        DurationMs(0)
    }
    /// Returns true if any user data is masked in this session.
    fn hides_values(&self) -> bool {
        false
    }
    /// Returns true if the body of a RowDescription refers to a masked or unknown column.
    fn hides_described(&self, _description: &[u8]) -> bool {
        false
    }
}

/// Decides statements for one session.
pub trait Gate: DdlWatch + ApprovalSupport {
    /// Switches to the latest configuration and catalog. An error means that the principal or the
    /// database is gone, and ends the session.
    fn refresh(&mut self, now: Timestamp) -> Result<(), String>;
    /// Returns the current version of the inputs to decisions.
    fn stamp(&self) -> DecisionVersion;
    /// Returns true if the principal, the policies, an override or the period of time rules changed since the last call.
    fn take_access_change(&mut self) -> bool {
        true
    }
    /// Decides `text`.
    fn rule(&mut self, text: &[u8], now: Timestamp) -> Arc<StatementDecision>;
    /// Decides `text` with what only this session knows. The decision is not cached.
    fn rule_with(
        &mut self,
        text: &[u8],
        _: StatementHints,
        now: Timestamp,
    ) -> Arc<StatementDecision> {
        self.rule(text, now)
    }

    /// Decides SQL that runs prepared statements with EXECUTE. `prepared` has their decisions under
    /// the current stamp, with `None` for a statement that this session does not know.
    fn rule_execute(
        &mut self,
        outer: &StatementDecision,
        prepared: &[Option<Arc<StatementDecision>>],
        now: Timestamp,
    ) -> Arc<StatementDecision>;
    /// Returns the basis of the decision on a held statement (C4). `executes` is the SQL of the
    /// prepared statements that it runs.
    ///
    /// The decision stays valid while the basis is unchanged (E5). The default implementation uses
    /// the epoch.
    fn basis(&self, decision: &StatementDecision, _executes: &[&[u8]]) -> BasisDigest {
        let mut digest = [0; 32];
        let epoch = decision.policy.epoch.0.to_be_bytes();
        digest.iter_mut().zip(epoch).for_each(|(to, from)| *to = from);
        BasisDigest(digest)
    }
    /// Returns the pre-approved changes that this principal may run in this database now.
    fn approved_ahead(&self) -> Vec<Arc<ApprovedChange>> {
        Vec::new()
    }
    /// Returns digests of the definitions that these statements depend on.
    fn footing(&self, _decisions: &[&StatementDecision], _seen: CatalogView) -> DependencyDigests {
        DependencyDigests::default()
    }
    /// Returns true if a statement with these facts reads columns that are masked for this
    /// principal.
    fn reads_masked(&self, _facts: &StatementFacts) -> bool {
        false
    }
    /// Returns the decision to record for a statement that requests pre-approval of other
    /// statements. It is recorded as held, not as denied.
    fn asking(
        &mut self,
        decision: &Arc<StatementDecision>,
        _policy: Decision,
    ) -> Arc<StatementDecision> {
        Arc::clone(decision)
    }
    /// Returns the decision that a refused statement would get if its unresolved names existed.
    fn once_defined(&self, decision: &StatementDecision) -> Decision {
        Decision::clone(&decision.policy)
    }
    /// Returns statements that, when prepared, make the server lock the objects that an approved
    /// statement references. They execute nothing. Returns `None` if the statement references
    /// nothing that could change.
    fn locks(&self, _decision: &StatementDecision) -> Option<Vec<String>> {
        None
    }
    /// Returns SQL that is equivalent to a FunctionCall of `oid` with this many arguments, or
    /// `None` if the function is unknown.
    fn function_call_text(&self, oid: u32, arguments: u32) -> Option<String>;
    /// Builds a refusal for input that is not readable SQL, such as an oversized message.
    fn refuse(&mut self, sqlstate: SqlState, what: &str, next_step: &str)
    -> Arc<StatementDecision>;
    /// Returns true if errors must not quote rows of this relation, because it has masked or forbidden columns.
    fn hides_rows(&self, schema: &str, relation: &str) -> bool;
    /// Decides the SQL of `before` again, using name resolution state that the session had at
    /// another time.
    fn rule_as(
        &mut self,
        before: &StatementDecision,
        _names: &Arc<SessionNames>,
        now: Timestamp,
    ) -> Arc<StatementDecision> {
        self.rule(&before.text, now)
    }
    /// Returns true if the user-defined functions called by a statement that was planned with these
    /// facts may still run, given the current names and definitions.
    fn code_may_run(&self, _facts: &StatementFacts) -> bool {
        true
    }
    /// Returns the current name resolution state.
    fn names(&self) -> &Arc<SessionNames>;
    /// Sets the name resolution state.
    fn set_names(&mut self, names: SessionNames);
    /// Switches to a session-local catalog that includes the session's uncommitted DDL. `None`
    /// switches back to the shared catalog.
    fn set_own_catalog(&mut self, read: Option<LocalCatalogResult<'_>>) -> Result<(), String>;
    /// Returns true if the session-local catalog has other sessions' tables that have not been
    /// classified yet.
    fn own_catalog_has_more(&self) -> bool {
        false
    }
    /// Returns the name of one of these types whose input runs user-defined code, if any does.
    fn type_with_code(&self, types: &mut dyn Iterator<Item = u32>) -> Option<String>;
    /// Returns true if other sessions have run DDL since the session-local catalog was read.
    fn own_catalog_is_outdated(&self) -> bool;
    /// Returns true if any rule reads or limits usage over time, so that rows must be counted.
    fn counts_usage(&self) -> bool {
        false
    }
    /// Charges the rows and bytes that the client received to these budgets.
    fn charge(&self, _now: Timestamp, _taken: (u64, u64), _budgets: &[Budget]) {}
    /// Returns the name of a budget of the session's delegation that has no room for the statement.
    fn exhausted_budget(&self, _facts: &StatementFacts, _now: Timestamp) -> Option<&'static str> {
        None
    }
    /// Charges a statement to the session's delegation, and remembers the tags that it reads. Called
    /// before the statement is forwarded, so that no value reaches the agent earlier.
    fn note_forwarded(&mut self, _decision: &StatementDecision, _now: Timestamp) {}
    /// Remembers that an error shows a row of this relation.
    fn note_row_quoted(&self, _relation: (&str, &str), _now: Timestamp) {}
    /// Returns true if the delegation has read a further tag since the last forwarded statement was
    /// decided.
    fn has_read_more(&self, _now: Timestamp) -> bool {
        false
    }
    /// Charges changed rows to the session's delegation. Returns false, and charges nothing, if they
    /// exceed its budget.
    fn charge_changed(&self, _rows: u64, _now: Timestamp) -> bool {
        true
    }
    /// Charges the bits of masked values that rolled-back changes could have leaked.
    fn charge_bits(&self, _now: Timestamp, _bits: u64) {}
    /// Returns the remaining hourly budget for leaked bits, or `None` if there is no limit.
    fn bits_left(&self, _limits: &Limits, _now: Timestamp) -> Option<LeakBudgetBalance> {
        None
    }
    /// Returns true if a rule needs the planner's row estimate for this statement and it is not
    /// known yet.
    fn wants_estimate(&self, _decision: &StatementDecision) -> bool {
        false
    }
    /// Decides `text` again with the planner's row estimate. `None` means that the planner gave no
    /// estimate.
    fn rule_expecting(
        &mut self,
        text: &[u8],
        _rows: Option<u64>,
        now: Timestamp,
    ) -> Arc<StatementDecision> {
        self.rule(text, now)
    }
    /// Records that a statement exceeded its limit on changed rows and was rolled back. Returns
    /// true if a retry would be held for approval.
    fn note_undone(&mut self, _text: &[u8], _rows: u64, _now: Timestamp) -> bool {
        false
    }
    /// Returns the detector that finds sensitive values in screened results.
    fn detect(&self) -> Option<&dyn ValueDetector> {
        None
    }
    /// Returns the values to redact from messages sent by code in the database. `None` forwards the
    /// messages unchanged.
    fn hidden_in_messages(&self) -> Option<Arc<message_redaction::RedactionRules>> {
        None
    }
    /// Returns the columns that a statement with these facts reads, with their current masking.
    fn columns_taken(&self, _facts: &StatementFacts) -> Vec<RetainedColumn> {
        Vec::new()
    }
    /// Returns true if the column is masked more strictly now than when it was read.
    fn is_narrower(&self, _taken: &RetainedColumn) -> bool {
        false
    }
    /// Returns the balance of these budgets.
    fn left(&self, _budgets: &[Budget], _now: Timestamp) -> RemainingBudgets {
        RemainingBudgets::default()
    }
}

/// Permission to forward one statement. Only the session's admission step creates a permit, and
/// forwarding consumes it.
#[derive(Debug)]
pub struct Permit {
    _private: (),
}

impl Permit {
    pub(crate) fn grant() -> Self {
        Self { _private: () }
    }
}
