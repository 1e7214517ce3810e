//! Tracks a session's progress through a pre-approved change (C4).
//!
//! A statement counts only once it is committed. A failed or rolled-back statement has not run, and
//! objects that other sessions created in its place are not its result.

use std::collections::BTreeSet;
use std::sync::Arc;

use writ_model::{Decision, RuleId, StatementFacts, StatementKind, Verdict};

use crate::pre_approval::{
    ApprovedChange, DependencyAspect, DependencyDigests, HalfDigest, held_by,
};

#[derive(Debug)]
pub(in crate::session) struct ChangeProgress {
    pub(in crate::session) change: Arc<ApprovedChange>,
    /// The progress including the open transaction.
    pub(in crate::session) now: ChangePosition,
    /// The committed progress.
    kept: ChangePosition,
    /// True if the last statement belonged to this change.
    pub(in crate::session) has_ran: bool,
}

/// A position in a change, with the definitions produced so far.
#[derive(Debug, Clone, Default)]
pub(in crate::session) struct ChangePosition {
    /// The index of the next statement to run.
    pub(in crate::session) next: usize,
    /// The definitions produced by the statements that have run.
    left: DependencyDigests,
    /// True if a DO block has run. Its effect on definitions is unknown.
    after_block: bool,
}

impl ChangeProgress {
    pub(in crate::session) fn new(change: Arc<ApprovedChange>) -> Self {
        let (now, kept) = (ChangePosition::default(), ChangePosition::default());
        Self { change, now, kept, has_ran: false }
    }

    /// Keeps the progress and switches to the latest version of the change.
    pub(in crate::session) fn with(self, change: Arc<ApprovedChange>) -> Self {
        Self { change, ..self }
    }

    /// Commits the progress of the transaction.
    pub(in crate::session) fn keep(&mut self) {
        self.kept.clone_from(&self.now);
    }

    /// Discards the progress of a transaction that was fully or partly rolled back.
    pub(in crate::session) fn go_back(&mut self) {
        self.now.clone_from(&self.kept);
        self.has_ran = false;
    }

    fn expects(&self, thing: &HalfDigest) -> Option<&HalfDigest> {
        self.now.left.things.get(thing).or_else(|| self.change.footing.things.get(thing))
    }

    pub(in crate::session) fn stands_on(&self, now: &DependencyDigests) -> bool {
        // An approved block may have altered tables and added objects. A name must still mean the same.
        let may_differ = |thing: &HalfDigest| match now.sorts.get(thing) {
            Some((DependencyAspect::Shape, _)) => true,
            Some((DependencyAspect::Identity | DependencyAspect::Code, _)) => {
                self.expects(thing).is_none()
            }
            Some((DependencyAspect::Lookup, _)) | None => false,
        };
        now.things.iter().all(|(thing, definition)| {
            self.expects(thing) == Some(definition) || self.now.after_block && may_differ(thing)
        })
    }

    /// Records the definitions that can be attributed to the statement that `ran`: the objects that
    /// it defines, and the columns and keys of the relations that it names.
    ///
    /// After a commit, other sessions may have run DDL before the catalog was read. An existing
    /// relation must then keep its identity, and no code is attributed to the statement.
    pub(in crate::session) fn leave(
        &mut self,
        ran: &StatementFacts,
        now: &DependencyDigests,
        committed: bool,
    ) {
        let last =
            |name: &str| name.rsplit('.').next().unwrap_or(name).trim_matches('"').to_owned();
        let defined: BTreeSet<String> = ran.defines.iter().map(|name| last(name)).collect();
        let is_own = |thing: &HalfDigest| match now.sorts.get(thing) {
            Some((DependencyAspect::Shape, _)) => true,
            Some((DependencyAspect::Identity, name)) => {
                // A successful CREATE proves that the name was free, whatever it referred to when
                // approval was requested.
                let creates = ran.kinds.contains(&StatementKind::Create);
                let is_defined = defined.contains(name) && !now.replaced.contains(name);
                is_defined && (!committed || creates || self.expects(thing).is_none())
            }
            Some((DependencyAspect::Code, name)) => defined.contains(name) && !committed,
            Some((DependencyAspect::Lookup, _)) | None => false,
        };
        let left: Vec<(HalfDigest, HalfDigest)> = now
            .things
            .iter()
            .filter(|(thing, definition)| self.expects(thing) != Some(*definition) && is_own(thing))
            .map(|(thing, definition)| (*thing, *definition))
            .collect();
        self.now.left.things.extend(left);
        self.now.after_block |= ran.has_do_block();
    }

    /// Returns the position of these statements if they are next in the change. Each position can
    /// be used once, so a rolled-back statement needs a new approval.
    pub(in crate::session) fn place_of(&self, statements: &[[u8; 32]]) -> Option<usize> {
        let next = self.now.next;
        let places = next..next + statements.len();
        let ran = |at: usize| u32::try_from(at).is_ok_and(|at| self.change.used.contains(&at));
        let rest = self.change.statements.get(next..)?;
        (rest.starts_with(statements) && !places.into_iter().any(ran)).then_some(next)
    }

    /// Returns true if these rules also held these statements when approval was requested. A
    /// statement that was harmless then may do more now.
    pub(in crate::session) fn was_held_so(
        &self,
        statements: &[[u8; 32]],
        rules: &[RuleId],
    ) -> bool {
        let known = |rule: &RuleId, one: &[u8; 32]| {
            self.change.footing.things.contains_key(&held_by(one, rule.as_str()))
        };
        rules.iter().all(|rule| statements.iter().any(|one| known(rule, one)))
    }
}

/// Records which rules hold each statement of a change, before any of them has run.
#[derive(Default)]
pub(in crate::session) struct HeldStatements {
    /// The entries for `DependencyDigests`.
    pub(in crate::session) entries: Vec<(HalfDigest, HalfDigest)>,
    /// The rules that hold the creation of a relation.
    of_creation: BTreeSet<RuleId>,
}

impl HeldStatements {
    /// Adds the next statement. When it runs, an ALTER or DROP of a relation that the change created
    /// has the kind `alter_new`, and is held like the CREATE. That cannot be decided yet.
    pub(in crate::session) fn add(
        &mut self,
        statement: [u8; 32],
        facts: &StatementFacts,
        decision: &Decision,
    ) {
        self.entries.extend(held_with(&[statement], decision));
        if facts.kinds.contains(&StatementKind::Alter) || facts.kinds.contains(&StatementKind::Drop)
        {
            let keys = self.of_creation.iter().map(|rule| held_by(&statement, rule.as_str()));
            self.entries.extend(keys.map(|key| (key, HalfDigest::default())));
        }
        if !facts.defined.creates.is_empty() && matches!(decision.verdict, Verdict::Hold(_)) {
            self.of_creation.extend(decision.rules.iter().cloned());
        }
    }
}

/// Returns the `DependencyDigests` entries that record which rules held these statements.
pub(in crate::session) fn held_with(
    statements: &[[u8; 32]],
    decision: &Decision,
) -> Vec<(HalfDigest, HalfDigest)> {
    if !matches!(decision.verdict, Verdict::Hold(_)) {
        return Vec::new();
    }
    let rules = || decision.rules.iter();
    let of_one =
        |one| rules().map(move |rule| (held_by(one, rule.as_str()), HalfDigest::default()));
    statements.iter().flat_map(of_one).collect()
}

/// Returns the `DependencyDigests` entry which records that a change has this statement, which has no position.
pub(in crate::session) fn listed(statement: &[u8; 32]) -> (HalfDigest, HalfDigest) {
    // No rule id contains a space.
    (held_by(statement, "is listed"), HalfDigest::default())
}

/// Returns the `DependencyDigests` entry which records that all statements of a change were shown to its
/// approvers, so that a session of the writer role runs it on the main login.
pub(in crate::session) fn on_main_login() -> (HalfDigest, HalfDigest) {
    listed(&[0; 32])
}
