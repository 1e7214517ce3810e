//! Applies the events that raise, repeat and close alerts.

use crate::event::{Event, EventEnvelope};
use crate::types::monitoring::MonitoringState;
use crate::types::monitoring::alerts::{Alert, AlertClosure};

/// The number of closed alerts that the state keeps. The log has all of them.
const CLOSED_KEPT_MAX: usize = 500;

/// Applies an event that raises, repeats or closes an alert. Any other event changes nothing.
pub(super) fn evolve(state: &mut MonitoringState, envelope: &EventEnvelope) {
    let by = envelope.actor.clone();
    let at = envelope.at;

    match envelope.event.clone() {
        Event::AlertRaised { number, source, finding } => {
            let alert = Alert { number, source, finding: *finding, raised_at: at, closed: None };
            state.alerts.insert_mut(number, alert);
            state.last_alert = number;
        }
        Event::AlertRepeated { number, finding } => {
            if let Some(alert) = state.alerts.get_mut(&number) {
                alert.finding.merge(&finding);
            }
        }
        Event::AlertClosed { number, reason } => {
            if let Some(alert) = state.alerts.get_mut(&number) {
                alert.closed = Some(AlertClosure { by, at, reason });
            }

            // Only a limited number of closed alerts is kept. The one that was closed first goes.
            let mut closed = Vec::new();
            for alert in state.alerts.values() {
                if let Some(closure) = &alert.closed {
                    closed.push((closure.at, alert.number));
                }
            }
            if closed.len() > CLOSED_KEPT_MAX
                && let Some((_, oldest_number)) = closed.iter().min()
            {
                state.alerts.remove_mut(oldest_number);
            }
        }
        _ => {}
    }
}
