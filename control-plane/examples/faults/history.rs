//! Checks the replies that clients received against the log.

use std::collections::BTreeMap;
use std::time::Duration;

/// A successful request, with the times of the request and the reply relative to the start of the
/// run.
#[derive(Debug, Clone)]
pub(crate) struct Told {
    /// The user that was added, or `None` for a read.
    pub(crate) added: Option<String>,
    pub(crate) sent_at: Duration,
    pub(crate) answered_at: Duration,
    /// The last event number in the reply.
    pub(crate) event: u64,
    pub(crate) epoch: u64,
}

/// Returns the consistency violations in `history`. `log` maps each user to the events that added
/// it.
pub(crate) fn find_violations(history: &[Told], log: &BTreeMap<String, Vec<u64>>) -> Vec<String> {
    let mut faults = Vec::new();
    for reply in history {
        let Some(added) = &reply.added else { continue };
        match log.get(added).map(Vec::as_slice) {
            Some([event]) if *event == reply.event => {}
            Some(events) => {
                faults.push(format!("{added} is event {} and not {events:?}", reply.event))
            }
            None => faults
                .push(format!("{added} was acknowledged as event {} and is lost", reply.event)),
        }
    }

    // A request sent after a reply was received must see at least that reply's event and epoch.
    let mut by_heard: Vec<&Told> = history.iter().collect();
    by_heard.sort_by_key(|reply| reply.answered_at);
    let mut by_asked = by_heard.clone();
    by_asked.sort_by_key(|reply| reply.sent_at);

    let mut event = 0;
    let mut epoch = 0;
    let mut heard = by_heard.into_iter().peekable();
    for reply in by_asked {
        while let Some(before) = heard.next_if(|before| before.answered_at < reply.sent_at) {
            event = event.max(before.event);
            epoch = epoch.max(before.epoch);
        }
        if reply.event < event || reply.epoch < epoch {
            faults.push(format!(
                "event {event} and epoch {epoch} were known before {reply:?} was asked"
            ));
        }
    }

    faults
}
