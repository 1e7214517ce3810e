//! Looks up join tokens, departed nodes and the databases of edges.

use writ_model::config::Database;
use writ_model::{DatabaseName, EdgeId, EventSeq, PrincipalId, Timestamp};

use super::ControlState;
use crate::GROUP_ADMINS;
use crate::types::fleet::{DepartedNode, JoinToken};
use crate::types::hash::EventHash;
use crate::types::refusal::Refusal;

impl ControlState {
    /// Returns the event by which `key` lost `name`. Returns `None` if the key never had the name,
    /// still has it, or the departure was evicted.
    #[must_use]
    pub fn find_node_departure(
        &self,
        name: &EdgeId,
        key: &EventHash,
    ) -> Option<(EventSeq, &DepartedNode)> {
        let found = |(_, gone): &(&EventSeq, &DepartedNode)| gone.name == *name && gone.key == *key;
        self.departed_nodes.iter().rev().find(found).map(|(event, gone)| (*event, gone))
    }

    /// Returns the join token with this SHA-256, or an error unless it is valid at `at`.
    pub fn require_valid_join_token(
        &self,
        hash: &EventHash,
        at: Timestamp,
    ) -> Result<&JoinToken, Refusal> {
        let token = self.join_tokens.get(hash);
        let token = token.ok_or(Refusal::JoinToken("is unknown or was already used"))?;
        if token.expires_at <= at {
            return Err(Refusal::JoinToken("has expired"));
        }
        if !self.is_system_or_current_admin(&token.issued_by) {
            return Err(Refusal::JoinToken(
                "was issued by someone who is no longer an administrator",
            ));
        }
        Ok(token)
    }

    /// Returns true if the principal is an administrator or is in the group that owns the database.
    #[must_use]
    pub fn is_admin_or_owner(&self, id: &PrincipalId, database: &Database) -> bool {
        self.is_member(id, &session_admin_groups(Some(database)))
    }

    /// Returns the database that `edge` serves under this name.
    #[must_use]
    pub fn database_of_edge(&self, edge: &EdgeId, name: &DatabaseName) -> Option<&Database> {
        Some(self.database_in_environment(self.nodes.get(edge)?.environment.as_ref()?, name)?.1)
    }
}

/// Returns the groups that may list and kill a database's sessions: the administrators and the
/// owner group.
pub(crate) fn session_admin_groups(database: Option<&Database>) -> Vec<&str> {
    [GROUP_ADMINS].into_iter().chain(database.map(|it| it.owner.as_str())).collect()
}
