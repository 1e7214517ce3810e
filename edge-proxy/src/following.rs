//! What the control plane says while the edge runs, and what the edge answers.

use std::sync::Arc;

use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio_util::sync::CancellationToken;
use writ_proto::node::{Followed, NodeCommand, NodeIdentity};

use crate::drain::Drain;
use crate::live;
use crate::sessions::Sessions;
use crate::shared_usage::{SharedUsage, TELL_EVERY};
use crate::states::Databases;

/// Passes on what the control plane says, for as long as the edge runs.
pub(crate) async fn keep_following(
    mut followed: Followed,
    identity: watch::Sender<Arc<NodeIdentity>>,
    databases: Arc<Databases>,
    sessions: Arc<Sessions>,
    drain: Arc<Drain>,
    usage: SharedUsage,
    shipping: CancellationToken,
) {
    let mut asked = JoinSet::new();
    let mut tell = tokio::time::interval(TELL_EVERY);
    loop {
        while asked.try_join_next().is_some() {}
        tokio::select! {
            _ = tell.tick() => {
                if let Some(report) = usage.report() {
                    followed.answers.usage(report);
                }
            }
            changed = followed.last_heard.changed() => {
                if changed.is_err() { return; }
                databases.heard(*followed.last_heard.borrow_and_update());
            }
            changed = followed.removed.changed() => {
                if changed.is_err() { return; }
                if let Some(removal) = *followed.removed.borrow_and_update() {
                    drain.leave(removal);
                    // The lake takes nothing from here any more: what is in the spool stays there.
                    shipping.cancel();
                }
            }
            changed = followed.identity.changed() => {
                if changed.is_err() { return; }
                identity.send_replace(Arc::clone(&followed.identity.borrow_and_update()));
            }
            command = followed.commands.recv() => match command {
                Some(NodeCommand::EndSessions(principal)) => sessions.revoke(&principal),
                Some(NodeCommand::Revoke(revocation)) => {
                    sessions.revoke_ahead(revocation, &|| databases.config());
                }
                Some(NodeCommand::ListSessions(ask)) => {
                    // Beside the loop: whoever is revoked meanwhile must not wait for it.
                    let (sessions, answers) = (Arc::clone(&sessions), followed.answers.clone());
                    asked.spawn(async move { answers.sessions(live::list(&sessions, ask).await) });
                }
                Some(NodeCommand::Drain(said)) => drain.follow(said),
                Some(NodeCommand::Usage(report)) => usage.hear(&report),
                Some(NodeCommand::Changes(changes)) => databases.may_run(changes),
                Some(NodeCommand::EndSession(order)) => {
                    followed.answers.ended(live::end(&sessions, order));
                }
                None => return,
            },
        }
    }
}
