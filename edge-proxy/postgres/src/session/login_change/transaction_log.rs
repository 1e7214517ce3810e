//! The statements of the open transaction, which determine whether it can move to another connection.

use std::sync::Arc;

use writ_decision::hardening::is_cancel_or_terminate_query;
use writ_model::facts::SessionEffect;
use writ_model::{StatementFacts, StatementKind};

use crate::gate::PostgresDecision;

/// The most statements to remember. A longer transaction can neither move nor be approved as a whole.
const STATEMENTS_MAX: usize = 64;
const SET_CONFIG: &str = "pg_catalog.set_config";

#[derive(Debug, Default)]
pub(super) struct TransactionLog {
    statements: Vec<Arc<PostgresDecision>>,
    is_incomplete: bool,
}

/// Returns true if a statement leaves nothing in its transaction but settings, savepoints and the locks of a read.
pub(super) fn leaves_nothing_to_commit(facts: &StatementFacts) -> bool {
    use StatementKind as K;
    let only_reads = facts
        .kinds
        .iter()
        .all(|kind| matches!(kind, K::Select | K::Set | K::Transaction | K::Empty));
    is_session_control(facts)
        || is_cancel_or_terminate_query(facts)
        || (only_reads && !facts.has_side_effects() && !facts.may_run_user_code())
}

/// Returns true if a statement only controls the transaction, changes settings or deallocates. Drivers
/// deallocate by themselves after DDL.
pub(super) fn is_session_control(facts: &StatementFacts) -> bool {
    use StatementKind as K;
    let only_deallocates = facts.prepares.is_empty() && facts.executes.is_empty();
    let controls = |kind: &K| {
        matches!(kind, K::Set | K::Transaction | K::Empty)
            || (*kind == K::Prepare && only_deallocates)
    };
    facts.opaque.is_empty() && facts.kinds.iter().all(controls)
}

/// Returns true if a statement may change a setting. `RESET ALL` names none.
pub(super) fn changes_settings(facts: &StatementFacts) -> bool {
    !facts.settings.is_empty() || facts.session.contains(&SessionEffect::Names)
}

/// Returns true if these tokens, in lower case, only select calls of `set_config` with literals.
fn is_set_config_with_literals(words: &str) -> bool {
    let known = ["select", "pg_catalog", ".", "set_config", "(", ",", ")", "true", "false"];
    words.split_terminator('\0').all(|word| known.contains(&word) || word.starts_with('\''))
}

impl TransactionLog {
    pub(super) fn push(&mut self, decision: &Arc<PostgresDecision>) {
        match self.statements.len() < STATEMENTS_MAX {
            true => self.statements.push(Arc::clone(decision)),
            false => self.is_incomplete = true,
        }
    }

    /// Forgets all but the last `count` statements.
    pub(super) fn keep_last(&mut self, count: usize) {
        self.is_incomplete &= count > 0;
        self.statements.drain(..self.statements.len().saturating_sub(count));
    }

    /// Records an error. The log no longer shows which statements took effect.
    pub(super) fn note_error(&mut self) {
        self.is_incomplete = true;
    }

    /// Returns true if the transaction can be rolled back, and repeated on another connection.
    pub(super) fn can_replay(&self) -> bool {
        self.statements.iter().all(|it| leaves_nothing_to_commit(&it.facts))
            && self.statements_to_replay().is_some()
    }

    pub(super) fn changes_settings(&self) -> bool {
        self.statements.iter().any(|it| changes_settings(&it.facts))
    }

    /// Returns true if the transaction has read a table, and so may depend on its snapshot.
    pub(super) fn has_read_table(&self) -> bool {
        self.statements.iter().any(|it| !it.facts.reads.is_empty())
    }

    /// Returns the statements that do more than control the transaction, or `None` if some are not known.
    pub(super) fn non_control_statements(&self) -> Option<Vec<Arc<PostgresDecision>>> {
        let work = self.statements.iter().filter(|it| !is_session_control(&it.facts));
        (!self.is_incomplete).then(|| work.cloned().collect())
    }

    /// Returns the statements that give a new transaction the same settings and savepoints. Returns `None` if
    /// one of them is not known, depends on data or parameters, or cannot be sent in every encoding.
    pub(super) fn statements_to_replay(&self) -> Option<Vec<String>> {
        let mut found = Vec::new();
        for decision in &self.statements {
            let facts = &decision.facts;
            let calls_set_config = facts.functions.contains(SET_CONFIG);
            let controls = [StatementKind::Set, StatementKind::Transaction];
            if !calls_set_config && !controls.iter().any(|kind| facts.kinds.contains(kind)) {
                continue;
            }
            let text = std::str::from_utf8(decision.sql_to_send()).ok()?;
            for one in writ_sql::normalize_statements(text).ok()? {
                let words = one.words.to_ascii_lowercase();
                let is_repeated = match words.split('\0').collect::<Vec<_>>().as_slice() {
                    ["set" | "reset" | "savepoint" | "release", ..]
                    | ["rollback", "to", ..]
                    | ["rollback", _, "to", ..] => true,
                    ["commit" | "end" | "rollback" | "abort", ..] => {
                        found.clear();
                        false
                    }
                    ["begin" | "start", ..] => false,
                    _ if calls_set_config && !is_set_config_with_literals(&words) => return None,
                    _ => calls_set_config,
                };
                if is_repeated {
                    found.push(text.get(one.range).filter(|it| it.is_ascii())?.to_owned());
                }
            }
        }
        (!self.is_incomplete).then_some(found)
    }
}
