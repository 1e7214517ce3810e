//! Derives from the state the configuration that is sent to edges and lakes.

use std::collections::{BTreeMap, BTreeSet};

use writ_model::config::{EdgeConfig, EnrolledNode};
use writ_model::database_reference::qualified_name;
use writ_model::{DatabaseKey, DatabaseName, EdgeId, EnvironmentName, PrincipalId};

use crate::persistent_map::{PersistentMap, PersistentMapExt};
use crate::state::ControlState;
use crate::types::actor::NodeKind;
use crate::types::databases::classifications::ClassifiedColumns;
use crate::types::fleet::{DepartedNodes, FleetNode};
use crate::types::monitoring::detection_principal;

/// The maximum number of departed nodes listed in a configuration.
const LISTED_DEPARTED_NODES_MAX: usize = 256;

impl ControlState {
    /// Returns the configuration for the edges of `environment`, or for lakes if it is `None`.
    #[must_use]
    pub fn edge_config(&self, environment: Option<&EnvironmentName>) -> EdgeConfig {
        let columns = environment.into_iter().flat_map(|e| self.classifications_of(e));
        let mut base = self.base_config(environment);
        let mut principals: BTreeMap<_, _> =
            self.principals.iter().map(|(id, it)| (id.clone(), it.clone())).collect();
        principals.append(&mut base.principals);

        let mut config = EdgeConfig { principals, ..base };
        for (_, name, known) in columns {
            config.classifications.insert(name.clone(), known.effective_classifications());
            if known.flows.count() > 0 {
                config.flows.insert(name.clone(), known.flows.to_list());
            }
        }
        config
    }

    /// Returns the configuration for the edges of `environment`, or for lakes if it is `None`.
    ///
    /// The large parts are left out: stored principals, column classifications and flows.
    #[must_use]
    pub fn base_config(&self, environment: Option<&EnvironmentName>) -> EdgeConfig {
        let peers = Self::allowed_peers(&self.nodes, environment);
        let mut config = EdgeConfig {
            epoch: self.epoch,
            groups: self.groups.to_value(),
            token_keys: self.token_keys.clone(),
            revoked_tokens: self.credentials.tokens.revoked.keys().cloned().collect(),
            clock_set_backs: self.log.clock.set_backs.clone(),
            nodes: peers.map(|(name, node)| (name.clone(), node)).collect(),
            departed_nodes: Self::recently_departed_nodes(&self.departed_nodes),
            ..EdgeConfig::default()
        };

        let Some(environment) = environment else {
            self.add_lake_settings(&mut config);
            return config;
        };

        // An edge receives the policies, and the databases of its own environment only.
        config.environment = self.environments.get(environment).cloned();
        config.policies.clone_from(&self.policies);
        for database in self.databases.values() {
            if database.environment == *environment {
                config.databases.insert(database.name.clone(), database.clone());
            }
        }
        config
    }

    /// Adds what only lakes receive: the principal that runs the detection rules, and the databases
    /// that each group owns.
    fn add_lake_settings(&self, config: &mut EdgeConfig) {
        if let Some(principal) = detection_principal() {
            config.principals.insert(principal.id.clone(), principal);
        }

        for database in self.databases.values() {
            let name = qualified_name(database.environment.as_str(), database.name.as_str());
            let owner = config.groups.iter().find(|group| group.as_str() == database.owner);
            let Some(owner) = owner else { continue };

            let owned_databases = config.owners.entry(owner.clone()).or_default();
            if let Ok(name) = name.parse() {
                owned_databases.insert(name);
            }
        }
    }

    /// Returns the column classifications of each database in `environment`.
    pub fn classifications_of(
        &self,
        environment: &EnvironmentName,
    ) -> impl Iterator<Item = (&DatabaseKey, &DatabaseName, &ClassifiedColumns)> {
        self.classifications.iter().filter_map(move |(key, columns)| {
            let database = self.databases.get(key).filter(|it| it.environment == *environment)?;
            Some((key, &database.name, columns))
        })
    }

    /// Returns the principals whose sessions must end because, since the earlier state `before`,
    /// they were disabled or all their tokens were revoked.
    pub fn principals_revoked_since<'a>(
        &'a self,
        before: &'a Self,
    ) -> impl Iterator<Item = &'a PrincipalId> {
        self.principals.changed_since(&before.principals).into_iter().filter_map(|(id, now)| {
            let then = before.principals.get(id)?;
            (then.token_generation != now.token_generation).then_some(id)
        })
    }

    /// Returns the ids of individual tokens revoked since the earlier state `before`.
    pub fn tokens_revoked_since<'a>(
        &'a self,
        before: &'a Self,
    ) -> impl Iterator<Item = &'a String> {
        let now = &self.credentials.tokens.revoked;
        let then = &before.credentials.tokens.revoked;
        now.changed_since(then).into_iter().map(|(id, _)| id).filter(|id| !then.contains_key(*id))
    }

    /// Returns the most recently departed nodes. Every node receives this list, and reports it back
    /// if the log is restored from an older backup.
    #[must_use]
    pub fn recently_departed_nodes(departures: &DepartedNodes) -> BTreeSet<(EdgeId, [u8; 32])> {
        let newest = departures.values().rev().take(LISTED_DEPARTED_NODES_MAX);
        newest.map(|gone| (gone.name.clone(), gone.key.0)).collect()
    }

    /// Returns the nodes that the nodes of `environment` may talk to. Lakes (`None`) accept records
    /// from all nodes, and edges send theirs to lakes.
    ///
    /// The list is needed because a certificate can outlive its node's enrolment (C6).
    pub fn allowed_peers<'n>(
        nodes: &'n PersistentMap<EdgeId, FleetNode>,
        environment: Option<&EnvironmentName>,
    ) -> impl Iterator<Item = (&'n EdgeId, EnrolledNode)> {
        let all = environment.is_none();
        let known = |node: &FleetNode| EnrolledNode {
            key: node.key.0,
            environment: node.environment.clone(),
        };
        let heard = move |(_, node): &(&EdgeId, &FleetNode)| all || node.kind == NodeKind::Lake;
        nodes.iter().filter(heard).map(move |(name, node)| (name, known(node)))
    }
}
