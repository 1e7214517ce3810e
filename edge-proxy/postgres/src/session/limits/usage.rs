//! Counts the rows and bytes that a session has received, for audit records, budgets and cursor
//! limits.

use std::collections::BTreeMap;

use writ_model::facts::CursorUse;
use writ_model::{Limits, StatementFacts};

use super::metering::{MeterStage, StatementMeter};

/// The limits of one cursor or portal, and the rows and bytes fetched from it so far.
#[derive(Debug, Clone, Default)]
pub(crate) struct CursorMeter {
    pub(crate) limits: Limits,
    pub(crate) rows: u64,
    pub(crate) bytes: u64,
    hold: bool,
}

/// The usage counters of one session.
#[derive(Debug, Default)]
pub(crate) struct SessionUsage {
    /// The meter of the running statement, if it has limits.
    pub(crate) meter: Option<Box<StatementMeter>>,
    /// Cursors and portals with limits.
    pub(crate) cursors: BTreeMap<Box<[u8]>, CursorMeter>,
    /// True while the edge's own cancel request is in flight.
    pub(crate) cancelling: bool,
    /// True if rows are counted because a rule depends on usage over time.
    pub(crate) counting: bool,
    pub(crate) rows_seen: u64,
    pub(crate) rows_charged: u64,
    pub(crate) bytes_charged: u64,
    pub(crate) bytes_to_client: u64,
    /// The part of `bytes_to_client` that is already in earlier statements' records.
    pub(crate) bytes_mark: u64,
}

impl SessionUsage {
    /// Returns true if a metered statement or a cancel request must finish before anything else is
    /// forwarded.
    #[inline]
    pub(crate) fn runs_alone(&self) -> bool {
        self.meter.is_some() || self.cancelling
    }

    /// Returns true if output must be charged as it is forwarded, because its budget is shared with
    /// other sessions.
    #[inline]
    pub(crate) fn charges_running(&self) -> bool {
        self.meter.as_ref().is_some_and(|meter| !meter.limits.budgets.is_empty())
    }

    /// Returns the bytes sent to the client since the previous statement ended.
    #[inline]
    pub(crate) fn take_bytes(&mut self) -> u64 {
        let bytes = self.bytes_to_client.saturating_sub(self.bytes_mark);
        self.bytes_mark = self.bytes_to_client;
        bytes
    }

    /// Returns the number of rows forwarded if statement `number` was ended for exceeding a limit.
    #[inline]
    pub(crate) fn rows_of_cut(&self, number: u64) -> Option<u64> {
        let meter = self.meter.as_ref().filter(|meter| meter.number == number)?;
        (meter.stage != MeterStage::Counting).then_some(meter.rows)
    }

    /// Stops metering statement `number`, and adds its counts to its cursors.
    #[inline]
    pub(crate) fn end_meter(&mut self, number: u64) {
        if self.meter.as_ref().is_none_or(|meter| meter.number != number) {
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
    pub(crate) fn open_cursor(&mut self, name: &[u8], limits: &Limits, hold: bool) {
        if !limits.counts_rows() {
            return;
        }
        let cursor = self.cursors.entry(name.into()).or_default();
        cursor.limits.tighten(limits);
        cursor.hold |= hold;
    }

    /// Removes the cursors that a completed statement closed.
    #[inline]
    pub(crate) fn note_cursors(&mut self, facts: &StatementFacts) {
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
    pub(crate) fn forget_cursor(&mut self, name: &[u8]) {
        if !self.cursors.is_empty() {
            self.cursors.remove(name);
        }
    }

    /// Drops all cursors except those WITH HOLD at the end of a transaction.
    #[inline]
    pub(crate) fn drop_cursors(&mut self) {
        if !self.cursors.is_empty() {
            self.cursors.retain(|_, cursor| cursor.hold);
        }
    }
}
