//! Serializes the lake's own parts of a plan for workers: cooperative joins, window accounting,
//! bounded functions and session settings. A statement therefore has the same limits and meaning on
//! a worker.

use std::sync::Arc;

use datafusion::common::{internal_datafusion_err, not_impl_err};
use datafusion::error::Result;
use datafusion::execution::session_state::{SessionState, SessionStateBuilder};
use datafusion::execution::{FunctionRegistry, TaskContext};
use datafusion::logical_expr::{LogicalPlan, ScalarUDF};
use datafusion::physical_plan::ExecutionPlan;
use datafusion::prelude::SessionConfig;
use datafusion_distributed::DistributedExt;
use datafusion_proto::physical_plan::{PhysicalExtensionCodec, PhysicalProtoConverterExtension};
use serde::{Deserialize, Serialize};
use tonic::codegen::http::{HeaderMap, HeaderValue};
use writ_lake_pg_dialect::error::wrap_external_error;
use writ_lake_pg_dialect::optimizer::physical::PropertyBarrier;
use writ_lake_pg_dialect::passthrough_exec::{ExecutionStrategy, PassthroughExec};
use writ_lake_pg_dialect::semi_join_dedup::SemiJoinDedup;

use crate::plan::cooperative_join::SlicedProbe;
use crate::plan::result_limits::FunctionSizeLimits;
use crate::plan::window_memory::{ReservedInput, YieldPerBatch};

/// The header that carries a plan's [`PlanSettings`] as JSON.
const SETTINGS_HEADER: &str = "writ-settings";

/// The session settings that a serialized plan does not contain.
#[derive(Debug, Serialize, Deserialize)]
pub struct PlanSettings {
    batch_rows: usize,
    /// The limits of the bounded functions, which are serialized only by name.
    bounds: FunctionSizeLimits,
}

impl PlanSettings {
    pub(super) fn from_plan(plan: &LogicalPlan, config: &SessionConfig) -> Result<Self> {
        Ok(Self { batch_rows: config.batch_size(), bounds: FunctionSizeLimits::from_plan(plan)? })
    }

    /// Configures a session to send these settings with each plan.
    pub(super) fn attach_to_session(
        &self,
        session: SessionStateBuilder,
    ) -> Result<SessionStateBuilder> {
        let json = serde_json::to_vec(self).map_err(wrap_external_error)?;
        let mut headers = HeaderMap::new();
        headers
            .insert(SETTINGS_HEADER, HeaderValue::from_bytes(&json).map_err(wrap_external_error)?);
        session
            .with_distributed_user_codec(PlanNodeCodec)
            .with_distributed_passthrough_headers(headers)
    }

    /// Reads the settings that came with a plan.
    pub fn from_headers(headers: &HeaderMap) -> Result<Self> {
        let json = headers.get(SETTINGS_HEADER).map(HeaderValue::as_bytes).unwrap_or_default();
        serde_json::from_slice(json).map_err(wrap_external_error)
    }

    /// Builds the session in which a worker decodes and runs the plan.
    pub fn build_worker_session(
        &self,
        mut session: SessionStateBuilder,
        functions: &[Arc<ScalarUDF>],
    ) -> Result<SessionState> {
        let config = session.config().take().unwrap_or_default();
        let config = config.with_batch_size(self.batch_rows.max(1));
        let mut state =
            session.with_config(config).with_distributed_user_codec(PlanNodeCodec).build();
        for function in self.bounds.wrap_udfs_with_size_limits(functions.iter().cloned()) {
            state.register_udf(function)?;
        }
        Ok(state)
    }
}

/// Encodes and decodes the lake's own plan nodes. Each is encoded as its name, followed by its
/// columns for the deduplication node.
#[derive(Debug)]
struct PlanNodeCodec;

impl PhysicalExtensionCodec for PlanNodeCodec {
    fn try_decode(
        &self,
        name: &[u8],
        inputs: &[Arc<dyn ExecutionPlan>],
        _: &TaskContext,
        _: &dyn PhysicalProtoConverterExtension,
    ) -> Result<Arc<dyn ExecutionPlan>> {
        let input =
            inputs.first().ok_or_else(|| internal_datafusion_err!("a plan node has no input"))?;
        if let Some(columns) = name.strip_prefix(SemiJoinDedup::NAME.as_bytes()) {
            return Ok(SemiJoinDedup(
                serde_json::from_slice(columns).map_err(wrap_external_error)?,
            )
            .wrap_plan(Arc::clone(input)));
        }

        Ok(match std::str::from_utf8(name) {
            Ok(ReservedInput::NAME) => ReservedInput.wrap_plan(Arc::clone(input)),
            Ok(YieldPerBatch::NAME) => YieldPerBatch.wrap_plan(Arc::clone(input)),
            Ok(PropertyBarrier::NAME) => PropertyBarrier.wrap_plan(Arc::clone(input)),
            Ok(SlicedProbe::NAME) => SlicedProbe.wrap_plan(Arc::clone(input)),
            _ => return not_impl_err!("a worker is older than its lake; upgrade the workers"),
        })
    }

    fn try_encode(
        &self,
        node: Arc<dyn ExecutionPlan>,
        name: &mut Vec<u8>,
        _: &dyn PhysicalProtoConverterExtension,
    ) -> Result<()> {
        if [
            SlicedProbe::NAME,
            PropertyBarrier::NAME,
            ReservedInput::NAME,
            SemiJoinDedup::NAME,
            YieldPerBatch::NAME,
        ]
        .contains(&node.name())
        {
            name.extend(node.name().bytes());
            let thinned = node.downcast_ref::<PassthroughExec<SemiJoinDedup>>();
            thinned.map_or(Ok(()), |it| {
                serde_json::to_writer(name, &it.strategy.0).map_err(wrap_external_error)
            })
        } else {
            not_impl_err!("{} on a worker", node.name())
        }
    }
}
