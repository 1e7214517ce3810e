//! Tracks a session's progress through a pre-approved change (C4).
//!
//! A statement counts only once it is committed. A failed or rolled-back statement has not run, and
//! objects that other sessions created in its place are not its result.

use std::collections::BTreeSet;
use std::ops::Range;
use std::sync::Arc;

use writ_model::{Decision, RuleId, StatementKind, Verdict};

use crate::gate::PostgresDecision;
use crate::pre_approval::{
    ApprovedChange, DependencyAspect, DependencyDigests, HalfDigest, statement_digest,
    statement_held_by_rule_key,
};

#[derive(Debug)]
pub(in crate::session) struct ChangeProgress {
    pub(in crate::session) change: Arc<ApprovedChange>,
    /// The progress including the open transaction.
    pub(in crate::session) current: ChangePosition,
    /// The committed progress.
    committed: ChangePosition,
    /// True if the last statement belonged to this change.
    pub(in crate::session) owns_last_statement: bool,
}

/// A position in a change, with the definitions produced so far.
#[derive(Debug, Clone, Default)]
pub(in crate::session) struct ChangePosition {
    /// The index of the next statement to run.
    pub(in crate::session) next: usize,
    /// The definitions produced by the statements that have run.
    created: DependencyDigests,
    /// True if a statement may have changed the columns or keys of a table that it does not name, as DROP INDEX does.
    may_have_altered: bool,
}

impl ChangeProgress {
    pub(in crate::session) fn new(change: Arc<ApprovedChange>) -> Self {
        let (current, committed) = (ChangePosition::default(), ChangePosition::default());
        Self { change, current, committed, owns_last_statement: false }
    }

    /// Keeps the progress and switches to the latest version of the change.
    pub(in crate::session) fn with_updated_change(self, change: Arc<ApprovedChange>) -> Self {
        Self { change, ..self }
    }

    /// Commits the progress of the transaction.
    pub(in crate::session) fn commit(&mut self) {
        self.committed.clone_from(&self.current);
    }

    /// Discards the progress of a transaction that was fully or partly rolled back.
    pub(in crate::session) fn roll_back(&mut self) {
        self.current.clone_from(&self.committed);
        self.owns_last_statement = false;
    }

    fn expected_definition(&self, thing: &HalfDigest) -> Option<&HalfDigest> {
        self.current
            .created
            .definitions
            .get(thing)
            .or_else(|| self.change.dependencies.definitions.get(thing))
    }

    pub(in crate::session) fn matches_definitions(&self, now: &DependencyDigests) -> bool {
        let may_differ = |thing| {
            self.current.may_have_altered
                && matches!(now.aspects.get(thing), Some((DependencyAspect::Shape, _)))
        };
        now.definitions.iter().all(|(thing, definition)| {
            self.expected_definition(thing) == Some(definition) || may_differ(thing)
        })
    }

    /// Records the definitions that can be attributed to the statement that `ran`: the objects that
    /// it defines, and the columns and keys of the relations that it names.
    ///
    /// After a commit, other sessions may have run DDL before the catalog was read. An existing
    /// relation must then keep its identity, and no code is attributed to the statement. This does not apply
    /// if the statement needed an approval, because such DDL of others needs one too.
    pub(in crate::session) fn record_definitions(
        &mut self,
        ran: &PostgresDecision,
        now: &DependencyDigests,
        committed: bool,
    ) {
        let (was_held, ran) = (matches!(ran.policy.verdict, Verdict::Hold(_)), &ran.facts);
        let last =
            |name: &str| name.rsplit('.').next().unwrap_or(name).trim_matches('"').to_owned();
        let defined: BTreeSet<String> = ran.defines.iter().map(|name| last(name)).collect();
        let is_own = |thing: &HalfDigest| match now.aspects.get(thing) {
            Some((DependencyAspect::Shape, _)) => true,
            Some((DependencyAspect::Identity, name)) => {
                // A successful CREATE proves that the name was free, whatever it referred to when
                // approval was requested.
                let creates = ran.kinds.contains(&StatementKind::Create);
                let is_defined = defined.contains(name) && !now.replaced.contains(name);
                let is_renamed = was_held && ran.ddl.moves.iter().any(|it| it.name == *name);
                is_renamed
                    || is_defined
                        && (!committed || creates || self.expected_definition(thing).is_none())
            }
            Some((DependencyAspect::Code, name)) => {
                let is_target =
                    ran.writes.iter().any(|it| it.name == *name) || !ran.ddl.code.is_empty();
                (was_held && is_target) || (defined.contains(name) && (was_held || !committed))
            }
            Some((DependencyAspect::Lookup, _)) | None => false,
        };
        let left: Vec<(HalfDigest, HalfDigest)> = now
            .definitions
            .iter()
            .filter(|(thing, definition)| {
                self.expected_definition(thing) != Some(*definition) && is_own(thing)
            })
            .map(|(thing, definition)| (*thing, *definition))
            .collect();
        self.current.created.definitions.extend(left);
        let alters_other = ran.kinds.contains(&StatementKind::Alter)
            && ran.ddl.kinds.iter().any(|kind| kind != "table");
        self.current.may_have_altered |= ran.kinds.contains(&StatementKind::Drop) || alters_other;
    }

    /// Returns the positions of these statements if they are next in the change. Each position can
    /// be used once, so a rolled-back statement needs a new approval.
    pub(in crate::session) fn positions_if_next_in_change(
        &self,
        statements: &[[u8; 32]],
    ) -> Option<Range<usize>> {
        let mut places = self.current.next..self.current.next;
        for statement in statements {
            if self.change.statements.get(places.end) == Some(statement) {
                places.end += 1;
            } else if !self.has_unordered_statement(statement) && !is_transaction_wrapper(statement)
            {
                return None;
            }
        }
        let ran =
            |at: usize| u32::try_from(at).is_ok_and(|at| self.change.used_positions.contains(&at));
        (!places.is_empty() && !places.clone().any(ran)).then_some(places)
    }

    /// Returns true if the change has this statement without a position, such as `SET LOCAL lock_timeout`.
    pub(in crate::session) fn has_unordered_statement(&self, statement: &[u8; 32]) -> bool {
        self.change.dependencies.definitions.contains_key(&unordered_statement_marker(statement).0)
    }

    /// Returns true if these rules also held these statements when approval was requested. A
    /// statement that was harmless then may do more now.
    pub(in crate::session) fn was_held_by_rules(
        &self,
        statements: &[[u8; 32]],
        rules: &[RuleId],
    ) -> bool {
        let known = |rule: &RuleId, one: &[u8; 32]| {
            self.change
                .dependencies
                .definitions
                .contains_key(&statement_held_by_rule_key(one, rule.as_str()))
        };
        rules.iter().all(|rule| statements.iter().any(|one| known(rule, one)))
    }
}

/// Returns true for the statements that a tool puts around a file.
fn is_transaction_wrapper(digest: &[u8; 32]) -> bool {
    let spellings = ["BEGIN\0", "START\0TRANSACTION\0", "COMMIT\0"]
        .into_iter()
        .flat_map(|it| [it.to_owned(), it.to_lowercase()]);
    spellings.into_iter().any(|words| statement_digest(&words, &[], &[]) == *digest)
}

/// Returns the `DependencyDigests` entries that record which rules decided these statements. A query string is
/// decided by the rules of all its statements, also of those that are not held.
pub(in crate::session) fn hold_rule_digest_entries(
    statements: &[[u8; 32]],
    decision: &Decision,
) -> Vec<(HalfDigest, HalfDigest)> {
    let rules = || decision.rules.iter();
    let of_one = |one| {
        rules().map(move |rule| {
            (statement_held_by_rule_key(one, rule.as_str()), HalfDigest::default())
        })
    };
    statements.iter().flat_map(of_one).collect()
}

/// Returns the `DependencyDigests` entry which records that a change has this statement, which has no position.
pub(in crate::session) fn unordered_statement_marker(
    statement: &[u8; 32],
) -> (HalfDigest, HalfDigest) {
    // No rule id contains a space.
    (statement_held_by_rule_key(statement, "is listed"), HalfDigest::default())
}

/// Returns the `DependencyDigests` entry which records that all statements of a change were shown to its
/// approvers, so that a session of the writer role runs it on the main login.
pub(in crate::session) fn runs_on_main_login_marker() -> (HalfDigest, HalfDigest) {
    unordered_statement_marker(&[0; 32])
}
