//! The flows of sensitive data that are recorded for one database (E12).

use serde::{Deserialize, Serialize};
use writ_model::flow::{
    ColumnFlow, FlowStatus, RecordedFlow, is_deployment_source, is_same_column_name,
};
use writ_model::{ColumnRef, Epoch};

use crate::persistent_map::CopyOnWrite;

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
struct StoredFlow {
    flow: ColumnFlow,
    status: FlowStatus,
    /// The first epoch that has this status, or in which the flow was pending.
    since: Epoch,
    /// True while an override that is newer than the flow marks its target as harmless.
    is_overridden: bool,
}

impl StoredFlow {
    fn effective_status(&self) -> FlowStatus {
        if self.is_overridden { FlowStatus::Harmless } else { self.status }
    }

    fn has_target(&self, column: &ColumnRef) -> bool {
        let target = &self.flow.target;
        target.schema == column.schema
            && target.relation == column.relation
            && is_same_column_name(&target.column, &column.column)
    }
}

/// The recorded flows of one database, sorted by target and source. Each pair has one entry.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct RecordedFlows(CopyOnWrite<Vec<StoredFlow>>);

impl RecordedFlows {
    /// Returns the number of flows.
    #[must_use]
    pub fn count(&self) -> usize {
        self.0.len()
    }

    /// Returns the flows as edges get them.
    #[must_use]
    pub fn to_list(&self) -> Vec<RecordedFlow> {
        let recorded = |stored: &StoredFlow| RecordedFlow {
            flow: stored.flow.clone(),
            status: stored.effective_status(),
        };
        self.0.iter().map(recorded).collect()
    }

    /// Returns the flows that give their targets tags.
    pub fn tagging_flows(&self) -> impl Iterator<Item = &ColumnFlow> {
        let tagging = self.0.iter().filter(|it| it.effective_status() != FlowStatus::Harmless);
        tagging.map(|stored| &stored.flow)
    }

    /// Returns the flows that give `column` tags. A flow into all columns of the table is included.
    pub fn flows_tagging<'a>(
        &'a self,
        column: &'a ColumnRef,
    ) -> impl Iterator<Item = &'a ColumnFlow> {
        let table = (&column.schema, &column.relation);
        let start =
            self.0.partition_point(|it| (&it.flow.target.schema, &it.flow.target.relation) < table);

        let from_table = self.0.iter().skip(start);
        from_table
            .take_while(move |it| (&it.flow.target.schema, &it.flow.target.relation) == table)
            .filter(|it| it.effective_status() != FlowStatus::Harmless)
            .map(|stored| &stored.flow)
            .filter(|flow| flow.fills_column(&column.column))
    }

    /// Returns the status of the recorded flow that covers `flow`, or `None` if there is none.
    #[must_use]
    pub fn status_of(&self, flow: &ColumnFlow) -> Option<FlowStatus> {
        self.find_covering(flow).map(StoredFlow::effective_status)
    }

    /// Returns the epoch that all edges need before data may take `flows`, or `None` if none of them is pending.
    #[must_use]
    pub fn awaited_epoch(&self, flows: &[ColumnFlow]) -> Option<Epoch> {
        let stored = flows.iter().filter_map(|flow| self.find_covering(flow));
        stored.filter(|it| it.effective_status() == FlowStatus::Pending).map(|it| it.since).max()
    }

    pub(crate) fn has_pending_flow_through(&self, epoch: Epoch) -> bool {
        self.0.iter().any(|it| it.status == FlowStatus::Pending && it.since <= epoch)
    }

    /// Returns true if a lasting flow into `column` is recorded, whatever its status is.
    pub(crate) fn has_flow_into(&self, column: &ColumnRef) -> bool {
        self.0.iter().any(|it| it.has_target(column) && !is_deployment_source(&it.flow.source))
    }

    /// Returns true if marking `column` as harmless would end the effect of a flow.
    pub(crate) fn has_overridable_flow(&self, column: &ColumnRef) -> bool {
        self.0
            .iter()
            .any(|it| it.has_target(column) && it.effective_status() != FlowStatus::Harmless)
    }

    fn find_covering(&self, flow: &ColumnFlow) -> Option<&StoredFlow> {
        let index = self.search(flow).ok()?;
        self.0.get(index).filter(|stored| stored.flow.covers(flow))
    }

    fn search(&self, flow: &ColumnFlow) -> Result<usize, usize> {
        let pair = (&flow.target, &flow.source);
        self.0.binary_search_by(|it| (&it.flow.target, &it.flow.source).cmp(&pair))
    }

    /// Gives each of `flows` this status from `epoch` on. A known flow keeps its earlier tags.
    pub(crate) fn set_status(&mut self, flows: &[ColumnFlow], status: FlowStatus, epoch: Epoch) {
        for flow in flows {
            let mut stored =
                StoredFlow { flow: flow.clone(), status, since: epoch, is_overridden: false };
            match self.search(flow) {
                Ok(index) => {
                    let Some(known) = self.0.get_mut(index) else { continue };
                    stored.flow.tags.append(&mut known.flow.tags);
                    *known = stored;
                }
                Err(index) => self.0.insert(index, stored),
            }
        }
    }

    pub(crate) fn remove_from(&mut self, source: &ColumnRef) {
        self.0.retain(|stored| stored.flow.source != *source);
    }

    /// Puts the flows into force that were pending in `epoch`.
    pub(crate) fn confirm_through(&mut self, epoch: Epoch) {
        for stored in self.0.iter_mut() {
            if stored.status == FlowStatus::Pending && stored.since <= epoch {
                stored.status = FlowStatus::InForce;
            }
        }
    }

    /// Suspends the flows into `column`, which a person has marked as harmless.
    pub(crate) fn override_target(&mut self, column: &ColumnRef) {
        for stored in self.0.iter_mut().filter(|it| it.has_target(column)) {
            stored.is_overridden = true;
        }
    }

    /// Undoes [`Self::override_target`] in `epoch`. The flows are pending again, because edges have yet to learn that.
    pub(crate) fn restore_target(&mut self, column: &ColumnRef, epoch: Epoch) {
        for stored in self.0.iter_mut().filter(|it| it.is_overridden && it.has_target(column)) {
            stored.is_overridden = false;
            if stored.status != FlowStatus::Harmless {
                stored.status = FlowStatus::Pending;
                stored.since = epoch;
            }
        }
    }
}
