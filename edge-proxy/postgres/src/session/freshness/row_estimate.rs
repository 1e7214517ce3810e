//! Gets the planner's row estimate for rules that need it.
//!
//! The statement waits while the edge asks the planner over a separate connection, and is then
//! decided with the estimate. The planner never sees a statement that policy denies without the
//! estimate (E1).

use std::sync::Arc;

use writ_model::{DurationMs, Timestamp, sqlstate};

use crate::gate::{Gate, PostgresDecision};
use crate::outbox::Effect;
use crate::session::freshness::probe::resolves_no_names;
use crate::session::freshness::{CatalogReload, CatalogReloadState, FreshnessTracker};
use crate::session::{Session, StepContext};

/// How long an estimate is reused for SQL that is decided repeatedly, such as a held statement.
const ESTIMATE_AGE_MAX: DurationMs = DurationMs::from_seconds(10);

/// A request for a row estimate.
#[derive(Debug)]
pub(crate) struct PlannerEstimate {
    text: Box<[u8]>,
    requested_at: Timestamp,
    state: EstimateState,
}

#[derive(Debug)]
enum EstimateState {
    Awaited,
    Rows(Option<u64>),
}

impl<G: Gate> Session<G> {
    /// Delivers the planner's row estimate, or `None` if it has none. Call [`Session::on_client_bytes`]
    /// afterwards.
    pub fn on_estimate(&mut self, rows: Option<u64>) {
        if let Some(estimate) = &mut self.freshness.estimate
            && matches!(estimate.state, EstimateState::Awaited)
        {
            estimate.state = EstimateState::Rows(rows);
        }
    }

    /// Decides `text`, with the planner's estimate if a rule needs it. Returns `None` if the
    /// decision is pending.
    pub(crate) fn decide_with_estimate(
        &mut self,
        text: &[u8],
        cx: &mut StepContext<'_>,
    ) -> Option<Arc<PostgresDecision>> {
        let Session { gate, protocol, freshness, .. } = self;
        if let Some(estimate) = &freshness.estimate
            && matches!(estimate.state, EstimateState::Awaited)
        {
            return None;
        }
        let decision = gate.decide(text, cx.now);

        // After a failed reload, the catalog lacks this session's DDL and cannot resolve names.
        if freshness.reload == CatalogReloadState::Failed {
            freshness.reload = CatalogReloadState::Done;
            let allows_lock_statement = false;
            if !resolves_no_names(&decision.facts, allows_lock_statement) {
                return Some(gate.refuse(
                    sqlstate::UNAVAILABLE,
                    "the database's catalog could not be read after this session ran DDL",
                    "retry; if the problem persists, contact the database's owner",
                ));
            }
        }

        // If a newer catalog could change a refusal, the statement waits for a reload.
        let reload =
            freshness.reload_catalog_to_retry_refusal(text, &decision, &protocol.replies, cx);
        if let Some(reload) = reload {
            if reload == CatalogReload::NeedsProbe {
                let _ = self.refresh_names_and_catalog(None, cx);
            }
            return None;
        }

        if !gate.needs_estimate(&decision) {
            return Some(decision);
        }

        freshness.reuse_or_request_estimate(text, &decision, gate, cx)
    }
}

impl FreshnessTracker {
    /// Decides `text` again with a recent estimate for the same SQL. If there is none, asks the
    /// planner and returns `None`.
    #[inline]
    fn reuse_or_request_estimate(
        &mut self,
        text: &[u8],
        decision: &PostgresDecision,
        gate: &mut impl Gate,
        cx: &mut StepContext<'_>,
    ) -> Option<Arc<PostgresDecision>> {
        if let Some(estimate) = &self.estimate
            && let EstimateState::Rows(rows) = &estimate.state
            && *estimate.text == *text
            && cx.now.since(estimate.requested_at) <= ESTIMATE_AGE_MAX
        {
            return Some(gate.decide_with_estimate(text, *rows, cx.now));
        }

        self.estimate = Some(PlannerEstimate {
            text: text.into(),
            requested_at: cx.now,
            state: EstimateState::Awaited,
        });
        // The planner gets the rewritten SQL, so that the decision cannot leak masked values (E3).
        cx.out.effects.push(Effect::Estimate {
            search_path: gate.names().search_path.clone(),
            text: String::from_utf8_lossy(decision.sql_to_send()).into_owned(),
            parameters: decision.facts.parameters,
        });
        None
    }
}
