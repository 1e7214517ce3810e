//! A session's prepared statements and portals, by name. Most are unnamed, and looking those up
//! needs no hashing.

use std::collections::{BTreeMap, BTreeSet, HashMap, HashSet, VecDeque};
use std::sync::Arc;

use writ_enforcement::{DecisionVersion, UsedGrant};

use super::pending::{PendingReply, UndoRecord};
use crate::gate::{PostgresDecision, SessionNames};
use crate::session::{PORTAL_NAME_BYTES, PREPARES_PER_NAME_MAX};

/// The statement name used to make the server raise a refusal. No statement is ever stored under
/// it.
pub(crate) const REFUSAL_STATEMENT_NAME: &[u8] = b"writ_refused";

/// A prepared statement.
#[derive(Debug, Clone)]
pub(crate) struct PreparedStatement {
    pub(crate) decision: Arc<PostgresDecision>,
    /// Parameter types as the client sent them.
    pub(crate) types: Arc<[u8]>,
    /// The types of all parameters, once the server has described them.
    pub(crate) described_types: Option<Arc<[u8]>>,
    pub(crate) version: DecisionVersion,
}

impl PreparedStatement {
    fn is_same_on_server(&self, other: &Self) -> bool {
        self.decision.sql_to_send() == other.decision.sql_to_send() && self.types == other.types
    }

    /// The types of the parameters, as far as they are known.
    pub(crate) fn known_parameter_types(&self) -> &Arc<[u8]> {
        self.described_types.as_ref().unwrap_or(&self.types)
    }
}

/// A portal created by Bind.
#[derive(Debug, Clone)]
pub(crate) struct Portal {
    pub(crate) decision: Arc<PostgresDecision>,
    pub(crate) version: DecisionVersion,
    /// The value of [`PreparedNames::generation`] at Bind.
    pub(crate) generation: u64,
    /// The name resolution state at Bind.
    pub(crate) names: Arc<SessionNames>,
    /// The Bind message's formats and values.
    pub(crate) bind: Arc<[u8]>,
    /// The types of the values, as far as they are known.
    pub(crate) types: Arc<[u8]>,
    /// True if its approval grant was used. Further Executes of this portal continue the same
    /// statement.
    pub(crate) grant: Option<UsedGrant>,
}

/// The session's statements and portals, as they will be once the server has processed all pending
/// messages.
#[derive(Debug, Default)]
pub(crate) struct PreparedNames {
    pub(crate) statements: NameMap<PreparedStatement>,
    pub(crate) portals: NameMap<Portal>,
    /// The names of the portals bound in this transaction, truncated as FETCH would truncate them.
    pub(crate) bound_portals: BTreeSet<Box<[u8]>>,
    /// For each name, the last SQL PREPARE that is known to have succeeded, and every later one.
    pub(crate) by_sql: BTreeMap<Box<[u8]>, Vec<Arc<PostgresDecision>>>,
    /// Grows whenever a named statement may have been removed or replaced.
    pub(crate) generation: u64,
}

/// Truncates a portal name as PostgreSQL does.
pub(crate) fn truncate_portal_name(name: &[u8]) -> &[u8] {
    name.get(..PORTAL_NAME_BYTES).unwrap_or(name)
}

impl PreparedNames {
    /// Returns the decisions on every statement that `EXECUTE name` may run.
    pub(crate) fn candidates_for_execute(&self, name: &[u8]) -> Vec<Arc<PostgresDecision>> {
        let mut candidates = self.by_sql.get(name).cloned().unwrap_or_default();
        candidates.extend(self.statements.get(name).map(|it| Arc::clone(&it.decision)));
        candidates
    }

    /// Returns true if a Parse message stored a PREPARE, EXECUTE or DEALLOCATE under `name`. The
    /// edge does not follow such a chain.
    pub(crate) fn has_nested_prepared_name(&self, name: &[u8]) -> bool {
        let Some(parsed) = self.statements.get(name) else { return false };
        let facts = &parsed.decision.facts;
        !(facts.prepares.is_empty() && facts.executes.is_empty() && facts.deallocates.is_empty())
    }

    /// Records that the first pending statement has completed a PREPARE. Its name was therefore
    /// free, and the earlier statements with that name are gone.
    #[cold]
    pub(crate) fn note_prepare_succeeded(&mut self, pending: &VecDeque<PendingReply>) {
        let Some(run) = pending.front().and_then(PendingReply::running_statement) else { return };
        let facts = &run.decision.facts;
        // The command tag has no name, and an EXECUTE has the tag of the statement that it runs.
        let [name] = Vec::from_iter(&facts.prepares)[..] else { return };
        if !facts.executes.is_empty() {
            return;
        }

        let candidates = pending
            .iter()
            .filter_map(PendingReply::running_statement)
            .filter(|run| run.decision.facts.prepares.contains(name))
            .map(|run| Arc::clone(&run.decision))
            .take(PREPARES_PER_NAME_MAX + 1);
        self.by_sql.insert(name.as_bytes().into(), candidates.collect());
    }

    /// Sets or removes a prepared statement. Returns the record that reverts this.
    #[inline]
    pub(crate) fn set_statement(
        &mut self,
        name: &[u8],
        prepared: Option<PreparedStatement>,
    ) -> UndoRecord {
        let before = match prepared {
            Some(prepared) => self.statements.insert(name, prepared),
            None => self.statements.remove(name),
        };
        if !name.is_empty() {
            // Close also removes a statement that SQL's PREPARE created.
            let is_replaced = self.statements.get(name).is_none_or(|now| {
                before.as_ref().is_some_and(|before| !before.is_same_on_server(now))
            });
            self.generation += u64::from(is_replaced);
        }
        UndoRecord::Statement(name.into(), before.map(Box::new))
    }

    /// Sets or removes a portal. Returns the record that reverts this.
    #[inline]
    pub(crate) fn set_portal(&mut self, name: &[u8], portal: Option<Portal>) -> UndoRecord {
        let before = match portal {
            Some(portal) => self.portals.insert(name, portal),
            None => self.portals.remove(name),
        };
        UndoRecord::Portal(name.into(), before.map(Box::new))
    }

    /// Restores a prepared statement or portal name after the server has rejected the message that
    /// changed it.
    ///
    /// The edge updates its names when it forwards a message, before the reply arrives. `undo` has
    /// the name and its previous definition. `later` has the messages that were forwarded
    /// afterwards and are still unanswered.
    pub(crate) fn undo(&mut self, undo: UndoRecord, later: &mut VecDeque<PendingReply>) {
        let later_records = later.iter_mut().filter_map(PendingReply::undo_record_mut);
        match undo {
            UndoRecord::Nothing => {}
            UndoRecord::Statement(name, previous) => {
                // If a later message has redefined the name, its definition stays for now. Should
                // it fail too, it must restore our previous definition, not the rejected one (E1).
                for record in later_records {
                    if let UndoRecord::Statement(later_name, later_previous) = record
                        && *later_name == name
                    {
                        *later_previous = previous;
                        return;
                    }
                }

                // Otherwise the previous definition returns, or the name becomes free.
                match previous {
                    Some(statement) => drop(self.statements.insert(&name, *statement)),
                    None => drop(self.statements.remove(&name)),
                }
            }
            // The same rules apply to a portal.
            UndoRecord::Portal(name, previous) => {
                for record in later_records {
                    if let UndoRecord::Portal(later_name, later_previous) = record
                        && *later_name == name
                    {
                        *later_previous = previous;
                        return;
                    }
                }

                match previous {
                    Some(portal) => drop(self.portals.insert(&name, *portal)),
                    None => drop(self.portals.remove(&name)),
                }
            }
        }
    }

    /// Forgets the session's portals when a transaction ends, as the server does.
    ///
    /// A client can send ahead, so `unanswered` may have Binds of the next transaction. Their
    /// portals are kept. Otherwise a FETCH from one would be mistaken for a FETCH from a cursor
    /// (E1).
    #[inline]
    pub(crate) fn forget_portals(&mut self, unanswered: &mut VecDeque<PendingReply>) {
        if unanswered.is_empty() {
            self.portals.clear();
            self.bound_portals.clear();
            return;
        }

        // Collect the portals that the unanswered Binds create.
        let mut kept_names = HashSet::<&[u8], ahash::RandomState>::default();
        let mut seen_names = HashSet::<&[u8], ahash::RandomState>::default();
        for pending in unanswered {
            let is_bind = matches!(pending, PendingReply::Bind(_));
            let Some(UndoRecord::Portal(name, previous)) = pending.undo_record_mut() else {
                continue;
            };

            // `previous` is restored if this message fails. For the first message that uses a name,
            // that portal belongs to the ended transaction, so it must not come back.
            let is_first_use = seen_names.insert(name);
            if is_first_use {
                *previous = None;
            }
            if is_bind {
                kept_names.insert(&**name);
            }
        }

        self.portals.retain(|name| kept_names.contains(name));

        // `bound_portals` has the names as the server stores them, which is truncated.
        let truncated_names: HashSet<&[u8], ahash::RandomState> =
            kept_names.into_iter().map(truncate_portal_name).collect();
        self.bound_portals.retain(|name| truncated_names.contains(&**name));
    }
}

/// A map keyed by name, with a fast path for the empty name.
#[derive(Debug)]
pub(crate) struct NameMap<V> {
    unnamed: Option<V>,
    named: HashMap<Box<[u8]>, V, ahash::RandomState>,
}

impl<V> Default for NameMap<V> {
    fn default() -> Self {
        Self { unnamed: None, named: HashMap::default() }
    }
}

impl<V> NameMap<V> {
    #[inline(always)]
    pub(crate) fn get(&self, name: &[u8]) -> Option<&V> {
        if name.is_empty() { self.unnamed.as_ref() } else { self.named.get(name) }
    }

    pub(crate) fn get_mut(&mut self, name: &[u8]) -> Option<&mut V> {
        if name.is_empty() { self.unnamed.as_mut() } else { self.named.get_mut(name) }
    }

    pub(crate) fn values(&self) -> impl Iterator<Item = &V> {
        self.unnamed.iter().chain(self.named.values())
    }

    /// Returns the entries that have a name.
    pub(crate) fn named_entries(&self) -> impl Iterator<Item = (&[u8], &V)> {
        self.named.iter().map(|(name, value)| (&**name, value))
    }

    /// Inserts a value and returns the previous one.
    pub(crate) fn insert(&mut self, name: &[u8], value: V) -> Option<V> {
        if name.is_empty() {
            self.unnamed.replace(value)
        } else {
            self.named.insert(name.into(), value)
        }
    }

    /// Removes a value and returns it.
    pub(crate) fn remove(&mut self, name: &[u8]) -> Option<V> {
        if name.is_empty() { self.unnamed.take() } else { self.named.remove(name) }
    }

    pub(crate) fn len(&self) -> usize {
        self.named.len() + usize::from(self.unnamed.is_some())
    }

    pub(crate) fn clear(&mut self) {
        self.unnamed = None;
        self.named.clear();
    }

    /// Keeps only the names for which `wanted` returns true.
    pub(crate) fn retain(&mut self, mut wanted: impl FnMut(&[u8]) -> bool) {
        if !wanted(b"") {
            self.unnamed = None;
        }
        self.named.retain(|name, _| wanted(name));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn name_map_treats_the_empty_name_like_any_other() {
        for name in [&b""[..], b"a"] {
            let mut map = NameMap::default();
            assert_eq!((map.get(name), map.len()), (None, 0));
            assert_eq!(map.insert(name, 1), None);
            assert_eq!(map.insert(name, 2), Some(1));
            assert_eq!((map.get(name), map.len()), (Some(&2), 1));
            *map.get_mut(name).expect("there") += 1;
            let other: &[u8] = if name.is_empty() { b"a" } else { b"" };
            assert_eq!(map.insert(other, 9), None);
            map.retain(|kept| kept == name);
            assert_eq!((map.get(name), map.get(other), map.len()), (Some(&3), None, 1));
            assert_eq!(map.remove(name), Some(3));
            assert_eq!(map.remove(name), None);
            map.insert(name, 4);
            map.clear();
            assert_eq!(map.len(), 0);
        }
    }
}
