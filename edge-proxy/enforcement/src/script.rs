//! Checks a script without running it, and builds its approval request (C4).
//!
//! The plan only tells approvers what to expect. Each statement is decided again when its turn comes.

use std::collections::BTreeSet;
use std::sync::Arc;

use writ_model::approval::impact::Impact;
use writ_model::approval::script::{STATEMENTS_MAX, Script};
use writ_model::digest::DigestBuilder;
use writ_model::facts::{SessionEffect, ValueRetention};
use writ_model::{
    BindingDigest, Decision, Epoch, HoldTerms, OpaqueReason, StatementFacts, StatementKind,
    Timestamp, Verdict, sqlstate,
};

use crate::approval::{ApprovalPurpose, ApproverView, RequestContent};
use crate::decision::{EngineDecision, TouchedColumn};
use crate::diagnostic::DiagnosticMessage;

/// Some editors put this character at the start of a file.
const BYTE_ORDER_MARK: char = '\u{feff}';
/// The statements that begin a transaction with no options.
const PLAIN_BEGIN: [&str; 4] = ["BEGIN", "BEGIN TRANSACTION", "BEGIN WORK", "START TRANSACTION"];

/// The reason for which a script cannot store what it reads from masked columns. It follows the statement's name.
pub(crate) const STORES_MASKS_PROBLEM: &str =
    "reads columns that are masked for you, and could store the masks or change data based on them";
/// The hint that goes with [`STORES_MASKS_PROBLEM`].
pub(crate) const STORES_MASKS_HINT: &str =
    "run it with `writ migrate`, whose sessions see the real values";

/// An engine's gate, while it checks a script. No method has a default (C9).
pub trait ScriptPlanner {
    /// The engine's decision on a statement.
    type Decision: EngineDecision;

    /// Switches to the latest catalog and policy. Fails if the requester may no longer connect.
    fn refresh_definitions(&mut self, now: Timestamp) -> Result<(), String>;

    /// Returns the statements of a script, or the reason why it cannot be parsed.
    fn split_script(&self, sql: &str) -> Result<Vec<String>, String>;

    /// Decides a statement as if it ran now, in a new session.
    fn preview(&mut self, sql: &str, now: Timestamp) -> StatementPreview<Self::Decision>;

    /// Returns the decision that a refused statement would get if its unknown tables and columns existed.
    fn decide_as_if_defined(&self, decision: &Self::Decision, now: Timestamp) -> Decision;

    /// Returns a digest of the committed definitions that a statement uses.
    fn digest_definitions(&mut self, sql: &str, now: Timestamp) -> [u8; 32];

    /// Returns the impact report of these statements.
    fn script_impact(&self, decisions: &[&Self::Decision]) -> Option<Impact>;
}

/// The answer to [`ScriptPlanner::preview`].
pub struct StatementPreview<D> {
    /// The decision.
    pub decision: Arc<D>,
    /// True if no limited role can run the statement.
    pub needs_main_login: bool,
    /// True if a transaction cannot contain the statement, or cannot roll it back.
    pub needs_autocommit: bool,
    /// True if it reads columns that are masked for the requester.
    pub reads_masked: bool,
}

/// One statement of a script.
#[derive(Debug, Clone)]
pub struct PlannedStatement {
    /// Its SQL.
    pub sql: String,
    /// True if it may change definitions that other sessions see.
    pub is_ddl: bool,
    /// The result of [`ScriptPlanner::digest_definitions`].
    pub definitions: [u8; 32],
}

/// A script that needs an approval, and that can run once it has one.
#[derive(Debug)]
pub struct ScriptPlan {
    /// The terms that an approval is for.
    pub script: Script,
    /// The statements, without a BEGIN and a COMMIT around them.
    pub statements: Vec<PlannedStatement>,
    /// The request that proposes the script.
    pub request: RequestContent,
    /// The epoch under which the script was checked.
    pub epoch: Epoch,
}

/// The holds of a script's statements.
#[derive(Default)]
struct MergedHolds {
    terms: Option<HoldTerms>,
    rules: BTreeSet<String>,
    epoch: Epoch,
}

impl MergedHolds {
    fn add(&mut self, terms: &HoldTerms, decision: &Decision) {
        match &mut self.terms {
            Some(all) => all.merge(terms),
            None => self.terms = Some(terms.clone()),
        }
        self.rules.extend(decision.rules.iter().map(ToString::to_string));
        self.epoch = decision.epoch;
    }
}

/// Checks a script (several statements that are approved together) without running it, and builds
/// the request for its approval. `is_transaction` is true if it is to run as one transaction.
///
/// Fails if any statement would be refused. Also fails, with the SQLSTATE `02000`, if no statement
/// needs an approval.
pub fn plan_script<P: ScriptPlanner>(
    planner: &mut P,
    sql: &str,
    is_transaction: bool,
    now: Timestamp,
) -> Result<ScriptPlan, DiagnosticMessage> {
    // Approvers must see the whole script.
    let approver_view = ApproverView { statement: sql.to_owned(), values: String::new() };
    if let Some(refusal) = approver_view.too_long_refusal() {
        return Err(refusal);
    }

    // Ask policy about each statement. The edge sends its own BEGIN and COMMIT around a
    // transaction, so a pair that encloses the script is dropped.
    let mut previews = preview_statements(planner, sql, now)?;
    if is_transaction {
        remove_begin_and_commit(&mut previews);
    }
    // Policy "holds" a statement that needs an approval. The terms of all such holds are merged, so
    // there are no terms if nothing is held.
    let holds = check_statements(planner, &previews, is_transaction, now)?;
    let Some(terms) = holds.terms else {
        let reason = "nothing in the script needs an approval";
        let hint = "run its statements directly";
        return Err(DiagnosticMessage::error(sqlstate::NO_DATA, reason, hint));
    };

    // The digest ties the approval to the current definitions of the objects that the script uses.
    let statements = plan_statements(planner, &previews, now);
    let script = Script {
        statements: u32::try_from(statements.len()).unwrap_or(u32::MAX),
        is_transaction,
        uses_main_login: previews.iter().any(|preview| preview.needs_main_login),
        definitions: digest_script_definitions(&statements),
    };

    // One request describes all of the statements together.
    let decisions: Vec<&P::Decision> = previews.iter().map(|preview| &*preview.decision).collect();
    let kinds = decisions.iter().flat_map(|decision| &decision.facts.kinds);
    let kind_names: BTreeSet<_> = kinds.map(|kind| kind.as_str()).collect();
    let request = RequestContent {
        purpose: ApprovalPurpose::ProposeScript(script),
        impact: planner.script_impact(&decisions),
        terms,
        rules: holds.rules.into_iter().collect(),
        kinds: kind_names.into_iter().collect(),
        columns: distinct_columns(&decisions),
        objects: decisions.iter().flat_map(|decision| decision.facts.changed_objects()).collect(),
        approver_view,
    };
    Ok(ScriptPlan { script, statements, request, epoch: holds.epoch })
}

/// Returns each statement's SQL, with a digest of the definitions that it uses.
fn plan_statements<P: ScriptPlanner>(
    planner: &mut P,
    previews: &[StatementPreview<P::Decision>],
    now: Timestamp,
) -> Vec<PlannedStatement> {
    let mut statements = Vec::new();
    for preview in previews {
        let sql = String::from_utf8_lossy(&preview.decision.text);
        statements.push(PlannedStatement {
            sql: sql.to_string(),
            is_ddl: may_change_shared_definitions(&preview.decision.facts),
            definitions: planner.digest_definitions(&sql, now),
        });
    }
    statements
}

/// Returns the digest that binds a script's approval to the definitions that its statements use.
fn digest_script_definitions(statements: &[PlannedStatement]) -> BindingDigest {
    let definitions: Vec<[u8; 32]> =
        statements.iter().map(|statement| statement.definitions).collect();
    BindingDigest(DigestBuilder::new("writ script v1").field(&definitions).finish())
}

/// Splits a script into statements, and decides each of them without running it. Fails if the
/// script does not parse, or has too many statements.
fn preview_statements<P: ScriptPlanner>(
    planner: &mut P,
    sql: &str,
    now: Timestamp,
) -> Result<Vec<StatementPreview<P::Decision>>, DiagnosticMessage> {
    let script = sql.trim_start_matches(BYTE_ORDER_MARK);
    let statements = planner.split_script(script).map_err(|reason| {
        let message = format!("could not parse the script: {reason}");
        let hint = "send plain SQL, without the commands of a client such as psql";
        DiagnosticMessage::error(sqlstate::SYNTAX_ERROR, message, hint)
    })?;

    let count = statements.len();
    if count > STATEMENTS_MAX as usize {
        let message =
            format!("the script has {count} statements, and the limit is {STATEMENTS_MAX}");
        let hint = "split it into several scripts";
        return Err(DiagnosticMessage::error(sqlstate::TOO_LARGE, message, hint));
    }

    Ok(statements.iter().map(|statement| planner.preview(statement, now)).collect())
}

/// Returns SQL without the comments at its start.
#[must_use]
pub fn skip_leading_comments(mut sql: &str) -> &str {
    loop {
        sql = sql.trim_start();
        let rest = if sql.starts_with("--") || sql.starts_with('#') {
            sql.split_once(['\n', '\r'])
        } else {
            sql.strip_prefix("/*").and_then(|it| it.split_once("*/"))
        };

        match rest {
            Some((_, rest)) => sql = rest,
            None => return sql,
        }
    }
}

/// Removes a BEGIN and a COMMIT that enclose the whole script, apart from its first settings. The edge sends its own.
fn remove_begin_and_commit<D: EngineDecision>(previews: &mut Vec<StatementPreview<D>>) {
    let has_kind = |preview: &StatementPreview<D>, kind: StatementKind| {
        preview.decision.facts.kinds.iter().eq([&kind])
    };
    let is_one_of = |preview: &StatementPreview<D>, commands: &[&str]| {
        let sql = String::from_utf8_lossy(&preview.decision.text);
        let command = skip_leading_comments(&sql).trim_end().to_ascii_uppercase();
        has_kind(preview, StatementKind::Transaction) && commands.contains(&command.as_str())
    };

    let start = previews.iter().take_while(|it| has_kind(it, StatementKind::Set)).count();
    if let Some([first, .., last]) = previews.get(start..)
        && is_one_of(first, &PLAIN_BEGIN)
        && is_one_of(last, &["COMMIT", "END"])
    {
        previews.pop();
        previews.remove(start);
    }
}

/// Checks that every statement of a script could run, given the policy decisions in `previews`.
///
/// Returns the combined approval requirements of the statements that policy "holds" (allows only
/// after an approval). Fails at the first statement that policy denies, or that a script cannot
/// contain.
fn check_statements<P: ScriptPlanner>(
    planner: &P,
    previews: &[StatementPreview<P::Decision>],
    is_transaction: bool,
    now: Timestamp,
) -> Result<MergedHolds, DiagnosticMessage> {
    let mut holds = MergedHolds::default();
    let mut follows_ddl = false;

    for (number, preview) in (1..).zip(previews) {
        let refusal = |problem: &str, hint: &str| {
            let message = format!("statement {number} of the script {problem}");
            DiagnosticMessage::error(sqlstate::REFUSED, message, hint)
        };

        // Nothing has run yet, so a statement may have been denied only because it names an object
        // that earlier DDL in the script creates. After DDL, a denied statement is therefore
        // decided again as if its unknown objects existed.
        let decision = &preview.decision;
        let policy_decision = if follows_ddl && decision.is_denied() {
            planner.decide_as_if_defined(decision, now)
        } else {
            Decision::clone(&decision.policy)
        };

        match &policy_decision.verdict {
            Verdict::Allow => {}
            Verdict::Hold(terms) => holds.add(terms, &policy_decision),
            Verdict::Deny(denial) => {
                let rules: Vec<&str> =
                    policy_decision.rules.iter().map(|rule| rule.as_str()).collect();
                let problem = if rules.is_empty() {
                    format!("would be refused: {}", denial.reason)
                } else {
                    format!("would be refused by {}: {}", rules.join(", "), denial.reason)
                };
                return Err(refusal(&problem, &denial.next_step));
            }
        }

        // Some statements cannot be part of a script, even if policy permits them.
        if let Some((problem, hint)) = find_obstacle(preview, is_transaction) {
            return Err(refusal(problem, hint));
        }
        follows_ddl |= is_ddl(&decision.facts);
    }
    Ok(holds)
}

fn may_change_shared_definitions(facts: &StatementFacts) -> bool {
    use StatementKind as K;
    let only_creates = facts.kinds.iter().all(|it| matches!(it, K::Create | K::Select));
    let creates_temporary_table = only_creates && is_ddl(facts) && !facts.has_permanent_ddl();

    facts.session.contains(&SessionEffect::Definitions) && !creates_temporary_table
}

fn is_ddl(facts: &StatementFacts) -> bool {
    use StatementKind as K;
    [K::Create, K::Alter, K::AlterNew, K::Drop].iter().any(|it| facts.kinds.contains(it))
}

/// Checks whether a statement that policy permits is unfit for a script, which is a list of
/// statements that are checked and approved together before any of them runs.
///
/// Returns `None` if the statement is fit. Otherwise returns the problem, worded to follow
/// "statement N of the script", and a hint for the user.
fn find_obstacle<D: EngineDecision>(
    preview: &StatementPreview<D>,
    is_transaction: bool,
) -> Option<(&'static str, &'static str)> {
    use StatementKind as K;
    let facts = &*preview.decision.facts;
    let has_any_kind = |kinds: &[K]| kinds.iter().any(|kind| facts.kinds.contains(kind));

    if has_any_kind(&[K::Transaction]) || facts.settings.contains("autocommit") {
        let hint =
            "remove it; a script is one transaction, unless you request it with --no-transaction";
        return Some(("controls the transaction", hint));
    }
    if !preview.decision.exposures().is_empty() {
        let hint = "run that statement by itself first, so that a DBA can tag its target or declare it harmless";
        return Some(("copies sensitive data into a column that lacks its tag", hint));
    }
    if has_any_kind(&[K::Cursor, K::Prepare, K::CopyIn, K::CopyOut]) {
        let hint = "write it as plain SQL, or use `writ migrate`";
        return Some(("uses a cursor, a prepared statement or COPY", hint));
    }

    // All statements are checked in advance, each as if in a new session. A statement that changes
    // the role or the meaning of names would invalidate the checks of later ones. DDL, maintenance
    // and GRANT are exempt, provided that they change no setting.
    let is_exempt =
        facts.settings.is_empty() && (is_ddl(facts) || has_any_kind(&[K::Maintenance, K::Grant]));
    let changes_names = facts.session.contains(&SessionEffect::Names) && !is_exempt;
    if changes_names || has_any_kind(&[K::SetRole, K::Discard]) {
        let hint = "remove it and qualify names with their schema, or use `writ migrate`";
        return Some(("changes how later statements are read", hint));
    }

    // A script has no bind values. The parameters in stored code, such as a function body, are not
    // bind parameters, so they are allowed.
    if facts.parameters > 0 && facts.ddl.code.is_empty() {
        return Some(("has parameters", "replace them with literal values"));
    }
    // The requester gets placeholders for masked columns, which must not be stored as real data.
    if preview.reads_masked && stores_what_it_reads(facts) {
        return Some((STORES_MASKS_PROBLEM, STORES_MASKS_HINT));
    }
    if is_transaction && preview.needs_autocommit {
        let hint = "request the script with `writ approvals request --no-transaction`";
        return Some(("cannot be part of a transaction", hint));
    }
    None
}

/// Returns true if the values that a statement reads can reach a table, directly or through a variable that a later
/// statement uses. Returns false for a view, which stores no data, and for ALTER, which works on the real values.
pub(crate) fn stores_what_it_reads(facts: &StatementFacts) -> bool {
    use StatementKind as K;
    let is_modifying = facts.kinds.iter().any(|kind| kind.is_modifying());
    let only_alters = facts.kinds.iter().all(|kind| matches!(kind, K::Alter | K::AlterNew));
    let writes_rows = is_modifying && !only_alters && !facts.writes.is_empty();

    // Code that the analysis cannot read may keep its arguments anywhere.
    let is_unread_code = |reason: &OpaqueReason| {
        matches!(reason, OpaqueReason::UntrustedFunction(_) | OpaqueReason::UnverifiedCall(_))
    };
    let calls_unread_code = !is_ddl(facts) && facts.opaque.iter().any(is_unread_code);

    writes_rows || calls_unread_code || facts.rows.retention != ValueRetention::No
}

fn distinct_columns<D: EngineDecision>(decisions: &[&D]) -> Vec<TouchedColumn> {
    let mut columns = Vec::new();
    for column in decisions.iter().flat_map(|it| it.touched_columns.iter()) {
        if !columns.contains(column) {
            columns.push(column.clone());
        }
    }
    columns
}
