//! Counts the rows and bytes that a session has received, for audit records, budgets and cursor
//! limits.

use std::collections::BTreeMap;
use std::sync::Arc;

use writ_model::facts::CursorUse;
use writ_model::{Limits, StatementFacts, Timestamp};

use crate::decision::EngineDecision;
use crate::metering::meter::{MeterStage, StatementMeter, returns_rows};
use crate::metering::row_limit::{LimitedStatement, RowCheck, RowLimit};
use crate::recording::RunningStatement;
use crate::usage::Budgets;

/// The limits of one cursor or portal, and the rows and bytes fetched from it so far.
#[derive(Debug, Clone, Default)]
struct CursorMeter {
    limits: Limits,
    rows: u64,
    bytes: u64,
    with_hold: bool,
}

/// The usage counters of one session.
#[derive(Debug, Default)]
pub struct SessionUsage<S> {
    /// The meter of the running statement, if it has limits.
    pub meter: Option<Box<StatementMeter<S>>>,
    /// Cursors and portals with limits.
    cursors: BTreeMap<Box<[u8]>, CursorMeter>,
    /// True while the edge's own cancel request is in flight.
    pub is_cancelling: bool,
    /// True if rows are counted because a rule depends on usage over time.
    pub is_counting: bool,
    /// True for a user's dump tool, until it runs a statement that may write.
    pub(crate) is_dump: bool,
    /// The rows sent to the client while `is_counting` was true.
    pub rows_seen: u64,
    rows_charged: u64,
    bytes_charged: u64,
    /// The bytes sent to the client.
    pub bytes_to_client: u64,
    /// The part of `bytes_to_client` that is already in earlier statements' records.
    bytes_recorded: u64,
}

impl<S: Default> SessionUsage<S> {
    /// Returns true if a metered statement or a cancel request must finish before anything else is
    /// forwarded.
    #[inline]
    pub fn must_run_alone(&self) -> bool {
        self.meter.is_some() || self.is_cancelling
    }

    /// Returns true if statement `number` has a meter.
    #[inline]
    pub fn is_metering(&self, number: u64) -> bool {
        self.meter.as_ref().is_some_and(|meter| meter.number == number)
    }

    /// Returns true if output must be charged as it is forwarded, because its budget is shared with
    /// other sessions.
    #[inline]
    pub fn must_charge_eagerly(&self) -> bool {
        self.meter.as_ref().is_some_and(|meter| !meter.limits.budgets.is_empty())
    }

    /// Returns the bytes sent to the client since the previous statement ended.
    #[inline]
    pub(crate) fn take_sent_byte_count(&mut self) -> u64 {
        let bytes = self.bytes_to_client.saturating_sub(self.bytes_recorded);
        self.bytes_recorded = self.bytes_to_client;
        bytes
    }

    /// Returns the number of rows forwarded if statement `number` was ended for exceeding a limit.
    #[inline]
    pub(crate) fn rows_before_cutoff(&self, number: u64) -> Option<u64> {
        let meter = self.meter.as_ref().filter(|meter| meter.number == number)?;
        (meter.stage != MeterStage::Counting).then_some(meter.rows)
    }

    /// Returns true if a budget has ended statement `number` midway.
    #[inline]
    pub(crate) fn has_exhausted_budget(&self, number: u64) -> bool {
        self.meter
            .as_ref()
            .is_some_and(|meter| meter.number == number && meter.has_exhausted_budget)
    }

    /// Returns the measured rows of statement `number` for its audit record.
    #[inline]
    pub(crate) fn recorded_counts(&self, number: u64) -> Option<String> {
        self.meter.as_ref().filter(|meter| meter.number == number)?.recorded_counts()
    }

    /// Stops metering statement `number`, and adds its counts to its cursors.
    #[inline]
    pub(crate) fn end_meter(&mut self, number: u64) {
        if !self.is_metering(number) {
            return;
        }
        let Some(meter) = self.meter.take() else { return };
        for name in &meter.cursors {
            if let Some(cursor) = self.cursors.get_mut(name) {
                cursor.rows = cursor.rows.saturating_add(meter.rows);
                cursor.bytes = cursor.bytes.saturating_add(meter.bytes);
            }
        }
    }

    /// Starts tracking a cursor or portal that has limits. Reopening it without closing it keeps
    /// its counts, because the edge does not track whether that succeeds.
    #[inline]
    pub fn open_cursor(&mut self, name: &[u8], limits: &Limits, hold: bool) {
        if !limits.needs_output_counting() {
            return;
        }
        let cursor = self.cursors.entry(name.into()).or_default();
        cursor.limits.tighten(limits);
        cursor.with_hold |= hold;
    }

    /// Removes the cursors that a completed statement closed.
    #[inline]
    pub fn remove_closed_cursors(&mut self, facts: &StatementFacts) {
        if self.cursors.is_empty() || facts.statements > 1 {
            return;
        }
        for cursor in &facts.cursors {
            match cursor {
                CursorUse::Close(None) => self.cursors.clear(),
                CursorUse::Close(Some(name)) => {
                    self.cursors.remove(name.as_bytes());
                }
                CursorUse::Declare { .. } | CursorUse::Fetch(_) => {}
            }
        }
    }

    /// Stops tracking a cursor or portal. Few sessions have any with limits, so the lookup is
    /// usually skipped.
    #[inline]
    pub fn forget_cursor(&mut self, name: &[u8]) {
        if !self.cursors.is_empty() {
            self.cursors.remove(name);
        }
    }

    /// Drops all cursors except those WITH HOLD at the end of a transaction.
    #[inline]
    pub fn drop_non_holdable_cursors(&mut self) {
        if !self.cursors.is_empty() {
            self.cursors.retain(|_, cursor| cursor.with_hold);
        }
    }

    /// Sets whether any rule reads or limits usage over time.
    #[inline]
    pub(crate) fn set_usage_counting(&mut self, counting: bool) {
        if counting && !self.is_counting {
            self.bytes_charged = self.bytes_to_client;
        }
        self.is_counting = counting;
    }

    /// Returns true if a statement has limits that need a meter. `portal` is the cursor that it executes, if any.
    #[inline]
    #[must_use]
    pub fn needs_meter(
        &self,
        facts: &StatementFacts,
        limits: &Limits,
        portal: Option<&[u8]>,
    ) -> bool {
        (limits.needs_output_counting() && returns_rows(facts))
            || (limits.rows_affected_max.is_some() && facts.changes_rows())
            || (!self.cursors.is_empty() && self.cursors_used_by(facts, portal).next().is_some())
    }

    fn cursors_used_by<'a>(
        &'a self,
        facts: &'a StatementFacts,
        portal: Option<&'a [u8]>,
    ) -> impl Iterator<Item = &'a [u8]> {
        let fetched = facts.cursors.iter().filter_map(|cursor| match cursor {
            CursorUse::Fetch(name) => Some(name.as_bytes()),
            _ => None,
        });
        fetched.chain(portal).filter(|name| self.cursors.contains_key(*name))
    }

    /// Starts a meter for a statement that is about to be forwarded. The meter counts the rows and
    /// bytes of the reply, so that the statement can be ended at a limit.
    ///
    /// The limits come from policy, from the statement's approval (`approved`), and from the
    /// cursors that it fetches from. `portal` is the protocol-level cursor that it executes, if
    /// any.
    pub(crate) fn start_meter(
        &mut self,
        run: &RunningStatement<impl EngineDecision>,
        approved: Option<&Arc<LimitedStatement>>,
        portal: Option<&[u8]>,
        accounts: &impl Budgets,
        now: Timestamp,
    ) {
        let facts = &run.decision.facts;
        let mut limits = run.decision.policy.limits.clone();

        // The rows that an approved write changes are checked against its approval.
        let check = match approved {
            Some(statement) if facts.changes_rows() => {
                Some(RowCheck { statement: Arc::clone(statement), is_within_limit: false })
            }
            _ => None,
        };

        // An approved template, which is a parameterized statement, also limits the returned rows.
        // The portal is tracked as a cursor, so that the limit spans all fetches from it.
        if let Some(statement) = approved
            && let RowLimit::Template(template) = &statement.limit
        {
            limits.rows_max = tighter_limit(limits.rows_max, Some(template.terms.rows_max));
            if let Some(portal) = portal {
                let is_holdable = false;
                self.open_cursor(portal, &limits, is_holdable);
            }
        }

        // What a cursor has already returned counts against its limits.
        let cursor_names: Vec<Box<[u8]>> =
            self.cursors_used_by(facts, portal).map(Into::into).collect();
        let (rows_left, bytes_left) = self.apply_cursor_limits(&cursor_names, &mut limits);

        // Budgets limit usage over time, across statements. Load the remainder of each.
        let balances = accounts.remaining(&limits.budgets, now);
        self.meter = Some(Box::new(StatementMeter {
            number: run.number,
            stage: MeterStage::Counting,
            limits,
            rows_left,
            bytes_left,
            balances,
            rows_affected: 0,
            cursors: cursor_names,
            rows: 0,
            bytes: 0,
            has_exhausted_budget: false,
            engine: S::default(),
            check,
            measured: None,
        }));
    }

    /// Tightens `limits` to those of the named cursors. Returns the rows and the bytes that are
    /// left, because what a cursor has already returned counts against its limits.
    #[inline]
    fn apply_cursor_limits(
        &self,
        cursor_names: &[Box<[u8]>],
        limits: &mut Limits,
    ) -> (Option<u64>, Option<u64>) {
        let remaining = |max: Option<u64>, used: u64| max.map(|max| max.saturating_sub(used));
        let mut rows_left = limits.rows_max;
        let mut bytes_left = limits.bytes_max;
        for name in cursor_names {
            let Some(cursor) = self.cursors.get(name) else { continue };
            limits.tighten(&cursor.limits);
            rows_left = tighter_limit(rows_left, remaining(cursor.limits.rows_max, cursor.rows));
            bytes_left =
                tighter_limit(bytes_left, remaining(cursor.limits.bytes_max, cursor.bytes));
        }
        (rows_left, bytes_left)
    }

    /// Charges the rows and bytes sent so far to the budgets, and reloads their balances to include
    /// other sessions' usage.
    pub fn charge(&mut self, accounts: &impl Budgets, now: Timestamp) {
        let rows = self.rows_seen.saturating_sub(self.rows_charged);
        let bytes = self.bytes_to_client.saturating_sub(self.bytes_charged);
        self.rows_charged = self.rows_seen;
        self.bytes_charged = self.bytes_to_client;
        if self.is_counting && (rows > 0 || bytes > 0) {
            // A statement with a budget runs alone, so all of this usage belongs to it.
            let budgets = self.meter.as_ref().map_or(&[][..], |meter| &meter.limits.budgets);
            accounts.charge(now, rows, bytes, budgets);
        }
        if let Some(meter) = self.meter.as_mut().filter(|m| !m.limits.budgets.is_empty()) {
            meter.balances = accounts.remaining(&meter.limits.budgets, now);
        }
    }
}

fn tighter_limit(a: Option<u64>, b: Option<u64>) -> Option<u64> {
    match (a, b) {
        (Some(a), Some(b)) => Some(a.min(b)),
        (one, other) => one.or(other),
    }
}
