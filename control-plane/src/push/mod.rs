//! What nodes are told: made once for each environment, beside the threads that serve, and only where something is new for its nodes.

use std::collections::{HashMap, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::{Notify, watch};
use writ_control_core::{Approval, Departures, Node, State, Table};
use writ_model::{ApprovalId, EdgeId, EnvironmentName};
use writ_proto::store::{Proven, StoreError, proven};
use writ_proto::v1;

use crate::convert;
use crate::keys::Keys;

pub(crate) mod frames;
mod set;

pub(crate) use set::{Mark, Set};

/// How long after a set could not be made that is tried again.
const MAKE_AGAIN_AFTER: Duration = Duration::from_secs(1);
/// Of so many epochs the state is kept. A node that begins to lead has told nobody anything, and its edges hold one of the last few: they
/// get what they lack, and not everything.
const RECENT_EPOCHS_MAX: usize = 8;

/// What the nodes of one environment are told now.
#[derive(Clone, Default)]
pub(crate) struct Feed {
    /// Their configuration; `None`: it is being made.
    pub(crate) set: Option<Arc<Set>>,
    /// The changes that were approved before they run.
    pub(crate) changes: Arc<v1::ApprovedChanges>,
    /// What the last look was at, to see what is new.
    nodes: Table<EdgeId, Node>,
    approvals: Table<ApprovalId, Approval>,
    departures: Departures,
    /// Whether the set names other nodes than there are.
    outdated: bool,
    /// Whether nobody listened since the set was made.
    unheard: bool,
}

/// What a node is told of itself, and what others are told of it.
type Known<'a> = (&'a EdgeId, Option<[u8; 32]>, Option<&'a writ_control_core::NodeDrain>);

fn known<'a>(
    nodes: &'a Table<EdgeId, Node>,
    environment: Option<&EnvironmentName>,
) -> impl Iterator<Item = Known<'a>> {
    let here = move |(_, node): &(&EdgeId, &Node)| node.environment.as_ref() == environment;
    let known = |(name, node): (&'a EdgeId, &'a Node)| {
        (name, node.key.map(|key| key.0), node.drain.as_ref())
    };
    nodes.iter().filter(here).map(known)
}

impl Feed {
    /// Looks at what costs nothing. Whether the environment's nodes have to hear of it: of a vote they do not, nor that another one
    /// renewed its certificate.
    fn look(&mut self, state: &State, environment: Option<&EnvironmentName>) -> bool {
        let mut is_news = false;
        if !self.nodes.is_same(&state.nodes) {
            is_news |= !known(&self.nodes, environment).eq(known(&state.nodes, environment));
            let told = State::peers(&self.nodes, environment);
            self.outdated |= !told.eq(State::peers(&state.nodes, environment));
            self.nodes = state.nodes.clone();
        }
        if !self.departures.is_same(&state.departures) {
            self.outdated |= State::told_departures(&self.departures)
                != State::told_departures(&state.departures);
            self.departures = state.departures.clone();
        }
        if !self.approvals.is_same(&state.approvals) {
            if let Some(environment) = environment {
                let changes = state.approved_changes(environment).map(convert::wire_change);
                let changes = v1::ApprovedChanges { changes: changes.collect() };
                if *self.changes != changes {
                    self.changes = Arc::new(changes);
                    is_news = true;
                }
            }
            self.approvals = state.approvals.clone();
        }
        is_news
    }

    fn put(&mut self, set: Arc<Set>, environment: Option<&EnvironmentName>) {
        let named = State::peers(&set.state().nodes, environment);
        self.outdated = !named.eq(State::peers(&self.nodes, environment))
            || State::told_departures(&set.state().departures)
                != State::told_departures(&self.departures);
        (self.set, self.unheard) = (Some(set), false);
    }

    fn is_outdated(&self, state: &State) -> bool {
        self.outdated || self.set.as_ref().is_none_or(|set| set.mark().epoch != state.epoch)
    }
}

/// Tells every node of an environment the same.
pub(crate) struct Publisher {
    keys: Arc<Keys>,
    feeds: Mutex<HashMap<Option<EnvironmentName>, watch::Sender<Feed>>>,
    /// Somebody listens.
    joined: Notify,
}

impl Publisher {
    pub(crate) fn new(keys: Arc<Keys>) -> Self {
        Self { keys, feeds: Mutex::default(), joined: Notify::new() }
    }

    /// The set that a node proves to hold; only what was signed here is a proof.
    pub(crate) fn proven(&self, held: &v1::SignedEpoch) -> Result<Proven, StoreError> {
        let signer = &self.keys.config;
        proven(held, &signer.id, &signer.public())
    }

    /// What the nodes of `environment` are told (`None`: lakes), now and whenever there is news for them.
    pub(crate) fn subscribe(&self, environment: Option<&EnvironmentName>) -> watch::Receiver<Feed> {
        let mut feeds = self.feeds.lock();
        let feed = feeds
            .entry(environment.cloned())
            .or_insert_with(|| watch::Sender::new(Feed::default()));
        if feed.receiver_count() == 0 {
            feed.send_modify(|feed| feed.unheard = true);
        }
        let feed = feed.subscribe();
        self.joined.notify_one();
        feed
    }

    /// Tells what is known at once, and finds the environment whose set is the oldest that has to be made.
    fn look(&self, state: &State) -> Option<Option<EnvironmentName>> {
        let feeds = self.feeds.lock();
        // Where nobody listens, one set after a while is as good as all of them.
        let heard = feeds.iter().filter(|(_, feed)| feed.receiver_count() > 0);
        let outdated = heard.filter_map(|(environment, feed)| {
            feed.send_if_modified(|feed| feed.look(state, environment.as_ref()));
            let feed = feed.borrow();
            let epoch = feed.set.as_ref().map(|set| set.mark().epoch);
            feed.is_outdated(state).then_some((epoch, environment))
        });
        // All are looked at, also behind the one that is found.
        let oldest = outdated.min_by_key(|(epoch, _)| *epoch);
        oldest.map(|(_, environment)| environment.clone())
    }

    /// Runs for as long as there is a state to tell of.
    pub(crate) async fn run(self: Arc<Self>, mut state: watch::Receiver<Arc<State>>) {
        let (mut making, mut recent) = (None, VecDeque::<Arc<State>>::new());
        loop {
            let now = Arc::clone(&state.borrow_and_update());
            recent.pop_back_if(|last| last.epoch == now.epoch);
            if recent.len() == RECENT_EPOCHS_MAX {
                recent.pop_front();
            }
            recent.push_back(Arc::clone(&now));
            let outdated = self.look(&now);
            // One at a time: what comes meanwhile is in the next one, and nobody waits for a set to hear that a node is out.
            if making.is_none()
                && let Some(environment) = outdated
            {
                making = Some(Box::pin(self.make(environment, recent.clone())));
            }
            let made = async {
                match making.as_mut() {
                    Some(making) => making.await,
                    None => std::future::pending().await,
                }
            };
            tokio::select! {
                () = made => making = None,
                changed = state.changed() => if changed.is_err() { return },
                () = self.joined.notified() => {}
            }
        }
    }

    /// Makes the set of the last of the `recent` states.
    async fn make(&self, environment: Option<EnvironmentName>, mut recent: VecDeque<Arc<State>>) {
        let feed = self.feeds.lock().get(&environment).map(|feed| feed.borrow().clone());
        let Feed { set: before, unheard, .. } = feed.unwrap_or_default();
        let Some(state) = recent.pop_back() else { return };
        let made = before.as_ref().map(|set| set.mark().epoch);
        recent.retain(|missed| unheard && Some(missed.epoch) > made);
        let (keys, of) = (Arc::clone(&self.keys), environment.clone());
        // Thousands of people take a while, and Raft needs the runtime's threads.
        let make = move || {
            let next = |before: Option<Arc<Set>>, state| {
                Arc::new(Set::make(&keys, of.as_ref(), state, before.as_deref()))
            };
            next(
                recent.into_iter().fold(before, |before, missed| Some(next(before, missed))),
                state,
            )
        };
        let set = match tokio::task::spawn_blocking(make).await {
            Ok(set) => set,
            Err(error) => {
                tracing::error!(%error, "a configuration could not be made; trying again");
                return tokio::time::sleep(MAKE_AGAIN_AFTER).await;
            }
        };
        if let Some(feed) = self.feeds.lock().get(&environment) {
            feed.send_modify(|feed| feed.put(set, environment.as_ref()));
        }
    }
}

#[cfg(test)]
mod tests;
