//! What nodes are told of the state.

use std::collections::BTreeSet;

use writ_model::config::{EdgeConfig, EnrolledNode};
use writ_model::{DatabaseName, EdgeId, EnvironmentName, PrincipalId};

use crate::databases::classifications::ClassifiedColumns;
use crate::event::NodeKind;
use crate::fleet::Node;
use crate::fleet::departure::Departures;
use crate::state::State;
use crate::table::Table;

/// How many of the nodes that are out others hear of.
const DEPARTURES_TOLD_MAX: usize = 256;

impl State {
    /// What one environment's edges decide with; `None`: what a lake gets.
    #[must_use]
    pub fn edge_config(&self, environment: Option<&EnvironmentName>) -> EdgeConfig {
        let columns = environment.into_iter().flat_map(|e| self.classifications_of(e));
        EdgeConfig {
            principals: self.principals.to_map(),
            classifications: columns.map(|(name, of)| (name.clone(), of.effective())).collect(),
            ..self.small_config(environment)
        }
    }

    /// The same without people and columns, of which there are many.
    #[must_use]
    pub fn small_config(&self, environment: Option<&EnvironmentName>) -> EdgeConfig {
        let mut config = EdgeConfig {
            epoch: self.epoch,
            groups: self.groups.to_value(),
            token_keys: self.token_keys.clone(),
            revoked_tokens: self.entrances.tokens.revoked.keys().cloned().collect(),
            nodes: Self::peers(&self.nodes, environment)
                .map(|(name, node)| (name.clone(), node))
                .collect(),
            departed: Self::told_departures(&self.departures),
            names_lakes: true,
            ..EdgeConfig::default()
        };
        let Some(environment) = environment else {
            for (name, database) in self.databases.iter() {
                if let Some(owner) = config.groups.iter().find(|it| it.as_str() == database.owner) {
                    config.owners.entry(owner.clone()).or_default().insert(name.clone());
                }
            }
            return config;
        };
        config.environment = self.environments.get(environment).cloned();
        config.policies.clone_from(&self.policies);
        let databases = self.databases.iter().filter(|(_, d)| d.environment == *environment);
        config.databases = databases.map(|(name, d)| (name.clone(), d.clone())).collect();
        config
    }

    /// What is known of the columns of each database of an environment.
    pub fn classifications_of(
        &self,
        environment: &EnvironmentName,
    ) -> impl Iterator<Item = (&DatabaseName, &ClassifiedColumns)> {
        let here = move |name: &DatabaseName| {
            self.databases.get(name).is_some_and(|database| database.environment == *environment)
        };
        self.classifications.iter().filter(move |(name, _)| here(name))
    }

    /// Whose sessions are over since `before`, an earlier state: they were disabled, or their tokens were ended.
    pub fn ended_since<'a>(&'a self, before: &'a Self) -> impl Iterator<Item = &'a PrincipalId> {
        self.principals.since(&before.principals).filter_map(|(id, now)| {
            let then = before.principals.get(id)?;
            (then.token_generation != now.token_generation).then_some(id)
        })
    }

    /// The ids of single tokens that were revoked since then.
    pub fn revoked_since<'a>(&'a self, before: &'a Self) -> impl Iterator<Item = &'a String> {
        let (now, then) = (&self.entrances.tokens.revoked, &before.entrances.tokens.revoked);
        now.since(then).map(|(id, _)| id).filter(|id| !then.contains_key(id))
    }

    /// The newest of those that are out, as all nodes know them: they tell it where this log was restored from before.
    #[must_use]
    pub fn told_departures(departures: &Departures) -> BTreeSet<(EdgeId, [u8; 32])> {
        let newest = departures.values().rev().take(DEPARTURES_TOLD_MAX);
        newest.map(|gone| (gone.name.clone(), gone.key.0)).collect()
    }

    /// Those of `nodes` that the nodes of an environment know: lakes (`None`) take the records of all, and edges give theirs to lakes.
    /// C6: a certificate lasts longer than its node may.
    pub fn peers<'n>(
        nodes: &'n Table<EdgeId, Node>,
        environment: Option<&EnvironmentName>,
    ) -> impl Iterator<Item = (&'n EdgeId, EnrolledNode)> {
        let all = environment.is_none();
        let known = |node: &Node| EnrolledNode {
            key: node.key.map(|key| key.0),
            environment: node.environment.clone(),
        };
        let heard = move |(_, node): &(&EdgeId, &Node)| all || node.kind == NodeKind::Lake;
        nodes.iter().filter(heard).map(move |(name, node)| (name, known(node)))
    }
}
