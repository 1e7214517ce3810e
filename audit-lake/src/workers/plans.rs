//! What of a plan is the lake's own, on its way to a worker: paced joins, counted windows, bounded functions and the session's settings. A statement has the
//! same limits and the same meaning there.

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

use crate::around::{Around, Way};
use crate::bounded::Bounds;
use crate::dialect::fault::external;
use crate::dialect::optimizer::physical::Opaque;
use crate::paced::Paced;
use crate::thinned::Thinned;
use crate::windows::{Gathered, Turns};

/// Has the [`Settings`] of a plan, as JSON.
const SETTINGS_HEADER: &str = "writ-settings";

/// What a plan does not say itself.
#[derive(Debug, Serialize, Deserialize)]
pub(super) struct Settings {
    rows_at_once: usize,
    /// Functions travel by their names alone.
    bounds: Bounds,
}

impl Settings {
    pub(super) fn of(plan: &LogicalPlan, config: &SessionConfig) -> Result<Self> {
        Ok(Self { rows_at_once: config.batch_size(), bounds: Bounds::of(plan)? })
    }

    /// Has a session say them with each plan.
    pub(super) fn send(&self, session: SessionStateBuilder) -> Result<SessionStateBuilder> {
        let said = serde_json::to_vec(self).map_err(external)?;
        let mut headers = HeaderMap::new();
        headers.insert(SETTINGS_HEADER, HeaderValue::from_bytes(&said).map_err(external)?);
        session.with_distributed_user_codec(Codec).with_distributed_passthrough_headers(headers)
    }

    /// Those that came with a plan.
    pub(super) fn received(headers: &HeaderMap) -> Result<Self> {
        let said = headers.get(SETTINGS_HEADER).map(HeaderValue::as_bytes).unwrap_or_default();
        serde_json::from_slice(said).map_err(external)
    }

    /// The session that a worker reads and runs the plan in.
    pub(super) fn session(
        &self,
        mut session: SessionStateBuilder,
        functions: &[Arc<ScalarUDF>],
    ) -> Result<SessionState> {
        let config = session.config().take().unwrap_or_default();
        let config = config.with_batch_size(self.rows_at_once.max(1));
        let mut state = session.with_config(config).with_distributed_user_codec(Codec).build();
        for function in self.bounds.around(functions.iter().cloned()) {
            state.register_udf(function)?;
        }
        Ok(state)
    }
}

/// Writes and reads the steps of plans that the library does not know. Beside their input they have a name, and one has columns behind that.
#[derive(Debug)]
struct Codec;

impl PhysicalExtensionCodec for Codec {
    fn try_decode(
        &self,
        name: &[u8],
        inputs: &[Arc<dyn ExecutionPlan>],
        _: &TaskContext,
        _: &dyn PhysicalProtoConverterExtension,
    ) -> Result<Arc<dyn ExecutionPlan>> {
        let input =
            inputs.first().ok_or_else(|| internal_datafusion_err!("a step without input"))?;
        if let Some(columns) = name.strip_prefix(Thinned::NAME.as_bytes()) {
            return Ok(Thinned(serde_json::from_slice(columns).map_err(external)?)
                .around(Arc::clone(input)));
        }
        Ok(match std::str::from_utf8(name) {
            Ok(Gathered::NAME) => Gathered.around(Arc::clone(input)),
            Ok(Turns::NAME) => Turns.around(Arc::clone(input)),
            Ok(Opaque::NAME) => Opaque.around(Arc::clone(input)),
            Ok(Paced::NAME) => Paced.around(Arc::clone(input)),
            _ => return not_impl_err!("a worker is older than its lake; upgrade the workers"),
        })
    }

    fn try_encode(
        &self,
        node: Arc<dyn ExecutionPlan>,
        name: &mut Vec<u8>,
        _: &dyn PhysicalProtoConverterExtension,
    ) -> Result<()> {
        if [Paced::NAME, Opaque::NAME, Gathered::NAME, Thinned::NAME, Turns::NAME]
            .contains(&node.name())
        {
            name.extend(node.name().bytes());
            let thinned = node.downcast_ref::<Around<Thinned>>();
            thinned.map_or(Ok(()), |it| serde_json::to_writer(name, &it.way.0).map_err(external))
        } else {
            not_impl_err!("{} on a worker", node.name())
        }
    }
}
