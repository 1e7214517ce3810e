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

    /// Returns policy's decision on the SQL `text`. If a rule depends on how many rows the
    /// statement affects, the query planner is first asked for an estimate.
    ///
    /// Returns `None` while that estimate or a reload of the catalog is pending. The caller must
    /// then try again after the next event.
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

        // If the reload after this session's DDL has failed, names would resolve to outdated
        // definitions. Refuse this statement, unless it uses no names. Resetting the state lets the
        // next one try again.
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

        // A refusal may be due to an outdated catalog, for example if a table is new. In that case,
        // reload the catalog and decide again later.
        let reload =
            freshness.reload_catalog_to_retry_refusal(text, &decision, &protocol.replies, cx);
        if let Some(reload) = reload {
            // A session with uncommitted DDL must read the catalog on its own connection.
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
    /// Supplies the planner's row estimate for a statement whose `decision` needs one.
    ///
    /// If a recent estimate for the same SQL `text` is stored, returns a new decision that uses it.
    /// Otherwise requests an estimate and returns `None`, and the caller tries again once it
    /// arrives.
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
        // An estimate for the original SQL could reveal masked values through the decision. The
        // planner therefore gets the SQL as rewritten for masking (E3).
        cx.out.effects.push(Effect::Estimate {
            search_path: gate.names().search_path.clone(),
            text: String::from_utf8_lossy(decision.sql_to_send()).into_owned(),
            parameters: decision.facts.parameters,
        });
        None
    }
}
