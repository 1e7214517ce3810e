//! Records flows of sensitive data, and answers once every edge masks their targets (E12). Also tells the edges what a
//! run has read.

use std::time::{Duration, Instant};

use futures::future::try_join_all;
use tonic::Status;
use writ_control_core::databases::DatabaseCommand;
use writ_control_core::{ActorName, Command, ControlState, NodeKind};
use writ_model::config::StaleConfigAction;
use writ_model::flow::{ColumnFlow, RUN_CONTACT_AGE_MAX};
use writ_model::{DatabaseName, DelegationId, EdgeId, EnvironmentName, Epoch, Timestamp};
use writ_proto::v1;
use writ_proto::v1::control_to_edge::Message as ToEdge;

use crate::auth::nodes::CallingNode;
use crate::convert::{parse_id, to_model, to_status};
use crate::fleet::FleetTracker;
use crate::fleet::edge_connections::EdgeConnections;
use crate::leader::LeaderHandle;

/// The longest wait for the edges to apply new tags.
const EDGE_WAIT_MAX: Duration = Duration::from_secs(5);
/// The interval at which their acknowledgements are checked. A statement waits meanwhile.
const POLL_INTERVAL: Duration = Duration::from_millis(2);

/// Handles the `PublishFlows` call of one edge.
pub(super) struct FlowPublisher<'a> {
    pub(super) leader: &'a LeaderHandle,
    pub(super) fleet: &'a FleetTracker,
    pub(super) connections: &'a EdgeConnections,
    pub(super) caller: CallingNode,
}

impl FlowPublisher<'_> {
    /// Records the flows of `request`, and waits until data may take them.
    ///
    /// If an edge does not confirm in time, the flows stay pending, and the next attempt waits for that edge again.
    pub(super) async fn publish(&self, request: v1::PublishFlowsRequest) -> Result<(), Status> {
        let v1::PublishFlowsRequest { database, flows, principal, are_decided, reading_run } =
            request;
        if !reading_run.is_empty() {
            self.share_run_usage(&parse_id("run", &reading_run)?).await?;
        }
        if flows.is_empty() {
            return Ok(());
        }

        let deadline = Instant::now() + EDGE_WAIT_MAX;
        let database: DatabaseName = parse_id("database", &database)?;
        let principal = parse_id("principal", &principal)?;
        let flows: Vec<ColumnFlow> = flows.into_iter().map(to_model).collect::<Result<_, _>>()?;

        // Only an approver's decision records a flow into an existing column.
        if !are_decided {
            let database = database.clone();
            let record = DatabaseCommand::RecordFlows { database, flows: flows.clone(), principal };
            self.submit(ActorName::Node(self.caller.name.clone()), record).await?;
        }

        let state = self.leader.state();
        let environment = self.caller.enrolled.environment.as_ref();
        let found = environment.and_then(|it| state.database_in_environment(it, &database));
        let (key, entry) = found.ok_or_else(|| Status::not_found("the database was removed"))?;
        let recorded =
            state.classifications.get(&key).map(|it| it.flows.clone()).unwrap_or_default();
        if flows.iter().any(|flow| recorded.status_of(flow).is_none()) {
            return Err(Status::failed_precondition("the copy has not been decided"));
        }

        if let Some(through) = recorded.awaited_epoch(&flows) {
            self.wait_for_all_edges(&entry.environment, through, deadline).await?;
            let confirm = DatabaseCommand::ConfirmFlows { database: key, through };
            self.submit(ActorName::System, confirm).await?;
        }

        // The caller decides its statement again, and should do that under the new configuration.
        let latest = self.leader.state().epoch;
        while !self.fleet.has_applied_epoch(&self.caller.name, latest) && Instant::now() < deadline
        {
            tokio::time::sleep(POLL_INTERVAL).await;
        }
        Ok(())
    }

    /// Waits until every connected edge has saved what `run` has read and created, through whichever edge.
    ///
    /// An edge that is down gets those counts when it connects. It is awaited only until it refuses the writes of runs.
    async fn share_run_usage(&self, run: &DelegationId) -> Result<(), Status> {
        let Some(environment) = &self.caller.enrolled.environment else {
            return Err(Status::permission_denied("only an edge serves runs"));
        };
        let state = self.leader.state();
        let nodes = state.nodes.iter().filter(|(_, node)| {
            node.kind == NodeKind::Edge && node.environment.as_ref() == Some(environment)
        });
        let edges: Vec<&EdgeId> = nodes.map(|(name, _)| name).collect();

        // The first round collects the counts, and the second distributes them.
        let deadline = Instant::now() + EDGE_WAIT_MAX;
        for _ in 0..2 {
            let usage = self.fleet.usage_of_run(environment, run.as_str());
            let request = v1::RunUsage { number: 0, run: run.to_string(), usage: Some(usage) };
            let exchanges = edges.iter().map(|edge| self.exchange_usage(edge, &request, deadline));
            try_join_all(exchanges).await?;
        }

        let counts = self.fleet.usage_of_run(environment, run.as_str()).counts;
        if !counts.iter().any(|count| DelegationId::is_tag_read_counter(&count.rule)) {
            return Err(Status::failed_precondition(
                "the edge has too many budget counters to share another; use fewer budget rules",
            ));
        }
        Ok(())
    }

    async fn exchange_usage(
        &self,
        edge: &EdgeId,
        request: &v1::RunUsage,
        deadline: Instant,
    ) -> Result<(), Status> {
        let make_query = |number| ToEdge::RunUsage(v1::RunUsage { number, ..request.clone() });
        let serving_time = Duration::from_millis(RUN_CONTACT_AGE_MAX.0);

        loop {
            // The caller has the new counts, so it must answer.
            let must_answer = *edge == self.caller.name || self.connections.is_connected(edge);
            if !must_answer && !self.connections.may_be_lost_within(edge, serving_time) {
                return Ok(());
            }

            if self.connections.query_edge(edge, make_query).await.problem.is_empty() {
                return Ok(());
            }
            if must_answer && Instant::now() >= deadline {
                return Err(Status::failed_precondition(format!(
                    "the edge {edge} has not confirmed it; restart that edge, or stop it"
                )));
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }

    async fn submit(&self, actor: ActorName, command: DatabaseCommand) -> Result<(), Status> {
        let outcome = self.leader.submit(actor, Command::Databases(command)).await;
        outcome.map(drop).map_err(|error| to_status(&error))
    }

    async fn wait_for_all_edges(
        &self,
        environment: &EnvironmentName,
        epoch: Epoch,
        deadline: Instant,
    ) -> Result<(), Status> {
        while let Some(edge) = self.find_edge_behind(environment, epoch) {
            if Instant::now() >= deadline {
                return Err(Status::failed_precondition(format!(
                    "the edge {edge} has not confirmed them; start it, or remove it with `writ edges remove {edge}`"
                )));
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
        Ok(())
    }

    /// Returns an edge of `environment` that may serve statements under a configuration that is older than `epoch`.
    fn find_edge_behind(&self, environment: &EnvironmentName, epoch: Epoch) -> Option<EdgeId> {
        let state = self.leader.state();
        let connected = self.fleet.connected_nodes();

        for (name, node) in state.nodes.iter() {
            if node.kind != NodeKind::Edge || node.environment.as_ref() != Some(environment) {
                continue;
            }
            let has_stopped_serving = !connected.contains(name)
                && refuses_for_staleness(&state, environment, name, self.leader.log_time());
            if !has_stopped_serving && !self.fleet.has_applied_epoch(name, epoch) {
                return Some(name.clone());
            }
        }
        None
    }
}

/// Returns true if an edge has been silent for so long that its environment makes it refuse every statement.
fn refuses_for_staleness(
    state: &ControlState,
    environment: &EnvironmentName,
    edge: &EdgeId,
    now: Timestamp,
) -> bool {
    let Some(rules) = state.environments.get(environment) else { return false };
    let Some(reported_at) = state.log.notifications.silent_edges.get(edge) else { return false };
    rules.when_stale == StaleConfigAction::Refuse && now.since(*reported_at) > rules.staleness_max
}
