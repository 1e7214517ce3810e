//! Publishes configuration to edges and lakes. Each environment's configuration is built once, on a
//! blocking thread, and only when something has changed for its nodes.

use std::collections::{HashMap, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::{Notify, watch};
use writ_control_core::{Approval, ControlState, DepartedNodes, FleetNode, PersistentMap};
use writ_model::{ApprovalId, EdgeId, EnvironmentName};
use writ_node::config_store::{StoreError, VerifiedEpoch, verify_epoch};
use writ_proto::v1;

use crate::convert_approvals;
use crate::pki::keys::ControlPlaneKeys;

mod config_set;
pub(crate) mod frames;

pub(crate) use config_set::{ConfigSet, ConfigSetVersion};

/// Delay before a failed configuration build is retried.
const BUILD_RETRY_DELAY: Duration = Duration::from_secs(1);
/// The number of recent epochs whose state is kept. A new leader has sent nothing yet, but its
/// edges hold one of these epochs, so it can send them a delta instead of a snapshot.
const RECENT_EPOCHS_MAX: usize = 8;

/// The total pause in one round of builds for all feeds during a SCIM sync. A sync changes one user
/// per request, and the pause collects these changes. Revocations do not wait for it.
const SCIM_BATCHING_DELAY: Duration = Duration::from_millis(250);

/// The data currently published to the nodes of one environment.
#[derive(Clone, Default)]
pub(crate) struct ConfigFeed {
    /// The configuration set, or `None` while the first one is being built.
    pub(crate) set: Option<Arc<ConfigSet>>,
    /// The pre-approved changes.
    pub(crate) changes: Arc<v1::ApprovedTemplates>,
    /// The state at the last update, for detecting changes.
    nodes: PersistentMap<EdgeId, FleetNode>,
    approvals: PersistentMap<ApprovalId, Approval>,
    departed_nodes: DepartedNodes,
    /// True if the nodes listed in the set differ from the current ones.
    outdated: bool,
    /// True if the feed has been without subscribers since the set was built.
    is_idle: bool,
}

/// The fields of a node whose change must wake the subscribers.
#[derive(PartialEq)]
struct PublishedNodeFields<'a> {
    name: &'a EdgeId,
    key_digest: [u8; 32],
    drain: Option<&'a writ_control_core::NodeDrain>,
}

fn published_nodes<'a>(
    nodes: &'a PersistentMap<EdgeId, FleetNode>,
    environment: Option<&EnvironmentName>,
) -> impl Iterator<Item = PublishedNodeFields<'a>> {
    let here = move |(_, node): &(&EdgeId, &FleetNode)| node.environment.as_ref() == environment;
    let known = |(name, node): (&'a EdgeId, &'a FleetNode)| PublishedNodeFields {
        name,
        key_digest: node.key.0,
        drain: node.drain.as_ref(),
    };
    nodes.iter().filter(here).map(known)
}

impl ConfigFeed {
    /// Brings this feed, the data published to the nodes of `environment`, up to date with `state`.
    /// Returns true if those nodes must be notified now.
    ///
    /// The full configuration set is expensive to build, so it is only marked as `outdated` here.
    /// Changes that the nodes do not see, such as a vote, cause no notification.
    fn refresh(&mut self, state: &ControlState, environment: Option<&EnvironmentName>) -> bool {
        let mut must_notify = false;

        // States share unchanged maps, so equal pointers mean that there is nothing to compare.
        if !self.nodes.ptr_eq(&state.nodes) {
            let old_nodes = published_nodes(&self.nodes, environment);
            must_notify |= !old_nodes.eq(published_nodes(&state.nodes, environment));

            // The configuration set lists the allowed peers, so it must be rebuilt if they change.
            let old_peers = ControlState::allowed_peers(&self.nodes, environment);
            self.outdated |= !old_peers.eq(ControlState::allowed_peers(&state.nodes, environment));
            self.nodes = state.nodes.clone();
        }

        // The set also lists the recently departed nodes.
        if !self.departed_nodes.ptr_eq(&state.departed_nodes) {
            self.outdated |= ControlState::recently_departed_nodes(&self.departed_nodes)
                != ControlState::recently_departed_nodes(&state.departed_nodes);
            self.departed_nodes = state.departed_nodes.clone();
        }

        // Edges receive the templates (statements approved in advance) of their environment, which
        // the feed keeps in `changes`. Lakes have no environment, and receive none.
        if !self.approvals.ptr_eq(&state.approvals) {
            if let Some(environment) = environment {
                let changes = convert_approvals::approved_templates_to_proto(state, environment);
                if *self.changes != changes {
                    self.changes = Arc::new(changes);
                    must_notify = true;
                }
            }
            self.approvals = state.approvals.clone();
        }

        must_notify
    }

    fn replace_config_set(&mut self, set: Arc<ConfigSet>, environment: Option<&EnvironmentName>) {
        let named = ControlState::allowed_peers(&set.state().nodes, environment);
        self.outdated = !named.eq(ControlState::allowed_peers(&self.nodes, environment))
            || ControlState::recently_departed_nodes(&set.state().departed_nodes)
                != ControlState::recently_departed_nodes(&self.departed_nodes);
        self.set = Some(set);
        self.is_idle = false;
    }

    fn is_outdated(&self, state: &ControlState) -> bool {
        self.outdated || self.set.as_ref().is_none_or(|set| set.version().epoch != state.epoch)
    }
}

/// Publishes the same feed to every node of an environment.
pub(crate) struct ConfigPublisher {
    keys: Arc<ControlPlaneKeys>,
    feeds: Mutex<HashMap<Option<EnvironmentName>, watch::Sender<ConfigFeed>>>,
    /// Signalled when a node subscribes.
    subscribed: Notify,
}

impl ConfigPublisher {
    pub(crate) fn new(keys: Arc<ControlPlaneKeys>) -> Self {
        Self { keys, feeds: Mutex::default(), subscribed: Notify::new() }
    }

    /// Verifies a node's claim to hold a configuration set. Only a signature by this control plane
    /// is accepted.
    pub(crate) fn verify_signed_epoch(
        &self,
        held: &v1::SignedEpoch,
    ) -> Result<VerifiedEpoch, StoreError> {
        let keys = self.keys.current_key_set();
        let signer = keys.config_verification_key(&held.key_id);
        verify_epoch(held, &signer.id, &signer.public_key())
    }

    /// Subscribes to the feed of `environment`, or to the feed for lakes if it is `None`.
    pub(crate) fn subscribe(
        &self,
        environment: Option<&EnvironmentName>,
    ) -> watch::Receiver<ConfigFeed> {
        let mut feeds = self.feeds.lock();
        let feed = feeds
            .entry(environment.cloned())
            .or_insert_with(|| watch::Sender::new(ConfigFeed::default()));
        if feed.receiver_count() == 0 {
            feed.send_modify(|feed| feed.is_idle = true);
        }
        let feed = feed.subscribe();
        self.subscribed.notify_one();
        feed
    }

    /// Publishes the cheap updates immediately, and returns the environment with the oldest
    /// outdated set.
    fn refresh_feeds(&self, state: &ControlState) -> Option<Option<EnvironmentName>> {
        let feeds = self.feeds.lock();
        // Skip feeds without subscribers. They are brought up to date when a node subscribes.
        let subscribed = feeds.iter().filter(|(_, feed)| feed.receiver_count() > 0);
        let outdated = subscribed.filter_map(|(environment, feed)| {
            feed.send_if_modified(|feed| feed.refresh(state, environment.as_ref()));
            let feed = feed.borrow();
            let epoch = feed.set.as_ref().map(|set| set.version().epoch);
            feed.is_outdated(state).then_some((epoch, environment))
        });
        // This consumes the whole iterator, so every feed is updated.
        let oldest = outdated.min_by_key(|(epoch, _)| *epoch);
        oldest.map(|(_, environment)| environment.clone())
    }

    /// Publishes the configuration to subscribed nodes as the state changes, until the state
    /// channel closes.
    ///
    /// Each environment has a feed. Small updates go into the feeds at once. A full configuration
    /// set is slow to build, so its build runs concurrently with this loop, one at a time.
    pub(crate) async fn run(
        self: Arc<Self>,
        mut state_updates: watch::Receiver<Arc<ControlState>>,
    ) {
        let mut running_build = None;
        let mut recent_states = VecDeque::<Arc<ControlState>>::new();

        loop {
            // Keep the latest state of each recent epoch (configuration version). A build uses them
            // to compute the changes since the versions that nodes may hold.
            let current = Arc::clone(&state_updates.borrow_and_update());
            recent_states.pop_back_if(|last| last.epoch == current.epoch);
            if recent_states.len() == RECENT_EPOCHS_MAX {
                recent_states.pop_front();
            }
            recent_states.push_back(Arc::clone(&current));

            // Publish the small updates, such as a node's removal, without waiting for a build.
            // `refresh_feeds` also picks the feed whose set is most out of date, if any.
            let feed_to_rebuild = self.refresh_feeds(&current);
            if running_build.is_none()
                && let Some(environment) = feed_to_rebuild
            {
                running_build =
                    Some(Box::pin(self.build_and_publish(environment, recent_states.clone())));
            }

            // Drive the build until it ends, the state changes or a node subscribes.
            let build_finished = async {
                match running_build.as_mut() {
                    Some(build) => build.await,
                    None => std::future::pending().await,
                }
            };
            tokio::select! {
                () = build_finished => running_build = None,
                changed = state_updates.changed() => if changed.is_err() { return },
                () = self.subscribed.notified() => {}
            }
        }
    }

    /// Builds the configuration set of `environment` for the newest of the `recent` states, and
    /// publishes it to the environment's nodes. `recent` has one state for each recent epoch
    /// (configuration version), oldest first.
    ///
    /// After a failure this only pauses, and the caller starts the build again.
    async fn build_and_publish(
        &self,
        environment: Option<EnvironmentName>,
        mut recent: VecDeque<Arc<ControlState>>,
    ) {
        let feed = self.feeds.lock().get(&environment).map(|feed| feed.borrow().clone());
        let ConfigFeed { set: published, is_idle, .. } = feed.unwrap_or_default();
        let Some(state) = recent.pop_back() else { return };

        // A feed is idle if it has had no subscribers, as on a new leader, and so has skipped
        // epochs that nodes may hold. Keep those states, so that they are built too and such nodes
        // get only the changes instead of a snapshot. An active feed needs none of them.
        let published_epoch = published.as_ref().map(|set| set.version().epoch);
        recent.retain(|missed| is_idle && Some(missed.epoch) > published_epoch);
        let is_scim_sync =
            published.as_ref().is_some_and(|set| has_scim_changes(set.state(), &state));

        let set = match self.spawn_build(environment.clone(), published, recent, state).await {
            Ok(set) => set,
            Err(error) => {
                tracing::error!(%error, "could not build a configuration; retrying");
                tokio::time::sleep(BUILD_RETRY_DELAY).await;
                return;
            }
        };
        if let Some(feed) = self.feeds.lock().get(&environment) {
            feed.send_modify(|feed| feed.replace_config_set(set, environment.as_ref()));
        }

        // An identity provider's sync (SCIM) changes one user per request. Pause, so that the next
        // set covers many of them.
        if is_scim_sync {
            self.pause_for_more_scim_changes().await;
        }
    }

    /// Builds the sets for the `missed` states and then for `latest`, each on the one before.
    fn spawn_build(
        &self,
        environment: Option<EnvironmentName>,
        mut previous: Option<Arc<ConfigSet>>,
        missed: VecDeque<Arc<ControlState>>,
        latest: Arc<ControlState>,
    ) -> tokio::task::JoinHandle<Arc<ConfigSet>> {
        // Encoding thousands of principals is slow, and Raft needs the runtime's threads.
        let keys = Arc::clone(&self.keys);
        tokio::task::spawn_blocking(move || {
            let environment = environment.as_ref();
            for state in missed {
                let set = ConfigSet::build(&keys, environment, state, previous.as_deref());
                previous = Some(Arc::new(set));
            }
            Arc::new(ConfigSet::build(&keys, environment, latest, previous.as_deref()))
        })
    }

    /// Pauses to collect several changes in one set, because SCIM changes one user per request.
    async fn pause_for_more_scim_changes(&self) {
        // The feeds take turns, so they share the pause.
        let feed_count = u32::try_from(self.feeds.lock().len()).unwrap_or(u32::MAX);
        tokio::time::sleep(SCIM_BATCHING_DELAY / feed_count.max(1)).await;
    }
}

/// Returns true if an identity provider has changed its SCIM directory since `before`.
fn has_scim_changes(before: &ControlState, now: &ControlState) -> bool {
    now.credentials.federation.providers.iter().any(|(name, provider)| {
        let then = before.credentials.federation.providers.get(name);
        then.is_some_and(|then| !then.directory.ptr_eq(&provider.directory))
    })
}

#[cfg(test)]
mod tests;
